//! A cache that overlays the controller's own writes on an informer's store, which shows them only later.
//! Binding takes four writes to two objects, and the next claim must not get the same volume.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use client::{Key, Kind, Store, key_of};
use ordered::StableSort;

use crate::context::{name, namespace};

/// An informer's store, overlaid with newer written objects.
pub(super) struct WriteCache<K> {
    store: Store<K>,
    written: Mutex<BTreeMap<Key, Arc<K>>>,
}

impl<K: Kind> WriteCache<K> {
    pub(super) fn new(store: Store<K>) -> WriteCache<K> {
        WriteCache { store, written: Mutex::default() }
    }

    /// Records the object that a write returned.
    pub(super) fn put(&self, object: K) -> Arc<K> {
        let object = Arc::new(object);
        self.written().insert(key_of(&*object), object.clone());
        object
    }

    pub(super) fn get(&self, key: &Key) -> Option<Arc<K>> {
        let seen = self.store.get_key(key);
        newer(&mut self.written(), key, seen)
    }

    /// The objects under these index values, plus all written objects that the index may not have yet, sorted
    /// by name.
    pub(super) fn by_index(&self, index: &str, values: impl IntoIterator<Item = String>) -> Vec<Arc<K>> {
        let written: Vec<Key> = self.written().keys().cloned().collect();
        let mut found: Vec<Arc<K>> = written.iter().filter_map(|key| self.get(key)).collect();
        found.extend(self.store.by_index_any(index, values.into_iter()));
        // The sort is stable, so deduplication keeps the written object.
        found.stable_sort_by(|a, b| place(&**a).cmp(&place(&**b)));
        found.dedup_by(|a, b| place(&**a) == place(&**b));
        found
    }

    fn written(&self) -> MutexGuard<'_, BTreeMap<Key, Arc<K>>> {
        self.written.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The newer of the observed and the written object. The written one is dropped once it has been observed. An
/// object that the informer lacks was deleted, because only objects that it has shown are ever written.
fn newer<K: Kind>(written: &mut BTreeMap<Key, Arc<K>>, key: &Key, seen: Option<Arc<K>>) -> Option<Arc<K>> {
    let Some(own) = written.get(key) else { return seen };
    let same = seen.as_ref().is_some_and(|seen| seen.metadata().uid == own.metadata().uid);
    if same && seen.as_ref().is_some_and(|seen| version(&**seen) < version(&**own)) {
        return Some(own.clone());
    }
    written.remove(key);
    seen
}

fn place<K: Kind>(object: &K) -> (&str, &str) {
    (namespace(object), name(object))
}

fn version<K: Kind>(object: &K) -> u64 {
    object.metadata().resource_version.as_deref().and_then(|text| text.parse().ok()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use api::core::v1::PersistentVolume;

    #[test]
    fn own_writes_count_until_they_are_seen() {
        let volume = |uid: &str, version: u64| {
            let mut volume = PersistentVolume::default();
            volume.metadata.name = Some("v".into());
            volume.metadata.uid = Some(uid.into());
            volume.metadata.resource_version = Some(version.to_string());
            volume
        };
        let store = Store::new();
        store.add_index("all", |_| vec![String::new()]);
        let newest = WriteCache::new(store.clone());
        let check = |expect: Option<u64>| {
            let all = newest.by_index("all", [String::new()]);
            assert_eq!(Vec::from_iter(all.iter().map(|v| version(&**v))), Vec::from_iter(expect));
            assert_eq!(newest.get(&Key::new("", "v")).map(|v| version(&*v)), expect);
        };
        store.put(Arc::new(volume("a", 1)));
        newest.put(volume("a", 3));
        check(Some(3));
        assert_eq!(newest.by_index("all", []).len(), 1, "the write may have moved it in the index");
        store.put(Arc::new(volume("a", 2)));
        check(Some(3));
        store.put(Arc::new(volume("a", 4)));
        check(Some(4));
        newest.put(volume("a", 6));
        store.remove(&Key::new("", "v"));
        check(None);
        newest.put(volume("a", 7));
        store.put(Arc::new(volume("b", 5)));
        check(Some(5));
    }
}
