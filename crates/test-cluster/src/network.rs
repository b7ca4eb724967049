//! Chooses a cluster's CIDRs and its nodes' addresses. Pure.
//!
//! Each cluster has a network of its own, so two clusters may have the same addresses, as a fork does. Only the host's
//! networks are avoided, since pods could not reach those otherwise.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use anyhow::{Context, Result};
use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use settings::ip::ranges::{self, Cidrs, Range};
use test_machine::Interface;

use crate::spec::{ClusterSpec, IpFamily};

const IPV6_PODS: &str = "fd00:10:244::/56";
const IPV6_NODES: Ipv6Addr = Ipv6Addr::new(0xfd00, 0x192, 0x168, 0x247, 0, 0, 0, 0);

/// The network of a cluster's switch, which has its first address. The nodes follow in their order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct NodeNetwork {
    /// The start of a /24. The nodes of an IPv6 cluster have it too, for the host's name servers.
    pub ipv4: Ipv4Addr,
    /// For each IP family of the cluster whether it is IPv4, the primary one first.
    pub families: Vec<bool>,
}

impl NodeNetwork {
    pub fn has_ipv6(&self) -> bool {
        self.families.contains(&false)
    }

    fn addresses(&self, number: u8) -> Vec<IpNet> {
        let ipv4 = IpNet::new_assert(Ipv4Addr::from(self.ipv4.to_bits() + u32::from(number)).into(), 24);
        let ipv6 = IpNet::new_assert(Ipv6Addr::from(IPV6_NODES.to_bits() + u128::from(number)).into(), 64);
        [ipv4].into_iter().chain(self.has_ipv6().then_some(ipv6)).collect()
    }

    pub fn gateways(&self) -> Vec<IpNet> {
        self.addresses(1)
    }

    /// Those of the first node, the second, and so on.
    pub fn interfaces(&self) -> impl Iterator<Item = Interface> {
        (2..u8::MAX).map(|number| Interface { number, addresses: self.addresses(number) })
    }

    /// The primary one first.
    pub fn node_ips(&self, interface: &Interface) -> Vec<IpAddr> {
        let of_family =
            |is_ipv4: &bool| interface.addresses.iter().map(IpNet::addr).find(|it| it.is_ipv4() == *is_ipv4);
        self.families.iter().filter_map(of_family).collect()
    }
}

/// Fills in the spec's CIDRs. `taken` has the host's routes.
pub fn plan(spec: &mut ClusterSpec, taken: &[Range]) -> Result<NodeNetwork> {
    let parse = |what: &'static str, text: &Option<String>| {
        text.as_deref().map(str::parse::<Cidrs>).transpose().context(what)
    };
    let (mut pods, services) =
        (parse("the pod CIDR", &spec.pod_cidr)?, parse("the Service CIDR", &spec.service_cidr)?);
    if pods.is_none() && services.is_none() {
        pods = match spec.ip_family {
            IpFamily::Ipv4 => None,
            IpFamily::Ipv6 => Some(IPV6_PODS.parse()?),
            IpFamily::Dual => Some(format!("{},{IPV6_PODS}", ranges::plan(None, None, taken)?.pods).parse()?),
        };
    }
    let ranges = ranges::plan(pods, services, taken)?;
    (spec.pod_cidr, spec.service_cidr) = (Some(ranges.pods.to_string()), Some(ranges.services.to_string()));

    let overlaps = |start: Ipv4Addr, other: &IpNet| {
        other.contains(&IpAddr::from(start)) || IpNet::new_assert(start.into(), 24).contains(other)
    };
    let candidates = (247..=254).map(|third| Ipv4Addr::new(192, 168, third, 0));
    let candidates = candidates.chain((18..=30).map(|second| Ipv4Addr::new(172, second, 247, 0)));
    let candidates =
        Vec::from_iter(candidates.filter(|it| !ranges.networks().iter().any(|own| overlaps(*it, own))));
    // A VPN may route all private networks.
    let avoiding = |shortest: u8| {
        let routes = Vec::from_iter(taken.iter().filter(|it| it.prefix >= shortest).map(|it| it.network()));
        candidates.iter().copied().find(|start| !routes.iter().any(|route| overlaps(*start, route)))
    };
    let ipv4 = avoiding(8)
        .or_else(|| avoiding(24))
        .context("every network that is tried for the nodes is in use")?;
    Ok(NodeNetwork { ipv4, families: ranges.pods.iter().map(|range| range.address.is_ipv4()).collect() })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn planned(ip_family: IpFamily, pods: Option<&str>, routes: &[&str]) -> String {
        let mut spec = ClusterSpec { ip_family, pod_cidr: pods.map(str::to_owned), ..ClusterSpec::default() };
        let network = plan(&mut spec, &Vec::from_iter(routes.iter().map(|it| it.parse().unwrap()))).unwrap();
        let first = network.interfaces().next().unwrap();
        format!("{} {} {:?}", spec.pod_cidr.unwrap(), spec.service_cidr.unwrap(), network.node_ips(&first))
    }

    #[test]
    fn the_hosts_networks_stay_reachable() {
        assert_eq!(planned(IpFamily::Ipv4, None, &[]), "10.244.0.0/16 10.96.0.0/16 [192.168.247.2]");
        let routes = ["10.244.0.0/24", "10.96.0.0/16", "192.168.247.128/25"];
        assert_eq!(planned(IpFamily::Ipv4, None, &routes), "10.243.0.0/16 10.97.0.0/16 [192.168.248.2]");
        let calico = planned(IpFamily::Ipv4, Some("192.168.0.0/16"), &[]);
        assert_eq!(calico, "192.168.0.0/16 10.96.0.0/16 [172.18.247.2]");
    }

    #[test]
    fn nodes_have_the_families_of_the_pods() {
        assert_eq!(
            planned(IpFamily::Ipv6, None, &[]),
            "fd00:10:244::/56 fd00:10:96::/112 [fd00:192:168:247::2]"
        );
        assert!(planned(IpFamily::Dual, None, &[]).ends_with("[192.168.247.2, fd00:192:168:247::2]"));
    }
}
