//! Plans a node's table:
//!
//! ```text
//! forward-egress, input ──────────▶ egress  ─▶ @egress-pods  (source) ──────┐
//! forward-ingress, output-ingress ▶ ingress ─▶ @ingress-pods (destination) ─┤
//!                                                                           ▼
//!                          accept, or isolated/… ─▶ each DIRECTION/NAMESPACE/POLICY, then deny/…
//! ```
//!
//! Each direction has base chains of its own, because `accept` ends only one base chain and a packet between
//! two pods needs both. They run after DNAT and before masquerading, so they see a Service's client and its
//! endpoint. Packets that stay on the bridge pass the forward hook through `br_netfilter`.
//!
//! Pods with the same policies share a chain, and rules with the same selectors share a set, so a further
//! replica changes only set elements. Policies that select no pod of this node are left out. The sets that can have
//! endpoints of other nodes are only declared here, each with its [`Membership`].
//!
//! Both IP families share the chains. A set for IPv6 has the name of that for IPv4, with `-ipv6` appended.

mod marks;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::net::IpAddr;
use std::sync::Arc;

use client::{Object as _, key_of};
use ordered::CollectOrdered;
use sha2::{Digest as _, Sha256};

use super::endpoints::{Cluster, Endpoint, LocalEndpoints, SYSTEM_NAMESPACE};
use super::interlock::Isolation;
use super::members::{Membership, Memberships};
use super::objects::NetworkPolicy;
use super::rules::{Direction, Range, Rule, allows_query};
use super::table::{Chain, Set, Table};
use super::{Config, INGRESS_PRIORITY, TRAFFIC_USER};
use crate::Protocol;
use crate::ip_family::IpFamily;

/// Leaves room for a prefix within nftables' limit of 255 bytes.
const MAX_NAME: usize = 200;

pub struct Plan {
    /// The sets of `memberships` are empty.
    pub table: Table,
    pub memberships: Memberships,
    /// The addresses of this node's pods.
    pub addresses: Vec<IpAddr>,
    /// Those that a policy isolates.
    pub isolated: BTreeSet<IpAddr>,
    pub isolation: Isolation,
}

/// Reads only this node's endpoints, and the policies of their namespaces. Pure.
pub fn plan(config: &Config, cluster: &Cluster) -> Plan {
    let endpoints = cluster.local_endpoints();
    let namespaces =
        ordered::btree_set(endpoints.pods.iter().map(Endpoint::namespace).chain([SYSTEM_NAMESPACE]));
    let policies =
        &namespaces.into_iter().map(|name| (name, cluster.policies.list_namespace(name))).collect_map();
    let has_ipv6 = config.cluster_cidrs.iter().any(|cidr| cidr.addr().is_ipv6());
    let families = if has_ipv6 { &IpFamily::ALL[..] } else { &[IpFamily::V4] };
    let (table, memberships) = Default::default();
    let mut planner = Planner { config, families, endpoints: &endpoints, policies, table, memberships };
    planner.hooks();
    planner.dns();
    planner.built_in_ingress();
    let [ingress, egress] = [Direction::Ingress, Direction::Egress].map(|direction| planner.pods(direction));
    planner.marks(&ingress, &egress);
    let addresses = Vec::from_iter(endpoints.pods.iter().map(|pod| pod.address));
    let isolated = &ingress | &egress;
    let open = addresses.iter().copied().filter(|address| !ingress.contains(address));
    let allowed_destinations = (!ingress.is_empty()).then(|| open.collect_set());
    let gateways = endpoints.gateways.iter().copied().filter(|_| !egress.is_empty()).collect_set();
    let isolation = Isolation { denied_sources: egress, gateways, allowed_destinations };
    Plan { table: planner.table, memberships: planner.memberships, addresses, isolated, isolation }
}

struct Planner<'a> {
    config: &'a Config,
    families: &'a [IpFamily],
    endpoints: &'a LocalEndpoints,
    /// By namespace.
    policies: &'a BTreeMap<&'a str, Vec<Arc<NetworkPolicy>>>,
    table: Table,
    memberships: Memberships,
}

impl<'a> Planner<'a> {
    fn chain(&mut self, name: &str, rules: Vec<String>) {
        self.table.chains.insert(name.to_owned(), Chain { hook: None, rules });
    }

    fn base_chain(&mut self, name: &str, hook: &'static str, rules: Vec<String>) {
        self.table.chains.insert(name.to_owned(), Chain { hook: Some(hook), rules });
    }

    fn set(&mut self, name: &str, data_type: String, keys: impl Iterator<Item = String>) {
        self.map(name, data_type, keys.map(|key| (key, String::new())).collect());
    }

    fn map(&mut self, name: &str, data_type: String, elements: BTreeMap<String, String>) {
        self.table.sets.insert(name.to_owned(), Set { data_type, elements });
    }

    /// Declares a set whose keys are an address and `more_types`, and returns its name. `identity` must tell
    /// apart all memberships that differ.
    fn member_set(
        &mut self,
        (kind, identity): (&str, &dyn Debug),
        (family, more_types): (IpFamily, &str),
        membership: impl FnOnce() -> Membership,
    ) -> String {
        let name = set_name(&format!("{kind}/{}", digest(&format!("{identity:?}"))), family);
        self.set(&name, format!("{}{more_types}", address_type(family)), std::iter::empty());
        self.memberships.entry(name.clone()).or_insert_with(|| (family, membership()));
        name
    }

    /// What does not depend on policies. Packets from the node itself, such as probes, meet none of this.
    fn hooks(&mut self) {
        let (bridge, endpoints) = (self.config.bridge.clone(), self.endpoints);
        let from_pod = format!("iifname \"{bridge}\" jump egress");
        let to_pod = format!("oifname \"{bridge}\" jump ingress");
        self.base_chain("forward-egress", "filter hook forward priority -6", vec![from_pod.clone()]);
        self.base_chain("forward-ingress", "filter hook forward priority -5", vec![to_pod]);
        self.base_chain("input", "filter hook input priority -5", vec![from_pod]);
        // A conntrack entry outlives its pod. So it is not trusted for a SYN or a datagram, which could
        // otherwise reach the next pod that gets the address.
        let known_flows = [
            "ct state established tcp flags & (syn | ack) != syn accept",
            "ct direction reply accept",
            "ct state related accept",
        ];
        self.chain("known-flows", known_flows.map(str::to_owned).to_vec());
        // A pod always reaches itself, also through a Service.
        for &family in self.families {
            let pods = endpoints.pods.iter().filter(|pod| family.has(pod.address));
            let pairs = pods.map(|pod| format!("{0} . {0}", pod.address));
            self.set(&set_name("hairpin", family), format!("{0} . {0}", address_type(family)), pairs);
        }
    }

    /// The chain that dispatches on the pod's address. Returns the addresses that are isolated.
    fn pods(&mut self, direction: Direction) -> BTreeSet<IpAddr> {
        let (name, endpoints) = (direction.name(), self.endpoints);
        let (has_ipv6, mut isolated) = (self.families.contains(&IpFamily::V6), BTreeSet::new());
        let own_address = if direction == Direction::Ingress { "daddr" } else { "saddr" };
        let first = match has_ipv6 {
            // The counterpart of ARP. The hop limit shows that it was not routed.
            true => "icmpv6 type { nd-neighbor-solicit, nd-neighbor-advert } ip6 hoplimit 255 accept",
            // Pods have only link-local IPv6 addresses, which tell nothing about their owner.
            false => "meta nfproto ipv6 drop",
        };
        let mut rules = vec![first.to_owned(), "jump known-flows".to_owned()];
        for &family in self.families {
            let pods = endpoints.pods.iter().filter(|pod| family.has(pod.address));
            let mut verdicts = BTreeMap::new();
            for pod in pods {
                let verdict = self.verdict(direction, pod);
                isolated.extend((verdict != "accept").then_some(pod.address));
                verdicts.insert(pod.address.to_string(), verdict);
            }
            let (ip, map) = (family.keyword(), set_name(&format!("{name}-pods"), family));
            self.map(&map, format!("{} : verdict", address_type(family)), verdicts);
            rules.push(format!("{ip} saddr . {ip} daddr @{} accept", set_name("hairpin", family)));
            rules.push(format!("{ip} {own_address} vmap @{map}"));
        }
        if direction == Direction::Ingress && isolated.is_empty() {
            // The bridge floods these to every pod.
            rules.push("ip daddr { 224.0.0.0-255.255.255.255 } accept".to_owned());
            rules.extend(
                has_ipv6.then(|| {
                    "ip6 daddr { ff00::-ffff:ffff:ffff:ffff:ffff:ffff:ffff:ffff } accept".to_owned()
                }),
            );
        }
        rules.push("drop".to_owned());
        self.chain(name, rules);
        isolated
    }

    /// The DNS listens on the gateway, on an arbitrary port. It is recognized by that, or by the Service address
    /// that the query was sent to. Each pod's verdict is computed here.
    fn dns(&mut self) {
        let endpoints = self.endpoints;
        let (Some(dns), Some(service)) = (&endpoints.dns, self.config.dns_address) else { return };
        let of_dns = self.isolating(Direction::Ingress, dns);
        let mut verdicts = BTreeMap::new();
        let family = IpFamily::of(service);
        if !family.has(dns.address) {
            return;
        }
        for pod in endpoints.pods.iter().filter(|pod| family.has(pod.address)) {
            let of_pod = self.isolating(Direction::Egress, pod);
            for protocol in [Protocol::Tcp, Protocol::Udp] {
                let sides = [(Direction::Egress, &of_pod, dns), (Direction::Ingress, &of_dns, pod)];
                let denial = sides.into_iter().find(|(direction, policies, peer)| {
                    !policies.is_empty()
                        && !policies
                            .iter()
                            .any(|policy| allows_query(policy, *direction, peer, dns, protocol))
                });
                let verdict = match denial {
                    Some((direction, policies, _)) => self.denial(direction, policies),
                    None => "accept".to_owned(),
                };
                verdicts.insert(format!("{} . {}", pod.address, protocol.number()), verdict);
            }
        }
        self.map("dns-clients", format!("{} . inet_proto : verdict", address_type(family)), verdicts);
        let mut lookups = vec!["vmap @dns-clients".to_owned()];
        // The pods of other nodes can query this node's port too. Their own nodes filter their egress.
        if !of_dns.is_empty() {
            let specs = Vec::from_iter(of_dns.iter().map(|policy| &policy.spec));
            let policies = || of_dns.iter().copied().cloned().collect();
            let membership = || Membership::DeniedQueries { policies: policies(), dns: dns.clone() };
            let set = self.member_set(("denied-queries", &specs), (family, " . inet_proto"), membership);
            lookups.push(format!("@{set} {}", self.denial(Direction::Ingress, &of_dns)));
        }
        let ip = family.keyword();
        let query = format!(
            "iifname \"{}\" {ip} daddr {} ct original {ip} daddr {service}",
            self.config.bridge, dns.address
        );
        let direct = self.config.dns_port.map(|port| format!("{ip} daddr {} th dport {port}", dns.address));
        if let Some(input) = self.table.chains.get_mut("input") {
            for query in direct.into_iter().chain([query]) {
                let rules =
                    lookups.iter().map(|lookup| format!("{query} {ip} saddr . meta l4proto {lookup}"));
                input.rules.splice(..0, rules);
            }
        }
    }

    /// The Ingress's connections are the only ones from the node that policies apply to.
    fn built_in_ingress(&mut self) {
        let (config, endpoints) = (self.config, self.endpoints);
        let bridge = &config.bridge;
        let socket = format!("meta skuid {TRAFFIC_USER} meta priority 0:{INGRESS_PRIORITY}");
        let (mut to_pods, mut egress, mut masquerade) = (Vec::new(), Vec::new(), Vec::new());
        for &gateway in &endpoints.gateways {
            let (family, ip) = (IpFamily::of(gateway), IpFamily::of(gateway).keyword());
            let from_ingress = format!("{ip} saddr {gateway} {socket}");
            to_pods.push(format!("{from_ingress} oifname \"{bridge}\" jump ingress"));
            let Some(ingress) = &endpoints.ingress else { continue };
            let verdict = self.verdict(Direction::Egress, ingress);
            egress.extend([format!("{from_ingress} jump known-flows"), format!("{from_ingress} {verdict}")]);
            // Other nodes know the Ingress by the gateway's address, but the host's connections to cluster IPs
            // have that source too. They get the node's address instead.
            if let Some(pods) = config.cluster_cidrs.iter().find(|cidr| family.has(cidr.addr())) {
                let to_other_nodes =
                    format!("{ip} daddr {} oifname != \"{bridge}\" oifname != \"lo\"", pods.trunc());
                masquerade.push(format!("{from_ingress} return"));
                masquerade.push(format!("{ip} saddr {gateway} {to_other_nodes} masquerade fully-random"));
            }
        }
        self.base_chain("output-ingress", "filter hook output priority -5", to_pods);
        for (name, hook, rules) in [
            ("output-egress", "filter hook output priority -6", egress),
            ("nat-postrouting", "nat hook postrouting priority 101", masquerade),
        ] {
            if !rules.is_empty() {
                self.base_chain(name, hook, rules);
            }
        }
    }

    fn isolating(&self, direction: Direction, endpoint: &Endpoint) -> Vec<&'a Arc<NetworkPolicy>> {
        let policies = self.policies.get(endpoint.namespace()).into_iter().flatten();
        policies.filter(|policy| policy.selects(endpoint.labels()) && policy.isolates(direction)).collect()
    }

    /// The verdict for an endpoint's packets. Adds the chains that it leads to.
    fn verdict(&mut self, direction: Direction, endpoint: &Endpoint) -> String {
        let policies = self.isolating(direction, endpoint);
        if policies.is_empty() {
            return "accept".to_owned();
        }
        let name = format!("isolated/{}", group_name(direction, &policies));
        if !self.table.chains.contains_key(&name) {
            let mut rules: Vec<String> =
                policies.iter().map(|policy| format!("jump {}", self.policy(direction, policy))).collect();
            rules.push(self.denial(direction, &policies));
            self.chain(&name, rules);
        }
        format!("goto {name}")
    }

    /// The verdict that drops a packet. None of the policies has allowed it, so it counts for each.
    fn denial(&mut self, direction: Direction, policies: &[&Arc<NetworkPolicy>]) -> String {
        let mut rules = Vec::new();
        for policy in policies {
            let counter = policy_name(direction, policy);
            rules.push(format!("counter name \"{counter}\""));
            self.table.counters.insert(counter, (key_of::<NetworkPolicy>(policy), direction));
        }
        rules.push("drop".to_owned());
        let name = format!("deny/{}", group_name(direction, policies));
        self.chain(&name, rules);
        format!("goto {name}")
    }

    /// Adds the chain that accepts what a policy allows, and returns its name.
    fn policy(&mut self, direction: Direction, policy: &NetworkPolicy) -> String {
        let name = policy_name(direction, policy);
        if !self.table.chains.contains_key(&name) {
            let mut rules = Vec::new();
            for rule in policy.rules(direction) {
                for &family in self.families {
                    let ports = self.port_matches(direction, &rule, family);
                    for peer in self.peer_matches(direction, &rule, family) {
                        rules.extend(ports.iter().map(|port| format!("{peer}{port}accept")));
                    }
                }
            }
            // A rule without addresses is the same in both families.
            let mut seen = BTreeSet::new();
            rules.retain(|rule| seen.insert(rule.clone()));
            self.chain(&name, rules);
        }
        name
    }

    /// The alternatives for a rule's peers. Each is empty or ends in a space.
    fn peer_matches(&mut self, direction: Direction, rule: &Rule<'_>, family: IpFamily) -> Vec<String> {
        if rule.peers.is_empty() {
            return vec![String::new()];
        }
        let peer_address = if direction == Direction::Ingress { "saddr" } else { "daddr" };
        let (ip, mut matches) = (family.keyword(), Vec::new());
        let (selectors, ranges) = (Vec::from_iter(rule.selectors()), rule.address_ranges(family));
        if !selectors.is_empty() {
            let scope =
                selectors.iter().any(|peer| peer.namespace_selector.is_none()).then_some(rule.namespace);
            let membership = || Membership::Peers {
                direction,
                namespace: rule.namespace.to_owned(),
                peers: rule.selectors().cloned().collect(),
            };
            let name = self.member_set(("peers", &(direction, scope, selectors)), (family, ""), membership);
            matches.push(format!("{ip} {peer_address} @{name} "));
        }
        if !ranges.is_empty() {
            matches.push(format!(
                "{ip} {peer_address} {} ",
                literal(&ranges, |it| family.address(it).to_string())
            ));
        }
        matches
    }

    /// The alternatives for a rule's ports. Each is empty or ends in a space.
    fn port_matches(&mut self, direction: Direction, rule: &Rule<'_>, family: IpFamily) -> Vec<String> {
        if rule.ports.is_empty() {
            return vec![String::new()];
        }
        let mut matches = Vec::new();
        for (protocol, ranges) in rule.port_ranges() {
            let ports = literal(&ranges, |port| port.to_string());
            matches.push(format!("meta l4proto {} th dport {ports} ", protocol.number()));
        }
        for (port_name, protocol) in rule.port_names() {
            let membership = || Membership::NamedPort { direction, name: port_name.to_owned(), protocol };
            let (identity, more_types) = ((direction, port_name, protocol), " . inet_proto . inet_service");
            let name = self.member_set(("ports", &identity), (family, more_types), membership);
            matches.push(format!("{} daddr . meta l4proto . th dport @{name} ", family.keyword()));
        }
        matches
    }
}

fn set_name(name: &str, family: IpFamily) -> String {
    if family == IpFamily::V4 { name.to_owned() } else { format!("{name}-ipv6") }
}

fn address_type(family: IpFamily) -> &'static str {
    if family == IpFamily::V4 { "ipv4_addr" } else { "ipv6_addr" }
}

/// An anonymous set.
fn literal(ranges: &[Range], text: impl Fn(u128) -> String) -> String {
    let elements = ranges.iter().map(|&(first, last)| match first == last {
        true => text(first),
        false => format!("{}-{}", text(first), text(last)),
    });
    format!("{{ {} }}", Vec::from_iter(elements).join(", "))
}

/// The name of a policy's chain and counter: readable, unless nft could not take it.
fn policy_name(direction: Direction, policy: &NetworkPolicy) -> String {
    let key = format!("{}/{}", policy.namespace(), policy.name());
    let is_plain =
        key.len() <= MAX_NAME && key.chars().all(|c| c.is_ascii_alphanumeric() || "/-.".contains(c));
    format!("{}/{}", direction.name(), if is_plain { key } else { digest(&key) })
}

fn group_name(direction: Direction, policies: &[&Arc<NetworkPolicy>]) -> String {
    digest(&Vec::from_iter(policies.iter().map(|policy| policy_name(direction, policy))).join(" "))
}

/// Cryptographic, because users choose the input, and equal names would share rules.
fn digest(text: &str) -> String {
    hex::encode(&Sha256::digest(text)[..12])
}

#[cfg(test)]
mod interpreter;
#[cfg(test)]
mod properties;
#[cfg(test)]
pub(super) mod tests;
