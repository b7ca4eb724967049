//! The recent part of the Raft log, kept in memory for members that lag slightly.

use std::collections::VecDeque;
use std::sync::LazyLock;

use raft::eraftpb::{Entry, Snapshot, SnapshotMetadata};
use raft::{Error, GetEntriesContext, RaftState, Result, Storage, StorageError};

use crate::log::Position;
use crate::log::raft_records::{AppliedState, LoggedEntry, RecoveredRaftLog, carried};
use crate::snapshot::LogEnd;

/// The bytes to keep of entries that all members have.
const RETAINED_BYTES: usize = 8 << 20;
/// The bytes to keep of entries that some member still lacks. A member that is further behind gets a
/// snapshot.
static RETAINED_BYTES_FOR_LAGGING: LazyLock<usize> =
    LazyLock::new(|| linux::memory::buffer_limit(128 << 20).max(RETAINED_BYTES));

pub(super) struct Tail {
    /// The state as of the last applied entry.
    pub standing: AppliedState,
    /// Index and term of the entry before the first one here.
    before: (u64, u64),
    entries: VecDeque<LoggedEntry>,
    bytes: usize,
}

fn size(logged: &LoggedEntry) -> usize {
    carried(&logged.entry).len() + size_of::<LoggedEntry>()
}

impl Tail {
    pub(super) fn new(remembered: RecoveredRaftLog) -> Self {
        let RecoveredRaftLog { standing, tail, .. } = remembered;
        let bytes = tail.iter().map(size).sum();
        Tail { before: (standing.index, standing.term), standing, entries: tail.into(), bytes }
    }

    fn get(&self, index: u64) -> Option<&LoggedEntry> {
        let at = usize::try_from(index.checked_sub(self.before.0 + 1)?).ok()?;
        self.entries.get(at)
    }

    /// Appends durable entries, replacing any with the same or later indexes.
    pub(super) fn append(&mut self, logged: Vec<LoggedEntry>) {
        if let Some(first) = logged.first() {
            let keep = first.entry.index.saturating_sub(self.before.0 + 1) as usize;
            self.bytes -=
                self.entries.drain(keep.min(self.entries.len())..).map(|old| size(&old)).sum::<usize>();
        }
        self.bytes += logged.iter().map(size).sum::<usize>();
        self.entries.extend(logged);
    }

    /// Resets the tail after a snapshot from another member.
    pub(super) fn replace(&mut self, standing: AppliedState) {
        *self = Tail::new(RecoveredRaftLog::new(standing));
    }

    /// The log positions of the store entries in the Raft entry at `index`.
    pub(super) fn positions(&self, index: u64) -> &[Position] {
        self.get(index).map_or(&[], |logged| &logged.positions)
    }

    /// The log position from which a replay finds all unapplied entries, or `None` if there are none.
    pub(super) fn unapplied(&self) -> Option<LogEnd> {
        self.get(self.standing.index + 1).map(|logged| logged.begin)
    }

    /// Drops old entries. Some member still lacks those after `needed`.
    pub(super) fn trim(&mut self, needed: u64) {
        while let Some(first) = self.entries.front()
            && first.entry.index <= self.standing.index
            && self.bytes
                > if first.entry.index <= needed { RETAINED_BYTES } else { *RETAINED_BYTES_FOR_LAGGING }
        {
            self.bytes -= size(first);
            self.before = (first.entry.index, first.entry.term);
            self.entries.pop_front();
        }
    }
}

impl Storage for Tail {
    fn initial_state(&self) -> Result<RaftState> {
        Ok(RaftState::new(self.standing.hard.clone(), self.standing.conf.clone()))
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        _: GetEntriesContext,
    ) -> Result<Vec<Entry>> {
        if low <= self.before.0 {
            return Err(Error::Store(StorageError::Compacted));
        }
        let from = (low - self.before.0 - 1) as usize;
        let to = (high - self.before.0 - 1) as usize;
        if to > self.entries.len() {
            return Err(Error::Store(StorageError::Unavailable));
        }
        let max = max_size.into().unwrap_or(u64::MAX);
        let mut bytes = 0;
        let within = |logged: &&LoggedEntry| {
            let first = bytes == 0;
            bytes += size(logged) as u64;
            first || bytes <= max
        };
        Ok(self.entries.range(from..to).take_while(within).map(|logged| logged.entry.clone()).collect())
    }

    fn term(&self, index: u64) -> Result<u64> {
        if index == self.before.0 {
            return Ok(self.before.1);
        }
        if index < self.before.0 {
            return Err(Error::Store(StorageError::Compacted));
        }
        self.get(index).map(|logged| logged.entry.term).ok_or(Error::Store(StorageError::Unavailable))
    }

    fn first_index(&self) -> Result<u64> {
        Ok(self.before.0 + 1)
    }

    fn last_index(&self) -> Result<u64> {
        Ok(self.before.0 + self.entries.len() as u64)
    }

    /// Returns only the snapshot's metadata. Its content is streamed alongside the message.
    fn snapshot(&self, request_index: u64, _: u64) -> Result<Snapshot> {
        if self.standing.index == 0 || self.standing.index < request_index {
            return Err(Error::Store(StorageError::SnapshotTemporarilyUnavailable));
        }
        let mut snapshot = Snapshot::default();
        snapshot.set_metadata(metadata(&self.standing));
        Ok(snapshot)
    }
}

pub(super) fn metadata(standing: &AppliedState) -> SnapshotMetadata {
    let mut metadata =
        SnapshotMetadata { index: standing.index, term: standing.term, ..SnapshotMetadata::default() };
    metadata.set_conf_state(standing.conf.clone());
    metadata
}
