//! Finds what has changed in a directory since the last scan.
//!
//! A later scan costs one `statx` for each file, on several threads. It lists only the directories that have changed.

use std::collections::HashSet;
use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use ordered::StableSort;
use rustic_core::jiff::{SignedDuration, Timestamp};
use rustix::fs::{AtFlags, Dir, FileType, Mode, OFlags, Statx, StatxFlags, StatxTimestamp, makedev};
use rustix::io::Errno;

use super::cursor::{Cursor, pinned_path};
use super::entry::{
    Entry, Extras, MAX_DEPTH, RelativePath, as_path, child, compare_paths, depth, split, timestamp,
};
use super::file_list::{self, Change, FileList};

pub const MAX_PROBLEMS: usize = 10;
/// The kernel's limit for an extended attribute, and for the list of their names.
const XATTR_BYTES: usize = 1 << 16;
const MAX_THREADS: usize = 8;
const MIN_ENTRIES_PER_THREAD: usize = 1000;
/// Two writes within this time may get the same timestamp: a tick of the kernel, or of a file system that has only
/// whole seconds.
const FINE_RESOLUTION: SignedDuration = SignedDuration::from_millis(50);
const COARSE_RESOLUTION: SignedDuration = SignedDuration::from_secs(2);

pub struct Scanner {
    pub root: File,
    device: u64,
    /// As of the last [`Scanner::accept`].
    pub list: FileList,
    /// A file that last changed before this time cannot change without a new ctime.
    settled: Timestamp,
    /// The directories that must be listed again, even if their ctime is the same.
    suspects: HashSet<RelativePath>,
}

#[derive(Default)]
pub struct Scan {
    pub changes: Vec<Change>,
    /// Errors for the first of the files that are missing from the list.
    pub problems: Vec<String>,
    /// If not, the list has the directory as it was at the time that was given.
    pub has_changed: bool,
    suspects: Vec<RelativePath>,
}

impl Scanner {
    pub fn open(directory: &Path) -> Result<Scanner> {
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let root = rustix::fs::open(directory, flags, Mode::empty()).map_err(io::Error::from);
        let root = File::from(root.with_context(|| format!("opening {}", directory.display()))?);
        let device = root.metadata()?.dev();
        Ok(Scanner { root, device, list: Vec::new(), settled: Timestamp::MIN, suspects: HashSet::new() })
    }

    /// Lets scans trust the ctime of files that have not changed since now. Writes through a memory mapping set the
    /// ctime only when the page was clean, so this syncs the file system.
    pub fn settle(&mut self) -> Result<()> {
        let now = Timestamp::now();
        rustix::fs::syncfs(&self.root).map_err(io::Error::from).context("syncing its file system")?;
        self.settled = now;
        Ok(())
    }

    /// Pass its changes to [`Scanner::accept`] before the next scan.
    pub fn scan(&mut self, since: Timestamp) -> Result<Scan> {
        let (mut all, now) = (Scan::default(), Timestamp::now());
        let new_pass =
            || Pass { scanner: self, since, now, buffer: vec![0; XATTR_BYTES], scan: Scan::default() };
        let parts = if self.list.is_empty() {
            let mut pass = new_pass();
            pass.visit(&self.root, OsStr::new("."), &[], None).context("reading its directory")?;
            vec![pass.scan]
        } else {
            let threads = std::thread::available_parallelism().map_or(1, usize::from).min(MAX_THREADS);
            let ranges = self.list.chunks(self.list.len().div_ceil(threads).max(MIN_ENTRIES_PER_THREAD));
            std::thread::scope(|scope| {
                let threads = Vec::from_iter(ranges.map(|range| scope.spawn(|| new_pass().revisit(range))));
                threads.into_iter().map(crate::join).collect()
            })
        };
        ensure!(self.root.metadata()?.nlink() > 0, "its directory has been removed");
        self.suspects.clear();
        for mut part in parts {
            if all.changes.is_empty() {
                std::mem::swap(&mut all.changes, &mut part.changes);
            }
            all.changes.append(&mut part.changes);
            all.problems.append(&mut part.problems);
            all.has_changed |= part.has_changed;
            self.suspects.extend(part.suspects);
        }
        all.problems.truncate(MAX_PROBLEMS);
        all.changes.sort_unstable_by(|a, b| compare_paths(a.path(), b.path()));
        Ok(all)
    }

    pub fn accept(&mut self, changes: Vec<Change>) -> Result<()> {
        file_list::apply(&mut self.list, changes)
    }
}

/// Whether a ctime shows a change after `since`. One in the future is from before the clock was set back.
pub fn is_later(ctime: Timestamp, since: Timestamp) -> bool {
    ctime > since && ctime <= Timestamp::now()
}

fn time_of(time: StatxTimestamp) -> Timestamp {
    timestamp(time.tv_sec, time.tv_nsec as i32)
}

fn stat(directory: &File, name: &OsStr) -> io::Result<Statx> {
    Ok(rustix::fs::statx(directory, name, AtFlags::SYMLINK_NOFOLLOW, StatxFlags::BASIC_STATS)?)
}

/// One thread's part of a scan.
struct Pass<'a> {
    scanner: &'a Scanner,
    since: Timestamp,
    now: Timestamp,
    buffer: Vec<u8>,
    scan: Scan,
}

impl Pass<'_> {
    fn revisit(mut self, entries: &[Entry]) -> Scan {
        let mut cursor = Cursor::new(&self.scanner.root);
        for old in entries {
            let found = cursor.parent_of(&old.path);
            if let Err(error) =
                found.and_then(|(parent, name)| self.visit(parent, name, &old.path, Some(old)))
            {
                self.scan.changes.push(Change::Remove(old.path.clone()));
                self.note_missing(&old.path, &error);
            }
        }
        self.scan
    }

    /// It may only be out of reach for a moment, so the next scan looks for it again.
    fn note_missing(&mut self, path: &[u8], error: &io::Error) {
        self.scan.suspects.push(split(path).0.into());
        let is_gone = matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory);
        if !is_gone && self.scan.problems.len() < MAX_PROBLEMS {
            self.scan.problems.push(format!("{:?}: {error}", as_path(path)));
        }
    }

    fn visit(&mut self, parent: &File, name: &OsStr, path: &[u8], old: Option<&Entry>) -> io::Result<()> {
        let found = stat(parent, name)?;
        let ctime = time_of(found.stx_ctime);
        self.scan.has_changed |= is_later(ctime, self.since);
        let is_suspect = |old: &Entry| old.is_dir() && self.scanner.suspects.contains(path);
        if old.is_some_and(|old| (old.inode, old.ctime) == (found.stx_ino, ctime) && !is_suspect(old)) {
            return Ok(());
        }
        if FileType::from_raw_mode(found.stx_mode.into()) == FileType::Directory {
            return self.visit_directory(parent, name, path);
        }
        let entry = self.describe(parent, name, path, &found)?;
        self.scan.changes.push(Change::Put(entry));
        Ok(())
    }

    /// Visits those of its entries that the list does not have.
    fn visit_directory(&mut self, parent: &File, name: &OsStr, path: &[u8]) -> io::Result<()> {
        if depth(path) >= MAX_DEPTH {
            return Err(io::Error::other(format!("it is more than {MAX_DEPTH} directories deep")));
        }
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let (directory, itself) =
            (File::from(rustix::fs::openat(parent, name, flags, Mode::empty())?), OsStr::new("."));
        let found = stat(&directory, itself)?;
        if makedev(found.stx_dev_major, found.stx_dev_minor) != self.scanner.device {
            return Err(io::Error::other("it is on another file system"));
        }
        let (entry, mut new) = (self.describe(&directory, itself, path, &found)?, Vec::new());
        for item in Dir::read_from(&directory)? {
            let item = item?;
            let name = item.file_name().to_bytes();
            let path = child(path, name);
            if !matches!(name, b"." | b"..") && file_list::find(&self.scanner.list, &path).is_none() {
                new.push(path);
            }
        }
        self.scan.changes.push(Change::Put(entry));
        new.sort_unstable();
        for path in new {
            if let Err(error) = self.visit(&directory, as_path(split(&path).1).as_os_str(), &path, None) {
                self.scan.has_changed |= error.kind() == ErrorKind::NotFound;
                self.note_missing(&path, &error);
            }
        }
        Ok(())
    }

    fn describe(&mut self, parent: &File, name: &OsStr, path: &[u8], found: &Statx) -> io::Result<Entry> {
        let kind = FileType::from_raw_mode(found.stx_mode.into());
        let xattrs = read_xattrs(&pinned_path(parent).join(name), &mut self.buffer)?;
        let mut extras = Extras { xattrs, ..Extras::default() };
        match kind {
            FileType::Symlink => {
                extras.link_target = rustix::fs::readlinkat(parent, name, Vec::new())?.into_bytes();
            }
            FileType::BlockDevice | FileType::CharacterDevice => {
                extras.device = makedev(found.stx_rdev_major, found.stx_rdev_minor);
            }
            FileType::Unknown => return Err(io::Error::other("its type is unknown")),
            _ => {}
        }
        let ctime = time_of(found.stx_ctime);
        let resolution = if found.stx_ctime.tv_nsec == 0 { COARSE_RESOLUTION } else { FINE_RESOLUTION };
        Ok(Entry {
            path: path.into(),
            mode: found.stx_mode.into(),
            uid: found.stx_uid,
            gid: found.stx_gid,
            links: if kind == FileType::Directory { 0 } else { found.stx_nlink },
            size: if kind == FileType::RegularFile { found.stx_size } else { 0 },
            inode: found.stx_ino,
            mtime: time_of(found.stx_mtime),
            ctime: if self.scanner.settled.duration_since(ctime) > resolution { ctime } else { self.now },
            extras: extras.boxed(),
        })
    }
}

/// The names of a file's extended attributes. `list` calls one of the kinds of `listxattr`.
pub fn xattr_names(list: impl Fn(&mut [u8]) -> Result<usize, Errno>) -> io::Result<Vec<String>> {
    // The kernel allocates as much as the buffer has, for each file.
    let mut buffer = vec![0; 256];
    let length = match list(&mut buffer) {
        Err(Errno::NOTSUP) => 0,
        Err(Errno::RANGE) => {
            buffer.resize(XATTR_BYTES, 0);
            list(&mut buffer)?
        }
        length => length?,
    };
    let names = str::from_utf8(&buffer[..length])
        .map_err(|_| io::Error::other("the name of an extended attribute is not UTF-8"))?;
    Ok(names.split_terminator('\0').map(str::to_owned).collect())
}

fn read_xattrs(path: &Path, buffer: &mut [u8]) -> io::Result<Vec<(String, Vec<u8>)>> {
    let mut xattrs = Vec::new();
    for name in xattr_names(|names| rustix::fs::llistxattr(path, names))? {
        match rustix::fs::lgetxattr(path, &name, &mut *buffer) {
            Err(Errno::NODATA) => {}
            length => xattrs.push((name, buffer[..length?].to_vec())),
        }
    }
    xattrs.stable_sort();
    Ok(xattrs)
}
