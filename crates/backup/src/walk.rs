//! Reads a directory as a stream of entries, and notices whether it changes meanwhile.
//!
//! **Invariant.** It never leaves the directory, in which a pod can replace any name at any time. Each name is
//! resolved once, in a directory that is held open, without following a link or opening a device.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, BufReader, Read};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use rustic_core::jiff::{SignedDuration, Timestamp};
use rustix::fs::{Mode, OFlags};

use crate::entry::{XATTR_BYTES, change_time, describe, pinned_path};
use crate::{Entry, lock};

/// Bounds the open files here, and the recursion wherever a backup is read.
const MAX_DEPTH: usize = 256;
const MAX_PROBLEMS: usize = 10;
const READ_BYTES: u64 = 256 << 10;
/// Two writes within this time may get the same timestamp.
const TIMESTAMP_RESOLUTION: SignedDuration = SignedDuration::from_secs(2);

/// Returns a time such that a file which last changed before it cannot change without a new ctime. Writes through a
/// memory mapping set that only when the page was clean, so this syncs the directories' file systems.
pub fn settle<'a>(directories: impl IntoIterator<Item = &'a Path>) -> Timestamp {
    let (now, mut devices) = (Timestamp::now(), Vec::new());
    // The walk reports a directory that cannot be opened.
    for directory in directories.into_iter().filter_map(|path| File::open(path).ok()) {
        let device = directory.metadata().map(|found| found.dev()).ok();
        if !devices.contains(&device) && rustix::fs::syncfs(&directory).is_err() {
            return Timestamp::MIN;
        }
        devices.push(device);
    }
    now - TIMESTAMP_RESOLUTION
}

/// What a walk has noticed. It is complete once all entries have been read or dropped.
#[derive(Clone, Default)]
pub struct Findings {
    last_change: Arc<Mutex<Option<Timestamp>>>,
    problems: Arc<Mutex<Vec<String>>>,
}

impl Findings {
    /// If not, the stream has the directory as it was at that time.
    pub fn has_changed_since(&self, time: Timestamp) -> bool {
        lock(&self.last_change).is_some_and(|change| change > time)
    }

    /// Errors for the first of the files that are missing from the stream.
    pub fn problems(&self) -> Vec<String> {
        lock(&self.problems).clone()
    }

    fn note_change(&self, time: Timestamp) {
        // A later one is from before the clock was set back.
        if time <= Timestamp::now() {
            let mut last = lock(&self.last_change);
            *last = Some(time).max(*last);
        }
    }

    fn note_problem(&self, path: &Path, error: &io::Error) {
        let mut problems = lock(&self.problems);
        if problems.len() < MAX_PROBLEMS {
            problems.push(format!("{path:?}: {error}"));
        }
    }
}

struct OpenDirectory {
    file: File,
    device: u64,
    path: PathBuf,
    /// Those that are left, the last first.
    names: Vec<OsString>,
}

pub struct Walk {
    /// The directory and its path in the backup, until it is opened.
    root: Option<(PathBuf, PathBuf)>,
    open: Vec<OpenDirectory>,
    settled: Timestamp,
    findings: Findings,
    buffer: Vec<u8>,
}

impl Walk {
    /// `settled` comes from [`settle`].
    pub fn new(directory: &Path, path_in_backup: &Path, settled: Timestamp) -> (Walk, Findings) {
        let (root, findings) = (Some((directory.to_owned(), path_in_backup.to_owned())), Findings::default());
        (Walk { root, open: Vec::new(), settled, findings: findings.clone(), buffer: Vec::new() }, findings)
    }

    fn visit(&mut self, file: File, path: &Path) -> io::Result<Entry> {
        let (mut found, mut names) = (file.metadata()?, Vec::new());
        if found.is_dir() {
            if self.open.len() == MAX_DEPTH {
                return Err(io::Error::other(format!("it is more than {MAX_DEPTH} directories deep")));
            }
            if self.open.last().is_some_and(|parent| parent.device != found.dev()) {
                return Err(io::Error::other("it is on another file system"));
            }
            let entries = fs::read_dir(pinned_path(&file))?;
            names = entries.map(|entry| Ok(entry?.file_name())).collect::<io::Result<_>>()?;
            names.sort_unstable_by(|a: &OsString, b| b.cmp(a));
            found = file.metadata()?;
        }
        self.buffer.resize(XATTR_BYTES, 0);
        let mut node = describe(path.file_name().unwrap_or_default(), &file, &found, &mut self.buffer)?;
        self.findings.note_change(change_time(&found));
        let (path, mut content) = (path.to_owned(), None);
        if found.is_dir() {
            self.open.push(OpenDirectory { file, device: found.dev(), path: path.clone(), names });
        } else if found.is_file() {
            // It could change again unnoticed. With a ctime that it never had, the next pass reads it.
            if change_time(&found) >= self.settled {
                node.meta.ctime = Some(Timestamp::now());
            }
            let findings = self.findings.clone();
            let reader = Content { file, reader: None, left: found.len(), path: path.clone(), findings };
            content = Some(Box::new(reader) as Box<dyn Read + Send>);
        }
        Ok(Entry { path, node, content })
    }
}

impl Iterator for Walk {
    type Item = Entry;

    fn next(&mut self) -> Option<Entry> {
        let flags = OFlags::PATH | OFlags::CLOEXEC;
        if let Some((directory, path)) = self.root.take() {
            let opened = rustix::fs::open(&directory, flags | OFlags::DIRECTORY, Mode::empty());
            let entry = opened.map_err(io::Error::from).and_then(|file| self.visit(file.into(), &path));
            return entry.inspect_err(|error| self.findings.note_problem(&directory, error)).ok();
        }
        while let Some(parent) = self.open.last_mut() {
            let Some(name) = parent.names.pop() else {
                self.open.pop();
                continue;
            };
            let path = parent.path.join(&name);
            let opened = rustix::fs::openat(&parent.file, &name, flags | OFlags::NOFOLLOW, Mode::empty());
            match opened.map_err(io::Error::from).and_then(|file| self.visit(file.into(), &path)) {
                Ok(entry) => return Some(entry),
                Err(error) if error.kind() == io::ErrorKind::NotFound => {
                    self.findings.note_change(Timestamp::now());
                }
                Err(error) => self.findings.note_problem(&path, &error),
            }
        }
        self.buffer = Vec::new();
        None
    }
}

/// Opens a regular file at the first read. One that grows is cut off, and one that shrinks is filled with zeros.
struct Content {
    file: File,
    reader: Option<BufReader<File>>,
    left: u64,
    path: PathBuf,
    findings: Findings,
}

impl Content {
    fn read_part(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let limit = self.left.min(buffer.len() as u64) as usize;
        if limit == 0 {
            return Ok(0);
        }
        let reader = match &mut self.reader {
            Some(reader) => reader,
            unopened => {
                let capacity = self.left.min(READ_BYTES) as usize;
                unopened.insert(BufReader::with_capacity(capacity, File::open(pinned_path(&self.file))?))
            }
        };
        let mut count = reader.read(&mut buffer[..limit])?;
        if count == 0 {
            buffer[..limit].fill(0);
            count = limit;
        }
        self.left -= count as u64;
        if self.left == 0 {
            self.findings.note_change(change_time(&self.file.metadata()?));
        }
        Ok(count)
    }
}

impl Read for Content {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.read_part(buffer).inspect_err(|error| self.findings.note_problem(&self.path, error))
    }
}
