//! The format of a history file. Numbers are little-endian.
//!
//! ```text
//! file     "CORTHIST"  version u32  the store's cluster ID u64  frame…
//! frame    length u32  CRC-32 u32  record
//! record   kind u8  revision i64  previous i64  time i64  key length u32  key  payload
//! payload  after  middle of before  manager  lengths of after, prefix, suffix and manager, each u32
//! ```
//!
//! The state before a change is stored as the bytes between a prefix and a suffix that it shares with the state
//! after. A payload is encrypted as the store's value at that key would be.

const MAGIC: &[u8; 8] = b"CORTHIST";
const VERSION: u32 = 1;
pub const HEADER_BYTES: usize = 20;

#[derive(Debug, PartialEq, Eq)]
pub enum Header {
    ClusterId(u64),
    UnknownVersion(u32),
    Damaged,
}

pub fn header(cluster_id: u64) -> Vec<u8> {
    [&MAGIC[..], &VERSION.to_le_bytes(), &cluster_id.to_le_bytes()].concat()
}

pub fn parse_header(file: &[u8]) -> Header {
    let mut rest = file.strip_prefix(MAGIC).unwrap_or_default();
    match (take(&mut rest).map(u32::from_le_bytes), take(&mut rest).map(u64::from_le_bytes)) {
        (Some(VERSION), Some(id)) => Header::ClusterId(id),
        (Some(version), _) if version > VERSION => Header::UnknownVersion(version),
        _ => Header::Damaged,
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Created = 1,
    Updated = 2,
    Deleted = 3,
    /// Everything through this revision is recorded.
    Checkpoint = 4,
    /// Changes through this revision were compacted before they were recorded.
    Gap = 5,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Record<'a> {
    pub kind: Kind,
    pub revision: i64,
    /// The revision that a change replaced, or 0. For a gap, the time at which it began.
    pub previous: i64,
    /// In Unix milliseconds.
    pub time: i64,
    pub key: &'a [u8],
    /// Empty if the states could not be decoded or encrypted.
    pub payload: &'a [u8],
}

impl<'a> Record<'a> {
    pub fn marker(kind: Kind, revision: i64, time: i64) -> Self {
        Self { kind, revision, previous: 0, time, key: &[], payload: &[] }
    }

    pub fn write(&self, out: &mut Vec<u8>) {
        let start = out.len();
        out.extend_from_slice(&[0; 8]);
        out.push(self.kind as u8);
        for number in [self.revision, self.previous, self.time] {
            out.extend_from_slice(&number.to_le_bytes());
        }
        out.extend_from_slice(&length(self.key.len()));
        out.extend_from_slice(self.key);
        out.extend_from_slice(self.payload);
        let (frame, record) = out[start..].split_at_mut(8);
        frame[..4].copy_from_slice(&length(record.len()));
        frame[4..].copy_from_slice(&crc32fast::hash(record).to_le_bytes());
    }

    /// The first record of `frames`, and what follows it.
    fn parse(mut frames: &'a [u8]) -> Option<(Self, &'a [u8])> {
        let (size, checksum) = (take_length(&mut frames)?, u32::from_le_bytes(take(&mut frames)?));
        let mut rest = frames.split_off(..size).filter(|record| crc32fast::hash(record) == checksum)?;
        let [tag] = take::<1>(&mut rest)?;
        let kinds = [Kind::Created, Kind::Updated, Kind::Deleted, Kind::Checkpoint, Kind::Gap];
        let kind = kinds.into_iter().find(|kind| *kind as u8 == tag)?;
        let mut number = || take(&mut rest).map(i64::from_le_bytes);
        let (revision, previous, time) = (number()?, number()?, number()?);
        let size = take_length(&mut rest)?;
        let (key, payload) = rest.split_at_checked(size)?;
        Some((Self { kind, revision, previous, time, key, payload }, frames))
    }
}

/// A file's records up to the first torn or damaged one, and the offset at which they end.
pub fn records(file: &[u8]) -> (Vec<Record<'_>>, usize) {
    let (Header::ClusterId(_), Some(mut rest)) = (parse_header(file), file.get(HEADER_BYTES..)) else {
        return (Vec::new(), 0);
    };
    let mut records = Vec::new();
    while let Some((record, next)) = Record::parse(rest) {
        records.push(record);
        rest = next;
    }
    (records, file.len() - rest.len())
}

/// The content of a payload. A state is empty if the object was absent or unreadable.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Change {
    pub before: Vec<u8>,
    pub after: Vec<u8>,
    pub manager: String,
}

impl Change {
    /// The payload starts like a stored object, which is how decryption recognizes the right key.
    pub fn write(&self, out: &mut Vec<u8>) {
        let Self { before, after, manager } = self;
        if before.is_empty() && after.is_empty() {
            return;
        }
        fn blocks(bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
            bytes.as_chunks::<BLOCK>().0.iter().map(|block| block.as_slice())
        }
        let prefix = shared(blocks(before), blocks(after));
        let suffix = shared(before[prefix..].rchunks_exact(BLOCK), after.rchunks_exact(BLOCK));
        out.extend_from_slice(after);
        out.extend_from_slice(&before[prefix..before.len() - suffix]);
        out.extend_from_slice(manager.as_bytes());
        for size in [after.len(), prefix, suffix, manager.len()] {
            out.extend_from_slice(&length(size));
        }
    }

    pub fn parse(payload: &[u8]) -> Option<Self> {
        let (rest, mut lengths) = payload.split_at(payload.len().checked_sub(16)?);
        let mut next = || take_length(&mut lengths);
        let (after, prefix, suffix, manager) = (next()?, next()?, next()?, next()?);
        let (after, rest) = rest.split_at_checked(after)?;
        let (middle, manager) = rest.split_at(rest.len().checked_sub(manager)?);
        let before = [after.get(..prefix)?, middle, &after[after.len().checked_sub(suffix)?..]].concat();
        Some(Self { before, after: after.to_vec(), manager: String::from_utf8_lossy(manager).into_owned() })
    }
}

/// States are compared in blocks of this many bytes.
const BLOCK: usize = 32;

/// The bytes in the leading blocks that are equal.
fn shared<'a>(one: impl Iterator<Item = &'a [u8]>, other: impl Iterator<Item = &'a [u8]>) -> usize {
    one.zip(other).take_while(|(one, other)| one == other).count() * BLOCK
}

/// The store limits a value to a few MiB.
fn length(size: usize) -> [u8; 4] {
    u32::try_from(size).unwrap_or(u32::MAX).to_le_bytes()
}

fn take<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
    bytes.split_off(..N)?.try_into().ok()
}

fn take_length(bytes: &mut &[u8]) -> Option<usize> {
    usize::try_from(u32::from_le_bytes(take(bytes)?)).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_payload_holds_shared_bytes_once() {
        let long = "x".repeat(320);
        for (before, after, max_bytes) in [
            (format!("{long}a{long}"), format!("{long}bc{long}"), 700),
            (format!("{long}{long}"), long.clone(), 360),
            (long.clone(), format!("{long}{long}"), 700),
            (String::new(), long.clone(), 340),
            (long.clone(), String::new(), 340),
        ] {
            let change = Change { before: before.into(), after: after.into(), manager: "m".into() };
            let mut payload = Vec::new();
            change.write(&mut payload);
            assert!(payload.len() <= max_bytes, "{} > {max_bytes}", payload.len());
            assert_eq!(Change::parse(&payload), Some(change));
        }
        assert_eq!(Change::parse(&[0xff; 40]), None);
    }

    #[test]
    fn reading_stops_at_any_cut_or_changed_byte() {
        let record = Record { key: b"key", payload: b"payload", ..Record::marker(Kind::Updated, 7, 9) };
        let mut file = header(1);
        record.write(&mut file);
        let first = file.len();
        record.write(&mut file);
        assert_eq!(records(&file), (vec![record; 2], file.len()));
        for at in first..file.len() {
            let mut changed = file.clone();
            changed[at] ^= 1;
            for bytes in [&file[..at], &changed, &[&file[..first], &[0; 64]].concat()] {
                assert_eq!(records(bytes), (vec![record], first), "at {at}");
            }
        }
    }
}
