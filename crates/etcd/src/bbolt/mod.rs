//! Reads and writes upstream etcd's database files (bbolt, a B+ tree of pages, here always written as a
//! whole), so that a backup of either implementation restores into the other.
//!
//! Start with [`Snapshot`], which writes a store's contents as upstream would, and [`Contents`], which reads
//! such a file and converts it into a data directory. `page`, `file` and `write` implement the file format,
//! and `schema` etcd's buckets. [`status`], [`hash_kv`], [`checksum`] and [`defragment`] are for `etcdutl`. The
//! store does not depend on this module.
//!
//! **Invariants.** Neither direction holds more than a few pages beyond what the store itself keeps in
//! memory. Any file, however malformed, is read without a panic and without using more memory than the file's
//! size.

mod contents;
mod file;
mod nested;
mod page;
mod rewrite;
pub(crate) mod schema;
mod snapshot;
mod status;
#[cfg(test)]
mod tests;
mod write;

use std::io;

pub use contents::{Contents, Meta, Restore};
pub use nested::find_values;
pub use rewrite::{defragment, set_storage_version};
pub use snapshot::Snapshot;
pub use status::{Checksum, HashKv, Status, checksum, hash_kv, status};

/// An error in reading or writing a database.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{doing}")]
    Io {
        doing: &'static str,
        #[source]
        source: io::Error,
    },
    /// The file is damaged, or is not a bbolt file.
    #[error("page {page} of the database: {what}")]
    Damaged { page: u64, what: &'static str },
    /// The pages are valid, but etcd's data in them is not.
    #[error("bucket {bucket} of the database: {what}")]
    Content { bucket: &'static str, what: String },
    #[error("database keys must be 1 to 32768 bytes long")]
    Key,
    #[error("database values must be smaller than 2 GiB")]
    Value,
    #[error("the entries of the database are not in order")]
    Order,
    #[error("the entries of the database changed while they were being written")]
    Changed,
    /// The data to write could not be read from the store.
    #[error(transparent)]
    Store(#[from] crate::Error),
    #[error(transparent)]
    Open(#[from] crate::OpenError),
}

impl Error {
    fn reading(source: io::Error) -> Self {
        Error::Io { doing: "reading the database", source }
    }

    fn writing(source: io::Error) -> Self {
        Error::Io { doing: "writing the database", source }
    }
}
