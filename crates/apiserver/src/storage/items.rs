//! Reads the items of a list as cheaply as possible: from the encoding cache, or else by decoding only the
//! needed fields. A table row, for example, needs only a few fields of a pod.

use std::{borrow::Cow, sync::Arc};

use apimachinery::{codec::protobuf::Head, schema::ResourceRef, status::Status};
use etcd::{KeyValue, Range};
use tree::Value;

use super::{
    METADATA_ONLY, Storage,
    encoding::{self, Error, Frame, Row},
    frames::{STORED_VERSION, cache_tag, picked, shown_message},
};
use crate::store_format::{codec, scan};

/// How many objects are sampled to estimate the size of a collection.
const SAMPLE: usize = 16;

/// Reads stored objects of one resource. Its errors are 500s for bytes that cannot be decoded.
pub struct ItemReader {
    storage: Storage,
    resource: ResourceRef,
    /// See [`cache_tag`].
    tag: Option<u64>,
    /// Whether only the metadata is encoded as JSON, without caching it.
    skims: bool,
}

/// How to build the rows of a table.
pub struct Rows<'a> {
    /// JSON pointers to every field that `make` reads; `None` means any field.
    pub reads: Option<&'a [&'a str]>,
    /// Builds an object's row, and returns whether it is cacheable.
    pub make: &'a dyn Fn(&Value) -> (Row, bool),
    /// Whether each row includes any of the object's JSON.
    pub with_json: bool,
}

impl ItemReader {
    pub fn new(storage: Storage, resource: ResourceRef) -> Self {
        Self { storage, tag: cache_tag(&resource), resource, skims: false }
    }

    pub fn resource(&self) -> &ResourceRef {
        &self.resource
    }

    /// Declares that the caller reads only [`Frame::metadata`]. `some` are sample objects from `namespace`,
    /// which is empty for all namespaces.
    pub fn only_metadata(&mut self, namespace: &str, some: &[Arc<KeyValue>]) {
        self.skims = self.is_too_large_to_keep(namespace, some) == Some(true);
    }

    /// Whether the collection's JSON exceeds the cache, so that each list would evict what the next one
    /// needs.
    fn is_too_large_to_keep(&self, namespace: &str, some: &[Arc<KeyValue>]) -> Option<bool> {
        let (storage, sample) = (&self.storage, some.get(..SAMPLE)?);
        let all = Range::prefix(super::prefix(&self.resource, namespace).ok()?).count_only();
        let room_for_each = storage.encodings.limit().checked_div(storage.store.range(&all).ok()?.count)?;
        let stored = sample.iter().map(|kv| kv.value.len()).sum::<usize>() / SAMPLE;
        if stored > room_for_each {
            return Some(true);
        }
        // JSON is longer than what is stored; by how much depends on the kind.
        let usual = sample.iter().min_by_key(|kv| kv.value.len().abs_diff(stored))?;
        let json = storage.frame(&self.resource, usual).ok()?.size();
        Some(json.saturating_mul(stored) > room_for_each.saturating_mul(usual.value.len()))
    }

    /// See [`Storage::check_failed_keys`].
    pub fn note_failed_read(&self, kv: &KeyValue) {
        self.storage.note_failed_read(kv);
    }

    /// See [`Storage::message`].
    pub fn message<'a>(&self, kv: &'a KeyValue) -> Result<Cow<'a, [u8]>, Status> {
        self.storage.message(&self.resource, kv)
    }

    /// Calls `write` once with the object's JSON. Other readers of the object may be blocked meanwhile.
    pub fn json(&self, kv: &KeyValue, mut write: impl FnMut(&Frame)) -> Result<(), Status> {
        let look = |frame: &_, _: Option<&_>| {
            write(frame);
            true
        };
        if !self.tag.is_some_and(|tag| encoding::peek(kv, tag, look)) {
            write(&self.frame(kv)?);
        }
        Ok(())
    }

    /// Like [`Self::json`], for the object's table row.
    pub fn row(
        &self,
        kv: &KeyValue,
        rows: &Rows<'_>,
        mut write: impl FnMut(&Row, Option<&Frame>),
    ) -> Result<(), Status> {
        let (storage, keeps) = (&self.storage, self.tag == Some(STORED_VERSION));
        let look = |frame: &_, row: Option<&_>| row.map(|row| write(row, Some(frame))).is_some();
        if keeps && encoding::peek(kv, STORED_VERSION, look) {
            return Ok(());
        }
        let row = match keeps.then(|| storage.encodings.row(kv)).flatten() {
            Some(row) => row,
            None => {
                let part = rows.reads.and_then(|fields| picked(&self.resource, kv, fields));
                let (row, lasts) = (rows.make)(&part.map_or_else(|| storage.decode(&self.resource, kv), Ok)?);
                let row = Arc::new(row);
                if keeps && lasts {
                    storage.encodings.keep_row(kv, row.clone());
                }
                row
            }
        };
        write(&row, rows.with_json.then(|| self.frame(kv)).transpose()?.as_ref());
        Ok(())
    }

    fn frame(&self, kv: &KeyValue) -> Result<Frame, Status> {
        let skimmed = self.skims.then(|| self.metadata(kv)).flatten();
        skimmed.map_or_else(|| self.storage.frame(&self.resource, kv), Ok)
    }

    /// A frame in which only [`Frame::metadata`] is valid. `None` has the same meaning as for [`picked`].
    fn metadata(&self, kv: &KeyValue) -> Option<Frame> {
        let message = shown_message(&self.resource, kv)?;
        let (field, _) = scan::place(message, |tag| tag == 1)?;
        let ty = api::object_type("meta.k8s.io", "v1", METADATA_ONLY)?;
        let version = kv.mod_revision.to_string();
        let head = Head { resource_version: Some(&version), ..Head::default() };
        let write = |out: &mut Vec<u8>| {
            codec::transcode(ty, &head, &message[field], None, out).map_err(Error::Decode)
        };
        Frame::build("", "", write).ok().map(|made| made.frame)
    }
}
