//! Upstream's database files (bbolt, a tree of pages that is written as a whole), read and written, so that a
//! backup of either etcd restores into the other.
//!
//! Start with [`Snapshot`], which writes what a store holds as upstream would, and [`Contents`], which reads such a
//! file and makes a data directory of it. `page`, `file` and `write` are the format; `schema` is what etcd keeps
//! in it. [`status`], [`hash_kv`], [`checksum`] and [`rewrite`] are for `etcdutl`.
//!
//! **Invariants.** Neither way holds more than a few pages beside what the store itself keeps in memory. Whatever
//! a file says, it is read without a panic and without taking more memory than the file is long.

mod contents;
mod file;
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
pub(crate) use rewrite::{Change, rewrite};
pub use snapshot::Snapshot;
pub use status::{Checksum, HashKv, Status, checksum, hash_kv, status};

/// Why a file was not read or written.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{doing}")]
    Io {
        doing: &'static str,
        #[source]
        source: io::Error,
    },
    /// Damage, or a file of something else.
    #[error("page {page} of the database: {what}")]
    Damaged { page: u64, what: &'static str },
    /// The pages are sound, and what etcd keeps in them is not.
    #[error("bucket {bucket} of the database: {what}")]
    Content { bucket: &'static str, what: String },
    #[error("the database does not take keys that are empty or longer than 32768 bytes")]
    Key,
    #[error("the database does not take values of 2 GiB or more")]
    Value,
    #[error("the entries of the database are not in order")]
    Order,
    #[error("the entries of the database have changed while they were written")]
    Changed,
    /// What is written could not be read from the store.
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
