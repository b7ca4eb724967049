//! The meaning of a NetworkPolicy's fields: which pods, addresses and ports they match.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};

use api::intstr::IntOrString;
use api::meta::v1::LabelSelector;
use api::networking::v1::{IPBlock, NetworkPolicyPeer, NetworkPolicyPort};
use client::Object as _;
use ordered::{CollectOrdered, StableSort};

use super::endpoints::{DNS_PORT, Endpoint};
use super::objects::{Labels, NetworkPolicy};
use crate::Protocol;
use crate::ip_family::{IpFamily, to_number};

/// The first and the last of a run of addresses or ports.
pub type Range = (u128, u128);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Direction {
    Ingress,
    Egress,
}

impl Direction {
    pub fn name(self) -> &'static str {
        match self {
            Direction::Ingress => "ingress",
            Direction::Egress => "egress",
        }
    }
}

/// An ingress or egress rule. An empty list matches everything.
pub struct Rule<'a> {
    /// The policy's.
    pub namespace: &'a str,
    pub peers: &'a [NetworkPolicyPeer],
    pub ports: &'a [NetworkPolicyPort],
}

impl NetworkPolicy {
    /// Whether it applies to a pod of its namespace.
    pub fn selects(&self, labels: Option<&Labels>) -> bool {
        self.spec.pod_selector.as_ref().is_none_or(|selector| matches(selector, labels))
    }

    /// Whether the pods that it selects are isolated in a direction.
    pub fn isolates(&self, direction: Direction) -> bool {
        match self.spec.policy_types.as_deref().unwrap_or_default() {
            // The API server's default.
            [] => direction == Direction::Ingress || !self.rules(direction).is_empty(),
            types => types.iter().any(|name| name.eq_ignore_ascii_case(direction.name())),
        }
    }

    pub fn rules<'a>(&'a self, direction: Direction) -> Vec<Rule<'a>> {
        let rule = |peers: Option<&'a [NetworkPolicyPeer]>, ports: Option<&'a [NetworkPolicyPort]>| Rule {
            namespace: self.namespace(),
            peers: peers.unwrap_or_default(),
            ports: ports.unwrap_or_default(),
        };
        let (ingress, egress) = (self.spec.ingress.iter().flatten(), self.spec.egress.iter().flatten());
        match direction {
            Direction::Ingress => ingress.map(|it| rule(it.from.as_deref(), it.ports.as_deref())).collect(),
            Direction::Egress => egress.map(|it| rule(it.to.as_deref(), it.ports.as_deref())).collect(),
        }
    }
}

impl<'a> Rule<'a> {
    /// The peers that select pods.
    pub fn selectors(&self) -> impl Iterator<Item = &'a NetworkPolicyPeer> + use<'a> {
        self.peers.iter().filter(|peer| peer.pod_selector.is_some() || peer.namespace_selector.is_some())
    }

    /// Whether one of its selectors matches.
    pub fn selects(&self, endpoint: &Endpoint) -> bool {
        self.selectors().any(|peer| {
            let is_in_scope = match &peer.namespace_selector {
                None => endpoint.namespace() == self.namespace,
                // A namespace that is not known yet must not pass for one without labels.
                Some(selector) => {
                    let namespace = endpoint.namespace_object.as_ref();
                    namespace.is_some_and(|it| matches(selector, it.metadata.labels.as_ref()))
                }
            };
            is_in_scope && peer.pod_selector.as_ref().is_none_or(|it| matches(it, endpoint.labels()))
        })
    }

    /// The addresses of one family in its `ipBlock`s.
    pub fn address_ranges(&self, family: IpFamily) -> Vec<Range> {
        let blocks = self.peers.iter().filter_map(|peer| peer.ip_block.as_ref());
        merge(blocks.flat_map(|block| block_ranges(block, family)).collect())
    }

    /// Its ports that are given by number or by protocol alone.
    pub fn port_ranges(&self) -> BTreeMap<Protocol, Vec<Range>> {
        let mut ranges: BTreeMap<Protocol, Vec<Range>> = BTreeMap::new();
        for port in self.ports {
            let (first, last) = match &port.port {
                None => (0, i32::from(u16::MAX)),
                Some(IntOrString::Int(first)) => (*first, port.end_port.unwrap_or(*first)),
                Some(IntOrString::String(_)) => continue,
            };
            if let Some(protocol) = Protocol::parse(port.protocol.as_deref())
                && let (Ok(first), Ok(last)) = (u16::try_from(first), u16::try_from(last))
                && first <= last
            {
                ranges.entry(protocol).or_default().push((first.into(), last.into()));
            }
        }
        ranges.into_iter().map(|(protocol, ranges)| (protocol, merge(ranges))).collect_map()
    }

    /// Its ports that are given by name. The destination pod decides their numbers.
    pub fn port_names(&self) -> Vec<(&'a str, Protocol)> {
        let named = self.ports.iter().filter_map(|port| match &port.port {
            Some(IntOrString::String(name)) => {
                Some((name.as_str(), Protocol::parse(port.protocol.as_deref())?))
            }
            _ => None,
        });
        named.collect()
    }

    fn matches_peer(&self, peer: &Endpoint) -> bool {
        self.peers.is_empty()
            || contains(&self.address_ranges(IpFamily::of(peer.address)), to_number(peer.address))
            || self.selects(peer)
    }

    fn matches_port(&self, destination: &Endpoint, protocol: Protocol, port: u16) -> bool {
        let is_named = |(name, of): (&str, Protocol)| {
            of == protocol && destination.named_ports().contains(&(name, protocol, port))
        };
        self.ports.is_empty()
            || self.port_ranges().get(&protocol).is_some_and(|ranges| contains(ranges, port.into()))
            || self.port_names().into_iter().any(is_named)
    }
}

/// Whether a policy lets a query reach the `dns`. `peer` is the end that the policy does not select.
pub fn allows_query(
    policy: &NetworkPolicy,
    direction: Direction,
    peer: &Endpoint,
    dns: &Endpoint,
    protocol: Protocol,
) -> bool {
    policy
        .rules(direction)
        .iter()
        .any(|rule| rule.matches_port(dns, protocol, DNS_PORT) && rule.matches_peer(peer))
}

/// `apimachinery`'s selectors refuse the invalid label values that an old policy may still have, and such a
/// policy must keep isolating its pods.
pub fn matches(selector: &LabelSelector, labels: Option<&Labels>) -> bool {
    let label = |key: &String| labels.and_then(|all| all.get(key));
    selector.match_labels.iter().flatten().all(|(key, value)| label(key) == Some(value))
        && selector.match_expressions.iter().flatten().all(|expression| {
            let value = label(&expression.key);
            let is_listed = expression.values.iter().flatten().any(|listed| Some(listed) == value);
            match expression.operator.as_str() {
                "In" => is_listed,
                "NotIn" => !is_listed,
                "Exists" => value.is_some(),
                "DoesNotExist" => value.is_none(),
                _ => false,
            }
        })
}

fn contains(ranges: &[Range], value: u128) -> bool {
    ranges.iter().any(|(first, last)| (*first..=*last).contains(&value))
}

/// Sorts ranges and joins those that touch, because nftables refuses overlaps.
fn merge(mut ranges: Vec<Range>) -> Vec<Range> {
    ranges.stable_sort();
    let mut merged: Vec<Range> = Vec::new();
    for (first, last) in ranges {
        match merged.last_mut() {
            Some((_, end)) if first <= end.saturating_add(1) => *end = last.max(*end),
            _ => merged.push((first, last)),
        }
    }
    merged
}

/// A block without its exceptions. A block of the other family, or one with an unreadable exception, matches nothing.
fn block_ranges(block: &IPBlock, family: IpFamily) -> Vec<Range> {
    let exceptions: Option<Vec<Range>> =
        block.except.iter().flatten().map(|cidr| cidr_range(cidr, family)).collect();
    let (Some((mut next, last)), Some(exceptions)) = (cidr_range(&block.cidr, family), exceptions) else {
        return Vec::new();
    };
    let mut ranges = Vec::new();
    for (from, to) in merge(exceptions) {
        if from > next {
            ranges.push((next, last.min(from - 1)));
        }
        if to >= last || from > last {
            return ranges;
        }
        next = next.max(to + 1);
    }
    ranges.push((next, last));
    ranges
}

/// Also reads the forms that only old policies have: host bits, leading zeros and IPv4-mapped addresses.
fn cidr_range(cidr: &str, family: IpFamily) -> Option<Range> {
    let (address, length) = cidr.split_once('/')?;
    let length: u32 = length.parse().ok()?;
    let (address, host_length) = match address.parse::<Ipv6Addr>() {
        Ok(address) if length >= 96 => (address.to_canonical(), 128u32.checked_sub(length)?),
        Ok(address) => (address.into(), 128 - length),
        Err(_) => {
            let bytes: Vec<u8> = address.split('.').map(|byte| byte.parse().ok()).collect::<Option<_>>()?;
            (IpAddr::from(<[u8; 4]>::try_from(bytes).ok()?), 32u32.checked_sub(length)?)
        }
    };
    let host_bits = u128::MAX.checked_shr(128 - host_length).unwrap_or(0);
    family.has(address).then(|| (to_number(address) & !host_bits, to_number(address) | host_bits))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blocks_lose_their_exceptions() {
        for (cidr, except, expect) in [
            ("0.0.0.0/0", "", "0.0.0.0-255.255.255.255"),
            ("0.0.0.0/0", "0.0.0.0/8 255.0.0.0/8", "1.0.0.0-254.255.255.255"),
            ("10.0.0.0/24", "10.0.0.4/30 10.0.0.5/32", "10.0.0.0-10.0.0.3 10.0.0.8-10.0.0.255"),
            ("10.0.0.0/24", "10.0.0.0/25 10.0.0.128/25", ""),
            ("10.0.0.0/24", "9.0.0.0/8 11.0.0.0/8", "10.0.0.0-10.0.0.255"),
            ("010.0.0.9/24", "", "10.0.0.0-10.0.0.255"),
            ("::ffff:10.0.0.1/128", "", "10.0.0.1-10.0.0.1"),
            ("::/0", "", "::-ffff:ffff:ffff:ffff:ffff:ffff:ffff:ffff"),
            ("10.0.0.0/33", "", ""),
            ("fd00::/129", "", ""),
            ("fd00::/120", "fd00::4/126", "fd00::-fd00::3 fd00::8-fd00::ff"),
            ("fd00::/120", "10.0.0.0/8", ""),
            ("10.0.0.0/8", "nonsense", ""),
        ] {
            let except = Some(except.split_whitespace().map(str::to_owned).collect());
            let block = IPBlock { cidr: cidr.into(), except };
            let ranges = IpFamily::ALL.into_iter().flat_map(|family| {
                let text = move |(first, last)| format!("{}-{}", family.address(first), family.address(last));
                block_ranges(&block, family).into_iter().map(text)
            });
            assert_eq!(Vec::from_iter(ranges).join(" "), expect, "{cidr}");
        }
    }
}
