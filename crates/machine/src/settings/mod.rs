//! The settings of a machine, and the options of which they consist.

pub(crate) mod config_file;
pub mod history_options;
pub mod options;
pub mod peers;
mod role;
pub mod s3_options;
pub mod s3_secrets;
pub mod saved_settings;

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use components::flags::etcd::EtcdFlags;
use components::flags::eviction::EvictionFlags;
use serde::{Deserialize, Serialize};

use crate::ip::dual_stack::NodeIps;
use crate::ip::ranges::Ranges;
use options::{ContainerRuntime, ControlPlaneOptions, Feature, NodeOptions, PodNetworkMode};
use s3_options::S3Options;

pub use role::Role;

/// The version of the directory's layout. A directory of another version is refused and left alone.
pub const FORMAT: u32 = 1;

/// That of one of several servers. A release that does not know them must not start it as a cluster of its own.
pub(crate) const REPLICATED_FORMAT: u32 = 2;

/// The default port of the API server.
pub const SECURE_PORT: u16 = 6443;

/// A cluster's settings, saved in `D/cluster.json` so that later starts need no flags.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Settings {
    pub format: u32,
    pub node_name: String,
    pub secure_port: u16,
    pub kubelet_port: u16,
    pub advertise_address: IpAddr,
    /// The node IP of the other family, in a dual-stack cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secondary_address: Option<IpAddr>,
    /// Whether the user set the address. If so, it is kept even while no interface has it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub address_given: bool,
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
    /// The URL of the API server, if this machine is a joined node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub server: Option<String>,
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
    /// The opt-in features that existed when this cluster was created. Any that is missing here stays off
    /// until `--enable`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub created_with: Vec<Feature>,
    /// The mode without `--pod-network`: the default when the cluster was created, or what a worker has learned.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub default_pod_network: Option<PodNetworkMode>,
    /// A mode that a worker has learned, and does not use yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_pod_network: Option<PodNetworkMode>,
    /// The runtime without `--runtime`: the default when the node was created.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub initial_runtime: Option<ContainerRuntime>,
    /// The file of `--config`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub config: Option<PathBuf>,
    /// The keys whose values came from the configuration file at the last start.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub keys_from_file: Vec<String>,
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
    pub fn role(&self) -> Role {
        match (&self.server, &self.replication) {
            (Some(_), _) => Role::Worker,
            (None, Some(Replication { witness: true, .. })) => Role::Witness,
            (None, _) => Role::Server,
        }
    }

    /// Where other machines reach the API, also after this server has failed if there is a virtual IP.
    pub fn public_endpoint(&self) -> SocketAddr {
        let own = self.node.node_external_ip.unwrap_or(self.advertise_address);
        SocketAddr::new(self.control_plane.vip.map_or(own, IpAddr::V4), self.secure_port)
    }

    pub fn pod_network(&self) -> PodNetworkMode {
        self.control_plane.pod_network.or(self.default_pod_network).unwrap_or(PodNetworkMode::Routes)
    }

    /// Whether Corten connects the pods, and not a CNI plugin of the user's.
    pub fn has_own_pod_network(&self) -> bool {
        self.pod_network() != PodNetworkMode::None
    }

    /// The runtime that Corten runs; `None` with an external one, and on a witness.
    pub fn own_runtime(&self) -> Option<ContainerRuntime> {
        let runtime = self.node.runtime.or(self.initial_runtime).unwrap_or(ContainerRuntime::Containerd);
        (self.container_runtime_endpoint.is_none() && !self.is_witness()).then_some(runtime)
    }

    pub fn node_ips(&self) -> NodeIps {
        NodeIps { primary: self.advertise_address, secondary: self.secondary_address }
    }

    pub fn is_witness(&self) -> bool {
        self.replication.as_ref().is_some_and(|replication| replication.witness)
    }

    /// Whether a feature runs in this cluster.
    pub fn is_enabled(&self, feature: Feature) -> bool {
        // The rules are those of Corten's own bridge.
        if feature == Feature::NetworkPolicy && !self.has_own_pod_network() {
            return false;
        }
        let by_default =
            !Feature::OPT_IN_AFTER_UPGRADE.contains(&feature) || self.created_with.contains(&feature);
        !self.node.disable.contains(&feature) && (by_default || self.node.enable.contains(&feature))
    }
}

/// The default DNS domain of a cluster.
pub(crate) fn default_domain() -> String {
    "cluster.local".to_owned()
}

fn yes() -> bool {
    true
}

/// The settings of a server that has not started yet, for tests.
pub fn example() -> Settings {
    let saved = tree::json!({
        "format": 1, "nodeName": "a", "securePort": 6443, "kubeletPort": 10250, "id": "0",
        "advertiseAddress": "192.0.2.1", "ranges": {"pods": "10.244.0.0/16", "services": "10.96.0.0/16"},
    });
    tree::from_value(saved).expect("the example is valid")
}
