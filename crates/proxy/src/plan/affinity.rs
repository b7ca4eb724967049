//! `sessionAffinity: ClientIP`: who has been sent to an endpoint comes back to it.
//!
//! Each endpoint has a set of the clients that were sent there, which the kernel fills and empties by itself: a
//! client leaves it some time after its last new connection. Each has a chain that writes down the client and
//! translates. The Service's chain asks the sets first, then chance. A set goes with its endpoint, and its clients
//! are free again. As upstream, affinity is per port and whatever address of the Service was used.

use super::chain;
use crate::ruleset::{Set, Table};
use crate::services::{Endpoint, Protocol};
use linux::nftables::Family;
use std::net::SocketAddr;

/// The rules of a Service's chain. The sets and chains of `endpoints` go into `table`; chains of both traffic
/// policies share them.
pub fn spread(
    family: Family,
    service: &str,
    protocol: Protocol,
    seconds: u32,
    endpoints: &[&Endpoint],
    table: &mut Table,
) -> Vec<String> {
    let ip = family.name();
    let addresses = if family == Family::Ip { "ipv4_addr" } else { "ipv6_addr" };
    let (mut rules, mut targets) = (Vec::new(), Vec::new());
    for (number, endpoint) in endpoints.iter().enumerate() {
        let name = format!("{service}/{}/{}", endpoint.address.to_string().replace(':', "."), endpoint.port);
        // A set cannot get another timeout, so another one is another set.
        let (to, clients) = (format!("endpoint/{name}"), format!("clients-{seconds}/{name}"));
        let declaration = format!("type {addresses}; flags dynamic,timeout; timeout {seconds}s").into();
        table.sets.insert(clients.clone(), Set { declaration, dynamic: true, ..Set::default() });
        let address = SocketAddr::new(endpoint.address, endpoint.port);
        let translate = format!("meta l4proto {protocol} dnat to {address}");
        chain(table, &to, vec![format!("update @{clients} {{ {ip} saddr }}"), translate]);
        rules.push(format!("{ip} saddr @{clients} goto {to}"));
        targets.push(format!("{number} : goto {to}"));
    }
    rules.push(format!("numgen random mod {} vmap {{ {} }}", endpoints.len(), targets.join(", ")));
    rules
}
