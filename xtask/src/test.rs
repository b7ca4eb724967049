//! `cargo xtask test` and `cargo xtask check`.

mod emulated;
mod previous_release;
mod skips;
mod stores;
mod vm;

use std::path::Path;

use anyhow::{Result, bail};
use prerequisites::SKIP_LIST;

use crate::run::{command, output, run as execute, step};
use crate::{house, licences, packages, web};
use stores::Stores;

/// The static checks: format, clippy, the dashboard's JavaScript, licences and house rules. `--no-clippy` is for CI, which builds with
/// clippy.
pub fn check(args: &[String]) -> Result<()> {
    if let Some(other) = args.iter().find(|arg| *arg != "--no-clippy") {
        bail!("check takes --no-clippy and nothing else, not {other}");
    }
    step("format", || execute(&mut command("cargo", &["fmt", "--all", "--check"])))?;
    step("house rules", house::check)?;
    step("shell scripts", shellcheck)?;
    step("JavaScript", web::check)?;
    step("licences", licences::check)?;
    if !args.is_empty() {
        return Ok(());
    }
    step("clippy", || {
        let args = ["clippy", "--workspace", "--all-targets", "--profile", "ci", "--", "-D", "warnings"];
        execute(&mut command("cargo", &args))
    })
}

/// Checks every file of the repository that starts with a shell's `#!` line.
fn shellcheck() -> Result<()> {
    packages::install(&[packages::SHELLCHECK])?;
    let pattern = "^#!(/usr)?/bin/(env )?(ba)?sh";
    let found = output(&mut command("git", &["grep", "--untracked", "-I", "--null", "-nE", pattern]))?;
    let scripts = found.lines().filter_map(|line| Some(line.split_once("\x001\x00")?.0));
    execute(command("shellcheck", &["--"]).args(scripts))
}

/// Whether an argument for nextest is more than the number of threads.
fn is_selection(arg: &str) -> bool {
    !arg.starts_with("--test-threads") && arg.parse::<u32>().is_err()
}

/// Runs all tests, end-to-end ones included. `--full` runs the long form of simulations and corpus replays, and repeats the API
/// server's and the end-to-end tests over each kind of external store. Other arguments go to nextest. It ends with the list of
/// skipped tests.
pub fn run(args: &[String]) -> Result<()> {
    if args.iter().any(|arg| arg == "--vm") {
        return vm::run(args);
    }
    let skip_list = tempfile::NamedTempFile::new()?;
    let run_tests = if args.iter().any(|arg| arg == "--arch") { emulated::run } else { run_tests };
    let result = run_tests(args, skip_list.path());
    let list = std::fs::read_to_string(&skip_list)?;
    // After a failure, an empty list may mean that no test has run.
    if result.is_ok() || !list.is_empty() {
        print!("{}", skips::summary(&list));
    }
    result
}

fn run_tests(args: &[String], skip_list: &Path) -> Result<()> {
    let (full, filters): (Vec<&String>, Vec<&String>) = args.iter().partition(|arg| *arg == "--full");
    step("packages for the tests", || {
        packages::install(&[
            packages::CLUSTER,
            packages::SAMPLE,
            packages::BUSYBOX,
            packages::TESTS,
            packages::RESTIC,
            packages::LIFE,
            packages::PACKAGING,
            packages::MINISIGN,
            packages::RELEASE,
            if cfg!(target_arch = "aarch64") { packages::CROSS_X86_64 } else { packages::CROSS_ARM64 },
            packages::TEST_CLUSTERS,
            packages::CURL,
            packages::BROWSER,
            if full.is_empty() { &[] } else { packages::FIREFOX },
        ])
    })?;
    step("npm packages", web::install_tools)?;
    let path = step("an S3 server", packages::install_s3_server)?.map(|path| ("PATH", path));
    let helm = step("Helm", packages::install_helm)?.map(|file| ("CORTEN_TEST_HELM", file));
    let release_tools = step("the oldest glibc and an SBOM validator", crate::release::test_tools::install)?;
    step("nextest", || {
        if output(&mut command("cargo", &["nextest", "--version"])).is_err() {
            execute(&mut command("cargo", &["install", "--locked", "cargo-nextest"]))?;
        }
        Ok(())
    })?;
    let nextest = ["nextest", "run", "--cargo-profile", "ci"];
    let mut long_form = Vec::new();
    if !full.is_empty() {
        let previous = step("the previous release", previous_release::build)?;
        long_form = vec![("CORTEN_FULL_TESTS", "1".into()), ("CORTEN_PREVIOUS_RELEASE", previous)];
    }
    let upstream = packages::upstream_kubectl()
        .inspect_err(|error| println!("    {error:#}. The comparison of kubectl will be skipped"))
        .ok();
    let upstream = upstream.as_ref().map(|program| ("CORTEN_UPSTREAM_KUBECTL", program));
    let kubeadm = step("upstream's programs", packages::install_kubeadm)?;
    let kubeadm = kubeadm.map(|file| ("CORTEN_TEST_KUBEADM", file));
    step("tests", || {
        execute(
            command("cargo", &nextest)
                .arg("--workspace")
                .args(&filters)
                .env(SKIP_LIST, skip_list)
                .envs(long_form)
                .envs(upstream)
                .envs(path)
                .envs(helm)
                .envs(release_tools)
                .envs(kubeadm),
        )
    })?;
    if !filters.iter().any(|arg| is_selection(arg)) {
        // nextest does not run them. With the same profile and packages, no library is built again.
        let args = ["test", "--doc", "--workspace", "--profile", "ci", "--quiet"];
        step("examples in the documentation", || execute(&mut command("cargo", &args)))?;
    }
    if full.is_empty() {
        return Ok(());
    }
    type Start = fn() -> Result<Stores>;
    for (name, start) in
        [("three members", Stores::members as Start), ("Debian's etcd", Stores::debian as Start)]
    {
        step(&format!("the API server's and the end-to-end tests over {name}"), || {
            let stores = start()?;
            let mut tests = command("cargo", &nextest);
            // Select from the whole workspace, or the dependencies would be rebuilt with other features.
            tests
                .args(["--workspace", "-E", "binary(e2e) or package(apiserver) and kind(test)"])
                .args(&filters);
            // They share the store's revisions, which some of them compare.
            tests.arg("--test-threads=1").env(SKIP_LIST, skip_list);
            execute(tests.envs(upstream).env("CORTEN_TEST_ETCD_SERVERS", stores.urls()))
        })?;
    }
    Ok(())
}
