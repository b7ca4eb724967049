//! Implements `sessionAffinity: ClientIP`: a client's connections keep going to the same endpoint.
//!
//! Each endpoint has a set of its clients, which the kernel maintains: an entry expires some time after the
//! client's last new connection. Each endpoint also has a chain that records the client and does the DNAT.
//! The Service's chain checks the sets first, and otherwise picks at random. A set is deleted with its
//! endpoint, which frees its clients. As upstream, affinity is per port, whichever address of the Service was
//! used.

use super::chain;
use crate::Protocol;
use crate::ruleset::{Set, Table};
use linux::nftables::Family;
use std::net::SocketAddr;

/// The rules of a Service's chain. The sets and chains of `endpoints` go into `table`; chains of both traffic
/// policies share them.
pub fn spread(
    family: Family,
    service: &str,
    protocol: Protocol,
    seconds: u32,
    endpoints: &[SocketAddr],
    table: &mut Table,
) -> Vec<String> {
    let ip = family.name();
    let addresses = if family == Family::Ip { "ipv4_addr" } else { "ipv6_addr" };
    let (mut rules, mut targets) = (Vec::new(), Vec::new());
    for (number, endpoint) in endpoints.iter().enumerate() {
        let name = format!("{service}/{}/{}", endpoint.ip().to_string().replace(':', "."), endpoint.port());
        // A set's timeout cannot be changed, so it is part of the name.
        let (to, clients) = (format!("endpoint/{name}"), format!("clients-{seconds}/{name}"));
        let declaration = format!("type {addresses}; flags dynamic,timeout; timeout {seconds}s");
        table.sets.insert(clients.clone(), Set { declaration, dynamic: true, ..Set::default() });
        let translate = format!("meta l4proto {protocol} dnat to {endpoint}");
        chain(table, &to, vec![format!("update @{clients} {{ {ip} saddr }}"), translate]);
        rules.push(format!("{ip} saddr @{clients} goto {to}"));
        targets.push(format!("{number} : goto {to}"));
    }
    rules.push(format!("numgen random mod {} vmap {{ {} }}", endpoints.len(), targets.join(", ")));
    rules
}
