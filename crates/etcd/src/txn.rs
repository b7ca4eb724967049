//! Requests and responses: ranges, compares, puts, deletions, transactions.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;

use crate::error::Error;
use crate::kv::{KeyRange, KeyValue};

/// A request to read a key range.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Range {
    pub keys: KeyRange,
    /// 0 is the newest revision.
    pub revision: i64,
    /// The maximum number of key-values, or 0 for no limit.
    pub limit: usize,
    /// Return the key-values with empty values.
    pub keys_only: bool,
    /// Return only `count`.
    pub count_only: bool,
}

impl Range {
    /// Everything in `keys` at the newest revision.
    pub fn new(keys: KeyRange) -> Self {
        Range { keys, revision: 0, limit: 0, keys_only: false, count_only: false }
    }

    pub fn key(key: impl Into<Bytes>) -> Self {
        Self::new(KeyRange::key(key))
    }

    pub fn prefix(prefix: impl Into<Bytes>) -> Self {
        Self::new(KeyRange::prefix(prefix))
    }

    pub fn revision(self, revision: i64) -> Self {
        Range { revision, ..self }
    }

    pub fn limit(self, limit: usize) -> Self {
        Range { limit, ..self }
    }

    pub fn count_only(self) -> Self {
        Range { count_only: true, ..self }
    }

    pub fn keys_only(self) -> Self {
        Range { keys_only: true, ..self }
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RangeResponse {
    /// The store's newest revision when this was read (etcd's header revision), also for a read at an
    /// older revision.
    pub revision: i64,
    /// In key order.
    pub kvs: Vec<Arc<KeyValue>>,
    /// The number of keys in the range at that revision, regardless of the limit.
    pub count: usize,
    /// The limit truncated the result.
    pub more: bool,
}

/// The result of [`crate::Store::select`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SelectResponse {
    /// The revision that was read.
    pub revision: i64,
    /// In key order.
    pub kvs: Vec<Arc<KeyValue>>,
    /// More matching versions follow the limit.
    pub more: bool,
}

/// A condition over every key of a range. A key that is absent has version, revisions and lease 0, and a
/// compare of its value is false.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Compare {
    pub keys: KeyRange,
    pub relation: Relation,
    pub target: Target,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Relation {
    Equal,
    NotEqual,
    Greater,
    Less,
}

/// What is compared, and with which value: the key's is on the left side of the relation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Target {
    Version(i64),
    CreateRevision(i64),
    ModRevision(i64),
    Value(Bytes),
    Lease(i64),
}

impl Compare {
    /// Compares the key's mod revision with `revision`. 0 means that the key is absent.
    pub fn mod_revision(key: impl Into<Bytes>, revision: i64) -> Self {
        Compare { keys: KeyRange::key(key), relation: Relation::Equal, target: Target::ModRevision(revision) }
    }

    pub fn absent(key: impl Into<Bytes>) -> Self {
        Self::mod_revision(key, 0)
    }

    pub(crate) fn holds_for(&self, kv: Option<&KeyValue>) -> bool {
        let number = |read: fn(&KeyValue) -> i64, with: i64| kv.map_or(0, read).cmp(&with);
        let ordering = match &self.target {
            Target::Version(with) => number(|kv| kv.version, *with),
            Target::CreateRevision(with) => number(|kv| kv.create_revision, *with),
            Target::ModRevision(with) => number(|kv| kv.mod_revision, *with),
            Target::Lease(with) => number(|kv| kv.lease, *with),
            Target::Value(with) => match kv {
                Some(kv) => kv.value.cmp(with),
                None => return false,
            },
        };
        match self.relation {
            Relation::Equal => ordering.is_eq(),
            Relation::NotEqual => ordering.is_ne(),
            Relation::Greater => ordering.is_gt(),
            Relation::Less => ordering.is_lt(),
        }
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Put {
    pub key: Bytes,
    /// Stored without copying: a slice of a larger buffer keeps the whole buffer alive.
    pub value: Bytes,
    /// The lease ID, or 0 for none.
    pub lease: i64,
    /// Keep the value or lease of the previous version, which must exist.
    pub keep: KeptFields,
}

/// The fields that a put leaves unchanged: etcd's `ignore_value` and `ignore_lease`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct KeptFields {
    pub value: bool,
    pub lease: bool,
}

impl KeptFields {
    pub(crate) fn any(self) -> bool {
        self.value || self.lease
    }
}

impl Put {
    pub fn new(key: impl Into<Bytes>, value: impl Into<Bytes>) -> Self {
        Put { key: key.into(), value: value.into(), ..Put::default() }
    }

    pub fn lease(self, lease: i64) -> Self {
        Put { lease, ..self }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Op {
    Put(Put),
    Delete(KeyRange),
    Range(Range),
    /// Its compares see the state before the whole transaction.
    Txn(Txn),
}

impl Op {
    pub fn put(key: impl Into<Bytes>, value: impl Into<Bytes>) -> Self {
        Op::Put(Put::new(key, value))
    }

    /// Deletes one key.
    pub fn delete(key: impl Into<Bytes>) -> Self {
        Op::Delete(KeyRange::key(key))
    }

    /// Reads one key.
    pub fn get(key: impl Into<Bytes>) -> Self {
        Op::Range(Range::key(key))
    }
}

/// A transaction. If all of `compare` hold, `success` runs, otherwise `failure`. It is atomic, and creates at
/// most one revision.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Txn {
    pub compare: Vec<Compare>,
    pub success: Vec<Op>,
    pub failure: Vec<Op>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TxnResponse {
    /// The revision of this transaction's changes, or, when it changed nothing, the newest before it.
    pub revision: i64,
    /// Which branch was taken.
    pub succeeded: bool,
    /// One for each operation of the branch taken.
    pub responses: Vec<OpResponse>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OpResponse {
    Put(PutResponse),
    Delete(DeleteResponse),
    Range(RangeResponse),
    Txn(TxnResponse),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PutResponse {
    /// The revision of the put.
    pub revision: i64,
    /// The new version: the same `Arc` that the map and the watchers hold.
    pub kv: Arc<KeyValue>,
    pub prev: Option<Arc<KeyValue>>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeleteResponse {
    /// The revision of the deletion; when nothing was deleted, the newest before it.
    pub revision: i64,
    /// What was deleted, in key order.
    pub deleted: Vec<Arc<KeyValue>>,
}

impl Txn {
    /// Refuses what etcd refuses before looking at any state: empty keys, too many operations, a key that is
    /// put twice, or put and deleted, in one branch.
    pub(crate) fn validate(&self, max_ops: usize, max_bytes: usize) -> Result<(), Error> {
        self.validate_ops(max_ops)?;
        self.validate_overlaps()?;
        if self.size() > max_bytes {
            return Err(Error::TooLarge);
        }
        Ok(())
    }

    /// A nested transaction may have as many operations as the outer one leaves of the limit.
    fn validate_ops(&self, max_ops: usize) -> Result<(), Error> {
        let most = self.compare.len().max(self.success.len()).max(self.failure.len());
        let left = max_ops.checked_sub(most).ok_or(Error::TooManyOps)?;
        for op in self.success.iter().chain(&self.failure) {
            match op {
                Op::Put(put) if put.key.is_empty() => return Err(Error::EmptyKey),
                Op::Txn(txn) => txn.validate_ops(left)?,
                _ => {}
            }
        }
        Ok(())
    }

    /// Refuses a key that is put twice, or put and deleted, in one branch.
    pub(crate) fn validate_overlaps(&self) -> Result<(), Error> {
        for branch in [&self.success, &self.failure] {
            // A single operation is by far the most common case, and cannot conflict with itself.
            if !matches!(branch.as_slice(), [] | [Op::Put(_) | Op::Delete(_) | Op::Range(_)]) {
                touched(branch)?;
            }
        }
        Ok(())
    }

    /// The bytes of keys and values to be put.
    pub(crate) fn size(&self) -> usize {
        let size = |op: &Op| match op {
            Op::Put(put) => put.key.len() + put.value.len(),
            Op::Txn(txn) => txn.size(),
            _ => 0,
        };
        self.success.iter().chain(&self.failure).map(size).fold(0, usize::saturating_add)
    }

    /// Neither branch can change anything, so it need not be sequenced.
    pub(crate) fn is_read_only(&self) -> bool {
        self.success.iter().chain(&self.failure).all(|op| match op {
            Op::Range(_) => true,
            Op::Txn(txn) => txn.is_read_only(),
            Op::Put(_) | Op::Delete(_) => false,
        })
    }
}

/// The keys that a branch puts and the ranges that it deletes, including nested transactions. Fails if they
/// overlap.
///
/// etcd lets a later nested transaction delete what an earlier one has put. Here a key changes at most once
/// per revision.
fn touched(branch: &[Op]) -> Result<(BTreeSet<&Bytes>, Vec<&KeyRange>), Error> {
    let (mut puts, mut deletes) = (BTreeSet::new(), Vec::new());
    for op in branch {
        match op {
            Op::Put(put) if !puts.insert(&put.key) => return Err(Error::DuplicateKey),
            Op::Delete(keys) => deletes.push(keys),
            Op::Put(_) | Op::Range(_) | Op::Txn(_) => {}
        }
    }
    if overlap(&deletes, &puts) {
        return Err(Error::DuplicateKey);
    }
    for op in branch {
        let Op::Txn(txn) = op else { continue };
        // Both branches may put the same key, since only one is taken.
        let (mut put, mut deleted) = touched(&txn.success)?;
        let (other, also) = touched(&txn.failure)?;
        put.extend(other);
        deleted.extend(also);
        if !puts.is_disjoint(&put) || overlap(&deletes, &put) || overlap(&deleted, &puts) {
            return Err(Error::DuplicateKey);
        }
        puts.extend(put);
        deletes.extend(deleted);
    }
    Ok((puts, deletes))
}

fn overlap(deletes: &[&KeyRange], puts: &BTreeSet<&Bytes>) -> bool {
    let hit =
        |keys: &&KeyRange| puts.range::<Bytes, _>(&keys.start..).next().is_some_and(|put| keys.contains(put));
    deletes.iter().any(hit)
}
