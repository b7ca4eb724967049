//! Extracts directories from a backup.
//!
//! **Invariant.** Nothing outside the destination is touched, whatever the backup contains. Every name is new, and
//! is created in a directory that is held open. Only root can enter a directory before all its entries exist.

use std::collections::HashMap;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{DirBuilderExt as _, FileExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, Mutex};

use anyhow::{Context, Result, anyhow, ensure};
use rustic_core::repofile::{BlobType, Node, NodeType};
use rustic_core::{BlobId, IndexedFullStatus, TreeId};
use rustix::fs::{AtFlags, CWD, FileType, Mode, OFlags, Timespec, Timestamps, XattrFlags};

use crate::entry::{permissions, pinned_path};
use crate::lock::SharedLock;
use crate::{Backup, Repository, lock, one_line};

/// The threads that fetch and write contents.
const WORKERS: usize = 4;
/// A block of zeros becomes a hole.
static ZERO_BLOCK: [u8; 4096] = [0; 4096];
const PINNED: OFlags = OFlags::PATH.union(OFlags::NOFOLLOW).union(OFlags::CLOEXEC);

pub struct Reader {
    indexed: rustic_core::Repository<IndexedFullStatus>,
    tree: TreeId,
    _lock: Option<SharedLock>,
}

/// A new file that waits for its content, with its path in the destination.
type EmptyFile = (File, Node, PathBuf);

impl Reader {
    pub fn new(repository: &Repository, backup: &Backup) -> Result<Reader> {
        let lock = repository.lock_for_reading()?;
        let indexed = repository.session()?.to_indexed().map_err(one_line).context("reading the index")?;
        Ok(Reader { indexed, tree: backup.tree, _lock: lock })
    }

    fn node(&self, path: &Path) -> Result<Node> {
        self.indexed.node_from_path(self.tree, path).map_err(one_line)
    }

    /// The content of a small file.
    pub fn read(&self, path: &Path) -> Result<Vec<u8>> {
        let mut content = Vec::new();
        let read = self.node(path).and_then(|node| self.indexed.dump(&node, &mut content).map_err(one_line));
        read.map(|()| content).with_context(|| format!("reading {} in the backup", path.display()))
    }

    /// Extracts a directory to `destination`, which must not exist, and makes that durable.
    pub fn extract(&self, path: &Path, destination: &Path) -> Result<()> {
        let extract = || {
            let node = self.node(path)?;
            fs::DirBuilder::new().mode(0o700).create(destination)?;
            let root = File::open(destination)?;
            self.extract_entries(&node, &root)?;
            set_attributes(&root, &node)?;
            anyhow::Ok(rustix::fs::syncfs(&root)?)
        };
        extract().with_context(|| format!("restoring {} to {}", path.display(), destination.display()))
    }

    fn extract_entries(&self, node: &Node, root: &File) -> Result<()> {
        let (files, queue) = sync_channel(WORKERS * 4);
        let queue = Arc::new(Mutex::new(queue));
        std::thread::scope(|scope| {
            let spawn = |queue: Arc<Mutex<Receiver<EmptyFile>>>| scope.spawn(move || self.fill_files(&queue));
            let workers = Vec::from_iter(std::iter::repeat_n(queue, WORKERS).map(spawn));
            let mut extraction = Extraction { reader: self, root, files, first_links: HashMap::new() };
            let created = extraction.create_entries(node, root, Path::new(""));
            drop(extraction);
            let join = |worker: std::thread::ScopedJoinHandle<Result<()>>| {
                worker.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
            };
            workers.into_iter().try_for_each(join).and(created)
        })
    }

    fn fill_files(&self, queue: &Mutex<Receiver<EmptyFile>>) -> Result<()> {
        loop {
            let Ok((file, node, path)) = lock(queue).recv() else { return Ok(()) };
            let filled = self.fill(&file, &node).and_then(|()| set_attributes(&file, &node));
            filled.with_context(|| format!("{path:?}"))?;
        }
    }

    fn fill(&self, file: &File, node: &Node) -> Result<()> {
        let mut offset = 0;
        for id in node.content.iter().flatten() {
            let blob = self.indexed.get_blob_cached(&BlobId::from(**id), BlobType::Data).map_err(one_line)?;
            // Decryption proves only that it is some blob of this repository.
            ensure!(id.blob_matches_reader(u64::MAX, &mut &blob[..]), "the blob {id} is damaged");
            write_sparsely(file, &blob, offset)?;
            offset += blob.len() as u64;
        }
        ensure!(offset == node.meta.size, "the backup has {offset} of its {} bytes", node.meta.size);
        Ok(file.set_len(offset)?)
    }
}

fn write_sparsely(file: &File, data: &[u8], offset: u64) -> std::io::Result<()> {
    let (mut unwritten, mut start) = (0, 0);
    while start < data.len() {
        let to_boundary = ZERO_BLOCK.len() - (offset as usize + start) % ZERO_BLOCK.len();
        let end = data.len().min(start + to_boundary);
        if data[start..end] == ZERO_BLOCK[..end - start] {
            file.write_all_at(&data[unwritten..start], offset + unwritten as u64)?;
            unwritten = end;
        }
        start = end;
    }
    file.write_all_at(&data[unwritten..], offset + unwritten as u64)
}

struct Extraction<'a> {
    reader: &'a Reader,
    root: &'a File,
    files: SyncSender<EmptyFile>,
    /// The first path of each file with several links, by its device and inode in the backup.
    first_links: HashMap<(u64, u64), PathBuf>,
}

impl Extraction<'_> {
    fn create_entries(&mut self, node: &Node, directory: &File, path: &Path) -> Result<()> {
        let tree = node.subtree.with_context(|| format!("{path:?} is not a directory"))?;
        for node in self.reader.indexed.get_tree(&tree).map_err(one_line)?.nodes {
            let name = node.name();
            let path = path.join(&name);
            let created = self.create(&node, directory, &name, &path).with_context(|| format!("{path:?}"))?;
            let Some(file) = created else { continue };
            if node.is_dir() {
                self.create_entries(&node, &file, &path)?;
            }
            set_attributes(&file, &node).with_context(|| format!("{path:?}"))?;
        }
        Ok(())
    }

    /// Returns the new file, if its attributes are left to the caller.
    fn create(&mut self, node: &Node, directory: &File, name: &OsStr, path: &Path) -> Result<Option<File>> {
        ensure!(!name.as_bytes().contains(&b'/'), "it is not a file name");
        if node.meta.links > 1 && !node.is_dir() {
            let identity = (node.meta.device_id, node.meta.inode);
            if let Some(first) = self.first_links.get(&identity) {
                let open = |parent: File, name| rustix::fs::openat(parent, name, PINNED, Mode::empty());
                let file = first
                    .iter()
                    .try_fold(self.root.try_clone()?, |at, name| open(at, name).map(File::from))?;
                rustix::fs::linkat(CWD, pinned_path(&file), directory, name, AtFlags::SYMLINK_FOLLOW)?;
                return Ok(None);
            }
            self.first_links.insert(identity, path.to_owned());
        }
        let special = |kind, device| rustix::fs::mknodat(directory, name, kind, Mode::empty(), device);
        match node.node_type {
            NodeType::File => {
                let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
                let file = rustix::fs::openat(directory, name, flags, Mode::RUSR | Mode::WUSR)?;
                let sent = self.files.send((file.into(), node.clone(), path.to_owned()));
                return sent.map(|()| None).map_err(|_| anyhow!("no content can be written"));
            }
            NodeType::Dir => rustix::fs::mkdirat(directory, name, Mode::RWXU),
            NodeType::Symlink { .. } => rustix::fs::symlinkat(node.node_type.to_link(), directory, name),
            NodeType::Dev { device } => special(FileType::BlockDevice, device),
            NodeType::Chardev { device } => special(FileType::CharacterDevice, device),
            NodeType::Fifo => special(FileType::Fifo, 0),
            NodeType::Socket => special(FileType::Socket, 0),
        }?;
        Ok(Some(rustix::fs::openat(directory, name, PINNED, Mode::empty())?.into()))
    }
}

/// The owner comes first, since changing it clears setuid and capabilities.
fn set_attributes(file: &File, node: &Node) -> Result<()> {
    let (path, attributes) = (pinned_path(file), &node.meta);
    std::os::unix::fs::chown(&path, attributes.uid, attributes.gid).context("setting its owner")?;
    for attribute in &attributes.extended_attributes {
        let value = attribute.value.as_deref().unwrap_or_default();
        rustix::fs::setxattr(&path, &attribute.name, value, XattrFlags::empty())
            .with_context(|| format!("setting its extended attribute {:?}", attribute.name))?;
    }
    if let Some(mode) = attributes.mode.filter(|_| !node.is_symlink()) {
        fs::set_permissions(&path, fs::Permissions::from_mode(permissions(mode)))
            .context("setting its mode")?;
    }
    let Some(nanoseconds) = attributes.mtime.map(|time| time.as_nanosecond()) else { return Ok(()) };
    let time = Timespec {
        tv_sec: nanoseconds.div_euclid(1_000_000_000).try_into()?,
        tv_nsec: nanoseconds.rem_euclid(1_000_000_000).try_into()?,
    };
    let times = Timestamps { last_access: time, last_modification: time };
    rustix::fs::utimensat(CWD, &path, &times, AtFlags::empty()).context("setting its time")
}
