//! Plans the iptables rules of one IP family. Every chain has the prefix of [`Names`].
//!
//! ```text
//! mangle  GUARD                          drops external packets to 127.0.0.0/8
//!         LOAD-BALANCER → FW-…           loadBalancerSourceRanges
//! nat     SERVICES → ADDRESSES ┬→ SVC-…, SVL-…   DNAT under the policy Cluster or Local
//!                  → NODEPORTS ┴→ EXT-… ↗        masquerading and the external traffic policy
//!         POSTROUTING → HAIRPIN, MASQUERADE, OUTBOUND
//! filter  SERVICES → ADDRESSES, NODEPORTS        rejects or drops what has no endpoints
//! ```
//!
//! Adding or removing an endpoint rewrites only its Service's `SVC` or `SVL` chain. A frontend that IPVS
//! balances has `IPV-…` in place of `EXT-…`, and a cluster IP then has no rule.

use std::net::SocketAddr;

use linux::netlink::IpNet;

use super::names::{Names, digest};
use super::ruleset::{Ruleset, Table};
use crate::model::{Frontend, FrontendKind, Policy, Route, Scope};

const NEW: &str = "-m conntrack --ctstate NEW";

/// The part of the work that IPVS does, with the names of its ipsets.
pub struct IpvsRules<'a> {
    pub balances: &'a dyn Fn(&Frontend) -> bool,
    pub cluster_ips: String,
    /// The addresses that the machine has only for IPVS.
    pub bound: String,
    /// The addresses and ports of the virtual servers.
    pub servers: String,
}

pub fn plan(scope: Scope<'_>, routes: &[Route<'_>], ipvs: Option<&IpvsRules<'_>>) -> Ruleset {
    let mut planner =
        Planner { scope, ipvs, names: Names::of(&scope.config.table), rules: Ruleset::default() };
    planner.mangle();
    planner.nat();
    planner.masquerading();
    planner.filter();
    routes.iter().for_each(|route| planner.route(route));
    planner.rules
}

/// Drops the connections to `address` that no rule has sent there.
pub fn allow_only_translated(scope: Scope<'_>, rules: &mut Ruleset, protocol: &str, address: SocketAddr) {
    let (chain, ip, port) = (Names::of(&scope.config.table).fixed("ADDRESSES"), address.ip(), address.port());
    let rule = format!("-d {ip} -p {protocol} --dport {port} -m conntrack ! --ctstate DNAT -j DROP");
    rules.table(Table::Filter).shared.entry(chain).or_default().insert(rule);
}

struct Planner<'a> {
    scope: Scope<'a>,
    ipvs: Option<&'a IpvsRules<'a>>,
    names: Names,
    rules: Ruleset,
}

impl Planner<'_> {
    fn jump(&self, kind: &str) -> String {
        format!("-j {}", self.names.fixed(kind))
    }

    fn chain(&mut self, table: Table, kind: &str, rules: Vec<String>) {
        self.rules.table(table).chains.insert(self.names.fixed(kind), rules);
    }

    fn share(&mut self, table: Table, kind: &str, rule: Option<String>) {
        self.rules.table(table).shared.entry(self.names.fixed(kind)).or_default().extend(rule);
    }

    fn hook(&mut self, table: Table, chains: &[&'static str], rule: String) {
        self.rules.table(table).hooks.extend(chains.iter().map(|chain| (*chain, rule.clone())));
    }

    /// Adds a chain of one Service port, and returns the jump to it.
    fn service_chain(
        &mut self,
        table: Table,
        kind: &str,
        id: &str,
        rules: impl FnOnce(&Self) -> Vec<String>,
    ) -> String {
        let name = self.names.of_service(kind, id);
        let jump = format!("-j {name}");
        if !self.rules.table(table).chains.contains_key(&name) {
            let rules = rules(self);
            self.rules.table(table).chains.insert(name, rules);
        }
        jump
    }

    /// Before DNAT, where a packet cannot be dropped.
    fn mangle(&mut self) {
        if self.scope.ipv4 {
            // CVE-2020-8558, as in the nftables mode.
            let mut rules = vec!["! -i lo ! -s 127.0.0.0/8 -j DROP".to_owned()];
            rules.extend(self.scope.config.bridge.iter().map(|bridge| format!("-i {bridge} -j DROP")));
            self.chain(Table::Mangle, "GUARD", rules);
            self.hook(Table::Mangle, &["PREROUTING"], format!("-d 127.0.0.0/8 {}", self.jump("GUARD")));
        }
        self.share(Table::Mangle, "LOAD-BALANCER", None);
        self.hook(Table::Mangle, &["PREROUTING", "OUTPUT"], format!("{NEW} {}", self.jump("LOAD-BALANCER")));
    }

    /// Adds the chain `SERVICES`. Other clusters' pods skip it on their way to the Service CIDR.
    fn dispatch(&mut self, table: Table, mut rules: Vec<String>) {
        self.share(table, "ADDRESSES", None);
        self.share(table, "NODEPORTS", None);
        rules.extend(self.node_port_jumps());
        let Some((pattern, own)) = self.scope.foreign_interfaces() else {
            return self.chain(table, "SERVICES", rules);
        };
        self.chain(table, "DISPATCH", rules);
        // A rule can match one interface only.
        let mut rules = vec![format!("-i {own} -g {}", self.names.fixed("DISPATCH"))];
        rules.extend(returns(&format!("-i {} -d", pattern.replace('*', "+")), &self.scope.service_cidrs()));
        rules.push(self.jump("DISPATCH"));
        self.chain(table, "SERVICES", rules);
    }

    fn node_port_jumps(&self) -> Vec<String> {
        let Some(scope) = self.scope.node_ports() else { return Vec::new() };
        let bound =
            self.ipvs.map(|ipvs| format!(" -m set ! --match-set {} dst", ipvs.bound)).unwrap_or_default();
        let jump = format!("-m addrtype --dst-type LOCAL{bound} {}", self.jump("NODEPORTS"));
        let mut rules = Vec::from_iter(scope.except.map(|cidr| format!("-d {cidr} -j RETURN")));
        match scope.within {
            Some(cidrs) => rules.extend(cidrs.iter().map(|cidr| format!("-d {cidr} {jump}"))),
            None => rules.push(jump),
        }
        rules
    }

    /// The jump for connections to a cluster IP; `None` if none of them is masqueraded.
    fn cluster_ip_mark(&self) -> Option<String> {
        match (self.scope.config.masquerade_all, self.scope.cluster_cidrs().is_empty()) {
            (true, _) => Some(self.jump("MARK-MASQ")),
            (false, false) => Some(self.jump("MARK-NON-POD")),
            (false, true) => None,
        }
    }

    fn nat(&mut self) {
        let mut rules = Vec::new();
        if let Some(ipvs) = self.ipvs {
            let to_cluster_ip = format!("-m set --match-set {} dst", ipvs.cluster_ips);
            rules.extend(self.cluster_ip_mark().map(|jump| format!("{to_cluster_ip} {jump}")));
            // The source of the machine's own connection to a bound address is that address.
            rules.push(format!("-m set --match-set {} src {}", ipvs.bound, self.jump("MARK-MASQ")));
        }
        rules.push(self.jump("ADDRESSES"));
        self.dispatch(Table::Nat, rules);
        self.hook(Table::Nat, &["PREROUTING", "OUTPUT"], self.jump("SERVICES"));
        self.chain(
            Table::Nat,
            "MARK-MASQ",
            vec![format!("-j MARK --or-mark {:#x}", self.scope.masquerade_mark())],
        );
        let mut rules = returns("-s", &self.scope.cluster_cidrs());
        rules.push(self.jump("MARK-MASQ"));
        self.chain(Table::Nat, "MARK-NON-POD", rules);
    }

    fn masquerading(&mut self) {
        let (mark, masquerade) = (self.scope.masquerade_mark(), "-j MASQUERADE --random-fully".to_owned());
        // The mark is cleared, so that a tunnel's outer packet is not masqueraded too.
        self.chain(
            Table::Nat,
            "MASQUERADE",
            vec![format!("-j MARK --xor-mark {mark:#x}"), masquerade.clone()],
        );
        self.share(Table::Nat, "HAIRPIN", None);
        let mut rules = vec![
            format!("-m mark --mark {mark:#x}/{mark:#x} {}", self.jump("MASQUERADE")),
            self.jump("HAIRPIN"),
        ];
        if let Some((sources, exempt)) = self.scope.outbound_masquerade() {
            self.chain(Table::Nat, "OUTBOUND", [returns("-d", &exempt), vec![masquerade]].concat());
            rules.extend(sources.iter().map(|cidr| format!("-s {cidr} ! -o lo {}", self.jump("OUTBOUND"))));
        }
        self.chain(Table::Nat, "POSTROUTING", rules);
        self.hook(Table::Nat, &["POSTROUTING"], self.jump("POSTROUTING"));
    }

    fn filter(&mut self) {
        // A reset reaches a connecting socket at once; for an ICMP error it may wait for its next attempt.
        let refuse = ["-p tcp -j REJECT --reject-with tcp-reset", "-j REJECT"];
        self.chain(Table::Filter, "REFUSE", refuse.map(str::to_owned).to_vec());
        let mut rules = Vec::new();
        if let Some(ipvs) = self.ipvs {
            // Otherwise the machine's own servers would answer on the other ports of these addresses.
            let (bound, servers) = (&ipvs.bound, &ipvs.servers);
            let other_port = format!("-m set --match-set {bound} dst -m set ! --match-set {servers} dst,dst");
            rules.push(format!("{other_port} {}", self.jump("REFUSE")));
        }
        rules.push(self.jump("ADDRESSES"));
        let unallocated = |cidr| format!("-d {cidr} -m addrtype ! --dst-type LOCAL -j DROP");
        rules.extend(self.scope.service_cidrs().into_iter().map(unallocated));
        self.dispatch(Table::Filter, rules);
        self.hook(Table::Filter, &["INPUT", "FORWARD", "OUTPUT"], format!("{NEW} {}", self.jump("SERVICES")));
        // As upstream, for machines that do not forward by default. The owner of a bridge opens the firewall itself.
        if self.scope.config.bridge.is_none() {
            let mark = self.scope.masquerade_mark();
            let replies = "-m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT".to_owned();
            self.chain(
                Table::Filter,
                "FORWARD",
                vec![format!("-m mark --mark {mark:#x}/{mark:#x} -j ACCEPT"), replies],
            );
            self.hook(Table::Filter, &["FORWARD"], self.jump("FORWARD"));
        }
    }

    fn route(&mut self, route: &Route<'_>) {
        let (name, protocol) = (route.name(), route.port.protocol);
        let id = digest(&name);
        for address in &route.hairpin {
            self.share(
                Table::Nat,
                "HAIRPIN",
                Some(format!("-s {address} -d {address} {}", self.jump("MASQUERADE"))),
            );
        }
        for frontend in &route.frontends {
            let (list, address) = match frontend.address {
                Some(address) => ("ADDRESSES", format!("-d {address} ")),
                None => ("NODEPORTS", String::new()),
            };
            let rule = |jump: &str| {
                Some(format!(
                    "{address}-p {protocol} --dport {} -m comment --comment {name} {jump}",
                    frontend.port
                ))
            };
            let has_targets = !route.targets(frontend.policy).is_empty();
            if !has_targets {
                let jump = if route.has_endpoints { "-j DROP".to_owned() } else { self.jump("REFUSE") };
                self.share(Table::Filter, list, rule(&jump));
            }
            let sources = self.scope.select(&route.port.load_balancer_sources);
            if frontend.kind == FrontendKind::LoadBalancerIp && !sources.is_empty() {
                let rules = |_: &Self| [returns("-s", &sources), vec!["-j DROP".to_owned()]].concat();
                let jump = self.service_chain(Table::Mangle, "FW", &id, rules);
                self.share(Table::Mangle, "LOAD-BALANCER", rule(&jump));
            }
            let by_ipvs = self.ipvs.is_some_and(|ipvs| (ipvs.balances)(frontend));
            let jump = match frontend.kind {
                FrontendKind::ClusterIp if has_targets && !by_ipvs => {
                    self.balancer(route, &id, frontend.policy)
                }
                FrontendKind::ClusterIp => continue,
                _ if route.has_endpoints => self.external(route, &id, by_ipvs),
                _ => continue,
            };
            self.share(Table::Nat, list, rule(&jump));
        }
    }

    /// The jump for traffic to node ports, external IPs and load balancer IPs.
    fn external(&mut self, route: &Route<'_>, id: &str, by_ipvs: bool) -> String {
        let (policy, mark) = (route.port.external, self.jump("MARK-MASQ"));
        let mut rules = Vec::new();
        match policy {
            // The endpoint may be on another node, and its reply must return through this one.
            Policy::Cluster if by_ipvs => return mark,
            Policy::Cluster => rules.push(mark),
            // The policy does not apply within the cluster, as if the traffic had gone through the load balancer.
            Policy::Local => {
                let cluster = self.balancer(route, id, Policy::Cluster);
                rules.extend(self.scope.cluster_cidrs().iter().map(|pods| format!("-s {pods} {cluster}")));
                rules.extend([mark, cluster].map(|jump| format!("-m addrtype --src-type LOCAL {jump}")));
            }
        }
        if !by_ipvs && !route.targets(policy).is_empty() {
            rules.push(self.balancer(route, id, policy));
        }
        self.service_chain(Table::Nat, if by_ipvs { "IPV" } else { "EXT" }, id, |_| rules)
    }

    /// The jump that translates to a random target. With affinity, each target has a list of its recent clients.
    fn balancer(&mut self, route: &Route<'_>, id: &str, policy: Policy) -> String {
        let (port, targets) = (route.port, route.targets(policy));
        let rules = |planner: &Self| {
            let mark = planner.cluster_ip_mark().filter(|_| policy == port.internal);
            let mut rules = Vec::from_iter(mark.map(|jump| format!("-d {} {jump}", port.cluster_ip)));
            let rule =
                |matches: &str, to| format!("-p {}{matches} -j DNAT --to-destination {to}", port.protocol);
            let clients = |target: &SocketAddr| {
                format!(
                    " -m recent --name {}",
                    planner.names.of_service("SEP", &digest(&format!("{id}{target}")))
                )
            };
            if let Some(seconds) = route.affinity {
                let known = |to: &SocketAddr| {
                    rule(&format!("{} --update --seconds {seconds} --reap", clients(to)), *to)
                };
                rules.extend(targets.iter().map(known));
            }
            for (target, left) in targets.iter().zip((1..=targets.len()).rev()) {
                let mut matches = String::new();
                if left > 1 {
                    matches +=
                        &format!(" -m statistic --mode random --probability {:.10}", 1.0 / left as f64);
                }
                if route.affinity.is_some() {
                    matches += &format!("{} --set", clients(target));
                }
                rules.push(rule(&matches, *target));
            }
            rules
        };
        self.service_chain(Table::Nat, if policy == Policy::Local { "SVL" } else { "SVC" }, id, rules)
    }
}

fn returns(side: &str, cidrs: &[IpNet]) -> Vec<String> {
    cidrs.iter().map(|cidr| format!("{side} {cidr} -j RETURN")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Config;
    use crate::iptables::diff;
    use crate::model::{Node, routes};
    use crate::testing::{endpoint, port};

    #[test]
    fn another_endpoint_rewrites_one_chain() {
        let (config, node) = (Config { table: "kube-proxy".into(), ..Config::new("here") }, Node::default());
        let scope = Scope { config: &config, node: &node, ipv4: true };
        let rules = |count: u8| {
            let mut port = port("web", [10, 96, 0, 9].into());
            port.endpoints.extend((0..count).map(|host| endpoint([10, 244, 4, host].into(), false)));
            plan(scope, &routes(scope, [&port]), None)
        };
        let change = |old, new| diff(&rules(old), &rules(new)).replace(&digest("n/web/tcp/80"), "ID");
        assert_eq!(change(1, 1), "");
        assert_eq!(
            change(1, 2),
            "*nat\n:KUBE-SVC-ID - [0:0]\n\
             -A KUBE-SVC-ID -p tcp -m statistic --mode random --probability 0.5000000000 -j DNAT --to-destination 10.244.4.0:8080\n\
             -A KUBE-SVC-ID -p tcp -j DNAT --to-destination 10.244.4.1:8080\nCOMMIT\n"
        );
    }
}
