//! What a kubelet is told. Names and defaults are upstream's (`KubeletConfiguration` and flags); parsing has no
//! effects.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use api::core::v1::Taint;
use tls::Agreement;

pub use crate::cm::CgroupDriver;
pub use crate::cm::swap::SwapBehavior;
pub use crate::eviction::settings::{Eviction, Signal, Statements, Threshold};
pub use crate::images::access::plan::Verification;
pub use crate::images::gc::plan::ImageGc;
pub use crate::log_rotation::plan::LogRotation;
pub use crate::shutdown::settings::{GracefulShutdown, PriorityGroup};

/// Everything about one kubelet.
#[derive(Debug, Clone)]
pub struct Config {
    /// The name of its Node object (`--hostname-override`, else the host's name in lower case).
    pub node_name: String,
    /// The address of type Hostname.
    pub hostname: String,
    /// Pods' directories (`--root-dir`).
    pub root_dir: PathBuf,
    /// Pods' logs (`podLogsDir`).
    pub pod_logs_dir: PathBuf,
    /// Links to containers' logs under their legacy names; `None` for none.
    pub container_logs_dir: Option<PathBuf>,
    pub log_rotation: LogRotation,
    /// What `/logs/` serves; `None` for nothing (`enableSystemLogHandler`).
    pub system_log_dir: Option<PathBuf>,
    /// `unix:///…` (`containerRuntimeEndpoint`).
    pub container_runtime_endpoint: String,
    /// How long a call to the runtime may take, but for pulls and streams.
    pub runtime_request_timeout: Duration,
    pub cluster_dns: Vec<IpAddr>,
    pub cluster_domain: String,
    /// The resolv.conf that pods inherit from; empty for none.
    pub resolver_config: String,
    /// Where the HTTPS server listens; port 0 picks one.
    pub address: IpAddr,
    pub port: u16,
    /// Plain and without authentication; 0 for none, which is the only value served.
    pub read_only_port: u16,
    /// `None` for no health endpoint.
    pub healthz: Option<std::net::SocketAddr>,
    /// The server's certificate and key; both are read again when they change.
    pub tls_cert_file: PathBuf,
    pub tls_private_key_file: PathBuf,
    /// `tlsMinVersion` and `tlsCipherSuites`.
    pub tls_agreement: Agreement,
    /// Who signs clients' certificates; `None` accepts none.
    pub client_ca_file: Option<PathBuf>,
    /// Whether requests without credentials are asked about as `system:anonymous`.
    pub anonymous_auth: bool,
    /// `Webhook` asks the API server, `AlwaysAllow` nobody.
    pub authorization: Authorization,
    pub max_pods: u32,
    /// The group below which all of this kubelet's pods live (`cgroupRoot`).
    pub cgroup_root: String,
    /// Counts only if the container runtime does not name its own (`cgroupDriver`).
    pub cgroup_driver: CgroupDriver,
    pub swap_behavior: SwapBehavior,
    pub shutdown: GracefulShutdown,
    /// Whether pods get groups of their own (`cgroupsPerQOS`).
    pub cgroups_per_qos: bool,
    pub cpu_cfs_quota: bool,
    /// Whether a container's other processes live on when the kernel kills one for want of memory. With cgroup v1 they do anyway.
    pub single_process_oom_kill: bool,
    /// Manifests of static pods; `None` for none.
    pub static_pod_path: Option<PathBuf>,
    /// The node's addresses, the primary one first; empty to find one.
    pub node_ips: Vec<IpAddr>,
    /// Whether to make the Node object.
    pub register_node: bool,
    pub node_labels: BTreeMap<String, String>,
    pub register_with_taints: Vec<Taint>,
    pub provider_id: String,
    pub eviction: Eviction,
    /// Held back from Allocatable, by resource: quantities as text.
    pub reserved: BTreeMap<String, String>,
    pub seccomp_default: bool,
    /// What pods may set beside the safe sysctls: names, or their beginnings with a `*`.
    pub allowed_unsafe_sysctls: Vec<String>,
    pub serialize_image_pulls: bool,
    pub image_gc: ImageGc,
    pub image_verification: Verification,
    pub node_status_update_frequency: Duration,
    pub node_status_report_frequency: Duration,
    pub node_lease_duration: Duration,
    pub sync_frequency: Duration,
    pub file_check_frequency: Duration,
    pub node_status_max_images: usize,
    /// How long a deleted container's newest dead predecessors are kept for `logs --previous`: how many.
    pub max_dead_containers_per_container: usize,
    /// Whether this kubelet speaks of itself under this version.
    pub version: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Authorization {
    Webhook,
    AlwaysAllow,
}

impl Config {
    /// Upstream's defaults for a node of this name, with everything below `root_dir` where upstream has it.
    pub fn new(node_name: &str) -> Config {
        Config {
            node_name: node_name.to_owned(),
            hostname: node_name.to_owned(),
            root_dir: "/var/lib/kubelet".into(),
            pod_logs_dir: "/var/log/pods".into(),
            container_logs_dir: Some("/var/log/containers".into()),
            log_rotation: LogRotation::default(),
            system_log_dir: Some("/var/log".into()),
            container_runtime_endpoint: "unix:///run/containerd/containerd.sock".into(),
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
            tls_agreement: Agreement::default(),
            client_ca_file: None,
            anonymous_auth: false,
            authorization: Authorization::Webhook,
            max_pods: 110,
            cgroup_root: "/".into(),
            cgroup_driver: CgroupDriver::default(),
            swap_behavior: SwapBehavior::default(),
            shutdown: GracefulShutdown::default(),
            cgroups_per_qos: true,
            cpu_cfs_quota: true,
            single_process_oom_kill: false,
            static_pod_path: None,
            node_ips: Vec::new(),
            register_node: true,
            node_labels: BTreeMap::new(),
            register_with_taints: Vec::new(),
            provider_id: String::new(),
            eviction: Eviction::default(),
            reserved: BTreeMap::new(),
            seccomp_default: false,
            allowed_unsafe_sysctls: Vec::new(),
            serialize_image_pulls: true,
            image_gc: ImageGc::default(),
            image_verification: Verification::default(),
            node_status_update_frequency: Duration::from_secs(10),
            node_status_report_frequency: Duration::from_secs(300),
            node_lease_duration: Duration::from_secs(40),
            sync_frequency: Duration::from_secs(60),
            file_check_frequency: Duration::from_secs(20),
            node_status_max_images: 50,
            max_dead_containers_per_container: 1,
            version: apimachinery::version::UPSTREAM.into(),
        }
    }
}
