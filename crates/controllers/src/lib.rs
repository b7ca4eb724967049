//! The controllers of kube-controller-manager. Each watches some kinds and drives the cluster towards their
//! desired state.
//!
//! Start at [`Controllers`], then read one controller, such as `replicaset`. Its `start` connects informers
//! to a work queue, its `sync(key)` reads the informers' stores, a pure `plan` decides what to do, and `sync`
//! does it. There is one folder per controller, under upstream's names.
//!
//! The cloud provider's controllers are not supported, nor are most of those whose feature gates are off.
//! `names()` lists the supported ones.
//!
//! # Shared modules
//!
//! - `owners`: adoption and release.
//! - `expectations` and `write_tracker`: no action is repeated because a cache lags.
//! - `pod_control` and `pods`: creating, deleting and inspecting pods.
//! - `replacement_backoff`: pods that keep failing are replaced ever more slowly.
//! - `pacing`: the syncs of a large or busy object are spaced out.
//! - `history`: ControllerRevisions.
//! - `clock_jumps`: requeueing when the wall clock is set forward.
//! - `cached_pod` and `workloads`: compact forms of pods and of objects with a pod template.
//!
//! # Concurrency
//!
//! Informers run on other threads, so a store can change between any two lines.
//!
//! - Read values that must agree in one call (`owners::candidates`).
//! - Check whether a store lags before reading it (`WriteTracker::current`).
//! - An object is added to or removed from its store before the handlers are called.
//! - A watch can be arbitrarily late, so no timer ends the wait for a write: the store must pass its
//!   `client::Receipt`. A deletion has no receipt, and is expected for five minutes.
//!
//! # Invariants
//!
//! - A controller waits only for the kinds that it uses.
//! - No controller replaces a pod that keeps failing at full speed, and `podgc` bounds the failed ones.
//! - No plan grows with a number in an object, such as `replicas`.
//! - No handler, sync or periodic pass reads objects that do not concern it (`tests/it/growth.rs`).
//! - `volume` binds claims and never creates volumes. Provisioners do that.

mod bootstrap;
pub mod built_in_components;
mod cached_pod;
mod certificates;
mod clock_jumps;
mod clusterroleaggregation;
mod concurrency;
mod conditions;
mod config;
mod context;
mod cronjob;
mod daemon;
mod deployment;
mod devicetainteviction;
mod disruption;
mod endpoint;
mod endpointslice;
mod endpointslicemirroring;
mod error;
mod expectations;
mod garbagecollector;
mod history;
mod job;
mod metrics;
mod namespace;
mod nodeipam;
mod nodelifecycle;
mod nodes;
mod owners;
mod pacing;
mod pod_control;
mod podautoscaler;
mod podgc;
mod podgroupprotection;
mod pods;
mod registry;
mod replacement_backoff;
mod replicaset;
mod resourceclaim;
mod resourcequota;
mod rootcacertpublisher;
mod scales;
mod service_pods;
mod serviceaccount;
mod servicecidrs;
mod slices;
mod slow_start;
mod start;
mod statefulset;
mod storageversiongc;
mod storageversionmigrator;
mod subsets;
mod tainteviction;
mod ttl;
mod ttlafterfinished;
mod validatingadmissionpolicystatus;
mod volume;
mod workloads;
mod write_tracker;

pub use certificates::signer::{AuthorityFiles, Signers};
pub use concurrency::Concurrency;
pub use config::{Config, ConfigError, RemoveTree, RootCa, TokenKey};
pub use error::{Error, Result};
pub use metrics::Metrics;
pub use podautoscaler::AutoscalerConfig;
pub use registry::{help, names};
pub use service_pods::EndpointsConfig;
pub use serviceaccount::tokens::legacy_token_claims;
pub use start::Controllers;
