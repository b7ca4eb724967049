//! What a controller has asked for and not yet seen: until it has, its informers' stores are behind its own
//! acts, and counting in them would act twice.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use client::{Key, Object, Receipt, Store, WorkQueue, key_of};
use tokio::time::Instant;

use crate::observed::Pod;

/// After this time an expectation no longer holds things up: what was expected got lost, unless the informer is that late.
const EXPIRES: Duration = Duration::from_secs(5 * 60);
/// How often it is looked whether it still is.
const AGAIN: Duration = Duration::from_secs(10);

/// Expectations by the key of the object that is synced.
pub(crate) struct Expectations {
    pods: Store<Pod>,
    by_key: Mutex<BTreeMap<Key, Expected>>,
}

struct Expected {
    creations: usize,
    deletions: BTreeSet<Key>,
    since: Instant,
    last_created: Option<Receipt>,
}

impl Expected {
    fn is_open(&self) -> bool {
        self.creations > 0 || !self.deletions.is_empty()
    }
}

impl Expectations {
    pub(crate) fn of(pods: &Store<Pod>) -> Expectations {
        Expectations { pods: pods.clone(), by_key: Mutex::default() }
    }

    /// Creations are about to be asked for.
    pub(crate) fn expect_creations(&self, key: &Key, creations: usize) {
        self.set(key, creations, BTreeSet::new());
    }

    /// Creations, and the deletions of pods that were chosen from the store, are about to be asked for.
    pub(crate) fn expect(&self, key: &Key, creations: usize, chosen: &[Arc<Pod>]) {
        let chosen = chosen.iter().map(|pod| key_of(&**pod));
        self.set(key, creations, chosen.clone().collect());
        // Another's deletion may have shown since they were chosen, and then no event is to come.
        for pod in chosen {
            if self.pods.get_key(&pod).is_none_or(|now| now.metadata.deletion_timestamp.is_some()) {
                self.deletion_seen(key, &pod);
            }
        }
    }

    fn set(&self, key: &Key, creations: usize, deletions: BTreeSet<Key>) {
        let expected = Expected { creations, deletions, since: Instant::now(), last_created: None };
        self.lock().insert(key.clone(), expected);
    }

    /// The server has answered a creation.
    pub(crate) fn created(&self, key: &Key, pod: &impl Object) {
        if let Some(expected) = self.lock().get_mut(key) {
            expected.last_created = expected.last_created.max(Some(Receipt::of(pod)));
        }
    }

    /// One was created, or will not be.
    pub(crate) fn creation_seen(&self, key: &Key) {
        if let Some(expected) = self.lock().get_mut(key) {
            expected.creations = expected.creations.saturating_sub(1);
        }
    }

    /// One was deleted, or will not be.
    pub(crate) fn deletion_seen(&self, key: &Key, deleted: &Key) {
        if let Some(expected) = self.lock().get_mut(key) {
            expected.deletions.remove(deleted);
        }
    }

    /// It is gone; answers whoever wanted that.
    pub(crate) fn gone(&self, deleted: &Key) -> Vec<Key> {
        let wanted =
            |(key, expected): (&Key, &mut Expected)| expected.deletions.remove(deleted).then(|| key.clone());
        self.lock().iter_mut().filter_map(wanted).collect()
    }

    /// The object is gone.
    pub(crate) fn forget(&self, key: &Key) {
        self.lock().remove(key);
    }

    /// Everything that was asked for has been seen, or has been waited for too long.
    pub(crate) fn satisfied(&self, key: &Key) -> bool {
        let mut all = self.lock();
        let Some(open) = all.get(key).filter(|expected| expected.is_open()) else { return true };
        let is_lost =
            open.since.elapsed() >= EXPIRES && open.last_created.is_none_or(|write| self.pods.is_past(write));
        // Only here, so that reminders go on until a sync has known it.
        is_lost && all.remove(key).is_some()
    }

    /// For the end of a sync: brings the key back when what is still expected expires. Of a pod that comes and goes while
    /// the informer's connection is broken no event ever tells.
    pub(crate) fn remind(&self, key: Key, queue: &WorkQueue<Key>) {
        let since = self.lock().get(&key).filter(|expected| expected.is_open()).map(|open| open.since);
        if let Some(since) = since {
            queue.add_after(key, EXPIRES.saturating_sub(since.elapsed()).max(AGAIN));
        }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Key, Expected>> {
        self.by_key.lock().unwrap_or_else(|poisoned| poisoned.into_inner())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deletion_that_has_shown_is_not_waited_for() {
        let (key, pods) = (Key::new("n", "rs"), Store::new());
        let expectations = Expectations::of(&pods);
        let pod = |deleted: Option<&str>| -> Arc<Pod> {
            let pod = tree::json!({"metadata": {"name": "p", "deletionTimestamp": deleted}});
            Arc::new(api::Read::read(&pod.to_string()).unwrap())
        };
        for deleted in [None, Some("2027-01-01T00:00:00Z")] {
            pods.put(pod(deleted));
            expectations.expect(&key, 0, &[pod(None)]);
            assert_eq!(expectations.satisfied(&key), deleted.is_some());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn satisfied_when_seen_or_expired() {
        let expectations = Expectations::of(&Store::new());
        let (key, pod) = (Key::new("n", "rs"), Key::new("n", "p"));
        assert!(expectations.satisfied(&key));
        expectations.expect_creations(&key, 2);
        expectations.creation_seen(&key);
        assert!(!expectations.satisfied(&key));
        expectations.creation_seen(&key);
        assert!(expectations.satisfied(&key));
        expectations.set(&key, 0, BTreeSet::from([pod.clone()]));
        expectations.creation_seen(&key);
        assert!(!expectations.satisfied(&key));
        expectations.deletion_seen(&key, &pod);
        expectations.deletion_seen(&key, &pod);
        assert!(expectations.satisfied(&key));
        expectations.set(&key, 0, BTreeSet::from([pod.clone()]));
        assert_eq!(expectations.gone(&pod), std::slice::from_ref(&key));
        assert_eq!(expectations.gone(&pod), []);
        assert!(expectations.satisfied(&key));
        expectations.expect_creations(&key, 1);
        let queue = WorkQueue::new();
        expectations.remind(key.clone(), &queue);
        assert_eq!(tokio::time::timeout(2 * EXPIRES, queue.get()).await, Ok(Some(key.clone())));
        // It has expired while a sync ran.
        queue.done(&key);
        expectations.remind(key.clone(), &queue);
        assert!(tokio::time::timeout(2 * AGAIN, queue.get()).await.is_ok());
        assert!(expectations.satisfied(&key));
    }
}
