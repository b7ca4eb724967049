//! Tracks a controller's writes until its informer shows them. Acting on the older state would repeat the
//! write, for example by creating a duplicate.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

use client::{Key, Kind, Object, Receipt, Store, key_of};

use crate::{Error, Result};

/// The newest resourceVersion written, by object.
#[derive(Default)]
pub(crate) struct WriteTracker {
    versions: Mutex<BTreeMap<Key, Receipt>>,
}

impl WriteTracker {
    /// Records the object that a write returned.
    pub(crate) fn note(&self, object: &impl Object) {
        self.lock().insert(key_of(object), Receipt::of(object));
    }

    /// Forgets a deleted object.
    pub(crate) fn gone(&self, key: &Key) {
        self.lock().remove(key);
    }

    /// Whether this is the state that the controller last wrote. False negatives are possible.
    pub(crate) fn is_own<K: Kind>(&self, object: &K) -> bool {
        let versions = self.lock();
        versions.get(&key_of(object)).is_some_and(|write| write.version == version(object))
    }

    /// Gets an object from the store, or `None` if it does not exist.
    ///
    /// # Errors
    /// [`Error::Behind`] while the store's version is older than the last write.
    pub(crate) fn current<K: Kind>(&self, store: &Store<K>, key: &Key) -> Result<Option<Arc<K>>> {
        let behind = self.behind(store, |written| written == key);
        match store.get_key(key) {
            Some(_) if behind => Err(Error::Behind(format!("{} {key}", K::KIND))),
            found => Ok(found),
        }
    }

    /// Whether the store lags behind a write of any object that `concerns` selects. Call it before reading
    /// the store, because `false` says nothing about earlier reads.
    pub(crate) fn behind<K: Kind>(&self, store: &Store<K>, concerns: impl Fn(&Key) -> bool) -> bool {
        let mut versions = self.lock();
        // Forget observed writes. Otherwise every sync in a burst would iterate over all of the burst's
        // writes.
        versions.retain(|key, write| {
            // The store has the object before its handlers run, but `is_past` holds only after them.
            !store.is_past(*write)
                && store.get_key(key).is_none_or(|object| version(&*object) < write.version)
        });
        versions.keys().any(concerns)
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Key, Receipt>> {
        self.versions.lock().unwrap_or_else(|poisoned| poisoned.into_inner())
    }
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
}
