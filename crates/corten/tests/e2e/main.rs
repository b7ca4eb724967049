//! End-to-end tests: the real kubectl against freshly started clusters with real containers.
//!
//! Each test has its own machine and cluster, and runs many steps; the last step printed is the one that failed. Start
//! reading in `cluster.rs`, which starts and removes clusters and runs programs with a timeout.

mod access;
mod addresses;
mod application;
mod backup;
mod bad_input;
mod boot_without_server;
mod builtin_runtime;
mod check;
mod cluster;
mod component_args;
mod component_targets;
mod crash;
mod csi;
mod dashboard;
mod data_upkeep;
mod devices;
mod disaster;
mod eviction;
mod helm;
mod history;
mod host;
mod host_faults;
mod images;
mod import;
mod ingress;
mod ipv6;
mod isolated_machine;
mod join_files;
mod join_token;
mod joined_node;
mod k3s_keys;
mod key_rotation;
mod kubeadm;
mod kubectl;
mod kubelet_paths;
mod lan;
mod lifecycle;
mod load_balancer;
mod manifests;
mod migration;
mod mixed_nodes;
mod monitoring;
mod monitoring_chart;
mod network;
mod network_policy;
mod operation;
mod pod_network;
mod ports;
mod proxy_modes;
mod quick_start;
mod recovery;
mod registry;
mod rollout;
mod runtime;
mod s3;
mod scaling;
mod servers;
mod service;
mod shared_manifests;
mod shutdown;
mod streaming;
mod supervision;
mod task_panics;
mod third_party_network;
mod traffic;
mod tunnel;
mod undo;
mod volumes;
mod why;

// For `task_panics`, which the test of the standalone components shares.
use cluster::eventually;
