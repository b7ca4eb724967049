//! Keeps the authorizers' caches in sync with the store, by watch. There is no background task: each decision
//! first applies the writes since the previous one.

use std::{
    collections::{BTreeMap, HashSet},
    sync::{Mutex, PoisonError},
};

use apimachinery::schema::Resource;
use etcd::{EventKind, KeyRange, Range, Store, Watch, WatchStream};
use tree::Value;

use super::{Mode, node::Node, rbac::Rbac};
use crate::storage;
use crate::synced_revision::SyncedRevision;

const RBAC: [&str; 4] = ["clusterroles", "clusterrolebindings", "roles", "rolebindings"];
const NODE: [(&str, &str, &str); 5] = [
    ("", "v1", "pods"),
    ("", "v1", "persistentvolumes"),
    ("storage.k8s.io", "v1", "volumeattachments"),
    ("resource.k8s.io", "v1", "resourceslices"),
    ("certificates.k8s.io", "v1beta1", "podcertificaterequests"),
];

/// The watched resource sets: RBAC objects for all users, and the rest only for decisions that read the
/// node graph.
pub struct SyncedSets {
    store: Store,
    rbac: SyncedResources,
    node: SyncedResources,
}

impl SyncedSets {
    pub fn new(store: &Store, modes: &[Mode]) -> Self {
        let find = |(group, version, plural)| api::resource(group, version, plural);
        let rbac = RBAC.iter().filter_map(|plural| find((super::rbac::GROUP, "v1", plural)));
        let node = NODE.into_iter().filter_map(find);
        Self {
            store: store.clone(),
            rbac: SyncedResources::new(if modes.contains(&Mode::Rbac) { rbac.collect() } else { Vec::new() }),
            node: SyncedResources::new(if modes.contains(&Mode::Node) { node.collect() } else { Vec::new() }),
        }
    }

    /// Applies all acknowledged writes to the RBAC index.
    pub fn catch_up_roles(&self, rbac: &Rbac) {
        self.rbac.catch_up(&self.store, |r, ns, name, object| rbac.observe(&r.plural, ns, name, object));
    }

    /// Applies all acknowledged writes to the node graph.
    pub fn catch_up_graph(&self, node: &Node) {
        self.node.catch_up(&self.store, |r, ns, name, object| node.observe(&r.plural, ns, name, object));
    }
}

/// Resources that are synced with the store together.
///
/// A caller that finds the set in sync continues without a lock, while the next one may reload everything.
/// The cache is therefore never emptied: an object is replaced or reported as deleted, so a request always
/// finds the objects that still exist.
pub(crate) struct SyncedResources {
    resources: Vec<&'static Resource>,
    seen: SyncedRevision,
    /// One for each resource.
    sources: Mutex<Vec<Source>>,
}

#[derive(Default)]
struct Source {
    /// `None` before the first load and after the watch broke.
    stream: Option<WatchStream>,
    /// The keys of objects that were reported and not deleted since.
    keys: HashSet<Box<[u8]>>,
}

impl SyncedResources {
    pub(crate) fn new(resources: Vec<&'static Resource>) -> Self {
        let sources = Mutex::new(resources.iter().map(|_| Source::default()).collect());
        Self { resources, seen: SyncedRevision::default(), sources }
    }

    pub(crate) fn catch_up(&self, store: &Store, observe: impl Fn(&Resource, &str, &str, Option<&Value>)) {
        let Some(now) = self.seen.behind(store).filter(|_| !self.resources.is_empty()) else { return };
        let mut sources = self.sources.lock().unwrap_or_else(PoisonError::into_inner);
        let by_events = self.seen.leads_to(now);
        for (resource, source) in self.resources.iter().zip(sources.iter_mut()) {
            let level = by_events && source.drain(resource, &observe);
            // Reload everything on the first call, or if the watch fell behind compaction.
            if !level && source.load(store, resource, &observe).is_none() {
                return;
            }
        }
        self.seen.reach(now);
    }
}

impl Source {
    /// Applies the last pending event of each object. Returns false if the watch is missing or broken.
    fn drain(
        &mut self,
        resource: &Resource,
        observe: &impl Fn(&Resource, &str, &str, Option<&Value>),
    ) -> bool {
        let Some(stream) = &mut self.stream else { return false };
        let mut latest = BTreeMap::new();
        while let Some(next) = stream.next_published() {
            let Ok(batch) = next else { return false };
            for event in &batch.events {
                let value = (event.kind == EventKind::Put).then(|| event.kv.value.clone());
                latest.insert(event.kv.key.clone(), value);
            }
        }
        for (key, value) in latest {
            if value.is_none() {
                self.keys.remove(&key[..]);
            } else if !self.keys.contains(&key[..]) {
                self.keys.insert(Box::from(&key[..]));
            }
            notify(resource, &key, value.as_deref(), observe);
        }
        true
    }

    /// Reports every object, then the deleted ones, and watches from that revision.
    fn load(
        &mut self,
        store: &Store,
        resource: &Resource,
        observe: &impl Fn(&Resource, &str, &str, Option<&Value>),
    ) -> Option<()> {
        self.stream = None;
        let prefix = storage::prefix(resource, "").ok()?;
        let found = store.range(&Range::prefix(prefix.clone())).ok()?;
        let there: HashSet<&[u8]> = found.kvs.iter().map(|kv| &kv.key[..]).collect();
        for kv in &found.kvs {
            self.keys.insert(Box::from(&kv.key[..]));
            notify(resource, &kv.key, Some(&kv.value), observe);
        }
        self.keys.retain(|key| {
            let stays = there.contains(&key[..]);
            if !stays {
                notify(resource, key, None, observe);
            }
            stays
        });
        self.stream =
            Some(store.watch(Watch::new(KeyRange::prefix(prefix)).start_revision(found.revision + 1)));
        Some(())
    }
}

fn notify(
    resource: &Resource,
    key: &[u8],
    value: Option<&[u8]>,
    observe: &impl Fn(&Resource, &str, &str, Option<&Value>),
) {
    let key = String::from_utf8_lossy(key);
    let mut parts = key.rsplit('/');
    let name = parts.next().unwrap_or_default();
    let namespace = if resource.namespaced { parts.next().unwrap_or_default() } else { "" };
    let object = match value.map(|v| storage::decode(resource, v)) {
        None => None,
        Some(Ok(object)) => Some(object),
        Some(Err(error)) => {
            tracing::error!(%key, %error, "authorization ignores an unreadable object");
            None
        }
    };
    observe(resource, namespace, name, object.as_ref());
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::time::Duration;

    use etcd::{Put, disk::SimDisk};

    use super::*;

    #[test]
    fn reading_anew_forgets_only_what_is_gone() {
        let resource = api::resource("", "v1", "configmaps").unwrap();
        let (store, writer) = Store::open(etcd::Config::default(), Arc::new(SimDisk::seeded(1))).unwrap();
        let set = SyncedResources::new(vec![resource]);
        let look = || {
            let notifications = Mutex::new(Vec::new());
            let note = |_: &Resource, _: &str, name: &str, _: Option<&Value>| {
                notifications.lock().unwrap().push(name.to_owned());
            };
            set.catch_up(&store, note);
            notifications.into_inner().unwrap()
        };
        let notifications = std::thread::scope(|threads| {
            threads.spawn(|| writer.run(|| Duration::ZERO));
            let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
            let put = |name: &str| {
                let key = format!("/registry/configmaps/default/{name}");
                runtime.block_on(store.put(Put::new(key, "k8s\0"))).unwrap();
            };
            put("stays");
            let first = look();
            // As if the stream had broken, and a deletion had been missed.
            {
                let mut sources = set.sources.lock().unwrap();
                sources[0].stream = None;
                sources[0].keys.insert(Box::from(&b"/registry/configmaps/default/gone"[..]));
            }
            put("new");
            let second = look();
            (0..10).for_each(|_| put("new"));
            let third = look();
            store.stop();
            (first, second, third)
        });
        assert_eq!(notifications.0, ["stays"]);
        assert_eq!(notifications.1, ["new", "stays", "gone"]);
        assert_eq!(notifications.2, ["new"], "ten writes of an object are decoded once");
        assert_eq!(set.sources.lock().unwrap()[0].keys.len(), 2);
    }

    /// A revision is readable shortly before its events are delivered. This test always has a reader in that
    /// window.
    #[test]
    fn nothing_is_missed() {
        let resource = api::resource("", "v1", "configmaps").unwrap();
        let disk = Arc::new(SimDisk::seeded(1));
        let (store, writer) = Store::open(etcd::Config::default(), disk).unwrap();
        let (set, seen) = (SyncedResources::new(vec![resource]), Mutex::new(BTreeSet::new()));
        let look = || {
            let note = |_: &Resource, _: &str, name: &str, _: Option<&Value>| {
                seen.lock().unwrap().insert(name.to_owned());
            };
            set.catch_up(&store, note);
        };
        let done = AtomicBool::new(false);
        std::thread::scope(|threads| {
            threads.spawn(|| writer.run(|| Duration::ZERO));
            threads.spawn(|| {
                while !done.load(Ordering::Relaxed) {
                    look();
                }
            });
            let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
            let missed = (0..3000).find(|number| {
                let key = format!("/registry/configmaps/default/{number}");
                runtime.block_on(store.put(Put::new(key, "k8s\0"))).unwrap();
                look();
                !seen.lock().unwrap().contains(&number.to_string())
            });
            done.store(true, Ordering::Relaxed);
            store.stop();
            assert_eq!(missed, None);
        });
    }
}
