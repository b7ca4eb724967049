//! Plans our iptables rules. They go after the administrator's specific deny rules, and before the rule or
//! policy that denies everything else.

use std::collections::{BTreeMap, BTreeSet};

use linux::netlink::IpNet;

use super::{Config, comment};
use crate::ip_family::IpFamily;

/// The `iptables-restore` lines that bring a `listing` of `iptables -S` to the desired state; empty if
/// nothing must change.
pub fn plan(config: &Config, family: IpFamily, listing: &str) -> String {
    let (table, bridge) = (Table::read(listing), &config.bridge);
    // Spelled as `iptables -S` prints it.
    const TRANSLATED: &str = "-m conntrack --ctstate DNAT";
    let own = config.own_services.iter().filter(|ip| family.has(**ip));
    let mut input = Vec::from_iter(own.map(|ip| format!("-i {bridge} {TRANSLATED} --ctorigdst {ip}")));
    if family == IpFamily::V6 {
        // Unlike ARP, neighbour solicitations and advertisements are filtered.
        input
            .extend([135, 136].map(|kind| format!("-i {bridge} -p ipv6-icmp -m icmp6 --icmpv6-type {kind}")));
    }
    let mut forward =
        vec![format!("-i {bridge}"), format!("-o {bridge} -m conntrack --ctstate RELATED,ESTABLISHED")];
    // A cluster IP is translated too, but is not published: any neighbour could add a route to it.
    let services =
        config.service_cidr(family).map(|cidr| format!(" ! --ctorigdst {cidr}")).unwrap_or_default();
    for pods in config.cluster_cidrs.iter().filter(|cidr| family.has(cidr.addr())) {
        forward.extend(["-d", "-s"].map(|side| format!("{side} {pods} {TRANSLATED}{services}")));
    }
    let peers = config.peers(family).unwrap_or_else(|| table.peers(bridge));
    forward.extend(peers.iter().map(|peer| format!("-s {peer} -o {bridge}")));
    table.change("INPUT", bridge, &input) + &table.change("FORWARD", bridge, &forward)
}

/// Whether `FORWARD` denies what no rule allows. Only then are there rules for other nodes.
pub fn denies_forwarding(listing: &str) -> bool {
    let table = Table::read(listing);
    table.dropping.contains("FORWARD")
        || table.rules("FORWARD").iter().any(|rule| table.refuses(rule) == DenyScope::All)
}

/// The lines that make `port` the one that is open for a tunnel's interface.
pub fn udp_port(interface: &str, port: Option<u16>, listing: &str) -> String {
    let rule = port.map(|port| format!("-p udp -m udp --dport {port}"));
    Table::read(listing).change("INPUT", interface, rule.as_slice())
}

/// The lines that delete all rules of a bridge.
pub fn removal(bridge: &str, listing: &str) -> String {
    let table = Table::read(listing);
    table.change("INPUT", bridge, &[]) + &table.change("FORWARD", bridge, &[])
}

/// The end of each of our rules.
fn mark(bridge: &str) -> String {
    format!("-m comment --comment \"{}\" -j ACCEPT", comment(bridge))
}

#[derive(Default)]
struct Table<'a> {
    /// The chains whose policy is `DROP`.
    dropping: BTreeSet<&'a str>,
    chains: BTreeMap<&'a str, Vec<&'a str>>,
}

/// How much of the traffic that reaches a rule it denies.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum DenyScope {
    Nothing,
    Part,
    All,
}

impl<'a> Table<'a> {
    fn read(listing: &'a str) -> Self {
        let mut table = Table::default();
        for line in listing.lines() {
            let mut words = line.splitn(3, ' ');
            match (words.next(), words.next(), words.next().unwrap_or_default()) {
                (Some("-P"), Some(chain), "DROP") => table.dropping.extend([chain]),
                (Some("-A"), Some(chain), rule) => table.chains.entry(chain).or_default().push(rule),
                _ => {}
            }
        }
        table
    }

    fn rules(&self, chain: &str) -> &[&'a str] {
        self.chains.get(chain).map(Vec::as_slice).unwrap_or_default()
    }

    /// The sources that our rules let reach the bridge.
    fn peers(&self, bridge: &str) -> Vec<IpNet> {
        let end = format!(" -o {bridge} {}", mark(bridge));
        let source = |rule: &&str| rule.strip_prefix("-s ")?.strip_suffix(&end)?.parse().ok();
        self.rules("FORWARD").iter().filter_map(source).collect()
    }

    fn change(&self, chain: &str, bridge: &str, matches: &[String]) -> String {
        let mark = mark(bridge);
        let is_ours = |rule: &&str| rule.ends_with(&mark);
        let (ours, theirs): (Vec<&str>, Vec<&str>) = self.rules(chain).iter().copied().partition(is_ours);
        let refusals: Vec<DenyScope> = theirs.iter().map(|rule| self.refuses(rule)).collect();
        let last = refusals.iter().position(|it| *it == DenyScope::All);
        let last = last.or(self.dropping.contains(chain).then_some(theirs.len()));
        let before = refusals.iter().take(last.unwrap_or_default());
        let first = before.copied().rposition(|it| it == DenyScope::Part).map_or(0, |at| at + 1);
        let selected =
            Vec::from_iter(matches.iter().filter(|_| last.is_some()).map(|it| format!("{it} {mark}")));
        // Any position in that range is fine. Otherwise two clusters would keep displacing each other's
        // rules.
        let places = self.rules(chain).iter().enumerate().filter(|(_, rule)| is_ours(rule));
        let mut behind = places.enumerate().map(|(own, (all, _))| all - own);
        if ours == selected && behind.all(|count| first <= count && Some(count) <= last) {
            return String::new();
        }
        let inserted = selected.iter().zip(first + 1..).map(|(rule, at)| format!("-I {chain} {at} {rule}\n"));
        ours.iter().map(|rule| format!("-D {chain} {rule}\n")).chain(inserted).collect()
    }

    /// The recursion ends, because the kernel allows no loops of chains.
    fn refuses(&self, rule: &str) -> DenyScope {
        let (is_for_all, name) = target(rule);
        let mut most = if is_for_all { DenyScope::All } else { DenyScope::Part };
        if matches!(name, "DROP" | "REJECT") {
            return most;
        }
        let mut within = self.rules(name).iter().map(|rule| {
            // Returned packets reach later rules, so this chain is not a default deny.
            if target(rule).1 == "RETURN" {
                most = DenyScope::Part;
            }
            self.refuses(rule).min(most)
        });
        // Nor is a chain that begins with specific deny rules, which we must not bypass.
        within.find(|it| *it != DenyScope::Nothing).unwrap_or(DenyScope::Nothing)
    }
}

/// Whether a rule matches all packets, and its target.
fn target(rule: &str) -> (bool, &str) {
    let (mut words, mut is_for_all) = (words(rule), true);
    while let Some(word) = words.next() {
        match word {
            "-j" | "-g" => return (is_for_all, words.next().unwrap_or_default()),
            "--comment" => _ = words.next(),
            "-m" | "comment" => {}
            _ => is_for_all = false,
        }
    }
    (false, "")
}

/// Splits a rule into words. A quoted string is one word.
fn words(rule: &str) -> impl Iterator<Item = &str> {
    let (mut is_quoted, mut is_escaped) = (false, false);
    rule.split(move |c| {
        is_quoted ^= c == '"' && !is_escaped;
        is_escaped = c == '\\' && !is_escaped;
        c == ' ' && !is_quoted
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn behind_what_is_particular_and_before_the_default() {
        let ours = r#"-i b -m comment --comment "corten b" -j ACCEPT"#;
        for (listing, expect) in [
            ("-P C ACCEPT;-A C -s x -j DROP", ""),
            ("-A C -j all;-A all -s x -j DROP;-A all -j REJECT", ""),
            ("-P C DROP", "-I C 1 OURS;"),
            ("-P C DROP;-A C -s x -j DROP;-A C -j LOG", "-I C 2 OURS;"),
            ("-A C -s x -j DROP;-A C -j REJECT --reject-with y;-A C -s x -j DROP", "-I C 2 OURS;"),
            (r#"-A C -m comment --comment "a \" -j C b" -j DROP"#, "-I C 1 OURS;"),
            ("-A C -j user;-A C -j rest;-A user -s x -j DROP;-A rest -j REJECT", "-I C 2 OURS;"),
            ("-P C DROP;-A C -j only;-A only -s x -j RETURN;-A only -j DROP", "-I C 2 OURS;"),
            ("-P C DROP;-A C -i other -j ACCEPT;-A C OURS", ""),
            ("-P C DROP;-A C OURS;-A C -s x -j DROP", "-D C OURS;-I C 2 OURS;"),
            ("-A C -j DROP;-A C OURS", "-D C OURS;-I C 1 OURS;"),
            ("-P C ACCEPT;-A C OURS", "-D C OURS;"),
        ] {
            let [text, expect] = [listing, expect].map(|it| it.replace(';', "\n").replace("OURS", ours));
            assert_eq!(Table::read(&text).change("C", "b", &["-i b".into()]), expect, "{listing}");
        }
    }
}
