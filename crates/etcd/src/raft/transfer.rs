//! Snapshot transfer to a member that is too far behind for the log. It sends the whole view, and the entries
//! of all readable revisions, so that watches and historical reads give the same results on every member.

use std::sync::Arc;

use bytes::Bytes;

use crate::error::Error;
use crate::log::codec::{Reader, put_bytes, put_entry, put_number};
use crate::log::raft_records::{AppliedState, parts};
use crate::log::record::{Chain, FileHeader, FileKind};
use crate::log::segments::Positions;
use crate::log::{Position, record};
use crate::mvcc::View;
use crate::snapshot::{Content, Decoder, Encoder, LogEnd};
use crate::store::StoreInner;

/// The bytes of entries per chunk.
const CHUNK_BYTES: usize = 256 << 10;

const HEADER: u8 = 0;
const BLOCK: u8 = 1;
const ENTRIES: u8 = 2;
const END: u8 = 3;

/// An iterator over the chunks to send. An error ends it, and the recipient then needs a new transfer.
pub struct Transfer {
    shared: Arc<StoreInner>,
    header: Option<FileHeader>,
    encoder: Option<Encoder>,
    /// The next and the last revision whose entries are sent.
    next: i64,
    last: i64,
    ended: bool,
}

impl Transfer {
    pub(super) fn new(shared: &Arc<StoreInner>, view: View, standing: AppliedState) -> Self {
        let first = {
            let positions = shared.segments.positions();
            if positions.list.is_empty() { view.revision + 1 } else { positions.first }
        };
        let last = view.revision;
        let end = LogEnd { position: Position(0), next_seq: 1, prev: 0 };
        let content = Content { view, positions: Positions::default(), end, raft: Some(standing) };
        let (header, encoder) = Encoder::new(content, shared.cluster_id);
        let shared = Arc::clone(shared);
        Transfer { shared, header: Some(header), encoder: Some(encoder), next: first, last, ended: false }
    }

    fn entries(&mut self, piece: &mut Vec<u8>) -> Result<(), Error> {
        piece.push(ENTRIES);
        put_number(piece, self.next);
        let mut cursor = self.shared.segments.cursor();
        let mut entry = Vec::new();
        while self.next <= self.last && piece.len() < CHUNK_BYTES {
            let found =
                cursor.entry(self.next)?.ok_or_else(|| Error::History("compacted meanwhile".into()))?;
            entry.clear();
            put_entry(&mut entry, &found);
            put_bytes(piece, &entry);
            self.next += 1;
        }
        Ok(())
    }
}

impl Iterator for Transfer {
    type Item = Result<Bytes, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        let mut piece = Vec::new();
        if let Some(header) = self.header.take() {
            piece.push(HEADER);
            piece.extend(header.write());
        } else if let Some(encoder) = &mut self.encoder {
            piece.push(BLOCK);
            if !encoder.block(&mut piece) {
                self.encoder = None;
                return self.next();
            }
        } else if self.next <= self.last {
            if let Err(error) = self.entries(&mut piece) {
                (self.next, self.ended) = (self.last + 1, true);
                return Some(Err(error));
            }
        } else if !std::mem::replace(&mut self.ended, true) {
            piece.push(END);
        } else {
            return None;
        }
        Some(Ok(piece.into()))
    }
}

/// Reassembles a snapshot from its chunks.
#[derive(Default)]
pub struct IncomingSnapshot {
    chain: Option<Chain>,
    decoder: Option<Decoder>,
    /// The revision of the first entry in `entries`.
    pub(super) first: i64,
    /// Chunks of length-prefixed entries.
    pub(super) entries: Vec<Bytes>,
    complete: bool,
}

impl IncomingSnapshot {
    /// Adds the next chunk. Returns false if it is malformed, in which case the whole snapshot must be
    /// resent.
    pub fn push(&mut self, piece: &[u8]) -> bool {
        self.take(piece).is_some()
    }

    /// Whether all chunks have arrived.
    pub fn is_complete(&self) -> bool {
        self.complete
    }

    fn take(&mut self, piece: &[u8]) -> Option<()> {
        let (kind, rest) = piece.split_first()?;
        match *kind {
            HEADER if self.chain.is_none() => {
                let header = FileHeader::read(FileKind::Snapshot, rest).ok()?;
                self.chain = Some(Chain { salt: header.salt(), next_seq: 1, prev: 0 });
                self.decoder = Some(Decoder::new());
            }
            BLOCK => {
                let (header, payload) = self.chain.as_mut()?.next(rest)?;
                debug_assert!(rest.len() == record::encoded_len(header.len));
                self.decoder.as_mut()?.block(header.kind, payload)?;
            }
            ENTRIES => {
                let mut reader = Reader(rest);
                let first = reader.number()?;
                if self.entries.is_empty() {
                    self.first = first;
                }
                self.entries.push(Bytes::copy_from_slice(reader.0));
            }
            END => self.complete = self.decoder.as_ref()?.is_done(),
            _ => return None,
        }
        Some(())
    }

    /// The view and its Raft state, or `None` if the snapshot is incomplete.
    pub(super) fn content(&self) -> Option<(&View, &AppliedState)> {
        let content = self.decoder.as_ref().filter(|_| self.complete)?.content();
        Some((&content.view, content.raft.as_ref()?))
    }

    /// The encoded entries, chunk by chunk.
    pub(super) fn pieces(&self) -> impl Iterator<Item = impl Iterator<Item = &[u8]>> {
        self.entries.iter().map(|piece| parts(piece).flatten())
    }
}
