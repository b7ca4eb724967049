//! What the last whole sync has applied, and the steps for one changed node after it. Pure.

use std::collections::BTreeMap;
use std::net::IpAddr;

use linux::netlink::{IpNet, Route};
use ordered::CollectOrdered;

use super::peers::{Peer, restrict};
use super::plan::{self, Host, Path, PodRoute};
use super::{Config, Mode};

/// What two nodes may both claim. Which of them gets it depends on all such nodes.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Claim {
    /// The first address of a pod CIDR.
    Network(IpAddr),
    VxlanAddress(IpAddr),
    PublicKey(String),
}

pub struct Topology {
    pub own: Peer,
    /// The tunnel's interface, if there is one.
    pub tunnel: Option<u32>,
    host: Host,
    peers: BTreeMap<String, Peer>,
    /// With the number of nodes that have each.
    claims: BTreeMap<Claim, usize>,
    routes: BTreeMap<IpNet, PodRoute>,
    tunneled_peers: usize,
}

/// The steps for one node.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct PeerChange {
    /// The node as it was and as it is, each only if it is reached through the tunnel.
    pub old: Option<Peer>,
    pub new: Option<Peer>,
    pub deleted_routes: Vec<PodRoute>,
    pub set_routes: Vec<PodRoute>,
}

fn claims(own: &Peer, peer: &Peer) -> Vec<Claim> {
    let networks = peer.pod_cidrs.iter().map(|cidr| Claim::Network(cidr.network()));
    let address = plan::vxlan_address(own, peer).map(Claim::VxlanAddress);
    networks.chain(address).chain(peer.public_key.clone().map(Claim::PublicKey)).collect()
}

impl Topology {
    pub fn new(config: &Config, own: Peer, peers: Vec<Peer>, host: Host, tunnel: Option<u32>) -> Topology {
        let paths = plan::paths(config, &own, &peers, &host);
        let mut counts = BTreeMap::new();
        for claim in peers.iter().chain([&own]).flat_map(|peer| claims(&own, peer)) {
            *counts.entry(claim).or_default() += 1;
        }
        Topology {
            routes: plan::routes(&peers, &paths, tunnel)
                .into_iter()
                .map(|it| (it.destination, it))
                .collect_map(),
            tunneled_peers: peers.iter().filter(|peer| is_tunneled(peer, &paths)).count(),
            peers: peers.into_iter().map(|peer| (peer.name.clone(), peer)).collect_map(),
            host: host.without_pod_routes(config),
            claims: counts,
            own,
            tunnel,
        }
    }

    /// Records that a node is now `new`, or is deleted. `None` if that affects other nodes or the tunnel's interface,
    /// so that a whole sync must replace this.
    pub fn change(&mut self, config: &Config, name: &str, mut new: Option<Peer>) -> Option<PeerChange> {
        if name == config.node_name {
            return None;
        }
        new.iter_mut().for_each(|peer| restrict(config, &self.own, peer));
        let old = self.peers.remove(name);
        for claim in old.iter().flat_map(|peer| claims(&self.own, peer)) {
            self.claims.remove(&claim).filter(|count| *count == 1)?;
        }
        for claim in new.iter().flat_map(|peer| claims(&self.own, peer)) {
            self.claims.insert(claim, 1).is_none().then_some(())?;
        }
        self.peers.extend(new.clone().map(|peer| (name.to_owned(), peer)));
        let [(old_routes, old), (new_routes, new)] = [old, new].map(|peer| {
            let paths = plan::paths(config, &self.own, peer.as_slice(), &self.host);
            (
                plan::routes(peer.as_slice(), &paths, self.tunnel),
                peer.filter(|peer| is_tunneled(peer, &paths)),
            )
        });
        self.tunneled_peers = self.tunneled_peers + usize::from(new.is_some()) - usize::from(old.is_some());
        let is_wireguard = config.mode == Mode::WireGuard;
        // Only the list of all of WireGuard's peers tells the address that it has learned for one.
        let is_known_to_wireguard =
            is_wireguard && new.is_some() && old.iter().any(|it| it.public_key.is_some());
        if is_known_to_wireguard || self.tunnel.is_some() != (is_wireguard || self.tunneled_peers > 0) {
            return None;
        }
        old_routes.iter().for_each(|route| _ = self.routes.remove(&route.destination));
        self.routes.extend(new_routes.iter().map(|route| (route.destination, *route)));
        let is_gone = |route: &&PodRoute| !self.routes.contains_key(&route.destination);
        Some(PeerChange {
            old,
            new,
            deleted_routes: old_routes.iter().filter(is_gone).copied().collect(),
            set_routes: new_routes.into_iter().filter(|route| !old_routes.contains(route)).collect(),
        })
    }

    /// Whether it is as planned that a route `exists` now, or does not.
    pub fn expects(&self, config: &Config, route: Route, exists: bool) -> bool {
        let is_planned = self.routes.get(&route.destination).is_some_and(|planned| {
            Some(planned.gateway) == route.gateway
                && (planned.tunnel.is_none() || planned.tunnel == route.index)
        });
        plan::is_pod_route(config, &route) && is_planned == exists
    }
}

pub fn is_tunneled(peer: &Peer, paths: &BTreeMap<IpNet, Path>) -> bool {
    peer.pod_cidrs.iter().any(|cidr| paths.get(cidr) == Some(&Path::Tunnel))
}

#[cfg(test)]
mod tests {
    use linux::netlink::Link;
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;
    use crate::routes::peers::example;

    fn whole(config: &Config, nodes: &BTreeMap<String, Peer>) -> Topology {
        let own = example("here 10.244.0.0/24 192.0.2.1");
        let mut peers = Vec::from_iter(nodes.values().cloned());
        peers.iter_mut().for_each(|peer| restrict(config, &own, peer));
        let (destination, name, mac) = ("192.0.2.0/24".parse().unwrap(), "eth0".into(), vec![2; 6]);
        let host = Host {
            links: vec![Link {
                index: 2,
                name,
                kind: None,
                up: true,
                loopback: false,
                mtu: 1500,
                mac,
                master: None,
            }],
            routes: vec![Route { destination, gateway: None, index: Some(2), source: None, metric: 0 }],
        };
        let has_tunnel = config.mode == Mode::WireGuard
            || plan::paths(config, &own, &peers, &host).values().any(|path| *path == Path::Tunnel);
        Topology::new(config, own, peers, host, has_tunnel.then_some(9))
    }

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn the_steps_lead_to_the_routes_of_a_whole_sync(
            mode in prop::sample::select(vec![Mode::Routes, Mode::Auto, Mode::Vxlan, Mode::WireGuard]),
            steps in prop::collection::vec((0..5u8, prop::option::of((0..9u8, 2..4u8, 2..9u8))), 1..30),
        ) {
            let cluster_cidrs = vec!["10.244.0.0/16".parse().unwrap()];
            let (node_name, bridge) = ("here".into(), "crt0".into());
            let config = Config { node_name, node_ip: [192, 0, 2, 1].into(), cluster_cidrs, mode, bridge };
            let mut nodes = BTreeMap::new();
            let mut topology = whole(&config, &nodes);
            for (number, addresses) in steps {
                let name = format!("n{number}");
                let new = addresses
                    .map(|(pods, network, host)| example(&format!("{name} 10.244.{pods}.0/24 192.0.{network}.{host}")));
                nodes.remove(&name);
                nodes.extend(new.clone().map(|peer| (name.clone(), peer)));
                let (mut routes, expect) = (topology.routes.clone(), whole(&config, &nodes));
                let Some(change) = topology.change(&config, &name, new) else {
                    topology = expect;
                    continue;
                };
                change.deleted_routes.iter().for_each(|route| _ = routes.remove(&route.destination));
                routes.extend(change.set_routes.iter().map(|route| (route.destination, *route)));
                prop_assert_eq!((&routes, &topology.routes), (&expect.routes, &expect.routes));
                prop_assert_eq!((topology.tunnel, topology.tunneled_peers), (expect.tunnel, expect.tunneled_peers));
            }
        }
    }
}
