//! `corten down`: the process first, then its containers, then what it laid on the machine.

use std::path::Path;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use clap::Args;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::{Which, process};
use crate::cluster::Directory;
use crate::wiring;

/// How long the process may take to stop by itself.
const STOP_WITHIN: Duration = Duration::from_secs(30);

#[derive(Args)]
pub struct Flags {
    #[command(flatten)]
    which: Which,
    /// Also delete the data directory: every object, image and volume of this cluster
    #[arg(long)]
    purge: bool,
}

pub fn run(flags: Flags) -> Result<ExitCode> {
    let directory = flags.which.directory()?;
    let Some(settings) = directory.settings()? else {
        println!("no cluster in {}", directory.root.display());
        return Ok(ExitCode::SUCCESS);
    };
    if !nix::unistd::geteuid().is_root() {
        bail!("stopping containers needs root; run it with sudo");
    }
    stop(&directory)?;
    let _claim = match process::claim(&directory.pid_file())? {
        Ok(claim) => claim,
        Err(pid) => bail!("process {pid} has taken the data directory meanwhile"),
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(wiring::teardown::run(&directory, &settings))?;
    println!("stopped; nothing of the cluster runs any more");
    if flags.purge {
        purge(&directory.root).with_context(|| format!("deleting {}", directory.root.display()))?;
        println!("deleted {}", directory.root.display());
    }
    Ok(ExitCode::SUCCESS)
}

/// Volumes are as deep as their containers liked. No link is followed, not even if `root` is one.
fn purge(root: &Path) -> Result<()> {
    if root.is_symlink() {
        return Ok(std::fs::remove_file(root)?);
    }
    nothing_mounted_in(root)?;
    Ok(kubelet::volumes::remove::tree(root)?)
}

/// The cluster's own mounts are gone by now. What is left is somebody's disk or share, which would be emptied.
fn nothing_mounted_in(root: &Path) -> Result<()> {
    let real = root.canonicalize()?;
    match linux::mount::mounts_below(&real)?.iter().find(|mount| **mount != real) {
        Some(mount) => bail!("{} is a mount: unmount it first; nothing was deleted", mount.display()),
        None => Ok(()),
    }
}

fn stop(directory: &Directory) -> Result<()> {
    let Some(pid) = process::running(&directory.pid_file())? else { return Ok(()) };
    kill(Pid::from_raw(pid), Signal::SIGTERM).with_context(|| format!("stopping process {pid}"))?;
    let begin = Instant::now();
    while process::running(&directory.pid_file())?.is_some() {
        if begin.elapsed() > STOP_WITHIN {
            bail!(
                "process {pid} has not stopped within {} s; its log is {}",
                STOP_WITHIN.as_secs(),
                directory.log_file().display()
            );
        }
        std::thread::sleep(Duration::from_millis(50));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_of_any_depth_is_purged() {
        let dir = tempfile::tempdir().unwrap();
        let [root, outer, link] = ["root", "outer", "link"].map(|name| dir.path().join(name));
        std::fs::create_dir(&root).unwrap();
        // From the inside out, so that no path grows long.
        for _ in 0..10_000 {
            std::fs::create_dir(&outer).unwrap();
            std::fs::rename(&root, outer.join("d")).unwrap();
            std::fs::rename(&outer, &root).unwrap();
        }
        std::os::unix::fs::symlink(&root, &link).unwrap();
        purge(&link).unwrap();
        assert!(!link.is_symlink() && root.join("d").exists());
        // Too little stack for a call at each level, however many descriptors are allowed.
        let (thread, purged) = (std::thread::Builder::new().stack_size(256 << 10), root.clone());
        thread.spawn(move || purge(&purged)).unwrap().join().unwrap().unwrap();
        assert!(!root.exists());
    }

    #[test]
    fn a_mount_below_the_directory_is_noticed() {
        // There is `/proc`, at least.
        assert!(nothing_mounted_in(Path::new("/")).unwrap_err().to_string().contains("is a mount"));
        nothing_mounted_in(tempfile::tempdir().unwrap().path()).unwrap();
    }
}
