//! The aggregator's state: the stored APIServices with their connections and cached documents, and the peer
//! API servers. Each lookup first catches up with the store.
//!
//! `aggregator` has the proxy and the controllers that work on this state.

pub(crate) mod openapi;
pub mod peers;
pub mod service;
pub mod stand_in;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc, Mutex, MutexGuard, PoisonError, RwLock,
        atomic::{AtomicUsize, Ordering},
    },
};

use etcd::Store;
use rustls::client::ResolvesClientCert;
use tokio::sync::Notify;
use tree::Value;

use self::service::{Description, Reference, group_version};
use crate::authorization::SyncedResources;
use crate::connection::{EgressRoute, Server, trust::Trust};

/// The aggregator's configuration.
#[derive(Clone, Default)]
pub struct Config {
    /// `--proxy-client-cert-file`: the client certificate that makes extension servers trust the identity
    /// headers.
    pub identity: Option<Arc<dyn ResolvesClientCert>>,
    /// `--enable-aggregator-routing`: go to a Service's endpoints, not to its cluster IP.
    pub to_endpoints: bool,
    /// `--aggregator-reject-forwarding-redirect`.
    pub forwards_redirects: bool,
}

/// An APIService and, if it is remote, the state of its server.
pub(crate) struct Service {
    pub description: Description,
    pub remote: Option<Arc<RemoteServer>>,
}

/// An extension server as one APIService names it.
pub(crate) struct RemoteServer {
    pub reference: Reference,
    pub server: Arc<Server>,
    pub documents: Mutex<Documents>,
}

impl RemoteServer {
    pub(crate) fn documents(&self) -> MutexGuard<'_, Documents> {
        self.documents.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The cache of APIServices.
pub struct Aggregator {
    pub(crate) config: Config,
    /// How extension servers are reached.
    way: EgressRoute,
    /// The versions of `metrics.k8s.io` that this server can serve itself; none without kubelet credentials.
    pub(crate) metrics_versions: &'static [&'static str],
    followed: SyncedResources,
    /// By name.
    known: RwLock<BTreeMap<String, Arc<Service>>>,
    /// The number of remote APIServices.
    remote: AtomicUsize,
    /// The served versions of custom resources; `None` until they are first reported.
    custom: Mutex<Option<BTreeSet<self::service::GroupVersion>>>,
    /// Notified when custom versions are added or removed.
    pub(crate) changed: Notify,
    /// Transitions to unavailable, counted by name and reason.
    lost: Mutex<BTreeMap<(String, String), u64>>,
    merged: openapi::MergeCache,
}

impl Aggregator {
    pub fn new(config: Config, way: EgressRoute, metrics_versions: &'static [&'static str]) -> Self {
        Self {
            config,
            way,
            metrics_versions,
            followed: SyncedResources::new(
                api::resource(service::OWN_GROUP, "v1", "apiservices").into_iter().collect(),
            ),
            known: RwLock::default(),
            remote: AtomicUsize::new(0),
            custom: Mutex::default(),
            changed: Notify::new(),
            lost: Mutex::default(),
            merged: openapi::MergeCache::default(),
        }
    }

    /// Sets the served versions of custom resources. Their APIServices are created and maintained, and those
    /// of other custom versions are deleted. Cheap if nothing has changed.
    pub fn serve_custom(&self, versions: BTreeSet<self::service::GroupVersion>) {
        let mut custom = self.custom();
        if custom.as_ref() != Some(&versions) {
            *custom = Some(versions);
            self.changed.notify_one();
        }
    }

    pub(crate) fn custom(&self) -> MutexGuard<'_, Option<BTreeSet<self::service::GroupVersion>>> {
        self.custom.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Applies the store's changes since the last call.
    fn catch_up(&self, store: &Store) {
        self.followed.catch_up(store, |_, _, name, object| self.observe(name, object));
    }

    fn write(&self, change: impl FnOnce(&mut BTreeMap<String, Arc<Service>>)) {
        let mut known = self.known.write().unwrap_or_else(PoisonError::into_inner);
        change(&mut known);
        let remote = known.values().filter(|service| service.remote.is_some()).count();
        self.remote.store(remote, Ordering::Release);
    }

    fn observe(&self, name: &str, object: Option<&Value>) {
        self.write(|known| {
            let before = known.remove(name);
            let Some(object) = object else { return };
            let description = Description::new(object);
            let remote = description.service.as_ref().map(|reference| {
                // Keep connections and cached documents if the server is the same.
                let kept = before.as_ref().and_then(|before| before.remote.clone());
                kept.filter(|kept| kept.reference == *reference).unwrap_or_else(|| self.remote(reference))
            });
            known.insert(name.to_owned(), Arc::new(Service { description, remote }));
        });
    }

    fn remote(&self, reference: &Reference) -> Arc<RemoteServer> {
        let identity = self.config.identity.clone();
        let trust =
            Trust { authorities: &reference.authority, skip_verification: reference.insecure, identity };
        let server = Server::new(self.way.clone(), reference.server_name(), &trust, true);
        Arc::new(RemoteServer {
            reference: reference.clone(),
            server: Arc::new(server),
            documents: Mutex::default(),
        })
    }

    /// Every APIService, by name.
    pub(crate) fn services(&self, store: &Store) -> Vec<Arc<Service>> {
        self.catch_up(store);
        self.known.read().unwrap_or_else(PoisonError::into_inner).values().cloned().collect()
    }

    /// The APIService of that name.
    pub(crate) fn service(&self, store: &Store, name: &str) -> Option<Arc<Service>> {
        self.catch_up(store);
        self.known.read().unwrap_or_else(PoisonError::into_inner).get(name).cloned()
    }

    /// The remote APIService that handles a path.
    pub(crate) fn remote_service(&self, store: &Store, path: &str) -> Option<Arc<Service>> {
        self.catch_up(store);
        if self.remote.load(Ordering::Acquire) == 0 {
            return None;
        }
        let (group, version) = group_version(path)?;
        let known = self.known.read().unwrap_or_else(PoisonError::into_inner);
        known.get(&self::service::name_of(group, version)).filter(|found| found.remote.is_some()).cloned()
    }

    /// Counts a transition from available to unavailable.
    pub(crate) fn count_loss(&self, name: &str, reason: &str) {
        let mut lost = self.lost.lock().unwrap_or_else(PoisonError::into_inner);
        *lost.entry((name.to_owned(), reason.to_owned())).or_default() += 1;
    }

    /// Writes the metrics under upstream's names (`controllers/status/metrics`).
    pub(crate) fn write_metrics(&self, store: &Store, out: &mut String) {
        use exposition::Samples;
        let help = "[ALPHA] 1 for an APIService that is not available, else 0.";
        let mut family = Samples::gauge(out, "aggregator_unavailable_apiservice", help);
        for service in self.services(store) {
            family.sample(&[("name", &service.description.name)], u8::from(!service.description.available));
        }
        let help = "[ALPHA] Transitions of an APIService to unavailable, by reason.";
        let mut family = Samples::counter(out, "aggregator_unavailable_apiservice_total", help);
        for ((name, reason), count) in &*self.lost.lock().unwrap_or_else(PoisonError::into_inner) {
            family.sample(&[("name", name), ("reason", reason)], count);
        }
    }
}

/// The cached documents.
#[derive(Default)]
pub(crate) struct Documents {
    /// The version's entry in the aggregated form, `{"version", "resources"}`.
    pub discovery: Option<Value>,
    /// Whether the last discovery fetch succeeded.
    pub fresh: bool,
    pub(crate) discovery_tag: String,
    /// The URL of its OpenAPI v3 document, which identifies the contents.
    pub newer: Option<String>,
    /// Its part of an OpenAPI v2 document.
    pub older: Option<Arc<openapi::Specification>>,
    pub(crate) older_tag: String,
}
