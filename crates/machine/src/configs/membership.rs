//! The configuration of the parts that admit other machines, and of the store as a member.

use std::net::SocketAddr;
use std::path::PathBuf;

use anyhow::Result;
use settings::ip::ranges::Ranges;
use settings::options::{Feature, PodNetworkMode};
use settings::peers::{peer_address, peer_url};
use settings::{Directory, Replication, Settings, stored};

use super::network_pod::NetworkPodConfig;
use crate::node_address;

/// The store as one of several members.
#[derive(Clone)]
pub struct MemberConfig {
    pub node_name: String,
    pub peer_address: SocketAddr,
    pub peer_url: String,
    pub api_server: SocketAddr,
    /// In seconds, if it is not the default.
    pub certificate_validity: Option<i64>,
    pub replication: Replication,
}

impl MemberConfig {
    /// `None` unless the store is replicated.
    pub fn of(settings: &Settings) -> Option<MemberConfig> {
        Some(MemberConfig {
            replication: settings.replication.clone()?,
            node_name: settings.node_name.clone(),
            peer_address: peer_address(settings),
            peer_url: peer_url(settings),
            api_server: SocketAddr::new(settings.advertise_address, settings.secure_port),
            certificate_validity: settings.certificate_validity,
        })
    }
}

/// What a server needs to admit further servers.
pub struct AdmissionConfig {
    pub node_name: String,
    pub peer_address: SocketAddr,
    pub ranges: Ranges,
    pub is_replicated: bool,
    pub has_external_etcd: bool,
    /// Whether other machines cannot connect to the node IP.
    pub is_unreachable: bool,
    pub snapshot_dir: PathBuf,
    /// What a server that joins is sent.
    pub stored_settings: serde_json::Value,
}

impl AdmissionConfig {
    pub fn of(directory: &Directory, settings: &Settings) -> Result<AdmissionConfig> {
        Ok(AdmissionConfig {
            node_name: settings.node_name.clone(),
            peer_address: peer_address(settings),
            ranges: settings.ranges,
            is_replicated: settings.is_replicated(),
            has_external_etcd: settings.etcd.is_some(),
            is_unreachable: node_address::is_unreachable(settings),
            snapshot_dir: directory.snapshots(Some(settings)),
            stored_settings: serde_json::to_value(stored::encode(settings))?,
        })
    }
}

/// What a server publishes for workers, and needs to approve them.
#[derive(Clone)]
pub struct JoinedNodesConfig {
    /// The server's own.
    pub node_name: String,
    pub public_endpoint: SocketAddr,
    pub ranges: Ranges,
    pub cluster_domain: String,
    pub pod_network: PodNetworkMode,
    pub has_kube_proxy: bool,
    pub disabled_on_all_nodes: Vec<Feature>,
    /// `None` under `--pod-network none`.
    pub network_pod: Option<NetworkPodConfig>,
}

impl JoinedNodesConfig {
    pub fn of(settings: &Settings) -> JoinedNodesConfig {
        JoinedNodesConfig {
            node_name: settings.node_name.clone(),
            public_endpoint: settings.public_endpoint(),
            ranges: settings.ranges,
            cluster_domain: settings.cluster_domain.clone(),
            pod_network: settings.pod_network(),
            has_kube_proxy: settings.is_enabled(Feature::KubeProxy),
            disabled_on_all_nodes: settings.control_plane.k3s.disabled_features(),
            network_pod: NetworkPodConfig::of(settings),
        }
    }
}
