//! In-memory state of each Job between syncs. Losing it in a restart costs at most a delay.

use std::collections::{BTreeSet, HashMap};
use std::sync::{Mutex, MutexGuard};

use client::Key;

use super::backoff::Failures;

#[derive(Clone, Debug, Default)]
pub(crate) struct JobState {
    /// The UIDs of counted pods whose finalizer removal has not been observed yet.
    pub(crate) released: BTreeSet<String>,
    pub(crate) failures: Failures,
}

/// The state of all Jobs.
#[derive(Default)]
pub(crate) struct JobStates(Mutex<HashMap<Key, JobState>>);

impl JobStates {
    pub(crate) fn of(&self, key: &Key) -> JobState {
        self.lock().get(key).cloned().unwrap_or_default()
    }

    /// Records finalizer removals that are about to be requested.
    pub(crate) fn releasing(&self, key: &Key, uids: impl IntoIterator<Item = String>) {
        self.lock().entry(key.clone()).or_default().released.extend(uids);
    }

    /// Records that a finalizer removal was observed, or failed.
    pub(crate) fn release_seen(&self, key: &Key, uid: &str) {
        if let Some(note) = self.lock().get_mut(key) {
            note.released.remove(uid);
        }
    }

    pub(crate) fn failed(&self, key: &Key, failures: Failures) {
        self.lock().entry(key.clone()).or_default().failures = failures;
    }

    pub(crate) fn forget(&self, key: &Key) {
        self.lock().remove(key);
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<Key, JobState>> {
        self.0.lock().unwrap_or_else(|poisoned| poisoned.into_inner())
    }
}
