//! Deduplicates versions that were read back from the log and are still in use. A second reader gets the same
//! `Arc`, with its derived data, so a hundred slow readers of an old revision hold one copy.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hasher as _};
use std::sync::{Arc, Weak};

use crate::kv::KeyValue;
use crate::sync::Mutex;

/// The minimum number of versions recorded between two sweeps.
const MIN_SWEEP_INTERVAL: usize = 1024;

#[derive(Default)]
pub(crate) struct SharedVersions(Mutex<State>);

#[derive(Default)]
struct State {
    /// Keyed by revision and key hash, because one revision can delete any number of keys.
    versions: BTreeMap<(i64, u64), Weak<KeyValue>>,
    /// The number of versions to record before the next sweep: as many as the last sweep left, which
    /// amortizes its cost.
    until_sweep: usize,
}

impl SharedVersions {
    /// Returns an equal version that is still in use, or else `read`.
    pub(crate) fn share(&self, read: Arc<KeyValue>) -> Arc<KeyValue> {
        let mut key = DefaultHasher::new();
        key.write(&read.key);
        let held = self.0.lock().find_or_note((read.mod_revision, key.finish()), &read);
        // What was read from the log is authoritative. Keys and values are compared outside the lock.
        held.filter(|held| *held == read).unwrap_or(read)
    }

    /// Drops the entries that are no longer in use.
    pub(crate) fn sweep(&self) {
        self.0.lock().sweep();
    }
}

impl State {
    fn find_or_note(&mut self, at: (i64, u64), read: &Arc<KeyValue>) -> Option<Arc<KeyValue>> {
        if self.until_sweep == 0 {
            self.sweep();
        }
        let noted = self.versions.entry(at).or_default();
        let found = noted.upgrade();
        if found.is_none() {
            *noted = Arc::downgrade(read);
            self.until_sweep -= 1;
        }
        found
    }

    fn sweep(&mut self) {
        self.versions.retain(|_, kv| kv.strong_count() > 0);
        self.until_sweep = self.versions.len().max(MIN_SWEEP_INTERVAL);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_is_held_is_remembered() {
        let held = SharedVersions::default();
        let read = |key: &'static str, revision: i64| held.share(KeyValue::tombstone(key.into(), revision));
        let (a, b) = (read("a", 1), read("b", 1));
        for revision in 2..5000 {
            read("a", revision);
        }
        assert!(held.0.lock().versions.len() <= MIN_SWEEP_INTERVAL + 1);
        assert!(Arc::ptr_eq(&a, &read("a", 1)) && Arc::ptr_eq(&b, &read("b", 1)));
        drop((a, b));
        held.sweep();
        assert!(held.0.lock().versions.is_empty());
    }

    #[test]
    fn the_keys_of_one_revision_are_noted_each_by_itself() {
        let held = SharedVersions::default();
        let read = |key: usize| held.share(KeyValue::tombstone(key.to_string().into(), 1));
        let all: Vec<_> = (0..3 * MIN_SWEEP_INTERVAL).map(read).collect();
        assert_eq!(held.0.lock().versions.len(), all.len());
        assert!(all.iter().enumerate().all(|(key, kv)| Arc::ptr_eq(kv, &read(key))));
    }
}
