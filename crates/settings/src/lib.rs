//! A machine's [`Settings`] and the options of which they consist, its [`Role`], its data [`Directory`], and the
//! [`problems`] that are reported there.
//!
//! This crate depends on no component. So `machine::resolve`, which lets the components validate the settings of a
//! start, is above it.

#![cfg_attr(test, allow(clippy::disallowed_methods))]

pub mod backup_retention;
pub mod config_file;
pub mod data_dir;
pub mod error_list;
pub mod etcd_flags;
pub mod eviction_flags;
pub mod flag_values;
pub mod history_options;
pub mod ip;
pub mod join_token;
pub mod k3s_keys;
pub mod k3s_options;
pub(crate) mod migration;
pub mod options;
pub mod peers;
pub mod problems;
mod role;
pub mod runtime_handlers;
pub mod s3_options;
pub mod s3_secrets;
pub mod saved_settings;
pub mod stored;
pub mod tokens;

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::etcd_flags::EtcdFlags;
use crate::eviction_flags::EvictionFlags;
use crate::ip::dual_stack::NodeIps;
use crate::ip::ranges::Ranges;
use k3s_options::K3sServerOptions;
use options::{ContainerRuntime, ControlPlaneOptions, Feature, NodeOptions, PodNetworkMode};
use s3_options::S3Options;

pub use data_dir::Directory;
pub use k3s_keys::{K3sKey, k3s_key, k3s_value};
pub use role::Role;

/// The default port of the API server.
pub const SECURE_PORT: u16 = 6443;

/// The first port that the kubelet tries.
const KUBELET_PORT: u16 = 10250;

/// What `corten config set` has set: the values of each key, as on the command line. A key without values is being
/// unset, and returns to its default at the next start.
pub type ClusterSettings = BTreeMap<String, Vec<String>>;

/// A machine's settings, saved in `D/cluster.json` so that later starts need no flags. `machine::resolve` creates
/// them, and they do not change while a process runs. Read saved ones only through [`stored`], which migrates them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Settings {
    pub node_name: String,
    pub secure_port: u16,
    pub kubelet_port: u16,
    pub advertise_address: IpAddr,
    /// The node IP of the other family, in a dual-stack cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secondary_address: Option<IpAddr>,
    /// Whether the user set the address. If so, it never follows the default route.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub address_given: bool,
    /// The interface that had the node IP when it was last seen.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address_interface: Option<String>,
    /// The address that the user set, while the machine has lost it and the node uses another.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replaced_address: Option<IpAddr>,
    /// A server's previous node IP, until its workers have found it at the new one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub former_address: Option<IpAddr>,
    pub ranges: Ranges,
    /// A short ID that keeps the bridges, nftables tables and cgroups of several clusters distinct.
    pub id: String,
    /// The cluster's random identity, which its servers share and the names of its snapshots contain. It is set
    /// once the API server has started.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster_id: Option<String>,
    /// The path of the data directory, as it was spelled when the cluster first started there.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub data_dir: Option<String>,
    /// The URL that a worker has joined.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub server: Option<String>,
    /// With which a server admits other machines. They are saved in a file of their own.
    #[serde(skip)]
    pub tokens: tokens::Tokens,
    /// The path of `--write-kubeconfig`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kubeconfig: Option<PathBuf>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub container_runtime_endpoint: Option<String>,
    /// Each as `REGISTRY=URL`, as in the flag.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub registry_mirrors: Vec<String>,
    /// The unsafe sysctls that pods on this node may set.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub allowed_unsafe_sysctls: Vec<String>,
    #[serde(default, skip_serializing_if = "EvictionFlags::is_empty")]
    pub eviction: EvictionFlags,
    #[serde(default = "default_domain")]
    pub cluster_domain: String,
    #[serde(default = "yes")]
    pub anonymous_auth: bool,
    /// The lifetime of certificates in seconds, if it is not the default of a year.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub certificate_validity: Option<i64>,
    /// The `--snapshot-*` flags; see their help for the defaults.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub snapshot_schedule: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub snapshot_retention: Option<usize>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub snapshot_dir: Option<PathBuf>,
    #[serde(default, skip_serializing_if = "S3Options::is_empty")]
    pub s3: S3Options,
    /// The external etcd, if one replaces the built-in store.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub etcd: Option<EtcdFlags>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub encryption_provider_config: Option<PathBuf>,
    /// Set once the built-in store is a member of several.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replication: Option<Replication>,
    #[serde(flatten)]
    pub node: NodeOptions,
    #[serde(flatten)]
    pub control_plane: ControlPlaneOptions,
    #[serde(flatten)]
    pub own_server: K3sServerOptions,
    /// Features that stay in `disable` unless `enable` names them. A new value of `disable` replaces the rest.
    /// Without this list, `disable: [metrics]` would publish the Ingresses of a cluster that has never served them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub disabled_until_enabled: Vec<Feature>,
    /// A mode that a worker has learned, and does not use yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_pod_network: Option<PodNetworkMode>,
    /// The file of `--config`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub config: Option<PathBuf>,
    /// The keys whose values came from the configuration file at the last start.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub keys_from_file: Vec<String>,
    /// A server's copy of the cluster's settings, which it needs before its store is open.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub cluster_settings: ClusterSettings,
}

/// This machine's place among several servers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Replication {
    /// The peer URLs of the other members, as last known. Empty on the first server until a second one joins.
    pub peers: Vec<String>,
    /// It stores the data and votes, but runs no API server and no pods.
    pub witness: bool,
}

impl Settings {
    /// The defaults of a lone server.
    pub fn new(node_name: String, advertise_address: IpAddr, ranges: Ranges) -> Settings {
        Settings {
            node_name,
            secure_port: SECURE_PORT,
            kubelet_port: KUBELET_PORT,
            advertise_address,
            secondary_address: None,
            address_given: false,
            address_interface: None,
            replaced_address: None,
            former_address: None,
            ranges,
            id: String::new(),
            cluster_id: None,
            data_dir: None,
            server: None,
            tokens: tokens::Tokens::default(),
            kubeconfig: None,
            container_runtime_endpoint: None,
            registry_mirrors: Vec::new(),
            allowed_unsafe_sysctls: Vec::new(),
            eviction: EvictionFlags::default(),
            cluster_domain: default_domain(),
            anonymous_auth: true,
            certificate_validity: None,
            snapshot_schedule: None,
            snapshot_retention: None,
            snapshot_dir: None,
            s3: S3Options::default(),
            etcd: None,
            encryption_provider_config: None,
            replication: None,
            node: NodeOptions::default(),
            control_plane: ControlPlaneOptions::default(),
            own_server: K3sServerOptions::default(),
            disabled_until_enabled: Vec::new(),
            next_pod_network: None,
            config: None,
            keys_from_file: Vec::new(),
            cluster_settings: ClusterSettings::new(),
        }
    }

    pub fn role(&self) -> Role {
        match (&self.server, &self.replication) {
            (Some(_), _) => Role::Worker,
            (None, Some(Replication { witness: true, .. })) => Role::Witness,
            (None, _) => Role::Server,
        }
    }

    /// Whether this is a server without a node of its own.
    pub fn is_agentless(&self) -> bool {
        self.role() == Role::Server && self.own_server.disable_agent == Some(true)
    }

    /// Whether the machine has a kubelet, a container runtime and a pod network.
    pub fn runs_pods(&self) -> bool {
        self.role().runs_pods() && !self.is_agentless()
    }

    /// Whether the built-in store is a member of several.
    pub fn is_replicated(&self) -> bool {
        self.replication.is_some()
    }

    /// The URL that a worker has joined, or a server's own.
    pub fn api_server_url(&self) -> String {
        self.server.clone().unwrap_or_else(|| format!("https://127.0.0.1:{}", self.secure_port))
    }

    /// The address of this server in the Service `kubernetes`.
    pub fn api_server_address(&self) -> IpAddr {
        let is_ipv4 = self.advertise_address.is_ipv4();
        let external = self.node.node_external_ip.map(|ips| ips.of_family(is_ipv4).unwrap_or(ips.primary));
        self.own_server.api_server_address.or(external).unwrap_or(self.advertise_address)
    }

    /// Where the API server listens. A `--bind-address` is the node IP, and follows it to a new address.
    pub fn listen_addresses(&self) -> Vec<SocketAddr> {
        let addresses = match self.node.k3s.bind_address {
            Some(address) if !address.is_unspecified() => {
                vec![self.advertise_address, Ipv4Addr::LOCALHOST.into()]
            }
            Some(any @ IpAddr::V6(_)) => vec![any],
            _ => vec![self.ranges.wildcard_address()],
        };
        addresses.into_iter().map(|address| SocketAddr::new(address, self.secure_port)).collect()
    }

    /// Where other machines reach the API, also after this server has failed if there is a virtual IP.
    pub fn public_endpoint(&self) -> SocketAddr {
        let own = self.api_server_address();
        SocketAddr::new(self.control_plane.vip.map_or(own, IpAddr::V4), self.secure_port)
    }

    /// On a worker, the mode that it has learned from the servers.
    pub fn pod_network(&self) -> PodNetworkMode {
        self.control_plane.pod_network.unwrap_or(PodNetworkMode::Auto)
    }

    /// Whether Corten connects the pods, and not a CNI plugin of the user's.
    pub fn has_own_pod_network(&self) -> bool {
        self.pod_network() != PodNetworkMode::None
    }

    /// The runtime that Corten runs; `None` with an external one, and on a witness.
    pub fn own_runtime(&self) -> Option<ContainerRuntime> {
        self.node.runtime.filter(|_| self.needs_own_runtime())
    }

    pub fn needs_own_runtime(&self) -> bool {
        self.container_runtime_endpoint.is_none() && self.runs_pods()
    }

    pub fn node_ips(&self) -> NodeIps {
        NodeIps { primary: self.advertise_address, secondary: self.secondary_address }
    }

    /// Whether a feature runs in this cluster.
    pub fn is_enabled(&self, feature: Feature) -> bool {
        // The rules are those of Corten's own bridge.
        if feature == Feature::NetworkPolicy && !self.has_own_pod_network() {
            return false;
        }
        !self.node.disable.contains(&feature)
            && !self.control_plane.k3s.disabled_features().contains(&feature)
    }

    /// Adds to `disable` what only `--enable` turns on.
    pub fn disable_unless_enabled(&mut self) {
        for feature in &self.disabled_until_enabled {
            if !self.node.enable.contains(feature) && !self.node.disable.contains(feature) {
                self.node.disable.push(*feature);
            }
        }
    }
}

/// The default DNS domain of a cluster.
pub fn default_domain() -> String {
    "cluster.local".to_owned()
}

fn yes() -> bool {
    true
}

/// The settings of a server that has not started yet, for tests.
pub fn example() -> Settings {
    let saved = serde_json::json!({
        "format": stored::FORMAT, "runtime": "containerd", "podNetwork": "routes", "clusterDomain": "cluster.local",
        "nodeName": "a", "securePort": 6443, "kubeletPort": 10250, "id": "0",
        "advertiseAddress": "192.0.2.1", "ranges": {"pods": "10.244.0.0/16", "services": "10.96.0.0/16"},
    });
    stored::decode(&saved).expect("the example is valid")
}
