//! Pod creations and deletions that a controller has requested but not yet observed (upstream's
//! `ControllerExpectations`).
//!
//! Until they are observed, the informer's store lags behind the controller's own actions, and acting on it
//! would repeat them. A watch can be arbitrarily late, so a timer alone never ends the wait for a creation:
//! the store must also be past the write's [`Receipt`]. A deletion has no receipt, and is expected for five
//! minutes.

use std::collections::{BTreeSet, HashMap};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use client::{Key, Object, Receipt, Store, WorkQueue, key_of};
use ordered::CollectOrdered;
use tokio::time::Instant;

use crate::cached_pod::Pod;

/// After this time an expectation expires and its event is assumed lost, unless the informer is known to lag.
const EXPECTATION_TIMEOUT: Duration = Duration::from_secs(5 * 60);
/// How often to check whether the informer still lags.
const RECHECK_PERIOD: Duration = Duration::from_secs(10);

/// Expectations by the key of the object that is synced.
pub(crate) struct Expectations {
    pods: Store<Pod>,
    records: Mutex<Records>,
}

#[derive(Default)]
struct Records {
    by_key: HashMap<Key, ExpectationRecord>,
    /// Each expected deletion as pod and key, to find the keys of a pod that names no owner.
    by_pod: BTreeSet<(Key, Key)>,
}

impl Records {
    fn remove(&mut self, key: &Key) {
        for pod in self.by_key.remove(key).into_iter().flat_map(|record| record.deletions) {
            self.by_pod.remove(&(pod, key.clone()));
        }
    }

    fn deletion_seen(&mut self, key: &Key, pod: &Key) {
        if self.by_key.get_mut(key).is_some_and(|record| record.deletions.remove(pod)) {
            self.by_pod.remove(&(pod.clone(), key.clone()));
        }
    }
}

struct ExpectationRecord {
    creations: usize,
    deletions: BTreeSet<Key>,
    since: Instant,
    last_created: Option<Receipt>,
}

impl ExpectationRecord {
    fn is_open(&self) -> bool {
        self.creations > 0 || !self.deletions.is_empty()
    }
}

impl Expectations {
    pub(crate) fn of(pods: &Store<Pod>) -> Expectations {
        Expectations { pods: pods.clone(), records: Mutex::default() }
    }

    /// Records creations that are about to be requested.
    pub(crate) fn expect_creations(&self, key: &Key, creations: usize) {
        self.set(key, creations, BTreeSet::new());
    }

    /// Records creations, and deletions of pods chosen from the store, that are about to be requested.
    pub(crate) fn expect(&self, key: &Key, creations: usize, chosen: &[Arc<Pod>]) {
        let chosen = chosen.iter().map(|pod| key_of(&**pod));
        self.set(key, creations, chosen.clone().collect_set());
        // Another client's deletion may have been observed since the pods were chosen. No further event would
        // come then.
        for pod in chosen {
            if self.pods.get_key(&pod).is_none_or(|now| now.metadata.deletion_timestamp.is_some()) {
                self.deletion_seen(key, &pod);
            }
        }
    }

    fn set(&self, key: &Key, creations: usize, deletions: BTreeSet<Key>) {
        let mut all = self.lock();
        all.remove(key);
        all.by_pod.extend(deletions.iter().map(|pod| (pod.clone(), key.clone())));
        let expected = ExpectationRecord { creations, deletions, since: Instant::now(), last_created: None };
        all.by_key.insert(key.clone(), expected);
    }

    /// Records the response to a successful creation.
    pub(crate) fn created(&self, key: &Key, pod: &impl Object) {
        if let Some(expected) = self.lock().by_key.get_mut(key) {
            expected.last_created = expected.last_created.max(Some(Receipt::of(pod)));
        }
    }

    /// Records that a creation was observed, or failed.
    pub(crate) fn creation_seen(&self, key: &Key) {
        if let Some(expected) = self.lock().by_key.get_mut(key) {
            expected.creations = expected.creations.saturating_sub(1);
        }
    }

    /// Records that a deletion was observed, or failed.
    pub(crate) fn deletion_seen(&self, key: &Key, deleted: &Key) {
        self.lock().deletion_seen(key, deleted);
    }

    /// Records that a pod is gone. Returns the keys that expected its deletion.
    pub(crate) fn gone(&self, deleted: &Key) -> Vec<Key> {
        let mut all = self.lock();
        let expecting =
            all.by_pod.range((deleted.clone(), Key::default())..).take_while(|(pod, _)| pod == deleted);
        let keys: Vec<Key> = expecting.map(|(_, key)| key.clone()).collect();
        keys.iter().for_each(|key| all.deletion_seen(key, deleted));
        keys
    }

    /// Drops the expectations of a deleted object.
    pub(crate) fn forget(&self, key: &Key) {
        self.lock().remove(key);
    }

    /// Whether all expectations have been observed or have expired.
    pub(crate) fn satisfied(&self, key: &Key) -> bool {
        let mut all = self.lock();
        let Some(open) = all.by_key.get(key).filter(|expected| expected.is_open()) else { return true };
        let is_lost = open.since.elapsed() >= EXPECTATION_TIMEOUT
            && open.last_created.is_none_or(|write| self.pods.is_past(write));
        // Expire entries only here, so that `remind` keeps requeueing until a sync has seen the expiry.
        if is_lost {
            all.remove(key);
        }
        is_lost
    }

    /// Requeues the key for when its open expectations expire. Call it at the end of a sync. A pod that is
    /// created and deleted while the informer is disconnected produces no event.
    pub(crate) fn remind(&self, key: Key, queue: &WorkQueue<Key>) {
        let since = self.lock().by_key.get(&key).filter(|expected| expected.is_open()).map(|open| open.since);
        if let Some(since) = since {
            queue.add_after(key, EXPECTATION_TIMEOUT.saturating_sub(since.elapsed()).max(RECHECK_PERIOD));
        }
    }

    fn lock(&self) -> MutexGuard<'_, Records> {
        self.records.lock().unwrap_or_else(|poisoned| poisoned.into_inner())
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
        assert_eq!(tokio::time::timeout(2 * EXPECTATION_TIMEOUT, queue.get()).await, Ok(Some(key.clone())));
        // It has expired while a sync ran.
        queue.done(&key);
        expectations.remind(key.clone(), &queue);
        assert!(tokio::time::timeout(2 * RECHECK_PERIOD, queue.get()).await.is_ok());
        assert!(expectations.satisfied(&key));
    }

    #[test]
    fn no_deletion_stays_indexed_after_its_expectation() {
        let expectations = Expectations::of(&Store::new());
        let [one, other, pod, next] = ["one", "other", "p", "q"].map(|name| Key::new("n", name));
        expectations.set(&one, 0, BTreeSet::from([pod.clone()]));
        expectations.set(&other, 0, BTreeSet::from([pod.clone(), next.clone()]));
        expectations.set(&one, 0, BTreeSet::from([next]));
        assert_eq!(expectations.gone(&pod), std::slice::from_ref(&other));
        [one, other].iter().for_each(|key| expectations.forget(key));
        assert!(expectations.lock().by_pod.is_empty());
    }
}
