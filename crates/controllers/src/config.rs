//! The configuration of the controllers.

use std::sync::Arc;
use std::time::Duration;

use api::feature_gates::Gates;
use futures::future::BoxFuture;
use jiff::tz::TimeZone;
use kinds::jwt::SigningKey;
use tokio::sync::watch;

use crate::certificates::signer::Signers;
use crate::concurrency::Concurrency;
use crate::{AutoscalerConfig, EndpointsConfig};

const YEAR: Duration = Duration::from_secs(365 * 86_400);

/// The PEM CA bundle with which pods verify the API server. The holder of a clone can replace it while the
/// controllers run.
#[derive(Clone, Debug)]
pub struct RootCa(watch::Sender<String>);

impl RootCa {
    pub fn new(pem: &str) -> RootCa {
        RootCa(watch::Sender::new(pem.to_owned()))
    }

    /// Replaces the bundle. Setting the same value sends no notification.
    pub fn set(&self, pem: &str) {
        self.0.send_if_modified(|current| std::mem::replace(current, pem.to_owned()) != pem);
    }

    pub(crate) fn get(&self) -> String {
        self.0.borrow().clone()
    }

    /// Returns a task that calls `renewed` after each later change.
    pub(crate) fn follow(&self, renewed: impl Fn() + Send + 'static) -> BoxFuture<'static, ()> {
        let mut changes = self.0.subscribe();
        Box::pin(async move {
            while changes.changed().await.is_ok() {
                renewed();
            }
        })
    }
}

/// The key that signs the tokens in Secrets. The holder of a clone can replace it while the controllers run.
#[derive(Clone, Debug)]
pub struct TokenKey(watch::Sender<Arc<SigningKey>>);

impl TokenKey {
    pub fn new(key: Arc<SigningKey>) -> TokenKey {
        TokenKey(watch::Sender::new(key))
    }

    pub fn set(&self, key: Arc<SigningKey>) {
        self.0.send_replace(key);
    }

    pub(crate) fn get(&self) -> Arc<SigningKey> {
        self.0.borrow().clone()
    }
}

/// Removes a file or directory tree, and succeeds if it does not exist.
pub type RemoveTree = fn(std::path::PathBuf) -> BoxFuture<'static, std::io::Result<()>>;

/// The configuration of all controllers. [`Config::default`] has upstream's defaults.
#[derive(Clone, Debug)]
pub struct Config {
    /// As `--controllers`: `name` enables a controller, `-name` disables it, and `*` enables all that are on
    /// by default.
    pub controllers: Vec<String>,
    /// The CA bundle published in every namespace as `kube-root-ca.crt`. Empty disables the publisher.
    pub root_ca: RootCa,
    /// The cluster's pod CIDR, such as `10.244.0.0/16`. Empty disables node IPAM.
    pub cluster_cidr: String,
    /// The Service CIDRs, which are never allocated to nodes.
    pub service_cluster_ip_range: String,
    /// The prefix lengths of a node's pod CIDR, for IPv4 and for IPv6.
    pub node_cidr_mask_sizes: [u8; 2],
    /// A label selector for the nodes whose health is checked. Empty selects all.
    pub monitored_nodes: String,
    /// How often node health is checked.
    pub node_monitor_period: Duration,
    /// A node without a heartbeat for this long is considered unreachable.
    pub node_monitor_grace_period: Duration,
    /// The grace period for a node that has never reported its status.
    pub node_startup_grace_period: Duration,
    /// Evictions per second and zone while the zone is healthy.
    pub node_eviction_rate: f64,
    /// The eviction rate in a large unhealthy zone. A small unhealthy zone has no evictions.
    pub secondary_node_eviction_rate: f64,
    /// A zone of more nodes than this is large.
    pub large_cluster_size_threshold: usize,
    /// The fraction of not-ready nodes (at least three) at which a zone is unhealthy.
    pub unhealthy_zone_threshold: f64,
    /// How long to wait before deleting the content of a deleted namespace, so that every API server has seen
    /// the deletion. Upstream's servers need that. It may be zero if all are Corten's, which check the namespace
    /// in the transaction that creates an object.
    pub namespace_deletion_delay: Duration,
    /// Whether volumes are provisioned dynamically.
    pub enable_dynamic_provisioning: bool,
    /// If set, an unhealthy node keeps the volumes that it uses until it is tainted as out of service.
    pub disable_force_detach_on_timeout: bool,
    /// Terminated pods above this number are deleted, oldest first. 0 keeps them all.
    pub terminated_pod_gc_threshold: usize,
    /// The CA of each signer. Without any CA, CSRs stay unsigned.
    pub signers: Signers,
    /// The maximum lifetime of issued certificates.
    pub signing_duration: Duration,
    /// The key that signs the tokens stored in Secrets. Without it, these Secrets get no token.
    pub service_account_key: Option<TokenKey>,
    /// Auto-generated legacy service account tokens are cleaned up once they have been unused for this long.
    pub legacy_token_clean_up_period: Duration,
    /// Whether objects whose owners are gone are deleted.
    pub enable_garbage_collector: bool,
    /// The longest interval between syncs of a terminating namespace.
    pub namespace_sync_period: Duration,
    /// The longest interval between recalculations of a quota. Zero recalculates only after changes.
    pub resource_quota_sync_period: Duration,
    /// The number of concurrent syncs per controller.
    pub concurrency: Concurrency,
    /// The feature gates.
    pub gates: Gates,
    /// The time zone of CronJobs that specify none.
    pub time_zone: TimeZone,
    /// Settings of the horizontal pod autoscaler.
    pub autoscaler: AutoscalerConfig,
    /// Settings of the Endpoints and EndpointSlice controllers.
    pub endpoints: EndpointsConfig,
    /// Deletes the content of a `hostPath` volume with the `Delete` policy. Without it, such a volume fails.
    pub remove_host_path: Option<RemoveTree>,
}

impl Default for Config {
    fn default() -> Config {
        Config {
            controllers: vec!["*".into()],
            root_ca: RootCa::new(""),
            cluster_cidr: String::new(),
            service_cluster_ip_range: String::new(),
            node_cidr_mask_sizes: [24, 64],
            monitored_nodes: String::new(),
            node_monitor_period: Duration::from_secs(5),
            node_monitor_grace_period: Duration::from_secs(50),
            node_startup_grace_period: Duration::from_secs(60),
            node_eviction_rate: 0.1,
            secondary_node_eviction_rate: 0.01,
            large_cluster_size_threshold: 50,
            unhealthy_zone_threshold: 0.55,
            namespace_deletion_delay: Duration::from_secs(5),
            enable_dynamic_provisioning: true,
            disable_force_detach_on_timeout: false,
            terminated_pod_gc_threshold: 12500,
            signers: Signers::default(),
            signing_duration: YEAR,
            service_account_key: None,
            legacy_token_clean_up_period: YEAR,
            enable_garbage_collector: true,
            namespace_sync_period: Duration::from_secs(300),
            resource_quota_sync_period: Duration::from_secs(300),
            concurrency: Concurrency::default(),
            gates: Gates::default(),
            time_zone: TimeZone::UTC,
            autoscaler: AutoscalerConfig::default(),
            endpoints: EndpointsConfig::default(),
            remove_host_path: None,
        }
    }
}

/// An invalid configuration.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct ConfigError(pub(crate) String);
