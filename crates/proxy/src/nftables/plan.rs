//! Plans the nftables ruleset for a set of Services, one table per IP family:
//!
//! ```text
//! guard             drops external packets to 127.0.0.0/8 (loopback node ports and host ports enable route_localnet)
//! nat-prerouting ┐
//! nat-output     ┴→ services → by address . protocol . port, and then node-ports → by protocol . port:
//!                      @service-*                        a port's own chains
//!                      @internal-*, @external-*, @local-*  → spread/… → @endpoints-*, @local-endpoints-*
//! nat-postrouting → masquerading
//! filter-*        → no-endpoints (@refused-*, @dropped-*), unallocated (addresses without such a port)
//! ```
//!
//! Most Service ports are only elements of [`shared_maps`]. The others have their [`own_chains`].

use super::ruleset::{Chain, Ruleset, Set, Table};
use crate::Config;
use crate::model::{Frontend, Node, Policy, Route, Scope, ServicePort, routes};
use linux::netlink::IpNet;
use linux::nftables::Family;

/// Where the endpoints of a Service port are.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Layout {
    /// In maps that all ports share, unless a port needs rules of its own.
    #[default]
    SharedMaps,
    /// In chains of each port, for an `nft` that cannot declare those maps.
    OwnChains,
}

/// Every chain and every element, from scratch. Pure.
pub fn plan(config: &Config, node: &Node, ports: &[ServicePort]) -> Ruleset {
    plan_with(Layout::default(), config, node, ports)
}

pub fn plan_with(layout: Layout, config: &Config, node: &Node, ports: &[ServicePort]) -> Ruleset {
    plan_routes(
        layout,
        &Vec::from_iter(Scope::all(config, node).into_iter().map(|it| (it, routes(it, ports)))),
    )
}

/// A table for each family.
pub fn plan_routes(layout: Layout, families: &[(Scope<'_>, Vec<Route<'_>>)]) -> Ruleset {
    tables(layout, families, |planner, table| planner.fixed_chains(table))
}

/// The same without the chains that no Service changes, for an update.
pub fn plan_services(layout: Layout, families: &[(Scope<'_>, Vec<Route<'_>>)]) -> Ruleset {
    tables(layout, families, |_, _| {})
}

fn tables(
    layout: Layout,
    families: &[(Scope<'_>, Vec<Route<'_>>)],
    complete: fn(&Planner<'_>, &mut Table),
) -> Ruleset {
    let mut ruleset = Ruleset::default();
    for (scope, routes) in families {
        let family = if scope.ipv4 { Family::Ip } else { Family::Ip6 };
        let planner = Planner { config: scope.config, scope: *scope, family, layout };
        let mut table = planner.empty_sets();
        routes.iter().for_each(|route| planner.service(route, &mut table));
        complete(&planner, &mut table);
        ruleset.tables.insert((family, scope.config.table.clone()), table);
    }
    ruleset
}

const CLUSTER_IPS: &str = "cluster-ips";
const HAIRPIN: &str = "hairpin";
/// The frontends of the ports that have their own chains, with the first of those.
const SERVICE: &str = "service";
/// The frontends of the ports without endpoints.
const REFUSED: &str = "refused";
/// The frontends whose policy allows none of the endpoints.
const DROPPED: &str = "dropped";

/// How a packet's frontend is found. Each way has its own sets.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Entrance {
    Address,
    NodePort,
}

impl Entrance {
    fn of(frontend: &Frontend) -> Entrance {
        if frontend.address.is_some() { Entrance::Address } else { Entrance::NodePort }
    }

    fn name(self, prefix: &str) -> String {
        format!("{prefix}-{}", if self == Entrance::Address { "ips" } else { "nodeports" })
    }
}

struct Planner<'a> {
    config: &'a Config,
    scope: Scope<'a>,
    family: Family,
    layout: Layout,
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

    fn address_type(&self) -> &'static str {
        if self.family == Family::Ip { "ipv4_addr" } else { "ipv6_addr" }
    }

    /// The expression for a packet's [`frontend_key`].
    fn key(&self, entrance: Entrance) -> String {
        match entrance {
            Entrance::Address => format!("{} daddr . meta l4proto . th dport", self.ip()),
            Entrance::NodePort => "meta l4proto . th dport".to_owned(),
        }
    }

    fn key_type(&self, entrance: Entrance) -> String {
        match entrance {
            Entrance::Address => format!("{} . inet_proto . inet_service", self.address_type()),
            Entrance::NodePort => "inet_proto . inet_service".to_owned(),
        }
    }

    fn empty_sets(&self) -> Table {
        let (mut table, address) = (Table::default(), self.address_type());
        declare(&mut table, CLUSTER_IPS.to_owned(), format!("type {address}"));
        declare(&mut table, HAIRPIN.to_owned(), format!("type {address} . {address}"));
        for entrance in [Entrance::Address, Entrance::NodePort] {
            for (name, value) in [(SERVICE, " : verdict"), (REFUSED, ""), (DROPPED, "")] {
                declare(&mut table, entrance.name(name), format!("type {}{value}", self.key_type(entrance)));
            }
            if self.layout == Layout::SharedMaps {
                self.declare_shared_maps(entrance, &mut table);
            }
        }
        table
    }

    /// The rules that lead a packet to its Service port.
    fn dispatch(&self, entrance: Entrance, table: &mut Table) -> Vec<String> {
        let mut rules = vec![format!("{} vmap @{}", self.key(entrance), entrance.name(SERVICE))];
        if self.layout == Layout::SharedMaps {
            rules.extend(self.shared_chains(entrance, table));
        }
        rules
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
        // Before NetworkPolicy's chains, which would drop a packet to a cluster IP that has no endpoint.
        base("filter-forward", "type filter hook forward priority -10; policy accept;", &[new, unallocated]);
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
        rules.extend(self.dispatch(Entrance::Address, table));
        let node_ports = self.node_port_match();
        if let Some(here) = &node_ports {
            rules.push(format!("{here} goto node-ports"));
            let dispatch = self.dispatch(Entrance::NodePort, table);
            chain(table, "node-ports", dispatch);
        }
        chain(table, "services", rules);

        let mut rules = Vec::new();
        let of_node = node_ports.map(|here| (Entrance::NodePort, here + " "));
        for (entrance, here) in [(Entrance::Address, String::new())].into_iter().chain(of_node) {
            for (set, verdict) in [(REFUSED, "goto refuse"), (DROPPED, "drop")] {
                rules.push(format!("{} @{} {here}{verdict}", self.key(entrance), entrance.name(set)));
            }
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
        for address in &route.hairpin {
            element(table, HAIRPIN, format!("{address} . {address}"), String::new());
        }
        element(table, CLUSTER_IPS, route.port.cluster_ip.to_string(), String::new());
        for frontend in route.frontends.iter().filter(|it| route.targets(it.policy).is_empty()) {
            let set = Entrance::of(frontend).name(if route.has_endpoints { DROPPED } else { REFUSED });
            element(table, &set, frontend_key(route, frontend), String::new());
        }
        if !route.has_endpoints {
            return;
        }
        if self.layout == Layout::OwnChains || !shared_maps::can_serve(route) {
            return self.serve_with_own_chains(route, table);
        }
        for frontend in &route.frontends {
            shared_maps::serve(route, frontend, frontend_key(route, frontend), table);
        }
    }

    /// The rules for traffic to node ports, external IPs and load balancer IPs. `cluster` and `local` are the
    /// verdicts that lead to the endpoints of those policies.
    fn external(&self, policy: Policy, cluster: &str, local: Option<&str>) -> Vec<String> {
        if policy == Policy::Cluster {
            // The endpoint may be on another node, and its reply must return through this one.
            return vec![self.set_masquerade_mark(), cluster.to_owned()];
        }
        // The policy does not apply within the cluster, as if the traffic had gone through the load balancer.
        let pods = self.ranges(&self.config.cluster_cidrs);
        let mut rules = Vec::from_iter(pods.map(|pods| format!("{} saddr {pods} {cluster}", self.ip())));
        rules.push(format!("fib saddr type local {}", self.set_masquerade_mark()));
        rules.push(format!("fib saddr type local {cluster}"));
        rules.extend(local.map(str::to_owned));
        rules
    }
}

fn frontend_key(route: &Route<'_>, frontend: &Frontend) -> String {
    match frontend.address {
        Some(address) => format!("{address} . {} . {}", route.port.protocol, frontend.port),
        None => format!("{} . {}", route.port.protocol, frontend.port),
    }
}

fn declare(table: &mut Table, name: String, declaration: String) {
    table.sets.insert(name, Set { declaration, ..Set::default() });
}

fn chain(table: &mut Table, name: &str, rules: Vec<String>) {
    table.chains.insert(name.to_owned(), Chain { hook: None, rules });
}

fn element(table: &mut Table, set: &str, key: String, value: String) {
    if let Some(set) = table.sets.get_mut(set) {
        set.elements.insert(key, value);
    }
}

mod affinity;
mod own_chains;
mod shared_maps;
#[cfg(test)]
mod tests;
