//! Upstream's programs, each under its name and with its flags and configuration files. No flag is ignored
//! silently, and an unknown one is rejected.
//!
//! Each program has a folder, whose `run` is its entry point. Its `in_process` module configures the same
//! component inside `corten up`, from an `Options` value. This crate reads neither the data directory nor the
//! settings of `up`; it only shares some groups of flags with them.

#![cfg_attr(test, allow(clippy::disallowed_methods))]

pub mod api_server;
pub mod apiserver;
pub mod certificates;
pub mod client_metrics;
pub mod cluster_dns;
pub mod component_args;
pub mod controller_manager;
pub mod datastore;
mod delegation;
pub mod etcd;
pub mod flags;
pub mod kubelet;
mod master;
pub mod mounts;
mod oom_score;
mod program;
pub mod proxy;
pub mod reload;
pub mod scheduler;
mod serving;
