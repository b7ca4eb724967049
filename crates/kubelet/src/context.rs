//! The state that all parts of one kubelet share.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use api::core::v1::{Container, Pod, Service};
use apimachinery::clock::{Clock, Entropy};
use client::{Client, Informer};
use cri::v1::LinuxContainerResources;
use tasks::Tasks;
use tokio::sync::watch;

use crate::cm::allocations::Allocations;
use crate::cm::{CgroupManager, swap};
use crate::config::Config;
use crate::events::Events;
use crate::images::Images;
use crate::objects::Objects;
use crate::pod::fields::Facts;
use crate::pod::{dns, spec};
use crate::probe::Probes;
use crate::runtime::Runtime;
use crate::terminations::Terminations;
use crate::volumes::pod_certificates::PodCertificates;
use crate::volumes::tokens::Tokens;
use crate::volumes::trust_bundles::TrustBundles;

/// The capacity of this machine.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Machine {
    /// CPU in millicores.
    pub milli_cpu: i64,
    /// Memory in bytes.
    pub memory: i64,
    /// The size in bytes of the file system that holds the root directory.
    pub disk: i64,
}

/// Whether the runtime can run pods. The errors are messages for the node's Ready condition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Readiness {
    pub runtime: Result<(), String>,
    pub network: Result<(), String>,
}

impl Readiness {
    /// The readiness of a runtime that is down for the given reason.
    pub fn down(why: &str) -> Readiness {
        let why = Err(format!("container runtime is down: {why}"));
        Readiness { runtime: why.clone(), network: why }
    }
}

pub struct Context {
    pub config: Config,
    pub clock: Arc<dyn Clock>,
    pub entropy: Arc<dyn Entropy>,
    pub client: Client,
    pub tasks: Tasks,
    pub runtime: Runtime,
    pub images: Images,
    pub objects: Objects,
    pub tokens: Tokens,
    pub trust_bundles: TrustBundles,
    pub pod_certificates: PodCertificates,
    pub probes: Arc<Probes>,
    pub events: Events,
    pub terminations: Terminations,
    pub cgroups: CgroupManager,
    pub cpus: crate::cm::cpus::CpuManager,
    pub memory: Option<crate::cm::memory::MemoryManager>,
    pub topology: Option<crate::cm::numa::TopologyManager>,
    pub huge_pages: crate::cm::hugepages::HugePages,
    pub user_namespaces: crate::cm::userns::UserNamespaces,
    pub csi: crate::csi::Csi,
    pub volume_stats: crate::volumes::stats::StatsCache,
    pub devices: crate::devices::Devices,
    pub metrics: crate::metrics::Metrics,
    /// Makes the node status be computed now.
    pub node_changed: tokio::sync::Notify,
    /// Makes the runtime be asked now whether it has a pod network.
    pub network_changed: tokio::sync::Notify,
    pub services: Informer<Service>,
    pub node: crate::node::NodeCache,
    pub machine: Machine,
    /// The thermal throttle directories in sysfs, which are masked in containers.
    pub throttle_counters: Vec<String>,
    /// Node allocatable: CPU in millicores, then memory and ephemeral storage in bytes.
    pub allocatable: [i64; 3],
    /// The resources allocated to the node's pods.
    pub allocations: Allocations,
    pub host_ips: Vec<String>,
    pub readiness: watch::Receiver<Readiness>,
    pub eviction: crate::eviction::State,
    /// Whether logind has announced a shutdown.
    pub shutting_down: watch::Sender<bool>,
    /// See [`crate::Sandboxes::cut_off`].
    pub cut_off: watch::Sender<BTreeSet<String>>,
    pub network_gates: Mutex<Vec<Arc<crate::NetworkGate>>>,
    pub search_domains: crate::search_domains::SearchDomains,
    pub restoration: crate::restoration::Restoration,
    pub more_metrics: crate::MetricsSources,
    pub volume_stream: std::sync::OnceLock<crate::VolumeStreamProgram>,
}

impl Context {
    /// The node's IPs as pods see them. A cloud provider's replace those that the kubelet has found.
    pub fn pod_host_ips(&self) -> Vec<String> {
        let node = self.config.external_cloud_provider.then(|| self.node.cached()).flatten();
        let addresses = node.as_ref().and_then(|node| node.status.as_ref()?.addresses.as_deref());
        let of_cloud = addresses.map(crate::node::cloud::host_ips).filter(|ips| !ips.is_empty());
        of_cloud.unwrap_or_else(|| self.host_ips.clone())
    }

    pub fn facts(&self, pod_ips: Vec<String>) -> Facts {
        Facts { pod_ips, host_ips: self.pod_host_ips(), allocatable: self.allocatable }
    }

    pub fn pod_dir(&self, uid: &str) -> PathBuf {
        crate::volumes::pod_dir(&self.config.root_dir, uid)
    }

    /// The configured behaviour, if this node can limit swap by itself.
    pub fn swap_behavior(&self) -> swap::SwapBehavior {
        match self.cgroups.swap_accounting() {
            Some(linux::cgroup::Version::V2) => self.config.swap_behavior,
            _ => swap::SwapBehavior::NoSwap,
        }
    }

    /// Frees the exclusive CPUs and the memory of the pods with these UIDs, which have no running container.
    pub fn release_assignments(&self, has_ended: impl Fn(&str) -> bool) -> Result<(), String> {
        self.cpus.release(&has_ended).and(self.memory.as_ref().map_or(Ok(()), |it| it.release(&has_ended)))
    }

    /// `None` if a pod's cgroup gets no CFS quota. One would throttle exclusive CPUs for no gain.
    pub fn pod_cpu_period(&self, pod: &Pod) -> Option<u64> {
        self.config.cpu_period().filter(|_| !self.cpus.has_exclusive(spec::uid(pod)))
    }

    /// Why this node cannot enforce the limits of a container, if it cannot.
    pub fn unenforceable_limit(&self, pod: &Pod, container: &Container) -> Option<String> {
        let mut needed = crate::cm::limits::needed_controllers(pod, container, self.config.cpu_cfs_quota);
        needed.extend(self.config.pod_pids_limit.filter(|limit| *limit > 0).map(|_| "pids"));
        let name = needed.into_iter().find(|name| !self.cgroups.has_controller(name))?;
        Some(format!(
            "the {name} limit cannot be enforced, because the node lacks the {name} cgroup controller: enable it \
             on the kernel's command line, or remove the limit"
        ))
    }

    /// Adapts a container's limits to its exclusive CPUs and to this node's cgroup controllers, and limits
    /// its huge pages and swap, and sets its memory QoS.
    pub fn fit_resources(&self, pod: &Pod, container: &Container, limits: &mut LinuxContainerResources) {
        if limits.cpu_quota > 0 && !self.cpus.exclusive(spec::uid(pod), &container.name).is_empty() {
            limits.cpu_quota = -1;
        }
        limits.hugepage_limits = self.huge_pages.container_limits(pod, container);
        self.cgroups.drop_unsupported(limits);
        if let Some(settings) = self.cgroups.memory_qos {
            let ([_, memory, _], page_size) = (self.allocatable, self.cgroups.page_size);
            limits.unified.extend(settings.of_container(pod, container, memory, page_size).unified());
        }
        if let Some(version) = self.cgroups.swap_accounting() {
            let total = linux::sysinfo::memory().map_or(0, |memory| memory.swap_total);
            let allowance =
                swap::allowance(self.config.swap_behavior, pod, container, self.machine.memory, total);
            swap::restrict(limits, version, allowance);
        }
    }

    /// A pod's log directory.
    pub fn log_dir(&self, pod: &Pod) -> PathBuf {
        self.config.pod_logs_dir.join(crate::pod::sandbox::log_directory(pod))
    }

    /// The annotation value that marks a sandbox as this kubelet's.
    pub fn owner(&self) -> String {
        self.config.sandbox_owner.as_ref().unwrap_or(&self.config.root_dir).to_string_lossy().into_owned()
    }

    /// A pod's DNS settings, with warnings.
    pub async fn dns(&self, pod: &Pod) -> Result<(cri::v1::DnsConfig, Vec<String>), String> {
        let config = &self.config;
        let mut host = match config.resolver_config.as_str() {
            "" => None,
            path => match std::fs::read_to_string(path) {
                Ok(text) => Some(dns::parse(&text)),
                // The node has no resolv.conf, so pods get only the cluster DNS.
                Err(e) if e.kind() == std::io::ErrorKind::NotFound => Some(Default::default()),
                Err(e) => return Err(format!("reading {path}: {e}")),
            },
        };
        if let Some(host) = &mut host {
            self.remove_wildcard_domains(pod, host).await;
        }
        let cluster = dns::Cluster {
            servers: config.cluster_dns.iter().map(ToString::to_string).collect(),
            domain: config.cluster_domain.clone(),
        };
        Ok(dns::pod_dns(pod, host.as_ref(), &cluster))
    }

    /// The Service environment variables of a pod.
    pub fn service_variables(&self, pod: &Pod) -> Result<BTreeMap<String, String>, String> {
        if !spec::is_static(pod) && !self.services.has_synced() {
            return Err("services have not yet been read at least once, cannot construct envvars".into());
        }
        let links = spec::spec(pod).enable_service_links.unwrap_or(true);
        Ok(crate::pod::env::service_variables(self.services.store(), spec::namespace(pod), links))
    }

    /// A few random hexadecimal digits.
    pub fn random_name(&self) -> String {
        let mut bytes = [0; 4];
        self.entropy.fill(&mut bytes);
        hex::encode(bytes)
    }
}
