//! Files that nobody needs any more, kept to be written over.
//!
//! Giving room back can hold a file system up for a tenth of a second (it tells the device), and room that is new has to
//! be written once before a sync in it is cheap. What a file held before is never taken for a record: see
//! [`super::record`]. A file is made only when there is no spare one, so the directory has never more files than it needed
//! at some time.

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
}

impl Spares {
    pub(crate) fn new(most: usize) -> Self {
        Spares { most, names: Mutex::default() }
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
        let spare = format!("spare-{name}.tmp");
        disk.rename(name, &spare)?;
        names.push(spare);
        Ok(())
    }

    /// A file of this name, with anything in it.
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
        self.names.lock().pop().map(|spare| disk.remove(&spare)).is_some()
    }

    /// For when the disk is full.
    pub(crate) fn remove_all(&self, disk: &dyn Disk) {
        while self.remove_one(disk) {}
    }
}
