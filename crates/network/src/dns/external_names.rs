//! Resolves names outside the cluster domain: Node names, as in k3s, and the names of the [custom
//! configuration](super::CustomConfig). All others go to the node's name servers.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use apimachinery::clock::Entropy;
use base64::prelude::{BASE64_STANDARD, Engine as _};
use hickory_proto::rr::RecordType;
use ordered::CollectOrdered;
use rustls::pki_types::CertificateDer;

use super::custom::{CustomConfig, Upstream, normalize, zones_of};
use super::entry::{CustomFiles, NodeResolvers};
use super::forward::Resolvers;
use super::zone::Question;

/// Where the response to a question comes from.
#[derive(Clone)]
pub enum Source {
    /// The name has these addresses, of either family.
    Addresses(BTreeSet<IpAddr>),
    NoSuchName,
    /// It is not known which servers may see the name.
    Failure,
    Servers(Arc<Resolvers>),
}

pub struct ExternalNames {
    pub nodes: BTreeMap<String, BTreeSet<IpAddr>>,
    hosts: BTreeMap<String, BTreeSet<IpAddr>>,
    /// For the names that are not among the hosts.
    zones: BTreeMap<String, Source>,
    entropy: Arc<dyn Entropy>,
}

/// The entries from which [`ExternalNames`] builds its rules.
#[derive(Default)]
pub struct RuleEntries {
    pub resolvers: NodeResolvers,
    pub custom: Option<CustomFiles>,
    pub system_cas: Vec<String>,
}

impl ExternalNames {
    pub fn new(entropy: Arc<dyn Entropy>) -> ExternalNames {
        ExternalNames { nodes: BTreeMap::new(), hosts: BTreeMap::new(), zones: BTreeMap::new(), entropy }
    }

    /// `domain` is the cluster's.
    pub fn set_rules(&mut self, entries: &RuleEntries, domain: &str) {
        let mut config = match &entries.custom {
            Some(CustomFiles { files, own }) => CustomConfig::parse(files, domain, own),
            None => CustomConfig {
                zones: ordered::btree_map([(String::new(), Upstream::Failure)]),
                ..CustomConfig::default()
            },
        };
        config.zones.entry(String::new()).or_insert(Upstream::Node);
        let of_node = Arc::new(Resolvers::of_node(entries.resolvers.clone(), self.entropy.clone()));
        let system_cas = entries.system_cas.iter().filter_map(|text| BASE64_STANDARD.decode(text).ok());
        let system_cas = Vec::from_iter(system_cas.map(CertificateDer::from));
        let source = |upstream| match upstream {
            Upstream::Node => Source::Servers(of_node.clone()),
            Upstream::None => Source::NoSuchName,
            Upstream::Failure => Source::Failure,
            Upstream::Servers(servers) => {
                Source::Servers(Arc::new(Resolvers::of_rule(servers, &system_cas, self.entropy.clone())))
            }
        };
        self.zones = config.zones.into_iter().map(|(zone, upstream)| (zone, source(upstream))).collect_map();
        self.hosts = config.hosts;
    }

    pub fn source(&self, question: &Question) -> Source {
        let name = normalize(&question.name.to_ascii());
        let addresses = self.hosts.get(&name).or_else(|| self.nodes.get(&name)).cloned();
        let zone = zones_of(&name).find_map(|zone| self.zones.get(zone));
        // A host may have other records, such as MX, at its name server.
        let asks_address = matches!(question.kind, RecordType::A | RecordType::AAAA | RecordType::ANY);
        match (addresses, zone) {
            (Some(addresses), _) if asks_address => Source::Addresses(addresses),
            (Some(addresses), Some(Source::NoSuchName)) => Source::Addresses(addresses),
            (_, zone) => zone.cloned().unwrap_or(Source::Failure),
        }
    }
}
