//! What a controller has written and its informer has not yet shown: acting on the older state would make a
//! second one of what was just made.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

use client::{Key, Kind, Object, Receipt, Store, key_of};

use crate::{Error, Result};

/// The newest resourceVersion written, by object.
#[derive(Default)]
pub(crate) struct Written {
    versions: Mutex<BTreeMap<Key, Receipt>>,
}

impl Written {
    /// An object was written and came back.
    pub(crate) fn note(&self, object: &impl Object) {
        self.lock().insert(key_of(object), Receipt::of(object));
    }

    /// An object is gone.
    pub(crate) fn gone(&self, key: &Key) {
        self.lock().remove(key);
    }

    /// Whether this is the state that was written last, so that it says nothing new. It may be, though this says no.
    pub(crate) fn is_own<K: Kind>(&self, object: &K) -> bool {
        let versions = self.lock();
        versions.get(&key_of(object)).is_some_and(|write| write.version == version(object))
    }

    /// An object, unless it is gone.
    ///
    /// # Errors
    /// [`Error::Behind`] while the store shows it older than it was written.
    pub(crate) fn current<K: Kind>(&self, store: &Store<K>, key: &Key) -> Result<Option<Arc<K>>> {
        let behind = self.behind(store, |written| written == key);
        match store.get_key(key) {
            Some(_) if behind => Err(Error::Behind(format!("{} {key}", K::KIND))),
            found => Ok(found),
        }
    }

    /// Whether the store is behind what was written, for any object that `concerns`. To be asked before the store is read: a no
    /// says nothing of what was read earlier.
    pub(crate) fn behind<K: Kind>(&self, store: &Store<K>, concerns: impl Fn(&Key) -> bool) -> bool {
        let mut versions = self.lock();
        // What has shown is forgotten, or every sync of a burst would go through all writes of it.
        versions.retain(|key, write| {
            // The object is there before its handlers run, and the store is past it only after them.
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
        let (written, store) = (Written::default(), Store::<ConfigMap>::new());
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
