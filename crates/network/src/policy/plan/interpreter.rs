//! Runs the first packet of a connection through the text of a planned table, as the kernel would. It panics
//! on any syntax that it does not know.

use std::collections::BTreeSet;
use std::net::IpAddr;

use crate::ip_family::{IpFamily, to_number};
use crate::policy::table::Table;

#[derive(Clone, Copy, Debug)]
pub struct Packet {
    pub source: IpAddr,
    /// After DNAT.
    pub destination: IpAddr,
    pub original_destination: IpAddr,
    pub protocol: u8,
    pub port: u16,
    pub input: &'static str,
    pub output: &'static str,
    pub is_of_ingress: bool,
}

/// `Err` for a packet that is dropped, with the counters that it has incremented.
pub type Verdict = Result<(), BTreeSet<String>>;

/// Passes a packet through the filter chains of a hook.
pub fn filter(table: &Table, hook: &str, packet: &Packet) -> Verdict {
    let start = format!("filter hook {hook} priority ");
    let mut chains: Vec<(i32, &String)> = table
        .chains
        .iter()
        .filter_map(|(name, chain)| Some((chain.hook?.strip_prefix(&start)?.parse().unwrap(), name)))
        .collect();
    chains.sort();
    let mut counters = BTreeSet::new();
    for (_, name) in chains {
        if run(table, name, packet, &mut counters) == Some(false) {
            return Err(counters);
        }
    }
    assert!(counters.is_empty(), "an accepted packet was counted");
    Ok(())
}

/// Whether the chain accepts the packet; `None` if it returns.
fn run(table: &Table, chain: &str, packet: &Packet, counters: &mut BTreeSet<String>) -> Option<bool> {
    for rule in &table.chains[chain].rules {
        let Some(action) = action(table, rule, packet) else { continue };
        match action.split_once(' ').unwrap_or((action, "")) {
            ("accept", "") => return Some(true),
            ("drop", "") => return Some(false),
            ("goto", target) => return run(table, target, packet, counters),
            ("jump", target) => {
                if let Some(verdict) = run(table, target, packet, counters) {
                    return Some(verdict);
                }
            }
            ("meta", statement) if statement.starts_with("mark set ") => {}
            ("counter", name) => {
                let name = name.strip_prefix("name ").unwrap().trim_matches('"');
                assert!(table.counters.contains_key(name));
                counters.insert(name.to_owned());
            }
            _ => panic!("unknown syntax in {rule:?}"),
        }
    }
    None
}

/// What the rule does, if it matches.
fn action<'a>(table: &'a Table, mut rule: &'a str, packet: &Packet) -> Option<&'a str> {
    // The packet is new to conntrack, and not ICMP.
    if ["icmpv6 ", "ct state ", "ct direction reply "].iter().any(|start| rule.starts_with(start)) {
        return None;
    }
    let other_family = if packet.source.is_ipv4() { "ip6" } else { "ip" };
    if rule.split(' ').any(|word| word == other_family) {
        return None;
    }
    while let Some((mut key, mut rest)) = field(rule, packet) {
        while let Some(more) = rest.strip_prefix(". ") {
            let (next, after) = field(more, packet).unwrap();
            (key, rest) = (format!("{key} . {next}"), after);
        }
        if let Some(map) = rest.strip_prefix("vmap @") {
            return table.sets[map].elements.get(&key).map(String::as_str);
        }
        let (is_match, after) = if let Some(list) = rest.strip_prefix("{ ") {
            let (list, after) = list.split_once(" } ").unwrap();
            let is_within = |element: &str| {
                let (first, last) = element.split_once('-').unwrap_or((element, element));
                (number(first)..=number(last)).contains(&number(&key))
            };
            (list.split(", ").any(is_within), after)
        } else {
            let (operand, after) = rest.split_once(' ').unwrap();
            match operand.strip_prefix('@') {
                Some(set) => (table.sets[set].elements.contains_key(&key), after),
                None => (operand.trim_matches('"') == key, after),
            }
        };
        rule = is_match.then_some(after)?;
    }
    Some(rule)
}

/// The value of the field that `text` begins with, and the rest of `text`.
fn field<'a>(text: &'a str, packet: &Packet) -> Option<(String, &'a str)> {
    let (user, priority) = if packet.is_of_ingress { (61000, "0:4") } else { (0, "none") };
    let family = IpFamily::of(packet.source);
    let ip = family.keyword();
    let fields: [(&str, &dyn ToString); 10] = [
        (&format!("{ip} saddr "), &packet.source),
        (&format!("{ip} daddr "), &packet.destination),
        (&format!("ct original {ip} daddr "), &packet.original_destination),
        ("meta nfproto ", &family.name().to_lowercase()),
        ("meta l4proto ", &packet.protocol),
        ("th dport ", &packet.port),
        ("iifname ", &packet.input),
        ("oifname ", &packet.output),
        ("meta skuid ", &user),
        ("meta priority ", &priority),
    ];
    fields.into_iter().find_map(|(name, value)| text.strip_prefix(name).map(|rest| (value.to_string(), rest)))
}

fn number(text: &str) -> u128 {
    text.parse().unwrap_or_else(|_| to_number(text.parse().unwrap()))
}
