//! The scheduler (kube-scheduler). It assigns a node to every pending pod, and reports why if there is none.
//!
//! Start at [`cycle::Decider::schedule`], which filters and scores the nodes for one pod. [`cluster`] caches
//! nodes and pods in dense arrays, [`framework::Plugin`] defines the extension points, and [`plugins`] has
//! one file per plugin. [`queue`] and [`cluster`] are synchronous. [`Scheduler`] is the thin asynchronous
//! shell that feeds them from informers and binds pods. [`advice`] finds the fixes of `corten why`.
//!
//! # Caches
//!
//! A decision costs only what has changed since the last similar one.
//!
//! - Each plugin declares what it reads ([`framework::Reach`]). [`ranking`] caches the results of single-node
//!   plugins per pod template, in two bytes per node, and recomputes them only for changed nodes.
//! - `census` counts pods per topology domain incrementally.
//! - For devices, the DynamicResources plugin's `pools` caches what a node can reach, and `ledger` what is in
//!   use.
//!
//! **Invariant:** the caches change no decision. A fresh scheduler finds an equally good node.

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
mod ranking;
mod scheduler;

pub use config::Config;
pub use scheduler::{Error, Scheduler, View};
