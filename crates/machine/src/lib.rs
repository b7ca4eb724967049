//! One machine of a cluster: its certificates, snapshots and service, and the checks of its host.
//!
//! [`resolve`] turns flags, the configuration file and the saved settings into the settings of a start.
//! [`configs`] derives each part's own configuration from them. Starting those parts is left to `supervisor`.

#![cfg_attr(test, allow(clippy::disallowed_methods))]

pub mod admin_kubeconfig;
pub mod certificates;
pub mod cgroups;
pub mod check;
pub mod cluster_record;
pub mod cluster_store;
pub mod configs;
pub mod container_runtime;
pub mod encryption_file;
pub mod encryption_keys;
pub mod ip;
pub mod kubeconfigs;
pub mod kubelet_root;
pub mod memory;
pub mod node_address;
pub mod node_settings;
pub mod pod_logs;
pub mod preflight;
pub mod purge;
pub mod resolve;
pub mod selinux;
pub mod service;
pub mod snapshots;
pub mod test_node;
