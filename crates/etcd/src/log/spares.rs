//! Recycles files that are no longer needed, by overwriting them.
//!
//! Freeing blocks can stall a file system for a tenth of a second, because it sends discards to the device,
//! and new blocks must be written once before syncs are cheap. A file's old content is never mistaken for a
//! record: see [`super::record`]. A file is created only if no spare fits, so spares take hardly more space
//! than was in use before.

use std::io;
use std::sync::Arc;

use crate::disk::{Disk, File};
use crate::sync::Mutex;

/// The pool of spare files. The default keeps none.
#[derive(Default)]
pub(crate) struct Spares {
    most: usize,
    /// Files with these names are removed at startup.
    names: Mutex<Vec<String>>,
    /// A spare that is longer than a segment, for the next snapshot.
    long: Mutex<Option<String>>,
}

impl Spares {
    pub(crate) fn new(most: usize) -> Self {
        Spares { most, ..Spares::default() }
    }

    pub(crate) fn are_kept(&self) -> bool {
        self.most > 0
    }

    /// Keeps a closed file of at most a segment's size, or removes it if there are enough spares.
    pub(crate) fn keep(&self, disk: &dyn Disk, name: &str) -> io::Result<()> {
        let mut names = self.names.lock();
        if names.len() >= self.most {
            return disk.remove(name);
        }
        names.push(put_by(disk, name)?);
        Ok(())
    }

    pub(crate) fn lacks_long(&self) -> bool {
        self.are_kept() && self.long.lock().is_none()
    }

    /// Keeps a longer file, if [`Spares::lacks_long`].
    pub(crate) fn keep_long(&self, disk: &dyn Disk, name: &str) -> io::Result<()> {
        *self.long.lock() = Some(put_by(disk, name)?);
        Ok(())
    }

    /// Like [`Spares::take`], but the file may have any length.
    pub(crate) fn take_long(&self, disk: &dyn Disk, name: &str) -> io::Result<Arc<dyn File>> {
        self.names.lock().extend(self.long.lock().take());
        self.take(disk, name)
    }

    /// Returns a file with this name, of at most a segment's size, with arbitrary content.
    pub(crate) fn take(&self, disk: &dyn Disk, name: &str) -> io::Result<Arc<dyn File>> {
        // An operator who needed the space may have removed it.
        match self.names.lock().pop().map(|spare| disk.rename(&spare, name)) {
            Some(Ok(())) => disk.open(name),
            _ => disk.create(name),
        }
    }

    /// Removes one spare to free space. Returns false if there is none.
    pub(crate) fn remove_one(&self, disk: &dyn Disk) -> bool {
        // If this fails, the next startup removes the file.
        self.names.lock().pop().or_else(|| self.long.lock().take()).map(|spare| disk.remove(&spare)).is_some()
    }

    /// Removes all spares, for when the disk is full.
    pub(crate) fn remove_all(&self, disk: &dyn Disk) {
        while self.remove_one(disk) {}
    }
}

fn put_by(disk: &dyn Disk, name: &str) -> io::Result<String> {
    let spare = format!("spare-{name}.tmp");
    disk.rename(name, &spare).map(|()| spare)
}
