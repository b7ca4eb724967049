//! The kubelet's configuration. Names and defaults follow upstream's `KubeletConfiguration` and flags.
//! Parsing has no side effects.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use api::core::v1::Taint;
use api::feature_gates::Gates;
use tls::HandshakeOptions;

pub use crate::cm::CgroupDriver;
pub use crate::cm::cpus::settings::CpuManagerSettings;
pub use crate::cm::memory::settings::MemorySettings;
pub use crate::cm::memory_qos::MemoryQosSettings;
pub use crate::cm::numa::settings::TopologySettings;
pub use crate::cm::swap::SwapBehavior;
pub use crate::cm::userns::DEFAULT_IDS_PER_POD;
pub use crate::eviction::settings::{Eviction, Signal, SignalValues, Threshold};
pub use crate::images::access::plan::Verification;
pub use crate::images::gc::plan::ImageGc;
pub use crate::images::providers::CredentialProviderPaths;
pub use crate::log_rotation::policy::LogRotation;
pub use crate::rate_limit::RateLimit;
pub use crate::shutdown::settings::{GracefulShutdown, PriorityGroup};
pub use crate::static_pods::url::ManifestUrl;

/// The configuration of one kubelet.
#[derive(Debug, Clone)]
pub struct Config {
    /// The name of the Node object (`--hostname-override`, or else the hostname in lower case).
    pub node_name: String,
    /// The node address of type `Hostname`.
    pub hostname: String,
    /// The parent of the pod directories (`--root-dir`).
    pub root_dir: PathBuf,
    /// The path that marks this kubelet's sandboxes, if `root_dir` is only a link to it.
    pub sandbox_owner: Option<PathBuf>,
    /// The directory of pod logs (`podLogsDir`).
    pub pod_logs_dir: PathBuf,
    /// The directory of the legacy symlinks to container logs; `None` disables them.
    pub container_logs_dir: Option<PathBuf>,
    pub log_rotation: LogRotation,
    /// The directory that `/logs/` serves; `None` disables the endpoint (`enableSystemLogHandler`).
    pub system_log_dir: Option<PathBuf>,
    /// `unix:///…` (`containerRuntimeEndpoint`).
    pub container_runtime_endpoint: String,
    /// A runtime in this process, which is called instead of the endpoint.
    pub in_process_runtime: Option<cri::Client>,
    /// The timeout of runtime calls, except for pulls and streams.
    pub runtime_request_timeout: Duration,
    pub cluster_dns: Vec<IpAddr>,
    pub cluster_domain: String,
    /// The resolv.conf that pods inherit from; empty for none.
    pub resolver_config: String,
    /// The address of the HTTPS server. With port 0 the kernel picks a port.
    pub address: IpAddr,
    pub port: u16,
    /// The port for plain HTTP without authentication. Only 0, which disables it, is supported.
    pub read_only_port: u16,
    /// The address of the `/healthz` endpoint; `None` disables it.
    pub healthz: Option<std::net::SocketAddr>,
    /// The serving certificate and key. Both are reloaded when they change.
    pub tls_cert_file: PathBuf,
    pub tls_private_key_file: PathBuf,
    /// The serving certificate is requested from the cluster, so its file may be missing. Handshakes fail
    /// until it exists.
    pub server_tls_bootstrap: bool,
    /// `tlsMinVersion` and `tlsCipherSuites`.
    pub tls_agreement: HandshakeOptions,
    /// The CA for client certificates. With `None`, no client certificate is accepted.
    pub client_ca_file: Option<PathBuf>,
    /// Whether requests without credentials are authenticated as `system:anonymous`.
    pub anonymous_auth: bool,
    /// `Webhook` sends a SubjectAccessReview to the API server; `AlwaysAllow` skips authorization.
    pub authorization: Authorization,
    pub max_pods: u32,
    /// `podPidsLimit`. `None` means half of the machine's PIDs, and 0 or less no limit.
    pub pod_pids_limit: Option<i64>,
    /// `kubeAPIQPS` and `kubeAPIBurst`.
    pub api_rate: RateLimit,
    /// `eventRecordQPS` and `eventBurst`.
    pub event_rate: RateLimit,
    /// `registryPullQPS` and `registryBurst`.
    pub pull_rate: RateLimit,
    /// The parent cgroup of all of this kubelet's pods (`cgroupRoot`).
    pub cgroup_root: String,
    /// Used only if the container runtime does not report its own driver (`cgroupDriver`).
    pub cgroup_driver: CgroupDriver,
    /// The cgroup that the kubelet moves itself into; empty for none.
    pub kubelet_cgroups: String,
    /// The cgroup for the processes of the root cgroup; empty for none.
    pub system_cgroups: String,
    pub swap_behavior: SwapBehavior,
    pub cpu_manager: CpuManagerSettings,
    pub memory_manager: MemorySettings,
    pub memory_qos: MemoryQosSettings,
    pub topology_manager: TopologySettings,
    /// How many user and group IDs a pod with a user namespace gets (`userNamespaces.idsPerPod`).
    pub ids_per_pod: u32,
    pub shutdown: GracefulShutdown,
    /// Whether the kubelet creates QoS and pod cgroups (`cgroupsPerQOS`).
    pub cgroups_per_qos: bool,
    pub cpu_cfs_quota: bool,
    pub cpu_cfs_quota_period: Duration,
    /// The longest back-off of a container that keeps failing.
    pub max_container_restart_period: Duration,
    /// Whether a container's other processes survive when one is OOM-killed. With cgroup v1 they always do.
    pub single_process_oom_kill: bool,
    /// The file or directory of static pod manifests; `None` disables static pods.
    pub static_pod_path: Option<PathBuf>,
    /// A second source of static pods, with the headers of its requests and the time between them.
    pub static_pod_url: Option<ManifestUrl>,
    pub static_pod_url_header: http::HeaderMap,
    pub http_check_frequency: Duration,
    /// The node IPs, the primary one first. If empty, one is detected.
    pub node_ips: Vec<IpAddr>,
    /// The Node's addresses of the type `ExternalIP`.
    pub external_ips: Vec<IpAddr>,
    /// Whether the kubelet creates its Node object.
    pub register_node: bool,
    pub node_labels: BTreeMap<String, String>,
    pub register_with_taints: Vec<Taint>,
    pub provider_id: String,
    /// `--cloud-provider=external`.
    pub external_cloud_provider: bool,
    pub eviction: Eviction,
    /// The quantities subtracted from Allocatable, by resource name.
    pub reserved: BTreeMap<String, String>,
    pub seccomp_default: bool,
    /// The SELinux label of containers' files. With `None`, it is that of the node's policy.
    pub container_file_label: Option<linux::selinux::Label>,
    /// The sysctls that pods may set in addition to the safe ones: names, or prefixes that end in `*`.
    pub allowed_unsafe_sysctls: Vec<String>,
    pub serialize_image_pulls: bool,
    /// The limit when pulls are not serialized.
    pub max_parallel_image_pulls: Option<usize>,
    pub image_gc: ImageGc,
    pub image_verification: Verification,
    pub credential_providers: Option<CredentialProviderPaths>,
    pub node_status_update_frequency: Duration,
    pub node_status_report_frequency: Duration,
    pub node_lease_duration: Duration,
    pub sync_frequency: Duration,
    pub file_check_frequency: Duration,
    pub node_status_max_images: usize,
    /// How many dead instances of each container are kept, for `kubectl logs --previous`.
    pub max_dead_containers_per_container: usize,
    /// The version that the kubelet reports in the node status.
    pub version: String,
    pub gates: Gates,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Authorization {
    Webhook,
    AlwaysAllow,
}

impl Config {
    pub(crate) fn runtime(&self) -> Result<cri::Client, cri::Error> {
        let client = match &self.in_process_runtime {
            Some(client) => client.clone(),
            None => cri::Client::lazy(&self.container_runtime_endpoint)?,
        };
        Ok(client.with_timeout(self.runtime_request_timeout))
    }

    /// The CFS period in microseconds; `None` if CPU limits are not enforced.
    pub(crate) fn cpu_period(&self) -> Option<u64> {
        u64::try_from(self.cpu_cfs_quota_period.as_micros()).ok().filter(|_| self.cpu_cfs_quota)
    }

    /// Upstream's defaults, including its directory layout, for a node with this name.
    pub fn new(node_name: &str) -> Config {
        Config {
            node_name: node_name.to_owned(),
            hostname: node_name.to_owned(),
            root_dir: "/var/lib/kubelet".into(),
            sandbox_owner: None,
            pod_logs_dir: "/var/log/pods".into(),
            container_logs_dir: Some("/var/log/containers".into()),
            log_rotation: LogRotation::default(),
            system_log_dir: Some("/var/log".into()),
            container_runtime_endpoint: "unix:///run/containerd/containerd.sock".into(),
            in_process_runtime: None,
            runtime_request_timeout: cri::DEFAULT_TIMEOUT,
            cluster_dns: Vec::new(),
            cluster_domain: "cluster.local".into(),
            resolver_config: "/etc/resolv.conf".into(),
            address: IpAddr::from([0, 0, 0, 0]),
            port: 10250,
            read_only_port: 0,
            healthz: Some(([127, 0, 0, 1], 10248).into()),
            tls_cert_file: PathBuf::new(),
            tls_private_key_file: PathBuf::new(),
            server_tls_bootstrap: false,
            tls_agreement: HandshakeOptions::default(),
            client_ca_file: None,
            anonymous_auth: false,
            authorization: Authorization::Webhook,
            max_pods: 110,
            pod_pids_limit: None,
            api_rate: RateLimit { qps: 0, burst: 100 },
            event_rate: RateLimit { qps: 0, burst: 100 },
            pull_rate: RateLimit { qps: 0, burst: 10 },
            cgroup_root: "/".into(),
            cgroup_driver: CgroupDriver::default(),
            kubelet_cgroups: String::new(),
            system_cgroups: String::new(),
            swap_behavior: SwapBehavior::default(),
            cpu_manager: CpuManagerSettings::default(),
            memory_manager: MemorySettings::default(),
            memory_qos: MemoryQosSettings::default(),
            topology_manager: TopologySettings::default(),
            ids_per_pod: DEFAULT_IDS_PER_POD,
            shutdown: GracefulShutdown::default(),
            cgroups_per_qos: true,
            cpu_cfs_quota: true,
            cpu_cfs_quota_period: Duration::from_micros(crate::pod::resources::DEFAULT_CPU_PERIOD),
            max_container_restart_period: crate::pod::backoff::LONGEST,
            single_process_oom_kill: false,
            static_pod_path: None,
            static_pod_url: None,
            static_pod_url_header: http::HeaderMap::new(),
            http_check_frequency: Duration::from_secs(20),
            node_ips: Vec::new(),
            external_ips: Vec::new(),
            register_node: true,
            node_labels: BTreeMap::new(),
            register_with_taints: Vec::new(),
            provider_id: String::new(),
            external_cloud_provider: false,
            eviction: Eviction::default(),
            reserved: BTreeMap::new(),
            seccomp_default: false,
            container_file_label: None,
            allowed_unsafe_sysctls: Vec::new(),
            serialize_image_pulls: true,
            max_parallel_image_pulls: None,
            image_gc: ImageGc::default(),
            image_verification: Verification::default(),
            credential_providers: None,
            node_status_update_frequency: Duration::from_secs(10),
            node_status_report_frequency: Duration::from_secs(300),
            node_lease_duration: Duration::from_secs(40),
            sync_frequency: Duration::from_secs(60),
            file_check_frequency: Duration::from_secs(20),
            node_status_max_images: 50,
            max_dead_containers_per_container: 1,
            version: apimachinery::version::UPSTREAM.into(),
            gates: Gates::default(),
        }
    }
}
