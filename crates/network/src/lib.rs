//! The node's network: Services ([`proxy`]), the pods' bridge and addresses ([`cni`]), names ([`dns`]).
//!
//! Start with [`proxy::plan`]: what nftables must hold for a set of Services, as a pure function; around it,
//! [`proxy::Proxy`] follows the API and hands the difference to the kernel as one transaction. [`dns::answer`]
//! is the same for names. [`cni::setup`] lays what a pod needs before it starts, [`routes`] the way to pods elsewhere,
//! [`firewall`] the way through the machine's firewall. Each reports to [`status`] whether it works.
//!
//! What is not here: NetworkPolicy, Ingress, tunnels between nodes.

pub mod cni;
pub mod dns;
mod file;
pub mod firewall;
mod program;
pub mod routes;
pub mod status;

#[cfg(test)]
mod testing;
