//! Upstream's kubectl for comparisons. Debian's stable release has too old a one, so it is unpacked from a
//! newer release into `target/`, with package lists of its own. Nothing is installed.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use super::apt::{self, Apt};
use crate::run::{output, root};

/// The version that Corten follows, and the one before, with which the comparison leaves some lines out.
const VERSIONS: [&str; 2] = ["v1.37.", "v1.36."];

pub fn upstream_kubectl() -> Result<PathBuf> {
    if let Some(given) = std::env::var_os("CORTEN_UPSTREAM_KUBECTL") {
        return Ok(given.into());
    }
    let program = root().join("target/upstream/kubectl");
    if !program.exists() {
        download(&program, "unstable").or_else(|_| download(&program, "testing")).with_context(|| {
            format!("kubectl {}x is not available; name one in CORTEN_UPSTREAM_KUBECTL", VERSIONS[0])
        })?;
    }
    Ok(program)
}

fn download(program: &Path, suite: &str) -> Result<()> {
    let work = tempfile::tempdir()?;
    Apt::new(oci::archive::architecture(), &[suite])?.download(&["kubectl"], work.path())?;
    apt::unpack(work.path(), &work.path().join("unpacked"))?;
    let unpacked = work.path().join("unpacked/usr/bin/kubectl");
    let version = output(Command::new(&unpacked).args(["version", "--client"]))?;
    let is_known = VERSIONS.iter().any(|known| version.contains(&format!("Client Version: {known}")));
    ensure!(is_known, "Debian has {}", version.trim());
    std::fs::create_dir_all(program.parent().unwrap_or(program))?;
    let partial = program.with_extension("partial");
    std::fs::copy(&unpacked, &partial)?;
    Ok(std::fs::rename(partial, program)?)
}
