//! The Raft records in a cluster member's log.
//!
//! One Raft entry is one group commit: a mark with its index and term, followed by the store's entries. Those
//! use the same records as a standalone store's log, so older revisions are read back in the same way. A
//! later mark with the same or a lower index supersedes the earlier entries. Each write also carries Raft's
//! hard state.

use raft::eraftpb::{ConfState, Entry, EntryType, HardState};

use super::codec::{Reader, put_bytes, put_number};
use super::{AppendError, ENTRY, HARD, KEPT, Log, MARK, Position, pack};
use crate::snapshot::LogEnd;

/// A member's Raft state that corresponds to a view.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct AppliedState {
    /// The index of the last Raft entry applied to the view.
    pub index: u64,
    pub term: u64,
    /// The voters as of that entry.
    pub conf: ConfState,
    pub hard: HardState,
}

/// A Raft entry and its position in the log.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct LoggedEntry {
    pub entry: Entry,
    /// A replay from here finds this entry and all later ones.
    pub begin: LogEnd,
    /// The position of each store entry or pack in it.
    pub positions: Vec<Position>,
}

/// The length-prefixed store entries in a Raft entry. A configuration change has them in its context, because
/// Raft itself parses its data.
pub(crate) fn carried(entry: &Entry) -> &[u8] {
    if entry.entry_type == EntryType::EntryNormal { &entry.data } else { &entry.context }
}

/// Sets what [`carried`] returns.
pub(crate) fn carry(entry: &mut Entry, carried: Vec<u8>) {
    let place = if entry.entry_type == EntryType::EntryNormal { &mut entry.data } else { &mut entry.context };
    *place = carried.into();
}

const KINDS: [EntryType; 3] =
    [EntryType::EntryNormal, EntryType::EntryConfChange, EntryType::EntryConfChangeV2];

pub(crate) fn kind(entry_type: EntryType) -> u8 {
    KINDS.iter().position(|kind| *kind == entry_type).unwrap_or_default() as u8
}

pub(crate) fn read_kind(reader: &mut Reader<'_>) -> Option<EntryType> {
    KINDS.get(usize::from(reader.byte()?)).copied()
}

/// Splits what [`carried`] returns into entries. A malformed one is `None`.
pub(crate) fn parts(carried: &[u8]) -> impl Iterator<Item = Option<&[u8]>> {
    let mut reader = Reader(carried);
    std::iter::from_fn(move || {
        if reader.is_empty() {
            return None;
        }
        let part = reader.slice();
        if part.is_none() {
            reader = Reader(&[]);
        }
        Some(part)
    })
}

/// The store entries in a Raft entry, or `None` if one is malformed.
pub(crate) fn decode(entry: &Entry) -> Option<Vec<crate::mvcc::Entry>> {
    let mut entries = Vec::new();
    parts(carried(entry)).try_for_each(|part| pack::decode(part?, &mut entries))?;
    Some(entries)
}

impl Log {
    /// Appends Raft entries and the hard state, and syncs.
    pub(crate) fn append_raft(
        &mut self,
        entries: Vec<Entry>,
        hard: &HardState,
    ) -> Result<Vec<LoggedEntry>, (AppendError, Vec<Entry>)> {
        let written = self.write(|log| {
            log.add(HARD, |into| put_hard(into, hard));
            for entry in &entries {
                let carried = carried(entry);
                log.add(MARK, |into| {
                    put_number(into, entry.index.cast_signed());
                    put_number(into, entry.term.cast_signed());
                    into.push(kind(entry.entry_type));
                    put_number(into, parts(carried).count() as i64);
                });
                for part in parts(carried).flatten() {
                    log.add_encoded(part);
                }
            }
        });
        let begin = match written {
            Ok((begin, ())) => begin,
            Err(failed) => return Err((failed, entries)),
        };
        let mut logged: Vec<LoggedEntry> = Vec::with_capacity(entries.len());
        let mut entries = entries.into_iter();
        for (start, _, kind) in &self.records {
            match (*kind, logged.last_mut()) {
                (MARK, _) => {
                    let entry = entries.next().into_iter();
                    logged.extend(entry.map(|entry| LoggedEntry { entry, begin, positions: Vec::new() }));
                }
                (ENTRY, Some(last)) => last.positions.push(Position(begin.position.0 + *start as u64)),
                _ => {}
            }
        }
        Ok(logged)
    }

    /// Appends encoded store entries that are already applied to a view, only so that they can be read back.
    pub(crate) fn append_kept<'a>(
        &mut self,
        entries: impl Iterator<Item = &'a [u8]>,
    ) -> Result<Vec<Position>, AppendError> {
        let entries: Vec<_> = entries.collect();
        let (LogEnd { position: begin, .. }, ()) = self.write(|log| {
            log.add(KEPT, |into| put_number(into, entries.len() as i64));
            for entry in &entries {
                log.add(ENTRY, |into| into.extend_from_slice(entry));
            }
        })?;
        Ok(self.records.iter().skip(1).map(|(start, ..)| Position(begin.0 + *start as u64)).collect())
    }
}

fn put_hard(into: &mut Vec<u8>, hard: &HardState) {
    for number in [hard.term, hard.vote, hard.commit] {
        put_number(into, number.cast_signed());
    }
}

fn read_hard(reader: &mut Reader<'_>) -> Option<HardState> {
    let mut number = || Some(reader.number()?.cast_unsigned());
    Some(HardState { term: number()?, vote: number()?, commit: number()?, ..HardState::default() })
}

pub(crate) fn put_conf(into: &mut Vec<u8>, conf: &ConfState) {
    for ids in [&conf.voters, &conf.learners, &conf.voters_outgoing, &conf.learners_next] {
        put_number(into, ids.len() as i64);
        ids.iter().for_each(|id| put_number(into, id.cast_signed()));
    }
    put_number(into, conf.auto_leave.into());
}

pub(crate) fn read_conf(reader: &mut Reader<'_>) -> Option<ConfState> {
    let mut ids = || {
        let count = reader.count()?;
        (0..count).map(|_| Some(reader.number()?.cast_unsigned())).collect::<Option<Vec<_>>>()
    };
    let [voters, learners, voters_outgoing, learners_next] = [ids()?, ids()?, ids()?, ids()?];
    let auto_leave = reader.number()? != 0;
    Some(ConfState { voters, learners, voters_outgoing, learners_next, auto_leave, ..ConfState::default() })
}

impl AppliedState {
    pub(crate) fn put(&self, into: &mut Vec<u8>) {
        put_number(into, self.index.cast_signed());
        put_number(into, self.term.cast_signed());
        put_hard(into, &self.hard);
        put_conf(into, &self.conf);
    }

    pub(crate) fn read(payload: &[u8]) -> Option<AppliedState> {
        let mut reader = Reader(payload);
        let (index, term) = (reader.number()?.cast_unsigned(), reader.number()?.cast_unsigned());
        let hard = read_hard(&mut reader)?;
        let conf = read_conf(&mut reader)?;
        reader.is_empty().then_some(AppliedState { index, term, conf, hard })
    }
}

/// The Raft state that is recovered from a member's log at startup.
#[derive(Debug, Clone, Default)]
pub(crate) struct RecoveredRaftLog {
    pub standing: AppliedState,
    /// The entries after the applied index, in order. Some may be uncommitted.
    pub tail: Vec<LoggedEntry>,
    /// The number of store entries that the last Raft entry still lacks.
    missing: usize,
    /// Its store entries read so far.
    carried: Vec<u8>,
    /// The number of upcoming store entries that are logged only to be read back.
    kept: usize,
}

impl RecoveredRaftLog {
    pub(crate) fn new(standing: AppliedState) -> Self {
        RecoveredRaftLog { standing, ..RecoveredRaftLog::default() }
    }

    /// Processes the next record. Returns `None` if it is malformed.
    pub(crate) fn record(&mut self, kind: u32, payload: &[u8], at: LogEnd) -> Option<()> {
        let mut reader = Reader(payload);
        if kind != ENTRY {
            self.settle();
        }
        match kind {
            ENTRY if self.kept > 0 => self.kept -= 1,
            ENTRY => {
                self.missing = self.missing.checked_sub(1)?;
                put_bytes(&mut self.carried, payload);
                let last = self.tail.last_mut()?;
                last.positions.push(at.position);
                if self.missing == 0 {
                    carry(&mut last.entry, std::mem::take(&mut self.carried));
                }
            }
            HARD => self.standing.hard = read_hard(&mut reader)?,
            KEPT => self.kept = usize::try_from(reader.number()?).ok()?,
            MARK => {
                let (index, term) = (reader.number()?.cast_unsigned(), reader.number()?.cast_unsigned());
                let entry_type = read_kind(&mut reader)?;
                let count = usize::try_from(reader.number()?).ok()?;
                if index <= self.standing.index {
                    // The entry is older than the snapshot, or predates a snapshot from another member.
                    self.kept = count;
                    return Some(());
                }
                let before = usize::try_from(index - self.standing.index - 1).ok()?;
                if before > self.tail.len() {
                    return None;
                }
                self.tail.truncate(before);
                let entry = Entry { entry_type, term, index, ..Entry::default() };
                self.tail.push(LoggedEntry { entry, begin: at, positions: Vec::new() });
                self.missing = count;
            }
            _ => {}
        }
        Some(())
    }

    /// An entry that a crash left incomplete was never acknowledged.
    fn settle(&mut self) {
        if std::mem::take(&mut self.missing) > 0 {
            self.tail.pop();
            self.carried.clear();
        }
        self.kept = 0;
    }

    /// Called at the end of the log.
    pub(crate) fn finish(mut self) -> Self {
        self.settle();
        let last = self.tail.last().map_or(self.standing.index, |last| last.entry.index);
        // The hard state may have been written together with a torn entry.
        let hard = &mut self.standing.hard;
        hard.commit = hard.commit.clamp(self.standing.index, last);
        self
    }
}
