//! Parses the ConfigMap `kube-system/coredns-custom`, with which users of k3s and AKS add names and name
//! servers. Pure.
//!
//! A key `*.server` holds CoreDNS server blocks, and a key `*.override` plugins for all names. The plugins
//! `hosts` and `forward` are supported; everything else yields a warning.
//!
//! **Invariant:** the names of a rule that cannot be understood fail. They were not meant for the node's servers.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use api::core::v1::ConfigMap;
use hickory_proto::rr::Name;
use linux::netlink::IpNet;

use super::corefile::{self, Directive, MOUNT};
use super::forward_rule::{ForwardOptions, NameServer};

pub const CUSTOM_NAMESPACE: &str = "kube-system";
pub const CUSTOM_NAME: &str = "coredns-custom";

/// The plugins that send queries to other servers. Their first argument is a zone.
const FORWARDERS: [&str; 4] = ["forward", "fanout", "grpc", "proxy"];

/// Where queries go for names that have no `hosts` entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Upstream {
    /// The name servers of the node.
    Node,
    /// The name does not exist.
    None,
    /// The query fails.
    Failure,
    Servers(Vec<NameServer>),
}

/// The parsed ConfigMap. Names are in lower case, without the trailing dot; the root zone is empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CustomConfig {
    pub hosts: BTreeMap<String, BTreeSet<IpAddr>>,
    pub zones: BTreeMap<String, Upstream>,
    /// The settings that are not supported, and why.
    pub warnings: Vec<String>,
}

/// The ConfigMap's keys. kubectl puts a file into `binaryData` if as much as a comment of it is not UTF-8.
pub fn custom_files(map: &ConfigMap) -> BTreeMap<String, String> {
    let binary = map.binary_data.iter().flatten();
    let mut files = map.data.clone().unwrap_or_default();
    files.extend(binary.map(|(key, bytes)| (key.clone(), String::from_utf8_lossy(&bytes.0).into_owned())));
    files
}

impl CustomConfig {
    /// `domain` is the cluster's, and `own` are the addresses that lead back to this server.
    pub fn parse(data: &BTreeMap<String, String>, domain: &str, own: &[IpAddr]) -> CustomConfig {
        let (config, files, exceptions) = Default::default();
        let mut parser = Parser { data, domain: normalize(domain), own, key: "", files, exceptions, config };
        // The first rule for a zone counts, and a server block takes its zone from the overrides.
        let of_kind = |suffix: &'static str| data.iter().filter(move |(key, _)| key.ends_with(suffix));
        for (key, text) in of_kind(".server").chain(of_kind(".override")) {
            parser.key = key;
            match corefile::parse(text) {
                _ if text.contains('\0') => {
                    parser.config.zones.insert(String::new(), Upstream::Failure);
                    parser
                        .config
                        .warnings
                        .push(format!("{key}: save it as UTF-8; until then outside names fail"));
                }
                Ok(blocks) if key.ends_with(".server") => {
                    blocks.iter().for_each(|block| parser.server(block))
                }
                Ok(plugins) => parser.plugins("", &plugins),
                Err(error) => parser.unreadable_key(text, &error),
            }
        }
        for key in data.keys().filter(|key| !is_corefile(key) && !parser.files.contains(key.as_str())) {
            parser.config.warnings.push(format!("{key}: a key must end in .server or .override"));
        }
        parser.config
    }

    /// Whether a server for DNS over TLS has no CAs of its own.
    pub(super) fn needs_system_cas(&self) -> bool {
        let needs = |server: &NameServer| server.tls.as_ref().is_some_and(|tls| tls.authorities.is_none());
        self.zones.values().any(|zone| matches!(zone, Upstream::Servers(all) if all.iter().any(needs)))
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

fn is_corefile(key: &str) -> bool {
    key.ends_with(".server") || key.ends_with(".override")
}

fn is_name(name: &str) -> bool {
    let is_label = |label: &str| {
        (1..64).contains(&label.len())
            && label.bytes().all(|c| c.is_ascii_alphanumeric() || b"-_".contains(&c))
    };
    name.is_empty() || name.split('.').all(is_label)
}

/// The zones that a word stands for: a CIDR stands for its reverse zones. A word that is no name stands for the
/// nearest zone above it, as an error.
fn zones_in(word: &str) -> Result<Vec<String>, String> {
    let Ok(cidr) = word.parse::<IpNet>() else {
        let name = normalize(word);
        let nearest = zones_of(&name).find(|zone| is_name(zone)).unwrap_or_default().to_owned();
        // The end of a misplaced URL or path is no zone.
        let nearest = if word.contains('/') { String::new() } else { nearest };
        return if nearest == name { Ok(vec![name]) } else { Err(nearest) };
    };
    let bits_per_label = if cidr.addr().is_ipv4() { 8 } else { 4 };
    let length = cidr.prefix_len().next_multiple_of(bits_per_label);
    let labels = usize::from(length / bits_per_label) + ["in-addr", "arpa"].len();
    let zone = |subnet: IpNet| normalize(&Name::from(subnet.network()).trim_to(labels).to_ascii());
    Ok(cidr.subnets(length).into_iter().flatten().map(zone).collect())
}

/// The zones in the first words of a server block, each with whether it is for plain DNS on port 53.
fn addresses<'a>(words: impl Iterator<Item = &'a str>) -> impl Iterator<Item = (&'a str, bool)> {
    words.flat_map(|word| word.split(',')).filter(|word| !word.is_empty()).map(|address| {
        let zone = address.strip_prefix("dns://").unwrap_or(address);
        let zone = zone.strip_suffix(":53").unwrap_or(zone);
        (zone, !zone.contains(':') || zone.parse::<IpNet>().is_ok())
    })
}

/// The narrower of two zones, if one has the other.
fn intersection<'a>(one: &'a str, other: &'a str) -> Option<&'a str> {
    if is_within(one, other) { Some(one) } else { is_within(other, one).then_some(other) }
}

/// Whether these words name other servers, also after a misspelled plugin.
fn is_forwarding(words: &[impl AsRef<str>]) -> bool {
    let mut words = words.iter().map(AsRef::as_ref);
    words.next().is_some_and(is_forwarder) || words.any(|word| word.starts_with("tls://"))
}

fn is_forwarder(word: &str) -> bool {
    FORWARDERS.iter().any(|name| name.eq_ignore_ascii_case(word))
}

fn forwards(block: &[Directive]) -> bool {
    block.iter().any(|plugin| is_forwarding(&plugin.words))
}

struct Parser<'a> {
    data: &'a BTreeMap<String, String>,
    domain: String,
    own: &'a [IpAddr],
    /// The key being parsed.
    key: &'a str,
    /// The keys that plugins read as files.
    files: BTreeSet<String>,
    /// The zones that `forward` rules of the current block have excepted, and no later rule has taken.
    exceptions: Vec<String>,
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
        if !is_name(&name) {
            self.warn(directive, format!("{text} is not a domain name"));
            return None;
        }
        if is_within(&name, &self.domain) {
            self.warn(directive, format!("{text} is in the cluster domain, whose names cannot be changed"));
            return None;
        }
        Some(name)
    }

    /// Gives a zone to `upstream`, unless an earlier rule has it.
    fn set(&mut self, zone: &str, upstream: &Upstream) {
        self.config.zones.entry(zone.to_owned()).or_insert_with(|| upstream.clone());
    }

    /// Fails the names in `zone` that `word` stands for.
    fn fail(&mut self, zone: &str, word: &str) {
        for named in zones_in(word).unwrap_or_else(|nearest| vec![nearest]) {
            if let Some(common) = intersection(&named, zone) {
                self.set(common, &Upstream::Failure);
            }
        }
    }

    /// The zones that a word stands for, outside the cluster domain.
    fn zones(&mut self, directive: &Directive, word: &str) -> Vec<String> {
        let all = zones_in(word).unwrap_or_else(|_| vec![word.to_owned()]);
        all.iter().filter_map(|zone| self.name(directive, zone)).collect()
    }

    /// Fails whatever looks like a zone of a key whose braces do not match, if it has a rule that forwards.
    fn unreadable_key(&mut self, text: &str, error: &str) {
        let lines = Vec::from_iter(corefile::lines(text).filter(|words| !words.is_empty()));
        if !lines.iter().flatten().any(|word| is_forwarder(word)) {
            return self.config.warnings.push(format!("{}: {error}; the whole key is ignored", self.key));
        }
        self.config.warnings.push(format!("{}: {error}; the names of its zones fail", self.key));
        let has_blocks = self.key.ends_with(".server") && !is_forwarder(lines[0][0]);
        for (index, words) in lines.iter().enumerate() {
            if !has_blocks {
                if let Some(at) = words.iter().position(|word| is_forwarder(word)) {
                    self.fail("", words.get(at + 1).copied().unwrap_or("."));
                }
            } else if index == 0 || (words.contains(&"{") && !is_forwarder(words[0]) && words[0] != "hosts") {
                let head =
                    words.iter().copied().skip_while(|word| *word == "}").take_while(|word| *word != "{");
                addresses(head).filter(|(_, is_served)| *is_served).for_each(|(zone, _)| self.fail("", zone));
            }
        }
    }

    fn server(&mut self, server: &Directive) {
        if is_forwarder(&server.words[0]) {
            self.fail("", server.words.get(1).map_or(".", String::as_str));
            return self.warn(server, "expected ZONE { PLUGINS }; the names of this rule fail".to_owned());
        }
        if server.block.is_empty() {
            return self.warn(server, "expected ZONE { PLUGINS }".to_owned());
        }
        let has_hosts = server.block.iter().any(|plugin| plugin.words[0] == "hosts");
        for (word, is_served) in addresses(server.words.iter().map(String::as_str)) {
            if !is_served {
                self.warn(server, format!("{word}: only plain DNS on port 53 is supported"));
                continue;
            }
            for zone in self.zones(server, word) {
                self.plugins(&zone, &server.block);
                // As in CoreDNS, the names that no plugin of the block takes go to no other block.
                if !zone.is_empty() && (forwards(&server.block) || !has_hosts) {
                    self.set(&zone, &Upstream::Failure);
                }
            }
            if zones_in(word).is_err() && forwards(&server.block) {
                self.fail("", word);
            }
        }
    }

    fn plugins(&mut self, zone: &str, plugins: &[Directive]) {
        if let Some(acl) = plugins.iter().find(|plugin| plugin.words[0] == "acl") {
            self.config.zones.insert(zone.to_owned(), Upstream::Failure);
            return self.warn(acl, "the plugin acl is not supported; the names of its block fail".to_owned());
        }
        let mut ends_at_hosts = false;
        for plugin in plugins {
            match Vec::from_iter(plugin.words.iter().map(String::as_str)).as_slice() {
                ["hosts", arguments @ ..] => ends_at_hosts |= !self.hosts(zone, plugin, arguments),
                ["forward", from, servers @ ..] if !servers.is_empty() => {
                    self.forward(zone, plugin, from, servers)
                }
                [_, arguments @ ..] if is_forwarding(&plugin.words) => {
                    self.fail(zone, arguments.first().copied().unwrap_or("."));
                    self.warn(
                        plugin,
                        "expected forward ZONE ADDRESS; the names of this rule fail".to_owned(),
                    );
                }
                ["import", ..] if self.has_unread_rules() => {
                    self.set(zone, &Upstream::Failure);
                    self.warn(plugin, "import is not supported; the names of its block fail".to_owned());
                }
                // The server always does these.
                ["reload" | "loadbalance", ..] | [] => {}
                words if forwards(&plugin.block) => {
                    addresses(words.iter().copied()).for_each(|(word, _)| self.fail(zone, word));
                    self.warn(
                        plugin,
                        "a server block needs a key that ends in .server; its names fail".to_owned(),
                    );
                }
                [name, ..] => self.warn(plugin, format!("the plugin {name} is not supported")),
            }
        }
        // In k3s, the rule for the node's servers follows the overrides.
        let next = if self.key.ends_with(".override") { Upstream::Node } else { Upstream::Failure };
        for exception in std::mem::take(&mut self.exceptions) {
            self.set(&exception, &next);
        }
        // `hosts` runs before `forward`, wherever it is written. Not for the root zone: one forgotten
        // `fallthrough` would hide every external name.
        if ends_at_hosts && !zone.is_empty() {
            self.config.zones.insert(zone.to_owned(), Upstream::None);
        }
    }

    /// Whether a key that only `import` can reach has a rule that forwards.
    fn has_unread_rules(&self) -> bool {
        let others = self.data.iter().filter(|(key, _)| !is_corefile(key));
        others.flat_map(|(_, text)| corefile::lines(text)).any(|words| is_forwarding(&words))
    }

    /// `hosts [FILE [ZONES]] { ADDRESS NAMES }`. Returns whether other names go on to the next plugin.
    fn hosts(&mut self, zone: &str, plugin: &Directive, arguments: &[&str]) -> bool {
        let mut from_file = Vec::new();
        if let Some(file) = arguments.first() {
            let data = self.data;
            match file.strip_prefix(MOUNT).and_then(|key| data.get_key_value(key)) {
                Some((key, text)) => {
                    self.files.insert(key.clone());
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
        let options = ForwardOptions::parse(&plugin.block, self.data);
        self.files.extend(options.files.iter().map(|key| (*key).to_owned()));
        let exceptions = options.exceptions.iter().map(|word| zones_in(word)).collect::<Result<Vec<_>, _>>();
        let mut upstream = self.upstream(plugin, servers, &options);
        if exceptions.is_err() {
            self.warn(plugin, "except has a word that is not a domain name".to_owned());
            upstream = Upstream::Failure;
        }
        if upstream == Upstream::Failure || zones_in(from).is_err() {
            self.warn(plugin, "the names of this rule fail".to_owned());
        }
        if zones_in(from).is_err() {
            self.fail(zone, from);
        }
        let exceptions = exceptions.unwrap_or_default().concat();
        let is_excepted = |name: &str| exceptions.iter().any(|exception| is_within(name, exception));
        for from in self.zones(plugin, from) {
            let Some(common) = intersection(&from, zone) else {
                self.warn(plugin, format!("{from} is not in the zone {zone}"));
                continue;
            };
            let (taken, left): (Vec<_>, Vec<_>) = std::mem::take(&mut self.exceptions)
                .into_iter()
                .partition(|earlier| is_within(earlier, common) && !is_excepted(earlier));
            self.exceptions = left;
            for name in taken.iter().map(String::as_str).chain([common]).filter(|name| !is_excepted(name)) {
                self.set(name, &upstream);
            }
            self.exceptions.extend(exceptions.iter().filter(|name| is_within(name, common)).cloned());
        }
    }

    fn upstream(&mut self, plugin: &Directive, servers: &[&str], options: &ForwardOptions<'_>) -> Upstream {
        for option in &options.ignored {
            self.warn(option, format!("the option {} has no effect", option.words.join(" ")));
        }
        if let Some((option, error)) = &options.error {
            self.warn(option, error.clone());
            return Upstream::Failure;
        }
        if servers == ["/etc/resolv.conf"] {
            return Upstream::Node;
        }
        let mut usable = Vec::new();
        for text in servers {
            match options.server(text) {
                Ok(NameServer { address, .. })
                    if address.port() == 53 && self.own.contains(&address.ip()) =>
                {
                    self.warn(plugin, format!("{text} is the cluster DNS itself"));
                }
                Ok(server) => usable.push(server),
                Err(error) => self.warn(plugin, error),
            }
        }
        if usable.is_empty() { Upstream::Failure } else { Upstream::Servers(usable) }
    }
}
