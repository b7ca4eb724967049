//! Programs that Debian lacks, from conda-forge. They go below `target/`, and need micromamba.

use std::path::PathBuf;

use anyhow::{Context, Result};

use crate::run::{command, remove_directory, run, tools};

/// Installs packages into a prefix of this name, and returns the prefix.
pub fn install(name: &str, packages: &[&str]) -> Result<PathBuf> {
    let prefix = tools().join(name);
    let complete = prefix.join("complete");
    if !complete.exists() {
        super::find("micromamba").with_context(|| {
            format!("getting {} from conda-forge; install micromamba, and try again", packages.join(" and "))
        })?;
        remove_directory(&prefix)?;
        let create = ["create", "--yes", "--quiet", "--override-channels", "-c", "conda-forge", "-p"];
        run(command("micromamba", &create).arg(&prefix).args(packages))?;
        std::fs::write(complete, "")?;
    }
    Ok(prefix)
}

/// A program of a package, which may have a version: `NAME=VERSION`.
pub fn program(package: &str, program: &str) -> Result<PathBuf> {
    Ok(install(&package.replace('=', "-"), &[package])?.join("bin").join(program))
}

/// Upstream's kubeadm, with the components beside it, unless `CORTEN_TEST_KUBEADM` names one.
pub fn kubeadm() -> Result<PathBuf> {
    match std::env::var_os("CORTEN_TEST_KUBEADM") {
        Some(given) => Ok(given.into()),
        None => program("kubernetes-server=1.34.3", "kubeadm"),
    }
}

/// The real Helm, unless `CORTEN_TEST_HELM` names one.
pub fn helm() -> Result<PathBuf> {
    match std::env::var_os("CORTEN_TEST_HELM") {
        Some(given) => Ok(given.into()),
        None => program("kubernetes-helm=4.2.0", "helm"),
    }
}
