//! Chooses the path to each pod CIDR of other nodes, and the route changes that lead there. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use linux::netlink::{IpNet, IpNetExt as _, Link, Route};
use ordered::CollectOrdered;

use super::peers::Peer;
use super::{Config, Mode};

/// The most that is assumed of the routers between nodes.
const ETHERNET_MTU: u32 = 1500;
/// Below it, the kernel takes IPv6 off an interface.
const MIN_IPV6_MTU: u32 = 1280;

/// The machine's interfaces, and the routes of its main table.
pub struct Host {
    pub links: Vec<Link>,
    pub routes: Vec<Route>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Path {
    /// Via this node IP.
    Direct(IpAddr),
    Tunnel,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PodRoute {
    pub destination: IpNet,
    pub gateway: IpAddr,
    /// The tunnel's interface. Without it, the kernel finds the gateway's.
    pub tunnel: Option<u32>,
}

/// The changes from the current routes to the desired ones.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Changes {
    pub set: Vec<PodRoute>,
    /// Destination and interface.
    pub delete: Vec<(IpNet, u32)>,
}

/// In [`Mode::Auto`] it leaves space for VXLAN from the start, because pods keep their MTU when a node joins.
pub fn pod_mtu(config: &Config, narrowest_link: Option<u32>) -> u32 {
    let link = narrowest_link.map_or(ETHERNET_MTU, |mtu| mtu.min(ETHERNET_MTU));
    let overhead = match config.mode {
        Mode::Routes => 0,
        // IP, UDP, VXLAN and Ethernet headers.
        Mode::Auto | Mode::Vxlan => 30 + if config.node_ip.is_ipv4() { 20 } else { 40 },
        // IPv6, UDP and WireGuard: a peer may move to either family.
        Mode::WireGuard => 80,
    };
    // Outer packets are then fragmented.
    link.saturating_sub(overhead).max(if config.has_ipv6_pods() { MIN_IPV6_MTU } else { 68 })
}

/// Whether it is one of those that we own.
pub fn is_pod_route(config: &Config, route: &Route) -> bool {
    route.gateway.is_some() && config.is_for_pods(&route.destination)
}

impl Host {
    pub fn without_pod_routes(&self, config: &Config) -> Host {
        let routes = self.routes.iter().filter(|route| !is_pod_route(config, route));
        Host { links: self.links.clone(), routes: routes.copied().collect() }
    }

    /// Whether frames reach this address without a router. A VPN's interface has no MAC address, and forwards
    /// by the destination, so it would not deliver packets for pods.
    fn is_on_link(&self, address: IpAddr) -> bool {
        let matching = self.routes.iter().filter(|route| route.destination.contains(&address));
        let best = matching.min_by_key(|it| (std::cmp::Reverse(it.destination.prefix_len()), it.metric));
        best.filter(|route| route.gateway.is_none())
            .and_then(|route| self.links.iter().find(|link| Some(link.index) == route.index))
            .is_some_and(|link| link.mac.len() == 6)
    }
}

/// The path to each pod CIDR that has one.
pub fn paths(config: &Config, own: &Peer, peers: &[Peer], host: &Host) -> BTreeMap<IpNet, Path> {
    // Each peer has one of those, and would look at all.
    let (mut paths, host) = (BTreeMap::new(), host.without_pod_routes(config));
    for peer in peers {
        let vxlan = vxlan_address(own, peer).map(|_| Path::Tunnel);
        for cidr in &peer.pod_cidrs {
            let gateway = peer.internal_ip(cidr.is_ipv4());
            let path = match config.mode {
                Mode::Routes => gateway.map(Path::Direct),
                Mode::Auto => {
                    // Without an address of this family here, the peer chooses the tunnel.
                    let is_mutual = own.internal_ip(cidr.is_ipv4()).is_some();
                    gateway.filter(|it| is_mutual && host.is_on_link(*it)).map(Path::Direct).or(vxlan)
                }
                Mode::Vxlan => vxlan,
                // Also before the peer has a key: nothing may leave unencrypted.
                Mode::WireGuard => Some(Path::Tunnel),
            };
            if let Some(path) = path {
                paths.entry(*cidr).or_insert(path);
            }
        }
    }
    paths
}

/// The node IP at which a peer's VXLAN packets arrive. One interface carries both families, over IPv4 if this
/// node has it.
pub fn vxlan_address(own: &Peer, peer: &Peer) -> Option<IpAddr> {
    peer.internal_ip(own.internal_ip(true).is_some())
}

/// The desired routes. `tunnel` is its interface, if that exists.
pub fn routes(peers: &[Peer], paths: &BTreeMap<IpNet, Path>, tunnel: Option<u32>) -> Vec<PodRoute> {
    let mut routes = BTreeMap::new();
    for (peer, destination) in peers.iter().flat_map(|peer| peer.pod_cidrs.iter().map(move |it| (peer, *it)))
    {
        let route = match paths.get(&destination) {
            Some(Path::Direct(gateway)) => PodRoute { destination, gateway: *gateway, tunnel: None },
            Some(Path::Tunnel) if tunnel.is_some() => {
                PodRoute { destination, gateway: peer.tunnel_gateway(&destination), tunnel }
            }
            _ => continue,
        };
        routes.entry(destination).or_insert(route);
    }
    routes.into_values().collect()
}

pub fn changes(config: &Config, desired: &[PodRoute], present: &[Route]) -> Changes {
    let ours = || present.iter().filter(|route| is_pod_route(config, route));
    let found: BTreeMap<_, _> =
        ours().map(|route| ((route.destination, route.gateway), route.index)).collect_map();
    let is_present = |route: &PodRoute| {
        let index = found.get(&(route.destination, Some(route.gateway)));
        index.is_some_and(|index| route.tunnel.is_none() || route.tunnel == *index)
    };
    let destinations: BTreeSet<IpNet> = desired.iter().map(|route| route.destination).collect_set();
    let stale = ours().filter(|route| !destinations.contains(&route.destination));
    Changes {
        set: desired.iter().copied().filter(|route| !is_present(route)).collect(),
        delete: stale.filter_map(|route| Some((route.destination, route.index?))).collect(),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tree::json;

    use super::super::peers::{example, observe};
    use super::*;

    const TUNNEL: u32 = 9;

    fn config(mode: Mode) -> Config {
        Config {
            node_name: "here".into(),
            node_ip: [192, 0, 2, 1].into(),
            cluster_cidrs: ["10.244.0.0/16", "fd00::/56"].map(|cidr| cidr.parse().unwrap()).into(),
            mode,
            bridge: "crt0".into(),
        }
    }

    /// Each route is `CIDR GATEWAY INDEX`, with `-` for no gateway. Interface 1 is Ethernet, and 2 a VPN.
    fn host(routes: &[&str]) -> Host {
        let route = |text: &&str| {
            let words: Vec<&str> = text.split(' ').collect();
            let (destination, gateway, index) =
                (words[0].parse().unwrap(), words[1].parse(), words[2].parse());
            Route { destination, gateway: gateway.ok(), index: index.ok(), source: None, metric: 0 }
        };
        let link = |(index, mac)| Link {
            index,
            name: String::new(),
            kind: None,
            up: true,
            loopback: false,
            mtu: 1500,
            mac,
            master: None,
        };
        Host {
            links: [(1, vec![2; 6]), (2, vec![])].map(link).into(),
            routes: routes.iter().map(route).collect(),
        }
    }

    #[test]
    fn each_pod_cidr_gets_the_path_of_its_mode() {
        let host = host(&[
            "0.0.0.0/0 192.0.2.254 1",
            "192.0.2.0/24 - 1",
            "192.0.2.9/32 192.0.2.254 1",
            "100.64.0.0/10 - 2",
            "2001:db8::/64 - 1",
        ]);
        let (both, v4, v6) = ("here 192.0.2.1 2001:db8::1", "here 192.0.2.1", "here 2001:db8::1");
        // For the peer's IPv4 and IPv6 pods: direct, tunnel or no path.
        for (mode, own, addresses, expect) in [
            (Mode::Routes, both, "192.0.2.2 2001:db8::2", "dd"),
            (Mode::Routes, both, "198.51.100.2", "d-"),
            (Mode::Auto, both, "192.0.2.2 2001:db8::2", "dd"),
            (Mode::Auto, both, "198.51.100.2 2001:db8:1::2", "tt"),
            (Mode::Auto, both, "192.0.2.2", "dt"),
            (Mode::Auto, v4, "192.0.2.2 2001:db8::2", "dt"),
            (Mode::Auto, v6, "2001:db8:1::2", "tt"),
            (Mode::Auto, v6, "192.0.2.2", "--"),
            (Mode::Auto, v4, "192.0.2.9", "tt"),
            (Mode::Auto, v4, "100.64.0.2", "tt"),
            (Mode::Auto, v4, "", "--"),
            (Mode::Vxlan, both, "192.0.2.2 2001:db8::2", "tt"),
            (Mode::WireGuard, both, "", "tt"),
        ] {
            let peers = [example(&format!("there 10.244.1.0/24 fd00:0:0:1::/64 {addresses}"))];
            let paths = paths(&config(mode), &example(own), &peers, &host);
            let letter = |cidr| match paths.get(cidr) {
                Some(Path::Direct(_)) => 'd',
                Some(Path::Tunnel) => 't',
                None => '-',
            };
            assert_eq!(
                String::from_iter(peers[0].pod_cidrs.iter().map(letter)),
                expect,
                "{mode:?} {addresses}"
            );
        }
    }

    #[test]
    fn only_the_routes_that_differ_change() {
        let node = |(name, address, cidr): (&str, &str, &str)| {
            let status = json!({"addresses": [{"type": "InternalIP", "address": address}]});
            let node = json!({"metadata": {"name": name}, "spec": {"podCIDRs": [cidr]}, "status": status});
            Arc::new(tree::from_value(node).unwrap())
        };
        let nodes = [
            ("here", "192.0.2.1", "10.244.0.0/24"),
            ("near", "192.0.2.2", "10.244.1.0/24"),
            ("far", "198.51.100.2", "10.244.2.0/24"),
            // These get no route.
            ("everything", "192.0.2.5", "0.0.0.0/0"),
            ("outside", "192.0.2.6", "192.0.2.0/24"),
            ("twin", "192.0.2.7", "10.244.0.0/24"),
            ("part", "192.0.2.8", "10.244.0.128/25"),
        ];
        let config = config(Mode::Auto);
        let (own, peers) = observe(&config, &nodes.map(node));
        let (near, far) = ("10.244.1.0/24 192.0.2.2 1", "10.244.2.0/24 10.244.2.0 9");
        let table: [(&[&str], _, _); 5] = [
            (&[], Some(TUNNEL), "set 10.244.1.0/24 192.0.2.2;set 10.244.2.0/24 10.244.2.0;"),
            (&[near, far], Some(TUNNEL), ""),
            // One node has a new address, and another is gone.
            (
                &["10.244.1.0/24 192.0.2.9 1", far, "10.244.3.0/24 192.0.2.4 1"],
                Some(TUNNEL),
                "set 10.244.1.0/24 192.0.2.2;delete 10.244.3.0/24;",
            ),
            // The tunnel has been recreated, or cannot be created.
            (&[near, far], Some(10), "set 10.244.2.0/24 10.244.2.0;"),
            (&["10.244.2.0/24 192.0.2.4 1"], None, "set 10.244.1.0/24 192.0.2.2;delete 10.244.2.0/24;"),
        ];
        for (present, tunnel, expect) in table {
            let host = host(
                &[&["192.0.2.0/24 - 1", "10.244.0.0/24 - 3", "0.0.0.0/0 192.0.2.254 1"], present].concat(),
            );
            let desired = routes(&peers, &paths(&config, &own, &peers, &host), tunnel);
            let Changes { set, delete } = changes(&config, &desired, &host.routes);
            let set = set.iter().map(|route| format!("set {} {};", route.destination, route.gateway));
            let text: String = set.chain(delete.iter().map(|(cidr, _)| format!("delete {cidr};"))).collect();
            assert_eq!(text, expect, "{present:?}");
        }
    }

    #[test]
    fn the_mtu_leaves_space_for_the_tunnel() {
        for (mode, node_ip, families, link, expect) in [
            (Mode::Routes, "192.0.2.1", 1, Some(9000), 1500),
            (Mode::Routes, "192.0.2.1", 1, Some(1400), 1400),
            (Mode::Auto, "192.0.2.1", 1, None, 1450),
            (Mode::Vxlan, "192.0.2.1", 1, Some(1460), 1410),
            (Mode::Vxlan, "2001:db8::1", 2, Some(1500), 1430),
            (Mode::WireGuard, "192.0.2.1", 1, Some(1500), 1420),
            (Mode::WireGuard, "192.0.2.1", 1, Some(1280), 1200),
            (Mode::WireGuard, "192.0.2.1", 2, Some(1280), 1280),
        ] {
            let mut config = Config { node_ip: node_ip.parse().unwrap(), ..config(mode) };
            config.cluster_cidrs.truncate(families);
            assert_eq!(pod_mtu(&config, link), expect, "{mode:?} {node_ip} {link:?}");
        }
    }
}
