//! The scheduler (kube-scheduler). It assigns a node to every pending pod, and reports why if there is none.
//!
//! Start at [`cycle::Decider::schedule`], which filters and scores the nodes for one pod. [`cluster`] caches
//! nodes and pods in dense arrays, [`framework::Plugin`] defines the extension points, and [`plugins`] has
//! one file per plugin. [`queue`] and [`cluster`] are synchronous. [`Scheduler`] is the thin asynchronous
//! shell that feeds them from informers and binds pods. [`advice`] finds the fixes of `corten why`.
//!
//! # Caches
//!
//! A decision costs only what has changed since the last similar one, and no more in a large cluster than in
//! one of 1,000 nodes. `cycle/growth_tests.rs` counts that.
//!
//! - Each plugin declares what it reads ([`framework::Reach`]). `ranking` caches the results of single-node
//!   plugins per pod template, for the nodes that it has evaluated, and recomputes them only for changed nodes.
//! - [`census`] counts pods per topology domain incrementally.
//! - For devices, the DynamicResources plugin's `pools` caches what a node can reach, and `ledger` what is in
//!   use.
//!
//! **Invariant:** the caches change no decision. A fresh scheduler rejects a pod with the same message, or finds
//! an equally good node. If more nodes fit than are scored, either finds the best of a sample.

pub mod advice;
pub mod advisor;
pub mod census;
pub mod cluster;
pub mod config;
pub mod cycle;
pub mod device_classes;
pub mod extender;
pub mod framework;
mod grades;
pub mod node;
pub mod nominator;
pub mod owners;
pub mod plugins;
pub mod pod;
pub mod queue;
pub mod resources;
pub mod topology;
pub mod trial;

mod metrics;
mod pod_groups;
mod ranking;
mod scheduler;
mod sparse_vec;
mod walk;
mod window;
mod work;

pub use config::Config;
pub use scheduler::{Error, Scheduler, View};
