//! Parses the ConfigMap `kube-system/coredns-custom`, with which users of k3s and AKS add names and name
//! servers. Pure.
//!
//! A key `*.server` holds CoreDNS server blocks, and a key `*.override` plugins for all names. The plugins
//! `hosts` and `forward` are supported; everything else yields a warning.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use super::corefile::{self, Directive};

pub const CUSTOM_NAMESPACE: &str = "kube-system";
pub const CUSTOM_NAME: &str = "coredns-custom";

/// Where CoreDNS would find the ConfigMap's keys as files.
const MOUNT: &str = "/etc/coredns/custom/";

/// Where queries go for names that have no `hosts` entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Upstream {
    /// The name servers of the node.
    Node,
    /// The name does not exist.
    None,
    Servers(Vec<SocketAddr>),
}

/// The parsed ConfigMap. Names are in lower case, without the trailing dot; the root zone is empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CustomConfig {
    pub hosts: BTreeMap<String, BTreeSet<IpAddr>>,
    pub zones: BTreeMap<String, Upstream>,
    /// The settings that are ignored, and why.
    pub warnings: Vec<String>,
}

impl CustomConfig {
    /// `domain` is the cluster's, and `own` are the addresses that lead back to this server.
    pub fn parse(data: &BTreeMap<String, String>, domain: &str, own: &[IpAddr]) -> CustomConfig {
        let (config, hosts_files) = (CustomConfig::default(), BTreeSet::new());
        let mut parser = Parser { data, domain: normalize(domain), own, key: "", hosts_files, config };
        let is_corefile = |key: &str| key.ends_with(".server") || key.ends_with(".override");
        for (key, text) in data.iter().filter(|(key, _)| is_corefile(key)) {
            parser.key = key;
            match corefile::parse(text) {
                Ok(blocks) if key.ends_with(".server") => {
                    blocks.iter().for_each(|block| parser.server(block))
                }
                Ok(plugins) => parser.plugins("", &plugins),
                Err(error) => {
                    parser.config.warnings.push(format!("{key}: {error}; the whole key is ignored"))
                }
            }
        }
        for key in data.keys().filter(|key| !is_corefile(key) && !parser.hosts_files.contains(key.as_str())) {
            parser.config.warnings.push(format!("{key}: a key must end in .server or .override"));
        }
        parser.config
    }
}

pub fn normalize(name: &str) -> String {
    name.trim_end_matches('.').to_lowercase()
}

/// A name and the zones above it, the root zone last.
pub fn zones_of(name: &str) -> impl Iterator<Item = &str> {
    std::iter::successors(Some(name), |name| {
        (!name.is_empty()).then(|| name.split_once('.').map_or("", |(_, parent)| parent))
    })
}

fn is_within(name: &str, zone: &str) -> bool {
    zones_of(name).any(|parent| parent == zone)
}

struct Parser<'a> {
    data: &'a BTreeMap<String, String>,
    domain: String,
    own: &'a [IpAddr],
    /// The key being parsed.
    key: &'a str,
    /// The keys that a `hosts` plugin names.
    hosts_files: BTreeSet<&'a str>,
    config: CustomConfig,
}

impl Parser<'_> {
    fn warn(&mut self, directive: &Directive, what: String) {
        let warning = format!("{}, line {}: {what}", self.key, directive.line);
        // A block with several zones is read once for each.
        if !self.config.warnings.contains(&warning) {
            self.config.warnings.push(warning);
        }
    }

    /// A name outside the cluster domain, normalized.
    fn name(&mut self, directive: &Directive, text: &str) -> Option<String> {
        let name = normalize(text);
        let is_label = |label: &str| {
            (1..64).contains(&label.len())
                && label.bytes().all(|c| c.is_ascii_alphanumeric() || b"-_".contains(&c))
        };
        if !name.is_empty() && !name.split('.').all(is_label) {
            self.warn(directive, format!("{text} is not a domain name"));
            return None;
        }
        if is_within(&name, &self.domain) {
            self.warn(directive, format!("{text} is in the cluster domain, whose names cannot be changed"));
            return None;
        }
        Some(name)
    }

    fn server(&mut self, server: &Directive) {
        if server.block.is_empty() {
            return self.warn(server, "expected ZONE { PLUGINS }".to_owned());
        }
        for address in server.words.iter().flat_map(|word| word.split(',')).filter(|word| !word.is_empty()) {
            let zone = address.strip_prefix("dns://").unwrap_or(address);
            let zone = zone.strip_suffix(":53").unwrap_or(zone);
            if zone.contains(':') {
                self.warn(server, format!("{address}: only plain DNS on port 53 is supported"));
            } else if let Some(zone) = self.name(server, zone) {
                self.plugins(&zone, &server.block);
            }
        }
    }

    fn plugins(&mut self, zone: &str, plugins: &[Directive]) {
        let mut ends_at_hosts = false;
        for plugin in plugins {
            match Vec::from_iter(plugin.words.iter().map(String::as_str)).as_slice() {
                ["hosts", arguments @ ..] => ends_at_hosts |= !self.hosts(zone, plugin, arguments),
                ["forward", from, servers @ ..] if !servers.is_empty() => {
                    self.forward(zone, plugin, from, servers)
                }
                ["forward", ..] => self.warn(plugin, "expected forward . ADDRESS".to_owned()),
                // The server always does these.
                ["reload" | "loadbalance", ..] | [] => {}
                [name, ..] => self.warn(plugin, format!("the plugin {name} is not supported")),
            }
        }
        // Not for the root zone: one forgotten `fallthrough` would hide every external name.
        if ends_at_hosts && !zone.is_empty() {
            self.config.zones.insert(zone.to_owned(), Upstream::None);
        }
    }

    /// `hosts [FILE [ZONES]] { ADDRESS NAMES }`. Returns whether other names go on to the next plugin.
    fn hosts(&mut self, zone: &str, plugin: &Directive, arguments: &[&str]) -> bool {
        let mut from_file = Vec::new();
        if let Some(file) = arguments.first() {
            let data = self.data;
            match file.strip_prefix(MOUNT).and_then(|key| data.get_key_value(key)) {
                Some((key, text)) => {
                    self.hosts_files.insert(key);
                    match corefile::parse(text) {
                        Ok(entries) => from_file = entries,
                        Err(error) => self.warn(plugin, format!("{file}: {error}")),
                    }
                }
                None => self.warn(plugin, format!("the file {file} is not read; only {MOUNT}KEY is")),
            }
        }
        from_file.iter_mut().for_each(|entry| entry.line = plugin.line);
        let mut falls_through = arguments.len() > 1;
        for entry in plugin.block.iter().chain(&from_file) {
            let Some((first, names)) = entry.words.split_first() else { continue };
            match (first.as_str(), first.parse::<IpAddr>()) {
                (_, Ok(address)) if !names.is_empty() => {
                    for text in names {
                        match self.name(entry, text) {
                            Some(name) if is_within(&name, zone) => {
                                self.config.hosts.entry(name).or_default().insert(address);
                            }
                            Some(_) => self.warn(entry, format!("{text} is not in the zone {zone}")),
                            None => {}
                        }
                    }
                }
                ("fallthrough", _) => falls_through = true,
                ("reload" | "no_reverse", _) => {}
                ("ttl", _) => self.warn(entry, "the option ttl is not supported".to_owned()),
                _ => self.warn(entry, format!("expected ADDRESS NAME, found {}", entry.words.join(" "))),
            }
        }
        falls_through
    }

    fn forward(&mut self, zone: &str, plugin: &Directive, from: &str, servers: &[&str]) {
        let Some(from) = self.name(plugin, from) else { return };
        let zone = match (is_within(&from, zone), is_within(zone, &from)) {
            (true, _) => from,
            (_, true) => zone.to_owned(),
            _ => return self.warn(plugin, format!("{from} is not in the zone {zone}")),
        };
        for option in &plugin.block {
            self.warn(option, format!("the option {} is not supported", option.words.join(" ")));
        }
        if servers == ["/etc/resolv.conf"] {
            self.config.zones.insert(zone, Upstream::Node);
            return;
        }
        let mut addresses = Vec::new();
        for server in servers {
            let text = server.strip_prefix("dns://").unwrap_or(server);
            match text.parse::<SocketAddr>().or_else(|_| text.parse().map(|ip| SocketAddr::new(ip, 53))) {
                Ok(address) if address.port() == 53 && self.own.contains(&address.ip()) => {
                    self.warn(plugin, format!("{server} is the cluster DNS itself"));
                }
                Ok(address) => addresses.push(address),
                Err(_) => self.warn(plugin, format!("{server}: only ADDRESS and ADDRESS:PORT are supported")),
            }
        }
        // Without a usable server the zone is closed: its queries were not meant for the node's servers.
        if !addresses.is_empty() {
            self.config.zones.insert(zone, Upstream::Servers(addresses));
        } else if !zone.is_empty() {
            self.config.zones.insert(zone, Upstream::None);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Hosts, zones and warnings, separated by `; `.
    fn parse(data: &[(&str, &str)]) -> String {
        let data = data.iter().map(|(key, text)| (key.to_string(), text.to_string())).collect();
        let config = CustomConfig::parse(&data, "cluster.local", &["10.96.0.10".parse().unwrap()]);
        let hosts = config.hosts.iter().map(|(name, addresses)| format!("{name} {addresses:?}"));
        let zones = config.zones.iter().map(|(zone, upstream)| format!("{zone}. {upstream:?}"));
        Vec::from_iter(hosts.chain(zones).chain(config.warnings.iter().cloned())).join("; ")
    }

    #[test]
    fn server_blocks() {
        const NAS: &str = "nas.site {192.0.2.40}; site. None";
        for (text, expect) in [
            ("site {\n  hosts {\n    192.0.2.40 nas.site\n  }\n}\n", NAS),
            ("\u{feff}Site.:53 {\r\n\thosts{ # ours\r\n\t\t192.0.2.40\tNAS.site.\r\n\t}\r\n}\r\n", NAS),
            ("site { hosts { 192.0.2.40 nas.site } }", NAS),
            (
                "site {\nhosts {\n::1 a.site\nfallthrough\n}\nforward . 192.0.2.1\n}",
                "a.site {::1}; site. Servers([192.0.2.1:53])",
            ),
            (
                "a, b {\nforward . dns://192.0.2.1:54\ncache 30\n}",
                "a. Servers([192.0.2.1:54]); b. Servers([192.0.2.1:54]); k.server, line 3: the plugin cache is not supported",
            ),
            ("a {\nforward . /etc/resolv.conf\n}", "a. Node"),
            (
                "a {\nforward . tls://192.0.2.1\n}",
                "a. None; k.server, line 2: tls://192.0.2.1: only ADDRESS and ADDRESS:PORT are supported",
            ),
            (
                "a {\nforward . 10.96.0.10\n}",
                "a. None; k.server, line 2: 10.96.0.10 is the cluster DNS itself",
            ),
            (
                "a:5353 {\nforward . 192.0.2.1\n}",
                "k.server, line 1: a:5353: only plain DNS on port 53 is supported",
            ),
            (
                "x.cluster.local {\nforward . 192.0.2.1\n}",
                "k.server, line 1: x.cluster.local is in the cluster domain, whose names cannot be changed",
            ),
            (
                "a {\nhosts {\n192.0.2.1 b\nb.a 192.0.2.1\n}\n}",
                "a. None; k.server, line 3: b is not in the zone a; k.server, line 4: expected ADDRESS NAME, found b.a 192.0.2.1",
            ),
            ("a {\nhosts {\n}", "k.server: a } is missing; the whole key is ignored"),
            ("}", "k.server: line 1: this } closes no block; the whole key is ignored"),
            (
                "a { b { c { d { e {",
                "k.server: line 1: blocks are nested too deeply; the whole key is ignored",
            ),
            ("log", "k.server, line 1: expected ZONE { PLUGINS }"),
        ] {
            assert_eq!(parse(&[("k.server", text)]), expect, "{text}");
        }
    }

    #[test]
    fn overrides_and_other_keys() {
        let data = [
            ("a.override", "hosts /etc/coredns/custom/lan\nforward corp 192.0.2.1\nrewrite name a b"),
            ("lan", "192.0.2.7 printer"),
            ("Corefile", ""),
        ];
        assert_eq!(
            parse(&data),
            "printer {192.0.2.7}; corp. Servers([192.0.2.1:53]); a.override, line 3: the plugin rewrite is not supported; \
             Corefile: a key must end in .server or .override"
        );
    }
}
