//! One informer per kind for the whole process, like client-go's `SharedInformerFactory`.

use std::any::Any;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};

use apimachinery::clock::Entropy;
use tasks::Tasks;
use tokio_util::sync::CancellationToken;

use crate::informer::AnyInformer;
use crate::{Client, Gvr, Informer, Kind, ListParams, Object};

/// The resource, the type that its objects are decoded into, and the selectors.
type EntryKey = (Gvr, &'static str, ListParams);

/// A factory of informers over all namespaces. Cheap to clone; clones share.
#[derive(Clone)]
pub struct SharedInformers {
    inner: Arc<Inner>,
    /// The informers requested through this handle and its clones.
    requested: Arc<Mutex<BTreeSet<EntryKey>>>,
}

struct Inner {
    client: Client,
    entropy: Arc<dyn Entropy>,
    entries: Mutex<BTreeMap<EntryKey, Entry>>,
}

struct Entry {
    informer: Box<dyn Any + Send>,
    erased: AnyInformer,
    /// Stops the informer. Set once it runs.
    stop: Option<CancellationToken>,
}

// These two are outside `SharedInformers::shared`, which is compiled for every kind.
fn find<'a>(entries: &'a BTreeMap<EntryKey, Entry>, key: &EntryKey) -> Option<&'a dyn Any> {
    Some(&*entries.get(key)?.informer)
}

fn insert(
    entries: &mut BTreeMap<EntryKey, Entry>,
    key: EntryKey,
    informer: Box<dyn Any + Send>,
    erased: AnyInformer,
) {
    entries.insert(key, Entry { informer, erased, stop: None });
}

impl SharedInformers {
    /// Creates an empty factory.
    pub fn new(client: Client, entropy: Arc<dyn Entropy>) -> SharedInformers {
        let inner = Inner { client, entropy, entries: Mutex::default() };
        SharedInformers { inner: Arc::new(inner), requested: Arc::default() }
    }

    /// A handle to the same informers that waits only for those requested through it. A kind that is not
    /// served must not block controllers that do not use it.
    pub fn scoped(&self) -> SharedInformers {
        SharedInformers { inner: self.inner.clone(), requested: Arc::default() }
    }

    /// The client that the informers use.
    pub fn client(&self) -> &Client {
        &self.inner.client
    }

    /// The shared informer of a kind. It runs once [`SharedInformers::start`] is called.
    pub fn get<K: Kind>(&self) -> Informer<K> {
        self.select(ListParams::default())
    }

    /// The informer for the objects of a kind that match selectors. Callers with equal selectors share it.
    pub fn select<K: Kind>(&self, params: ListParams) -> Informer<K> {
        let (client, entropy) = (self.inner.client.clone(), self.inner.entropy.clone());
        self.shared((K::gvr(), std::any::type_name::<K>(), params.clone()), || {
            Informer::<K>::new(client, "", params, entropy)
        })
    }

    /// The shared informer of a kind whose objects `trim` reduces before they are cached. Callers with the same
    /// function share it.
    pub fn trimmed<K: Kind, F: Fn(&mut K) + Send + Sync + 'static>(&self, trim: F) -> Informer<K> {
        let (client, entropy) = (self.inner.client.clone(), self.inner.entropy.clone());
        let key = (K::gvr(), std::any::type_name::<F>(), ListParams::default());
        self.shared(key, || Informer::compact(client, K::gvr(), ListParams::default(), trim, entropy))
    }

    /// The shared metadata informer of a resource, decoded into `K`.
    pub fn metadata<K: Object>(&self, gvr: &Gvr) -> Informer<K> {
        let (client, entropy) = (self.inner.client.clone(), self.inner.entropy.clone());
        let all = ListParams::default();
        let key = (gvr.clone(), std::any::type_name::<K>(), all.clone());
        self.shared(key, || Informer::metadata(client, gvr.clone(), "", all, entropy))
    }

    fn shared<K: Object>(&self, key: EntryKey, make: impl FnOnce() -> Informer<K>) -> Informer<K> {
        let mut entries = self.request(&key);
        if let Some(found) = find(&entries, &key).and_then(<dyn Any>::downcast_ref::<Informer<K>>) {
            return found.clone();
        }
        let informer = make();
        insert(&mut entries, key, Box::new(informer.clone()), informer.erased());
        informer
    }

    /// Notes that this handle waits for the informer, and locks the entries.
    fn request(&self, key: &EntryKey) -> MutexGuard<'_, BTreeMap<EntryKey, Entry>> {
        self.requested().insert(key.clone());
        self.entries()
    }

    /// Starts the requested informers that are not running yet. May be called again after more were requested.
    pub fn start(&self, tasks: &Tasks) {
        for entry in self.entries().values_mut() {
            if entry.stop.is_none() {
                let stop = tasks.shutdown().child_token();
                entry.erased.clone().start(&tasks.until(stop.clone()));
                entry.stop = Some(stop);
            }
        }
    }

    /// Stops the informers of a resource that is no longer served. A later request gets a new informer.
    pub fn forget(&self, gvr: &Gvr) {
        self.requested().retain(|(other, ..)| other != gvr);
        self.entries().retain(|(other, ..), entry| {
            let keep = other != gvr;
            if let Some(stop) = entry.stop.as_ref().filter(|_| !keep) {
                stop.cancel();
            }
            keep
        });
    }

    /// Waits until all informers requested through this handle so far have synced, including those that are
    /// not started yet. Returns false if `shutdown` came first.
    pub async fn wait_for_sync(&self, shutdown: &CancellationToken) -> bool {
        let informers: Vec<_> = {
            let (requested, entries) = (self.requested(), self.entries());
            requested.iter().filter_map(|key| entries.get(key)).map(|entry| entry.erased.clone()).collect()
        };
        for informer in informers {
            if !informer.wait_for_sync(shutdown).await {
                return false;
            }
        }
        true
    }

    fn requested(&self) -> MutexGuard<'_, BTreeSet<EntryKey>> {
        self.requested.lock().unwrap_or_else(|poisoned| poisoned.into_inner())
    }

    fn entries(&self) -> MutexGuard<'_, BTreeMap<EntryKey, Entry>> {
        self.inner.entries.lock().unwrap_or_else(|poisoned| poisoned.into_inner())
    }
}
