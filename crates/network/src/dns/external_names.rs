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
pub enum Source {
    /// The name has these addresses, of either family.
    Addresses(BTreeSet<IpAddr>),
    NoSuchName,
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
    /// `None` for a zone that has no other names than its hosts.
    zones: BTreeMap<String, Option<Arc<Resolvers>>>,
}

impl ExternalNames {
    pub fn new(nodes: Store<Node>, of_node: Resolvers, entropy: Arc<dyn Entropy>) -> ExternalNames {
        ExternalNames { nodes, of_node: Arc::new(of_node), custom: RwLock::default(), entropy }
    }

    pub fn set_custom(&self, config: CustomConfig) {
        let resolvers = |upstream| match upstream {
            Upstream::Node => Some(self.of_node.clone()),
            Upstream::None => None,
            Upstream::Servers(servers) => Some(Arc::new(Resolvers::new(servers, None, self.entropy.clone()))),
        };
        let zones = config.zones.into_iter().map(|(zone, upstream)| (zone, resolvers(upstream))).collect();
        *self.custom.write().unwrap_or_else(PoisonError::into_inner) =
            CustomZones { hosts: config.hosts, zones };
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
            (Some(addresses), Some(None)) => Source::Addresses(addresses),
            (None, Some(None)) => Source::NoSuchName,
            (_, Some(Some(resolvers))) => Source::Servers(resolvers.clone()),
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
