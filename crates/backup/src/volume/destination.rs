//! Creates the files of a volume that no pod uses yet.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt as _, MetadataExt as _, PermissionsExt as _};

use anyhow::{Context, Result};
use rustix::fs::{AtFlags, CWD, FallocateFlags, FileType, Mode, OFlags, Timespec, Timestamps, XattrFlags};
use rustix::io::Errno;

use super::cursor::{Cursor, pinned_path};
use super::entry::Entry;
use super::scan::xattr_names;

/// A page of zeros becomes a hole.
static ZERO_PAGE: [u8; 4096] = [0; 4096];

pub fn is_zero(data: &[u8]) -> bool {
    data.chunks(ZERO_PAGE.len()).all(|page| *page == ZERO_PAGE[..page.len()])
}

/// Whether an extended attribute is a label, which each machine gives to its files by its own policy.
pub fn is_label(name: &str) -> bool {
    name.starts_with("security.") && name != "security.capability"
}

/// The range must have only zeros so far.
pub fn write_sparsely(file: &File, data: &[u8], offset: u64) -> io::Result<()> {
    let (mut unwritten, mut start) = (0, 0);
    while start < data.len() {
        let to_boundary = ZERO_PAGE.len() - (offset as usize + start) % ZERO_PAGE.len();
        let end = data.len().min(start + to_boundary);
        if is_zero(&data[start..end]) {
            file.write_all_at(&data[unwritten..start], offset + unwritten as u64)?;
            unwritten = end;
        }
        start = end;
    }
    file.write_all_at(&data[unwritten..], offset + unwritten as u64)
}

pub fn clear(file: &File, offset: u64, length: usize) -> io::Result<()> {
    let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
    rustix::fs::fallocate(file, flags, offset, length as u64)
        .or_else(|_| file.write_all_at(&vec![0; length], offset))
}

pub struct Destination<'a> {
    root: &'a File,
    cursor: Cursor<'a>,
}

impl<'a> Destination<'a> {
    pub fn new(root: &'a File) -> Self {
        Destination { root, cursor: Cursor::new(root) }
    }

    /// Replaces any file that has the name, but no directory.
    fn create<T>(
        &mut self,
        path: &[u8],
        create: impl Fn(&File, &OsStr) -> Result<T, Errno>,
    ) -> io::Result<T> {
        let (parent, name) = self.cursor.parent_of(path)?;
        let created = match create(parent, name) {
            Err(Errno::EXIST) => {
                rustix::fs::unlinkat(parent, name, AtFlags::empty()).and_then(|()| create(parent, name))
            }
            created => created,
        };
        Ok(created?)
    }

    /// A directory must be empty.
    pub fn remove(&mut self, path: &[u8]) -> io::Result<()> {
        let (parent, name) = self.cursor.parent_of(path)?;
        match rustix::fs::unlinkat(parent, name, AtFlags::empty()) {
            Err(Errno::ISDIR) => rustix::fs::unlinkat(parent, name, AtFlags::REMOVEDIR)?,
            Err(Errno::NOENT) => {}
            removed => removed?,
        }
        Ok(())
    }

    /// Only root can enter it until [`Destination::finish_directory`].
    pub fn create_directory(&mut self, path: &[u8]) -> io::Result<()> {
        let (parent, name) = self.cursor.parent_of(path)?;
        match rustix::fs::mkdirat(parent, name, Mode::RWXU) {
            Err(Errno::EXIST) => Ok(()),
            created => Ok(created?),
        }
    }

    /// Call it after its entries are created, which changes its time.
    pub fn finish_directory(&mut self, entry: &Entry) -> Result<()> {
        let directory = self.cursor.pin(&entry.path)?;
        anyhow::ensure!(directory.metadata()?.is_dir(), "it is not a directory");
        set_attributes(&directory, entry)
    }

    /// An empty file, whose attributes are left to the caller.
    pub fn create_file(&mut self, path: &[u8]) -> io::Result<File> {
        let flags = OFlags::RDWR | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
        self.create(path, |parent, name| rustix::fs::openat(parent, name, flags, Mode::RUSR | Mode::WUSR))
            .map(File::from)
    }

    /// A regular file that can be changed in place, since it has no other name.
    pub fn open_file(&mut self, path: &[u8]) -> Option<File> {
        let pinned = self.cursor.pin(path).ok()?;
        pinned.metadata().ok().filter(|found| found.is_file() && found.nlink() == 1)?;
        File::options().read(true).write(true).open(pinned_path(&pinned)).ok()
    }

    /// Anything but a directory or a regular file.
    pub fn create_special(&mut self, entry: &Entry) -> Result<()> {
        let extras = entry.extras();
        self.create(&entry.path, |parent, name| match entry.kind() {
            FileType::Symlink => rustix::fs::symlinkat(&extras.link_target[..], parent, name),
            kind => rustix::fs::mknodat(parent, name, kind, Mode::empty(), extras.device),
        })?;
        set_attributes(&self.cursor.pin(&entry.path)?, entry)
    }

    pub fn link(&mut self, path: &[u8], existing: &[u8]) -> io::Result<()> {
        let file = Cursor::new(self.root).pin(existing)?;
        self.create(path, |parent, name| {
            rustix::fs::linkat(CWD, pinned_path(&file), parent, name, AtFlags::SYMLINK_FOLLOW)
        })
    }
}

/// The owner comes first, since changing it clears setuid and capabilities.
pub fn set_attributes(file: &File, entry: &Entry) -> Result<()> {
    let path = pinned_path(file);
    std::os::unix::fs::chown(&path, Some(entry.uid), Some(entry.gid)).context("setting its owner")?;
    // An earlier version may have left some, and a directory passes its default ACL on.
    for name in xattr_names(|names| rustix::fs::listxattr(&path, names))?.iter().filter(|it| !is_label(it)) {
        match rustix::fs::removexattr(&path, name) {
            Err(Errno::NODATA) => {}
            removed => removed.with_context(|| format!("removing its extended attribute {name:?}"))?,
        }
    }
    for (name, value) in &entry.extras().xattrs {
        let set = rustix::fs::setxattr(&path, name, value, XattrFlags::empty());
        if !is_label(name) {
            set.with_context(|| format!("setting its extended attribute {name:?}"))?;
        }
    }
    if entry.kind() != FileType::Symlink {
        let permissions = fs::Permissions::from_mode(entry.mode & 0o7777);
        fs::set_permissions(&path, permissions).context("setting its mode")?;
    }
    let nanoseconds = entry.mtime.as_nanosecond();
    let time = Timespec {
        tv_sec: nanoseconds.div_euclid(1_000_000_000).try_into()?,
        tv_nsec: nanoseconds.rem_euclid(1_000_000_000).try_into()?,
    };
    let times = Timestamps { last_access: time, last_modification: time };
    rustix::fs::utimensat(CWD, &path, &times, AtFlags::empty()).context("setting its time")
}
