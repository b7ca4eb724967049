//! Tracks a controller's writes until its informer shows them. Acting on the older state would repeat the
//! write, for example by creating a duplicate.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

use client::{Key, Kind, Object, Receipt, Store, key_of};

use crate::{Error, Result};

/// The newest resourceVersion written, by object.
#[derive(Default)]
pub(crate) struct WriteTracker {
    writes: Mutex<Writes>,
}

#[derive(Default)]
struct Writes {
    receipts: BTreeMap<Key, Receipt>,
    /// The checks since observed writes were last dropped.
    checks: usize,
    /// The writes that were left then.
    kept: usize,
}

impl WriteTracker {
    /// Records the object that a write returned.
    pub(crate) fn note(&self, object: &impl Object) {
        self.lock().receipts.insert(key_of(object), Receipt::of(object));
    }

    /// Forgets a deleted object.
    pub(crate) fn gone(&self, key: &Key) {
        self.lock().receipts.remove(key);
    }

    /// Whether this is the state that the controller last wrote. False negatives are possible.
    pub(crate) fn is_own<K: Kind>(&self, object: &K) -> bool {
        self.lock().receipts.get(&key_of(object)).is_some_and(|write| write.version == version(object))
    }

    /// Gets an object from the store, or `None` if it does not exist.
    ///
    /// # Errors
    /// [`Error::Behind`] while the store's version is older than the last write.
    pub(crate) fn current<K: Kind>(&self, store: &Store<K>, key: &Key) -> Result<Option<Arc<K>>> {
        let behind = self.behind(store, key);
        match store.get_key(key) {
            Some(_) if behind => Err(Error::Behind(format!("{} {key}", K::KIND))),
            found => Ok(found),
        }
    }

    /// Whether the store lags behind a write of this object. Call it before reading the store, because `false`
    /// says nothing about earlier reads.
    pub(crate) fn behind<K: Kind>(&self, store: &Store<K>, key: &Key) -> bool {
        self.lock_for_check(store).receipts.get(key).is_some_and(|write| lags(store, key, *write))
    }

    /// [`WriteTracker::behind`] for any object whose name starts with that of `prefix`, and that `concerns` selects.
    pub(crate) fn behind_any<K: Kind>(
        &self,
        store: &Store<K>,
        prefix: &Key,
        concerns: impl Fn(&Key) -> bool,
    ) -> bool {
        let writes = self.lock_for_check(store);
        let has_prefix = |key: &Key| key.namespace == prefix.namespace && key.name.starts_with(&prefix.name);
        let mut named = writes.receipts.range(prefix..).take_while(|(key, _)| has_prefix(key));
        named.any(|(key, write)| concerns(key) && lags(store, key, *write))
    }

    /// Drops the observed writes, so rarely that each check or write pays for two of them.
    fn lock_for_check<K: Kind>(&self, store: &Store<K>) -> MutexGuard<'_, Writes> {
        let mut writes = self.lock();
        writes.checks += 1;
        if 2 * writes.checks >= writes.receipts.len() || writes.receipts.len() > 2 * writes.kept {
            writes.receipts.retain(|key, write| lags(store, key, *write));
            (writes.checks, writes.kept) = (0, writes.receipts.len());
        }
        writes
    }

    fn lock(&self) -> MutexGuard<'_, Writes> {
        self.writes.lock().unwrap_or_else(|poisoned| poisoned.into_inner())
    }
}

fn lags<K: Kind>(store: &Store<K>, key: &Key, write: Receipt) -> bool {
    // The store has the object before its handlers run, but `is_past` holds only after them.
    !store.is_past(write) && store.get_key(key).is_none_or(|object| version(&*object) < write.version)
}

fn version(object: &impl Object) -> u64 {
    object.resource_version().parse().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use api::core::v1::ConfigMap;

    use super::*;

    #[test]
    fn nothing_older_than_a_write_is_current_whenever_the_write_shows() {
        let (written, store) = (WriteTracker::default(), Store::<ConfigMap>::new());
        std::thread::scope(|scope| {
            let (watch, events) = std::sync::mpsc::channel();
            scope.spawn(|| events.into_iter().for_each(|object| drop(store.put(object))));
            for number in 1..300 {
                let mut object = ConfigMap::default();
                object.metadata.resource_version = Some(number.to_string());
                written.note(&object);
                watch.send(Arc::new(object)).unwrap();
                let current = loop {
                    match written.current(&store, &Key::default()) {
                        Ok(Some(current)) => break current,
                        Ok(None) | Err(_) => std::hint::spin_loop(),
                    }
                };
                assert_eq!(version(&*current), number);
            }
        });
    }

    #[test]
    fn a_check_does_not_read_the_writes_of_other_objects() {
        let (written, store) = (WriteTracker::default(), Store::<ConfigMap>::new());
        let object = |number: u64, version: &str| -> ConfigMap {
            let metadata = tree::json!({"name": format!("{number}-x"), "resourceVersion": version});
            tree::from_value(tree::json!({"metadata": metadata})).unwrap()
        };
        let before = client::objects_read();
        for number in 0..1000 {
            let prefix = Key::new("", &format!("{number}-"));
            store.put(Arc::new(object(number, "1")));
            assert!(!written.behind_any(&store, &prefix, |_| true));
            written.note(&object(number, "2"));
            assert!(written.behind_any(&store, &prefix, |_| true));
        }
        assert!(client::objects_read() - before < 10 * 1000);
    }
}
