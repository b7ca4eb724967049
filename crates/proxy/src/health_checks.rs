//! Plans the `healthCheckNodePort` listeners, on which load balancers check whether this node has endpoints
//! of a Service. Pure.

use super::{Config, Node, NodePortAddresses, ServicePort};
use linux::netlink::IpNet;
use ordered::CollectOrdered;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

/// The response of one health check port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HealthCheck {
    pub namespace: String,
    pub service: String,
    /// Only ready endpoints count. A terminating one still serves traffic that arrives, but should attract no
    /// more.
    pub local_endpoints: usize,
}

/// Health checks by listen address.
pub type HealthChecks = BTreeMap<SocketAddr, HealthCheck>;

/// `ports` are in the order of [`super::observe`]. `machine` are this machine's addresses, which count only for
/// [`NodePortAddresses::Within`].
pub(super) fn plan(config: &Config, node: &Node, machine: &[IpAddr], ports: &[&ServicePort]) -> HealthChecks {
    let mut checks = HealthChecks::new();
    // The ports of one Service in one family.
    for ports in
        ports.chunk_by(|a, b| a.cluster_ip == b.cluster_ip && a.health_check_port == b.health_check_port)
    {
        let Some(first) = ports.first().filter(|port| port.health_check_port != 0) else { continue };
        let endpoints = ports.iter().flat_map(|port| &port.endpoints);
        let ready: BTreeSet<IpAddr> =
            endpoints.filter(|e| e.local && e.ready).map(|e| e.address).collect_set();
        for address in addresses(config, node, machine, first.cluster_ip.is_ipv4()) {
            let check = HealthCheck {
                namespace: first.namespace.clone(),
                service: first.service.clone(),
                local_endpoints: ready.len(),
            };
            checks.insert(SocketAddr::new(address, first.health_check_port), check);
        }
    }
    checks
}

/// Replaces the checks of some Services, which were planned for the same addresses as `all`. Returns whether a
/// listener must be opened or closed.
pub(super) fn patch(all: &mut HealthChecks, old: &HealthChecks, new: HealthChecks) -> bool {
    let has_other_listeners = !old.keys().eq(new.keys());
    for (address, check) in old {
        // Another Service may have got the port already.
        if all.get(address) == Some(check) {
            all.remove(address);
        }
    }
    all.extend(new);
    has_other_listeners
}

/// The addresses of one IP family on which node ports are served.
fn addresses(config: &Config, node: &Node, machine: &[IpAddr], ipv4: bool) -> Vec<IpAddr> {
    let (served, all) = if ipv4 {
        (config.ipv4, IpAddr::V4(Ipv4Addr::UNSPECIFIED))
    } else {
        (config.ipv6, IpAddr::V6(Ipv6Addr::UNSPECIFIED))
    };
    let within = |ranges: &[IpNet]| {
        Vec::from_iter(machine.iter().copied().filter(|address| ranges.iter().any(|r| r.contains(address))))
            .into_iter()
    };
    let mut addresses = match &config.node_ports {
        NodePortAddresses::All => vec![all],
        NodePortAddresses::Primary => node.addresses.clone(),
        NodePortAddresses::Within(ranges) | NodePortAddresses::PrimaryAnd(ranges)
            if ranges.iter().any(|r| r.prefix_len() == 0 && r.contains(&all)) =>
        {
            vec![all]
        }
        NodePortAddresses::Within(ranges) => within(ranges).collect(),
        NodePortAddresses::PrimaryAnd(ranges) => {
            let others = within(ranges).filter(|address| !node.addresses.contains(address));
            node.addresses.iter().copied().chain(others).collect()
        }
    };
    addresses.retain(|address| served && address.is_ipv4() == ipv4);
    addresses
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::observe;
    use crate::testing::{endpoint, port, service, slice};
    use tree::json;

    /// `ADDRESS:PORT SERVICE COUNT` for a Service of two ports and two families, and one without a health check.
    fn planned(node_ports: NodePortAddresses, ipv6: bool) -> Vec<String> {
        let web = json!({"type": "LoadBalancer", "externalTrafficPolicy": "Local", "healthCheckNodePort": 31000,
            "clusterIPs": ["10.96.0.9", "fd00::9"], "ports": [{"name": "a", "port": 80}, {"name": "b", "port": 81}]});
        let plain = json!({"clusterIP": "10.96.0.8", "ports": [{"port": 80}]});
        let endpoints = json!([
            {"addresses": ["10.244.3.2"], "nodeName": "here"},
            {"addresses": ["10.244.3.3"], "nodeName": "here"},
            {"addresses": ["10.244.3.4"], "nodeName": "here", "conditions": {"ready": false, "serving": true, "terminating": true}},
            {"addresses": ["10.244.4.2"], "nodeName": "there"},
        ]);
        let targets = json!([{"name": "a", "port": 8080}, {"name": "b", "port": 8081}]);
        let services = [service("n", "plain", plain), service("n", "web", web)];
        let ports = observe(&services, &[slice("n", "web", "IPv4", targets, endpoints)], "here");
        let machine: [IpAddr; 2] = ["192.0.2.2", "198.51.100.2"].map(|text| text.parse().unwrap());
        let node = Node { addresses: vec![machine[0]], ..Node::default() };
        let checks = plan(
            &Config { node_ports, ipv6, ..Config::new("here") },
            &node,
            &machine,
            &Vec::from_iter(&ports),
        );
        checks.iter().map(|(at, check)| format!("{at} {} {}", check.service, check.local_endpoints)).collect()
    }

    #[test]
    fn ready_local_addresses_count_once_in_their_family() {
        assert_eq!(planned(NodePortAddresses::All, true), ["0.0.0.0:31000 web 2", "[::]:31000 web 0"]);
    }

    #[test]
    fn a_patch_leads_to_the_whole_plan_and_a_new_count_moves_no_listener() {
        let service = |number: u8, health_check_port, endpoints: u8| ServicePort {
            health_check_port,
            endpoints: (0..endpoints).map(|host| endpoint([10, 244, 3, host].into(), true)).collect(),
            ..port(&format!("s{number}"), [10, 96, 0, number].into())
        };
        let plan = |ports: &[&ServicePort]| plan(&Config::new("here"), &Node::default(), &[], ports);
        let (other, mut old) = (service(1, 31001, 1), service(2, 0, 0));
        let mut all = plan(&[&other, &old]);
        for (number, endpoints, moves) in
            [(31002, 1, true), (31002, 2, false), (31003, 2, true), (0, 2, true)]
        {
            let new = service(2, number, endpoints);
            assert_eq!(patch(&mut all, &plan(&[&old]), plan(&[&new])), moves);
            assert_eq!(all, plan(&[&other, &new]));
            old = new;
        }
    }

    #[test]
    fn health_checks_listen_where_node_ports_do() {
        let within = |range: &str| NodePortAddresses::Within(vec![range.parse().unwrap()]);
        assert_eq!(planned(NodePortAddresses::All, false), ["0.0.0.0:31000 web 2"]);
        assert_eq!(planned(NodePortAddresses::Primary, true), ["192.0.2.2:31000 web 2"]);
        assert_eq!(planned(within("198.51.100.0/24"), true), ["198.51.100.2:31000 web 2"]);
        assert_eq!(planned(within("0.0.0.0/0"), true), ["0.0.0.0:31000 web 2"]);
        let both = |range: &str| NodePortAddresses::PrimaryAnd(vec![range.parse().unwrap()]);
        assert_eq!(
            planned(both("198.51.100.0/24"), true),
            ["192.0.2.2:31000 web 2", "198.51.100.2:31000 web 2"]
        );
        assert!(planned(within("203.0.113.0/24"), true).is_empty());
    }
}
