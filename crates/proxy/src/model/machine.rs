//! Finds the addresses of this machine that lead to a Service of the built-in load balancer, although its status
//! does not list them: those of other networks, and the private address behind a 1:1 NAT.

use std::net::IpAddr;

use linux::netlink::{Address, Link};
use network::load_balancer::NodeExposure;
use ordered::StableSort;

use super::{Node, Scope, ServicePort};
use crate::Config;

/// The machine's addresses, without those that have a job of their own: loopback, link-local, the gateways of pods,
/// Services' addresses that IPVS has bound, and [`Config::reserved_addresses`].
pub fn client_facing(config: &Config, links: &[Link], addresses: &[Address]) -> Vec<IpAddr> {
    let bridges = config.foreign_interfaces.as_deref().map(|pattern| pattern.trim_end_matches('*'));
    let is_internal = |link: &Link| {
        bridges.is_some_and(|prefix| link.name.starts_with(prefix))
            || crate::ipvs::is_dummy_interface(&link.name)
    };
    let is_special = |address: &IpAddr| {
        let is_link_local = match address {
            IpAddr::V4(address) => address.is_link_local(),
            IpAddr::V6(address) => address.is_unicast_link_local(),
        };
        is_link_local
            || address.is_loopback()
            || config.reserved_addresses.contains(address)
            || config.cluster_cidrs.iter().chain(&config.service_cidrs).any(|cidr| cidr.contains(address))
    };
    let outside = |own: &&Address| !links.iter().any(|link| link.index == own.index && is_internal(link));
    addresses.iter().filter(outside).map(|own| own.prefix.addr()).filter(|it| !is_special(it)).collect()
}

/// The value of [`ServicePort::unlisted_ips`]. `machine` is from [`client_facing`].
pub fn unlisted_ips(
    (config, node): (&Config, &Node),
    machine: &[IpAddr],
    exposure: NodeExposure,
    port: &ServicePort,
) -> Vec<IpAddr> {
    let scope = Scope { config, node, ipv4: port.cluster_ip.is_ipv4() };
    let is_listed = |address: &IpAddr| port.load_balancer_ips.contains(address);
    let is_listed_as_external = node.external_addresses.iter().any(is_listed);
    let mut addresses = match exposure {
        NodeExposure::AllAddresses if is_listed_as_external || node.addresses.iter().any(is_listed) => {
            // A user who has confined the node ports does not want this port elsewhere either.
            let node_ports = scope.node_ports();
            let others = machine.iter().filter(|it| node_ports.as_ref().is_some_and(|all| all.contains(it)));
            node.addresses.iter().chain(others).copied().collect()
        }
        NodeExposure::RequestedAddress
            if is_listed_as_external && !port.load_balancer_ips.iter().any(|it| machine.contains(it)) =>
        {
            node.addresses.clone()
        }
        _ => Vec::new(),
    };
    addresses.retain(|address| scope.has(address) && !is_listed(address));
    addresses.stable_sort();
    addresses.dedup();
    addresses
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::NodePortAddresses;
    use crate::model::routes;
    use crate::testing::{endpoint, port};

    fn addresses(text: &str) -> Vec<IpAddr> {
        text.split_whitespace().map(|address| address.parse().unwrap()).collect()
    }

    #[test]
    fn addresses_with_a_job_of_their_own_are_left_out() {
        let config = Config {
            cluster_cidrs: vec!["10.244.0.0/16".parse().unwrap()],
            foreign_interfaces: Some("crt*".into()),
            reserved_addresses: addresses("192.0.2.100"),
            ..Config::new("here")
        };
        let (mut links, mut all) = (Vec::new(), Vec::new());
        for (index, (name, own)) in (1..).zip([
            ("lo", "127.0.0.1 127.0.0.53 ::1 198.51.100.1"),
            ("eth0", "192.0.2.2 192.0.2.100 169.254.20.10 2001:db8::2 fe80::1"),
            ("vxlan0", "10.244.3.0"),
            ("crt1234", "10.245.0.1"),
            ("kube-ipvs0", "192.0.2.200"),
            ("tailscale0", "100.64.0.1"),
        ]) {
            let (name, kind, mac) = (name.to_owned(), None, Vec::new());
            links.push(Link { index, name, kind, up: true, loopback: false, mtu: 1500, mac, master: None });
            all.extend(addresses(own).into_iter().map(|address| Address { index, prefix: address.into() }));
        }
        let expect = addresses("198.51.100.1 192.0.2.2 2001:db8::2 100.64.0.1");
        assert_eq!(client_facing(&config, &links, &all), expect);
    }

    #[test]
    fn a_listed_node_serves_on_its_other_addresses() {
        use NodeExposure::{AllAddresses, RequestedAddress};
        use NodePortAddresses::{All, Primary};
        let external_addresses = addresses("203.0.113.1 203.0.113.2");
        let node = Node { addresses: addresses("192.0.2.2"), external_addresses, ..Node::default() };
        let machine = addresses("100.64.0.1 192.0.2.2 203.0.113.2 2001:db8::2");
        for (exposure, node_ports, listed, expect) in [
            (AllAddresses, All, "192.0.2.2 192.0.2.3", "100.64.0.1 203.0.113.2"),
            (AllAddresses, All, "203.0.113.1", "100.64.0.1 192.0.2.2 203.0.113.2"),
            (AllAddresses, Primary, "203.0.113.1", "192.0.2.2"),
            (AllAddresses, All, "192.0.2.3", ""),
            (RequestedAddress, All, "192.0.2.2", ""),
            (RequestedAddress, All, "203.0.113.1", "192.0.2.2"),
            // The machine has this one itself, so no NAT leads from it.
            (RequestedAddress, All, "203.0.113.2", ""),
        ] {
            let config = Config { node_ports, ..Config::new("here") };
            let port =
                ServicePort { load_balancer_ips: addresses(listed), ..port("web", [10, 96, 0, 9].into()) };
            let found = unlisted_ips((&config, &node), &machine, exposure, &port);
            assert_eq!(found, addresses(expect), "{exposure:?} {listed}");
        }
    }

    #[test]
    fn a_service_that_lists_an_address_keeps_it() {
        let (config, node) = (Config::new("here"), Node::default());
        let mut ours = port("a", [10, 96, 0, 1].into());
        ours.unlisted_ips = addresses("100.64.0.1 192.0.2.200");
        ours.endpoints.push(endpoint([10, 244, 3, 2].into(), true));
        let other =
            ServicePort { load_balancer_ips: addresses("192.0.2.200"), ..port("b", [10, 96, 0, 2].into()) };
        let routes = routes(Scope { config: &config, node: &node, ipv4: true }, [&ours, &other]);
        let found =
            routes.iter().map(|route| Vec::from_iter(route.frontends.iter().filter_map(|it| it.address)));
        assert_eq!(Vec::from_iter(found), ["10.96.0.1 100.64.0.1", "10.96.0.2 192.0.2.200"].map(addresses));
    }
}
