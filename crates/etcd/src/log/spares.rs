//! Files that nobody needs any more, kept to be written over.
//!
//! Giving room back can hold a file system up for a tenth of a second (it tells the device), and room that is new has to
//! be written once before a sync in it is cheap. What a file held before is never taken for a record: see
//! [`super::record`]. A file is made only when no spare one fits, so they take hardly more room than was needed before.

use std::io;
use std::sync::Arc;

use crate::disk::{Disk, File};
use crate::sync::Mutex;

/// The default keeps none.
#[derive(Default)]
pub(crate) struct Spares {
    most: usize,
    /// A start removes files of such names.
    names: Mutex<Vec<String>>,
    /// One that is too long for a segment, for the next snapshot.
    long: Mutex<Option<String>>,
}

impl Spares {
    pub(crate) fn new(most: usize) -> Self {
        Spares { most, ..Spares::default() }
    }

    pub(crate) fn are_kept(&self) -> bool {
        self.most > 0
    }

    /// Keeps a file that nobody has open and that is no longer than a segment, or removes it if there are enough.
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

    /// Keeps a longer one, if [`Spares::lacks_long`].
    pub(crate) fn keep_long(&self, disk: &dyn Disk, name: &str) -> io::Result<()> {
        *self.long.lock() = Some(put_by(disk, name)?);
        Ok(())
    }

    /// As [`Spares::take`], of any length.
    pub(crate) fn take_long(&self, disk: &dyn Disk, name: &str) -> io::Result<Arc<dyn File>> {
        self.names.lock().extend(self.long.lock().take());
        self.take(disk, name)
    }

    /// A file of this name, no longer than a segment, with anything in it.
    pub(crate) fn take(&self, disk: &dyn Disk, name: &str) -> io::Result<Arc<dyn File>> {
        // Somebody who was short of room may have removed it.
        match self.names.lock().pop().map(|spare| disk.rename(&spare, name)) {
            Some(Ok(())) => disk.open(name),
            _ => disk.create(name),
        }
    }

    /// Gives the room of one back; false if there is none.
    pub(crate) fn remove_one(&self, disk: &dyn Disk) -> bool {
        // What stays is removed at the next start.
        self.names.lock().pop().or_else(|| self.long.lock().take()).map(|spare| disk.remove(&spare)).is_some()
    }

    /// For when the disk is full.
    pub(crate) fn remove_all(&self, disk: &dyn Disk) {
        while self.remove_one(disk) {}
    }
}

fn put_by(disk: &dyn Disk, name: &str) -> io::Result<String> {
    let spare = format!("spare-{name}.tmp");
    disk.rename(name, &spare).map(|()| spare)
}
