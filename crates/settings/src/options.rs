//! Settings of `up` and `join` that may change from start to start. Each field is a flag, a key of the
//! configuration file and a key of `D/cluster.json`.

use std::cmp::Ordering;
use std::net::Ipv4Addr;
use std::path::PathBuf;

use anyhow::{Result, bail};
use clap::{Args, ValueEnum};
use serde::{Deserialize, Serialize};

use super::k3s_options::{K3sClusterOptions, K3sNodeOptions};
use crate::ip::dual_stack::NodeIps;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum CgroupDriver {
    Cgroupfs,
    Systemd,
}

/// A built-in feature, for `--disable` and `--enable`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum Feature {
    #[value(alias = "coredns")]
    Dns,
    KubeProxy,
    LocalStorage,
    #[value(alias = "metrics-server")]
    Metrics,
    Manifests,
    #[value(alias = "traefik")]
    Ingress,
    #[value(alias = "servicelb")]
    LoadBalancer,
    NetworkPolicy,
    Runtimes,
    // Parts of k3s that Corten never installs.
    #[value(hide = true)]
    GatewayApiCrd,
    #[value(hide = true)]
    Ccm,
}

impl std::fmt::Display for Feature {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.to_possible_value().map_or(Ok(()), |value| f.write_str(value.get_name()))
    }
}

/// A container runtime that Corten runs itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum ContainerRuntime {
    Builtin,
    Containerd,
}

/// How pods reach those of other nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum PodNetworkMode {
    Auto,
    #[value(alias = "host-gw")]
    Routes,
    Vxlan,
    #[value(alias = "wireguard-native")]
    Wireguard,
    None,
}

impl std::fmt::Display for PodNetworkMode {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.to_possible_value().map_or(Ok(()), |value| f.write_str(value.get_name()))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum ProxyMode {
    Nftables,
    Iptables,
    Ipvs,
    Userspace,
}

/// The settings of every node.
#[derive(Args, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct NodeOptions {
    /// The address at which other networks reach this machine, if it is behind NAT; or one of each IP family
    #[arg(long, value_name = "ADDRESS")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node_external_ip: Option<NodeIps>,
    #[command(flatten)]
    #[serde(flatten)]
    pub k3s: K3sNodeOptions,
    /// Add a label to the node
    #[arg(long, value_name = "KEY=VALUE", value_delimiter = ',')]
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub node_label: Vec<String>,
    /// Add a taint to the node
    #[arg(long, value_name = "KEY=VALUE:EFFECT", value_delimiter = ',')]
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub node_taint: Vec<String>,
    /// The maximum number of pods on the node [default: 110]
    #[arg(long, value_name = "N")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_pods: Option<u32>,
    /// Resources reserved for the system, which pods cannot use: cpu=500m,memory=500Mi
    #[arg(long, value_name = "RESOURCE=AMOUNT", value_delimiter = ',')]
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub system_reserved: Vec<String>,
    /// Reserve memory and disk space, and set the memory eviction threshold, by the machine's size [default: true
    /// on a new node]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub scale_reservations: Option<bool>,
    /// The resolv.conf with the name servers for pods and the cluster DNS [default: the host's]
    #[arg(long, value_name = "FILE")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub resolv_conf: Option<PathBuf>,
    /// Where new volumes of the class local-path are stored [default: D/volumes]
    #[arg(long, value_name = "DIR")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub default_local_storage_path: Option<PathBuf>,
    /// The container runtime. Changing it restarts the node's pods [default: builtin; containerd where it has
    /// run before, or with containerd drop-ins or gVisor]
    #[arg(long, value_name = "NAME")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub runtime: Option<ContainerRuntime>,
    /// Add a runtime handler for RuntimeClasses. runc, crun, nvidia and runsc are found on PATH
    #[arg(long, value_name = "NAME=PROGRAM")]
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub runtime_handler: Vec<String>,
    /// The runtime handler of pods without a RuntimeClass, such as nvidia
    #[arg(long, value_name = "NAME")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub default_runtime: Option<String>,
    /// How images become file systems [default: overlayfs, or native where that cannot be mounted]
    #[arg(long, value_name = "NAME")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub snapshotter: Option<String>,
    /// The image of pod sandboxes, with containerd [default: a built-in one]
    #[arg(long, value_name = "IMAGE")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pause_image: Option<String>,
    /// Registry mirrors, credentials and CAs in k3s's format [default: /etc/corten/registries.yaml; only for
    /// the default data directory]
    #[arg(long, value_name = "FILE")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub private_registry: Option<PathBuf>,
    /// The configuration of image credential provider plugins: a file, or a directory of them
    #[arg(long, value_name = "PATH")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub image_credential_provider_config: Option<PathBuf>,
    /// The directory of those plugins
    #[arg(long, value_name = "DIR")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub image_credential_provider_bin_dir: Option<PathBuf>,
    /// The cgroup driver. An external runtime has its own [default: systemd where it runs]
    #[arg(long, value_name = "DRIVER")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cgroup_driver: Option<CgroupDriver>,
    /// Disable a built-in feature
    #[arg(long, value_name = "FEATURE", value_delimiter = ',')]
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub disable: Vec<Feature>,
    /// Enable a feature that the configuration file or an earlier start has disabled
    #[arg(long, value_name = "FEATURE", value_delimiter = ',')]
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub enable: Vec<Feature>,
    /// Pass a flag to the kubelet
    #[arg(long, value_name = "FLAG=VALUE", allow_hyphen_values = true)]
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub kubelet_arg: Vec<String>,
    /// How this node implements Services [default: nftables, or iptables where the kernel lacks that]
    #[arg(long, value_name = "MODE")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub proxy_mode: Option<ProxyMode>,
    /// Pass a flag to the Service proxy
    #[arg(long, value_name = "FLAG=VALUE", allow_hyphen_values = true)]
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub kube_proxy_arg: Vec<String>,
    /// Keep the metrics ports of all components open on the node IP; they need authentication
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub supervisor_metrics: Option<bool>,
    /// A minisign public key whose packages `corten upgrade` may install on this machine
    #[arg(long, value_name = "KEY", value_delimiter = ',', value_parser = minisign_key)]
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub upgrade_key: Vec<String>,
}

/// The algorithm, the key's ID and an Ed25519 key, in base64.
fn minisign_key(text: &str) -> Result<String, &'static str> {
    let bytes = base64::Engine::decode(&base64::engine::general_purpose::STANDARD, text);
    let is_valid = text.is_empty() || bytes.is_ok_and(|bytes| bytes.len() == 42 && bytes.starts_with(b"Ed"));
    is_valid.then(|| text.to_owned()).ok_or("expected the second line of minisign.pub, which starts with RW")
}

impl NodeOptions {
    /// Removes a feature that is in both lists from the list whose source has lower precedence.
    pub fn resolve_switches(&mut self, enable_over_disable: Ordering) -> Result<()> {
        match enable_over_disable {
            Ordering::Greater => self.disable.retain(|feature| !self.enable.contains(feature)),
            Ordering::Less => self.enable.retain(|feature| !self.disable.contains(feature)),
            Ordering::Equal => {}
        }
        if let Some(both) = self.enable.iter().find(|feature| self.disable.contains(feature)) {
            bail!("--enable and --disable both name {both}");
        }
        Ok(())
    }
}

/// The settings of a machine that runs the control plane.
#[derive(Args, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ControlPlaneOptions {
    /// Add a host name or IP address to the API server's certificate
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub tls_san: Vec<String>,
    /// A free address on the servers' network, which the leading server holds; it is added to the certificates
    #[arg(long, value_name = "ADDRESS")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub vip: Option<Ipv4Addr>,
    /// The port on which servers replicate the store, once there are several [default: 2380]
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub peer_port: Option<u16>,
    /// How pods reach those of other nodes. auto uses direct routes on the same link and VXLAN beyond it; none
    /// leaves it to a CNI plugin that you install [default: auto]
    #[arg(long, value_name = "MODE", alias = "flannel-backend")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pod_network: Option<PodNetworkMode>,
    #[command(flatten)]
    #[serde(flatten)]
    pub k3s: K3sClusterOptions,
    /// Serve the API and the defaults of this version of Kubernetes, such as 1.36 [default: the newest that all
    /// servers have]
    #[arg(long, value_name = "VERSION", value_parser = crate::flag_values::parse_emulated_version)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub emulated_version: Option<apimachinery::version::Release>,
    /// The port range of NodePort Services [default: 30000-32767]
    #[arg(long, value_name = "FROM-TO")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub service_node_port_range: Option<String>,
    /// Addresses for LoadBalancer Services, as CIDRs or FROM-TO [default: Services get the nodes' IPs]
    #[arg(long, value_name = "RANGE", value_delimiter = ',')]
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub load_balancer_pool: Vec<String>,
    /// The port on which Ingresses serve HTTP [default: 80]
    #[arg(long, value_name = "PORT")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ingress_http_port: Option<u16>,
    /// The port on which Ingresses serve HTTPS [default: 443]
    #[arg(long, value_name = "PORT")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ingress_https_port: Option<u16>,
    /// A host that Ingresses and Gateways of several namespaces may use; * for all
    #[arg(long, value_name = "HOST", value_delimiter = ',')]
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub ingress_shared_hosts: Vec<String>,
    /// Log each request through an Ingress or Gateway to D/logs/ingress.log
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ingress_access_log: Option<bool>,
    /// The proxies in front of the Ingress whose X-Forwarded-* headers are trusted
    #[arg(long, value_name = "CIDR", value_delimiter = ',')]
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub ingress_trusted_proxies: Vec<String>,
    /// The load balancers that begin each connection to the Ingress with the PROXY protocol
    #[arg(long, value_name = "CIDR", value_delimiter = ',')]
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub ingress_proxy_protocol: Vec<String>,
    /// Send Strict-Transport-Security for the TLS hosts of Ingresses: one year, with subdomains
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ingress_hsts: Option<bool>,
    /// The TLS Secret for the hosts of Ingresses that have no certificate [default: a self-signed one]
    #[arg(long, value_name = "NAMESPACE/NAME")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ingress_default_certificate: Option<String>,
    /// Let Ingresses reach machines outside the cluster, through ExternalName Services and auth-url
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ingress_external_names: Option<bool>,
    /// Get certificates for Ingresses by ACME, with this contact address. It accepts the server's terms
    #[arg(long, value_name = "ADDRESS")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub acme_email: Option<String>,
    /// The directory of the ACME server [default: Let's Encrypt]
    #[arg(long, value_name = "URL")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub acme_server: Option<String>,
    /// The CAs that verify the ACME server [default: the system's]
    #[arg(long, value_name = "FILE")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub acme_ca_file: Option<PathBuf>,
    /// How long changes are kept for `corten history` and `corten undo`; 0 turns that off and deletes them
    /// [default: 24h]
    #[arg(long, value_name = "DURATION", value_parser = super::history_options::valid_retention)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub history_retention: Option<String>,
    /// The disk space of that history; the oldest changes go first [default: 256Mi]
    #[arg(long, value_name = "SIZE", value_parser = super::history_options::valid_max_size)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub history_max_size: Option<String>,
    /// How long usage is kept for the dashboard's charts and `corten why`; 0 turns that off and deletes it
    /// [default: 24h]
    #[arg(long, value_name = "DURATION", value_parser = super::history_options::valid_usage_retention)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub usage_retention: Option<String>,
    /// Keep the store's metrics port, 2381, open on the node IP; it needs authentication
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub etcd_expose_metrics: Option<bool>,
    /// The file mode of the administrator's kubeconfig, in octal [default: 600; 640 with a group]
    #[arg(long, value_name = "MODE")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub write_kubeconfig_mode: Option<String>,
    /// The group that owns the administrator's kubeconfig, by name or number
    #[arg(long, value_name = "GROUP")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub write_kubeconfig_group: Option<String>,
    /// Where `corten backup` stores backups: an absolute directory, or s3://BUCKET/FOLDER
    #[arg(long, value_name = "REPOSITORY", value_parser = repository)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backup_repository: Option<String>,
    /// The file with that repository's password
    #[arg(long, value_name = "FILE")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backup_password_file: Option<PathBuf>,
    /// When one of the servers makes a backup, in cron syntax [default: never]
    #[arg(long, value_name = "SCHEDULE", value_parser = schedule)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backup_schedule: Option<String>,
    /// Which scheduled backups are kept: a number, 0 for all, or a list with last, hourly, daily, weekly, monthly and
    /// yearly [default: last=3,daily=7,weekly=4,monthly=6]
    #[arg(long, value_name = "RULES", value_parser = super::backup_retention::valid)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backup_retention: Option<String>,
    /// Leave HelmChart objects alone, and do not create their CRDs
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub disable_helm_controller: Option<bool>,
    /// The image whose helm installs HelmCharts if the server has none [default: k3s's klipper-helm]
    #[arg(long, value_name = "IMAGE")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub helm_job_image: Option<String>,
    /// Pass a flag to the API server
    #[arg(long, value_name = "FLAG=VALUE", allow_hyphen_values = true)]
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub kube_apiserver_arg: Vec<String>,
    /// Pass a flag to the controller manager
    #[arg(long, value_name = "FLAG=VALUE", allow_hyphen_values = true)]
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub kube_controller_manager_arg: Vec<String>,
    /// Pass a flag to the scheduler
    #[arg(long, value_name = "FLAG=VALUE", allow_hyphen_values = true)]
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub kube_scheduler_arg: Vec<String>,
}

pub fn schedule(text: &str) -> Result<String> {
    if !text.is_empty() {
        kinds::cron::parse(text)?;
    }
    Ok(text.to_owned())
}

fn repository(text: &str) -> Result<String, &'static str> {
    let is_valid = text.is_empty() || text.starts_with('/') || text.starts_with("s3://");
    is_valid.then(|| text.to_owned()).ok_or("expected an absolute directory, or s3://BUCKET/FOLDER")
}
