//! The controllers of upstream's controller manager: each watches some kinds and drives the cluster towards
//! what they ask for.
//!
//! Start at [`Controllers`]; then take one controller, such as `replicaset`: its `start` wires informers to a
//! queue, its `sync(key)` reads the informers' stores, a pure `plan` says what to do, and `sync` does it. One
//! folder per controller, under upstream's names. `owners`, `pods`, `pod_control` and `history` are what
//! several share.
//!
//! What is not here: the cloud provider's controllers, and most of those whose features are off (`names()` lists what is
//! built).

mod bootstrap;
mod certificates;
mod clock_jumps;
mod clusterroleaggregation;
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
mod observed;
mod owners;
mod pod_control;
mod podautoscaler;
mod podgc;
mod pods;
mod registry;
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
mod subsets;
mod tainteviction;
mod ttl;
mod ttlafterfinished;
mod tuning;
mod validatingadmissionpolicystatus;
mod volume;
mod workloads;
mod written;

pub use certificates::signer::{AuthorityFiles, Signers};
pub use config::{Config, ConfigError, RootCa};
pub use error::{Error, Result};
pub use metrics::Metrics;
pub use podautoscaler::AutoscalerConfig;
pub use registry::{help, names};
pub use service_pods::EndpointsConfig;
pub use start::Controllers;
pub use tuning::Concurrency;
