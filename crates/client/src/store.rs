//! An informer's cache: objects by namespace and name, with indexes (client-go's `cache.Indexer`).
//!
//! Only [`Store`] is generic. The trees beneath it are type-erased, so that all kinds share their code:
//! `docs/decisions/0009-size.md`.

use std::any::Any;
use std::borrow::Borrow;
use std::cell::Cell;
use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet, HashMap, btree_set};
use std::marker::PhantomData;
use std::ops::Bound;
use std::sync::{Arc, RwLock, RwLockReadGuard, RwLockWriteGuard};

use tokio::time::Instant;

use crate::progress::Progress;
use crate::{Event, Key, Object, Receipt};

type IndexFn = Box<dyn Fn(&SortedObject) -> Vec<String> + Send + Sync>;

thread_local! {
    static OBJECTS_READ: Cell<u64> = const { Cell::new(0) };
}

/// How many objects and keys all stores have handed to this thread. Tests compare it at two cluster sizes.
pub fn objects_read() -> u64 {
    OBJECTS_READ.get()
}

fn count_reads(number: usize) {
    OBJECTS_READ.set(OBJECTS_READ.get() + number as u64);
}

/// A read handle on an informer's objects. Cheap to clone. Everything it lists is ordered by namespace and
/// name. Objects are shared and never changed in place.
pub struct Store<K> {
    inner: Arc<RwLock<Core>>,
    kind: PhantomData<K>,
}

impl<K> Clone for Store<K> {
    fn clone(&self) -> Self {
        Store { inner: self.inner.clone(), kind: PhantomData }
    }
}

impl<K: Object> Default for Store<K> {
    fn default() -> Self {
        Store::new()
    }
}

impl<K: Object> Store<K> {
    /// An empty store. Informers create their own; tests fill one with [`Store::put`].
    pub fn new() -> Store<K> {
        Store { inner: Arc::default(), kind: PhantomData }
    }

    /// One object; `namespace` is empty for cluster-scoped kinds.
    pub fn get(&self, namespace: &str, name: &str) -> Option<Arc<K>> {
        self.read().get(namespace, name).map(SortedObject::object)
    }

    /// One object by its key.
    pub fn get_key(&self, key: &Key) -> Option<Arc<K>> {
        self.get(&key.namespace, &key.name)
    }

    /// All objects.
    pub fn list(&self) -> Vec<Arc<K>> {
        typed_list(self.read().objects.iter())
    }

    /// All objects of one namespace.
    pub fn list_namespace(&self, namespace: &str) -> Vec<Arc<K>> {
        typed_list(self.read().in_namespace(namespace))
    }

    /// Whether a namespace has any objects.
    pub fn has_any_in(&self, namespace: &str) -> bool {
        self.read().in_namespace(namespace).next().is_some()
    }

    /// The number of objects.
    pub fn len(&self) -> usize {
        self.read().objects.len()
    }

    /// Whether the store is empty.
    pub fn is_empty(&self) -> bool {
        self.read().objects.is_empty()
    }

    /// Whether the store and its handlers have caught up with a write to this resource.
    pub fn is_past(&self, write: Receipt) -> bool {
        self.read().progress.is_past(write)
    }

    pub(crate) fn reach(&self, resource_version: &str, listed: Option<Instant>) {
        self.write().progress.reach(resource_version, listed);
    }

    pub(crate) fn interrupt(&self) {
        self.write().progress.interrupt();
    }

    /// Adds an index; `values` returns an object's index values. An existing index of that name is left
    /// unchanged, so several users may add the same one.
    pub fn add_index(&self, name: &'static str, values: impl Fn(&K) -> Vec<String> + Send + Sync + 'static) {
        self.write().add_index(name, Box::new(move |object| values(object.typed())));
    }

    /// The objects under a value of an index; none if there is no index of that name.
    pub fn by_index(&self, name: &str, value: &str) -> Vec<Arc<K>> {
        typed_list(self.read().under(name, value))
    }

    /// The objects under any of several values, from one consistent snapshot.
    pub fn by_index_any(&self, name: &str, values: impl Iterator<Item = String>) -> Vec<Arc<K>> {
        let core = self.read();
        let sets: Vec<_> = values.map(|value| core.under(name, &value)).filter(|set| set.len() > 0).collect();
        // The common case, and already sorted.
        if let [only] = &sets[..] {
            return typed_list(only.clone());
        }
        typed_list(union(sets).into_iter())
    }

    /// The number of objects that [`Store::by_index`] would return.
    pub fn count_by_index(&self, name: &str, value: &str) -> usize {
        self.read().under(name, value).len()
    }

    /// The values that an index has at the moment, sorted.
    pub fn index_values(&self, name: &str) -> Vec<String> {
        self.read().index_values(name)
    }

    /// Inserts an object, and returns the one that it replaces.
    pub fn put(&self, object: Arc<K>) -> Option<Arc<K>> {
        self.write().put(SortedObject(object)).map(SortedObject::into_object)
    }

    /// Removes an object and returns it.
    pub fn remove(&self, key: &Key) -> Option<Arc<K>> {
        self.write().remove(key).map(SortedObject::into_object)
    }

    /// Moves the objects of `listed` here, in place of this store's, and reports each change. The caller must be
    /// the only writer.
    pub(crate) fn replace(&self, listed: &Store<K>, notify: &mut dyn FnMut(&Event<K>)) {
        replace(&self.inner, &listed.inner, &mut |event| {
            notify(&match event {
                AnyEvent::Added(new) => Event::Added(new.into_object()),
                AnyEvent::Updated { old, new } => {
                    Event::Updated { old: old.into_object(), new: new.into_object() }
                }
                AnyEvent::Deleted(old) => Event::Deleted(old.into_object()),
            });
        });
    }

    /// The keys of all objects.
    pub fn keys(&self) -> Vec<Key> {
        self.read().keys()
    }

    /// Removes all objects and indexes.
    pub(crate) fn clear(&self) {
        *self.write() = Core::default();
    }

    fn read(&self) -> RwLockReadGuard<'_, Core> {
        read(&self.inner)
    }

    fn write(&self) -> RwLockWriteGuard<'_, Core> {
        write(&self.inner)
    }
}

fn read(core: &RwLock<Core>) -> RwLockReadGuard<'_, Core> {
    core.read().unwrap_or_else(|poisoned| poisoned.into_inner())
}

fn write(core: &RwLock<Core>) -> RwLockWriteGuard<'_, Core> {
    core.write().unwrap_or_else(|poisoned| poisoned.into_inner())
}

/// A plain loop is much less code for each kind than `collect`.
fn typed_list<'a, K: Object>(objects: impl Iterator<Item = &'a SortedObject>) -> Vec<Arc<K>> {
    let mut list = Vec::with_capacity(objects.size_hint().0);
    for object in objects {
        list.push(object.object());
    }
    list
}

fn union(sets: Vec<btree_set::Iter<'_, SortedObject>>) -> BTreeSet<&SortedObject> {
    sets.into_iter().flatten().collect()
}

/// An [`Event`] without the objects' type.
enum AnyEvent {
    Added(SortedObject),
    Updated { old: SortedObject, new: SortedObject },
    Deleted(SortedObject),
}

/// See [`Store::replace`].
fn replace(store: &RwLock<Core>, listed: &RwLock<Core>, notify: &mut dyn FnMut(AnyEvent)) {
    let listed = std::mem::take(&mut *write(listed)).objects;
    let (mut gone, mut events, mut successors) = (Vec::new(), Vec::new(), Vec::new());
    {
        let core = read(store);
        gone.extend(core.objects.difference(&listed).cloned());
        for new in listed {
            match core.objects.get(&new).cloned() {
                Some(old) if old.0.has_same_uid(&new) => events.push(AnyEvent::Updated { old, new }),
                Some(old) => {
                    gone.push(old);
                    successors.push(new);
                }
                None => events.push(AnyEvent::Added(new)),
            }
        }
    }
    // Apply the list atomically: half a list is a state that never existed, and the first handler wakes
    // workers that would act on it.
    {
        let mut core = write(store);
        for old in &gone {
            core.remove(&old.key());
        }
        for event in &events {
            if let AnyEvent::Added(new) | AnyEvent::Updated { new, .. } = event {
                core.put(new.clone());
            }
        }
    }
    for old in gone {
        notify(AnyEvent::Deleted(old));
    }
    // Handlers that keep state about an object must see its deletion before a worker can act on its successor.
    {
        let mut core = write(store);
        for new in &successors {
            core.put(new.clone());
        }
    }
    for event in successors.into_iter().map(AnyEvent::Added).chain(events) {
        notify(event);
    }
}

/// An object's namespace and name.
trait NamespacedName {
    fn place(&self) -> (&str, &str);
}

impl NamespacedName for (&str, &str) {
    fn place(&self) -> (&str, &str) {
        *self
    }
}

impl PartialEq for dyn NamespacedName + '_ {
    fn eq(&self, other: &Self) -> bool {
        self.place() == other.place()
    }
}

impl Eq for dyn NamespacedName + '_ {}

impl PartialOrd for dyn NamespacedName + '_ {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for dyn NamespacedName + '_ {
    fn cmp(&self, other: &Self) -> Ordering {
        order(self.place(), other.place())
    }
}

/// An object of any kind.
trait AnyObject: Any + Send + Sync {
    fn namespace_and_name(&self) -> (&str, &str);
    fn has_same_uid(&self, other: &SortedObject) -> bool;
}

impl<K: Object> AnyObject for K {
    fn namespace_and_name(&self) -> (&str, &str) {
        (self.namespace(), self.name())
    }

    fn has_same_uid(&self, other: &SortedObject) -> bool {
        self.is_same(other.typed())
    }
}

/// An object that sorts by namespace and name, so that the key need not be stored separately.
#[derive(Clone)]
struct SortedObject(Arc<dyn AnyObject>);

impl SortedObject {
    fn key(&self) -> Key {
        count_reads(1);
        let (namespace, name) = self.place();
        Key::new(namespace, name)
    }

    fn typed<K: Object>(&self) -> &K {
        <dyn Any>::downcast_ref(&*self.0).unwrap_or_else(|| of_another_type())
    }

    fn object<K: Object>(&self) -> Arc<K> {
        count_reads(1);
        self.clone().into_object()
    }

    fn into_object<K: Object>(self) -> Arc<K> {
        Arc::downcast(self.0).unwrap_or_else(|_| of_another_type())
    }
}

fn of_another_type() -> ! {
    unreachable!("objects enter a store only through `put`, which takes one type")
}

impl NamespacedName for SortedObject {
    fn place(&self) -> (&str, &str) {
        self.0.namespace_and_name()
    }
}

impl<'a> Borrow<dyn NamespacedName + 'a> for SortedObject {
    fn borrow(&self) -> &(dyn NamespacedName + 'a) {
        self
    }
}

impl PartialEq for SortedObject {
    fn eq(&self, other: &Self) -> bool {
        self.place() == other.place()
    }
}

impl Eq for SortedObject {}

impl PartialOrd for SortedObject {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for SortedObject {
    fn cmp(&self, other: &Self) -> Ordering {
        order(self.place(), other.place())
    }
}

/// Orders by namespace, which is usually equal, and then by name.
#[inline]
fn order(one: (&str, &str), other: (&str, &str)) -> Ordering {
    if tree::same_name(one.0, other.0) { one.1.cmp(other.1) } else { one.0.cmp(other.0) }
}

/// The type-erased state of a store.
#[derive(Default)]
struct Core {
    objects: BTreeSet<SortedObject>,
    indexes: BTreeMap<&'static str, Index>,
    progress: Progress,
}

struct Index {
    values: IndexFn,
    /// Hashed, because each level of a tree of strings is a cache miss in a large cluster.
    found: HashMap<String, BTreeSet<SortedObject>>,
}

impl Index {
    /// Replaces `old`, which usually has the same index values.
    fn put(&mut self, object: &SortedObject, old: Option<&SortedObject>) {
        let values = (self.values)(object);
        if let Some(old) = old.filter(|old| (self.values)(old) != values) {
            self.remove(old);
        }
        for value in values {
            self.found.entry(value).or_default().replace(object.clone());
        }
    }

    fn remove(&mut self, object: &SortedObject) {
        for value in (self.values)(object) {
            if let Some(objects) = self.found.get_mut(&value) {
                objects.remove(object);
                if objects.is_empty() {
                    self.found.remove(&value);
                }
            }
        }
        if self.found.len() < self.found.capacity() / 8 {
            self.found.shrink_to_fit();
        }
    }
}

impl Core {
    fn keys(&self) -> Vec<Key> {
        self.objects.iter().map(SortedObject::key).collect()
    }

    fn index_values(&self, name: &str) -> Vec<String> {
        let mut values =
            Vec::from_iter(self.indexes.get(name).into_iter().flat_map(|it| it.found.keys().cloned()));
        count_reads(values.len());
        values.sort_unstable();
        values
    }

    fn get(&self, namespace: &str, name: &str) -> Option<&SortedObject> {
        self.objects.get(&(namespace, name) as &dyn NamespacedName)
    }

    fn under(&self, index: &str, value: &str) -> btree_set::Iter<'_, SortedObject> {
        self.indexes
            .get(index)
            .and_then(|index| index.found.get(value))
            .map(BTreeSet::iter)
            .unwrap_or_default()
    }

    fn in_namespace(&self, namespace: &str) -> impl Iterator<Item = &SortedObject> {
        let first: &dyn NamespacedName = &(namespace, "");
        let from_first =
            self.objects.range::<dyn NamespacedName, _>((Bound::Included(first), Bound::Unbounded));
        from_first.take_while(move |object| object.place().0 == namespace)
    }

    fn add_index(&mut self, name: &'static str, values: IndexFn) {
        self.indexes.entry(name).or_insert_with(|| {
            let mut index = Index { values, found: HashMap::new() };
            self.objects.iter().for_each(|object| index.put(object, None));
            index
        });
    }

    fn put(&mut self, object: SortedObject) -> Option<SortedObject> {
        let old = self.objects.replace(object.clone());
        for index in self.indexes.values_mut() {
            index.put(&object, old.as_ref());
        }
        old
    }

    fn remove(&mut self, key: &Key) -> Option<SortedObject> {
        let old = self.objects.take(&(&*key.namespace, &*key.name) as &dyn NamespacedName)?;
        for index in self.indexes.values_mut() {
            index.remove(&old);
        }
        Some(old)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::key_of;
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
