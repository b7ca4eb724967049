//! `cargo xtask test --arch arm64`: the unit tests of the program's crates, under qemu-user.

use std::path::Path;

use anyhow::{Result, ensure};
use prerequisites::{EMULATED, SKIP_LIST};

use crate::run::{run as execute, step};
use crate::{cross, packages};

/// What runs only on a developer's machine.
const EXCLUDED: [&str; 7] = ["fuzz", "kube-rs", "life", "testkit", "upstream", "website-operator", "xtask"];

/// Other arguments go to `cargo test`. Unlike nextest, it runs a crate's tests in one process, so that qemu
/// translates the code once.
pub fn run(args: &[String], skip_list: &Path) -> Result<()> {
    let position = args.iter().position(|arg| arg == "--arch").unwrap_or_default();
    ensure!(args.get(position + 1).is_some_and(|name| name == "arm64"), "--arch takes arm64");
    let others = [&args[..position], &args[position + 2..]].concat();
    step("packages for the tests", || {
        packages::install(&[packages::CLUSTER, packages::BUSYBOX, packages::TESTS, packages::RESTIC])
    })?;
    let mut cargo = cross::cargo(cross::ARM64, &["test"])?;
    cargo.args(["--profile", "ci", "--bins", "--no-fail-fast"]);
    // It has no library.
    if !others.iter().any(|arg| arg.trim_start_matches("-p").trim_start_matches("--package=") == "corten") {
        cargo.arg("--lib");
    }
    if !others.iter().any(|arg| arg.starts_with("-p") || arg.starts_with("--package")) {
        cargo.arg("--workspace").args(EXCLUDED.iter().flat_map(|package| ["--exclude", package]));
    }
    if std::env::consts::ARCH != "aarch64" {
        cargo.env(EMULATED, "1");
    }
    step("unit tests on arm64", || execute(cargo.args(others).env(SKIP_LIST, skip_list)))
}
