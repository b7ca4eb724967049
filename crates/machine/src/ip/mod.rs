//! This machine's IP addresses and routes.

pub mod node_ips;
pub mod routing;
