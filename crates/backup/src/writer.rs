//! Stores the files of volumes, and makes one backup of their lists.
//!
//! Each call of [`Writer::store`] archives only the files that the repository lacks, into a snapshot that is never
//! saved. The backup itself is archived with those snapshots and the backup before as its parents, and reads no file.

use std::collections::HashSet;
use std::hash::{BuildHasher as _, RandomState};
use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};

use anyhow::{Context, Result, ensure};
use ordered::StableSort;
use rustic_core::jiff::Zoned;
use rustic_core::repofile::{SnapshotFile, SnapshotSummary};
use rustic_core::{BackupOptions, FileType, ReadSource, ReadSourceEntry, RusticResult, TreeId};

use crate::backend::path;
use crate::lock::SharedLock;
use crate::node::{storable, to_entry, to_node};
use crate::reader::{Indexed, walk};
use crate::repository::{CLUSTER_TAG, CORTEN_TAG, Chunking, PARTIAL_TAG, SMALL_FILE_BYTES};
use crate::volume::entry::{Entry, as_path, child};
use crate::volume::scan::MAX_PROBLEMS;
use crate::{Backup, OpenVolume, Repository, Timestamp, lock, manifest, one_line};

/// The files that one request asks for.
const REQUEST_FILES: usize = 1 << 16;
const QUEUED_FILES: usize = 16;

pub struct Writer<'a> {
    repository: &'a Repository,
    lock: SharedLock,
    /// A session whose index has all that was stored so far.
    indexed: Option<(Chunking, Indexed)>,
    /// The backup's snapshot, without its tree.
    snapshot: SnapshotFile,
    /// The IDs of the snapshots that have the files of `stored`.
    parents: Vec<String>,
    /// A collision makes the backup fail, and cannot make it wrong: `rustic_core` compares the files itself.
    stored: HashSet<u64>,
    hasher: RandomState,
    added_bytes: u64,
}

/// A file of a volume, by the indexes of both.
type FileIndex = (usize, usize);
type Item = ReadSourceEntry<Content>;

fn item(root: &Path, entry: &Entry, volume_number: u64, open: Option<Content>) -> Result<Item> {
    let path = if entry.path.is_empty() { root.to_owned() } else { root.join(as_path(&entry.path)) };
    Ok(ReadSourceEntry { node: to_node(entry, &path, volume_number)?, path, open })
}

impl Writer<'_> {
    /// Begins a backup of a cluster by one of its nodes.
    pub fn begin<'a>(repository: &'a Repository, cluster: &str, node: &str) -> Result<Writer<'a>> {
        let location = repository.location();
        let lock =
            SharedLock::acquire(repository.lock_files()).with_context(|| format!("locking {location}"))?;
        repository.check_packs().with_context(|| format!("checking {location}"))?;
        let mut snapshot = SnapshotFile {
            time: Zoned::now(),
            hostname: node.to_owned(),
            program_version: concat!("corten ", env!("CARGO_PKG_VERSION")).to_owned(),
            ..SnapshotFile::default()
        };
        snapshot.tags.add(CORTEN_TAG.to_owned());
        snapshot.tags.add(format!("{CLUSTER_TAG}{cluster}"));
        let (parents, stored, hasher) = (Vec::new(), HashSet::new(), RandomState::new());
        let mut writer =
            Writer { repository, lock, indexed: None, snapshot, parents, stored, hasher, added_bytes: 0 };
        if let Some(parent) = repository.list()?.backups.into_iter().rfind(|backup| backup.cluster == cluster)
        {
            writer.learn(parent.tree)?;
            writer.parents.push(parent.id);
        }
        Ok(writer)
    }

    /// Sets [`Backup::schedule`].
    pub fn set_schedule(&mut self, owner: &str) {
        self.snapshot.tags.add(format!("{}{owner}", crate::repository::SCHEDULE_TAG));
    }

    /// Notes the files of an earlier backup. Those that are damaged there are stored again.
    fn learn(&mut self, tree: TreeId) -> Result<()> {
        let indexed = self.take_session(Chunking::Whole)?;
        let _ = walk(&indexed, tree, &[], &mut |path, node| {
            if node.is_file() && node.content.iter().flatten().all(|id| indexed.get_index_entry(id).is_ok()) {
                self.stored.insert(self.fingerprint(&[], &to_entry(&node, path)));
            }
            Ok(())
        });
        self.indexed = Some((Chunking::Whole, indexed));
        Ok(())
    }

    fn take_session(&mut self, chunking: Chunking) -> Result<Indexed> {
        match self.indexed.take().filter(|(own, _)| *own == chunking) {
            Some((_, indexed)) => Ok(indexed),
            None => self.repository.chunking_session(chunking)?.to_indexed().map_err(one_line),
        }
    }

    fn fingerprint(&self, root: &[u8], entry: &Entry) -> u64 {
        let path = child(root.strip_prefix(b"/").unwrap_or(root), &entry.path);
        self.hasher.hash_one((path, entry.size, entry.inode, storable(entry.mtime), storable(entry.ctime)))
    }

    fn lacks(&self, root: &Path, entry: &Entry) -> bool {
        entry.size > 0 && !self.stored.contains(&self.fingerprint(root.as_os_str().as_bytes(), entry))
    }

    /// The indexes of the files of a volume's last scan that are not stored yet.
    pub fn unstored(&self, volume: &OpenVolume) -> Vec<usize> {
        (0..volume.list.len())
            .filter(|index| self.lacks(&volume.path_in_backup, &volume.list[*index]))
            .collect()
    }

    /// The size of those files, each rounded up for the work that any file takes.
    pub fn unstored_cost(&self, volume: &OpenVolume) -> u64 {
        const BYTES_PER_FILE: u64 = 32 << 10;
        let sizes =
            self.unstored(volume).into_iter().map(|index| volume.list[index].size.max(BYTES_PER_FILE));
        sizes.fold(0, u64::saturating_add)
    }

    /// Stores the files of the volumes' last scans. Returns for each volume the first files that could not be read.
    pub fn store(&mut self, volumes: &[&OpenVolume]) -> Result<Vec<Vec<String>>> {
        let mut order = Vec::from_iter(0..volumes.len());
        order.stable_sort_by_key(|index| &volumes[*index].path_in_backup);
        let files_of =
            |volume: usize| self.unstored(volumes[volume]).into_iter().map(move |file| (volume, file));
        let is_small = |(volume, file): &FileIndex| volumes[*volume].list[*file].size <= SMALL_FILE_BYTES;
        let (small, large): (Vec<_>, Vec<_>) = order.into_iter().flat_map(files_of).partition(is_small);
        let mut problems = vec![Vec::new(); volumes.len()];
        for (chunking, files) in [(Chunking::Whole, small), (Chunking::ByContent, large)] {
            if files.is_empty() {
                continue;
            }
            let (sender, items) = sync_channel(QUEUED_FILES);
            let mut failed = HashSet::new();
            let mut note = |(volume, file): FileIndex, error: anyhow::Error| {
                failed.insert((volume, file));
                if problems[volume].len() < MAX_PROBLEMS {
                    let path = as_path(&volumes[volume].list[file].path);
                    problems[volume].push(format!("{path:?}: {error:#}"));
                }
            };
            let feed = || feed(volumes, &files, chunking, sender, &mut note);
            let part = self.archive(chunking, Vec::new(), Box::new(items.into_iter().map(Ok)), feed)?;
            check_count(&part, files.len() - failed.len())?;
            self.parents.push(part.id.to_hex().to_string());
            for &(volume, file) in files.iter().filter(|file| !failed.contains(*file)) {
                let root = volumes[volume].path_in_backup.as_os_str().as_bytes();
                self.stored.insert(self.fingerprint(root, &volumes[volume].list[file]));
            }
        }
        Ok(problems)
    }

    /// Saves the backup of the volumes' last scans. It is also partial if one of their files is not stored.
    pub fn commit(mut self, volumes: Vec<OpenVolume>, mut is_partial: bool) -> Result<Backup> {
        let folder = Entry { mode: 0o040_700, mtime: Timestamp::UNIX_EPOCH, ..Entry::default() };
        let mut lists = vec![(PathBuf::from(manifest::VOLUMES), vec![folder])];
        for OpenVolume { path_in_backup, mut list, .. } in volumes {
            is_partial |= list.extract_if(.., |entry| self.lacks(&path_in_backup, entry)).count() > 0;
            lists.push((path_in_backup, list));
        }
        lists.stable_sort_by(|a, b| a.0.cmp(&b.0));
        let files = lists.iter().flat_map(|(_, list)| list).filter(|entry| !entry.is_dir()).count();
        let items = lists.into_iter().zip(1..).flat_map(|((root, list), number)| {
            // An empty file needs no parent.
            list.into_iter().map(move |it| item(&root, &it, number, (it.size == 0).then(Content::default)))
        });
        let parents = std::mem::take(&mut self.parents);
        let archived = self.archive(Chunking::Whole, parents, Box::new(items), || Ok(()))?;
        check_count(&archived, files)?;

        let mut summary = archived.summary.unwrap_or_else(SnapshotSummary::default);
        summary.data_added_packed = self.added_bytes;
        let (tree, paths) = (archived.tree, archived.paths);
        let mut snapshot = SnapshotFile { tree, paths, summary: Some(summary), ..self.snapshot };
        if is_partial {
            snapshot.tags.add(PARTIAL_TAG.to_owned());
        }
        let backend = &self.repository.backend;
        let is_snapshot = |path: &String| path.starts_with(FileType::Snapshot.dirname());
        lock(&backend.held).retain(|path, _| !is_snapshot(path));
        self.repository.session()?.save_snapshots(vec![snapshot.clone()]).map_err(one_line)?;
        let held = lock(&backend.held).extract_if(|path, _| is_snapshot(path)).next();
        let (name, content) = held.context("no snapshot was generated")?;
        let id: rustic_core::Id = name.rsplit('/').next().unwrap_or_default().parse().map_err(one_line)?;
        self.lock.verify()?;
        self.repository.check_essential_files()?;
        backend.storage.write(&path(FileType::Snapshot, &id), &[content])?;
        Backup::of(id.into(), &snapshot).context("the snapshot has no tags")
    }

    /// Archives `items` on another thread, while `feed` runs on this one.
    fn archive(
        &mut self,
        chunking: Chunking,
        parents: Vec<String>,
        items: Items,
        feed: impl FnOnce() -> Result<()>,
    ) -> Result<SnapshotFile> {
        let indexed = self.take_session(chunking)?;
        let mut options = BackupOptions::default();
        options.parent_opts.force = parents.is_empty();
        options.parent_opts.parents = parents;
        // In `rustic_core`, this makes it compare inodes, contrary to its name. A test holds that.
        options.parent_opts.ignore_inode = true;
        let snapshot = self.snapshot.clone();
        let (fed, archived) = std::thread::scope(|scope| {
            let archiver = scope.spawn(move || {
                let source = Source(Mutex::new(Some(items)));
                indexed.archive(&options, &source, snapshot, &[PathBuf::from("/")]).map_err(one_line)
            });
            (feed(), crate::join(archiver))
        });
        let snapshot = archived.and_then(|snapshot| fed.map(|()| snapshot))?;
        self.added_bytes += snapshot.summary.as_ref().map_or(0, |summary| summary.data_added_packed);
        Ok(snapshot)
    }
}

/// `rustic_core` leaves a file out after any error, and only logs that.
fn check_count(snapshot: &SnapshotFile, files: usize) -> Result<()> {
    let stored = snapshot.summary.as_ref().map_or(0, |summary| summary.total_files_processed);
    ensure!(stored == files as u64, "only {stored} of {files} files were stored");
    Ok(())
}

/// Passes the files from their nodes to the archiver. Fails only if that has stopped.
fn feed(
    volumes: &[&OpenVolume],
    files: &[FileIndex],
    chunking: Chunking,
    sender: SyncSender<Item>,
    note: &mut dyn FnMut(FileIndex, anyhow::Error),
) -> Result<()> {
    const STOPPED: &str = "the repository takes no more data";
    let announce = |sender: &SyncSender<Item>, (volume, file): FileIndex, content| {
        let item = item(&volumes[volume].path_in_backup, &volumes[volume].list[file], 0, Some(content))?;
        sender.send(item).ok().context(STOPPED)
    };
    // The archiver starts on a large file only once it knows the next, or that there is none.
    let (mut sender, mut upcoming) = (Some(sender), files.iter());
    let mut announce_large = |sender: &mut Option<SyncSender<Item>>| {
        let (Some(file), Some(open)) = (upcoming.next(), sender.as_ref()) else {
            *sender = None;
            return Ok(None);
        };
        let (blocks, rest) = sync_channel(2);
        announce(open, *file, Content { rest: Some(rest), ..Content::default() }).map(|()| Some(blocks))
    };
    let mut next = if chunking == Chunking::ByContent { announce_large(&mut sender)? } else { None };
    for batch in files.chunk_by(|a, b| a.0 == b.0).flat_map(|files| files.chunks(REQUEST_FILES)) {
        let volume = volumes[batch[0].0];
        // A broken connection fails for each file below.
        let _ = volume.request_files(batch.iter().map(|(_, file)| *file).collect(), None);
        for &file in batch {
            let mut left = volume.list[file.1].size;
            let mut blocks = std::iter::from_fn(|| volume.next_block(&mut left).transpose());
            if let Some(pipe) = next.take() {
                next = announce_large(&mut sender)?;
                while let Some(block) = blocks.next().map(|block| block.map_err(|error| note(file, error))) {
                    let is_last = block.is_err();
                    pipe.send(block.map_err(|()| io::Error::other("unreadable"))).ok().context(STOPPED)?;
                    if is_last {
                        break;
                    }
                }
                continue;
            }
            // A small file has one block.
            match blocks.try_fold(Vec::new(), |_, block| block) {
                Ok(data) => {
                    let content = Content { block: io::Cursor::new(data), rest: None };
                    announce(sender.as_ref().context(STOPPED)?, file, content)?;
                }
                Err(error) => note(file, error),
            }
        }
    }
    Ok(())
}

type Items = Box<dyn Iterator<Item = Result<Item>> + Send>;

struct Source(Mutex<Option<Items>>);

impl ReadSource for Source {
    type Open = Content;
    type Iter = Box<dyn Iterator<Item = RusticResult<Item>> + Send>;

    fn size(&self) -> RusticResult<Option<u64>> {
        Ok(None)
    }

    /// An item that is left out shows in the count.
    fn entries(&self) -> Self::Iter {
        Box::new(lock(&self.0).take().into_iter().flatten().filter_map(Result::ok).map(Ok))
    }
}

#[derive(Default)]
struct Content {
    block: io::Cursor<Vec<u8>>,
    rest: Option<Receiver<io::Result<Vec<u8>>>>,
}

impl Read for Content {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.block.position() == self.block.get_ref().len() as u64
            && let Some(block) = self.rest.as_ref().and_then(|rest| rest.recv().ok())
        {
            self.block = io::Cursor::new(block?);
        }
        self.block.read(buffer)
    }
}
