//! `corten down`: stops the process, then its pods, and then removes what it has set up on the machine.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use clap::Args;

use super::{DataDirFlag, control, require_root};
use crate::cluster::{Directory, contents, pid_file};
use crate::service::Service;
use crate::wiring;

#[derive(Args)]
pub struct Flags {
    #[command(flatten)]
    which: DataDirFlag,
    /// Also delete the cluster's objects, images, volumes and service, and the data directory if nothing else
    /// is in it
    #[arg(long)]
    purge: bool,
    #[command(flatten)]
    grace: GracePeriod,
}

#[derive(Args)]
pub struct GracePeriod {
    /// Give pods at most this long to stop; 0 kills them [default: each pod's terminationGracePeriodSeconds]
    #[arg(long, value_name = "SECONDS")]
    grace_period: Option<u32>,
}

impl GracePeriod {
    pub fn limit(&self) -> Option<Duration> {
        self.grace_period.map(|seconds| Duration::from_secs(seconds.into()))
    }
}

pub fn run(flags: Flags) -> Result<ExitCode> {
    take_down(&flags.which, flags.purge, flags.grace.limit())?;
    if Service::of(&flags.which.directory()?).is_some() {
        println!("the service starts it again at the next boot, or with corten restart");
    }
    Ok(ExitCode::SUCCESS)
}

/// With `delete`, the service is removed too, or it would create an empty cluster at the next boot.
pub fn take_down(which: &DataDirFlag, delete: bool, max_grace: Option<Duration>) -> Result<()> {
    let directory = which.directory()?;
    let (settings, service) = (directory.settings()?, Service::of(&directory));
    if settings.is_some() || service.is_some() {
        require_root("stopping containers")?;
        control::stop_process(&directory)?;
    }
    let remove_its_service = || service.as_ref().filter(|_| delete).map_or(Ok(()), remove_service);
    let Some(settings) = settings else {
        println!("no cluster in {}", directory.root.display());
        return remove_its_service();
    };
    crate::cluster::reserve::release_if_disk_is_full(&directory);
    let _claim = match pid_file::claim(&directory.pid_file())? {
        Ok(claim) => claim,
        Err(pid) => bail!("process {pid} has taken the data directory meanwhile"),
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(wiring::teardown::run(&directory, &settings, max_grace))?;
    // Taking and releasing the lock removes a lock file left by a crash or an older version.
    drop(pid_file::turn(pid_file::START_LOCK, Duration::ZERO));
    println!("stopped; nothing of the cluster runs any more");
    remove_its_service()?;
    if delete {
        // The path as given, since the saved one may be a symlink.
        let directory = Directory::new(&which.path()?)?;
        purge(&directory).with_context(|| format!("deleting {}", directory.root.display()))?;
        let root = directory.root.display();
        if directory.root.exists() {
            println!("deleted the cluster; {root} stays, since other files are in it or it is a mount");
        } else {
            println!("deleted {root}");
        }
    }
    Ok(())
}

pub fn remove_service(service: &Service) -> Result<()> {
    service.uninstall()?;
    println!("removed {}", service.manager.file().display());
    Ok(())
}

/// Deletes the cluster's entries, and the directory if it is then empty. Follows no symlink, even if the
/// directory is one.
fn purge(directory: &Directory) -> Result<()> {
    let root = directory.root.as_path();
    // A trailing slash would hide a symlink.
    if root.components().as_path().is_symlink() {
        let real = root.canonicalize()?;
        bail!("it is a link: give --data-dir {} to delete that; nothing was deleted", real.display());
    }
    nothing_mounted_in(root)?;
    // Data outside the directory first, since the directory records where it is.
    wiring::volumes::purge(directory)?;
    wiring::pod_logs::purge(directory)?;
    wiring::kubelet_root::remove_link(directory)?;
    // Removed only if it is empty.
    let _ = std::fs::remove_dir(directory.manifests());
    for file in remove_all_but_the_last(directory)? {
        std::fs::remove_file(file)?;
    }
    match std::fs::remove_dir(root) {
        Err(error) if matches!(error.kind(), ErrorKind::DirectoryNotEmpty | ErrorKind::ResourceBusy) => {
            Ok(())
        }
        removed => Ok(removed?),
    }
}

/// Returns the files that remain to be removed, in order. Without the settings, an interrupted purge could
/// not be repeated; without the locked pid file, a cluster could start in the directory meanwhile.
fn remove_all_but_the_last(directory: &Directory) -> Result<Vec<PathBuf>> {
    let last = [directory.settings_path(), directory.pid_file()];
    for entry in std::fs::read_dir(&directory.root)? {
        let entry = entry?;
        if !contents::is_own(&entry.file_name()) {
            continue;
        }
        if entry.file_type()?.is_dir() {
            // Containers can nest directories in volumes to any depth.
            kubelet::volumes::remove::tree(&entry.path())?;
        } else if !last.contains(&entry.path()) {
            std::fs::remove_file(entry.path())?;
        }
    }
    Ok(last.into_iter().filter(|file| file.exists()).collect())
}

/// The cluster's own mounts are gone by now. Any other is a user's disk or share, which a purge would empty.
fn nothing_mounted_in(root: &Path) -> Result<()> {
    let real = root.canonicalize()?;
    match linux::mount::mounts_below(&real)?.iter().find(|mount| **mount != real) {
        Some(mount) => bail!("{} is a mount: unmount it first; nothing was deleted", mount.display()),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_of_any_depth_is_purged() {
        let dir = tempfile::tempdir().unwrap();
        let [root, outer, link] = ["root", "outer", "link"].map(|name| dir.path().join(name));
        std::fs::create_dir(&root).unwrap();
        // Built from the inside out, so that no path gets long.
        for _ in 0..10_000 {
            std::fs::create_dir(&outer).unwrap();
            std::fs::rename(&root, outer.join("volumes")).unwrap();
            std::fs::rename(&outer, &root).unwrap();
        }
        std::os::unix::fs::symlink(&root, &link).unwrap();
        std::fs::write(root.join("cluster.json"), "").unwrap();
        for given in [link.clone(), link.join("")] {
            assert!(purge(&Directory { root: given }).unwrap_err().to_string().contains("is a link"));
        }
        assert!(link.is_symlink() && root.join("volumes").exists());
        // The stack is too small for recursion at each level, whatever the descriptor limit.
        let (thread, purged) = (std::thread::Builder::new().stack_size(256 << 10), root.clone());
        thread.spawn(move || purge(&Directory { root: purged })).unwrap().join().unwrap().unwrap();
        assert!(!root.exists());
    }

    #[test]
    fn the_settings_and_the_claim_outlast_all_else() {
        let dir = tempfile::tempdir().unwrap();
        let [settings, file, store] =
            ["cluster.json", "admin.conf", "store"].map(|name| dir.path().join(name));
        std::fs::write(&settings, "").unwrap();
        std::fs::write(&file, "").unwrap();
        std::fs::create_dir(&store).unwrap();
        let directory = Directory { root: dir.path().to_owned() };
        let _claim = pid_file::claim(&directory.pid_file()).unwrap().unwrap();
        remove_all_but_the_last(&directory).unwrap();
        assert!(settings.exists() && !file.exists() && !store.exists());
        assert!(pid_file::claim(&directory.pid_file()).unwrap().is_err());
        purge(&directory).unwrap();
        assert!(!dir.path().exists());
    }

    #[test]
    fn a_mount_below_the_directory_is_noticed() {
        // There is `/proc`, at least.
        assert!(nothing_mounted_in(Path::new("/")).unwrap_err().to_string().contains("is a mount"));
        nothing_mounted_in(tempfile::tempdir().unwrap().path()).unwrap();
    }

    #[test]
    fn what_is_not_the_clusters_is_not_purged() {
        let dir = tempfile::tempdir().unwrap();
        let [settings, notes, lost, store] =
            ["cluster.json", "notes", "lost+found", "store"].map(|name| dir.path().join(name));
        std::fs::write(&settings, "").unwrap();
        std::fs::write(&notes, "").unwrap();
        std::fs::create_dir(&lost).unwrap();
        std::fs::create_dir(&store).unwrap();
        purge(&Directory { root: dir.path().to_owned() }).unwrap();
        assert!(notes.exists() && lost.exists() && !settings.exists() && !store.exists());
    }
}
