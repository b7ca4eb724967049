//! The Kubernetes API client, the counterpart of client-go: REST over a [`Transport`], informers, the work
//! queue, events and leader election.
//!
//! Start at [`Client`] (single requests) and [`Informer`] (keeps a [`Store`] of one kind up to date, and
//! calls handlers in order). [`SharedInformers`] provides one informer per kind. A controller puts keys into
//! a [`WorkQueue`]. There are two transports: [`HttpTransport`], and the API server's in-process transport
//! (`ApiServer::client`), which passes a typed identity through the whole request chain, never a header.
//!
//! This crate has no per-kind logic, no discovery cache and no protobuf support.

mod client;
mod discovery;
mod dynamic;
mod error;
mod informer;
mod kubeconfig;
mod leader;
mod metrics;
mod object;
mod plugin;
mod progress;
mod queue;
mod recorder;
mod reflector;
mod request;
pub mod selection;
mod shared_informers;
mod store;
mod transport;
mod watch;

pub use apimachinery::clock::Backoff;
pub use client::{Client, DiscardResponse, List, retry_after};
pub use discovery::{ApiResource, DiscoveryResult};
pub use dynamic::Dynamic;
pub use error::Error;
pub use informer::{Event, Informer};
pub use kubeconfig::{Access, KubeconfigError, Secret};
pub use leader::{LeaderConfig, LeaderElector};
pub use metrics::Metrics;
pub use object::{Gvr, Key, Kind, Object, PartialObject, key_of, reference};
pub use plugin::{ExecCredentials, Plugin};
pub use progress::Receipt;
pub use queue::WorkQueue;
pub use recorder::{EventType, Recorder};
pub use request::{ListParams, Patch, background, foreground, orphan, with_grace, with_uid};
pub use selection::{ByLabels, BySelector, service_selector};
pub use shared_informers::SharedInformers;
pub use store::Store;
pub use transport::{
    Body, BoxError, Dial, HttpTransport, Transport, TransportError, Wire, empty_body, full_body,
};
pub use watch::{WatchEvent, WatchStream};

/// The result of most calls.
pub type Result<T, E = Error> = std::result::Result<T, E>;
