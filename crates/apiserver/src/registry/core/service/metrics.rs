//! Metrics of cluster IP and node port allocation, under upstream's names. Usage is read from the store on
//! each scrape, so all servers report the same.

use std::{collections::BTreeMap, net::IpAddr, str::FromStr, sync::Arc};

use etcd::KeyValue;
use exposition::Samples;
use ordered::{CollectOrdered, StableSort};

use super::{addresses, node_ports};
use crate::allocator::Cidr;
use crate::state::ApiServer;

/// Writes the metrics in the Prometheus text format.
pub fn write(server: &ApiServer, out: &mut String) {
    let counts = server.allocators.lock().counts.clone();
    counts.write(out);
    write_addresses(server, out);
    let Ok(keys) = node_ports::listed(server) else { return };
    let range = &server.allocators.ports;
    let held = names::<u16>(&keys).filter(|port| range.contains(u128::from(*port))).count();
    Samples::gauge(
        out,
        "kube_apiserver_nodeport_allocator_allocated_ports",
        "Number of allocated node ports.",
    )
    .sample(&[], held);
    Samples::gauge(
        out,
        "kube_apiserver_nodeport_allocator_available_ports",
        "Number of available node ports.",
    )
    .sample(&[], range.left(held));
}

fn write_addresses(server: &ApiServer, out: &mut String) {
    let Some((resource, _)) = addresses::resources() else { return };
    let mut listed: Vec<_> = names::<IpAddr>(&server.storage.all(resource, "")).collect();
    listed.stable_sort();
    let within = |range: Cidr| {
        let rest = &listed[listed.partition_point(|address| *address < range.0.addr())..];
        (range, rest.partition_point(|address| range.contains(address)))
    };
    // Two ServiceCIDRs may have the same range.
    let held: BTreeMap<Cidr, usize> = addresses::ranges(server).into_iter().map(within).collect_map();
    let name = "kube_apiserver_clusterip_allocator_allocated_ips";
    let mut family = Samples::gauge(out, name, "Number of allocated cluster IPs, by CIDR.");
    for (range, count) in &held {
        family.sample(&[("cidr", range.to_string().as_str())], count);
    }
    let name = "kube_apiserver_clusterip_allocator_available_ips";
    let mut family = Samples::gauge(out, name, "Number of available cluster IPs, by CIDR.");
    for (range, count) in &held {
        family.sample(&[("cidr", range.to_string().as_str())], range.range().left(*count));
    }
}

/// Each key ends in its address or port, so no value is decoded.
fn names<T: FromStr>(keys: &[Arc<KeyValue>]) -> impl Iterator<Item = T> {
    keys.iter().filter_map(|kv| std::str::from_utf8(&kv.key).ok()?.rsplit('/').next()?.parse().ok())
}
