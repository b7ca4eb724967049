//! All that the server knows, built from [entries](Entry).

use std::net::IpAddr;
use std::sync::Arc;

use apimachinery::clock::Entropy;
use linux::netlink::IpNet;

use super::entry::{self, Changes, Entry, NodeResolvers};
use super::external_names::{ExternalNames, RuleEntries};
use super::zone::Zone;

pub struct Names {
    pub zone: Zone,
    pub external: ExternalNames,
    /// `None` without the settings.
    domain: Option<String>,
    clients: Vec<IpNet>,
    rule_entries: RuleEntries,
}

impl Names {
    pub fn new(entropy: Arc<dyn Entropy>) -> Names {
        let (zone, clients, rule_entries) = Default::default();
        Names { zone, external: ExternalNames::new(entropy), domain: None, clients, rule_entries }
    }

    pub fn has_settings(&self) -> bool {
        self.domain.is_some()
    }

    pub fn serves(&self, client: IpAddr) -> bool {
        self.has_settings() && (self.clients.is_empty() || self.clients.iter().any(|it| it.contains(&client)))
    }

    /// Returns whether they concern names outside the cluster domain.
    pub fn apply(&mut self, changes: Changes) -> bool {
        let (mut has_nodes, mut has_rules) = (false, false);
        for (key, entry) in changes {
            if let Some(key) = key.strip_prefix(entry::SERVICE) {
                let service = if let Some(Entry::Service(service)) = entry { Some(service) } else { None };
                self.zone.set_service(key, service);
            } else if let Some(key) = key.strip_prefix(entry::SLICE) {
                let slice = if let Some(Entry::Slice(slice)) = entry { Some(slice) } else { None };
                self.zone.set_slice(key, slice);
            } else if let Some(name) = key.strip_prefix(entry::NODE) {
                match entry {
                    Some(Entry::Node(addresses)) => self.external.nodes.insert(name.to_owned(), addresses),
                    _ => self.external.nodes.remove(name),
                };
                has_nodes = true;
            } else {
                self.set_singleton(&key, entry);
                has_rules = true;
            }
        }
        if has_rules && let Some(domain) = &self.domain {
            self.external.set_rules(&self.rule_entries, domain);
        }
        has_nodes || has_rules
    }

    fn set_singleton(&mut self, key: &str, entry: Option<Entry>) {
        let rules = &mut self.rule_entries;
        match (key, entry) {
            (_, Some(Entry::Settings(settings))) => {
                let parse = |all: &[String]| all.iter().filter_map(|cidr| cidr.parse().ok()).collect();
                self.zone.configure(&settings.domain, settings.ttl, parse(&settings.reverse));
                self.clients = parse(&settings.clients);
                self.domain = Some(settings.domain);
            }
            (_, Some(Entry::Resolvers(resolvers))) => rules.resolvers = resolvers,
            (_, Some(Entry::Custom(custom))) => rules.custom = Some(custom),
            (_, Some(Entry::SystemCas(certificates))) => rules.system_cas = certificates,
            (entry::SETTINGS, _) => self.domain = None,
            (entry::RESOLVERS, _) => rules.resolvers = NodeResolvers::default(),
            (entry::CUSTOM, _) => rules.custom = None,
            (entry::SYSTEM_CAS, _) => rules.system_cas = Vec::new(),
            _ => {}
        }
    }
}
