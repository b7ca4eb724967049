//! Reads the WAL in an upstream etcd data directory, whose database is `member/snap/db`.
//!
//! etcd writes its WAL at once but its database only periodically, so after a crash the WAL has changes that
//! the database lacks. [`etcd::replay_upstream_requests`] applies them.

use std::collections::BTreeMap;
use std::fs;
use std::io::{BufReader, ErrorKind, Read};
use std::path::{Path, PathBuf};

use ordered::StableSort;
use prost::Message;

use super::{ERROR, Failure};

/// The path of a data directory's database.
pub(super) fn database(directory: &Path) -> PathBuf {
    directory.join("member/snap/db")
}

/// A WAL record (upstream's `walpb.Record`).
#[derive(Clone, PartialEq, Eq, prost::Message)]
struct Record {
    #[prost(int64, tag = "1")]
    kind: i64,
    #[prost(uint32, tag = "2")]
    crc: u32,
    #[prost(bytes = "vec", tag = "3")]
    data: Vec<u8>,
}

const ENTRY: i64 = 2;
const CRC: i64 = 4;
const SNAPSHOT: i64 = 5;

/// The index at which a snapshot was taken (`walpb.Snapshot`).
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
struct WalSnapshot {
    #[prost(uint64, tag = "1")]
    index: u64,
}

/// The fields of a request (`InternalRaftRequest`) that versions before 3.6 may not support.
#[derive(Clone, PartialEq, Eq, prost::Message)]
struct Request {
    #[prost(message, tag = "1300")]
    cluster_version: Option<ClusterVersion>,
    #[prost(message, tag = "9900")]
    downgrade_test: Option<ClusterVersion>,
}

#[derive(Clone, PartialEq, Eq, prost::Message)]
struct ClusterVersion {
    #[prost(string, tag = "1")]
    version: String,
}

/// An entry of Raft's log (`raftpb.Entry`).
#[derive(Clone, PartialEq, Eq, prost::Message)]
struct Entry {
    /// 0 is a request. The other kinds are membership changes.
    #[prost(int32, tag = "1")]
    kind: i32,
    #[prost(uint64, tag = "2")]
    term: u64,
    #[prost(uint64, tag = "3")]
    index: u64,
    #[prost(bytes = "vec", tag = "4")]
    data: Vec<u8>,
}

impl Entry {
    /// The entry's request, or `None` for a membership change.
    fn request(self) -> Option<Vec<u8>> {
        (self.kind == 0 && !self.data.is_empty()).then_some(self.data)
    }
}

/// The entries in a directory's WAL, and the index of its last snapshot.
fn entries(directory: &Path) -> Result<(BTreeMap<u64, Entry>, u64), Failure> {
    let log = directory.join("member/wal");
    let mut files: Vec<_> = match fs::read_dir(&log) {
        Ok(files) => files.map(|file| file.map(|file| file.path())).collect::<Result<_, _>>()?,
        Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
        Err(error) => return Err(error.into()),
    };
    files.retain(|file| file.extension().is_some_and(|extension| extension == "wal"));
    files.stable_sort();
    let (mut entries, mut taken) = (BTreeMap::new(), 0);
    for (at, file) in files.iter().enumerate() {
        let whole = read(file, |record| {
            if record.kind == SNAPSHOT {
                taken = taken.max(WalSnapshot::decode(record.data.as_slice())?.index);
            } else if record.kind == ENTRY {
                let entry = Entry::decode(record.data.as_slice())?;
                // A later entry with the same index replaces all entries from that index on.
                entries.split_off(&entry.index);
                entries.insert(entry.index, entry);
            }
            Ok(())
        })?;
        // Only the last file may have a torn write.
        if !whole && at + 1 < files.len() {
            return Err(damaged(file));
        }
    }
    Ok((entries, taken))
}

/// The encoded requests in the WAL after the index `applied`, in order. All of them count, as when upstream's
/// etcd restarts: a write is acknowledged only after it is in the WAL.
///
/// # Errors
/// The WAL is damaged, or starts too late.
pub(super) fn unapplied(directory: &Path, applied: u64) -> Result<Vec<Vec<u8>>, Failure> {
    let waiting = entries(directory)?.0.split_off(&(applied + 1));
    if let Some((first, _)) = waiting.first_key_value().filter(|(first, _)| **first != applied + 1) {
        let text = format!(
            "the log in {directory:?} continues at entry {first}, but the database ends at {applied}"
        );
        return Err(Failure::new(ERROR, text));
    }
    // A restore sets the membership anew, so membership changes are skipped.
    Ok(waiting.into_values().filter_map(Entry::request).collect())
}

/// The lowest minor version of etcd 3 that can read the WAL after its last snapshot.
pub(super) fn needed(directory: &Path) -> Result<u64, Failure> {
    let (mut entries, taken) = entries(directory)?;
    let minor = |version: &str| version.split('.').nth(1).and_then(|minor| minor.parse().ok());
    let mut needed = 0;
    for request in entries.split_off(&(taken + 1)).into_values().filter_map(Entry::request) {
        // An entry that does not decode predates these fields.
        let request = Request::decode(request.as_slice()).unwrap_or_default();
        let version = request.cluster_version.and_then(|set| minor(&set.version)).unwrap_or_default();
        needed = needed.max(version).max(if request.downgrade_test.is_some() { 6 } else { 0 });
    }
    Ok(needed)
}

fn damaged(file: &Path) -> Failure {
    let text = format!(
        "{file:?} is damaged in the middle: take another member's directory or a snapshot, or give up the changes in \
         the log by restoring member/snap/db with --skip-hash-check"
    );
    Failure::new(ERROR, text)
}

/// Reads the records of one file. Returns true if it reached the end, and false at a torn write.
fn read(
    path: &Path,
    mut each: impl FnMut(Record) -> Result<(), prost::DecodeError>,
) -> Result<bool, Failure> {
    let mut file = BufReader::new(fs::File::open(path)?);
    let mut left = fs::metadata(path)?.len();
    let mut crc = 0;
    loop {
        let mut length = [0; 8];
        match file.read_exact(&mut length) {
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => return Ok(true),
            read => read?,
        }
        left = left.saturating_sub(8);
        // The low bits are the record's length. The top byte holds the padding to a multiple of eight.
        let length = u64::from_le_bytes(length);
        let (len, padding) = (length & (u64::MAX >> 8), if length >> 63 == 1 { length >> 56 & 7 } else { 0 });
        if len == 0 {
            return if is_empty(file)? { Ok(true) } else { Err(damaged(path)) };
        }
        if len + padding > left {
            return Ok(false);
        }
        left -= len + padding;
        let mut bytes = vec![0; (len + padding) as usize];
        file.read_exact(&mut bytes)?;
        bytes.truncate(len as usize);
        let record = Record::decode(bytes.as_slice()).ok().filter(|record| {
            if record.kind == CRC {
                crc = record.crc;
                return true;
            }
            crc = crc32c::crc32c_append(crc, &record.data);
            crc == record.crc
        });
        match record {
            Some(record) => each(record)?,
            None if is_empty(file)? => return Ok(false),
            None => return Err(damaged(path)),
        }
    }
}

/// Whether the rest of the file is unwritten. WAL files are preallocated.
fn is_empty(mut file: impl Read) -> Result<bool, Failure> {
    let mut piece = [0; 4096];
    loop {
        match file.read(&mut piece)? {
            0 => return Ok(true),
            read if piece.iter().take(read).any(|byte| *byte != 0) => return Ok(false),
            _ => {}
        }
    }
}
