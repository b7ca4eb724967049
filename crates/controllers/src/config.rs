//! What the controllers are told.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use jiff::tz::TimeZone;
use kinds::jwt::SigningKey;
use tokio::sync::watch;

use crate::certificates::signer::Signers;
use crate::tuning::Concurrency;
use crate::{AutoscalerConfig, EndpointsConfig};

const YEAR: Duration = Duration::from_secs(365 * 86_400);

/// The PEM certificates by which pods know the API server. Who keeps a clone can renew them while the controllers run.
#[derive(Clone, Debug)]
pub struct RootCa(watch::Sender<String>);

impl RootCa {
    pub fn new(pem: &str) -> RootCa {
        RootCa(watch::Sender::new(pem.to_owned()))
    }

    /// The same as before wakes nobody.
    pub fn set(&self, pem: &str) {
        self.0.send_if_modified(|current| std::mem::replace(current, pem.to_owned()) != pem);
    }

    pub(crate) fn get(&self) -> String {
        self.0.borrow().clone()
    }

    /// A task that calls `renewed` after each change from now on.
    pub(crate) fn follow(&self, renewed: impl Fn() + Send + 'static) -> BoxFuture<'static, ()> {
        let mut changes = self.0.subscribe();
        Box::pin(async move {
            while changes.changed().await.is_ok() {
                renewed();
            }
        })
    }
}

/// What the controllers need to know. The values of [`Config::default`] are upstream's.
#[derive(Clone, Debug)]
pub struct Config {
    /// As `--controllers`: names, `-name` to leave one out, `*` for all that are on by default.
    pub controllers: Vec<String>,
    /// PEM certificates that `kube-root-ca.crt` carries into every namespace; empty leaves that controller out.
    pub root_ca: RootCa,
    /// The address range of all pods, such as `10.244.0.0/16`; empty leaves node IPAM out.
    pub cluster_cidr: String,
    /// The address ranges of Services, of which nodes get no part.
    pub service_cluster_ip_range: String,
    /// The prefix lengths of a node's part of it, for IPv4 and for IPv6.
    pub node_cidr_mask_sizes: [u8; 2],
    /// How often the nodes are looked at.
    pub node_monitor_period: Duration,
    /// A node that has not been heard from for this long is taken for lost.
    pub node_monitor_grace_period: Duration,
    /// The same for one that has never reported.
    pub node_startup_grace_period: Duration,
    /// Evictions per second and zone while the zone is healthy.
    pub node_eviction_rate: f64,
    /// The same while a large zone is not; in a small one there are none then.
    pub secondary_node_eviction_rate: f64,
    /// A zone of more nodes than this is large.
    pub large_cluster_size_threshold: usize,
    /// The share of its nodes, at least three, that are not ready in a zone that is not healthy.
    pub unhealthy_zone_threshold: f64,
    /// How long a namespace's content is left alone after its deletion, until every API server has seen it;
    /// may be zero where there is only one.
    pub namespace_deletion_delay: Duration,
    /// Whether volumes are made on demand, by those who provision them.
    pub enable_dynamic_provisioning: bool,
    /// A node that is not well keeps the volumes that it uses until it is tainted as out of service.
    pub disable_force_detach_on_timeout: bool,
    /// Ended pods above this number are deleted, the oldest first; 0 keeps them all.
    pub terminated_pod_gc_threshold: usize,
    /// Who signs certificates for whom; without authorities certificate requests stay unsigned.
    pub signers: Signers,
    /// How long those certificates live, at most.
    pub signing_duration: Duration,
    /// Signs the tokens that are kept in Secrets; without it they get none.
    pub service_account_key: Option<Arc<SigningKey>>,
    /// Tokens that old clusters made for every service account go when they were not used for this long.
    pub legacy_token_clean_up_period: Duration,
    /// Whether what nobody owns any more is deleted.
    pub enable_garbage_collector: bool,
    /// How often a namespace that is being deleted is looked at, at least.
    pub namespace_sync_period: Duration,
    /// How often a quota is counted anew, at least; zero: only after changes.
    pub resource_quota_sync_period: Duration,
    /// How many objects each controller looks at at once.
    pub concurrency: Concurrency,
    /// The feature MaxUnavailableStatefulSet.
    pub max_unavailable_stateful_set: bool,
    /// The feature StorageVersionAPI: API servers say in which versions they write.
    pub storage_version_api: bool,
    /// Where CronJobs that name no time zone read the clock.
    pub time_zone: TimeZone,
    /// What the autoscaler needs to know.
    pub autoscaler: AutoscalerConfig,
    /// What those need to know that look after Services' endpoints.
    pub endpoints: EndpointsConfig,
}

impl Default for Config {
    fn default() -> Config {
        Config {
            controllers: vec!["*".into()],
            root_ca: RootCa::new(""),
            cluster_cidr: String::new(),
            service_cluster_ip_range: String::new(),
            node_cidr_mask_sizes: [24, 64],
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
            max_unavailable_stateful_set: false,
            storage_version_api: false,
            time_zone: TimeZone::UTC,
            autoscaler: AutoscalerConfig::default(),
            endpoints: EndpointsConfig::default(),
        }
    }
}

/// A configuration that cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct ConfigError(pub(crate) String);
