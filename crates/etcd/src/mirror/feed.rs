//! Applies watch events to the mirror's view, and limits the history that it keeps.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;

use super::load::own;
use super::prefixes::PrefixMap;
use crate::kv::KeyValue;
use crate::mvcc::{Effect, View};
use crate::proto::mvccpb::{self, event::EventType};
use crate::watch::{Batch, Event, EventKind};

/// Converts a key-value from etcd, giving it the local key.
pub(super) fn key_value(key: Bytes, kv: mvccpb::KeyValue) -> KeyValue {
    KeyValue {
        key: own(&key),
        value: own(&kv.value),
        create_revision: kv.create_revision,
        mod_revision: kv.mod_revision,
        version: kv.version,
        lease: kv.lease,
        ..KeyValue::default()
    }
}

/// Applies events, which must be ordered and form whole revisions. Returns the batches for watchers.
pub(super) fn apply(view: &mut View, names: &PrefixMap, events: Vec<mvccpb::Event>) -> Vec<Arc<Batch>> {
    let mut batches = Vec::new();
    let mut of_one: Vec<Event> = Vec::new();
    let seen = view.revision;
    let mut revision = seen;
    // There is no log, so overwritten versions must stay in memory, as if they all predated the last
    // compaction.
    let compacted = std::mem::replace(&mut view.compact_revision, i64::MAX);
    for event in events {
        let deleted = event.r#type() == EventType::Delete;
        let Some(kv) = event.kv else { continue };
        if kv.mod_revision <= seen {
            continue;
        }
        if kv.mod_revision != revision {
            flush(&mut batches, &mut of_one, revision);
            revision = kv.mod_revision;
        }
        let Some(key) = names.here(&kv.key) else { continue };
        if deleted {
            let key = own(&key);
            if let Some(prev) = view.apply_effect(revision, &Effect::Delete(key.clone())) {
                let kv = KeyValue::tombstone(key, revision);
                of_one.push(Event { kind: EventKind::Delete, kv, prev: Some(prev) });
            }
        } else {
            let kv = Arc::new(key_value(key, kv));
            let prev = view.apply_effect(revision, &Effect::Put(Arc::clone(&kv)));
            of_one.push(Event { kind: EventKind::Put, kv, prev });
        }
    }
    flush(&mut batches, &mut of_one, revision);
    view.revision = revision;
    view.compact_revision = compacted;
    batches
}

fn flush(batches: &mut Vec<Arc<Batch>>, events: &mut Vec<Event>, revision: i64) {
    if !events.is_empty() {
        batches.push(Arc::new(Batch { revision, events: std::mem::take(events) }));
    }
}

/// The memory that superseded versions use, by the revision that superseded them.
pub(super) struct HistoryBudget {
    sizes: VecDeque<(i64, usize)>,
    total: usize,
    limit: usize,
}

impl HistoryBudget {
    pub(super) fn new(limit: usize) -> HistoryBudget {
        HistoryBudget { sizes: VecDeque::new(), total: 0, limit }
    }

    /// Accounts for the versions that these batches superseded. If that exceeds the limit, returns a revision
    /// to compact to, which leaves some headroom.
    pub(super) fn note(&mut self, batches: &[Arc<Batch>]) -> Option<i64> {
        for batch in batches {
            let size =
                batch.events.iter().filter_map(|event| event.prev.as_ref()).map(|prev| prev.size()).sum();
            self.sizes.push_back((batch.revision, size));
            self.total += size;
        }
        if self.total <= self.limit {
            return None;
        }
        let mut left = self.total;
        let enough = self.sizes.iter().find(|(_, size)| {
            left -= size;
            left <= self.limit / 4 * 3
        });
        enough.map(|(revision, _)| *revision)
    }

    pub(super) fn forget_before(&mut self, revision: i64) {
        while let Some((first, size)) = self.sizes.front().copied()
            && first <= revision
        {
            self.sizes.pop_front();
            self.total -= size;
        }
    }

    pub(super) fn clear(&mut self) {
        self.sizes.clear();
        self.total = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(key: &'static str, revision: i64, value: Option<&'static str>) -> mvccpb::Event {
        let kv = mvccpb::KeyValue {
            key: key.into(),
            mod_revision: revision,
            value: value.unwrap_or_default().into(),
            ..mvccpb::KeyValue::default()
        };
        let kind = if value.is_some() { EventType::Put } else { EventType::Delete };
        mvccpb::Event { r#type: kind.into(), kv: Some(kv), prev_kv: None }
    }

    #[test]
    fn revisions_stay_whole_and_in_order() {
        let names = PrefixMap::new("/r", "/r");
        let mut view = View { revision: 3, compact_revision: 3, ..View::default() };
        let events = vec![
            event("/r/old", 3, Some("seen")),
            event("/r/a", 4, Some("1")),
            event("/r/b", 4, Some("1")),
            event("/other", 5, Some("1")),
            event("/r/a", 6, Some("2")),
            event("/r/b", 7, None),
            event("/r/gone", 8, None),
        ];
        let batches = apply(&mut view, &names, events);
        let seen: Vec<_> = batches.iter().map(|batch| (batch.revision, batch.events.len())).collect();
        assert_eq!(seen, [(4, 2), (6, 1), (7, 1)]);
        assert_eq!((view.revision, view.compact_revision, view.keys.len()), (8, 3, 1));
        // The history is in memory.
        let read = |revision| {
            let all = crate::txn::Range::prefix("/r/").revision(revision);
            let none = |_, _: &Bytes| panic!("there is no log");
            let found = crate::mvcc::range::range(&view, &all, &none).unwrap();
            found.kvs.iter().map(|kv| format!("{:?}{:?}", kv.key, kv.value)).collect::<String>()
        };
        assert_eq!(read(5), r#"b"/r/a"b"1"b"/r/b"b"1""#);
        assert_eq!(read(7), r#"b"/r/a"b"2""#);
    }

    #[test]
    fn the_past_is_limited() {
        let batch = |revision| {
            let kv = Arc::new(KeyValue { value: vec![0; 1000].into(), ..KeyValue::default() });
            let events = vec![Event { kind: EventKind::Put, kv: Arc::clone(&kv), prev: Some(kv) }];
            Arc::new(Batch { revision, events })
        };
        let mut past = HistoryBudget::new(10_000);
        for revision in 1..100 {
            if let Some(oldest) = past.note(&[batch(revision)]) {
                assert!(oldest < revision);
                past.forget_before(oldest);
                assert!(past.total <= 7_500);
            }
            assert!(past.total <= 10_000);
        }
        past.forget_before(99);
        assert_eq!(past.total, 0);
    }
}
