//! Reads directories of a backup: into a directory of this machine, or into a draft on any node.
//!
//! **Invariant.** Nothing outside the destination is touched, whatever the backup contains.

use std::collections::HashMap;
use std::fs::File;
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::sync::mpsc::{Receiver, sync_channel};
use std::sync::{Arc, Mutex};

use anyhow::{Context, Result, ensure};
use bytes::{Buf as _, Bytes};
use rustic_core::repofile::{BlobType, Node};
use rustic_core::{DataId, IndexedFullStatus, TreeId};

use crate::lock::SharedLock;
use crate::node::to_entry;
use crate::stream::content::send_content;
use crate::volume::destination::{Destination, set_attributes, write_sparsely};
use crate::volume::entry::{Entry, MAX_DEPTH, RelativePath, as_path, child, depth, is_name};
use crate::{Backup, OpenVolume, Repository, lock, one_line};

/// The threads that fetch and write contents. They also wait for the network.
const WORKERS: usize = 4;
/// A worker takes neighbours together, up to this many blobs.
const BATCH_BLOBS: usize = 128;

pub(crate) type Indexed = rustic_core::Repository<IndexedFullStatus>;
/// A regular file, and the blobs of its content.
type StoredFile = (Entry, Vec<DataId>);

/// Visits all nodes below a tree, each directory before its entries.
pub(crate) fn walk(
    indexed: &Indexed,
    tree: TreeId,
    path: &[u8],
    visit: &mut dyn FnMut(RelativePath, Node) -> Result<()>,
) -> Result<()> {
    // A volume is two levels below the backup's root.
    ensure!(depth(path) <= MAX_DEPTH + 2, "{:?} is nested too deeply", as_path(path));
    for node in indexed.get_tree(&tree).map_err(one_line)?.nodes {
        ensure!(is_name(node.name().as_bytes()), "{:?} is not a file name", node.name);
        let path = child(path, node.name().as_bytes());
        let subtree = node.subtree.filter(|_| node.is_dir()).map(|tree| (tree, path.clone()));
        visit(path, node)?;
        subtree.map_or(Ok(()), |(tree, path)| walk(indexed, tree, &path, visit))?;
    }
    Ok(())
}

pub struct Reader {
    indexed: Indexed,
    tree: TreeId,
    _lock: Option<SharedLock>,
}

/// What is created once all files exist.
#[derive(Default)]
struct Remainder {
    /// Each new name, and the first name of that file.
    links: Vec<(RelativePath, RelativePath)>,
    directories: Vec<Entry>,
}

fn in_file<T>(entry: &Entry, result: Result<T>) -> Result<T> {
    result.with_context(|| format!("{:?}", as_path(&entry.path)))
}

impl Reader {
    pub fn new(repository: &Repository, backup: &Backup) -> Result<Reader> {
        let lock = repository.lock_for_reading()?;
        let indexed = repository.session()?.to_indexed().map_err(one_line).context("reading the index")?;
        Ok(Reader { indexed, tree: backup.tree, _lock: lock })
    }

    /// Turns to another backup of the same repository.
    pub fn select(&mut self, backup: &Backup) {
        self.tree = backup.tree;
    }

    fn node(&self, path: &Path) -> Result<Node> {
        self.indexed.node_from_path(self.tree, path).map_err(one_line)
    }

    /// The content of a small file.
    pub fn read(&self, path: &Path) -> Result<Vec<u8>> {
        let read = || {
            let node = self.node(path)?;
            let file = (to_entry(&node, RelativePath::default()), node.content.unwrap_or_default());
            Ok::<_, anyhow::Error>(self.blobs(&file).collect::<Result<Vec<Bytes>>>()?.concat())
        };
        read().with_context(|| format!("reading {} in the backup", path.display()))
    }

    /// The verified parts of a file. The last is an error unless they have its size.
    fn blobs(&self, (entry, ids): &StoredFile) -> impl Iterator<Item = Result<Bytes>> {
        let (mut last, mut total) = (None::<(DataId, Bytes)>, 0);
        ids.iter().map(Some).chain([None]).map(move |id| {
            let Some(id) = id else {
                ensure!(total == entry.size, "the backup has {total} of its {} bytes", entry.size);
                return Ok(Bytes::new());
            };
            // A hole is the same blob many times.
            let blob = match last.take().filter(|(own, _)| own == id) {
                Some((_, blob)) => blob,
                None => {
                    let blob = self.indexed.cat_blob(BlobType::Data, id.to_hex().as_str()).map_err(one_line);
                    let blob = blob.context("its data is damaged or cannot be fetched")?;
                    // Decryption proves only that it is some blob of this repository.
                    let digest = ring::digest::digest(&ring::digest::SHA256, &blob);
                    ensure!(hex::encode(digest) == id.to_hex().as_str(), "the blob {id} is damaged");
                    blob
                }
            };
            total += blob.len() as u64;
            Ok(last.insert((*id, blob)).1.clone())
        })
    }

    /// Visits the entries below a directory, but for the further names of files.
    fn entries(&self, path: &Path, visit: &mut dyn FnMut(StoredFile) -> Result<()>) -> Result<Remainder> {
        let (root, mut first_names) = (self.node(path)?, HashMap::new());
        let tree = root.subtree.filter(|_| root.is_dir()).context("it is not a directory")?;
        let mut remainder = Remainder { links: Vec::new(), directories: vec![to_entry(&root, [].into())] };
        walk(&self.indexed, tree, &[], &mut |path, node| {
            let entry = to_entry(&node, path);
            let first =
                entry.link_group().map(|group| first_names.entry(group).or_insert(entry.path.clone()));
            if let Some(first) = first.filter(|first| **first != entry.path) {
                remainder.links.push((entry.path, first.clone()));
                return Ok(());
            }
            remainder.directories.extend(entry.is_dir().then(|| entry.clone()));
            visit((entry, node.content.unwrap_or_default()))
        })?;
        Ok(remainder)
    }

    /// Calls `handle` with the regular files on several threads, and `create` with the other entries on this one.
    fn in_parallel(
        &self,
        path: &Path,
        mut create: impl FnMut(&Entry) -> Result<()>,
        handle: impl Fn(&[StoredFile]) -> Result<()> + Sync,
    ) -> Result<Remainder> {
        let (batches, queue) = sync_channel::<Vec<StoredFile>>(WORKERS);
        let work = |queue: Arc<Mutex<Receiver<Vec<StoredFile>>>>| loop {
            let Ok(batch) = lock(&queue).recv() else { return Ok(()) };
            handle(&batch)?;
        };
        std::thread::scope(|scope| {
            let queues = std::iter::repeat_n(Arc::new(Mutex::new(queue)), WORKERS);
            let workers = Vec::from_iter(queues.map(|queue| scope.spawn(|| work(queue))));
            let send = |batch| {
                let is_running = !workers.iter().any(|worker| worker.is_finished());
                is_running.then(|| batches.send(batch).ok()).flatten().context("a worker has failed")
            };
            let (mut batch, mut blobs) = (Vec::new(), 0);
            let walked = self.entries(path, &mut |file| {
                if !file.0.is_file() {
                    return in_file(&file.0, create(&file.0));
                }
                blobs += file.1.len().max(1);
                batch.push(file);
                if blobs >= BATCH_BLOBS {
                    blobs = 0;
                    send(std::mem::take(&mut batch))?;
                }
                Ok(())
            });
            let walked = walked.and_then(|remainder| send(batch).map(|()| remainder));
            drop(batches);
            // All are joined, and their errors come first.
            let results: Vec<Result<()>> = workers.into_iter().map(crate::join).collect();
            results.into_iter().collect::<Result<()>>().and(walked)
        })
    }

    /// Reads all data of a directory, and writes nothing.
    pub fn check(&self, path: &Path) -> Result<()> {
        let read = |file: &StoredFile| in_file(&file.0, self.blobs(file).try_for_each(|blob| blob.map(drop)));
        let checked = self.in_parallel(path, |_| Ok(()), |batch| batch.iter().try_for_each(read));
        checked.map(drop).with_context(|| format!("reading {} in the backup", path.display()))
    }

    /// Extracts a directory into `destination`, which must be empty, and makes that durable.
    pub fn extract(&self, path: &Path, destination: &Path) -> Result<()> {
        let extract = || {
            let root = File::open(destination)?;
            let mut own = Destination::new(&root);
            let create = |entry: &Entry| match entry.is_dir() {
                true => Ok(own.create_directory(&entry.path)?),
                false => own.create_special(entry),
            };
            let remainder = self.in_parallel(path, create, |batch| {
                let mut destination = Destination::new(&root);
                batch.iter().try_for_each(|file| in_file(&file.0, self.write_file(&mut destination, file)))
            })?;
            for (path, first) in &remainder.links {
                own.link(path, first).with_context(|| format!("{:?}", as_path(path)))?;
            }
            remainder.directories.iter().rev().try_for_each(|it| in_file(it, own.finish_directory(it)))?;
            anyhow::Ok(rustix::fs::syncfs(&root)?)
        };
        extract().with_context(|| format!("restoring {} to {}", path.display(), destination.display()))
    }

    fn write_file(&self, destination: &mut Destination, stored: &StoredFile) -> Result<()> {
        let (file, mut offset, mut ends_in_zero) = (destination.create_file(&stored.0.path)?, 0, false);
        for blob in self.blobs(stored) {
            let blob = blob?;
            write_sparsely(&file, &blob, offset)?;
            offset += blob.len() as u64;
            ends_in_zero = blob.last().map_or(ends_in_zero, |byte| *byte == 0);
        }
        if ends_in_zero {
            file.set_len(offset)?;
        }
        set_attributes(&file, &stored.0)
    }

    /// Sends a directory into an empty draft, and makes that durable.
    pub fn send(&self, path: &Path, draft: &mut OpenVolume) -> Result<()> {
        let sent = draft.write(|changes| {
            let remainder = self.entries(path, &mut |file| {
                changes.create(&file.0)?;
                if !file.0.is_file() {
                    return Ok(());
                }
                let (mut blobs, mut blob) = (self.blobs(&file), Bytes::new());
                let read = |mut block: &mut [u8], _| {
                    while !block.is_empty() {
                        if blob.is_empty() {
                            let next = blobs.next().ok_or(io::ErrorKind::UnexpectedEof)?;
                            blob = next.map_err(|error| io::Error::other(format!("{error:#}")))?;
                        }
                        let (part, rest) = block.split_at_mut(blob.len().min(block.len()));
                        blob.copy_to_slice(part);
                        block = rest;
                    }
                    Ok(())
                };
                in_file(
                    &file.0,
                    send_content(&mut changes.0, file.0.size, Some(&[]), read)?.map_err(Into::into),
                )
            })?;
            remainder.links.iter().try_for_each(|(path, first)| changes.link(path, first))?;
            remainder.directories.iter().rev().try_for_each(|entry| changes.finish_directory(entry))
        });
        sent.and_then(|()| draft.scan()).with_context(|| format!("restoring {}", path.display()))
    }
}
