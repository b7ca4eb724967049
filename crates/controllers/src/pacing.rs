//! Spaces out the syncs of an object whose dependents keep changing (docs/decisions/0051-pacing.md).
//!
//! A sync reads all of an object's pods, so one sync for each pod event is quadratic, and writes a status or
//! endpoints each time. Here each sync starts a pause, and the events within it share the next sync. An event
//! after a quiet time, and a change of the object's spec, wait for nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use client::{Event, Key, Kind, WorkQueue, key_of};
use tokio::time::Instant;

/// The pause for each object that a sync reads. It bounds the share of a CPU that one item can take.
const PAUSE_PER_OBJECT: Duration = Duration::from_micros(100);
/// The pause for each other item that is pausing. It adds up only above a hundred syncs a second.
const PAUSE_PER_BUSY_ITEM: Duration = Duration::from_millis(10);
const MAX_BUSY_PAUSE: Duration = Duration::from_millis(250);
/// A shorter wait is below the timers' resolution.
const MIN_WAIT: Duration = Duration::from_millis(1);
/// An object that is listed from the API server counts as this many cached ones.
pub(crate) const LISTED_OBJECT_WEIGHT: usize = 10;

/// Adds items to a queue, but not before their pauses end. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Pacer<T> {
    queue: WorkQueue<T>,
    pauses: Arc<Mutex<Pauses<T>>>,
}

struct Pauses<T> {
    ends: BTreeMap<T, Instant>,
    by_end: BTreeSet<(Instant, T)>,
}

impl<T: Ord + Clone> Pacer<T> {
    pub(crate) fn new(queue: &WorkQueue<T>) -> Pacer<T> {
        let pauses = Pauses { ends: BTreeMap::new(), by_end: BTreeSet::new() };
        Pacer { queue: queue.clone(), pauses: Arc::new(Mutex::new(pauses)) }
    }

    /// Starts or extends an item's pause. Call it before the sync's writes, whose events belong in the pause.
    pub(crate) fn pause(&self, item: &T, objects_read: usize) {
        let (mut pauses, now) = (self.pauses(), Instant::now());
        let earlier_end = pauses.ends.remove(item);
        if let Some(end) = earlier_end {
            pauses.by_end.remove(&(end, item.clone()));
        }
        while pauses.by_end.first().is_some_and(|(end, _)| *end <= now)
            && let Some((_, ended)) = pauses.by_end.pop_first()
        {
            pauses.ends.remove(&ended);
        }
        let times = |each: Duration, number: usize| each * u32::try_from(number).unwrap_or(u32::MAX);
        let busy = times(PAUSE_PER_BUSY_ITEM, pauses.ends.len()).min(MAX_BUSY_PAUSE);
        let end = (now + busy + times(PAUSE_PER_OBJECT, objects_read)).max(earlier_end.unwrap_or(now));
        pauses.ends.insert(item.clone(), end);
        pauses.by_end.insert((end, item.clone()));
    }

    /// Queues an item when its pause ends.
    pub(crate) fn add(&self, item: T) {
        self.add_after(item, Duration::ZERO);
    }

    /// Queues an item when both its pause and `delay` have ended.
    pub(crate) fn add_after(&self, item: T, delay: Duration) {
        let left = self.pauses().ends.get(&item).map(|end| end.saturating_duration_since(Instant::now()));
        self.queue.add_after(item, delay.max(left.filter(|left| *left >= MIN_WAIT).unwrap_or_default()));
    }

    fn pauses(&self) -> MutexGuard<'_, Pauses<T>> {
        self.pauses.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Pacer<Key> {
    /// Queues an object after its own event: at once, unless its spec is unchanged.
    pub(crate) fn add_changed<K: Kind>(&self, event: &Event<K>) {
        let key = key_of(&**event.object());
        match event {
            Event::Updated { old, new } if old.metadata().generation == new.metadata().generation => {
                self.add(key)
            }
            _ => self.queue.add(key),
        }
    }
}

/// How many pods one sync may create or delete. It grows with the objects that the sync reads, so that the
/// reads for each pod do not.
pub(crate) fn burst(least: usize, objects_read: usize) -> usize {
    least.max(objects_read / 10)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The milliseconds until an item that is added now reaches a worker.
    async fn wait_of(pacer: &Pacer<u32>, item: u32) -> u128 {
        let added = Instant::now();
        pacer.add(item);
        assert_eq!(pacer.queue.get().await, Some(item));
        pacer.queue.done(&item);
        added.elapsed().as_millis()
    }

    #[tokio::test(start_paused = true)]
    async fn the_pause_follows_the_size_and_only_a_sync_starts_one() {
        let pacer = Pacer::new(&WorkQueue::new());
        for (objects, expect) in [(5, 0), (100, 10), (10_000, 1000)] {
            pacer.pause(&0, objects);
            assert_eq!(wait_of(&pacer, 1).await, 0);
            assert_eq!(wait_of(&pacer, 0).await, expect);
            assert_eq!(wait_of(&pacer, 0).await, 0);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_busy_controller_pauses_longer_until_it_is_quiet() {
        let pacer = Pacer::new(&WorkQueue::new());
        (0..1000).for_each(|item| pacer.pause(&item, 10));
        assert_eq!(wait_of(&pacer, 999).await, 251);
        pacer.pause(&999, 5);
        assert_eq!(wait_of(&pacer, 999).await, 0);
        assert_eq!((pacer.queue.len(), pacer.pauses().by_end.len()), (0, 1));
    }
}
