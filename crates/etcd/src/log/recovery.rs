//! Crash recovery: validates and replays a data directory, and truncates a torn write.
//!
//! States that a crash can cause are accepted: a torn end of the last segment, and files with temporary
//! names. Any other state is an error that changes nothing: an unknown format version, a hole in the middle
//! of the log, a log that does not reach its [`end_mark`], or a missing file.

use std::io;
use std::sync::Arc;

use bytes::Bytes;

use super::delta::Delta;
use super::end_mark::{self, END_MARK};
use super::quarantine::QUARANTINE_DIR;
use super::raft_records::RecoveredRaftLog;
use super::record::{self, BadHeader, Chain, FILE_HEADER, FileHeader, FileKind, HEADER, Header};
use super::segments::{Position, Positions};
use super::{CLOSE, DELTA, ENTRY, HARD, KEPT, MARK, Segment, Segments};
use super::{create, cut_off, no_space, pack, segment_name, segment_number};
use crate::disk::{Disk, File};
use crate::error::OpenError;
use crate::mvcc::{Entry, View};
use crate::snapshot::{self, Content, LogEnd, SnapshotReadError, snapshot_name, snapshot_seq};

pub(super) const META: &str = "meta";
const META_TEMPORARY: &str = "meta.tmp";

/// Where the log of a new store begins.
pub(super) const START: LogEnd =
    LogEnd { position: Position(1 << 32 | FILE_HEADER as u64), next_seq: 1, prev: 0 };

/// The result of recovering a directory.
pub(crate) struct RecoveredState {
    pub cluster_id: u64,
    /// 0 for a standalone store.
    pub member_id: u64,
    pub view: View,
    pub segments: Arc<Segments>,
    /// The last segment. The log continues in the next one.
    pub last_segment: u64,
    pub segment_kind: FileKind,
    pub chain: Chain,
    /// The bytes of log that were replayed, counting deltas and packs at their full size. A snapshot would save this
    /// work.
    pub replayed: u64,
    /// The sequence number of the snapshot that was read.
    pub snapshot: Option<u64>,
    /// The segment at which the replay started.
    pub from_segment: u64,
    /// Set for a cluster member. The view is then at its applied index, and later entries are applied once
    /// they are committed.
    pub raft: Option<RecoveredRaftLog>,
}

pub(super) fn io_error(doing: impl Into<String>) -> impl FnOnce(io::Error) -> OpenError {
    move |source| OpenError::Io { doing: doing.into(), source }
}

fn bad_header(file: &str, bad: BadHeader) -> OpenError {
    match bad {
        BadHeader::Version { found, expected } => OpenError::Version { found, expected },
        BadHeader::Damaged(what) => OpenError::Damaged { file: file.to_owned(), offset: 0, what },
    }
}

fn damaged(file: &str, offset: u64, what: &'static str) -> OpenError {
    OpenError::Damaged { file: file.to_owned(), offset, what }
}

/// Opens the directory. An empty one is initialized with `new_cluster_id`.
pub(crate) fn open(disk: &dyn Disk, new_cluster_id: u64) -> Result<RecoveredState, OpenError> {
    // Check before locking, so that no lock file is created in a foreign directory.
    check_ours(disk, &list(disk)?)?;
    if !disk.lock().map_err(io_error("locking the data directory"))? {
        return Err(OpenError::Locked);
    }
    let names = list(disk)?;
    if !names.iter().any(|name| name == META) {
        check_ours(disk, &names)?;
        begin(disk, new_cluster_id)?;
    }
    let (recovered, leftovers) = read(disk)?;
    // Nothing has been changed so far. From here on, the directory is known to be valid.
    finish(disk, &recovered, &leftovers)?;
    Ok(recovered)
}

/// What a crash has left to be removed.
pub(crate) struct Leftovers {
    /// Where to truncate the last segment.
    torn: Option<u64>,
    /// The last record marks a clean stop, so only unused space follows it.
    is_closed: bool,
    /// The oldest segment that is still needed.
    oldest: u64,
}

/// Reads and validates the files of a store, and changes nothing.
pub(crate) fn read(disk: &dyn Disk) -> Result<(RecoveredState, Leftovers), OpenError> {
    let FileHeader { cluster_id, number: member_id, .. } = read_meta(disk)?;
    // The mark of another cluster is left from files that were copied over its directory.
    let mark = end_mark::read(disk)?.filter(|mark| mark.cluster_id == cluster_id);
    let names = list(disk)?;

    let snapshots: Vec<u64> = names.iter().filter_map(|name| snapshot_seq(name)).collect();
    let Content { view, positions, end: start, raft } = match snapshots.iter().max() {
        Some(seq) => {
            let name = snapshot_name(*seq);
            let (content, header) = read_snapshot(disk, &name)?;
            if header.number != *seq || header.cluster_id != cluster_id {
                return Err(damaged(&name, 0, "the file's header does not match its name or this cluster"));
            }
            content
        }
        // etcd's first revision is 1, and the first change makes it 2.
        None => Content {
            view: View { revision: 1, ..View::default() },
            positions: Positions::default(),
            end: START,
            raft: None,
        },
    };
    let oldest = positions.list.front().map_or(start.position, |first| *first.min(&start.position)).segment();
    let numbers: Vec<u64> =
        names.iter().filter_map(|name| segment_number(name)).filter(|number| *number >= oldest).collect();
    let last = numbers.last().copied().unwrap_or(0).max(start.position.segment());
    for number in oldest..=last {
        if !numbers.contains(&number) {
            return Err(damaged(&segment_name(number), 0, "the file is missing"));
        }
    }

    let segments = Arc::new(Segments::default());
    let raft = raft.map(RecoveredRaftLog::new);
    let mut replay =
        Replay { view, positions, end: start, replayed: 0, raft, is_closed: false, buffer: Vec::new() };
    let (mut torn, mut segment_kind) = (None, FileKind::Segment);
    for number in oldest..=last {
        let name = segment_name(number);
        let file = disk.open(&name).map_err(io_error(format!("opening {name}")))?;
        let header = read_header(&*file, &name, FileKind::SegmentWithPacks)?;
        segment_kind = header.kind;
        if header.number != number || header.cluster_id != cluster_id {
            return Err(damaged(&name, 0, "the file's header does not match its name or this cluster"));
        }
        if number >= start.position.segment() {
            torn = replay.segment(&*file, &name, &header, number == last)?;
        }
        segments.add(Segment { number, salt: header.salt(), file });
    }

    let snapshot = snapshots.iter().max().copied();
    let Replay { view, positions, end, replayed, raft, is_closed, .. } = replay;
    mark.map_or(Ok(()), |mark| end_mark::check(&mark, end))?;
    *segments.positions() = positions;
    let chain = Chain { salt: 0, next_seq: end.next_seq, prev: end.prev };
    let from_segment = start.position.segment();
    let raft = raft.map(RecoveredRaftLog::finish);
    let last_segment = last;
    let recovered = RecoveredState {
        cluster_id,
        member_id,
        view: view.loaded(),
        segments,
        last_segment,
        segment_kind,
        chain,
        replayed,
        snapshot,
        from_segment,
        raft,
    };
    Ok((recovered, Leftovers { torn, is_closed, oldest }))
}

pub(crate) fn list(disk: &dyn Disk) -> Result<Vec<String>, OpenError> {
    disk.list().map_err(io_error("listing the data directory"))
}

/// Refuses a directory with another format version, or with foreign files.
fn check_ours(disk: &dyn Disk, names: &[String]) -> Result<(), OpenError> {
    if names.iter().any(|name| name == META) {
        return read_meta(disk).map(|_| ());
    }
    for name in names {
        match name.as_str() {
            // `fixtures` holds a member's self-signed certificates, as in etcd.
            "LOCK" | "lost+found" | META_TEMPORARY | "fixtures" => {}
            name if name.ends_with(".tmp") => {}
            // The first segment is created before `meta`, so a crash in between leaves it, without entries.
            name if segment_number(name) == Some(1) => {
                let file = disk.open(name).map_err(io_error(format!("opening {name}")))?;
                if file.size().map_err(io_error(format!("reading {name}")))? > FILE_HEADER as u64 {
                    return Err(damaged(META, 0, "the file is missing, although a log exists"));
                }
            }
            name if name == END_MARK || segment_number(name).or(snapshot_seq(name)).is_some() => {
                return Err(damaged(META, 0, "the file is missing, although a log exists"));
            }
            // The directory held a store before a repair, so other files in it are tolerated.
            _ if names.iter().any(|name| name == QUARANTINE_DIR) => {}
            name => return Err(OpenError::Foreign { found: name.to_owned() }),
        }
    }
    Ok(())
}

/// Creates a new store: first a segment, then the `meta` file that marks the directory as a store, so that
/// from then on a missing log is detected.
fn begin(disk: &dyn Disk, cluster_id: u64) -> Result<(), OpenError> {
    let make = || {
        let header = FileHeader { kind: FileKind::Segment, cluster_id, number: 1, first_seq: 1, prev: 0 };
        create(disk.create(super::TEMPORARY)?, &header, FILE_HEADER as u64)?;
        disk.rename(super::TEMPORARY, &segment_name(1))?;
        disk.sync_dir()?;
        write_meta(disk, cluster_id, 0)
    };
    make().map_err(io_error("creating a data directory"))
}

/// Locks a directory, which must be empty.
pub(super) fn take_empty(disk: &dyn Disk) -> Result<(), OpenError> {
    if let Some(found) = list(disk)?.into_iter().find(|name| name != "LOCK" && name != "lost+found") {
        return Err(OpenError::Foreign { found });
    }
    if !disk.lock().map_err(io_error("locking the data directory"))? {
        return Err(OpenError::Locked);
    }
    Ok(())
}

/// See [`crate::restore`].
pub(crate) fn restore(disk: &dyn Disk, backup: impl IntoIterator<Item = Bytes>) -> Result<i64, OpenError> {
    take_empty(disk)?;
    const RESTORE: &str = "restore.tmp";
    let copy = || {
        let file = disk.create(RESTORE)?;
        let mut offset = 0;
        for part in backup {
            file.write_at(offset, &part)?;
            offset += part.len() as u64;
        }
        file.sync()
    };
    copy().map_err(io_error("writing the backup"))?;
    let (Content { view, end, .. }, header) = read_snapshot(disk, RESTORE)?;
    if end != START || header.number != START.next_seq {
        return Err(damaged(RESTORE, 0, "the file is a store's snapshot, not a backup"));
    }
    let name = || {
        disk.rename(RESTORE, &snapshot_name(header.number))?;
        disk.sync_dir()
    };
    name().map_err(io_error("renaming the backup"))?;
    begin(disk, header.cluster_id)?;
    Ok(view.revision)
}

/// The cluster ID and member ID of a directory, or `None` if it is empty. The member ID of a standalone store
/// is 0.
pub(crate) fn identity(disk: &dyn Disk) -> Result<Option<(u64, u64)>, OpenError> {
    if !list(disk)?.iter().any(|name| name == META) {
        return Ok(None);
    }
    read_meta(disk).map(|meta| Some((meta.cluster_id, meta.number)))
}

/// `member_id`: see [`identity`].
pub(crate) fn write_meta(disk: &dyn Disk, cluster_id: u64, member_id: u64) -> io::Result<()> {
    let header = FileHeader { kind: FileKind::Meta, cluster_id, number: member_id, first_seq: 0, prev: 0 };
    let file = disk.create(META_TEMPORARY)?;
    file.write_at(0, &header.write())?;
    file.sync()?;
    disk.rename(META_TEMPORARY, META)?;
    disk.sync_dir()
}

fn read_meta(disk: &dyn Disk) -> Result<FileHeader, OpenError> {
    let file = disk.open(META).map_err(io_error("opening the file meta"))?;
    read_header(&*file, META, FileKind::Meta)
}

fn read_header(file: &dyn File, name: &str, kind: FileKind) -> Result<FileHeader, OpenError> {
    let mut bytes = [0; FILE_HEADER];
    let read = file.read_at(0, &mut bytes).map_err(io_error(format!("reading {name}")))?;
    let bytes = bytes.get(..read).unwrap_or_default();
    FileHeader::read(kind, bytes).map_err(|bad| bad_header(name, bad))
}

fn read_snapshot(disk: &dyn Disk, name: &str) -> Result<(Content, FileHeader), OpenError> {
    let file = disk.open(name).map_err(io_error(format!("opening {name}")))?;
    let (header, content) = snapshot::read(&*file).map_err(|unreadable| match unreadable {
        SnapshotReadError::Header(bad) => bad_header(name, bad),
        SnapshotReadError::Damaged(offset, what) => damaged(name, offset, what),
        SnapshotReadError::Io(source) => OpenError::Io { doing: format!("reading {name}"), source },
    })?;
    Ok((content, header))
}

struct Replay {
    view: View,
    positions: Positions,
    /// The position of the next record.
    end: LogEnd,
    replayed: u64,
    raft: Option<RecoveredRaftLog>,
    /// See [`Leftovers::is_closed`].
    is_closed: bool,
    /// Reused for all segments, because fresh memory costs more than reading into it.
    buffer: Vec<u8>,
}

impl Replay {
    /// Replays one segment. For the last one, returns where to truncate it, if there is data after the last
    /// record.
    fn segment(
        &mut self,
        file: &dyn File,
        name: &str,
        header: &FileHeader,
        last: bool,
    ) -> Result<Option<u64>, OpenError> {
        let size = file.size().map_err(io_error(format!("reading {name}")))?;
        let mut bytes = std::mem::take(&mut self.buffer);
        bytes.resize(usize::try_from(size).unwrap_or(usize::MAX), 0);
        let read = file.read_at(0, &mut bytes).map_err(io_error(format!("reading {name}")))?;
        bytes.truncate(read);

        let mut at = if self.end.position.segment() == header.number {
            usize::try_from(self.end.position.offset()).unwrap_or(usize::MAX)
        } else {
            if header.first_seq != self.end.next_seq || header.prev != self.end.prev {
                return Err(damaged(name, 0, "the segment does not continue the previous one"));
            }
            FILE_HEADER
        };
        if at > bytes.len() {
            return Err(damaged(name, read as u64, "the segment is shorter than its snapshot says"));
        }
        let mut chain = Chain { salt: header.salt(), next_seq: self.end.next_seq, prev: self.end.prev };
        self.is_closed = false;
        loop {
            let position = Position::new(header.number, at as u64);
            let here = LogEnd { position, next_seq: chain.next_seq, prev: chain.prev };
            let Some((record, payload)) = bytes.get(at..).and_then(|rest| chain.next(rest)) else { break };
            match (record.kind, &mut self.raft) {
                (CLOSE, _) => Some(()),
                (ENTRY, None) => self.entry(payload, position),
                (DELTA, None) => self.delta(payload, position, chain.salt, &bytes[..at]),
                (ENTRY | HARD | KEPT | MARK, raft) => {
                    raft.get_or_insert_default().record(record.kind, payload, here)
                }
                _ => None,
            }
            .ok_or_else(|| damaged(name, at as u64, "a log record is malformed"))?;
            let room = record::encoded_len(record.len);
            at += room;
            self.is_closed = record.kind == CLOSE;
            self.replayed += room as u64;
        }
        self.end = LogEnd {
            position: Position::new(header.number, at as u64),
            next_seq: chain.next_seq,
            prev: chain.prev,
        };
        if at == bytes.len() {
            self.buffer = bytes;
            return Ok(None);
        }
        if !last {
            return Err(damaged(name, at as u64, "a record in the middle of the log is corrupt"));
        }
        if synced_later(&chain, bytes.get(at..).unwrap_or_default()) {
            return Err(damaged(name, at as u64, "a record that was already synced is corrupt"));
        }
        Ok(Some(at as u64))
    }

    fn entry(&mut self, payload: &[u8], position: Position) -> Option<()> {
        let mut entries = Vec::with_capacity(1);
        pack::decode(payload, &mut entries)?;
        self.replayed += pack::inflated_size(payload);
        entries.iter().try_for_each(|entry| self.apply(entry, position))
    }

    /// `before` is the segment up to the delta. The base may precede the offset from which records were
    /// validated.
    fn delta(&mut self, payload: &[u8], position: Position, salt: u64, before: &[u8]) -> Option<()> {
        let delta = Delta::read(payload)?;
        let (_, base) = record::read(salt, before.get(delta.base.offset as usize..)?)?;
        let entry = delta.entry(base)?;
        self.replayed += entry.lone_put()?.value.len() as u64;
        self.apply(&entry, position)
    }

    fn apply(&mut self, entry: &Entry, position: Position) -> Option<()> {
        self.view.apply(entry)?;
        if entry.creates_revision() {
            self.positions.push(entry.revision, position);
        }
        Some(())
    }
}

/// Whether `rest`, which does not start with the chain's next record, holds a later record that was written
/// after the missing one was durable. If so, this is corruption, which no crash explains.
fn synced_later(chain: &Chain, rest: &[u8]) -> bool {
    let next = chain.next_seq;
    (0..rest.len()).step_by(8).filter_map(|at| rest.get(at..)).any(|bytes| {
        // A cheap test before computing the checksum. Nearly all offsets fail it.
        let plausible = |header: &Header| {
            header.crc != 0
                && header.seq > next
                && header.seq - next <= (rest.len() / HEADER) as u64
                && header.synced >= next
        };
        Header::read(bytes).filter(plausible).is_some() && record::read(chain.salt, bytes).is_some()
    })
}

/// Makes the recovered data durable, and removes files left by a crash.
fn finish(disk: &dyn Disk, recovered: &RecoveredState, leftovers: &Leftovers) -> Result<(), OpenError> {
    let RecoveredState { last_segment: last, snapshot, .. } = *recovered;
    let Leftovers { torn, is_closed, oldest } = *leftovers;
    let name = segment_name(last);
    let cut = || {
        let file = disk.open(&name)?;
        if let Some(offset) = torn {
            let kept = if is_closed { Ok(()) } else { cut_off::keep(disk, &*file, last, offset) };
            match kept {
                // The data that fills the disk may have to be deleted through this store.
                Err(error) if no_space(&error) => tracing::warn!(%error, "keeping the torn end of {name}"),
                kept => kept?,
            }
            file.truncate(offset)?;
        }
        // If the process was killed, the log's end may be only in the page cache, and readers are about to
        // see it.
        file.sync()
    };
    cut().map_err(io_error(format!("truncating {name}")))?;
    for name in &list(disk)? {
        let old_segment = segment_number(name).is_some_and(|number| number < oldest);
        let old_snapshot = snapshot_seq(name).is_some_and(|seq| Some(seq) != snapshot);
        if old_segment || old_snapshot || name.ends_with(".tmp") {
            disk.remove(name).map_err(io_error(format!("removing {name}")))?;
        }
    }
    Ok(())
}
