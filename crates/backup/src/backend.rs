//! Presents a [`Storage`] to `rustic_core`, in restic's layout.
//!
//! Snapshots, keys and the configuration that it writes are held back in memory. So a pass over a volume leaves no
//! snapshot behind, and the caller decides when and how those files are stored.

use std::collections::{HashMap, VecDeque};
use std::ops::Range;
use std::sync::{Arc, Mutex};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use rustic_core::{BytesList, ErrorKind, FileType, Id, ReadBackend, RusticError, RusticResult, WriteBackend};

use crate::{Storage, lock};

/// Small files that were neighbours are so in a pack too, and a request for each would be slow.
const READ_AHEAD_BYTES: u64 = 2 << 20;
const READ_AHEAD_WINDOWS: usize = 16;

pub struct Backend {
    pub storage: Arc<Storage>,
    /// By path.
    pub held: Mutex<HashMap<String, Bytes>>,
    /// The indexes and the packs of trees that came from S3, so that frozen pods do not wait for them again.
    metadata: Mutex<HashMap<String, Bytes>>,
    /// Each with its pack and offset, the newest first.
    windows: Mutex<VecDeque<(Id, u64, Bytes)>>,
}

pub fn path(kind: FileType, id: &Id) -> String {
    let name = id.to_hex().to_string();
    match kind {
        FileType::Config => kind.dirname().to_owned(),
        FileType::Pack => format!("data/{}/{name}", &name[..2]),
        _ => format!("{}/{name}", kind.dirname()),
    }
}

fn for_rustic<T>(result: Result<T>) -> RusticResult<T> {
    result.map_err(|error| RusticError::new(ErrorKind::Backend, format!("{error:#}")))
}

impl Backend {
    pub fn new(storage: Arc<Storage>) -> Backend {
        Backend { storage, held: Mutex::default(), metadata: Mutex::default(), windows: Mutex::default() }
    }

    fn is_remote(&self) -> bool {
        matches!(*self.storage, Storage::S3(..))
    }

    fn read(&self, path: &str, range: Option<Range<u64>>) -> Result<Bytes> {
        self.storage.read(path, range)?.with_context(|| format!("{path} is missing from the repository"))
    }

    fn read_metadata(&self, path: String) -> Result<Bytes> {
        if let Some(content) = lock(&self.metadata).get(&path) {
            return Ok(content.clone());
        }
        let content = self.read(&path, None)?;
        lock(&self.metadata).insert(path, content.clone());
        Ok(content)
    }

    /// Some bytes around a range, and their offset.
    fn read_ahead(&self, path: &str, id: &Id, range: Range<u64>) -> Result<(u64, Bytes)> {
        let has_it = |(pack, start, bytes): &&(Id, u64, Bytes)| {
            pack == id && *start <= range.start && range.end <= start + bytes.len() as u64
        };
        if let Some((_, start, bytes)) = lock(&self.windows).iter().find(has_it) {
            return Ok((*start, bytes.clone()));
        }
        let bytes = self.read(path, Some(range.start..range.end.max(range.start + READ_AHEAD_BYTES)))?;
        let mut windows = lock(&self.windows);
        windows.push_front((*id, range.start, bytes.clone()));
        windows.truncate(READ_AHEAD_WINDOWS);
        Ok((range.start, bytes))
    }

    fn read_blob(&self, path: String, id: &Id, is_tree: bool, range: Range<u64>) -> Result<Bytes> {
        let (start, bytes) = match (self.is_remote(), is_tree) {
            (false, _) => (range.start, self.read(&path, Some(range.clone()))?),
            (true, true) => (0, self.read_metadata(path.clone())?),
            (true, false) => self.read_ahead(&path, id, range.clone())?,
        };
        let within = usize::try_from(range.start - start)?..usize::try_from(range.end - start)?;
        ensure!(within.end <= bytes.len(), "{path} is cut off");
        Ok(bytes.slice(within))
    }

    fn list_files(&self, kind: FileType) -> Result<Vec<(Id, u32)>> {
        if kind == FileType::Config {
            return Ok(Vec::from_iter(self.storage.is_initialized()?.then_some((Id::default(), 0))));
        }
        let parse = |(name, size): (String, u64)| Some((name.parse().ok()?, size.try_into().ok()?));
        Ok(self.storage.list(kind.dirname())?.into_iter().filter_map(parse).collect())
    }
}

impl ReadBackend for Backend {
    fn location(&self) -> String {
        self.storage.location()
    }

    fn list_with_size(&self, kind: FileType) -> RusticResult<Vec<(Id, u32)>> {
        for_rustic(self.list_files(kind))
    }

    fn read_full(&self, kind: FileType, id: &Id) -> RusticResult<Bytes> {
        let path = path(kind, id);
        if let Some(content) = lock(&self.held).get(&path) {
            return Ok(content.clone());
        }
        let is_cached = kind == FileType::Index && self.is_remote();
        for_rustic(if is_cached { self.read_metadata(path) } else { self.read(&path, None) })
    }

    fn read_partial(
        &self,
        kind: FileType,
        id: &Id,
        is_tree: bool,
        offset: u32,
        length: u32,
    ) -> RusticResult<Bytes> {
        let start = u64::from(offset);
        for_rustic(self.read_blob(path(kind, id), id, is_tree, start..start + u64::from(length)))
    }

    fn warmup_path(&self, kind: FileType, id: &Id) -> String {
        path(kind, id)
    }
}

impl WriteBackend for Backend {
    fn write_bytes(&self, kind: FileType, id: &Id, is_tree: bool, content: BytesList) -> RusticResult<()> {
        let (path, parts) = (path(kind, id), content.slice());
        if !matches!(kind, FileType::Pack | FileType::Index) {
            lock(&self.held).insert(path, parts.concat().into());
            return Ok(());
        }
        for_rustic(self.storage.write(&path, parts))?;
        if self.is_remote() && (is_tree || kind == FileType::Index) {
            lock(&self.metadata).insert(path, parts.concat().into());
        }
        Ok(())
    }

    fn remove(&self, kind: FileType, id: &Id, _is_tree: bool) -> RusticResult<()> {
        for_rustic(self.storage.remove(&path(kind, id)))
    }
}
