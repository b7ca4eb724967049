//! An informer's cache: objects by namespace and name, with indexes.

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::{Arc, RwLock, RwLockReadGuard, RwLockWriteGuard};

use crate::{Key, Object, key_of};

type IndexFn<K> = Arc<dyn Fn(&K) -> Vec<String> + Send + Sync>;

/// A read handle on an informer's objects. Cheap to clone. Everything it lists is ordered by namespace and
/// name. Objects are shared and never changed in place.
pub struct Store<K> {
    inner: Arc<RwLock<Core<K>>>,
}

impl<K> Clone for Store<K> {
    fn clone(&self) -> Self {
        Store { inner: self.inner.clone() }
    }
}

impl<K: Object> Default for Store<K> {
    fn default() -> Self {
        Store::new()
    }
}

impl<K: Object> Store<K> {
    /// An empty one. Informers make their own; tests of what reads stores fill one with [`Store::put`].
    pub fn new() -> Store<K> {
        Store { inner: Arc::new(RwLock::new(Core::default())) }
    }

    /// One object; `namespace` is empty for cluster-scoped kinds.
    pub fn get(&self, namespace: &str, name: &str) -> Option<Arc<K>> {
        self.read().objects.get(&(namespace, name) as &dyn Place).map(Ordered::object)
    }

    /// One object by its key.
    pub fn get_key(&self, key: &Key) -> Option<Arc<K>> {
        self.get(&key.namespace, &key.name)
    }

    /// All objects.
    pub fn list(&self) -> Vec<Arc<K>> {
        self.read().objects.iter().map(Ordered::object).collect()
    }

    /// All objects of one namespace.
    pub fn list_namespace(&self, namespace: &str) -> Vec<Arc<K>> {
        let first: (&str, &str) = (namespace, "");
        let core = self.read();
        let from_first =
            core.objects.range::<dyn Place, _>((Bound::Included(&first as &dyn Place), Bound::Unbounded));
        from_first.take_while(|object| object.0.namespace() == namespace).map(Ordered::object).collect()
    }

    /// How many there are.
    pub fn len(&self) -> usize {
        self.read().objects.len()
    }

    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.read().objects.is_empty()
    }

    /// Adds an index: `values` says under which values an object is found. An index of that name stays as it
    /// is, so that several users may ask for the same one.
    pub fn add_index(&self, name: &'static str, values: impl Fn(&K) -> Vec<String> + Send + Sync + 'static) {
        let mut core = self.write();
        if core.indexes.contains_key(name) {
            return;
        }
        let mut index = Index { values: Arc::new(values), found: BTreeMap::new() };
        core.objects.iter().for_each(|object| index.put(&object.0, None));
        core.indexes.insert(name, index);
    }

    /// The objects under a value of an index; none if there is no index of that name.
    pub fn by_index(&self, name: &str, value: &str) -> Vec<Arc<K>> {
        let core = self.read();
        let found = core.indexes.get(name).and_then(|index| index.found.get(value));
        found.map(|objects| objects.iter().map(Ordered::object).collect()).unwrap_or_default()
    }

    /// The values that an index has at the moment.
    pub fn index_values(&self, name: &str) -> Vec<String> {
        self.read().indexes.get(name).map(|index| index.found.keys().cloned().collect()).unwrap_or_default()
    }

    /// Sets an object and hands back what was there.
    pub fn put(&self, object: Arc<K>) -> Option<Arc<K>> {
        self.write().put(object)
    }

    /// Removes an object and hands it back.
    pub fn remove(&self, key: &Key) -> Option<Arc<K>> {
        self.write().remove(key)
    }

    /// The keys of all objects.
    pub fn keys(&self) -> Vec<Key> {
        self.read().objects.iter().map(|object| key_of(&*object.0)).collect()
    }

    fn read(&self) -> RwLockReadGuard<'_, Core<K>> {
        self.inner.read().unwrap_or_else(|poisoned| poisoned.into_inner())
    }

    fn write(&self) -> RwLockWriteGuard<'_, Core<K>> {
        self.inner.write().unwrap_or_else(|poisoned| poisoned.into_inner())
    }
}

/// Where an object is: namespace and name.
trait Place {
    fn place(&self) -> (&str, &str);
}

impl Place for (&str, &str) {
    fn place(&self) -> (&str, &str) {
        *self
    }
}

impl PartialEq for dyn Place + '_ {
    fn eq(&self, other: &Self) -> bool {
        self.place() == other.place()
    }
}

impl Eq for dyn Place + '_ {}

impl PartialOrd for dyn Place + '_ {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for dyn Place + '_ {
    fn cmp(&self, other: &Self) -> Ordering {
        order(self.place(), other.place())
    }
}

/// An object that sorts by its place, which so need not be kept a second time.
struct Ordered<K>(Arc<K>);

impl<K> Ordered<K> {
    fn object(&self) -> Arc<K> {
        self.0.clone()
    }
}

impl<K: Object> Place for Ordered<K> {
    fn place(&self) -> (&str, &str) {
        (self.0.namespace(), self.0.name())
    }
}

impl<'a, K: Object> Borrow<dyn Place + 'a> for Ordered<K> {
    fn borrow(&self) -> &(dyn Place + 'a) {
        self
    }
}

impl<K: Object> PartialEq for Ordered<K> {
    fn eq(&self, other: &Self) -> bool {
        self.place() == other.place()
    }
}

impl<K: Object> Eq for Ordered<K> {}

impl<K: Object> PartialOrd for Ordered<K> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl<K: Object> Ord for Ordered<K> {
    fn cmp(&self, other: &Self) -> Ordering {
        order(self.place(), other.place())
    }
}

/// By namespace, which is mostly the same, and name.
#[inline]
fn order(one: (&str, &str), other: (&str, &str)) -> Ordering {
    if tree::same_name(one.0, other.0) { one.1.cmp(other.1) } else { one.0.cmp(other.0) }
}

/// The synchronous heart of a store.
struct Core<K> {
    objects: BTreeSet<Ordered<K>>,
    indexes: BTreeMap<&'static str, Index<K>>,
}

impl<K> Default for Core<K> {
    fn default() -> Self {
        Core { objects: BTreeSet::new(), indexes: BTreeMap::new() }
    }
}

struct Index<K> {
    values: IndexFn<K>,
    found: BTreeMap<String, BTreeSet<Ordered<K>>>,
}

impl<K: Object> Index<K> {
    /// In the place of `old`, which is mostly found under the same values.
    fn put(&mut self, object: &Arc<K>, old: Option<&Arc<K>>) {
        let values = (self.values)(object);
        if let Some(old) = old.filter(|old| (self.values)(old) != values) {
            self.remove(old);
        }
        for value in values {
            self.found.entry(value).or_default().replace(Ordered(object.clone()));
        }
    }

    fn remove(&mut self, object: &Arc<K>) {
        for value in (self.values)(object) {
            if let Some(objects) = self.found.get_mut(&value) {
                objects.remove(&Ordered(object.clone()));
                if objects.is_empty() {
                    self.found.remove(&value);
                }
            }
        }
    }
}

impl<K: Object> Core<K> {
    fn put(&mut self, object: Arc<K>) -> Option<Arc<K>> {
        let old = self.objects.replace(Ordered(object.clone())).map(|old| old.0);
        for index in self.indexes.values_mut() {
            index.put(&object, old.as_ref());
        }
        old
    }

    fn remove(&mut self, key: &Key) -> Option<Arc<K>> {
        let old = self.objects.take(&(&*key.namespace, &*key.name) as &dyn Place)?.0;
        for index in self.indexes.values_mut() {
            index.remove(&old);
        }
        Some(old)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use api::core::v1::Pod;

    fn pod(namespace: &str, name: &str, node: &str) -> Arc<Pod> {
        let mut pod = Pod::default();
        pod.metadata.namespace = Some(namespace.into());
        pod.metadata.name = Some(name.into());
        pod.spec.get_or_insert_default().node_name = Some(node.into());
        Arc::new(pod)
    }

    fn names(pods: Vec<Arc<Pod>>) -> Vec<String> {
        pods.iter().map(|pod| key_of(pod.as_ref()).to_string()).collect()
    }

    #[test]
    fn indexes_follow_changes() {
        let store = Store::new();
        store.put(pod("b", "x", "n1"));
        store.add_index("node", |pod: &Pod| {
            pod.spec.iter().filter_map(|spec| spec.node_name.clone()).collect()
        });
        store.put(pod("a", "y", "n1"));
        store.put(pod("a", "x", "n2"));
        assert_eq!(names(store.list()), ["a/x", "a/y", "b/x"]);
        assert_eq!(names(store.by_index("node", "n1")), ["a/y", "b/x"]);
        store.put(pod("b", "x", "n2"));
        assert_eq!(names(store.by_index("node", "n1")), ["a/y"]);
        assert_eq!(names(store.by_index("node", "n2")), ["a/x", "b/x"]);
        store.remove(&Key::new("a", "y"));
        assert_eq!(store.index_values("node"), ["n2"]);
        assert_eq!(names(store.list_namespace("a")), ["a/x"]);
        assert!(store.get("a", "y").is_none());
    }
}
