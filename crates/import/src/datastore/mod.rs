//! Reads the newest version of every key from the old datastore, and changes none of its files.

mod etcd_files;
mod sqlite;

use std::io::Read as _;
use std::path::Path;

use anyhow::{Context, Result};
use etcd::KeyValue;

pub struct Contents {
    pub keys: Vec<KeyValue>,
    pub revision: i64,
}

/// `path` is kine's SQLite file, an etcd data directory, or an etcd snapshot, plain or zipped. `is_in_use` says that
/// its owner still runs, as it may during a dry run.
pub fn read(path: &Path, is_in_use: bool) -> Result<Contents> {
    let read = || {
        if path.is_dir() {
            return etcd_files::read_directory(path, is_in_use);
        }
        let mut start = Vec::new();
        std::fs::File::open(path)?.take(16).read_to_end(&mut start)?;
        match &start[..] {
            b"SQLite format 3\0" => sqlite::read(path, is_in_use),
            [b'P', b'K', 3, 4, ..] => etcd_files::read_zipped_snapshot(path),
            _ => etcd_files::read_snapshot(path)
                .context("it is not a SQLite database, nor a whole etcd snapshot"),
        }
    };
    read().with_context(|| format!("reading {}", path.display()))
}
