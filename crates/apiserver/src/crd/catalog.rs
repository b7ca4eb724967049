//! The catalog of custom resources, built from the stored CRDs. Each lookup first applies the writes since
//! the previous one, so a CRD is served as soon as its status says so, and nothing waits for a cache.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc, Mutex, MutexGuard, PoisonError, RwLock,
        atomic::{AtomicU64, Ordering},
    },
};

use apimachinery::{
    gvk,
    schema::{Resource, ResourceRef},
};
use etcd::{EventKind, KeyRange, KeyValue, Range, Store, Watch, WatchStream};
use ordered::{CollectOrdered, StableSort};
use tokio_util::sync::CancellationToken;

use super::Definition;
use crate::store_format::keys;
use crate::synced_revision;

/// A CRD and the resources of its served versions, in order of preference.
type Entry = (Arc<Definition>, Vec<Arc<Resource>>);

/// Group and plural.
type Key = (Box<str>, Box<str>);

/// The CRDs that are served.
pub struct Catalog {
    store: Store,
    crds: Option<&'static Resource>,
    /// Cancelled when the server stops.
    shutdown: CancellationToken,
    seen: synced_revision::SyncedRevision,
    /// Incremented on each change, so that caches derived from all CRDs know when to rebuild.
    generation: AtomicU64,
    stream: Mutex<Option<WatchStream>>,
    /// By group and plural.
    known: RwLock<BTreeMap<Key, Entry>>,
}

impl Catalog {
    pub fn new(store: &Store, shutdown: CancellationToken) -> Self {
        Self {
            shutdown,
            store: store.clone(),
            crds: api::resource("apiextensions.k8s.io", "v1", "customresourcedefinitions"),
            seen: synced_revision::SyncedRevision::default(),
            generation: AtomicU64::new(1),
            stream: Mutex::default(),
            known: RwLock::default(),
        }
    }

    /// The custom resource with this name and version, if it is served.
    pub fn find(&self, group: &str, version: &str, plural: &str) -> Option<ResourceRef> {
        // A CRD's group always contains a dot.
        if !group.contains('.') {
            return None;
        }
        let entry = self.definition(group, plural)?;
        entry.1.into_iter().find(|resource| resource.version == version).map(ResourceRef::Custom)
    }

    /// The resource with this name, in its preferred version.
    pub fn preferred(&self, group: &str, plural: &str) -> Option<ResourceRef> {
        self.definition(group, plural)?.1.into_iter().next().map(ResourceRef::Custom)
    }

    /// The resource with this name in its storage version, whether or not that is served.
    pub(crate) fn stored(&self, group: &str, plural: &str) -> Option<Resource> {
        let (definition, _) = self.definition(group, plural)?;
        Some(super::definition::record(&definition, definition.storage, &tree::Value::Null))
    }

    /// The resource of this kind.
    pub fn by_kind(&self, group: &str, version: &str, kind: &str) -> Option<ResourceRef> {
        self.catch_up();
        let known = self.known.read().unwrap_or_else(PoisonError::into_inner);
        let of_group = known.iter().filter(|((g, _), _)| **g == *group);
        let mut records = of_group.flat_map(|(_, (_, records))| records);
        records.find(|r| r.version == version && r.kind == kind).cloned().map(ResourceRef::Custom)
    }

    /// The current state of the CRD with this name.
    pub(crate) fn defined(&self, group: &str, plural: &str) -> Option<Arc<Definition>> {
        self.definition(group, plural).map(|(definition, _)| definition)
    }

    fn definition(&self, group: &str, plural: &str) -> Option<Entry> {
        self.catch_up();
        let known = self.known.read().unwrap_or_else(PoisonError::into_inner);
        known.get(&(Box::from(group), Box::from(plural))).cloned()
    }

    /// Every resource that discovery lists, ordered by group, version preference and plural name.
    pub fn all(&self) -> Vec<Arc<Resource>> {
        self.catch_up();
        let known = self.known.read().unwrap_or_else(PoisonError::into_inner);
        let shown = known.values().filter(|(definition, _)| definition.established);
        let mut all: Vec<_> = shown.flat_map(|(_, records)| records.iter().cloned()).collect();
        all.stable_sort_by(|a, b| {
            a.group.cmp(&b.group).then_with(|| gvk::compare_versions(&b.version, &a.version))
        });
        all
    }

    /// A number that changes whenever a CRD does.
    pub fn generation(&self) -> u64 {
        self.catch_up();
        self.generation.load(Ordering::Acquire)
    }

    /// Applies the CRD writes since the last call. The first call loads all CRDs.
    pub(crate) fn catch_up(&self) {
        let Some(now) = self.seen.behind(&self.store) else { return };
        let mut stream = lock(&self.stream);
        if !stream.as_mut().is_some_and(|stream| self.seen.leads_to(now) && self.drain(stream)) {
            // This is the first call, or the watch was compacted: reload.
            *stream = self.load();
        }
        self.seen.reach(now);
    }

    /// Applies the pending events. Returns false if the watch has failed.
    fn drain(&self, stream: &mut WatchStream) -> bool {
        while let Some(next) = stream.next_published() {
            let Ok(batch) = next else { return false };
            for event in &batch.events {
                let now = (event.kind == EventKind::Put).then_some(&event.kv);
                self.observe(&event.kv.key, now);
            }
        }
        true
    }

    fn load(&self) -> Option<WatchStream> {
        let prefix = keys::prefix(self.crds?, "").ok()?;
        let found = self.store.range(&Range::prefix(prefix.clone())).ok()?;
        // Lookups run concurrently, so a CRD that still exists must never be missing.
        let there: BTreeSet<Key> = found.kvs.iter().filter_map(|kv| key_of(&kv.key)).collect_set();
        self.known.write().unwrap_or_else(PoisonError::into_inner).retain(|at, (definition, _)| {
            let stays = there.contains(at);
            if !stays {
                definition.current.cancel();
            }
            stays
        });
        for kv in &found.kvs {
            self.observe(&kv.key, Some(kv));
        }
        self.generation.fetch_add(1, Ordering::AcqRel);
        Some(self.store.watch(Watch::new(KeyRange::prefix(prefix)).start_revision(found.revision + 1)))
    }

    fn observe(&self, key: &[u8], kv: Option<&Arc<KeyValue>>) {
        let Some(at) = key_of(key) else { return };
        let before = self.known.read().unwrap_or_else(PoisonError::into_inner).get(&at).cloned();
        let before = before.map(|(definition, _)| definition);
        let entry = kv.and_then(|kv| Definition::read(self.crds?, kv, before.as_deref(), &self.shutdown));
        // End the watches that depend on the old CRD, so that their clients restart them.
        if let Some(before) = before
            && entry.as_ref().is_none_or(|(now, _)| !now.is_as(&before))
        {
            before.current.cancel();
        }
        let mut known = self.known.write().unwrap_or_else(PoisonError::into_inner);
        match entry {
            Some(entry) => drop(known.insert(at, entry)),
            None => drop(known.remove(&at)),
        }
        drop(known);
        self.generation.fetch_add(1, Ordering::AcqRel);
    }
}

/// The group and plural of the CRD stored under a key.
fn key_of(key: &[u8]) -> Option<Key> {
    let key = String::from_utf8_lossy(key);
    let (plural, group) = key.rsplit('/').next()?.split_once('.')?;
    Some((Box::from(group), Box::from(plural)))
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
