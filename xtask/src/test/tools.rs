//! Gets the programs that tests need, and says beforehand which.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::PathBuf;

use anyhow::Result;
use prerequisites::OTHER_KUBECTLS;

use super::previous_release;
use crate::packages::{self, Package, conda, kubectl};
use crate::run::{command, output, run, step, tools};
use crate::{release, web};

/// For a machine that has none.
const NEXTEST: &str = "cargo-nextest@0.9.143";

/// The variables by which tests find their tools.
pub type Variables = BTreeMap<&'static str, OsString>;

#[derive(Clone, Copy)]
pub enum Tool {
    Debian(&'static [Package]),
    Nextest,
    Kubectl,
    NpmPackages,
    OldKubectl,
    Helm,
    Kubeadm,
    S3Server,
    ReleaseTools,
    PreviousRelease,
}

/// What every run needs. All of it comes from Debian, crates.io and npm.
pub const BASIC: &[Tool] = &[
    Tool::Debian(packages::CLUSTER),
    Tool::Debian(packages::SAMPLE),
    Tool::Debian(packages::BUSYBOX),
    Tool::Debian(packages::TESTS),
    Tool::Debian(packages::RESTIC),
    Tool::Debian(packages::LIFE),
    Tool::Debian(packages::TEST_CLUSTERS),
    Tool::Debian(packages::CURL),
    Tool::Debian(packages::BROWSER),
    Tool::Debian(packages::SHELLCHECK),
    Tool::Nextest,
    Tool::Kubectl,
    Tool::NpmPackages,
];

impl Tool {
    fn packages(&self) -> Option<&'static [Package]> {
        if let Tool::Debian(packages) = self { Some(packages) } else { None }
    }

    /// `None` for Debian's packages, which are listed one by one.
    fn description(&self) -> Option<&'static str> {
        Some(match self {
            Tool::Debian(_) => return None,
            Tool::Nextest => "cargo-nextest, from crates.io",
            Tool::Kubectl => "two versions of kubectl, from Debian",
            Tool::NpmPackages => "the dashboard's development tools, from npm",
            Tool::OldKubectl => "an old kubectl, from conda-forge",
            Tool::Helm => "Helm, from conda-forge",
            Tool::Kubeadm => "upstream's kubeadm and components, from conda-forge",
            Tool::S3Server => "SeaweedFS, from conda-forge",
            Tool::ReleaseTools => "the oldest glibc, from conda-forge, and an SBOM validator, from PyPI",
            Tool::PreviousRelease => "the previous release, built from this repository",
        })
    }

    fn install(&self, variables: &mut Variables) -> Result<()> {
        match self {
            Tool::Debian(packages) => packages::install(&[packages])?,
            Tool::Nextest => install_nextest(variables)?,
            Tool::Kubectl => install_kubectls(variables)?,
            Tool::NpmPackages => web::install_tools()?,
            Tool::OldKubectl => {
                prepend(variables, OTHER_KUBECTLS, conda::program("kubernetes-client=1.29.4", "kubectl")?)?;
            }
            Tool::Helm => set(variables, "CORTEN_TEST_HELM", conda::helm()?),
            Tool::Kubeadm => set(variables, "CORTEN_TEST_KUBEADM", conda::kubeadm()?),
            Tool::S3Server => set(variables, "CORTEN_TEST_WEED", conda::program("seaweedfs=4.18", "weed")?),
            Tool::ReleaseTools => {
                for (name, path) in release::test_tools::install()? {
                    set(variables, name, path);
                }
            }
            Tool::PreviousRelease => set(variables, "CORTEN_PREVIOUS_RELEASE", previous_release::build()?),
        }
        Ok(())
    }
}

fn package_lists(tools: &[Tool]) -> Vec<&'static [Package]> {
    tools.iter().filter_map(Tool::packages).collect()
}

/// Prints what [`install`] would get.
pub fn announce(tools: &[Tool]) {
    packages::announce(&package_lists(tools));
    println!("It keeps these inside the checkout, unless it has them already:");
    let mut descriptions = Vec::from_iter(tools.iter().filter_map(Tool::description));
    descriptions.sort_unstable();
    descriptions.dedup();
    descriptions.iter().for_each(|description| println!("      {description}"));
}

/// Adds the tools' variables.
pub fn install(tools: &[Tool], variables: &mut Variables) -> Result<()> {
    step("tools", || {
        // One run of apt is much faster than one for each list.
        packages::install(&package_lists(tools))?;
        tools.iter().try_for_each(|tool| tool.install(variables))
    })
}

fn set(variables: &mut Variables, name: &'static str, path: PathBuf) {
    variables.insert(name, path.into());
}

/// For a variable in the form of `PATH`.
fn prepend(variables: &mut Variables, name: &'static str, path: PathBuf) -> Result<()> {
    let list = variables.remove(name).or_else(|| std::env::var_os(name));
    let paths = [path].into_iter().chain(list.iter().flat_map(std::env::split_paths));
    variables.insert(name, std::env::join_paths(paths)?);
    Ok(())
}

fn install_nextest(variables: &mut Variables) -> Result<()> {
    let prefix = tools().join("nextest");
    prepend(variables, "PATH", prefix.join("bin"))?;
    if output(command("cargo", &["nextest", "--version"]).envs(&*variables)).is_ok() {
        return Ok(());
    }
    // It mostly waits for the tests, so optimizing it would cost more time than it saves.
    let install = ["install", "--quiet", "--locked", "--debug", "--config=profile.dev.debug=false", "--root"];
    run(command("cargo", &install).arg(prefix).arg(NEXTEST))
}

fn install_kubectls(variables: &mut Variables) -> Result<()> {
    prepend(variables, "PATH", kubectl::directory()?)?;
    match kubectl::comparable() {
        Ok(program) => {
            prepend(variables, OTHER_KUBECTLS, program.clone())?;
            set(variables, "CORTEN_UPSTREAM_KUBECTL", program);
        }
        // Debian replaces it with a newer version at some time.
        Err(error) => println!("    {error:#}. The comparison of kubectl will be skipped"),
    }
    Ok(())
}
