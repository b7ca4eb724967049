//! Upstream's kubectl of the release that Corten follows, for comparisons. Debian's stable release has an older
//! one, so it is unpacked from a newer one into `target/`, with package lists of its own. Nothing is installed.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::run::{command, output, root};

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
    let targets = ["indextargets", "--format", "$(REPO_URI)", "Origin: Debian", "Label: Debian"];
    let mirrors = output(&mut command("apt-get", &targets))?;
    let mirror = mirrors.lines().next().context("apt has no Debian mirror")?;
    let work = tempfile::tempdir()?;
    let top = work.path().display();
    for directory in ["lists/partial", "cache/archives/partial"] {
        std::fs::create_dir_all(work.path().join(directory))?;
    }
    std::fs::write(work.path().join("sources.list"), format!("deb {mirror} {suite} main\n"))?;
    let apt = |args: &[&str]| {
        let options = [
            format!("Dir::Etc::sourcelist={top}/sources.list"),
            "Dir::Etc::sourceparts=-".to_owned(),
            format!("Dir::State::lists={top}/lists"),
            "Dir::State::status=/dev/null".to_owned(),
            format!("Dir::Cache={top}/cache"),
        ];
        let options = options.iter().flat_map(|option| ["-o", option]);
        output(command("apt-get", args).args(options).current_dir(work.path()))
    };
    apt(&["update", "-qq"])?;
    apt(&["download", "-qq", "kubectl"])?;
    output(command("sh", &["-c", "dpkg -x kubectl_*.deb unpacked"]).current_dir(work.path()))?;
    let unpacked = work.path().join("unpacked/usr/bin/kubectl");
    let version = output(Command::new(&unpacked).args(["version", "--client"]))?;
    ensure!(version.contains(&format!("Client Version: {VERSION}")), "Debian has {}", version.trim());
    std::fs::create_dir_all(program.parent().unwrap_or(program))?;
    let partial = program.with_extension("partial");
    std::fs::copy(&unpacked, &partial)?;
    Ok(std::fs::rename(partial, program)?)
}
