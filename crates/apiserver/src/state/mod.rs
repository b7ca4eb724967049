//! The state that all requests share, and the context of one write.
//!
//! [`ApiServer`] holds the storage, the authenticator, the admission chain and the other long-lived parts.
//! `server` builds it and implements the request pipeline on it. [`scope::Scope`] describes one write, and
//! `registry` implements the write path on it.

mod access;
pub mod chaos;
pub(crate) mod cluster_handler;
pub(crate) mod conversion_webhook;
pub(crate) mod identity;
pub(crate) mod kubelet_stats;
pub(crate) mod loopback;
pub mod manager_conversions;
pub(crate) mod openapi_cache;
pub mod scope;
pub(crate) mod shutdown;
pub(crate) mod store_health;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use apimachinery::{
    clock::{Clock, Entropy},
    schema::ResourceRef,
};
use client::LeaderConfig;
use tasks::Tasks;
use tokio_util::sync::CancellationToken;

use crate::allocator::{Allocators, Cidr};
use crate::apiservices::peers::Peers;
use crate::connection::{Address, egress::Egress};
use crate::proxy::{Backend, node_tunnel::Tunnels};
use crate::runtime_config::ServedResources;
use crate::storage::Storage;
use crate::{admission, audit, authentication, authorization};

/// The API server. Cheap to call from many tasks; built once.
pub struct ApiServer {
    pub storage: Storage,
    pub clock: Arc<dyn Clock>,
    pub(crate) started: jiff::Timestamp,
    pub entropy: Arc<dyn Entropy>,
    pub authenticator: authentication::Authenticator,
    /// `None` unless [`authentication::Config::has_records`] is set.
    pub(crate) revocations: Option<authentication::revocation::Revocations>,
    pub authorizer: Arc<authorization::Authorizer>,
    pub admission: admission::Chain,
    pub issuer: Option<Arc<authentication::service_account::Issuer>>,
    pub allocators: Arc<Allocators>,
    pub kubelets: Backend,
    /// `None` if this server takes no tunnels.
    pub(crate) tunnels: Option<Arc<Tunnels>>,
    /// Cancelled on shutdown, which ends all watches.
    pub shutdown: CancellationToken,
    /// The background tasks, which stop on `shutdown`.
    pub(crate) tasks: Tasks,
    pub(crate) ending: Arc<shutdown::GracefulShutdown>,
    /// Set once the bootstrap objects exist.
    pub ready: AtomicBool,
    /// This process's holder identity in its Lease. Locked while the Lease is written, so that no renewal
    /// undoes its deletion.
    pub(crate) lease_holder: tokio::sync::Mutex<String>,
    /// Whether this server has written its port to the `kubernetes` Service, which it does once.
    pub(crate) has_published_port: AtomicBool,
    /// The server has not published its storage versions yet (`bootstrap::storage_versions`).
    pub(crate) storage_versions_pending: AtomicBool,
    /// Set when shutdown begins. `/readyz` then fails, but requests are still served.
    pub terminating: AtomicBool,
    /// The post-start hooks of `bootstrap::run` that have finished.
    pub(crate) hooks: Mutex<BTreeSet<String>>,
    pub flow: crate::flowcontrol::FlowControl,
    pub(crate) audit_ids: audit::ids::AuditIds,
    pub(crate) auditor: Option<Arc<audit::Auditor>>,
    pub settings: Settings,
    pub metrics: crate::metrics::Metrics,
    pub served: ServedResources,
    pub gates: api::feature_gates::Gates,
    pub openapi: openapi_cache::Documents,
    /// Routes requests to extension servers.
    pub aggregator: crate::apiservices::Aggregator,
    /// The peer API servers, if proxying to them is enabled.
    pub peers: Option<Peers>,
    /// Only a server with a member of a replicated store has it.
    pub stand_in: Option<crate::apiservices::stand_in::StandIn>,
    /// The cached kubelet statistics.
    pub scrapes: kubelet_stats::Scrapes,
    /// The custom resources.
    pub catalog: crate::crd::Catalog,
    /// The history of objects, if it is kept.
    pub history: Option<crate::history::History>,
    /// The last day's usage, if it is recorded.
    pub usage: Option<crate::usage::Usage>,
    /// Only the server of a test cluster has it.
    pub(crate) chaos: Option<chaos::Chaos>,
    /// Calls webhooks.
    pub webhooks: crate::webhook::Client,
    pub(crate) conversions: conversion_webhook::Conversions,
}

impl ApiServer {
    /// Starts a background task that reads its state from the store, and so can be restarted.
    pub(crate) fn start_task<F>(
        self: &Arc<Self>,
        name: &str,
        mut run: impl FnMut(Arc<Self>, Tasks) -> F + Send + 'static,
    ) where
        F: Future<Output: tasks::Exit> + Send + 'static,
    {
        let server = self.clone();
        self.tasks.restarting(name, move |tasks| run(server.clone(), tasks));
    }

    /// The transport to the kubelet of this Node.
    pub(crate) fn kubelet_of(&self, node: &tree::Value) -> Backend {
        let name = node["metadata"]["name"].as_str().unwrap_or_default();
        let tunnel = self.tunnels.as_ref().and_then(|tunnels| tunnels.of(name));
        // On its own, the API server verifies only the address, as upstream.
        self.kubelets.for_node(self.settings.whole.then_some(name), tunnel)
    }
}

/// The plain values of `server::Config`.
#[derive(Clone, Debug)]
pub struct Settings {
    pub service_cidrs: Vec<Cidr>,
    pub advertise: Option<(IpAddr, u16)>,
    /// The address at which peers reach this server; `None` if it is not published.
    pub peer_address: Option<Address>,
    pub kubelet_address_types: Vec<String>,
    pub kubelet_port: u16,
    pub event_ttl: Duration,
    pub request_timeout: Duration,
    pub min_watch: Duration,
    pub max_body: usize,
    pub coordinator: LeaderConfig,
    pub livez_grace: Duration,
    pub jwks_uri: Option<String>,
    pub headers: crate::browser_headers::BrowserHeaders,
    pub allow_privileged: bool,
    pub hostname: String,
    pub publish_endpoints: bool,
    pub goaway_chance: f64,
    pub compaction: Duration,
    pub egress: Egress,
    pub whole: bool,
    /// Whether `/healthz` has the check `tasks`.
    pub checks_tasks: bool,
    pub rollout_handler: Option<RolloutHandler>,
    pub cluster_handler: Option<cluster_handler::ClusterHandler>,
    pub join_handler: Option<JoinHandler>,
    pub node_feed: Option<crate::proxy::node_feed::NodeFeed>,
    pub scraper_check: Option<crate::proxy::scraper_check::ScraperCheck>,
    pub flags: BTreeMap<String, String>,
}

type HandleJoin = dyn Fn(Option<std::net::IpAddr>, bytes::Bytes) -> futures::future::BoxFuture<'static, (u16, String)>
    + Send
    + Sync;

/// Turns the client's address and the body of a `POST` to [`JoinHandler::PATH`] into a status code and a text. The
/// request is neither authenticated nor authorized: the handler checks a token of its own.
#[derive(Clone)]
pub struct JoinHandler(pub Arc<HandleJoin>);

impl JoinHandler {
    pub const PATH: &str = "/corten/v1/join";
}

impl std::fmt::Debug for JoinHandler {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(JoinHandler::PATH)
    }
}

type HandleRollout = dyn Fn(Option<String>, bytes::Bytes) -> futures::future::BoxFuture<'static, (u16, bytes::Bytes)>
    + Send
    + Sync;

/// Turns the name of the calling node, if it is one, and the body of a request to [`RolloutHandler::PATH`] into a status
/// code and a body. The handler decides who may do what, so that no role can grant it.
#[derive(Clone)]
pub struct RolloutHandler(pub Arc<HandleRollout>);

impl RolloutHandler {
    pub const PATH: &str = "/corten/v1/rollout";
}

impl std::fmt::Debug for RolloutHandler {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(RolloutHandler::PATH)
    }
}

impl ApiServer {
    /// Everything that is served, built-in kinds first.
    pub fn resources(&self) -> Vec<ResourceRef> {
        let custom = self.catalog.all().into_iter().map(ResourceRef::Custom);
        self.served.iter().map(ResourceRef::from).chain(custom).collect()
    }

    /// Makes `/readyz` fail, so that load balancers stop sending requests. Requests are still served.
    pub fn begin_shutdown(&self) {
        self.terminating.store(true, Ordering::Release);
    }

    pub(crate) fn finish_hooks(&self, names: impl Iterator<Item = &'static str>) {
        let mut hooks = self.hooks.lock().unwrap_or_else(PoisonError::into_inner);
        hooks.extend(names.map(str::to_owned));
    }

    /// Whether a post-start hook has finished.
    pub(crate) fn hook_is_finished(&self, name: &str) -> bool {
        self.hooks.lock().unwrap_or_else(PoisonError::into_inner).contains(name)
    }
}
