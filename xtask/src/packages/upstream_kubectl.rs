//! Upstream's kubectl of the release that Corten follows, for comparisons. Debian's stable release has an older
//! one, so it is unpacked from a newer one into `target/`, with package lists of its own. Nothing is installed.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use super::apt::{self, Apt};
use crate::run::{output, root};

const VERSION: &str = "v1.36.";

pub fn upstream_kubectl() -> Result<PathBuf> {
    if let Some(given) = std::env::var_os("CORTEN_UPSTREAM_KUBECTL") {
        return Ok(given.into());
    }
    let program = root().join("target/upstream/kubectl");
    if !program.exists() {
        download(&program, "unstable").or_else(|_| download(&program, "testing")).with_context(|| {
            format!("kubectl {VERSION}x is not available; name one in CORTEN_UPSTREAM_KUBECTL")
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
    ensure!(version.contains(&format!("Client Version: {VERSION}")), "Debian has {}", version.trim());
    std::fs::create_dir_all(program.parent().unwrap_or(program))?;
    let partial = program.with_extension("partial");
    std::fs::copy(&unpacked, &partial)?;
    Ok(std::fs::rename(partial, program)?)
}
