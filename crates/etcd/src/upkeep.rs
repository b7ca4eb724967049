//! Background work that the writer does in small steps between batches: trimming compacted history, writing
//! snapshots, and retiring obsolete log segments.

use std::collections::VecDeque;
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;

use crate::disk::Disk;
use crate::log::raft_records::AppliedState;
use crate::log::recovery::RecoveredState;
use crate::log::{Log, Position, cut_off, segment_name};
use crate::mvcc::sequence::Core;
use crate::mvcc::{Effect, Entry, compact};
use crate::snapshot::{Content, LogEnd, SnapshotWriter, snapshot_name};
use crate::store::{Config, StoreInner};

/// The number of keys whose history is trimmed in one step.
const KEYS_PER_TRIM: usize = 256;
/// A snapshot is due when startup would replay this many segments, however small they are.
const MAX_SEGMENTS: u64 = 16;
/// The log position of the visible state, which may precede the log's end, and the Raft state for a snapshot
/// of it.
pub(crate) struct SnapshotPoint {
    pub end: LogEnd,
    pub raft: Option<AppliedState>,
}

/// The retry delay after a failed snapshot or trim.
const RETRY: Duration = Duration::from_secs(60);

/// The maximum size of the spare snapshot file, in segments.
const MAX_SPARE_SEGMENTS: u64 = 3;
/// A file that is too long to keep is truncated by this many bytes per step.
const TRUNCATE_STEP_BYTES: u64 = 4 << 20;

enum ObsoleteFile {
    Closed(String),
    /// The file may still have readers, so it must not be modified.
    Open(String),
    Spares,
}

pub(crate) struct Upkeep {
    disk: Arc<dyn Disk>,
    cluster_id: u64,
    snapshot_bytes: u64,
    /// The bytes of log that startup would replay. A delta counts at its full size, because it takes as long.
    replay: u64,
    /// The log's end when `replay` was last updated.
    end: Option<Position>,
    /// The segment at which a replay would start.
    from_segment: u64,
    /// Size of the last snapshot: writing one is worth it only when the log has grown by as much.
    last_size: u64,
    last_snapshot: Option<u64>,
    snapshot: Option<(SnapshotWriter, u64)>,
    /// The files that the last snapshot made obsolete.
    useless: VecDeque<ObsoleteFile>,
    /// The snapshot was requested in order to free space, so spare files are removed too.
    frees: bool,
    /// The last key trimmed; `None` when there is nothing to trim.
    trim: Option<Option<Bytes>>,
    retry: Duration,
}

impl Upkeep {
    pub(crate) fn new(disk: Arc<dyn Disk>, config: &Config, recovered: &RecoveredState) -> Self {
        Upkeep {
            disk,
            cluster_id: recovered.cluster_id,
            snapshot_bytes: config.snapshot_bytes,
            replay: recovered.replayed,
            end: None,
            from_segment: recovered.from_segment,
            last_size: 0,
            last_snapshot: recovered.snapshot,
            snapshot: None,
            useless: VecDeque::new(),
            frees: false,
            // A crash may have interrupted a compaction.
            trim: Some(None),
            retry: Duration::ZERO,
        }
    }

    /// Accounts for entries that have become durable. `in_deltas` is the full size of what was logged as
    /// deltas and packs.
    pub(crate) fn committed(&mut self, entries: &[Entry], in_deltas: u64, shared: &StoreInner, log: &Log) {
        let end = log.end().position;
        let before = self.end.replace(end).unwrap_or(Position::new(end.segment(), 0));
        let logged = match end.segment() == before.segment() {
            true => end.offset() - before.offset(),
            false => end.offset(),
        };
        self.replay += logged + in_deltas;
        if entries
            .iter()
            .flat_map(|entry| &entry.effects)
            .any(|effect| matches!(effect, Effect::Compact { .. }))
        {
            shared.hub.compacted(shared.view.load().compact_revision);
            self.trim = Some(None);
        }
    }

    /// Whether work is waiting for a moment at which everything sequenced is visible.
    pub(crate) fn is_due(&self, shared: &StoreInner, log: &Log, now: Duration) -> bool {
        now >= self.retry && !self.is_writing() && (self.trim.is_some() || self.wants_snapshot(shared, log))
    }

    /// Like [`Upkeep::is_due`], or a caller waits for a snapshot. Both need all renewals to be logged.
    pub(crate) fn is_waiting(&self, shared: &StoreInner, log: &Log, now: Duration) -> bool {
        self.is_due(shared, log, now) || shared.snapshot_requested.load(Ordering::Acquire)
    }

    /// Whether a snapshot is being written, or the files that it replaces are being removed. Both can proceed
    /// during commits.
    pub(crate) fn is_writing(&self) -> bool {
        self.snapshot.is_some() || !self.useless.is_empty()
    }

    /// Called when another member's snapshot has replaced the whole state.
    pub(crate) fn replaced(&mut self, by: &SnapshotWriter, keep: u64, shared: &StoreInner, log: &Log) {
        self.replay = 0;
        self.end = Some(log.end().position);
        self.trim = Some(None);
        self.finished(by, keep, shared);
    }

    /// Abandons the snapshot in progress.
    pub(crate) fn abandon(&mut self) {
        if let Some((snapshot, _)) = self.snapshot.take() {
            snapshot.abandon(&*self.disk);
        }
    }

    /// Does one step, and returns true if more work remains. Everything sequenced must be visible and logged. `point`
    /// returns that state's position in the log.
    pub(crate) fn step(
        &mut self,
        shared: &StoreInner,
        core: &mut Core,
        log: &Log,
        point: impl FnOnce() -> SnapshotPoint,
        now: Duration,
    ) -> bool {
        if now < self.retry {
            return false;
        }
        if let Some(useless) = self.useless.pop_front() {
            self.retire(useless, shared, log);
        } else if let Some((snapshot, keep)) = self.snapshot.take() {
            self.snapshot_step(shared, snapshot, keep, log, now);
        } else if let Some(from) = self.trim.take() {
            self.trim_step(shared, core, from, now);
        } else if shared.snapshot_requested.load(Ordering::Acquire) || self.wants_snapshot(shared, log) {
            self.frees |= shared.snapshot_requested.swap(false, Ordering::AcqRel);
            self.begin_snapshot(shared, core, point(), log, now);
        }
        self.is_writing() || self.trim.is_some()
    }

    fn trim_step(&mut self, shared: &StoreInner, core: &mut Core, from: Option<Bytes>, now: Duration) {
        let from_bound = from.as_ref().map_or(Bound::Unbounded, Bound::Excluded);
        let load = |revision, key: &_| shared.version(revision, key);
        match compact::step(&mut core.head, from_bound, KEYS_PER_TRIM, &load) {
            Ok(next) => {
                // Between batches everything sequenced is visible, so this publishes only the removals.
                shared.view.store(Arc::new(core.head.clone()));
                match next {
                    Some(last) => self.trim = Some(Some(last)),
                    None => {
                        let trimmed = core.head.compact_revision;
                        shared.segments.forget_before(trimmed);
                        shared.tidied.send_modify(|tidied| tidied.trimmed = trimmed);
                    }
                }
            }
            Err(error) => {
                tracing::error!(%error, "trimming the store's history failed");
                self.trim = Some(from);
                self.retry = now.saturating_add(RETRY);
            }
        }
    }

    fn wants_snapshot(&self, shared: &StoreInner, log: &Log) -> bool {
        let tail = log.end().position.segment();
        let oldest = shared.segments.oldest().unwrap_or(tail);
        let needed = shared.segments.positions().list.front().map_or(tail, |first| first.segment());
        self.replay >= self.snapshot_bytes.max(self.last_size)
            || tail - self.from_segment.min(tail) >= MAX_SEGMENTS
            || (self.replay > 0 && needed.saturating_sub(oldest) >= 2 && self.replay >= self.last_size)
    }

    fn begin_snapshot(
        &mut self,
        shared: &StoreInner,
        core: &Core,
        point: SnapshotPoint,
        log: &Log,
        now: Duration,
    ) {
        let SnapshotPoint { end, raft } = point;
        let positions = shared.segments.positions().clone();
        let keep = positions.list.front().map_or(end.position, |first| *first.min(&end.position)).segment();
        let content = Content { view: core.head.clone(), positions, end, raft };
        self.replay = 0;
        self.end = Some(log.end().position);
        match SnapshotWriter::begin(&*self.disk, &log.spares, content, self.cluster_id) {
            Ok(snapshot) => self.snapshot = Some((snapshot, keep)),
            Err(error) => self.snapshot_failed(&error, log, now),
        }
    }

    fn snapshot_step(
        &mut self,
        shared: &StoreInner,
        mut snapshot: SnapshotWriter,
        keep: u64,
        log: &Log,
        now: Duration,
    ) {
        match snapshot.step(&*self.disk) {
            Ok(false) => self.snapshot = Some((snapshot, keep)),
            Ok(true) => self.finished(&snapshot, keep, shared),
            Err(error) => {
                snapshot.abandon(&*self.disk);
                self.snapshot_failed(&error, log, now);
            }
        }
    }

    /// Schedules the removal of the files that only the previous snapshot needed.
    fn finished(&mut self, snapshot: &SnapshotWriter, keep: u64, shared: &StoreInner) {
        self.last_size = snapshot.size();
        self.from_segment = snapshot.end.position.segment();
        let old = self.last_snapshot.replace(snapshot.end.next_seq);
        let old =
            old.filter(|old| *old != snapshot.end.next_seq).map(snapshot_name).map(ObsoleteFile::Closed);
        let segments = shared.segments.drop_before(keep).into_iter().map(|segment| {
            let name = segment_name(segment.number);
            if Arc::into_inner(segment).is_some() {
                ObsoleteFile::Closed(name)
            } else {
                ObsoleteFile::Open(name)
            }
        });
        self.useless.extend(old.into_iter().chain(segments));
        self.useless.extend(std::mem::take(&mut self.frees).then_some(ObsoleteFile::Spares));
        if self.useless.is_empty() {
            shared.tidied.send_modify(|tidied| tidied.snapshots += 1);
        }
    }

    /// Frees a little at a time, because freeing more would stall the file system and delay commits.
    fn retire(&mut self, useless: ObsoleteFile, shared: &StoreInner, log: &Log) {
        let (disk, most) = (&*self.disk, shared.config.segment_bytes);
        let done = match &useless {
            ObsoleteFile::Open(name) => disk.remove(name).map(|()| true),
            ObsoleteFile::Closed(name) => disk.open(name).and_then(|file| match file.size()? {
                size if size <= most => log.spares.keep(disk, name).map(|()| true),
                size if size <= MAX_SPARE_SEGMENTS * most && log.spares.lacks_long() => {
                    log.spares.keep_long(disk, name).map(|()| true)
                }
                size => file.truncate(size.saturating_sub(TRUNCATE_STEP_BYTES).max(most)).map(|()| false),
            }),
            ObsoleteFile::Spares if log.spares.remove_one(disk) => Ok(false),
            // Like spares, they may hold deleted Secrets, which a defragmentation is meant to remove.
            ObsoleteFile::Spares => cut_off::remove_oldest(disk, 0).map(|()| true),
        };
        match done {
            Ok(true) => {}
            Ok(false) => self.useless.push_front(useless),
            // The next start removes it.
            Err(error) => tracing::warn!(%error, "removing an obsolete store file failed"),
        }
        if self.useless.is_empty() {
            shared.tidied.send_modify(|tidied| tidied.snapshots += 1);
        }
    }

    fn snapshot_failed(&mut self, error: &std::io::Error, log: &Log, now: Duration) {
        log.spares.remove_all(&*self.disk);
        tracing::error!(%error, "writing a snapshot of the store failed");
        self.replay = self.snapshot_bytes.max(self.last_size);
        self.retry = now.saturating_add(RETRY);
    }
}
