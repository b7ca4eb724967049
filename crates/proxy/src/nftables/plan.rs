//! Plans the nftables ruleset for a set of Services, one table per IP family:
//!
//! ```text
//! guard             drops external packets to 127.0.0.0/8 (loopback node ports and host ports enable route_localnet)
//! nat-prerouting ┐
//! nat-output     ┴→ services → @service-ips      address . protocol . port → a Service's chain
//!                            → @service-nodeports          protocol . port → a Service's chain
//! nat-postrouting → masquerading
//! filter-*        → no-endpoints (reject or drop), unallocated (addresses without such a port)
//! ```
//!
//! A Service port has up to four chains, named `KIND/NAMESPACE/NAME/PROTOCOL/PORT`. `cluster` and `local`
//! balance over the endpoints of that traffic policy. `external` precedes them for traffic to node ports,
//! external IPs and load balancer IPs, and `firewall` precedes that for `loadBalancerSourceRanges`. Adding or
//! removing an endpoint changes the one rule of its Service's `cluster` or `local` chain. With session
//! affinity each endpoint also has a chain and a set of clients ([`affinity`]).

use super::ruleset::{Chain, Ruleset, Set, Table};
use crate::Config;
use crate::model::{FrontendKind, Node, Policy, Protocol, Route, Scope, ServicePort, routes};
use linux::netlink::IpNet;
use linux::nftables::Family;
use std::net::SocketAddr;

/// Every chain and every element, from scratch. Pure.
pub fn plan(config: &Config, node: &Node, ports: &[ServicePort]) -> Ruleset {
    plan_routes(&Vec::from_iter(Scope::all(config, node).into_iter().map(|it| (it, routes(it, ports)))))
}

/// A table for each family.
pub fn plan_routes(families: &[(Scope<'_>, Vec<Route<'_>>)]) -> Ruleset {
    let mut ruleset = Ruleset::default();
    for (scope, routes) in families {
        let family = if scope.ipv4 { Family::Ip } else { Family::Ip6 };
        let planner = Planner { config: scope.config, scope: *scope, family };
        ruleset.tables.insert((family, scope.config.table.clone()), planner.table(routes));
    }
    ruleset
}

const CLUSTER_IPS: &str = "cluster-ips";
const SERVICE_IPS: &str = "service-ips";
const SERVICE_NODE_PORTS: &str = "service-nodeports";
const NO_ENDPOINT_IPS: &str = "no-endpoint-ips";
const NO_ENDPOINT_NODE_PORTS: &str = "no-endpoint-nodeports";
const HAIRPIN: &str = "hairpin";

struct Planner<'a> {
    config: &'a Config,
    scope: Scope<'a>,
    family: Family,
}

impl Planner<'_> {
    /// The nft keyword for this IP family, as in `ip saddr` and `ip6 saddr`.
    fn ip(&self) -> &'static str {
        self.family.name()
    }

    /// The CIDRs of this family as an nft set, `{ a, b }`; `None` if there are none.
    fn ranges(&self, prefixes: &[IpNet]) -> Option<String> {
        let list = Vec::from_iter(self.scope.select(prefixes).iter().map(IpNet::to_string));
        (!list.is_empty()).then(|| format!("{{ {} }}", list.join(", ")))
    }

    fn set_masquerade_mark(&self) -> String {
        format!("meta mark set meta mark | {:#x}", self.scope.masquerade_mark())
    }

    fn table(&self, routes: &[Route<'_>]) -> Table {
        let v4 = self.family == Family::Ip;
        let mut table = Table::default();
        let (by_address, address, pair) = if v4 {
            (
                "type ipv4_addr . inet_proto . inet_service : verdict",
                "type ipv4_addr",
                "type ipv4_addr . ipv4_addr",
            )
        } else {
            (
                "type ipv6_addr . inet_proto . inet_service : verdict",
                "type ipv6_addr",
                "type ipv6_addr . ipv6_addr",
            )
        };
        let by_port = "type inet_proto . inet_service : verdict";
        for (name, declaration, is_map) in [
            (CLUSTER_IPS, address, false),
            (HAIRPIN, pair, false),
            (SERVICE_IPS, by_address, true),
            (SERVICE_NODE_PORTS, by_port, true),
            (NO_ENDPOINT_IPS, by_address, true),
            (NO_ENDPOINT_NODE_PORTS, by_port, true),
        ] {
            let declaration = declaration.into();
            table.sets.insert(name.to_owned(), Set { declaration, is_map, ..Set::default() });
        }
        self.fixed_chains(&mut table);
        routes.iter().for_each(|route| self.service(route, &mut table));
        table
    }

    fn fixed_chains(&self, table: &mut Table) {
        let ip = self.ip();
        let mut base = |name: &str, hook: &'static str, rules: &[&str]| {
            let rules = rules.iter().map(|r| (*r).to_owned()).collect();
            table.chains.insert(name.to_owned(), Chain { hook: Some(hook), rules });
        };
        // nft 1.0.6 knows "dstnat" by name on prerouting only: numbers work everywhere.
        let prerouting = match self.config.all_services {
            true => "type nat hook prerouting priority -100; policy accept;",
            // Before the other proxy, which would send pods' queries to the DNS of another node.
            false => "type nat hook prerouting priority -101; policy accept;",
        };
        base("nat-prerouting", prerouting, &["jump services"]);
        base("nat-output", "type nat hook output priority -100; policy accept;", &["jump services"]);
        base(
            "nat-postrouting",
            "type nat hook postrouting priority 100; policy accept;",
            &["jump masquerading"],
        );
        let (new, unallocated) = ("ct state new jump no-endpoints", "ct state new jump unallocated");
        base("filter-input", "type filter hook input priority 0; policy accept;", &[new]);
        base("filter-forward", "type filter hook forward priority 0; policy accept;", &[new, unallocated]);
        base("filter-output", "type filter hook output priority 0; policy accept;", &[new, unallocated]);
        // Needed even without loopback node ports: the portmap plugin sets route_localnet itself for host
        // ports.
        if self.family == Family::Ip {
            // CVE-2020-8558. Loopback sources are spared, as upstream does: under WSL2's mirrored networking local
            // connections arrive on `loopback0`. Replies to translated connections come with our bridge's address.
            let outside = "iifname != \"lo\" ip saddr != 127.0.0.0/8 ip daddr 127.0.0.0/8 drop";
            // A pod can choose its source address.
            let pods = self
                .config
                .bridge
                .as_ref()
                .map(|name| format!("iifname \"{name}\" ip daddr 127.0.0.0/8 drop"));
            let rules: Vec<&str> = [outside].into_iter().chain(pods.as_deref()).collect();
            base("guard", "type filter hook prerouting priority -150; policy accept;", &rules);
        }

        let mut rules = Vec::new();
        rules.extend(self.foreign_rule());
        let pods = self.ranges(&self.config.cluster_cidrs);
        if self.config.masquerade_all {
            rules.push(format!("{ip} daddr @{CLUSTER_IPS} {}", self.set_masquerade_mark()));
        } else if let Some(pods) = &pods {
            rules.push(format!(
                "{ip} daddr @{CLUSTER_IPS} {ip} saddr != {pods} {}",
                self.set_masquerade_mark()
            ));
        }
        rules.push(format!("{ip} daddr . meta l4proto . th dport vmap @{SERVICE_IPS}"));
        let node_ports = self.node_port_match();
        if let Some(here) = &node_ports {
            rules.push(format!("{here} meta l4proto . th dport vmap @{SERVICE_NODE_PORTS}"));
        }
        chain(table, "services", rules);

        let mut rules = vec![format!("{ip} daddr . meta l4proto . th dport vmap @{NO_ENDPOINT_IPS}")];
        if let Some(here) = &node_ports {
            rules.push(format!("{here} meta l4proto . th dport vmap @{NO_ENDPOINT_NODE_PORTS}"));
        }
        chain(table, "no-endpoints", rules);
        // A reset reaches a connecting socket at once; for an ICMP error it may wait for its next attempt.
        let refuse = ["meta l4proto tcp reject with tcp reset", "reject"];
        chain(table, "refuse", refuse.map(str::to_owned).to_vec());

        let mut rules = Vec::new();
        rules.extend(self.foreign_rule());
        rules.push(format!("{ip} daddr @{CLUSTER_IPS} goto refuse"));
        if let Some(services) = self.ranges(&self.config.service_cidrs) {
            rules.push(format!("{ip} daddr {services} drop"));
        }
        chain(table, "unallocated", rules);

        let mark = self.scope.masquerade_mark();
        let mut rules = vec![
            format!("{ip} saddr . {ip} daddr @{HAIRPIN} masquerade fully-random"),
            format!(
                "meta mark & {mark:#x} == {mark:#x} meta mark set meta mark ^ {mark:#x} masquerade fully-random"
            ),
        ];
        if let Some((sources, exempt)) = self.scope.outbound_masquerade()
            && let Some((sources, exempt)) = self.ranges(&sources).zip(self.ranges(&exempt))
        {
            rules.push(format!(
                "{ip} saddr {sources} {ip} daddr != {exempt} oifname != \"lo\" masquerade fully-random"
            ));
        }
        chain(table, "masquerading", rules);
    }

    /// The rule that skips traffic from other clusters' pods to the Service CIDR.
    fn foreign_rule(&self) -> Option<String> {
        let (pattern, own) = self.scope.foreign_interfaces()?;
        let services = self.ranges(&self.config.service_cidrs)?;
        Some(format!("iifname \"{pattern}\" iifname != \"{own}\" {} daddr {services} return", self.ip()))
    }

    /// The match for destinations on which node ports are served; `None` if there are none.
    fn node_port_match(&self) -> Option<String> {
        let (ip, scope) = (self.ip(), self.scope.node_ports()?);
        let within =
            scope.within.and_then(|cidrs| self.ranges(&cidrs)).map(|cidrs| format!(" {ip} daddr {cidrs}"));
        let except = scope.except.map(|cidr| format!(" {ip} daddr != {cidr}"));
        Some(format!("fib daddr type local{}{}", within.unwrap_or_default(), except.unwrap_or_default()))
    }

    fn service(&self, route: &Route<'_>, table: &mut Table) {
        let (ip, port, suffix) = (self.ip(), route.port, route.name());
        for (kind, targets) in [("cluster", &route.cluster), ("local", &route.local)] {
            if !targets.is_empty() {
                let rules = match route.affinity {
                    Some(seconds) => {
                        affinity::spread(self.family, &suffix, port.protocol, seconds, targets, table)
                    }
                    None => vec![self.spread(port.protocol, targets)],
                };
                chain(table, &format!("{kind}/{suffix}"), rules);
            }
        }
        for address in &route.hairpin {
            element(table, HAIRPIN, format!("{address} . {address}"), String::new());
        }
        element(table, CLUSTER_IPS, port.cluster_ip.to_string(), String::new());
        if route.has_endpoints && port.externally_accessible() {
            chain(table, &format!("external/{suffix}"), self.external(route, &suffix));
        }
        let sources = self.ranges(&port.load_balancer_sources);
        if let Some(sources) =
            sources.as_ref().filter(|_| route.has_endpoints && !port.load_balancer_ips.is_empty())
        {
            let rules = vec![format!("{ip} saddr != {sources} drop"), format!("goto external/{suffix}")];
            chain(table, &format!("firewall/{suffix}"), rules);
        }
        for frontend in &route.frontends {
            let key = format!("{} . {}", port.protocol, frontend.port);
            let (key, served, unserved) = match frontend.address {
                Some(address) => (format!("{address} . {key}"), SERVICE_IPS, NO_ENDPOINT_IPS),
                None => (key, SERVICE_NODE_PORTS, NO_ENDPOINT_NODE_PORTS),
            };
            let has_targets = !route.targets(frontend.policy).is_empty();
            if !has_targets {
                let verdict = if route.has_endpoints { "drop" } else { "goto refuse" };
                element(table, unserved, key.clone(), verdict.to_owned());
            }
            let verdict = match frontend.kind {
                FrontendKind::ClusterIp if has_targets => balance(frontend.policy, &suffix),
                FrontendKind::ClusterIp => continue,
                _ if !route.has_endpoints => continue,
                FrontendKind::LoadBalancerIp if sources.is_some() => format!("goto firewall/{suffix}"),
                _ => format!("goto external/{suffix}"),
            };
            element(table, served, key, verdict);
        }
    }

    /// The rules for traffic to node ports, external IPs and load balancer IPs.
    fn external(&self, route: &Route<'_>, suffix: &str) -> Vec<String> {
        let (policy, mut rules) = (route.port.external, Vec::new());
        if policy == Policy::Cluster {
            // The endpoint may be on another node, and its reply must return through this one.
            rules.push(self.set_masquerade_mark());
        } else {
            // The policy does not apply within the cluster, as if the traffic had gone through the load
            // balancer.
            let cluster = balance(Policy::Cluster, suffix);
            if let Some(pods) = self.ranges(&self.config.cluster_cidrs) {
                rules.push(format!("{} saddr {pods} {cluster}", self.ip()));
            }
            rules.push(format!("fib saddr type local {}", self.set_masquerade_mark()));
            rules.push(format!("fib saddr type local {cluster}"));
        }
        if !route.targets(policy).is_empty() {
            rules.push(balance(policy, suffix));
        }
        rules
    }

    /// One rule that translates to a random one of `targets`.
    fn spread(&self, protocol: Protocol, targets: &[SocketAddr]) -> String {
        let ip = self.ip();
        if let [target] = targets {
            return format!("meta l4proto {protocol} dnat to {target}");
        }
        let entries = targets
            .iter()
            .enumerate()
            .map(|(i, target)| format!("{i} : {} . {}", target.ip(), target.port()));
        format!(
            "meta l4proto {protocol} dnat {ip} addr . port to numgen random mod {} map {{ {} }}",
            targets.len(),
            Vec::from_iter(entries).join(", ")
        )
    }
}

fn balance(policy: Policy, suffix: &str) -> String {
    format!("goto {}/{suffix}", if policy == Policy::Local { "local" } else { "cluster" })
}

fn chain(table: &mut Table, name: &str, rules: Vec<String>) {
    table.chains.insert(name.to_owned(), Chain { hook: None, rules });
}

fn element(table: &mut Table, set: &str, key: String, verdict: String) {
    if let Some(set) = table.sets.get_mut(set) {
        set.elements.insert(key, verdict);
    }
}

mod affinity;
#[cfg(test)]
mod tests;
