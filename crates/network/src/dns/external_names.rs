//! Resolves names outside the cluster domain: Node names, as in k3s, and the names of the [custom
//! configuration](super::CustomConfig). All others go to the node's name servers.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::{Arc, PoisonError, RwLock};

use api::core::v1::Node;
use apimachinery::clock::Entropy;
use client::Store;
use hickory_proto::rr::RecordType;

use super::custom::{CustomConfig, Upstream, normalize, zones_of};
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
    nodes: Store<Node>,
    of_node: Arc<Resolvers>,
    custom: RwLock<CustomZones>,
    entropy: Arc<dyn Entropy>,
}

#[derive(Default)]
struct CustomZones {
    hosts: BTreeMap<String, BTreeSet<IpAddr>>,
    /// For the names that are not among the hosts.
    zones: BTreeMap<String, Source>,
    /// What the others were parsed from; `None` while that is not known.
    data: Option<BTreeMap<String, String>>,
}

impl ExternalNames {
    pub fn new(nodes: Store<Node>, of_node: Resolvers, entropy: Arc<dyn Entropy>) -> ExternalNames {
        ExternalNames { nodes, of_node: Arc::new(of_node), custom: RwLock::default(), entropy }
    }

    /// `data` is that of the ConfigMap. While it is not known, no name is forwarded, because it may have a rule
    /// that keeps the name from the node's servers. The other arguments are those of [`CustomConfig::parse`].
    pub fn set_custom(&self, data: Option<BTreeMap<String, String>>, domain: &str, own: &[IpAddr]) {
        let config = match &data {
            Some(data) => CustomConfig::parse(data, domain, own),
            None => {
                CustomConfig { zones: [(String::new(), Upstream::Failure)].into(), ..CustomConfig::default() }
            }
        };
        let source = |upstream| match upstream {
            Upstream::Node => Source::Servers(self.of_node.clone()),
            Upstream::None => Source::NoSuchName,
            Upstream::Failure => Source::Failure,
            Upstream::Servers(servers) => {
                Source::Servers(Arc::new(Resolvers::of_rule(servers, self.entropy.clone())))
            }
        };
        let zones = config.zones.into_iter().map(|(zone, upstream)| (zone, source(upstream))).collect();
        *self.custom.write().unwrap_or_else(PoisonError::into_inner) =
            CustomZones { hosts: config.hosts, zones, data };
    }

    pub fn custom_data(&self) -> Option<BTreeMap<String, String>> {
        self.custom.read().unwrap_or_else(PoisonError::into_inner).data.clone()
    }

    pub fn source(&self, question: &Question) -> Source {
        let name = normalize(&question.name.to_ascii());
        let custom = self.custom.read().unwrap_or_else(PoisonError::into_inner);
        let addresses = custom.hosts.get(&name).cloned().or_else(|| self.node_addresses(&name));
        let zone = zones_of(&name).find_map(|zone| custom.zones.get(zone));
        // A host may have other records, such as MX, at its name server.
        let asks_address = matches!(question.kind, RecordType::A | RecordType::AAAA | RecordType::ANY);
        match (addresses, zone) {
            (Some(addresses), _) if asks_address => Source::Addresses(addresses),
            (Some(addresses), Some(Source::NoSuchName)) => Source::Addresses(addresses),
            (_, Some(source)) => source.clone(),
            (_, None) => Source::Servers(self.of_node.clone()),
        }
    }

    /// By the object's name only: a kubelet can write any host name into its Node's status.
    fn node_addresses(&self, name: &str) -> Option<BTreeSet<IpAddr>> {
        let node = self.nodes.get("", name)?;
        let addresses = node.status.as_ref()?.addresses.iter().flatten();
        let internal = addresses.filter(|address| address.type_ == "InternalIP");
        Some(internal.filter_map(|address| address.address.parse().ok()).collect::<BTreeSet<_>>())
            .filter(|addresses| !addresses.is_empty())
    }
}
