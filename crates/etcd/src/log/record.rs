//! The format of records and file headers, which proves that a file's bytes are complete, in order, and
//! belong to that file.
//!
//! A record is a 32-byte header, its payload, and zero padding to a multiple of 8. All numbers are
//! little-endian:
//!
//! | offset | field |
//! | --- | --- |
//! | 0 | CRC-32 of the file's salt, of bytes 4 to 31, and of the payload |
//! | 4 | length of the payload |
//! | 8 | sequence number, from 1, incremented by each record |
//! | 16 | the last sequence number known to be durable when this record was written |
//! | 24 | the CRC of the previous record |
//! | 28 | kind |
//!
//! Each file has its own salt, so stale data from an earlier file in the same blocks is never mistaken for a
//! record. The previous record's CRC chains the records, so one that follows a lost record is rejected.

pub(crate) const HEADER: usize = 32;
pub(crate) const FILE_HEADER: usize = 64;
/// The maximum payload size. A greater length means corruption.
pub(super) const MAX_PAYLOAD: usize = 1 << 30;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Header {
    pub crc: u32,
    pub len: usize,
    pub seq: u64,
    pub synced: u64,
    pub prev: u32,
    pub kind: u32,
}

fn u32_at(bytes: &[u8], at: usize) -> Option<u32> {
    bytes.get(at..at + 4)?.try_into().ok().map(u32::from_le_bytes)
}

fn u64_at(bytes: &[u8], at: usize) -> Option<u64> {
    bytes.get(at..at + 8)?.try_into().ok().map(u64::from_le_bytes)
}

/// The size on disk of a record with this payload length.
pub(crate) fn encoded_len(payload: usize) -> usize {
    (HEADER + payload).next_multiple_of(8)
}

fn crc(salt: u64, header: &[u8], payload: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&salt.to_le_bytes());
    hasher.update(header);
    hasher.update(payload);
    // Zero would make a hole look like a record.
    hasher.finalize().max(1)
}

impl Header {
    /// Parses a header without validating it.
    pub(crate) fn read(bytes: &[u8]) -> Option<Header> {
        Some(Header {
            crc: u32_at(bytes, 0)?,
            len: usize::try_from(u32_at(bytes, 4)?).ok()?,
            seq: u64_at(bytes, 8)?,
            synced: u64_at(bytes, 16)?,
            prev: u32_at(bytes, 24)?,
            kind: u32_at(bytes, 28)?,
        })
    }
}

/// The record at the start of `bytes`, if it is intact.
pub(crate) fn read(salt: u64, bytes: &[u8]) -> Option<(Header, &[u8])> {
    let header = Header::read(bytes)?;
    if header.seq == 0 || header.len > MAX_PAYLOAD {
        return None;
    }
    let payload = bytes.get(HEADER..HEADER.checked_add(header.len)?)?;
    (crc(salt, bytes.get(4..HEADER)?, payload) == header.crc).then_some((header, payload))
}

/// The state of the record chain. A record's header is reserved first, and filled in once its payload is
/// written.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Chain {
    pub salt: u64,
    pub next_seq: u64,
    /// The CRC of the last record.
    pub prev: u32,
}

impl Chain {
    /// Completes the record that extends from `at` to the end of `bytes`. Its header must be reserved.
    pub(crate) fn seal(&mut self, bytes: &mut Vec<u8>, at: usize, synced: u64, kind: u32) {
        let len = bytes.len().saturating_sub(at + HEADER);
        self.seal_at(bytes, at, len, synced, kind);
        bytes.resize(at + encoded_len(len), 0);
    }

    /// Completes a record whose payload length is known and whose padding is in place.
    pub(crate) fn seal_at(&mut self, bytes: &mut [u8], at: usize, len: usize, synced: u64, kind: u32) {
        let Some((header, rest)) = bytes.get_mut(at..).and_then(|b| b.split_at_mut_checked(HEADER)) else {
            return;
        };
        let payload = rest.get(..len).unwrap_or_default();
        header[4..8].copy_from_slice(&(len as u32).to_le_bytes());
        header[8..16].copy_from_slice(&self.next_seq.to_le_bytes());
        header[16..24].copy_from_slice(&synced.to_le_bytes());
        header[24..28].copy_from_slice(&self.prev.to_le_bytes());
        header[28..32].copy_from_slice(&kind.to_le_bytes());
        self.prev = crc(self.salt, &header[4..], payload);
        header[..4].copy_from_slice(&self.prev.to_le_bytes());
        self.next_seq += 1;
    }

    /// The record at the start of `bytes`, if it is intact and is the next in the chain.
    pub(crate) fn next<'a>(&mut self, bytes: &'a [u8]) -> Option<(Header, &'a [u8])> {
        let (header, payload) = read(self.salt, bytes)?;
        if header.seq != self.next_seq || header.prev != self.prev {
            return None;
        }
        self.next_seq += 1;
        self.prev = header.crc;
        Some((header, payload))
    }
}

/// The first 64 bytes of every file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct FileHeader {
    pub kind: FileKind,
    pub cluster_id: u64,
    /// For a segment, its number. For a snapshot, the sequence number at which it was taken.
    pub number: u64,
    /// For a segment, the sequence number of its first record, and the CRC of the previous record.
    pub first_seq: u64,
    pub prev: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FileKind {
    Meta,
    EndMark,
    Segment,
    /// A segment of a log that has had a pack. Until then, programs that know none can open the store.
    SegmentWithPacks,
    Snapshot,
}

impl FileKind {
    /// The format version that is written. A format change increments it, and all earlier versions stay
    /// readable. Each file kind has its own, because snapshots are sent between members of different builds.
    /// Segments have deltas since version 2, and packs in version 3.
    fn format(self) -> u32 {
        match self {
            FileKind::Meta | FileKind::EndMark | FileKind::Snapshot => 1,
            FileKind::Segment => 2,
            FileKind::SegmentWithPacks => 3,
        }
    }

    fn magic(self) -> &'static [u8; 8] {
        match self {
            FileKind::Meta => b"corten-m",
            FileKind::EndMark => b"corten-e",
            FileKind::Segment | FileKind::SegmentWithPacks => b"corten-l",
            FileKind::Snapshot => b"corten-s",
        }
    }
}

/// Why a file header is not accepted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum BadHeader {
    Version { found: u32, expected: u32 },
    Damaged(&'static str),
}

impl FileHeader {
    pub(crate) fn write(&self) -> [u8; FILE_HEADER] {
        let mut bytes = [0; FILE_HEADER];
        bytes[..8].copy_from_slice(self.kind.magic());
        bytes[8..12].copy_from_slice(&self.kind.format().to_le_bytes());
        bytes[16..24].copy_from_slice(&self.cluster_id.to_le_bytes());
        bytes[24..32].copy_from_slice(&self.number.to_le_bytes());
        bytes[32..40].copy_from_slice(&self.first_seq.to_le_bytes());
        bytes[40..44].copy_from_slice(&self.prev.to_le_bytes());
        let crc = crc32fast::hash(&bytes[..60]);
        bytes[60..].copy_from_slice(&crc.to_le_bytes());
        bytes
    }

    pub(crate) fn read(kind: FileKind, bytes: &[u8]) -> Result<FileHeader, BadHeader> {
        let short = BadHeader::Damaged("the file header is truncated");
        let bytes = bytes.get(..FILE_HEADER).ok_or(short)?;
        if !bytes.starts_with(kind.magic()) {
            return Err(BadHeader::Damaged("the file header has an unknown magic number"));
        }
        // Check the version before the checksum: another version may have another header layout.
        let (found, expected) = (u32_at(bytes, 8).ok_or(short)?, kind.format());
        if !(1..=expected).contains(&found) {
            return Err(BadHeader::Version { found, expected });
        }
        if bytes.get(..60).map(crc32fast::hash) != u32_at(bytes, 60) {
            return Err(BadHeader::Damaged("the checksum of the file header is wrong"));
        }
        Ok(FileHeader {
            kind: if kind == FileKind::SegmentWithPacks && found < expected {
                FileKind::Segment
            } else {
                kind
            },
            cluster_id: u64_at(bytes, 16).ok_or(short)?,
            number: u64_at(bytes, 24).ok_or(short)?,
            first_seq: u64_at(bytes, 32).ok_or(short)?,
            prev: u32_at(bytes, 40).ok_or(short)?,
        })
    }

    /// The salt for the CRC of each of the file's records.
    pub(crate) fn salt(&self) -> u64 {
        let parts = [self.cluster_id, self.number, self.first_seq, u64::from(self.prev)];
        parts.into_iter().fold(self.kind.magic()[7].into(), |salt, part| {
            crate::random::mix(salt ^ part.wrapping_add(crate::random::INCREMENT))
        })
    }
}
