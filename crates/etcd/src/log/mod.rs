//! The write-ahead log (WAL), a sequence of segment files.
//!
//! `record` is the file format, and `codec`, `delta` and `pack` the payloads. [`Log`] appends and syncs, [`Segments`]
//! reads entries back, and `recovery` replays the log at startup. A segment is preallocated. Unless it is one
//! of the recycled [`Spares`], it is zero-filled ahead of the write position, so that a sync writes no file
//! system metadata. When the next segment starts, it is padded or truncated. `end_mark` records how far the
//! log reaches, so that damage to its end is not taken for a torn write.

pub(crate) mod codec;
pub(crate) mod cut_off;
mod delta;
pub(crate) mod end_mark;
pub(crate) mod import;
pub(crate) mod pack;
pub(crate) mod quarantine;
pub(crate) mod raft_records;
pub(crate) mod record;
pub(crate) mod recovery;
mod runs;
pub(crate) mod segments;
mod shared_versions;
mod spares;

use std::io;
use std::sync::Arc;

use crate::disk::{Disk, File};
use crate::error::{Error, OpenError};
use crate::kv::KeyValue;
use crate::mvcc::Entry;
use crate::snapshot::LogEnd;
use crate::store::Config;
use delta::{Base, Derivation, Derivations};
use end_mark::EndMark;
use record::{Chain, FILE_HEADER, FileHeader, FileKind, HEADER};
use recovery::RecoveredState;
pub(crate) use segments::{Position, Segment, Segments};
pub(crate) use spares::Spares;

/// The kind of a record that holds an entry, or a [`pack`] of them.
pub(crate) const ENTRY: u32 = 1;
/// The kind of the record that marks a clean shutdown or pads a segment. Its payload is ignored.
pub(crate) const CLOSE: u32 = 2;
/// Only in a cluster member's log: see [`raft_records`].
pub(crate) const MARK: u32 = 3;
pub(crate) const HARD: u32 = 4;
pub(crate) const KEPT: u32 = 5;
/// Only in a standalone store's log: see [`delta`].
pub(crate) const DELTA: u32 = 6;

/// The name of a new segment until it is renamed.
const TEMPORARY: &str = "segment.tmp";
/// How far ahead of the log's end the segment is zero-filled.
const ZERO_FILL_AHEAD: u64 = 1 << 20;
/// The size of each write of zeros. Linux sizes a page cache folio by the write that creates it, and each
/// later write and sync walks the whole folio.
const ZERO_FILL_CHUNK: usize = 64 << 10;

pub(crate) fn segment_name(number: u64) -> String {
    format!("log-{number:016x}")
}

/// The number in a segment's name.
pub(crate) fn segment_number(name: &str) -> Option<u64> {
    let digits = name.strip_prefix("log-").filter(|digits| digits.len() == 16)?;
    u64::from_str_radix(digits, 16).ok()
}

/// The error of an append.
#[derive(Debug)]
pub(crate) enum AppendError {
    /// The disk is full, or there is no file descriptor for a new file. The log is unchanged.
    NoSpace,
    /// The log can no longer be written.
    Broken(&'static str, io::Error),
}

impl From<AppendError> for Error {
    fn from(failed: AppendError) -> Self {
        match failed {
            AppendError::NoSpace => Error::NoSpace,
            AppendError::Broken(doing, source) => {
                Error::Broken { doing: doing.into(), source: Arc::new(source) }
            }
        }
    }
}

/// The result of a successful, durable append.
pub(crate) struct AppendResult {
    /// The position of each entry.
    pub positions: Vec<Position>,
    /// The full size of what was logged as deltas and packs.
    pub in_deltas: u64,
}

/// The end of the log, where entries are appended.
pub(crate) struct Log {
    disk: Arc<dyn Disk>,
    segments: Arc<Segments>,
    pub spares: Spares,
    cluster_id: u64,
    segment_bytes: u64,
    /// The kind of the tail, and the kind that the next write needs.
    kind: FileKind,
    needed_kind: FileKind,
    tail: Arc<Segment>,
    chain: Chain,
    /// Where the next record goes.
    offset: u64,
    /// The last segment's length, including preallocated space.
    allocated: u64,
    zeros_to: u64,
    /// The tail may hold remains of a failed write after `offset`.
    unclean: bool,
    /// The next write, and the offset, payload length and kind of each record in it.
    buffer: Vec<u8>,
    records: Vec<(usize, usize, u32)>,
    /// See [`Config::delta_bytes`].
    delta_bytes: usize,
    derivations: Derivations,
    end_mark: EndMark,
}

impl Log {
    /// Starts a new segment that continues the chain from the previous one. `number` 1 starts the log.
    pub(crate) fn begin(
        disk: Arc<dyn Disk>,
        segments: Arc<Segments>,
        cluster_id: u64,
        segment_bytes: u64,
        (kind, number): (FileKind, u64),
        chain: Chain,
    ) -> io::Result<Log> {
        let header = FileHeader { kind, cluster_id, number, first_seq: chain.next_seq, prev: chain.prev };
        let (segment, allocated) = create(disk.create(TEMPORARY)?, &header, segment_bytes)?;
        disk.rename(TEMPORARY, &segment_name(number))?;
        disk.sync_dir()?;
        let tail = segments.add(segment);
        Ok(Log {
            disk,
            segments,
            spares: Spares::default(),
            cluster_id,
            segment_bytes,
            kind,
            needed_kind: kind,
            chain: Chain { salt: tail.salt, ..chain },
            tail,
            offset: FILE_HEADER as u64,
            allocated,
            zeros_to: FILE_HEADER as u64,
            unclean: false,
            buffer: Vec::new(),
            records: Vec::new(),
            delta_bytes: usize::MAX,
            derivations: Derivations::default(),
            end_mark: EndMark::default(),
        })
    }

    /// Continues the log after recovery.
    pub(crate) fn after(
        recovered: &RecoveredState,
        disk: Arc<dyn Disk>,
        config: &Config,
    ) -> Result<Log, OpenError> {
        let (cluster_id, number) = (recovered.cluster_id, recovered.last_segment + 1);
        let Config { segment_bytes, delta_bytes, .. } = *config;
        let begin = |room| {
            let (disk, segments) = (Arc::clone(&disk), Arc::clone(&recovered.segments));
            Log::begin(disk, segments, cluster_id, room, (recovered.segment_kind, number), recovered.chain)
        };
        let mut log = begin(segment_bytes)
            // The data that fills the disk may have to be deleted through this store, so start without
            // preallocation. The segment then grows with each write.
            .or_else(|error| if no_space(&error) { begin(0) } else { Err(error) })
            .map(|log| Log { spares: Spares::new(config.spare_files), segment_bytes, delta_bytes, ..log })
            .map_err(|source| OpenError::Io { doing: "creating a log segment".into(), source })?;
        log.mark_end_durably();
        Ok(log)
    }

    /// Where the next record will go.
    pub(crate) fn end(&self) -> LogEnd {
        let position = Position::new(self.tail.number, self.offset);
        LogEnd { position, next_seq: self.chain.next_seq, prev: self.chain.prev }
    }

    /// Appends the entries and syncs. The first `packed` go into packs. `before` returns the version that a put
    /// replaced, if the caller has it.
    pub(crate) fn append<'a>(
        &mut self,
        entries: &[Entry],
        packed: usize,
        before: impl Fn(&KeyValue) -> Option<&'a KeyValue>,
    ) -> Result<AppendResult, AppendError> {
        let (mut positions, mut in_deltas) = (Vec::with_capacity(entries.len()), 0);
        let (packs, entries) = (pack::encode(&entries[..packed]), &entries[packed..]);
        let (begin, derivations) = self.write(|log| {
            packs.iter().for_each(|pack| log.add_encoded(pack));
            log.add_entries(entries, &before)
        })?;
        let (of_packs, records) = self.records.split_at(packs.len());
        for (pack, (start, ..)) in packs.iter().zip(of_packs) {
            positions
                .extend(std::iter::repeat_n(Position(begin.position.0 + *start as u64), pack::count(pack)));
            in_deltas += pack::inflated_size(pack);
        }
        for ((entry, derivation), (start, len, _)) in entries.iter().zip(derivations).zip(records) {
            let position = Position(begin.position.0 + *start as u64);
            if let Some(kv) = self.long_put(entry) {
                in_deltas += derivation.as_ref().map_or(0, |_| kv.value.len() as u64);
                let whole = || Derivation::whole(Base { offset: position.offset() as u32, len: *len as u32 });
                self.derivations.note(kv, before(kv), derivation.unwrap_or_else(whole));
            }
            positions.push(position);
        }
        Ok(AppendResult { positions, in_deltas })
    }

    /// The put of an entry that can be a delta, or the base of one.
    fn long_put<'a>(&self, entry: &'a Entry) -> Option<&'a KeyValue> {
        entry.lone_put().filter(|kv| kv.value.len() >= self.delta_bytes)
    }

    /// Adds a record for each entry. For each one that is a delta, returns how it derives from its base.
    fn add_entries<'a>(
        &mut self,
        entries: &[Entry],
        before: &impl Fn(&KeyValue) -> Option<&'a KeyValue>,
    ) -> Vec<Option<Derivation>> {
        let add = |entry| {
            let delta = self.long_put(entry).and_then(|kv| Some((kv, self.derivations.of(kv, before(kv)?)?)));
            match &delta {
                Some((kv, derivation)) => self.add(DELTA, |into| derivation.put(into, kv)),
                None => self.add(ENTRY, |into| codec::put_entry(into, entry)),
            }
            delta.map(|(_, derivation)| derivation)
        };
        entries.iter().map(add).collect()
    }

    /// Marks a clean end of the log, so that damage to its last records is detected.
    pub(crate) fn close(&mut self) -> Result<(), AppendError> {
        // First, because it needs no space, and because losing only the record below loses nothing.
        self.mark_end_durably();
        self.write(|log| log.add(CLOSE, |_| {})).map(|_| ())
    }

    /// Adds the record of an encoded entry or pack. The first pack starts a segment of the newer format.
    fn add_encoded(&mut self, payload: &[u8]) {
        if pack::Pack::read(payload).is_some() {
            self.needed_kind = FileKind::SegmentWithPacks;
        }
        self.add(ENTRY, |into| into.extend_from_slice(payload));
    }

    /// Adds a record to the write buffer.
    fn add(&mut self, kind: u32, payload: impl FnOnce(&mut Vec<u8>)) {
        let start = self.buffer.len();
        self.buffer.resize(start + HEADER, 0);
        payload(&mut self.buffer);
        self.records.push((start, self.buffer.len() - start - HEADER, kind));
        self.buffer.resize(self.buffer.len().next_multiple_of(8), 0);
    }

    /// Writes the records that `add` adds, and syncs. Returns the first record's position, and the result of
    /// `add`.
    fn write<T>(&mut self, add: impl Fn(&mut Log) -> T) -> Result<(LogEnd, T), AppendError> {
        loop {
            match self.prepare(&add).and_then(|added| Ok((self.try_write()?, added))) {
                // No write is refused while spare files take up space.
                Err(AppendError::NoSpace) if self.spares.remove_one(&*self.disk) => {}
                written => return written,
            }
        }
    }

    /// Fills the write buffer, and starts a new segment if needed.
    fn prepare<T>(&mut self, add: impl Fn(&mut Log) -> T) -> Result<T, AppendError> {
        loop {
            self.buffer.clear();
            self.records.clear();
            self.needed_kind = self.kind;
            let added = add(self);
            if !self.must_roll() {
                return Ok(added);
            }
            // A new segment accepts a write of any size. The records are encoded again, because the deltas'
            // bases are in the old segment.
            self.roll()?;
        }
    }

    /// Whether the next write must go to a new segment.
    fn must_roll(&self) -> bool {
        let full = self.offset + self.buffer.len() as u64 > self.segment_bytes;
        self.unclean || self.needed_kind != self.kind || full && self.offset > FILE_HEADER as u64
    }

    fn try_write(&mut self) -> Result<LogEnd, AppendError> {
        let begin = self.end();
        let mut chain = self.chain;
        let synced = chain.next_seq - 1;
        for (start, payload, kind) in &self.records {
            chain.seal_at(&mut self.buffer, *start, *payload, synced, *kind);
        }
        let end = self.offset + self.buffer.len() as u64;
        match self.write_out(end) {
            Ok(()) => {}
            Err(error) if no_space(&error) => return Err(self.take_back()),
            Err(error) => return Err(AppendError::Broken("writing the log", error)),
        }
        self.tail.file.sync().map_err(|error| AppendError::Broken("syncing appended log entries", error))?;
        self.chain = chain;
        self.offset = end;
        Ok(begin)
    }

    fn write_out(&mut self, end: u64) -> io::Result<()> {
        if end > self.allocated {
            self.tail.file.allocate(end)?;
            self.allocated = end;
        }
        self.tail.file.write_at(self.offset, &self.buffer)?;
        if end > self.zeros_to {
            let to = (end + ZERO_FILL_AHEAD).min(self.allocated).max(end);
            let zeros = vec![0; ZERO_FILL_CHUNK];
            let mut at = end;
            while at < to {
                let next = (at + 1).next_multiple_of(ZERO_FILL_CHUNK as u64).min(to);
                self.tail.file.write_at(at, &zeros[..(next - at) as usize])?;
                at = next;
            }
            self.zeros_to = to;
        }
        Ok(())
    }

    /// Rolls back a write that ran out of space, so that no part of it is replayed.
    fn take_back(&mut self) -> AppendError {
        let (file, mut there) = (&self.tail.file, [0; HEADER]);
        let cleared = file.write_at(self.offset, &[0; HEADER]).or_else(|error| {
            // If even this write finds no space, that is fine only if nothing was written here before.
            file.read_at(self.offset, &mut there)?;
            if no_space(&error) && there == [0; HEADER] { Ok(()) } else { Err(error) }
        });
        match cleared.and_then(|()| file.sync()) {
            Ok(()) => {
                self.unclean = true;
                AppendError::NoSpace
            }
            Err(error) => AppendError::Broken("rolling back a write that ran out of space", error),
        }
    }

    /// Pads the segment with one record, so that it need not be truncated.
    fn fill_up(&mut self) -> Result<(), AppendError> {
        let rest = (self.allocated - self.offset) as usize;
        if self.unclean || rest < HEADER || !rest.is_multiple_of(8) {
            return Ok(());
        }
        let (mut chain, mut record) = (self.chain, vec![0; rest]);
        chain.seal(&mut record, 0, self.chain.next_seq - 1, CLOSE);
        match self.tail.file.write_at(self.offset, &record) {
            Ok(()) => {}
            Err(error) if no_space(&error) => return Err(self.take_back()),
            Err(error) => return Err(AppendError::Broken("padding a log segment", error)),
        }
        self.tail.file.sync().map_err(|error| AppendError::Broken("syncing the log", error))?;
        (self.chain, self.offset) = (chain, self.allocated);
        Ok(())
    }

    /// Starts the next segment.
    fn roll(&mut self) -> Result<(), AppendError> {
        let failed = |doing| {
            move |error: io::Error| {
                if no_space(&error) { AppendError::NoSpace } else { AppendError::Broken(doing, error) }
            }
        };
        let number = self.tail.number + 1;
        let (kind, changes_format) = (self.needed_kind, self.needed_kind != self.kind);
        if self.spares.are_kept() && !changes_format {
            self.fill_up()?;
        }
        let Chain { next_seq, prev, .. } = self.chain;
        let header = FileHeader { kind, cluster_id: self.cluster_id, number, first_seq: next_seq, prev };
        let create_with = |size| {
            let file = self.spares.take(&*self.disk, TEMPORARY)?;
            io::Result::Ok((file.size()?, create(file, &header, size)?))
        };
        let created = match create_with(self.segment_bytes) {
            // The tail has space left, into which the new segment can grow once the tail is truncated.
            Err(error) if changes_format && no_space(&error) => create_with(0),
            created => created,
        };
        let (written, (segment, allocated)) = created.map_err(|error| {
            // The file may not exist, and does no harm if it stays.
            let _ = self.disk.remove(TEMPORARY);
            // Any client can exhaust the file descriptors by connecting, and the condition is temporary.
            if linux::disk::is_out_of_descriptors(&error) {
                tracing::error!(%error, "creating a log segment");
                return AppendError::NoSpace;
            }
            failed("creating a log segment")(error)
        })?;
        // Truncate only now, so that running out of space above changes nothing.
        if self.unclean || self.offset < self.allocated {
            self.tail.file.truncate(self.offset).map_err(failed("truncating a log segment"))?;
            self.tail.file.sync().map_err(|error| AppendError::Broken("syncing the log", error))?;
        }
        self.allocated = self.offset;
        self.zeros_to = self.offset;
        self.unclean = false;
        self.disk.rename(TEMPORARY, &segment_name(number)).map_err(failed("renaming a log segment"))?;
        self.disk.sync_dir().map_err(|error| AppendError::Broken("syncing the data directory", error))?;
        self.tail = self.segments.add(segment);
        self.kind = kind;
        self.derivations = Derivations::default();
        self.chain.salt = self.tail.salt;
        self.offset = FILE_HEADER as u64;
        self.allocated = allocated;
        self.zeros_to = self.offset.max(written);
        Ok(())
    }
}

/// Turns a file of at most `size` bytes into a segment. Its content is durable on return, but its name is
/// not.
fn create(file: Arc<dyn File>, header: &FileHeader, size: u64) -> io::Result<(Segment, u64)> {
    let size = size.max(FILE_HEADER as u64);
    file.allocate(size)?;
    file.write_at(0, &header.write())?;
    file.sync()?;
    Ok((Segment { number: header.number, salt: header.salt(), file }, size))
}

pub(crate) fn no_space(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}
