//! What the routes and tunnels need to know of Nodes. Pure.

use std::net::IpAddr;
use std::sync::Arc;

use api::core::v1::Node;
use jiff::Timestamp;
use linux::netlink::{IpNet, IpNetExt as _};
use ordered::StableSort;
use sha2::{Digest, Sha256};

use super::Config;

/// The annotation with a node's WireGuard key, in base64.
pub const PUBLIC_KEY: &str = "corten.dev/wireguard-public-key";
/// The annotation with that key's creation time.
pub const KEY_CREATED: &str = "corten.dev/wireguard-key-created";

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Peer {
    pub name: String,
    pub created: Option<Timestamp>,
    pub pod_cidrs: Vec<IpNet>,
    pub internal_ips: Vec<IpAddr>,
    pub external_ips: Vec<IpAddr>,
    pub public_key: Option<String>,
    pub key_created: Option<Timestamp>,
    pub is_ready: bool,
}

impl Peer {
    pub fn of(node: &Node) -> Peer {
        let addresses = |kind: &str| -> Vec<IpAddr> {
            let all = node.status.iter().flat_map(|status| status.addresses.iter().flatten());
            all.filter(|it| it.type_ == kind).filter_map(|it| it.address.parse().ok()).collect()
        };
        let annotation = |key: &str| node.metadata.annotations.as_ref()?.get(key);
        let cidrs = node.spec.iter().flat_map(|spec| spec.pod_cidrs.iter().flatten());
        let mut conditions = node.status.iter().flat_map(|status| status.conditions.iter().flatten());
        Peer {
            name: node.metadata.name.clone().unwrap_or_default(),
            created: node.metadata.creation_timestamp.as_ref().map(|time| time.0),
            pod_cidrs: cidrs.filter_map(|cidr| cidr.parse().ok()).map(|cidr: IpNet| cidr.trunc()).collect(),
            internal_ips: addresses("InternalIP"),
            external_ips: addresses("ExternalIP"),
            public_key: annotation(PUBLIC_KEY).cloned(),
            key_created: annotation(KEY_CREATED).and_then(|text| text.parse().ok()),
            is_ready: conditions.any(|condition| condition.type_ == "Ready" && condition.status == "True"),
        }
    }

    pub fn internal_ip(&self, ipv4: bool) -> Option<IpAddr> {
        self.internal_ips.iter().copied().find(|address| address.is_ipv4() == ipv4)
    }

    /// That of its VXLAN interface. It derives from the name, so nodes need not exchange it.
    pub fn mac(&self) -> [u8; 6] {
        let hash = Sha256::digest(&self.name);
        // Locally administered, and unicast.
        [hash[0] & 0xfc | 2, hash[1], hash[2], hash[3], hash[4], hash[5]]
    }

    /// The next hop through a tunnel to one of its pod CIDRs. No packet has it as its destination.
    pub fn tunnel_gateway(&self, cidr: &IpNet) -> IpAddr {
        if cidr.is_ipv4() {
            return cidr.network();
        }
        // The kernel refuses a global one if another interface has a route to it.
        let [a, b, c, d, e, f] = self.mac();
        IpAddr::from([0xfe, 0x80, 0, 0, 0, 0, 0, 0, 0, 0, a, b, c, d, e, f])
    }
}

/// A Node may claim any CIDR, and its route would replace the machine's own, even the default route. So CIDRs outside
/// the cluster's, or overlapping ours, are left out.
pub fn restrict(config: &Config, own: &Peer, peer: &mut Peer) {
    peer.pod_cidrs
        .retain(|cidr| config.is_for_pods(cidr) && !own.pod_cidrs.iter().any(|own| own.overlaps(cidr)));
}

/// This node, and the others with the oldest first.
pub fn observe(config: &Config, nodes: &[Arc<Node>]) -> (Peer, Vec<Peer>) {
    let (mut own, mut peers): (Vec<Peer>, Vec<Peer>) =
        nodes.iter().map(|node| Peer::of(node)).partition(|peer| peer.name == config.node_name);
    let mut own = own.pop().unwrap_or_else(|| Peer { name: config.node_name.clone(), ..Peer::default() });
    if own.internal_ips.is_empty() {
        own.internal_ips.push(config.node_ip);
    }
    peers.iter_mut().for_each(|peer| restrict(config, &own, peer));
    peers.stable_sort_by(|a, b| (a.created, &a.name).cmp(&(b.created, &b.name)));
    (own, peers)
}

/// A Peer from its name and words: CIDRs, internal IPs, and external IPs as `@ADDRESS`.
#[cfg(test)]
pub fn example(text: &str) -> Peer {
    let words = || text.split(' ');
    Peer {
        name: words().next().unwrap().to_owned(),
        pod_cidrs: words().filter_map(|word| word.parse().ok()).collect(),
        internal_ips: words().filter_map(|word| word.parse().ok()).collect(),
        external_ips: words().filter_map(|word| word.strip_prefix('@')?.parse().ok()).collect(),
        ..Peer::default()
    }
}
