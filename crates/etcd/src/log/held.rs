//! The versions that were read back from the log and that somebody still holds. Who reads one again gets the same, with what
//! was derived from it: a hundred slow readers of an old revision hold one copy.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use crate::kv::KeyValue;
use crate::sync::Mutex;

/// So many versions are noted, at least, between two sweeps.
const SWEEP: usize = 1024;

#[derive(Default)]
pub(crate) struct Held(Mutex<State>);

#[derive(Default)]
struct State {
    revisions: BTreeMap<i64, Vec<Weak<KeyValue>>>,
    /// Versions to be noted before the next sweep: as many as the last one left, so that each pays for little.
    until_sweep: usize,
}

impl Held {
    /// The version that equals `read`, if somebody holds one; else `read`.
    pub(crate) fn share(&self, read: Arc<KeyValue>) -> Arc<KeyValue> {
        let held = self.0.lock().find_or_note(&read);
        // The log has the last word. Values are compared outside the lock.
        held.filter(|held| *held == read).unwrap_or(read)
    }

    /// Forgets what nobody holds any more.
    pub(crate) fn sweep(&self) {
        self.0.lock().sweep();
    }
}

impl State {
    fn find_or_note(&mut self, read: &Arc<KeyValue>) -> Option<Arc<KeyValue>> {
        if self.until_sweep == 0 {
            self.sweep();
        }
        let versions = self.revisions.entry(read.mod_revision).or_default();
        let found = versions.iter().filter_map(Weak::upgrade).find(|kv| kv.key == read.key);
        if found.is_none() {
            versions.retain(|kv| kv.strong_count() > 0);
            versions.push(Arc::downgrade(read));
            self.until_sweep -= 1;
        }
        found
    }

    fn sweep(&mut self) {
        self.revisions.retain(|_, versions| versions.iter().any(|kv| kv.strong_count() > 0));
        self.until_sweep = self.revisions.len().max(SWEEP);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_is_held_is_remembered() {
        let held = Held::default();
        let read = |key: &'static str, revision: i64| held.share(KeyValue::tombstone(key.into(), revision));
        let (a, b) = (read("a", 1), read("b", 1));
        for revision in 2..5000 {
            read("a", revision);
        }
        assert!(held.0.lock().revisions.len() <= SWEEP + 1);
        assert!(Arc::ptr_eq(&a, &read("a", 1)) && Arc::ptr_eq(&b, &read("b", 1)));
        drop((a, b));
        held.sweep();
        assert!(held.0.lock().revisions.is_empty());
    }
}
