//! `--cloud-provider=external`: a cloud controller manager initializes the Node, and owns its addresses.

use std::net::IpAddr;

use api::core::v1::{NodeAddress, Taint};

use crate::config::Config;

/// Tells the cloud controller manager which of the machine's addresses to prefer.
pub const PROVIDED_NODE_IP: &str = "alpha.kubernetes.io/provided-node-ip";
const UNINITIALIZED: &str = "node.cloudprovider.kubernetes.io/uninitialized";

/// The taints of a new Node.
pub fn taints(config: &Config) -> Vec<Taint> {
    let mut taints = config.register_with_taints.clone();
    if config.external_cloud_provider && taints.iter().all(|taint| taint.key != UNINITIALIZED) {
        let (key, value, effect) = (UNINITIALIZED.into(), Some("true".into()), "NoSchedule".into());
        taints.push(Taint { key, value, effect, ..Taint::default() });
    }
    taints
}

/// The value of [`PROVIDED_NODE_IP`].
pub fn provided_node_ip(config: &Config) -> Option<String> {
    let given = config.node_ips.iter().filter(|ip| !ip.is_unspecified());
    let list = given.map(ToString::to_string).collect::<Vec<_>>().join(",");
    Some(list).filter(|list| config.external_cloud_provider && !list.is_empty())
}

/// The addresses to report, given those that the Node has and those that the kubelet has found. Without
/// `--node-ip` no IP is guessed, since the cloud may choose another.
pub fn addresses(config: &Config, present: &[NodeAddress], mut own: Vec<NodeAddress>) -> Vec<NodeAddress> {
    if config.external_cloud_provider && !present.is_empty() {
        return present.to_vec();
    }
    if config.external_cloud_provider && config.node_ips.is_empty() {
        own.retain(|address| address.type_ == "Hostname");
    }
    own
}

/// The pods' host IPs: the first internal or else external IP, and the first of the other family.
pub fn host_ips(addresses: &[NodeAddress]) -> Vec<String> {
    let of_type = |type_: &'static str| addresses.iter().filter(move |address| address.type_ == type_);
    let all = of_type("InternalIP").chain(of_type("ExternalIP"));
    let mut all = all.filter_map(|address| address.address.parse::<IpAddr>().ok());
    let Some(first) = all.next() else { return Vec::new() };
    let second = all.find(|ip| ip.is_ipv4() != first.is_ipv4());
    std::iter::once(first).chain(second).map(|ip| ip.to_string()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(list: &str) -> Vec<NodeAddress> {
        let pairs = list.split(' ').filter_map(|entry| entry.split_once('='));
        pairs.map(|(type_, address)| NodeAddress { type_: type_.into(), address: address.into() }).collect()
    }

    #[test]
    fn the_cloud_owns_the_addresses() {
        let (own, cloud) = ("InternalIP=192.0.2.1 Hostname=n", "InternalIP=192.0.2.9");
        for (is_external, node_ip, present, expect, annotation) in [
            (false, Some("192.0.2.1"), cloud, own, None),
            (true, Some("192.0.2.1"), cloud, cloud, Some("192.0.2.1")),
            (true, Some("192.0.2.1"), "", own, Some("192.0.2.1")),
            (true, Some("0.0.0.0"), "", own, None),
            (true, None, "", "Hostname=n", None),
        ] {
            let node_ips = node_ip.iter().map(|ip| ip.parse().unwrap()).collect();
            let config = Config { external_cloud_provider: is_external, node_ips, ..Config::new("n") };
            assert_eq!(addresses(&config, &parse(present), parse(own)), parse(expect), "{node_ip:?}");
            assert_eq!(provided_node_ip(&config).as_deref(), annotation);
            assert_eq!(taints(&config).len(), usize::from(is_external));
        }
    }

    #[test]
    fn host_ips_are_internal_first_and_one_per_family() {
        for (list, expect) in [
            ("Hostname=n", ""),
            ("ExternalIP=192.0.2.1 InternalIP=192.0.2.2 InternalIP=192.0.2.3", "192.0.2.2"),
            ("InternalIP=2001:db8::1 ExternalIP=192.0.2.1", "2001:db8::1 192.0.2.1"),
        ] {
            assert_eq!(host_ips(&parse(list)).join(" "), expect);
        }
    }
}
