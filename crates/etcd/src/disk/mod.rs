//! The store's file system interface: the few operations that it needs on one directory.
//!
//! [`RealDisk`] uses real files. [`SimDisk`] is in memory, and can lose, tear and reorder unsynced writes.

mod real_disk;
mod sim_disk;
mod timed_disk;

use std::io;
use std::sync::Arc;

pub use real_disk::{RealDisk, read_only};
pub use sim_disk::{Faults, SimDisk};
pub use timed_disk::{Syncs, TimedDisk};

/// One flat directory. Creating, renaming and removing files is durable only after `sync_dir`.
pub trait Disk: Send + Sync {
    /// Locks the directory until this disk is dropped. Returns false if another process holds the lock. All
    /// users of this disk share the lock.
    fn lock(&self) -> io::Result<bool>;
    /// The file names, sorted.
    fn list(&self) -> io::Result<Vec<String>>;
    /// Opens a file for reading and writing.
    fn open(&self, name: &str) -> io::Result<Arc<dyn File>>;
    /// Creates an empty file, replacing any file of that name.
    fn create(&self, name: &str) -> io::Result<Arc<dyn File>>;
    /// Renames a file, replacing `to`.
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;
    fn remove(&self, name: &str) -> io::Result<()>;
    fn sync_dir(&self) -> io::Result<()>;
    /// The statistics of a [`TimedDisk`], for the metrics.
    fn syncs(&self) -> Option<Arc<Syncs>> {
        None
    }
}

/// One file. Writes are durable only after `sync`. Readable from many threads while one writes.
pub trait File: Send + Sync {
    fn size(&self) -> io::Result<u64>;
    /// Fills `into` from `offset`. The read is short only at the end of the file.
    fn read_at(&self, offset: u64, into: &mut [u8]) -> io::Result<usize>;
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()>;
    /// Extends the file to `size` and reserves its blocks, so that writes within it need no more space.
    fn allocate(&self, size: u64) -> io::Result<()>;
    fn truncate(&self, size: u64) -> io::Result<()>;
    /// Returns when all writes are durable (`fdatasync`). After an error the state of earlier writes is
    /// unknown, and a successful retry would prove nothing.
    fn sync(&self) -> io::Result<()>;
}
