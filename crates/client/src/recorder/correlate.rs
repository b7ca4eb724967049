//! client-go's event correlator: decides which events are created, which increment an earlier event's count,
//! and which are dropped.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher as _};

use api::core::v1::Event;
use api::meta::v1::Time;
use jiff::Timestamp;

/// The capacity of each LRU cache.
const CACHE_CAPACITY: usize = 4096;
/// The number of distinct messages for one reason at which events are combined into one.
const AGGREGATE_THRESHOLD: usize = 10;
/// Similar events further apart than this are not combined.
const SIMILAR_SECONDS: i64 = 600;
/// The token bucket per source and object: its size, and the seconds to refill one token.
const BURST: f64 = 25.0;
const REFILL_SECONDS: f64 = 300.0;

/// The event to write.
#[derive(Debug)]
pub(super) struct Outcome {
    pub(super) event: Event,
    /// Patch the existing event of that name instead of creating one.
    pub(super) again: bool,
}

#[derive(Default)]
pub(super) struct Correlator {
    spam: LruCache<Bucket>,
    similar: LruCache<SimilarEvents>,
    written: LruCache<EventRecord>,
}

struct Bucket {
    tokens: f64,
    at: Timestamp,
}

struct SimilarEvents {
    /// The most recent distinct messages, oldest first.
    messages: Vec<Id>,
    at: Timestamp,
}

struct EventRecord {
    name: Box<str>,
    count: i32,
    first: Option<Time>,
}

impl Correlator {
    /// Correlates events that were queued together. Those that count in one Event object become one write, of
    /// the object's last state.
    pub(super) fn see_all(&mut self, events: impl Iterator<Item = Event>, now: Timestamp) -> Vec<Outcome> {
        let (mut writes, mut places) = (Vec::<Outcome>::new(), BTreeMap::new());
        for outcome in events.filter_map(|event| self.see(event, now)) {
            let place = *places.entry(id(&outcome.event.metadata.name)).or_insert(writes.len());
            match writes.get_mut(place) {
                Some(earlier) => earlier.event = outcome.event,
                None => writes.push(outcome),
            }
        }
        writes
    }

    /// Correlates an event. `None` means that it is dropped.
    fn see(&mut self, event: Event, now: Timestamp) -> Option<Outcome> {
        let about = id(about(&event));
        let reason = id((about, &event.reason));
        let (mut event, key) = self.aggregate(event, reason, now);
        let before = self.written.get(key);
        let again = before.is_some();
        if let Some(before) = before {
            event.metadata.name = Some(before.name.as_ref().into());
            event.count = Some(before.count + 1);
            event.first_timestamp = before.first.clone();
        }
        let written = EventRecord {
            name: event.metadata.name.as_deref().unwrap_or_default().into(),
            count: event.count.unwrap_or(1),
            first: event.first_timestamp.clone(),
        };
        self.written.put(key, written);
        self.allowed(about, now).then_some(Outcome { event, again })
    }

    /// The event to write, and the key under which it is counted.
    fn aggregate(&mut self, event: Event, reason: Id, now: Timestamp) -> (Event, Id) {
        let message = id(&event.message);
        let similar = self.similar.get_or(reason, || SimilarEvents { messages: Vec::new(), at: now });
        if now.as_second() - similar.at.as_second() > SIMILAR_SECONDS {
            similar.messages.clear();
        }
        similar.at = now;
        if !similar.messages.contains(&message) {
            similar.messages.push(message);
        }
        if similar.messages.len() < AGGREGATE_THRESHOLD {
            return (event, id((reason, message)));
        }
        similar.messages.remove(0);
        let message = event.message.as_deref().unwrap_or_default();
        let combined = Some(format!("(combined from similar events): {message}"));
        (Event { message: combined, ..event }, reason)
    }

    fn allowed(&mut self, about: Id, now: Timestamp) -> bool {
        let bucket = self.spam.get_or(about, || Bucket { tokens: BURST, at: now });
        let passed = (now.as_millisecond() - bucket.at.as_millisecond()).max(0) as f64 / 1000.0;
        bucket.tokens = (bucket.tokens + passed / REFILL_SECONDS).min(BURST);
        bucket.at = now;
        let allowed = bucket.tokens >= 1.0;
        if allowed {
            bucket.tokens -= 1.0;
        }
        allowed
    }
}

/// A hash that replaces a string: the strings of thousands of events would take megabytes.
type Id = u64;

fn id(of: impl Hash) -> Id {
    let mut hasher = DefaultHasher::new();
    of.hash(&mut hasher);
    hasher.finish()
}

fn about(event: &Event) -> impl Hash {
    let object = &event.involved_object;
    let source = event.source.as_ref();
    [
        source.and_then(|s| s.component.as_deref()),
        source.and_then(|s| s.host.as_deref()),
        object.kind.as_deref(),
        object.namespace.as_deref(),
        object.name.as_deref(),
        object.field_path.as_deref(),
        object.uid.as_deref(),
        object.api_version.as_deref(),
        event.type_.as_deref(),
    ]
}

/// An LRU cache.
struct LruCache<V> {
    entries: BTreeMap<Id, (u64, V)>,
    order: BTreeMap<u64, Id>,
    turn: u64,
}

impl<V> Default for LruCache<V> {
    fn default() -> Self {
        LruCache { entries: BTreeMap::new(), order: BTreeMap::new(), turn: 0 }
    }
}

impl<V> LruCache<V> {
    fn touch(&mut self, key: Id) {
        self.turn += 1;
        if let Some((turn, _)) = self.entries.get_mut(&key) {
            self.order.remove(turn);
            *turn = self.turn;
            self.order.insert(self.turn, key);
        }
    }

    fn get(&mut self, key: Id) -> Option<&V> {
        self.touch(key);
        self.entries.get(&key).map(|(_, value)| value)
    }

    fn put(&mut self, key: Id, value: V) {
        self.turn += 1;
        if let Some((before, _)) = self.entries.insert(key, (self.turn, value)) {
            self.order.remove(&before);
        }
        self.order.insert(self.turn, key);
        while self.entries.len() > CACHE_CAPACITY
            && let Some((_, oldest)) = self.order.pop_first()
        {
            self.entries.remove(&oldest);
        }
    }

    fn get_or(&mut self, key: Id, make: impl Fn() -> V) -> &mut V {
        if self.entries.contains_key(&key) {
            self.touch(key);
        } else {
            self.put(key, make());
        }
        let turn = self.turn;
        &mut self.entries.entry(key).or_insert_with(|| (turn, make())).1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    fn event(name: &str, reason: &str, message: &str) -> Event {
        let mut event =
            Event { reason: Some(reason.into()), message: Some(message.into()), ..Event::default() };
        event.metadata.name = Some(name.into());
        event.count = Some(1);
        event
    }

    #[test]
    fn the_same_again_is_counted() {
        let mut correlator = Correlator::default();
        let first = correlator.see(event("a", "R", "m"), at(0)).unwrap();
        assert_eq!((first.event.count, first.again), (Some(1), false));
        let second = correlator.see(event("b", "R", "m"), at(1)).unwrap();
        assert_eq!((second.event.count, second.again), (Some(2), true));
        assert_eq!(second.event.metadata.name.as_deref(), Some("a"));
    }

    #[test]
    fn similar_ones_are_combined() {
        let mut correlator = Correlator::default();
        for i in 0..9 {
            let one = correlator.see(event(&format!("e{i}"), "R", &format!("m{i}")), at(i)).unwrap();
            assert!(!one.again);
        }
        let tenth = correlator.see(event("x", "R", "m9"), at(9)).unwrap();
        assert_eq!(tenth.event.message.as_deref(), Some("(combined from similar events): m9"));
        let next = correlator.see(event("y", "R", "m10"), at(10)).unwrap();
        assert_eq!((next.again, next.event.count), (true, Some(2)));
        let later = correlator.see(event("z", "R", "m11"), at(2000)).unwrap();
        assert_eq!(later.event.message.as_deref(), Some("m11"));
    }

    #[test]
    fn events_that_are_queued_together_are_written_once_in_their_last_state() {
        let mut correlator = Correlator::default();
        let mut see = |numbers: std::ops::Range<i32>| {
            let events = numbers.map(|i| event(&format!("e{i}"), "R", &format!("m{i}")));
            let write =
                |Outcome { event, again }| (event.metadata.name.unwrap(), event.count.unwrap(), again);
            correlator.see_all(events, at(0)).into_iter().map(write).collect::<Vec<_>>()
        };
        let first = see(0..15);
        assert_eq!((first.len(), &first[9]), (10, &("e9".into(), 6, false)));
        assert_eq!(see(15..20), [("e9".into(), 11, true)]);
    }

    #[test]
    fn spam_is_dropped() {
        let mut correlator = Correlator::default();
        let seen =
            (0..40).filter(|i| correlator.see(event("a", "R", &i.to_string()), at(0)).is_some()).count();
        assert_eq!(seen, 25);
        assert!(correlator.see(event("a", "R", "x"), at(299)).is_none());
        assert!(correlator.see(event("a", "R", "x"), at(301)).is_some());
    }

    #[test]
    fn memory_is_bounded() {
        let mut memory = LruCache::default();
        for i in 0..CACHE_CAPACITY as Id + 10 {
            memory.put(i, i);
            memory.get(0);
        }
        assert_eq!(memory.entries.len(), CACHE_CAPACITY);
        assert!(memory.get(0).is_some());
        assert!(memory.get(1).is_none());
    }
}
