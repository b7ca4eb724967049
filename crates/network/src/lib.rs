//! Node networking: Services ([`proxy`]), the pod bridge and addresses ([`cni`]), and cluster DNS ([`dns`]).
//!
//! Start with [`proxy::plan`], a pure function from Services to an nftables ruleset. [`proxy::Proxy`] watches
//! the API, and applies the difference to the kernel in one transaction. [`dns::answer`] is the pure core of
//! DNS. [`cni::setup`] creates what pods need before they start, [`routes`] maintains the routes to pods on
//! other nodes, and [`firewall`] opens the machine's firewall. Each reports its health to [`status`].
//!
//! NetworkPolicy, Ingress and tunnels between nodes are not implemented here.

pub mod cni;
pub mod dns;
mod file;
pub mod firewall;
mod program;
pub mod routes;
pub mod status;

#[cfg(test)]
mod testing;
