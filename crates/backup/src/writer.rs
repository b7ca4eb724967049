//! Stores streams of entries, and makes one backup of them.

use std::cmp::Ordering;
use std::io::{self, Read};
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};

use anyhow::{Context, Result, ensure};
use rustic_core::jiff::Zoned;
use rustic_core::repofile::{SnapshotFile, SnapshotSummary};
use rustic_core::{BackupOptions, FileType, IndexedIdsStatus, ReadSource, ReadSourceEntry, RusticResult};

use crate::backend::path;
use crate::lock::SharedLock;
use crate::repository::{CLUSTER_TAG, CORTEN_TAG, PARTIAL_TAG};
use crate::{Backup, Entry, Repository, lock, one_line};

pub struct Writer<'a> {
    repository: &'a Repository,
    lock: SharedLock,
    indexed: rustic_core::Repository<IndexedIdsStatus>,
    /// The backup's snapshot, without its tree.
    snapshot: SnapshotFile,
    /// The snapshot whose unchanged files are not read again.
    parent: Option<String>,
    parts: Vec<SnapshotFile>,
    added_bytes: u64,
    has_read_error: bool,
}

impl Writer<'_> {
    /// Begins a backup of a cluster by one of its nodes.
    pub fn begin<'a>(repository: &'a Repository, cluster: &str, node: &str) -> Result<Writer<'a>> {
        let location = repository.location();
        let lock =
            SharedLock::acquire(repository.lock_files()).with_context(|| format!("locking {location}"))?;
        repository.check_packs().with_context(|| format!("checking {location}"))?;
        let is_own = |backup: &Backup| backup.cluster == cluster && backup.node == node;
        let parent = repository.list()?.backups.into_iter().rfind(is_own).map(|backup| backup.id);
        let mut snapshot = SnapshotFile {
            time: Zoned::now(),
            hostname: node.to_owned(),
            program_version: concat!("corten ", env!("CARGO_PKG_VERSION")).to_owned(),
            ..SnapshotFile::default()
        };
        snapshot.tags.add(CORTEN_TAG.to_owned());
        snapshot.tags.add(format!("{CLUSTER_TAG}{cluster}"));
        let indexed = repository.session()?.to_indexed_ids().map_err(one_line)?;
        let parts = Vec::new();
        Ok(Writer {
            repository,
            lock,
            indexed,
            snapshot,
            parent,
            parts,
            added_bytes: 0,
            has_read_error: false,
        })
    }

    /// Stores the files' contents ahead, so that a later pass reads only those that have changed since.
    pub fn prefill(&mut self, entries: impl Iterator<Item = Entry> + Send + 'static) -> Result<()> {
        self.parent = Some(self.archive(Box::new(entries), Box::new(()))?.0.id.to_hex().to_string());
        self.reload_index()
    }

    /// Adds a stream to the backup. Two streams may share directories, but no files. `guard` is dropped once all has
    /// been read, which is before all is uploaded.
    pub fn add(
        &mut self,
        entries: impl Iterator<Item = Entry> + Send + 'static,
        guard: impl Send + Sync + 'static,
    ) -> Result<()> {
        let (part, has_read_error) = self.archive(Box::new(entries), Box::new(guard))?;
        self.has_read_error |= has_read_error;
        self.parts.push(part);
        Ok(())
    }

    /// Makes the backup visible. It is also partial if a file could not be read.
    pub fn commit(mut self, is_partial: bool) -> Result<Backup> {
        self.reload_index()?;
        if is_partial || self.has_read_error {
            self.snapshot.tags.add(PARTIAL_TAG.to_owned());
        }
        let mut summary = SnapshotSummary::default();
        summary.data_added_packed = self.added_bytes;
        self.snapshot.summary = Some(summary);
        let merged = self.indexed.merge_snapshots(&self.parts, &|_, _| Ordering::Equal, self.snapshot);
        let merged = merged.map_err(one_line)?;
        self.lock.verify()?;
        self.repository.check_essential_files()?;
        let (backend, path) = (&self.repository.backend, path(FileType::Snapshot, &merged.id));
        let content = lock(&backend.held).remove(&path).context("no snapshot was generated")?;
        backend.storage.write(&path, &[content])?;
        Backup::of(merged.id, &merged).context("the snapshot has no tags")
    }

    fn reload_index(&mut self) -> Result<()> {
        self.indexed = self.repository.session()?.to_indexed_ids().map_err(one_line)?;
        Ok(())
    }

    /// Also returns whether a file was left out, since it could not be read.
    fn archive(&mut self, entries: Entries, guard: Box<dyn Send + Sync>) -> Result<(SnapshotFile, bool)> {
        let mut options = BackupOptions::default();
        options.parent_opts.force = self.parent.is_none();
        options.parent_opts.parents.extend(self.parent.clone());
        // In `rustic_core`, this makes it compare inodes, contrary to its name. A test holds that.
        options.parent_opts.ignore_inode = true;
        let counts = Arc::new(Counts::default());
        let source =
            Source(Mutex::new(Some(Stream { entries, counts: counts.clone(), guard: guard.into() })));
        let archived = self.indexed.archive(&options, &source, self.snapshot.clone(), &[PathBuf::from("/")]);
        let snapshot = archived.map_err(one_line)?;
        let summary = snapshot.summary.as_ref().context("the snapshot has no summary")?;
        self.added_bytes += summary.data_added_packed;
        // `rustic_core` leaves a file out after any error, and only logs that.
        let (files, unreadable) = (counts.files.load(Relaxed), counts.unreadable.load(Relaxed));
        let stored = summary.total_files_processed;
        ensure!(stored + unreadable == files, "only {stored} of {files} files were stored");
        Ok((snapshot, unreadable > 0))
    }
}

type Entries = Box<dyn Iterator<Item = Entry> + Send>;

#[derive(Default)]
struct Counts {
    /// All but directories.
    files: AtomicU64,
    unreadable: AtomicU64,
}

struct Source(Mutex<Option<Stream>>);

struct Stream {
    entries: Entries,
    counts: Arc<Counts>,
    guard: Arc<dyn Send + Sync>,
}

struct CountedContent {
    content: Box<dyn Read + Send>,
    counts: Arc<Counts>,
    _guard: Arc<dyn Send + Sync>,
}

impl ReadSource for Source {
    type Open = CountedContent;
    type Iter = std::iter::Flatten<std::option::IntoIter<Stream>>;

    fn size(&self) -> RusticResult<Option<u64>> {
        Ok(None)
    }

    fn entries(&self) -> Self::Iter {
        lock(&self.0).take().into_iter().flatten()
    }
}

impl Iterator for Stream {
    type Item = RusticResult<ReadSourceEntry<CountedContent>>;

    fn next(&mut self) -> Option<Self::Item> {
        let Entry { path, node, content } = self.entries.next()?;
        self.counts.files.fetch_add(u64::from(!node.is_dir()), Relaxed);
        let count =
            |content| CountedContent { content, counts: self.counts.clone(), _guard: self.guard.clone() };
        Some(Ok(ReadSourceEntry { path, node, open: content.map(count) }))
    }
}

impl Read for CountedContent {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.content.read(buffer).inspect_err(|error| {
            self.counts.unreadable.fetch_add(u64::from(error.kind() != io::ErrorKind::Interrupted), Relaxed);
        })
    }
}
