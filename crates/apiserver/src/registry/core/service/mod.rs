//! The stored side of Service allocations: IPAddress objects, node port keys, their repair and their metrics.
//! `allocator` chooses the IPs and ports.

pub mod addresses;
pub mod metrics;
pub mod node_ports;
pub mod repair;
