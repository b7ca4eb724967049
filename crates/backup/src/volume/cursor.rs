//! Resolves the paths of a volume without leaving it.

use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd as _};
use std::os::unix::ffi::OsStrExt as _;
use std::path::PathBuf;

use rustix::fs::{Mode, OFlags};

use super::entry::split;

/// Opens any kind of file without touching it.
pub const PINNED: OFlags = OFlags::PATH.union(OFlags::NOFOLLOW).union(OFlags::CLOEXEC);

/// A path that leads to exactly this open file, even if it is a symlink or has been replaced.
pub fn pinned_path(file: &impl AsFd) -> PathBuf {
    format!("/proc/self/fd/{}", file.as_fd().as_raw_fd()).into()
}

/// Keeps the last directory open, since paths come sorted.
pub struct Cursor<'a> {
    root: &'a File,
    last: Option<(Vec<u8>, File)>,
}

impl<'a> Cursor<'a> {
    pub fn new(root: &'a File) -> Self {
        Cursor { root, last: None }
    }

    /// The directory that has `path`, and the name in it. The root is `.` in itself.
    pub fn parent_of<'p>(&mut self, path: &'p [u8]) -> io::Result<(&File, &'p OsStr)> {
        let (parent, name) = split(path);
        let name = OsStr::from_bytes(if name.is_empty() { b"." } else { name });
        if parent.is_empty() {
            return Ok((self.root, name));
        }
        let last = match self.last.take().filter(|(path, _)| path == parent) {
            Some(last) => last,
            None => {
                let open = |at: File, name: &[u8]| {
                    rustix::fs::openat(at, name, PINNED | OFlags::DIRECTORY, Mode::empty()).map(File::from)
                };
                (parent.to_vec(), parent.split(|byte| *byte == b'/').try_fold(self.root.try_clone()?, open)?)
            }
        };
        Ok((&self.last.insert(last).1, name))
    }

    /// Opens the file itself with [`PINNED`].
    pub fn pin(&mut self, path: &[u8]) -> io::Result<File> {
        let (parent, name) = self.parent_of(path)?;
        Ok(rustix::fs::openat(parent, name, PINNED, Mode::empty())?.into())
    }
}
