//! The aggregation layer: proxies some groups and versions to extension servers, transparently for clients
//! (upstream's kube-aggregator, KEP-263).
//!
//! Every group version has an APIService. [`registration`] creates the local ones. An APIService with a
//! Service is remote: [`follow`] probes its server and updates the status, [`forward`] proxies requests with
//! the user's identity, and [`documents`] caches its discovery and OpenAPI, which [`discovery`] and
//! [`openapi`] merge with the local ones. [`peers`] handles the cluster's other API servers in the same way.
//!
//! The APIService cache watches the store, and catches up when a request arrives. Without extension servers
//! nothing runs, and a request costs one comparison.
//!
//! **Invariant.** A request is authenticated and authorized here before any part of it is forwarded, and it
//! is always forwarded with the user's identity.

pub(crate) mod availability;
pub(crate) mod discovery;
mod documents;
pub(crate) mod follow;
mod forward;
mod merge;
pub(crate) mod openapi;
pub mod peers;
pub mod registration;
pub(crate) mod resolve;
pub mod service;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock};

use etcd::Store;
use rustls::client::ResolvesClientCert;
use tokio::sync::Notify;
use tree::Value;

pub(crate) use self::forward::forward;
use self::service::{Description, Reference, group_version};
use crate::authorization::Set;
use crate::connection::{Server, Way, trust::Trust};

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
    pub remote: Option<Arc<Remote>>,
}

/// An extension server as one APIService names it.
pub(crate) struct Remote {
    pub reference: Reference,
    pub server: Arc<Server>,
    pub documents: Mutex<documents::Documents>,
}

impl Remote {
    pub(crate) fn documents(&self) -> MutexGuard<'_, documents::Documents> {
        self.documents.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The cache of APIServices.
pub struct Aggregator {
    config: Config,
    /// How extension servers are reached.
    way: Way,
    /// Whether this server can serve `metrics.k8s.io` itself, which needs kubelet credentials.
    pub(crate) has_metrics: bool,
    followed: Set,
    /// By name.
    known: RwLock<BTreeMap<String, Arc<Service>>>,
    /// The number of remote APIServices.
    remote: AtomicUsize,
    /// The served versions of custom resources; `None` until they are first reported.
    custom: Mutex<Option<BTreeSet<registration::GroupVersion>>>,
    /// Notified when custom versions are added or removed.
    changed: Notify,
    /// Transitions to unavailable, counted by name and reason.
    lost: Mutex<BTreeMap<(String, String), u64>>,
    merged: openapi::Merged,
}

impl Aggregator {
    pub fn new(config: Config, way: Way, has_metrics: bool) -> Self {
        Self {
            config,
            way,
            has_metrics,
            followed: Set::new(api::resource(service::OWN_GROUP, "v1", "apiservices").into_iter().collect()),
            known: RwLock::default(),
            remote: AtomicUsize::new(0),
            custom: Mutex::default(),
            changed: Notify::new(),
            lost: Mutex::default(),
            merged: openapi::Merged::default(),
        }
    }

    /// Sets the served versions of custom resources. Their APIServices are created and maintained, and those
    /// of other custom versions are deleted. Cheap if nothing has changed.
    pub fn serve_custom(&self, versions: BTreeSet<registration::GroupVersion>) {
        let mut custom = self.custom();
        if custom.as_ref() != Some(&versions) {
            *custom = Some(versions);
            self.changed.notify_one();
        }
    }

    fn custom(&self) -> MutexGuard<'_, Option<BTreeSet<registration::GroupVersion>>> {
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

    fn remote(&self, reference: &Reference) -> Arc<Remote> {
        let identity = self.config.identity.clone();
        let trust = Trust { authorities: &reference.authority, anybody: reference.insecure, identity };
        let server = Server::new(self.way.clone(), reference.server_name(), &trust, true);
        Arc::new(Remote {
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
    pub(crate) fn elsewhere(&self, store: &Store, path: &str) -> Option<Arc<Service>> {
        self.catch_up(store);
        if self.remote.load(Ordering::Acquire) == 0 {
            return None;
        }
        let (group, version) = group_version(path)?;
        let known = self.known.read().unwrap_or_else(PoisonError::into_inner);
        known.get(&registration::name_of(group, version)).filter(|found| found.remote.is_some()).cloned()
    }

    /// Counts a transition from available to unavailable.
    fn count_loss(&self, name: &str, reason: &str) {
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
