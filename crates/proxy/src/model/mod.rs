//! What every mode must do, as pure functions of Services, EndpointSlices and our Node.

mod cache;
pub mod machine;
mod route;
mod scope;
mod services;
mod topology;

pub use cache::{Cache, Change, ServiceKey};
pub use network::{Protocol, service_of};
pub use route::{Frontend, FrontendKind, Route, routes};
pub use scope::Scope;
pub use services::{Endpoint, Policy, ServicePort, key, observe};

use linux::netlink::IpNet;
use std::net::IpAddr;

/// The properties of our own Node that the rules depend on.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Node {
    pub pod_cidrs: Vec<IpNet>,
    pub addresses: Vec<IpAddr>,
    /// Its `ExternalIP`s, which the machine need not have.
    pub external_addresses: Vec<IpAddr>,
    /// Its label `topology.kubernetes.io/zone`; empty without one.
    pub zone: String,
}
