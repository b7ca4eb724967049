//! The top of the API server: its configuration, its listener and its request pipeline.
//!
//! [`ApiServer::build`] assembles a server from a [`Config`]. [`ApiServer::handle`] (in `pipeline`) processes
//! one request, and [`serve`] feeds it from network connections.

mod chaos_endpoint;
mod client_connection;
mod cluster_endpoint;
mod heartbeat_router;
mod in_process;
mod listener;
pub mod metrics_endpoint;
mod pipeline;
mod rapid_reset;
mod request_metrics;
mod rollout_endpoint;
mod streams;
pub mod tls;
mod upkeep;

use std::{
    collections::BTreeMap,
    net::IpAddr,
    sync::{Arc, Mutex, Weak, atomic::AtomicBool},
    time::Duration,
};

use apimachinery::clock::{Clock, Entropy};
use client::LeaderConfig;
use etcd::Store;
use futures::future::BoxFuture;
use tasks::Tasks;

use crate::allocator::{Allocators, Cidr};
use crate::apiservices::peers::{GATE, Peers};
use crate::apiservices::stand_in::StandIn;
use crate::authentication::revocation::Revocations;
use crate::body::Body;
use crate::connection::{Address, EgressRoute, egress::Egress};
use crate::encryption::Encryption;
use crate::history::History;
use crate::proxy::Backend;
use crate::request::{Peer, UserInfo};
use crate::runtime_config::ServedResources;
use crate::state::Settings;
use crate::storage::Storage;
use crate::{admission, audit, authentication, authorization};

pub use self::listener::{serve, serve_all};
pub use crate::state::cluster_handler::{ClusterHandler, ClusterRequest};
pub use crate::state::{ApiServer, JoinHandler, RolloutHandler};

/// The server's configuration. [`Config::new`] has upstream's defaults.
pub struct Config {
    pub authentication: authentication::Config,
    pub authorization: Vec<authorization::AuthorizerEntry>,
    pub admission: admission::Chain,
    /// Issues service account tokens. Without it, TokenRequests fail.
    pub issuer: Option<Arc<authentication::service_account::Issuer>>,
    /// `--service-cluster-ip-range`: one CIDR, or one per IP family.
    pub service_cidrs: Vec<Cidr>,
    /// `--service-node-port-range`: first and last.
    pub node_ports: (u16, u16),
    /// The address that the `kubernetes` Service points at.
    pub advertise: Option<(IpAddr, u16)>,
    /// TLS configuration for connections to kubelets. By default, their certificates are not verified, and no
    /// client certificate is sent.
    pub kubelet_tls: Arc<rustls::ClientConfig>,
    /// Serve `metrics.k8s.io` from kubelet statistics, unless an extension server does.
    pub metrics_api: bool,
    /// `--kubelet-preferred-address-types`. Upstream's default starts with the host name, which may not
    /// resolve in a `corten up` cluster.
    pub kubelet_address_types: Vec<String>,
    /// `--kubelet-port`, for nodes that name none.
    pub kubelet_port: u16,
    /// `--event-ttl`.
    pub event_ttl: Duration,
    /// `--request-timeout`, for requests that are not long-running.
    pub request_timeout: Duration,
    /// `--min-request-timeout`: watches last this long or up to twice as long, unless they say otherwise.
    pub min_watch: Duration,
    /// `--shutdown-watch-termination-grace-period`; zero: watches end at once.
    pub watch_grace: Duration,
    /// `--shutdown-send-retry-after`.
    pub sends_retry_after: bool,
    /// Size limit for request bodies, in bytes.
    pub max_body: usize,
    /// Size limit of the encoding cache, in bytes.
    pub encoding_bytes: usize,
    /// The host name, which identifies this API server among its peers.
    pub hostname: String,
    /// `--endpoint-reconciler-type=lease`: the `kubernetes` Service leads to [`Config::advertise`].
    pub publish_endpoints: bool,
    /// `--max-requests-inflight` and `--max-mutating-requests-inflight`.
    pub max_in_flight: (u32, u32),
    /// `--enable-priority-and-fairness`.
    pub fair: bool,
    /// `--goaway-chance`: the fraction of HTTP/2 requests that trigger a GOAWAY.
    pub goaway_chance: f64,
    /// `--etcd-compaction-interval`; zero: nothing is compacted.
    pub compaction: Duration,
    /// `--runtime-config`.
    pub served: ServedResources,
    /// `--feature-gates`.
    pub gates: api::feature_gates::Gates,
    /// `--coordinated-leadership-*`: the leader election for the server that runs coordinated elections. Each
    /// server generates its own identity.
    pub coordinator: LeaderConfig,
    /// `--livez-grace-period`: how long `/livez` tolerates unfinished startup hooks.
    pub livez_grace: Duration,
    /// `--service-account-jwks-uri`: where relying parties find the keys, if not at this server.
    pub jwks_uri: Option<String>,
    /// `--cors-allowed-origins` and `--strict-transport-security-directives`.
    pub headers: crate::browser_headers::BrowserHeaders,
    /// `--allow-privileged`.
    pub allow_privileged: bool,
    /// The connection settings for extension servers.
    pub aggregator: crate::apiservices::Config,
    /// The connection settings for peer API servers. They get the same client certificate as extension
    /// servers.
    pub peers: crate::apiservices::peers::Config,
    /// The CA, in PEM, of the servers that may stand in for this one: see [`ApiServer::set_stand_in`].
    pub stand_in_authority: Option<String>,
    /// `--egress-selector-config-file`.
    pub egress: Egress,
    /// The controller manager and the scheduler run in this process, so ComponentStatus need not probe them.
    pub whole: bool,
    /// Serves `corten config set` and `corten upgrade`.
    pub rollout_handler: Option<RolloutHandler>,
    /// Serves the paths below [`ClusterHandler::PREFIX`].
    pub cluster_handler: Option<ClusterHandler>,
    /// Admits further servers to a cluster of `corten up`.
    pub join_handler: Option<JoinHandler>,
    /// Serves the Ingress's routes to workers.
    pub node_feed: Option<crate::proxy::node_feed::NodeFeed>,
    /// Tells workers which pods may read their metrics.
    pub scraper_check: Option<crate::proxy::scraper_check::ScraperCheck>,
    /// Accept tunnels from nodes, unless [`Config::egress`] names a proxy for the cluster.
    pub node_tunnels: bool,
    /// `--audit-policy-file` and the audit backends.
    pub auditor: Option<Arc<audit::Auditor>>,
    /// `--encryption-provider-config`. It must have been started on the same store as the server.
    pub encryption: Option<Arc<Encryption>>,
    /// `--history-retention`. The caller must also run [`crate::history::History::run`].
    pub history: Option<crate::history::Config>,
    /// `--usage-retention`. The caller must also run [`ApiServer::record_usage`].
    pub usage: Option<crate::usage::Config>,
    /// Serve `/corten/chaos`, where an administrator turns on injected faults. Only for test clusters.
    pub chaos: bool,
    /// The flag values by name, for `/flagz`.
    pub flags: BTreeMap<String, String>,
    /// The tasks of the process, which the server's join. With them, `/healthz` has the check `tasks`.
    pub tasks: Option<Tasks>,
}

impl Config {
    pub fn new(authentication: authentication::Config) -> Self {
        Self {
            authentication,
            authorization: vec![authorization::Mode::Node.into(), authorization::Mode::Rbac.into()],
            admission: admission::Chain::default(),
            issuer: None,
            service_cidrs: "10.96.0.0/12".parse().into_iter().collect(),
            node_ports: (30000, 32767),
            advertise: None,
            kubelet_tls: Arc::new(crate::connection::trust::insecure_client_config().with_no_client_auth()),
            metrics_api: false,
            kubelet_address_types: ["InternalIP", "InternalDNS", "Hostname", "ExternalIP", "ExternalDNS"]
                .map(String::from)
                .into(),
            kubelet_port: 10250,
            event_ttl: Duration::from_secs(3600),
            request_timeout: Duration::from_secs(60),
            min_watch: Duration::from_secs(1800),
            watch_grace: Duration::ZERO,
            sends_retry_after: false,
            max_body: 3 << 20,
            encoding_bytes: 16 << 20,
            hostname: "localhost".into(),
            publish_endpoints: true,
            max_in_flight: (400, 200),
            fair: true,
            goaway_chance: 0.0,
            compaction: Duration::from_secs(300),
            served: ServedResources::default(),
            gates: api::feature_gates::Gates::default(),
            coordinator: LeaderConfig::new("kube-system", "leader-election-controller", ""),
            livez_grace: Duration::ZERO,
            jwks_uri: None,
            headers: crate::browser_headers::BrowserHeaders::default(),
            allow_privileged: true,
            aggregator: crate::apiservices::Config::default(),
            peers: crate::apiservices::peers::Config::default(),
            stand_in_authority: None,
            egress: Egress::default(),
            whole: false,
            rollout_handler: None,
            cluster_handler: None,
            join_handler: None,
            node_feed: None,
            scraper_check: None,
            node_tunnels: false,
            auditor: None,
            encryption: None,
            history: None,
            usage: None,
            chaos: false,
            flags: BTreeMap::new(),
            tasks: None,
        }
    }
}

impl ApiServer {
    /// Builds the server on a store. It reads Services (for their allocations) and RBAC objects, but writes
    /// nothing: `bootstrap::run` does that.
    pub fn build(
        config: Config,
        store: Store,
        clock: Arc<dyn Clock>,
        entropy: Arc<dyn Entropy>,
    ) -> Arc<Self> {
        let (peers, peer_address) = (
            Peers::new(&config.peers, &config.egress.control_plane, config.aggregator.identity.as_ref()),
            published_peer_address(&config),
        );
        let stand_in = config
            .stand_in_authority
            .as_deref()
            .map(|pem| StandIn::new(pem, config.aggregator.identity.clone()));
        let allocators = Arc::new(Allocators::new(&config.service_cidrs, config.node_ports, entropy.clone()));
        let rbac = Arc::<authorization::rbac::Rbac>::default();
        let node =
            Arc::new(authorization::node::Node::new(crate::bootstrap::policy::node_rules(&config.gates)));
        let metrics = crate::metrics::Metrics::default();
        let mut storage = Storage::new(store, config.encryption, config.encoding_bytes, config.event_ttl);
        storage.times = metrics.store_times();
        let tasks = config.tasks.clone().unwrap_or_default().independent().named("apiserver");
        let shutdown = tasks.shutdown().clone();
        let metrics_versions =
            if config.metrics_api { crate::metrics_api::versions(config.gates.release()) } else { &[] };
        let server = Arc::new(Self {
            conversions: crate::state::conversion_webhook::Conversions::default(),
            webhooks: crate::webhook::Client::new(
                storage.clone(),
                entropy.clone(),
                config.egress.clone(),
                &config.gates,
            ),
            catalog: crate::crd::Catalog::new(storage.store(), shutdown.clone()),
            history: config.history.map(|config| History::new(config, storage.clone(), clock.clone())),
            usage: config
                .usage
                .map(|config| crate::usage::Usage::new(config, storage.clone(), clock.clone())),
            revocations: config.authentication.has_records.then(|| Revocations::new(storage.clone())),
            chaos: config.chaos.then(Default::default),
            storage,
            started: clock.now(),
            clock,
            audit_ids: audit::ids::AuditIds::new(&*entropy),
            auditor: config.auditor,
            entropy,
            authenticator: authentication::Authenticator::new(config.authentication),
            authorizer: Arc::new(authorization::Authorizer::new(config.authorization, rbac, node)),
            admission: config.admission,
            issuer: config.issuer,
            allocators,
            kubelets: Backend::new(config.egress.cluster.clone(), config.kubelet_tls),
            tunnels: (config.node_tunnels && matches!(config.egress.cluster, EgressRoute::Direct))
                .then(Arc::default),
            shutdown,
            tasks,
            ending: crate::state::shutdown::GracefulShutdown::new(
                config.watch_grace,
                config.sends_retry_after,
            ),
            ready: AtomicBool::new(false),
            lease_holder: tokio::sync::Mutex::default(),
            has_published_port: AtomicBool::new(false),
            storage_versions_pending: AtomicBool::new(
                config.gates.enabled(crate::bootstrap::storage_versions::GATE),
            ),
            terminating: AtomicBool::new(false),
            hooks: Mutex::default(),
            flow: crate::flowcontrol::FlowControl::new(
                config.fair,
                config.max_in_flight,
                config.request_timeout,
            ),
            metrics,
            openapi: crate::state::openapi_cache::Documents::new(config.served.clone()),
            aggregator: crate::apiservices::Aggregator::new(
                config.aggregator,
                config.egress.cluster.clone(),
                metrics_versions,
            ),
            peers,
            stand_in,
            scrapes: crate::state::kubelet_stats::Scrapes::default(),
            served: config.served,
            gates: config.gates,
            settings: Settings {
                service_cidrs: config.service_cidrs,
                advertise: config.advertise,
                peer_address,
                kubelet_address_types: config.kubelet_address_types,
                kubelet_port: config.kubelet_port,
                event_ttl: config.event_ttl,
                request_timeout: config.request_timeout,
                min_watch: config.min_watch,
                max_body: config.max_body,
                coordinator: config.coordinator,
                livez_grace: config.livez_grace,
                jwks_uri: config.jwks_uri,
                headers: config.headers,
                allow_privileged: config.allow_privileged,
                hostname: config.hostname,
                publish_endpoints: config.publish_endpoints,
                goaway_chance: config.goaway_chance,
                compaction: config.compaction,
                egress: config.egress,
                whole: config.whole,
                checks_tasks: config.tasks.is_some(),
                rollout_handler: config.rollout_handler,
                cluster_handler: config.cluster_handler,
                join_handler: config.join_handler,
                node_feed: config.node_feed,
                scraper_check: config.scraper_check,
                flags: config.flags,
            },
        });
        let own = Arc::downgrade(&server);
        let _ = server.webhooks.here.set(Box::new(move |request| Self::ask(own.clone(), request)));
        server.authorizer.follow(server.storage.store());
        server.admission.count_initial_loads(server.started);
        crate::registry::restore(&server);
        server
    }

    /// Handles a loopback request.
    fn ask(own: Weak<Self>, request: http::Request<Body>) -> BoxFuture<'static, http::Response<Body>> {
        Box::pin(async move {
            match own.upgrade() {
                Some(server) => server.handle(Peer::Identity(UserInfo::loopback().into()), request).await,
                None => crate::response::text(503, "the API server has stopped"),
            }
        })
    }

    /// Draws whether this request triggers a GOAWAY (`--goaway-chance`), so that its client reconnects,
    /// possibly to another server.
    pub(crate) fn wants_goaway(&self) -> bool {
        let chance = self.settings.goaway_chance;
        if chance <= 0.0 {
            return false;
        }
        let mut bytes = [0; 4];
        self.entropy.fill(&mut bytes);
        f64::from(u32::from_le_bytes(bytes)) / f64::from(u32::MAX) < chance
    }

    /// Ends every watch. Further requests are still served, except for those that `ending` rejects.
    pub fn stop(&self) {
        self.begin_shutdown();
        self.ending.begin();
        self.shutdown.cancel();
    }
}

/// The address that this server advertises to peers.
pub(crate) fn published_peer_address(config: &Config) -> Option<Address> {
    let of_clients = config.advertise.map(|(ip, port)| Address { host: ip.to_string(), port });
    config.peers.advertise.clone().or(of_clients).filter(|_| config.gates.enabled(GATE))
}
