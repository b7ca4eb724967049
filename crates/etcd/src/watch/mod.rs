//! Watches: events in revision order, from now or from an older revision.
//!
//! Start with [`WatchStream`]. Watchers of one range share a `Group`, so an event is matched and stored once
//! per group, whatever the number of watchers. Recent events are kept in one window of limited size. A
//! watcher that falls out of it reads the log until it has caught up, and blocks neither the writer nor other
//! watchers. If its range is quiet, it reads only its own revisions.

mod group;
mod hub;
mod stream;

use std::sync::Arc;

pub use stream::WatchStream;

pub(crate) use hub::Hub;

use crate::kv::{KeyRange, KeyValue};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EventKind {
    Put,
    Delete,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Event {
    pub kind: EventKind,
    /// The new version. A deletion has only `key` and `mod_revision`.
    pub kv: Arc<KeyValue>,
    /// The previous version. It is always set if it is in memory. When catching up from the log, it is set
    /// only if [`Watch::prev_kv`] is. It is also `None` if it has been compacted.
    pub prev: Option<Arc<KeyValue>>,
}

/// All events of one revision in the watched range; never empty.
#[derive(Debug, PartialEq, Eq)]
pub struct Batch {
    pub revision: i64,
    pub events: Vec<Event>,
}

impl Batch {
    fn size(&self) -> usize {
        let event = |event: &Event| event.kv.size() + event.prev.as_ref().map_or(0, |prev| prev.size());
        self.events.iter().map(event).sum::<usize>() + size_of::<Batch>()
    }

    fn put(&self, key: &[u8]) -> Option<&Event> {
        self.events.iter().find(|event| event.kind == EventKind::Put && event.kv.key == key)
    }

    /// The version of a key that was put at this revision.
    fn version(&self, key: &[u8]) -> Option<Arc<KeyValue>> {
        self.put(key).map(|event| Arc::clone(&event.kv))
    }

    /// The part in `range`; `None` when empty.
    fn within(self: &Arc<Self>, range: &KeyRange) -> Option<Arc<Batch>> {
        let inside: Vec<_> = self.events.iter().filter(|event| range.contains(&event.kv.key)).collect();
        (!inside.is_empty()).then(|| self.part(inside))
    }

    /// A batch with these of its events, which must be in order.
    fn part(self: &Arc<Self>, events: Vec<&Event>) -> Arc<Batch> {
        if events.len() == self.events.len() {
            return Arc::clone(self);
        }
        Arc::new(Batch { revision: self.revision, events: events.into_iter().cloned().collect() })
    }
}

/// The version of a key that was put at `revision`, if that is among `batches`, which are in order.
pub(crate) fn version(batches: &[Arc<Batch>], revision: i64, key: &[u8]) -> Option<Arc<KeyValue>> {
    batch(batches, revision)?.version(key)
}

/// The version that `kv` replaced, if that happened in `batches`, which must be in order.
pub(crate) fn replaced<'a>(batches: &'a [Arc<Batch>], kv: &KeyValue) -> Option<&'a KeyValue> {
    batch(batches, kv.mod_revision)?.put(&kv.key)?.prev.as_deref()
}

fn batch(batches: &[Arc<Batch>], revision: i64) -> Option<&Arc<Batch>> {
    batches.get(batches.binary_search_by_key(&revision, |batch| batch.revision).ok()?)
}

/// What to watch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Watch {
    pub keys: KeyRange,
    /// The first revision of interest, or 0 for the next one. It may be in the future.
    pub start_revision: i64,
    /// Include each event's previous version, even if that needs a read from the log.
    pub prev_kv: bool,
    /// Resume from a compacted revision if it is certain that nothing in `keys` changed between it and the
    /// compaction. etcd never does this.
    pub beyond_compaction: bool,
}

impl Watch {
    pub fn new(keys: KeyRange) -> Self {
        Watch { keys, start_revision: 0, prev_kv: true, beyond_compaction: false }
    }

    pub fn start_revision(self, start_revision: i64) -> Self {
        Watch { start_revision, ..self }
    }

    pub fn beyond_compaction(self) -> Self {
        Watch { beyond_compaction: true, ..self }
    }
}
