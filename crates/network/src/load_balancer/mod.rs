//! Gives Services of type LoadBalancer their addresses. The Service proxy does the forwarding.
//!
//! [`Controller`] runs with the control plane. `plan` chooses each Service's addresses: those of the nodes,
//! or one of a [`Pool`]. `announcers` chooses the node that replies to ARP or neighbour discovery for a pool address,
//! and its standbys. The controller records them in a Lease. [`speak`] runs on every node, and holds an `election`
//! on the network with the other nodes of each Lease:
//! `docs/decisions/0021-load-balancer.md`.
//!
//! **Invariant:** a Service's status is ours only while it is empty, or has the addresses that our condition
//! lists. Any other status belongs to another controller, and is left alone.

mod announcers;
mod arp;
mod controller;
mod election;
mod neighbour_discovery;
mod objects;
mod plan;
mod pool;
mod request;
mod speaker;

use api::core::v1::Service;
use api::meta::v1::Condition;

pub use controller::{Config, Controller, Mode};
pub use pool::Pool;
pub use speaker::speak;

/// The `loadBalancerClass` that selects this controller. A Service without a class does too.
pub const CLASS: &str = "corten.dev/load-balancer";
/// The type of the condition that records what we have written, or why a Service has no address.
const CONDITION: &str = "corten.dev/LoadBalancer";
/// The reason of that condition for the addresses of all nodes that serve the Service.
const NODE_ADDRESSES: &str = "NodeAddresses";
/// Its reason for the addresses of nodes that the Service has asked for.
const REQUESTED_NODE_ADDRESSES: &str = "RequestedNodeAddresses";
/// Its reason for an address of the pool.
const POOL_ADDRESS: &str = "PoolAddress";
pub const LEASE_NAMESPACE: &str = "kube-system";
/// The label of our Leases. Its value is the address.
const LEASE_LABEL: &str = "corten.dev/load-balancer-address";

/// Where a node serves a Service whose status lists one of its IPs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeExposure {
    /// On every address of the machine.
    AllAddresses,
    /// Only on the listed one, which the Service has asked for.
    RequestedAddress,
}

/// `None` unless we have given the Service the addresses of nodes.
pub fn node_exposure(service: &Service) -> Option<NodeExposure> {
    match own_condition(service).filter(|_| plan::is_ours(service))?.reason.as_str() {
        NODE_ADDRESSES => Some(NodeExposure::AllAddresses),
        REQUESTED_NODE_ADDRESSES => Some(NodeExposure::RequestedAddress),
        _ => None,
    }
}

fn own_condition(service: &Service) -> Option<&Condition> {
    service.status.as_ref()?.conditions.as_ref()?.iter().find(|condition| condition.type_ == CONDITION)
}
