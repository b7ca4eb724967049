//! Assembles the components into the one process of `up` and `join`.

pub mod args;
pub mod cgroups;
pub mod cluster;
pub mod cluster_info;
mod control_plane;
mod dns_objects;
mod failover;
pub mod joined_nodes;
mod kubeconfigs;
pub mod kubelet;
mod leases;
mod manifests;
pub mod network;
mod network_policy;
pub mod node;
mod node_approver;
mod node_metadata;
pub mod node_ready;
pub mod pod_logs;
mod pod_network;
pub mod progress;
pub mod runtime;
mod store;
pub mod teardown;
pub mod traffic;
mod transport;
pub mod volumes;
