//! Starts, watches and stops what a machine runs in the one process of `corten up` and `corten join`.
//!
//! [`roles`] has the table of what each role runs, and [`cluster`] starts it.
//! [`teardown`] removes what a start has set up on the machine.

#![cfg_attr(test, allow(clippy::disallowed_methods))]

mod add_ons;
mod agentless;
mod backups;
pub mod cluster;
mod component_metrics;
mod control_plane;
mod edge;
mod history;
mod ingress_nodes;
mod ingress_ports;
mod leases;
mod metrics;
mod monitoring;
mod network;
mod network_mode;
pub mod network_pod;
mod network_policy;
mod network_status;
mod node;
pub mod node_ip;
mod node_link;
mod node_metadata;
mod node_ready;
mod pod_network;
pub mod progress;
pub mod roles;
mod route_feed;
pub mod runtime;
mod saved_state;
mod scrapers;
mod server;
mod service_proxy;
mod store;
pub mod task_problems;
pub mod teardown;
mod traffic_process;
mod transport;
mod tunnel;
mod usage;
mod virtual_ip;
mod volumes;
pub use traffic_process::{COMMAND as TRAFFIC_COMMAND, serving as served_traffic};
