//! Node networking: the pod bridge and addresses ([`cni`]), cluster DNS ([`dns`]), routes and the firewall.
//!
//! [`dns::resolve`] is the pure core of DNS. [`cni::setup`] creates what pods need before they start,
//! [`routes`] maintains the routes and tunnels to pods on other nodes, and [`firewall`] opens the machine's firewall.
//! Each reports its health to [`status`], as does the `proxy` crate, which implements Services.
//!
//! [`policy`] enforces NetworkPolicy, and [`load_balancer`] gives Services their external addresses.

mod announcement;
pub mod cni;
pub mod dns;
mod endpoint_slice;
pub mod firewall;
mod ip_family;
mod iptables;
pub mod load_balancer;
pub mod policy;
pub mod program;
mod protocol;
pub mod routes;
pub mod status;
pub mod virtual_ip;

pub use endpoint_slice::{BY_SERVICE, service_of};
pub use protocol::Protocol;

#[cfg(test)]
mod testing;
