//! `corten etcdutl`, the counterpart of upstream's tool for the files of a stopped etcd. Its commands, flags
//! and formats are those of version 3.5, plus `hashkv` and `migrate` from 3.6. `check`, which concerns
//! upstream's upgrade from 3.4, is not supported.
//!
//! Start with [`run`]. Upstream's tool restores a snapshot into an upstream data directory; this one restores
//! it into a directory for `corten etcd`. It can also read an upstream data directory, to migrate its data.

mod cluster;
mod completion;
mod data;
mod flags;
mod migrate;
mod print;
mod restore;
mod upstream;

use std::fs;
use std::io;
use std::path::Path;
use std::process::ExitCode;

use etcd::bbolt;
use etcd::disk::read_only;

pub use flags::Flags;
use flags::{Command, Snapshot};

/// An error message and the program's exit code.
#[derive(Debug)]
struct Failure {
    text: String,
    code: u8,
}

/// The requests in the WAL of upstream's data directory that follow the entry `applied`, for
/// [`etcd::replay_upstream_requests`].
pub fn unapplied_requests(directory: &std::path::Path, applied: u64) -> Result<Vec<Vec<u8>>, String> {
    upstream::unapplied(directory, applied).map_err(|failure| failure.text)
}

/// Upstream's exit codes.
const ERROR: u8 = 1;
const BAD_FEATURE: u8 = 4;
const BAD_ARGS: u8 = 128;

impl Failure {
    fn new(code: u8, text: impl Into<String>) -> Self {
        Failure { text: text.into(), code }
    }
}

/// Includes the error's causes on one line, as upstream does.
impl<E: std::error::Error> From<E> for Failure {
    fn from(error: E) -> Self {
        Failure { text: go_compat::with_causes(&error), code: ERROR }
    }
}

/// Runs one command, and prints its result. Blocks.
pub fn run(flags: Flags) -> ExitCode {
    code(flags).into()
}

/// Like [`run`], but returns the exit code as a number. `etcdctl` has some of these commands too.
pub(crate) fn code(flags: Flags) -> u8 {
    match command(flags) {
        Ok(()) => 0,
        Err(failure) => {
            eprintln!("Error: {}", failure.text);
            failure.code
        }
    }
}

fn command(flags: Flags) -> Result<(), Failure> {
    let format = flags.write_out;
    match flags.command {
        Command::Snapshot(Snapshot::Status { files }) => {
            let [file] = files.as_slice() else {
                return Err(Failure::new(BAD_ARGS, "snapshot status requires exactly one argument"));
            };
            let format = print::parse_format(&format)?;
            print::status(format, &bbolt::status(open(file)?)?)
        }
        Command::Snapshot(Snapshot::Restore(flags)) => restore::run(&flags),
        Command::Snapshot(Snapshot::Save { data_dir, file }) => data::save(&data_dir, &file),
        Command::Hashkv { file, rev } => {
            let format = print::parse_format(&format)?;
            print::hash_kv(format, &bbolt::hash_kv(open(&file)?, rev)?)
        }
        Command::Defrag { data_dir } => data::defrag(&data_dir),
        Command::Migrate { data_dir, target_version, force } => {
            migrate::run(&data_dir, &target_version, force)
        }
        Command::Backup { data_dir, backup_dir, .. } => data::backup(&data_dir, &backup_dir),
        Command::Completion { shell } => completion::run(&shell),
        Command::Version => {
            println!("etcdutl version: {}", flags::VERSION);
            println!("API version: {}", flags::API_VERSION);
            Ok(())
        }
    }
}

/// Copies the newest state of a data directory, for the v2 client's `backup` command.
///
/// # Errors
/// A message for the user.
pub(crate) fn backup(directory: &Path, to: &Path) -> Result<(), String> {
    data::backup(directory, to).map_err(|failure| failure.text)
}

fn open(path: &Path) -> Result<std::sync::Arc<dyn etcd::disk::File>, Failure> {
    // Upstream's message starts with the system call that failed.
    let failed =
        |error: io::Error| Failure::new(ERROR, format!("stat {}: {}", path.display(), reason(&error)));
    fs::metadata(path).map_err(failed)?;
    read_only(path).map_err(failed)
}

/// Formats an OS error as Go does: in lower case, without the errno.
fn reason(error: &io::Error) -> String {
    let text = error.to_string();
    text.split(" (os error").next().unwrap_or_default().to_lowercase()
}
