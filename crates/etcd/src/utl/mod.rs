//! `corten etcdutl`: upstream's tool for files of an etcd that does not run. Its commands, flags and formats are
//! those of version 3.5, and `hashkv` and `migrate` are those of 3.6. `check`, about upstream's upgrade from 3.4, does not
//! exist here.
//!
//! Start with [`run`]. What upstream's tool makes of a snapshot is a data directory of upstream's etcd; here it is
//! one of `corten etcd`. [`upstream`] knows the former, so that its data can be taken over.

mod cluster;
mod completion;
mod data;
mod flags;
mod migrate;
mod print;
mod replay;
mod restore;
mod upstream;

use std::fs;
use std::io;
use std::path::Path;
use std::process::ExitCode;

use crate::bbolt;
use crate::disk::read_only;

pub(crate) use cluster::url;
pub use flags::Flags;
use flags::{Command, Snapshot};

/// Why a command was not done: what is printed, and the code that the program ends with.
#[derive(Debug)]
struct Failure {
    text: String,
    code: u8,
}

/// Upstream's codes.
const ERROR: u8 = 1;
const BAD_FEATURE: u8 = 4;
const BAD_ARGS: u8 = 128;

impl Failure {
    fn new(code: u8, text: impl Into<String>) -> Self {
        Failure { text: text.into(), code }
    }
}

/// With its causes, which upstream prints in one line too.
impl<E: std::error::Error> From<E> for Failure {
    fn from(error: E) -> Self {
        let mut text = error.to_string();
        let mut source = error.source();
        while let Some(cause) = source {
            text = format!("{text}: {cause}");
            source = cause.source();
        }
        Failure { text, code: ERROR }
    }
}

/// Does one command, and prints its result. Blocks.
pub fn run(flags: Flags) -> ExitCode {
    code(flags).into()
}

/// As [`run`], with the exit code as a number; for `etcdctl`, which has some of these commands too.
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

/// Copies the newest state of a data directory; for the v2 client, which has this command too.
///
/// # Errors
/// What went wrong, in words.
pub(crate) fn backup(directory: &Path, to: &Path) -> Result<(), String> {
    data::backup(directory, to).map_err(|failure| failure.text)
}

fn open(path: &Path) -> Result<std::sync::Arc<dyn crate::disk::File>, Failure> {
    // Upstream's words, which begin with the system call that failed.
    let failed =
        |error: io::Error| Failure::new(ERROR, format!("stat {}: {}", path.display(), reason(&error)));
    fs::metadata(path).map_err(failed)?;
    read_only(path).map_err(failed)
}

/// As Go says it: in small letters, without the number.
fn reason(error: &io::Error) -> String {
    let text = error.to_string();
    text.split(" (os error").next().unwrap_or_default().to_lowercase()
}
