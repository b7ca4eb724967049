//! A cluster's backups: what goes into one, how a bare machine becomes that cluster again, and how volumes get from
//! node to node. The crate `backup` has the repository and the volume stream. What opens either runs in the process
//! of a command, and never in `corten up`.

#![cfg_attr(test, allow(clippy::disallowed_methods))]

mod admin_proof;
pub mod backup_command;
pub mod backup_record;
pub mod backup_schedule;
mod cluster;
mod create;
mod files;
mod host;
pub mod local_volumes;
mod move_status;
mod namespace;
mod other_nodes;
mod relocation;
mod restore;
mod volume_move;
mod volumes;

use std::fs;
use std::io::{ErrorKind, Write as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use machine::resolve::up_flags;
use settings::Directory;
use settings::data_dir::pid_file::{self, MachineLock};

pub use backup::PROTOCOL;
pub use cluster::{Cluster, check_source};
pub use create::{Options, create};
pub use host::serve_stream;
pub use move_status::{detached_volumes, move_problems};
pub use namespace::{find_namespace, restore_namespace};
pub use restore::{finish_restore, read_manifest, restore, unfinished_restore};
pub use volume_move::{BackupData, VolumeMove};

/// The names in the backup's folder `cluster`, which is laid out as a data directory otherwise.
const SNAPSHOT_FILE: &str = "snapshot.db";
const FILES_FOLDER: &str = "files";
/// The parts of a data directory that are restored as they are.
const PLAIN_ENTRIES: [&str; 5] =
    ["manifests", "nodes", "static", "storage-class.json", "corten.state/manifests.json"];

/// The settings `backup-repository` and `backup-password-file`. The configuration file counts without a restart, and on
/// a machine without a cluster.
pub fn configured_repository(directory: &Directory) -> Result<(Option<String>, Option<PathBuf>)> {
    let file = up_flags::Flags::parse(&["--data-dir".into(), directory.root.clone().into()])?.control_plane;
    let saved = directory.settings()?.map(|settings| settings.control_plane).unwrap_or_default();
    Ok((
        file.backup_repository.or(saved.backup_repository),
        file.backup_password_file.or(saved.backup_password_file),
    ))
}

fn freeze_record(directory: &Directory) -> PathBuf {
    directory.state().join("frozen-pods")
}

/// Thaws the pods of a backup whose processes were all killed.
pub fn thaw_abandoned(directory: &Directory) {
    backup::pause::thaw_abandoned(&freeze_record(directory));
}

/// Prints a line, and goes on if the terminal or the pipe is gone. For the time in which a move has stopped pods.
fn print_or_drop(line: &str) {
    let _ = writeln!(std::io::stdout(), "{line}");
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
