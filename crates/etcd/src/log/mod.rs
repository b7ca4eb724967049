//! The write-ahead log: entries, in segments.
//!
//! `record` is the format, `codec` and `delta` what is in a record, [`Log`] appends and syncs, [`Segments`] reads back,
//! `recovery` reads everything at start. A segment is preallocated, filled with zeros a stretch ahead (so
//! that a sync writes no file system metadata) unless it is one of the [`Spares`], and filled up or cut to its
//! length when the next one begins.

pub(crate) mod aside;
pub(crate) mod codec;
mod delta;
mod held;
pub(crate) mod import;
pub(crate) mod record;
pub(crate) mod recovery;
pub(crate) mod replicated;
mod runs;
pub(crate) mod segments;
mod spares;

use std::io;
use std::sync::Arc;

use crate::disk::{Disk, File};
use crate::error::{Error, OpenError};
use crate::kv::KeyValue;
use crate::mvcc::Entry;
use crate::snapshot::LogEnd;
use crate::store::Config;
use delta::{Base, Descent, Descents};
use record::{Chain, FILE_HEADER, FileHeader, FileKind, HEADER};
use recovery::Recovered;
pub(crate) use segments::{Position, Segment, Segments};
pub(crate) use spares::Spares;

/// The kind of a record that holds an entry.
pub(crate) const ENTRY: u32 = 1;
/// The kind of the record that a clean stop leaves, or that fills a segment up; its payload means nothing.
pub(crate) const CLOSE: u32 = 2;
/// In the log of a member of a cluster: see [`replicated`].
pub(crate) const MARK: u32 = 3;
pub(crate) const HARD: u32 = 4;
pub(crate) const KEPT: u32 = 5;
/// In the log of a lone store: see [`delta`].
pub(crate) const DELTA: u32 = 6;

/// The new segment, until it has its name.
const TEMPORARY: &str = "segment.tmp";
/// So far ahead of the end of the log there are zeros.
const ZEROS: u64 = 1 << 20;
/// They are written in such pieces. Linux makes a page of its cache as large as the write that brings it, and each later
/// write and sync walks all of that page.
const PIECE: usize = 64 << 10;

pub(crate) fn segment_name(number: u64) -> String {
    format!("log-{number:016x}")
}

/// The number in a segment's name.
pub(crate) fn segment_number(name: &str) -> Option<u64> {
    let digits = name.strip_prefix("log-").filter(|digits| digits.len() == 16)?;
    u64::from_str_radix(digits, 16).ok()
}

/// Why an append did not happen.
#[derive(Debug)]
pub(crate) enum Failed {
    /// No room, or no descriptor for a new file; the log is as before.
    NoSpace,
    /// Nothing can be written any more.
    Broken(&'static str, io::Error),
}

impl From<Failed> for Error {
    fn from(failed: Failed) -> Self {
        match failed {
            Failed::NoSpace => Error::NoSpace,
            Failed::Broken(doing, source) => Error::Broken { doing: doing.into(), source: Arc::new(source) },
        }
    }
}

/// Entries that have become durable.
pub(crate) struct Appended {
    /// Where each lies.
    pub positions: Vec<Position>,
    /// The bytes of the values that deltas stand for.
    pub in_deltas: u64,
}

/// The end of the log, where entries are appended.
pub(crate) struct Log {
    disk: Arc<dyn Disk>,
    segments: Arc<Segments>,
    pub spares: Spares,
    cluster_id: u64,
    segment_bytes: u64,
    tail: Arc<Segment>,
    chain: Chain,
    /// Where the next record goes.
    offset: u64,
    /// The tail's length, room set aside included.
    allocated: u64,
    zeros_to: u64,
    /// The tail may hold remains of a failed write after `offset`.
    unclean: bool,
    /// What is written next, and its records: where each begins, how long its payload is, and its kind.
    buffer: Vec<u8>,
    records: Vec<(usize, usize, u32)>,
    /// See [`Config::delta_bytes`].
    delta_bytes: usize,
    descents: Descents,
}

impl Log {
    /// Begins a new segment after `last`, which ends where the chain stands. With `number` 1 the log begins.
    pub(crate) fn begin(
        disk: Arc<dyn Disk>,
        segments: Arc<Segments>,
        cluster_id: u64,
        segment_bytes: u64,
        number: u64,
        chain: Chain,
    ) -> io::Result<Log> {
        let (segment, allocated) =
            create(disk.create(TEMPORARY)?, cluster_id, segment_bytes, number, chain.next_seq, chain.prev)?;
        disk.rename(TEMPORARY, &segment_name(number))?;
        disk.sync_dir()?;
        let tail = segments.add(segment);
        Ok(Log {
            disk,
            segments,
            spares: Spares::default(),
            cluster_id,
            segment_bytes,
            chain: Chain { salt: tail.salt, ..chain },
            tail,
            offset: FILE_HEADER as u64,
            allocated,
            zeros_to: FILE_HEADER as u64,
            unclean: false,
            buffer: Vec::new(),
            records: Vec::new(),
            delta_bytes: usize::MAX,
            descents: Descents::default(),
        })
    }

    /// Goes on after what was recovered.
    pub(crate) fn after(
        recovered: &Recovered,
        disk: Arc<dyn Disk>,
        config: &Config,
    ) -> Result<Log, OpenError> {
        let (cluster_id, number) = (recovered.cluster_id, recovered.last_segment + 1);
        let Config { segment_bytes, delta_bytes, .. } = *config;
        let begin = |room| {
            let (disk, segments) = (Arc::clone(&disk), Arc::clone(&recovered.segments));
            Log::begin(disk, segments, cluster_id, room, number, recovered.chain)
        };
        begin(segment_bytes)
            // What fills the disk may have to be deleted through this store. Its segment then grows with each write.
            .or_else(|error| if no_space(&error) { begin(0) } else { Err(error) })
            .map(|log| Log { spares: Spares::new(config.spare_files), segment_bytes, delta_bytes, ..log })
            .map_err(|source| OpenError::Io { doing: "making a log segment".into(), source })
    }

    /// Where the next record will go.
    pub(crate) fn end(&self) -> LogEnd {
        let position = Position::new(self.tail.number, self.offset);
        LogEnd { position, next_seq: self.chain.next_seq, prev: self.chain.prev }
    }

    /// Appends the entries and syncs. `before` gives the version that a put has replaced, where the caller has it.
    pub(crate) fn append<'a>(
        &mut self,
        entries: &[Entry],
        before: impl Fn(&KeyValue) -> Option<&'a KeyValue>,
    ) -> Result<Appended, Failed> {
        let (begin, descents) = self.write(|log| log.add_entries(entries, &before))?;
        let (mut positions, mut in_deltas) = (Vec::with_capacity(entries.len()), 0);
        for ((entry, descent), (start, len, _)) in entries.iter().zip(descents).zip(&self.records) {
            let position = Position(begin.position.0 + *start as u64);
            if let Some(kv) = self.long_put(entry) {
                in_deltas += descent.as_ref().map_or(0, |_| kv.value.len() as u64);
                let whole = || Descent::whole(Base { offset: position.offset() as u32, len: *len as u32 });
                self.descents.note(kv, before(kv), descent.unwrap_or_else(whole));
            }
            positions.push(position);
        }
        Ok(Appended { positions, in_deltas })
    }

    /// The put of an entry that can be a delta, or the base of one.
    fn long_put<'a>(&self, entry: &'a Entry) -> Option<&'a KeyValue> {
        entry.lone_put().filter(|kv| kv.value.len() >= self.delta_bytes)
    }

    /// Adds a record for each entry. Gives back, for each, its descent if it is a delta.
    fn add_entries<'a>(
        &mut self,
        entries: &[Entry],
        before: &impl Fn(&KeyValue) -> Option<&'a KeyValue>,
    ) -> Vec<Option<Descent>> {
        let add = |entry| {
            let delta = self.long_put(entry).and_then(|kv| Some((kv, self.descents.of(kv, before(kv)?)?)));
            match &delta {
                Some((kv, descent)) => self.add(DELTA, |into| descent.put(into, kv)),
                None => self.add(ENTRY, |into| codec::put_entry(into, entry)),
            }
            delta.map(|(_, descent)| descent)
        };
        entries.iter().map(add).collect()
    }

    /// Says that the log ends here on purpose, so that damage to its last record will be noticed.
    pub(crate) fn close(&mut self) -> Result<(), Failed> {
        self.write(|log| log.add(CLOSE, |_| {})).map(|_| ())
    }

    /// Adds a record to what is written next.
    fn add(&mut self, kind: u32, payload: impl FnOnce(&mut Vec<u8>)) {
        let start = self.buffer.len();
        self.buffer.resize(start + HEADER, 0);
        payload(&mut self.buffer);
        self.records.push((start, self.buffer.len() - start - HEADER, kind));
        self.buffer.resize(self.buffer.len().next_multiple_of(8), 0);
    }

    /// Writes the records that `add` adds, and syncs. Gives back where the first one lies, and what `add` has said.
    fn write<T>(&mut self, add: impl Fn(&mut Log) -> T) -> Result<(LogEnd, T), Failed> {
        loop {
            match self.prepare(&add).and_then(|added| Ok((self.try_write()?, added))) {
                // Nobody is refused while spare files take the room.
                Err(Failed::NoSpace) if self.spares.remove_one(&*self.disk) => {}
                written => return written,
            }
        }
    }

    /// Makes what is written next, and the segment for it.
    fn prepare<T>(&mut self, add: impl Fn(&mut Log) -> T) -> Result<T, Failed> {
        loop {
            self.buffer.clear();
            self.records.clear();
            let added = add(self);
            if !self.must_roll() {
                return Ok(added);
            }
            // A new segment takes anything. The records are made again, since the bases of deltas stay behind.
            self.roll()?;
        }
    }

    /// What is written next belongs in another segment.
    fn must_roll(&self) -> bool {
        let full = self.offset + self.buffer.len() as u64 > self.segment_bytes;
        self.unclean || full && self.offset > FILE_HEADER as u64
    }

    fn try_write(&mut self) -> Result<LogEnd, Failed> {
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
            Err(error) => return Err(Failed::Broken("writing the log", error)),
        }
        self.tail.file.sync().map_err(|error| Failed::Broken("syncing what was logged", error))?;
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
            let to = (end + ZEROS).min(self.allocated).max(end);
            let zeros = vec![0; PIECE];
            let mut at = end;
            while at < to {
                let next = (at + 1).next_multiple_of(PIECE as u64).min(to);
                self.tail.file.write_at(at, &zeros[..(next - at) as usize])?;
                at = next;
            }
            self.zeros_to = to;
        }
        Ok(())
    }

    /// After a write that found no room: makes sure that nothing of it counts.
    fn take_back(&mut self) -> Failed {
        let (file, mut there) = (&self.tail.file, [0; HEADER]);
        let cleared = file.write_at(self.offset, &[0; HEADER]).or_else(|error| {
            // Where not even this finds room, nothing may have been written.
            file.read_at(self.offset, &mut there)?;
            if no_space(&error) && there == [0; HEADER] { Ok(()) } else { Err(error) }
        });
        match cleared.and_then(|()| file.sync()) {
            Ok(()) => {
                self.unclean = true;
                Failed::NoSpace
            }
            Err(error) => Failed::Broken("taking back a write that found no room", error),
        }
    }

    /// Lets a record take the rest of the segment, which then need not be cut.
    fn fill_up(&mut self) -> Result<(), Failed> {
        let rest = (self.allocated - self.offset) as usize;
        if self.unclean || rest < HEADER || !rest.is_multiple_of(8) {
            return Ok(());
        }
        let (mut chain, mut record) = (self.chain, vec![0; rest]);
        chain.seal(&mut record, 0, self.chain.next_seq - 1, CLOSE);
        match self.tail.file.write_at(self.offset, &record) {
            Ok(()) => {}
            Err(error) if no_space(&error) => return Err(self.take_back()),
            Err(error) => return Err(Failed::Broken("filling a log segment up", error)),
        }
        self.tail.file.sync().map_err(|error| Failed::Broken("syncing the log", error))?;
        (self.chain, self.offset) = (chain, self.allocated);
        Ok(())
    }

    /// Begins the next segment.
    fn roll(&mut self) -> Result<(), Failed> {
        let failed = |doing| {
            move |error: io::Error| {
                if no_space(&error) { Failed::NoSpace } else { Failed::Broken(doing, error) }
            }
        };
        let number = self.tail.number + 1;
        if self.spares.are_kept() {
            self.fill_up()?;
        }
        let Chain { next_seq, prev, .. } = self.chain;
        let created = self.spares.take(&*self.disk, TEMPORARY).and_then(|file| {
            Ok((file.size()?, create(file, self.cluster_id, self.segment_bytes, number, next_seq, prev)?))
        });
        let (written, (segment, allocated)) = created.map_err(|error| {
            // It may not be there; it is no harm if it stays.
            let _ = self.disk.remove(TEMPORARY);
            // Anybody who can connect can bring that about, and it passes.
            if linux::disk::no_descriptor(&error) {
                tracing::error!(%error, "making a log segment");
                return Failed::NoSpace;
            }
            failed("making a log segment")(error)
        })?;
        // Only now, so that for want of room nothing has changed.
        if self.unclean || self.offset < self.allocated {
            self.tail.file.truncate(self.offset).map_err(failed("cutting a log segment"))?;
            self.tail.file.sync().map_err(|error| Failed::Broken("syncing the log", error))?;
        }
        self.allocated = self.offset;
        self.zeros_to = self.offset;
        self.unclean = false;
        self.disk.rename(TEMPORARY, &segment_name(number)).map_err(failed("naming a log segment"))?;
        self.disk.sync_dir().map_err(|error| Failed::Broken("syncing the data directory", error))?;
        self.tail = self.segments.add(segment);
        self.descents = Descents::default();
        self.chain.salt = self.tail.salt;
        self.offset = FILE_HEADER as u64;
        self.allocated = allocated;
        self.zeros_to = self.offset.max(written);
        Ok(())
    }
}

/// Makes a segment of a file that is no longer than `size`, durable but for its name.
fn create(
    file: Arc<dyn File>,
    cluster_id: u64,
    size: u64,
    number: u64,
    first_seq: u64,
    prev: u32,
) -> io::Result<(Segment, u64)> {
    let header = FileHeader { kind: FileKind::Segment, cluster_id, number, first_seq, prev };
    let size = size.max(FILE_HEADER as u64);
    file.allocate(size)?;
    file.write_at(0, &header.write())?;
    file.sync()?;
    Ok((Segment { number, salt: header.salt(), file }, size))
}

pub(crate) fn no_space(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}
