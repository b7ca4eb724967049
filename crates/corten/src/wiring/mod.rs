//! Assembles the components into the one process of `up` and `join`.

pub mod api_server;
pub mod args;
pub mod cgroups;
pub mod cluster;
mod dns_objects;
pub mod joined;
mod kubeconfigs;
pub mod kubelet;
mod manifests;
pub mod network;
pub mod node;
mod node_metadata;
pub mod node_ready;
pub mod pod_logs;
mod pod_network;
pub mod runtime;
pub mod store;
pub mod teardown;
pub mod transport;
pub mod volumes;
mod workers;

use std::sync::Arc;

use apimachinery::clock::{Clock, Entropy};

pub use workers::runtime;

/// The real clock and entropy.
#[derive(Clone)]
pub struct World {
    pub clock: Arc<dyn Clock>,
    pub entropy: Arc<dyn Entropy>,
}

impl World {
    pub fn real() -> World {
        World {
            clock: Arc::new(linux::time::SystemClock),
            entropy: Arc::new(linux::time::SystemEntropy::new()),
        }
    }
}
