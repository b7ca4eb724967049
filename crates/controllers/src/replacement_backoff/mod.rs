//! Slows down the replacement of pods that keep failing.
//!
//! A pod that its kubelet rejects, or that is at once evicted or deleted, causes no error: every request
//! succeeds, and the controller would replace it as fast as the CPU allows. Upstream is held back only by
//! its client's rate limit, which also slows healthy rollouts. Here an owner without failures is never slowed,
//! and a change of its spec ends the back-off.
//!
//! Failures are counted per slot, so that one bad node or ordinal delays no other: a DaemonSet's slots are its
//! nodes, a StatefulSet's its pod names, and a ReplicaSet has one. A restart forgets them.

mod pace;

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use apimachinery::clock::Clock;
use client::{Event, EventType, Key, Kind, Recorder, Store, WorkQueue, key_of};
use jiff::{SignedDuration, Timestamp};
use tokio::time::Instant;

use crate::cached_pod::Pod;
use crate::context::{Context, uid};
use crate::{owners, pods};
use pace::{Failure, MEMORY, Pace};

/// A pod that has started and reaches this age has not failed, however it ends.
const MIN_LIFETIME: SignedDuration = SignedDuration::from_secs(10);

/// The back-off of one controller.
pub(crate) struct ReplacementBackoff {
    clock: Arc<dyn Clock>,
    recorder: Recorder,
    queue: WorkQueue<Key>,
    slots: Mutex<Slots>,
}

/// The owner's UID and generation, and the slot's name.
type SlotKey = (String, Option<i64>, String);

/// Only slots with recent failures have an entry.
struct Slots {
    paces: HashMap<SlotKey, Pace>,
    next_sweep: Instant,
}

impl ReplacementBackoff {
    /// An owner that has to wait is added to `queue` when its wait ends.
    pub(crate) fn new(context: &Context, recorder: &Recorder, queue: &WorkQueue<Key>) -> ReplacementBackoff {
        ReplacementBackoff {
            clock: context.clock.clone(),
            recorder: recorder.clone(),
            queue: queue.clone(),
            slots: Mutex::new(Slots { paces: HashMap::new(), next_sweep: Instant::now() }),
        }
    }

    /// Records an event of a pod in `slot`. Call it before the pod's owner is queued.
    pub(crate) fn see<K: Kind>(&self, event: &Event<Pod>, owners: &Store<K>, slot: &str) {
        let (pod, failure) = (event.object(), failure(event, || self.clock.now()));
        if failure.is_none() && !matches!(event, Event::Added(_)) {
            return;
        }
        let Some(owner) = owners::owner_of(&pod.metadata, owners) else { return };
        let (key, now) = (slot_key(&*owner, slot), Instant::now());
        let mut slots = self.slots(&key, now);
        let Some(failure) = failure else {
            if let Some(pace) = slots.paces.get_mut(&key) {
                pace.pod_added(uid(&**pod));
            }
            return;
        };
        let pace = slots.paces.entry(key).or_insert_with(|| Pace::new(now));
        if let Some(delay) = pace.pod_failed(uid(&**pod), failure, now) {
            let message = format!(
                "Pods keep failing or being deleted right after they are created; waiting {}s before creating \
                 another",
                delay.as_secs()
            );
            self.recorder.event(&*owner, EventType::Warning, "ReplacementBackOff", message);
        }
    }

    /// How many of `requested` pods may be created in `slot` now.
    pub(crate) fn admit<K: Kind>(&self, owner: &K, slot: &str, requested: usize) -> usize {
        let (key, now) = (slot_key(owner, slot), Instant::now());
        let paced = self.slots(&key, now).paces.get_mut(&key).map(|pace| pace.admit(requested, now));
        let Some((admitted, wait)) = paced.filter(|(admitted, _)| *admitted < requested) else {
            return requested;
        };
        self.queue.add_after(key_of(owner), wait);
        admitted
    }

    /// Locks the slots. The one with this key has been removed if it has expired.
    fn slots(&self, key: &SlotKey, now: Instant) -> MutexGuard<'_, Slots> {
        let mut slots = self.slots.lock().unwrap_or_else(PoisonError::into_inner);
        if now >= slots.next_sweep {
            slots.next_sweep = now + MEMORY;
            slots.paces.retain(|_, pace| !pace.has_expired(now));
        } else if slots.paces.get(key).is_some_and(|pace| pace.has_expired(now)) {
            slots.paces.remove(key);
        }
        slots
    }
}

fn slot_key<K: Kind>(owner: &K, slot: &str) -> SlotKey {
    (uid(owner).to_owned(), owner.metadata().generation, slot.to_owned())
}

/// Whether a pod stops being a replica with this event, and too early.
fn failure(event: &Event<Pod>, now: impl Fn() -> Timestamp) -> Option<Failure> {
    let (before, after) = match event {
        Event::Updated { old, new } if pods::is_active(old) && !pods::is_active(new) => (old, new),
        // This may be the first event with a deletion timestamp. If not, the pod still raises the level only once.
        Event::Deleted(pod) if !pods::is_terminal(pod) => (pod, pod),
        _ => return None,
    };
    let has_started = !matches!(pods::phase(before), "" | "Pending");
    if !has_started && after.metadata.deletion_timestamp.is_none() && pods::is_terminal(after) {
        return Some(Failure::Rejected);
    }
    let created = after.metadata.creation_timestamp.as_ref();
    let is_young = || created.is_some_and(|created| now().duration_since(created.0) < MIN_LIFETIME);
    (!has_started || is_young()).then_some(Failure::ShortLived)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn which_ends_are_failures() {
        let pod = |state: &str| -> Arc<Pod> {
            let deleted = state.ends_with('!').then_some("1970-01-01T00:00:00Z");
            let pod = tree::json!({"status": {"phase": state.trim_end_matches('!')},
                "metadata": {"creationTimestamp": "1970-01-01T00:00:00Z", "deletionTimestamp": deleted}});
            Arc::new(api::Read::read(&pod.to_string()).unwrap())
        };
        // `!` marks a pod that is being deleted.
        for (before, after, age, expected) in [
            ("Pending", "Running", 1, None),
            ("Pending", "Failed", 100, Some(Failure::Rejected)),
            ("Pending", "Pending!", 100, Some(Failure::ShortLived)),
            ("Pending", "gone", 100, Some(Failure::ShortLived)),
            ("Pending!", "gone", 100, Some(Failure::ShortLived)),
            ("Running", "Failed", 9, Some(Failure::ShortLived)),
            ("Running", "Running!", 9, Some(Failure::ShortLived)),
            ("Running", "Failed", 10, None),
            ("Running", "gone", 10, None),
            ("Pending!", "Failed!", 1, None),
            ("Failed", "gone", 1, None),
        ] {
            let event = match after {
                "gone" => Event::Deleted(pod(before)),
                _ => Event::Updated { old: pod(before), new: pod(after) },
            };
            let found = failure(&event, || Timestamp::from_second(age).unwrap());
            assert_eq!(found, expected, "{before} {after} {age}");
        }
    }
}
