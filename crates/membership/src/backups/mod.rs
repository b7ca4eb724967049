//! A cluster's backups: what goes into one, and how a bare machine becomes that cluster again. The crate `backup`
//! has the repository. All of this runs in the process of `corten backup`.

mod create;
mod files;
mod restore;
mod volumes;

use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use machine::Directory;
use machine::data_dir::pid_file::{self, MachineLock};

pub use create::{Options, check_source, create};
pub use restore::{read_manifest, restore};

/// The names in the backup's folder `cluster`, which is laid out as a data directory otherwise.
const SNAPSHOT_FILE: &str = "snapshot.db";
const FILES_FOLDER: &str = "files";
/// The parts of a data directory that are restored as they are.
const PLAIN_ENTRIES: [&str; 4] = ["manifests", "nodes", "storage-class.json", "corten.state/manifests.json"];

fn freeze_record(directory: &Directory) -> PathBuf {
    directory.state().join("frozen-pods")
}

/// Thaws the pods of a backup whose processes were all killed.
pub fn thaw_abandoned(directory: &Directory) {
    backup::pause::thaw_abandoned(&freeze_record(directory));
}

fn lock(directory: &Directory) -> Result<MachineLock> {
    let lock = pid_file::turn(directory.state().join("backup.lock"), Duration::ZERO);
    lock.with_context(|| format!("another backup or restore is running in {}", directory.root.display()))
}

/// A path whose directory is removed when this is dropped, and what a killed command has left there before.
struct Scratch(PathBuf);

impl Scratch {
    fn new(path: PathBuf) -> Result<Scratch> {
        match fs::remove_dir_all(&path) {
            Err(error) if error.kind() != ErrorKind::NotFound => {
                Err(error).with_context(|| format!("removing {}", path.display()))
            }
            _ => Ok(Scratch(path)),
        }
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

fn create_private(path: &Path) -> Result<()> {
    let created = fs::DirBuilder::new().recursive(true).mode(0o700).create(path);
    created.with_context(|| format!("creating {}", path.display()))
}
