//! Upstream's kubectl, unpacked from Debian's packages into `target/`. Nothing is installed.
//!
//! The tests use these and not the machine's own, so that they run alike everywhere.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use super::apt::{self, Apt};
use crate::run::{output, tools};

/// The version that Corten follows, and the one before, with which the comparison leaves some lines out.
const COMPARABLE_VERSIONS: [&str; 2] = ["v1.37.", "v1.36."];

/// A directory for `PATH` whose `kubectl` is Debian 13's.
pub fn directory() -> Result<PathBuf> {
    let program = tools().join("kubectl/kubectl");
    if !program.exists() {
        download(&program, "trixie", &["v1.32."]).context("getting kubectl from Debian 13")?;
    }
    Ok(tools().join("kubectl"))
}

/// One that is new enough to be compared with Corten's.
pub fn comparable() -> Result<PathBuf> {
    if let Some(given) = std::env::var_os("CORTEN_UPSTREAM_KUBECTL") {
        return Ok(given.into());
    }
    let program = tools().join("kubectl/kubectl.new");
    if !program.exists() {
        let from = |suite| download(&program, suite, &COMPARABLE_VERSIONS);
        from("unstable").or_else(|_| from("testing")).with_context(|| {
            let version = COMPARABLE_VERSIONS[0];
            format!("kubectl {version}x is not available; name one in CORTEN_UPSTREAM_KUBECTL")
        })?;
    }
    Ok(program)
}

fn download(program: &Path, suite: &str, versions: &[&str]) -> Result<()> {
    let work = tempfile::tempdir()?;
    Apt::new(oci::archive::architecture(), &[suite])?.download(&["kubectl"], work.path())?;
    apt::unpack(work.path(), &work.path().join("unpacked"))?;
    let unpacked = work.path().join("unpacked/usr/bin/kubectl");
    let version = output(Command::new(&unpacked).args(["version", "--client"]))?;
    let is_known = versions.iter().any(|known| version.contains(&format!("Client Version: {known}")));
    ensure!(is_known, "Debian has {}", version.trim());
    std::fs::create_dir_all(program.parent().unwrap_or(program))?;
    let partial = program.with_extension("partial");
    std::fs::copy(&unpacked, &partial)?;
    Ok(std::fs::rename(partial, program)?)
}
