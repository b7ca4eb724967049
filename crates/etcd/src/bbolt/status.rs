//! Statistics and checksums of a database file, equal to those that upstream's `etcdutl` reports.

use std::collections::HashMap;
use std::sync::Arc;

use crc32c::crc32c_append;
use sha2::{Digest, Sha256};

use super::contents::{Contents, decode, plain, revision};
use super::file::Database;
use super::{Error, schema};
use crate::disk::File;
use crate::proto::mvccpb;

/// The output of `etcdutl snapshot status`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Status {
    /// A checksum over the names and contents of all buckets.
    pub hash: u32,
    pub revision: i64,
    /// The number of entries in all buckets, as in version 3.5.
    pub total_key: u64,
    pub total_size: u64,
}

/// Reads the whole file.
///
/// # Errors
/// The file is damaged, or is not an etcd database.
pub fn status(file: Arc<dyn File>) -> Result<Status, Error> {
    let database = Database::open(file)?;
    let mut status = Status { total_size: database.size(), ..Status::default() };
    let mut hash = 0;
    let mut seen = database.seen();
    for (name, bucket) in database.buckets(&mut seen)? {
        hash = crc32c_append(hash, &name);
        for item in database.entries(&bucket, &mut seen)? {
            let (key, value) = plain(item?)?;
            hash = crc32c_append(hash, &key);
            hash = crc32c_append(hash, &value);
            if name == schema::KEY {
                status.revision = revision(&key)?.main;
            }
            status.total_key += 1;
        }
    }
    database.check_free(seen)?;
    status.hash = hash;
    Ok(status)
}

/// The output of `etcdutl hashkv`: the hash by which members are compared.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "camelCase")]
pub struct HashKv {
    pub hash: u32,
    pub hash_revision: i64,
    pub compact_revision: i64,
}

/// A checksum over every version that is visible at a revision up to `through` (0: the newest).
///
/// # Errors
/// As [`status`]; and [`crate::Error::Compacted`], [`crate::Error::FutureRevision`].
pub fn hash_kv(file: Arc<dyn File>, through: i64) -> Result<HashKv, Error> {
    let meta = Contents::open(Arc::clone(&file))?.meta();
    let through = if through == 0 { meta.revision } else { through };
    if through < meta.compact_revision {
        return Err(crate::Error::Compacted { compact_revision: meta.compact_revision }.into());
    }
    if through > meta.revision {
        return Err(crate::Error::FutureRevision { revision: through }.into());
    }
    let database = Database::open(file)?;
    let mut seen = database.seen();
    let buckets = database.buckets(&mut seen)?;
    let bucket = buckets.iter().find(|(name, _)| name == schema::KEY).map(|(_, bucket)| bucket);
    // Of compacted versions, only those that are still current count, so that the hash does not depend on
    // when a member physically removed the rest.
    let mut current = HashMap::new();
    let mut hash = 0;
    hash = crc32c_append(hash, schema::KEY.as_bytes());
    for counting in [false, true] {
        let Some(bucket) = bucket else { break };
        let mut seen = database.seen();
        for item in database.entries(bucket, &mut seen)? {
            let (key, value) = plain(item?)?;
            let at = revision(&key)?;
            if at.main > through {
                break;
            }
            let kv: mvccpb::KeyValue = decode(schema::KEY, &value)?;
            if !counting && at.deletion {
                current.remove(&*kv.key);
            } else if !counting {
                current.insert(kv.key.to_vec(), at);
            } else if at.main > meta.compact_revision || current.get(&*kv.key) == Some(&at) {
                hash = crc32c_append(hash, &key);
                hash = crc32c_append(hash, &value);
            }
        }
    }
    Ok(HashKv { hash, hash_revision: through, compact_revision: meta.compact_revision })
}

/// The state of the checksum that is appended to a database sent over the network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Checksum {
    /// There is no checksum: the file was copied from a data directory.
    Missing,
    Right,
    Wrong {
        expected: [u8; 32],
        got: [u8; 32],
    },
}

/// Compares the whole file with the SHA-256 at its end.
pub fn checksum(file: &dyn File) -> Result<Checksum, Error> {
    const LEN: u64 = 32;
    let size = file.size().map_err(Error::reading)?;
    // Upstream's rule: a database's size is a multiple of the sector size.
    if size % 512 != LEN {
        return Ok(Checksum::Missing);
    }
    let mut hash = Sha256::new();
    let mut buffer = vec![0; 1 << 20];
    let mut offset = 0;
    while offset < size - LEN {
        let want = (size - LEN - offset).min(1 << 20) as usize;
        let part = buffer.get_mut(..want).unwrap_or_default();
        let read = file.read_at(offset, part).map_err(Error::reading)?;
        if read == 0 {
            return Err(Error::reading(std::io::ErrorKind::UnexpectedEof.into()));
        }
        hash.update(part.get(..read).unwrap_or_default());
        offset += read as u64;
    }
    let mut expected = [0; LEN as usize];
    file.read_at(offset, &mut expected).map_err(Error::reading)?;
    let got: [u8; 32] = hash.finalize().into();
    Ok(if got == expected { Checksum::Right } else { Checksum::Wrong { expected, got } })
}
