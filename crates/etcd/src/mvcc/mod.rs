//! The MVCC state, as one persistent data structure: each key's newest version, and an index of the older
//! ones.
//!
//! Start with [`View`]. [`range`] reads it, [`sequence`] turns requests into [`Entry`]s and applies them,
//! [`compact`] drops old versions, and [`deletions`] determines whether a compaction removed events from a range.

mod changes;
pub(crate) mod compact;
mod deadlines;
pub(crate) mod deletions;
pub(crate) mod history;
mod page_counts;
pub(crate) mod range;
pub(crate) mod reservation;
pub(crate) mod sequence;
pub(crate) mod tree;

use std::sync::Arc;

use bytes::Bytes;

use crate::error::Error;
use crate::kv::KeyValue;
use crate::watch::{Batch, Event, EventKind};
use deletions::Deletions;
use history::History;
use page_counts::PageCounts;
use tree::Tree;

/// The store at one revision. A clone is cheap, and later writes do not affect it.
#[derive(Debug, Clone, Default)]
pub(crate) struct View {
    pub revision: i64,
    /// The oldest revision that can be read.
    pub compact_revision: i64,
    pub keys: Tree<Arc<KeyValue>>,
    /// Per key, the superseded versions that have not been compacted, oldest first.
    pub history: Tree<History>,
    /// A summary of the deletions that were compacted out of `history`.
    pub deletions: Deletions,
    /// Keyed by [`lease_key`].
    pub leases: Tree<Lease>,
    /// The last lease id that the store chose itself.
    pub last_lease: i64,
    /// Cluster metadata, separate from the users' keys: see [`crate::SettingsChange`].
    pub settings: Tree<Bytes>,
    /// The total weight of all readable versions, including old ones.
    pub bytes: u64,
    /// Shared by all views of one history: see [`range::page`].
    pub remaining: Arc<PageCounts>,
}

/// A version that has been overwritten or deleted, or a deletion.
#[derive(Debug, Clone)]
pub(crate) enum OlderVersion {
    /// A version that is read back from the log: its revision and its weight.
    Logged(i64, u32),
    /// A version that is older than the compacted revision but still current at it. The log no longer has it.
    Kept(Arc<KeyValue>),
    Deleted(i64),
}

impl OlderVersion {
    pub(crate) fn revision(&self) -> i64 {
        match self {
            OlderVersion::Logged(revision, _) | OlderVersion::Deleted(revision) => *revision,
            OlderVersion::Kept(kv) => kv.mod_revision,
        }
    }

    /// Its contribution to [`View::bytes`].
    pub(crate) fn weight(&self) -> u64 {
        match self {
            OlderVersion::Logged(_, weight) => u64::from(*weight),
            OlderVersion::Kept(kv) => u64::from(kv.weight()),
            OlderVersion::Deleted(_) => 0,
        }
    }
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Lease {
    pub id: i64,
    /// In seconds.
    pub ttl: i64,
    pub keys: Tree<()>,
}

pub(crate) fn lease_key(id: i64) -> Bytes {
    Bytes::copy_from_slice(&id.to_be_bytes())
}

/// A log entry: changes that are logged and applied atomically, at one revision.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Entry {
    /// The store's revision after this entry.
    pub revision: i64,
    pub effects: Vec<Effect>,
}

impl Entry {
    /// Whether the entry changes keys, or uses up a revision.
    pub(crate) fn creates_revision(&self) -> bool {
        self.is_written_off()
            || self.effects.iter().any(|effect| matches!(effect, Effect::Put(_) | Effect::Delete(_)))
    }

    /// Whether the entry only uses up a revision, which a lost renewal may have had.
    pub(crate) fn is_written_off(&self) -> bool {
        self.effects.is_empty()
    }

    /// The new version, if the entry is a single put.
    pub(crate) fn lone_put(&self) -> Option<&KeyValue> {
        match self.effects.as_slice() {
            [Effect::Put(kv)] => Some(kv),
            _ => None,
        }
    }

    /// The version of `key` that this entry put.
    pub(crate) fn version(&self, key: &[u8]) -> Option<Arc<KeyValue>> {
        self.effects.iter().find_map(|effect| match effect {
            Effect::Put(kv) if kv.key == key => Some(Arc::clone(kv)),
            _ => None,
        })
    }
}

/// One change with its outcome, so that replaying it needs no decision.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Effect {
    Put(Arc<KeyValue>),
    Delete(Bytes),
    Grant {
        id: i64,
        ttl: i64,
        chosen: bool,
    },
    Revoke {
        id: i64,
    },
    Compact {
        revision: i64,
    },
    /// Changes a setting. `None` removes it.
    Set {
        key: Bytes,
        value: Option<Bytes>,
    },
}

/// Reads back a version from the log, given its revision and key.
pub(crate) type Load<'a> = &'a dyn Fn(i64, &Bytes) -> Result<Arc<KeyValue>, Error>;

impl View {
    /// Applies a log entry. Returns `None` if it is not the next one.
    pub(crate) fn apply(&mut self, entry: &Entry) -> Option<()> {
        if entry.revision != self.revision + i64::from(entry.creates_revision()) {
            return None;
        }
        self.revision = entry.revision;
        for effect in &entry.effects {
            self.apply_effect(entry.revision, effect);
        }
        Some(())
    }

    /// Applies an entry that another member sequenced, and returns its events for watchers. Returns `None` if
    /// it is not the next one.
    pub(crate) fn replay(&mut self, entry: &Entry) -> Option<Option<Arc<Batch>>> {
        let revision = entry.revision;
        if revision != self.revision + i64::from(entry.creates_revision()) {
            return None;
        }
        self.revision = revision;
        let mut events = Vec::new();
        for effect in &entry.effects {
            let prev = self.apply_effect(revision, effect);
            let (kind, kv) = match effect {
                Effect::Put(kv) => (EventKind::Put, Arc::clone(kv)),
                Effect::Delete(key) => (EventKind::Delete, KeyValue::tombstone(key.clone(), revision)),
                _ => continue,
            };
            events.push(Event { kind, kv, prev });
        }
        Some((!events.is_empty()).then(|| Arc::new(Batch { revision, events })))
    }

    pub(crate) fn apply_effect(&mut self, revision: i64, effect: &Effect) -> Option<Arc<KeyValue>> {
        match effect {
            Effect::Put(kv) => {
                self.revision = revision;
                self.bytes += u64::from(kv.weight());
                let prev = self.keys.insert(kv.key.clone(), Arc::clone(kv));
                if let Some(prev) = &prev {
                    self.remember(prev, None);
                }
                let old_lease = prev.as_ref().map_or(0, |prev| prev.lease);
                if old_lease != kv.lease {
                    self.lease(old_lease, |lease| {
                        lease.keys.remove(&kv.key);
                    });
                    self.lease(kv.lease, |lease| {
                        lease.keys.insert(kv.key.clone(), ());
                    });
                }
                prev
            }
            Effect::Delete(key) => {
                self.revision = revision;
                let prev = self.keys.remove(key)?;
                self.remember(&prev, Some(revision));
                self.lease(prev.lease, |lease| {
                    lease.keys.remove(key);
                });
                Some(prev)
            }
            Effect::Grant { id, ttl, chosen } => {
                if *chosen {
                    self.last_lease = *id;
                }
                let lease = Lease { id: *id, ttl: *ttl, keys: Tree::default() };
                self.leases.insert(lease_key(*id), lease);
                None
            }
            Effect::Revoke { id } => {
                self.leases.remove(&lease_key(*id));
                None
            }
            Effect::Compact { revision } => {
                self.compact_revision = *revision;
                None
            }
            Effect::Set { key, value } => {
                match value {
                    Some(value) => self.settings.insert(key.clone(), value.clone()),
                    None => self.settings.remove(key),
                };
                None
            }
        }
    }

    /// Adds a key-value from a snapshot. Returns `None` if its revisions are inconsistent. Its lease may be
    /// missing: an imported history has keys whose leases expired after its first revision.
    pub(crate) fn restore(&mut self, kv: Arc<KeyValue>) -> Option<()> {
        if kv.mod_revision > self.revision {
            return None;
        }
        self.lease(kv.lease, |lease| {
            lease.keys.insert(kv.key.clone(), ());
        });
        self.bytes += u64::from(kv.weight());
        self.keys.insert(kv.key.clone(), kv).is_none().then_some(())
    }

    fn remember(&mut self, prev: &Arc<KeyValue>, deleted: Option<i64>) {
        // A restored store starts at the compacted revision, and its log at the next one.
        let older = if prev.mod_revision <= self.compact_revision {
            OlderVersion::Kept(Arc::clone(prev))
        } else {
            OlderVersion::Logged(prev.mod_revision, prev.weight())
        };
        let entries = std::iter::once(older).chain(deleted.map(OlderVersion::Deleted));
        match self.history.get_mut(&prev.key) {
            Some(history) => entries.for_each(|older| history.push(older)),
            None => {
                self.history.insert(prev.key.clone(), entries.collect());
            }
        }
    }

    fn lease(&mut self, id: i64, change: impl FnOnce(&mut Lease)) {
        if id != 0
            && let Some(lease) = self.leases.get_mut(&id.to_be_bytes())
        {
            change(lease);
        }
    }

    pub(crate) fn get_lease(&self, id: i64) -> Option<&Lease> {
        self.leases.get(&id.to_be_bytes())
    }
}
