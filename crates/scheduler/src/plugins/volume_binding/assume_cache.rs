//! An assume cache: objects as the scheduler has decided they will be, until the API reports a newer version.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use client::{Informer, Key, Kind, key_of};

type AssumedObjects<K> = Arc<Mutex<BTreeMap<Key, Arc<K>>>>;

/// An informer's objects, overlaid with the assumed ones.
pub(super) struct AssumeCache<K> {
    informer: Informer<K>,
    held: AssumedObjects<K>,
}

fn lock<K>(held: &AssumedObjects<K>) -> MutexGuard<'_, BTreeMap<Key, Arc<K>>> {
    held.lock().unwrap_or_else(PoisonError::into_inner)
}

fn same_version<K: Kind>(one: &K, other: &K) -> bool {
    one.metadata().resource_version == other.metadata().resource_version
}

impl<K: Kind> AssumeCache<K> {
    pub fn new(informer: Informer<K>) -> AssumeCache<K> {
        let held = AssumedObjects::default();
        let (store, also) = (informer.store().clone(), held.clone());
        informer.add_handler(move |event| {
            let key = key_of(&**event.object());
            let mut held = lock(&also);
            // The event may be older than the assumed object, so compare with the store's newest version.
            let is_old =
                |assumed: &Arc<K>| !store.get_key(&key).is_some_and(|it| same_version(&*it, &**assumed));
            if held.get(&key).is_some_and(is_old) {
                held.remove(&key);
            }
        });
        AssumeCache { informer, held }
    }

    pub fn informer(&self) -> &Informer<K> {
        &self.informer
    }

    /// The assumed object, or else the informer's.
    pub fn get(&self, namespace: &str, name: &str) -> Option<Arc<K>> {
        self.informer.store().get(namespace, name).map(|object| self.decided(object))
    }

    /// Replaces an informer's object with its assumed version, if there is one.
    pub fn decided(&self, object: Arc<K>) -> Arc<K> {
        let held = lock(&self.held);
        if held.is_empty() {
            return object;
        }
        let assumed = held.get(&key_of(&*object)).filter(|assumed| same_version(&***assumed, &*object));
        assumed.cloned().unwrap_or(object)
    }

    /// Assumes a modified object, which must be based on the newest version.
    ///
    /// # Errors
    /// It is based on an older version.
    pub fn assume(&self, object: &Arc<K>) -> Result<(), String> {
        let key = key_of(&**object);
        let mut held = lock(&self.held);
        let stored = self.informer.store().get_key(&key);
        if !stored.is_some_and(|stored| same_version(&*stored, &**object)) {
            return Err(format!("\"{key}\" is out of sync"));
        }
        held.insert(key, object.clone());
        Ok(())
    }

    /// Drops an assumed object, unless the API has already replaced it.
    pub fn restore(&self, object: &K) {
        let key = key_of(object);
        let mut held = lock(&self.held);
        if held.get(&key).is_some_and(|assumed| same_version(&**assumed, object)) {
            held.remove(&key);
        }
    }
}
