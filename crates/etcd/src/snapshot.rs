//! Snapshots: the whole state in one file, so that startup replays only the log after it, and old segments
//! can be deleted.
//!
//! A snapshot is written from an immutable view, one block at a time between batches. It also records the log
//! position of each readable revision. It uses the log's record format, with the record kinds below. Data
//! after the last record is ignored.

use std::io;
use std::sync::Arc;

use bytes::Bytes;

use crate::disk::{Disk, File};
use crate::kv::KeyValue;
use crate::log::codec::{Reader, put_bytes, put_kv, put_number};
use crate::log::raft_records::AppliedState;
use crate::log::record::{self, BadHeader, Chain, FILE_HEADER, FileHeader, FileKind, HEADER, Header};
use crate::log::{Position, Spares, segments::Positions};
use crate::mvcc::history::History;
use crate::mvcc::{Effect, OlderVersion, View};

const META: u32 = 10;
const LEASES: u32 = 11;
const KEYS: u32 = 12;
const HISTORY: u32 = 13;
const POSITIONS: u32 = 14;
const END: u32 = 15;
const SETTINGS: u32 = 16;
const RAFT: u32 = 17;

/// A block is closed at this size.
const BLOCK: usize = 64 << 10;
const TEMPORARY: &str = "snapshot.tmp";

pub(crate) fn snapshot_name(seq: u64) -> String {
    format!("snap-{seq:016x}")
}

/// The sequence number in a snapshot's name.
pub(crate) fn snapshot_seq(name: &str) -> Option<u64> {
    let digits = name.strip_prefix("snap-").filter(|digits| digits.len() == 16)?;
    u64::from_str_radix(digits, 16).ok()
}

/// The point at which the log continues after a snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LogEnd {
    pub position: Position,
    pub next_seq: u64,
    pub prev: u32,
}

/// What a snapshot holds.
#[derive(Debug, Clone)]
pub(crate) struct Content {
    pub view: View,
    pub positions: Positions,
    pub end: LogEnd,
    /// Set for a cluster member.
    pub raft: Option<AppliedState>,
}

enum Phase {
    Meta,
    Raft,
    Leases(Bytes),
    Keys(Bytes),
    History(Bytes),
    Positions(usize),
    Settings(Bytes),
    End,
    Done,
}

/// Encodes a snapshot, block by block.
pub(crate) struct Encoder {
    content: Content,
    phase: Phase,
    chain: Chain,
}

impl Encoder {
    /// Returns the file header, and an encoder for the blocks.
    pub(crate) fn new(content: Content, cluster_id: u64) -> (FileHeader, Encoder) {
        let header = FileHeader {
            kind: FileKind::Snapshot,
            cluster_id,
            number: content.end.next_seq,
            first_seq: 1,
            prev: 0,
        };
        let chain = Chain { salt: header.salt(), next_seq: 1, prev: 0 };
        (header, Encoder { content, phase: Phase::Meta, chain })
    }

    /// Appends the next block; false when there is none.
    pub(crate) fn block(&mut self, into: &mut Vec<u8>) -> bool {
        let at = into.len();
        into.resize(at + HEADER, 0);
        let full = |into: &Vec<u8>| into.len() - at >= BLOCK;
        let view = &self.content.view;
        let (kind, phase) = match &self.phase {
            Phase::Meta => {
                let end = self.content.end;
                for number in [
                    view.revision,
                    view.compact_revision,
                    view.last_lease,
                    end.position.0.cast_signed(),
                    end.next_seq.cast_signed(),
                    i64::from(end.prev),
                    self.content.positions.first,
                ] {
                    put_number(into, number);
                }
                // A standalone store has no Raft block, so its file format is unchanged.
                (META, if self.content.raft.is_some() { Phase::Raft } else { Phase::Leases(Bytes::new()) })
            }
            Phase::Raft => {
                self.content.raft.iter().for_each(|standing| standing.put(into));
                (RAFT, Phase::Leases(Bytes::new()))
            }
            Phase::Leases(from) => {
                let mut next = Phase::Keys(Bytes::new());
                for (key, lease) in view.leases.range(from, None) {
                    if full(into) {
                        next = Phase::Leases(key.clone());
                        break;
                    }
                    put_number(into, lease.id);
                    put_number(into, lease.ttl);
                }
                (LEASES, next)
            }
            Phase::Keys(from) => {
                let mut next = Phase::History(Bytes::new());
                for (key, kv) in view.keys.range(from, None) {
                    if full(into) {
                        next = Phase::Keys(key.clone());
                        break;
                    }
                    put_kv(into, kv);
                }
                (KEYS, next)
            }
            Phase::History(from) => {
                let mut next = Phase::Positions(0);
                for (key, history) in view.history.range(from, None) {
                    if full(into) {
                        next = Phase::History(key.clone());
                        break;
                    }
                    put_history(into, key, history);
                }
                (HISTORY, next)
            }
            Phase::Positions(from) => {
                let list = &self.content.positions.list;
                let to = (*from + BLOCK / 8).min(list.len());
                for position in list.range(*from..to) {
                    put_number(into, position.0.cast_signed());
                }
                (POSITIONS, if to == list.len() { settings(view) } else { Phase::Positions(to) })
            }
            Phase::Settings(from) => {
                let mut next = Phase::End;
                for (key, value) in view.settings.range(from, None) {
                    if full(into) {
                        next = Phase::Settings(key.clone());
                        break;
                    }
                    put_bytes(into, key);
                    put_bytes(into, value);
                }
                (SETTINGS, next)
            }
            Phase::End => {
                put_number(into, view.keys.len() as i64);
                (END, Phase::Done)
            }
            Phase::Done => {
                into.truncate(at);
                return false;
            }
        };
        self.phase = phase;
        self.chain.seal(into, at, 0, kind);
        true
    }
}

/// Most stores have no settings. The block is then omitted, as in files of older builds.
fn settings(view: &View) -> Phase {
    if view.settings.len() == 0 { Phase::End } else { Phase::Settings(Bytes::new()) }
}

fn put_history(into: &mut Vec<u8>, key: &Bytes, history: &History) {
    put_bytes(into, key);
    put_number(into, history.len() as i64);
    for older in history.iter() {
        match older {
            OlderVersion::Logged(revision, _) => {
                into.push(0);
                put_number(into, *revision);
            }
            OlderVersion::Deleted(revision) => {
                into.push(1);
                put_number(into, *revision);
            }
            OlderVersion::Kept(kv) => {
                into.push(2);
                put_kv(into, kv);
            }
        }
    }
}

fn read_history(reader: &mut Reader<'_>, view: &View) -> Option<(Bytes, Vec<OlderVersion>)> {
    let key = reader.bytes()?;
    // The weight is not stored, so estimate it from the key's newest version.
    let weight = view.keys.get(&key).map_or(0, |kv| kv.weight());
    let count = reader.count()?;
    let mut history = Vec::with_capacity(count);
    for _ in 0..count {
        history.push(match reader.byte()? {
            0 => OlderVersion::Logged(reader.number()?, weight),
            1 => OlderVersion::Deleted(reader.number()?),
            2 => OlderVersion::Kept(reader.kv()?),
            _ => return None,
        });
    }
    let ordered = history.is_sorted_by(|a, b| a.revision() < b.revision());
    ordered.then_some((key, history))
}

/// Decodes a snapshot from its blocks.
pub(crate) struct Decoder {
    content: Content,
    begun: bool,
    done: bool,
}

impl Decoder {
    pub(crate) fn content(&self) -> &Content {
        &self.content
    }

    pub(crate) fn is_done(&self) -> bool {
        self.done
    }

    pub(crate) fn new() -> Self {
        let end = LogEnd { position: Position(0), next_seq: 0, prev: 0 };
        let content = Content { view: View::default(), positions: Positions::default(), end, raft: None };
        Decoder { content, begun: false, done: false }
    }

    /// Returns `None` if the block is malformed.
    pub(crate) fn block(&mut self, kind: u32, payload: &[u8]) -> Option<()> {
        let mut reader = Reader(payload);
        let view = &mut self.content.view;
        if self.done || self.begun == (kind == META) {
            return None;
        }
        match kind {
            META => {
                self.begun = true;
                view.revision = reader.number()?;
                view.compact_revision = reader.number()?;
                view.last_lease = reader.number()?;
                self.content.end = LogEnd {
                    position: Position(reader.number()?.cast_unsigned()),
                    next_seq: reader.number()?.cast_unsigned(),
                    prev: u32::try_from(reader.number()?).ok()?,
                };
                self.content.positions.first = reader.number()?;
            }
            RAFT => self.content.raft = Some(AppliedState::read(payload)?),
            LEASES => {
                while !reader.is_empty() {
                    let effect = Effect::Grant { id: reader.number()?, ttl: reader.number()?, chosen: false };
                    view.apply_effect(0, &effect);
                }
            }
            KEYS => {
                while !reader.is_empty() {
                    let kv: Arc<KeyValue> = reader.kv()?;
                    view.restore(kv)?;
                }
            }
            HISTORY => {
                while !reader.is_empty() {
                    let (key, history) = read_history(&mut reader, view)?;
                    view.bytes += history.iter().map(OlderVersion::weight).sum::<u64>();
                    view.history.insert(key, history.into_iter().collect());
                }
            }
            POSITIONS => {
                while !reader.is_empty() {
                    self.content.positions.list.push_back(Position(reader.number()?.cast_unsigned()));
                }
            }
            SETTINGS => {
                while !reader.is_empty() {
                    view.settings.insert(reader.bytes()?, reader.bytes()?);
                }
            }
            END => self.done = usize::try_from(reader.number()?).ok()? == view.keys.len(),
            _ => return None,
        }
        Some(())
    }
}

/// Why a snapshot cannot be read.
pub(crate) enum SnapshotReadError {
    Header(BadHeader),
    Damaged(u64, &'static str),
    Io(io::Error),
}

/// Reads a whole snapshot, in chunks.
pub(crate) fn read(file: &dyn File) -> Result<(FileHeader, Content), SnapshotReadError> {
    let mut buffer = vec![0; FILE_HEADER];
    let len = file.read_at(0, &mut buffer).map_err(SnapshotReadError::Io)?;
    buffer.truncate(len);
    let header = FileHeader::read(FileKind::Snapshot, &buffer).map_err(SnapshotReadError::Header)?;
    let size = file.size().map_err(SnapshotReadError::Io)?;
    let mut chain = Chain { salt: header.salt(), next_seq: 1, prev: 0 };
    let mut decoder = Decoder::new();
    let mut offset = FILE_HEADER as u64;
    buffer.clear();
    let mut at = 0;
    while !decoder.done {
        let here = offset + at as u64;
        let damaged = |what| SnapshotReadError::Damaged(here, what);
        let rest = buffer.get(at..).unwrap_or_default();
        let need = Header::read(rest).map_or(HEADER, |header| record::encoded_len(header.len));
        if rest.len() < need {
            // Cap at the file size, so that a corrupt length reserves no memory.
            let left = size.saturating_sub(here);
            let want = (need.max(1 << 20) as u64).min(left) as usize;
            if want <= rest.len() {
                return Err(damaged("a record of the snapshot is truncated"));
            }
            offset = here;
            at = 0;
            buffer.resize(want, 0);
            let read = file.read_at(offset, &mut buffer).map_err(SnapshotReadError::Io)?;
            buffer.truncate(read);
            if read < want {
                return Err(damaged("a record of the snapshot is truncated"));
            }
            continue;
        }
        let (header, payload) =
            chain.next(rest).ok_or_else(|| damaged("the checksum of a record of the snapshot is wrong"))?;
        decoder
            .block(header.kind, payload)
            .ok_or_else(|| damaged("a record of the snapshot is malformed"))?;
        at += record::encoded_len(header.len);
    }
    if decoder.content.end.next_seq != header.number {
        return Err(SnapshotReadError::Damaged(0, "the snapshot does not match its file name"));
    }
    Ok((header, decoder.content))
}

/// A snapshot that is being written.
pub(crate) struct SnapshotWriter {
    file: Arc<dyn File>,
    offset: u64,
    encoder: Encoder,
    buffer: Vec<u8>,
    pub end: LogEnd,
}

impl SnapshotWriter {
    pub(crate) fn begin(
        disk: &dyn Disk,
        spares: &Spares,
        content: Content,
        cluster_id: u64,
    ) -> io::Result<SnapshotWriter> {
        let end = content.end;
        let file = spares.take_long(disk, TEMPORARY)?;
        let (header, encoder) = Encoder::new(content, cluster_id);
        file.write_at(0, &header.write())?;
        Ok(SnapshotWriter { file, offset: FILE_HEADER as u64, encoder, buffer: Vec::new(), end })
    }

    /// Writes a few blocks. Returns true when the snapshot is complete, durable and renamed.
    pub(crate) fn step(&mut self, disk: &dyn Disk) -> io::Result<bool> {
        self.buffer.clear();
        let mut more = true;
        while more && self.buffer.len() < 4 * BLOCK {
            more = self.encoder.block(&mut self.buffer);
        }
        self.file.write_at(self.offset, &self.buffer)?;
        self.offset += self.buffer.len() as u64;
        // Sync at each step, so that no single sync delays the next batch for long.
        self.file.sync()?;
        if !more {
            disk.rename(TEMPORARY, &snapshot_name(self.end.next_seq))?;
            disk.sync_dir()?;
        }
        Ok(!more)
    }

    /// Bytes written so far.
    pub(crate) fn size(&self) -> u64 {
        self.offset
    }

    /// Removes what has been written.
    pub(crate) fn abandon(self, disk: &dyn Disk) {
        // If this fails, the next startup removes the file.
        let _ = disk.remove(TEMPORARY);
    }
}
