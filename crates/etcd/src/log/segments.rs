//! Reads log entries back by position, from any thread.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::Arc;

use super::codec::Reader;
use super::delta::Delta;
use super::pack::{self, Pack};
use super::record::{self, HEADER, Header};
use super::shared_versions::SharedVersions;
use crate::disk::File;
use crate::error::Error;
use crate::kv::KeyValue;
use crate::mvcc::Entry;
use crate::sync::Mutex;

/// The read-ahead sizes for sequential reads and for a single entry.
const SEQUENTIAL_READ_BYTES: usize = 64 << 10;
const SINGLE_READ_BYTES: usize = 4 << 10;

/// Where a record begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Position(pub u64);

impl Position {
    /// Segments are smaller than 4 GiB, and there are fewer than 2³² of them.
    pub(crate) fn new(segment: u64, offset: u64) -> Self {
        Position(segment << 32 | offset)
    }

    pub(crate) fn segment(self) -> u64 {
        self.0 >> 32
    }

    pub(crate) fn offset(self) -> u64 {
        self.0 & 0xffff_ffff
    }
}

pub(crate) struct Segment {
    pub number: u64,
    pub salt: u64,
    pub file: Arc<dyn File>,
}

/// The open segments, and the position of each revision in them.
#[derive(Default)]
pub(crate) struct Segments {
    open: Mutex<BTreeMap<u64, Arc<Segment>>>,
    positions: Mutex<Positions>,
    /// The corruption that a reader has found, or an empty string.
    damage: tokio::sync::watch::Sender<String>,
    held: SharedVersions,
}

/// The position of each revision from `first` on.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Positions {
    pub first: i64,
    pub list: VecDeque<Position>,
    /// The visible entries that follow those, and are not in the log yet: see [`crate::renewals`].
    pub unlogged: Vec<Entry>,
}

impl Positions {
    fn get(&self, revision: i64) -> Option<Position> {
        let at = usize::try_from(revision.checked_sub(self.first)?).ok()?;
        self.list.get(at).copied()
    }

    fn unlogged(&self, revision: i64) -> Option<Entry> {
        let at = self.unlogged.partition_point(|entry| entry.revision < revision);
        self.unlogged.get(at).filter(|entry| entry.revision == revision).cloned()
    }

    /// The oldest revision whose entry can be read.
    pub(crate) fn first_readable(&self) -> Option<i64> {
        if self.list.is_empty() {
            self.unlogged.first().map(|entry| entry.revision)
        } else {
            Some(self.first)
        }
    }

    /// `revision` must be the next one.
    pub(crate) fn push(&mut self, revision: i64, position: Position) {
        if self.list.is_empty() {
            self.first = revision;
        }
        self.list.push_back(position);
    }
}

impl Segments {
    pub(crate) fn add(&self, segment: Segment) -> Arc<Segment> {
        let segment = Arc::new(segment);
        self.open.lock().insert(segment.number, Arc::clone(&segment));
        segment
    }

    /// Removes and returns the segments before `number`.
    pub(crate) fn drop_before(&self, number: u64) -> Vec<Arc<Segment>> {
        let mut open = self.open.lock();
        let keep = open.split_off(&number);
        std::mem::replace(&mut *open, keep).into_values().collect()
    }

    pub(crate) fn oldest(&self) -> Option<u64> {
        self.open.lock().keys().next().copied()
    }

    pub(crate) fn positions(&self) -> std::sync::MutexGuard<'_, Positions> {
        self.positions.lock()
    }

    /// Drops the positions of revisions before `revision`.
    pub(crate) fn forget_before(&self, revision: i64) {
        self.held.sweep();
        let mut positions = self.positions.lock();
        while positions.first < revision && positions.list.pop_front().is_some() {
            positions.first += 1;
        }
    }

    /// A point-in-time copy of the log's index, which later compactions do not affect.
    pub(crate) fn pin(&self) -> Segments {
        // The order matters: a segment is dropped only after its revisions.
        let open = self.open.lock().clone();
        let positions = self.positions.lock().clone();
        Segments {
            open: Mutex::new(open),
            positions: Mutex::new(positions),
            damage: self.damage.clone(),
            held: SharedVersions::default(),
        }
    }

    /// See [`SharedVersions::share`].
    pub(crate) fn share(&self, read: Arc<KeyValue>) -> Arc<KeyValue> {
        self.held.share(read)
    }

    /// See [`crate::Store::damage`].
    pub(crate) async fn damage(&self) -> String {
        let mut receiver = self.damage.subscribe();
        receiver
            .wait_for(|receiver| !receiver.is_empty())
            .await
            .map(|receiver| receiver.clone())
            .unwrap_or_default()
    }

    /// A reader for consecutive revisions, with read-ahead.
    pub(crate) fn cursor(&self) -> Cursor<'_> {
        let (chunk, base) = Default::default();
        Cursor {
            segments: self,
            segment: None,
            chunk,
            base,
            pack: None,
            ahead: SEQUENTIAL_READ_BYTES,
            read: 0,
        }
    }

    /// A reader for one revision.
    pub(crate) fn single_cursor(&self) -> Cursor<'_> {
        Cursor { ahead: SINGLE_READ_BYTES, ..self.cursor() }
    }

    /// The entry of one revision; `None` when the log does not hold it any more.
    pub(crate) fn entry(&self, revision: i64) -> Result<Option<Entry>, Error> {
        self.single_cursor().entry(revision)
    }
}

pub(crate) struct Cursor<'a> {
    segments: &'a Segments,
    segment: Option<Arc<Segment>>,
    chunk: Chunk,
    /// The base of the last delta.
    base: Chunk,
    /// The last pack, inflated.
    pack: Option<(Position, Vec<u8>)>,
    ahead: usize,
    /// The bytes of entries so far, read from disk or reconstructed from deltas.
    pub read: usize,
}

impl Cursor<'_> {
    /// The entry of a revision; `None` when the log does not hold it any more.
    pub(crate) fn entry(&mut self, revision: i64) -> Result<Option<Entry>, Error> {
        let positions = self.segments.positions();
        let Some(position) = positions.get(revision) else { return Ok(positions.unlogged(revision)) };
        drop(positions);
        if let Some((at, inflated)) = &self.pack
            && *at == position
            && let Some(entry) = pack::find(inflated, revision)
        {
            return Ok(Some(entry));
        }
        if self.segment.as_ref().is_none_or(|segment| segment.number != position.segment()) {
            self.segment = self.segments.open.lock().get(&position.segment()).cloned();
            (self.chunk, self.base) = Default::default();
        }
        let Some(segment) = &self.segment else { return Ok(None) };
        let damage = &self.segments.damage;
        let damaged = |offset| {
            let file = super::segment_name(segment.number);
            let text = format!("{file} is damaged at byte {offset}: the entry of revision {revision}");
            damage.send_replace(text.clone());
            Error::History(text.into())
        };
        let offset = position.offset();
        let (header, payload) =
            self.chunk.record(segment, offset, self.ahead)?.ok_or_else(|| damaged(offset))?;
        self.read += record::encoded_len(header.len);
        let entry = match header.kind {
            super::DELTA => {
                let delta = Delta::read(payload).ok_or_else(|| damaged(offset))?;
                let (offset, len) = (delta.base.offset.into(), delta.base.len as usize);
                let (_, base) =
                    self.base.record(segment, offset, HEADER + len)?.ok_or_else(|| damaged(offset))?;
                self.read += len;
                delta.entry(base)
            }
            _ => match Pack::read(payload) {
                Some(pack) => {
                    let inflated = pack.inflate().ok_or_else(|| damaged(offset))?;
                    self.read += inflated.len();
                    pack::find(&self.pack.insert((position, inflated)).1, revision)
                }
                None => Reader(payload).entry(),
            },
        };
        entry.filter(|entry| entry.revision == revision).map(Some).ok_or_else(|| damaged(offset))
    }
}

/// A buffered range of a segment.
#[derive(Default)]
struct Chunk {
    start: u64,
    bytes: Vec<u8>,
}

impl Chunk {
    /// The record at `offset`, if it is intact. If it is not buffered, at least `ahead` bytes are read.
    fn record(
        &mut self,
        segment: &Segment,
        offset: u64,
        ahead: usize,
    ) -> Result<Option<(Header, &[u8])>, Error> {
        let failed = |error: io::Error| Error::History(error.to_string().into());
        // The record may also have been written after the buffer was filled.
        let mut header = self.whole(segment, offset);
        if header.is_none() {
            self.fill(segment, offset, ahead).map_err(failed)?;
            let need = Header::read(&self.bytes).map_or(0, |header| header.len.saturating_add(HEADER));
            if need > ahead {
                // Cap at the file size, so that a corrupt length reserves no memory.
                let size = usize::try_from(segment.file.size().map_err(failed)?).unwrap_or(0);
                self.fill(segment, offset, need.min(size)).map_err(failed)?;
            }
            header = self.whole(segment, offset);
        }
        Ok(header.and_then(|header| Some((header, self.at(offset)?.get(HEADER..HEADER + header.len)?))))
    }

    fn whole(&self, segment: &Segment, offset: u64) -> Option<Header> {
        record::read(segment.salt, self.at(offset)?).map(|(header, _)| header)
    }

    fn at(&self, offset: u64) -> Option<&[u8]> {
        self.bytes.get(usize::try_from(offset.checked_sub(self.start)?).ok()?..)
    }

    fn fill(&mut self, segment: &Segment, offset: u64, len: usize) -> io::Result<()> {
        let mut bytes = std::mem::take(&mut self.bytes);
        bytes.resize(len, 0);
        let read = segment.file.read_at(offset, &mut bytes)?;
        bytes.truncate(read);
        *self = Chunk { start: offset, bytes };
        Ok(())
    }
}
