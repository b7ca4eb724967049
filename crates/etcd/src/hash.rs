//! Checksums over a store's contents, for comparing members.

use prost::Message as _;

use crate::bbolt::schema::{self, Revision};
use crate::error::Error;
use crate::kv::{KeyRange, KeyValue};
use crate::proto::mvccpb;
use crate::store::{Hash, Store};
use crate::txn::Range;
use crate::watch::EventKind;

/// The number of revisions per read from the log.
const REVISIONS_PER_READ: usize = 256;

impl Store {
    /// A checksum over every version that is visible at a revision up to `revision` (0: the newest), like
    /// etcd's `HashKV`. It is equal on stores with the same data and the same compacted revision. Upstream's
    /// members compute the same value, unless one transaction before the compaction put several keys out of
    /// key order that still exist.
    ///
    /// # Errors
    /// As [`Store::range`].
    pub fn hash_kv(&self, revision: i64) -> Result<Hash, Error> {
        let newest = self.revision();
        let revision = if revision == 0 { newest } else { revision };
        let compact_revision = self.compact_revision();
        let current = self.range(&Range::new(KeyRange::all()).revision(revision))?;
        let mut old: Vec<_> =
            current.kvs.into_iter().filter(|kv| kv.mod_revision <= compact_revision).collect();
        old.sort_by_key(|kv| kv.mod_revision);
        let mut hash = Versions::new();
        let mut place = (0, 0);
        for kv in old {
            place = (kv.mod_revision, if kv.mod_revision == place.0 { place.1 + 1 } else { 0 });
            hash.add(place, EventKind::Put, &kv);
        }
        let mut next = compact_revision + 1;
        while next <= revision {
            let (batches, after) =
                self.shared().events(&KeyRange::all(), next, revision, REVISIONS_PER_READ, false)?;
            for batch in batches {
                for (at, event) in batch.events.iter().enumerate() {
                    hash.add((batch.revision, at as i64), event.kind, &event.kv);
                }
            }
            next = after;
        }
        Ok(Hash { revision, compact_revision, hash: hash.crc })
    }
}

/// Hashes key-values as etcd's database stores them: by revision and sub-revision.
struct Versions {
    /// CRC-32C, as upstream uses.
    crc: u32,
    buffer: Vec<u8>,
}

impl Versions {
    fn new() -> Self {
        let crc = crc32c::crc32c(schema::KEY.as_bytes());
        Versions { crc, buffer: Vec::new() }
    }

    fn add(&mut self, (main, sub): (i64, i64), kind: EventKind, kv: &KeyValue) {
        let deletion = kind == EventKind::Delete;
        Revision { main, sub, deletion }.write(&mut self.buffer);
        let kv = match deletion {
            true => mvccpb::KeyValue { key: kv.key.clone(), ..Default::default() },
            false => schema::key_value(kv),
        };
        kv.encode_raw(&mut self.buffer);
        self.crc = crc32c::crc32c_append(self.crc, &self.buffer);
    }
}
