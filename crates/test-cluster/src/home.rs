//! The directory that holds a user's clusters, snapshots and images.
//!
//! ```text
//! clusters/NAME/    a cluster; its process holds a lock on this directory
//! snapshots/NAME/   a snapshot that outlives its cluster
//! images/           the image store that all nodes share
//! corten-tmp/ID/    being built or deleted; garbage unless it is locked
//! ```

use std::fs::{self, File, TryLockError};
use std::io::ErrorKind;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use ::process::world::World;
use anyhow::{Context, Result, anyhow};
use nix::unistd::{User, geteuid};

use crate::sudo::UsersPlace;
use crate::{Cluster, process, removal, validation};

const VARIABLE: &str = "CORTEN_CLUSTER_HOME";

#[derive(Clone, Debug)]
pub struct Home {
    pub(crate) root: PathBuf,
}

impl Home {
    /// `$CORTEN_CLUSTER_HOME`, or else `corten` in the user's data directory. It is created if it is missing.
    pub fn find() -> Result<Home> {
        let variable = |name: &str| std::env::var_os(name).filter(|it| !it.is_empty()).map(PathBuf::from);
        let in_home = |home: PathBuf| home.join(".local/share");
        let data = variable("XDG_DATA_HOME").or_else(|| std::env::home_dir().map(in_home));
        let data = data
            .filter(|data| UsersPlace::of(data).is_none())
            .or_else(|| Some(in_home(User::from_uid(geteuid()).ok()??.dir)));
        let root = variable(VARIABLE).or(data.map(|data| data.join("corten")));
        Home::at(&root.with_context(|| format!("there is no home directory; set {VARIABLE}"))?)
    }

    pub fn at(root: &Path) -> Result<Home> {
        let home = Home { root: std::path::absolute(root)? };
        // These hold keys, and setuid programs from images.
        for directory in [home.clusters_directory(), home.snapshots_directory(), home.images(), home.tmp()] {
            fs::DirBuilder::new().recursive(true).mode(0o700).create(&directory).with_context(|| {
                format!("creating {}; {VARIABLE} chooses another place", directory.display())
            })?;
        }
        Ok(home)
    }

    pub(crate) fn clusters_directory(&self) -> PathBuf {
        self.root.join("clusters")
    }

    pub(crate) fn snapshots_directory(&self) -> PathBuf {
        self.root.join("snapshots")
    }

    pub(crate) fn images(&self) -> PathBuf {
        self.root.join("images")
    }

    /// The name is this long so that a home that the user shares with other files loses none of them.
    pub(crate) fn tmp(&self) -> PathBuf {
        self.root.join("corten-tmp")
    }

    /// Held briefly: while a directory gets or loses its name, and while a record or a kubeconfig is changed.
    pub(crate) fn lock(&self) -> Result<File> {
        let directory = open(&self.clusters_directory())?;
        directory.lock().context("locking the list of clusters")?;
        Ok(directory)
    }

    /// All clusters, by name. One whose record cannot be read gives a warning.
    pub fn clusters(&self) -> Result<Vec<Cluster>> {
        let open =
            |name: &String| Cluster::open(self, name).inspect_err(|error| eprintln!("warning: {error:#}"));
        Ok(self.cluster_names()?.iter().filter_map(|name| open(name).ok()?).collect())
    }

    pub fn cluster_names(&self) -> Result<Vec<String>> {
        self.sweep();
        names_in(&self.clusters_directory())
    }

    /// A name that no cluster will have by chance.
    pub fn free_name(prefix: &str) -> String {
        format!("{prefix}-{}", random_id())
    }

    pub fn find_cluster(&self, name: &str) -> Result<Option<Cluster>> {
        validation::check_name("cluster", name)?;
        Cluster::open(self, name)
    }

    pub fn cluster(&self, name: &str) -> Result<Cluster> {
        self.find_cluster(name)?
            .ok_or_else(|| anyhow!("there is no cluster {name}; `corten cluster ls` lists them"))
    }

    /// Deletes what commands that were killed have left. A failure is for the next command to try again.
    pub(crate) fn sweep(&self) {
        for name in names_in(&self.clusters_directory()).unwrap_or_default() {
            if let Ok(Some(cluster)) = Cluster::open(self, &name)
                && cluster.is_abandoned()
            {
                let _ = cluster.delete();
            }
        }
        self.remove_garbage();
    }

    pub(crate) fn remove_garbage(&self) {
        let unlocked = self.lock().and_then(|_lock| {
            let paths = names_in(&self.tmp())?.into_iter().map(|name| self.tmp().join(name));
            Ok(Vec::from_iter(paths.filter_map(|path| Some((try_lock(&path).ok()??, path)))))
        });
        for (_lock, path) in unlocked.unwrap_or_default() {
            let _ = removal::remove_tree(&path);
        }
    }

    pub(crate) fn scratch(&self) -> Result<Scratch> {
        let (_lock, path) = (self.lock()?, self.tmp().join(random_id()));
        fs::DirBuilder::new()
            .mode(0o700)
            .create(&path)
            .with_context(|| format!("creating {}", path.display()))?;
        let lock = try_lock(&path)?.context("a new directory is locked")?;
        Ok(Scratch { path, lock })
    }

    /// Deletes the images that no cluster and no snapshot needs, and returns a line that says how much that was.
    pub fn prune(&self) -> Result<String> {
        self.sweep();
        process::run_as_owner(process::Job::Prune, &self.root)
    }
}

/// A directory that is deleted when this is dropped, unless it has been renamed.
pub(crate) struct Scratch {
    pub path: PathBuf,
    /// It follows the directory through a rename.
    pub lock: File,
}

impl Drop for Scratch {
    fn drop(&mut self) {
        // Otherwise the next sweep tries again.
        let _ = removal::remove_tree(&self.path);
    }
}

pub(crate) fn random_id() -> String {
    let mut bytes = [0; 6];
    World::real().entropy.fill(&mut bytes);
    hex::encode(bytes)
}

pub(crate) fn open(path: &Path) -> Result<File> {
    File::open(path).with_context(|| format!("opening {}", path.display()))
}

/// `None` if another has the lock.
pub(crate) fn try_lock(path: &Path) -> Result<Option<File>> {
    let file = open(path)?;
    match file.try_lock() {
        Ok(()) => Ok(Some(file)),
        Err(TryLockError::WouldBlock) => Ok(None),
        Err(TryLockError::Error(error)) => Err(error).with_context(|| format!("locking {}", path.display())),
    }
}

/// The subdirectories, sorted.
pub(crate) fn names_in(directory: &Path) -> Result<Vec<String>> {
    let entries = match fs::read_dir(directory) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries.with_context(|| format!("listing {}", directory.display()))?,
    };
    let directories = entries.flatten().filter(|entry| entry.file_type().is_ok_and(|it| it.is_dir()));
    let mut names = Vec::from_iter(directories.filter_map(|entry| entry.file_name().into_string().ok()));
    names.sort();
    Ok(names)
}

/// Gives `new` the name `path`. What had that name is then at `new`.
pub(crate) fn swap_into_place(new: &Path, path: &Path) -> Result<()> {
    use rustix::fs::{CWD, RenameFlags, renameat_with};
    let flags = if path.exists() { RenameFlags::EXCHANGE } else { RenameFlags::empty() };
    let moved = match renameat_with(CWD, new, CWD, path, flags) {
        // NFS, and ZFS before 2.2.
        Err(rustix::io::Errno::INVAL) => swap_in_steps(new, path),
        moved => moved.map_err(Into::into),
    };
    moved.with_context(|| format!("moving a directory to {}", path.display()))
}

fn swap_in_steps(new: &Path, path: &Path) -> std::io::Result<()> {
    let old = new.with_added_extension("old");
    fs::rename(path, &old)?;
    fs::rename(new, path).inspect_err(|_| drop(fs::rename(&old, path)))?;
    fs::rename(old, new)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_swap_in_steps_keeps_the_old_directory_if_it_fails() {
        let root = tempfile::tempdir().unwrap();
        let [new, place] = ["new", "place"].map(|name| root.path().join(name));
        fs::create_dir_all(place.join("first")).unwrap();
        swap_in_steps(&new, &place).unwrap_err();
        fs::create_dir_all(new.join("second")).unwrap();
        swap_in_steps(&new, &place).unwrap();
        assert!(new.join("first").exists() && place.join("second").exists());
    }
}
