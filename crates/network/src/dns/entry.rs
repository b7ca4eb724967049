//! What the [`Feed`](super::Feed) tells the [`Server`](super::Server): plain data by key, trimmed to what DNS reads.
//!
//! Entries are stored for a start without the API server, so their keys and their JSON are a stored format.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use api::core::v1::{Node, Service};
use api::discovery::v1::EndpointSlice;
use ordered::CollectOrdered;
use serde::{Deserialize, Serialize};

use crate::service_of;

pub(super) const SETTINGS: &str = "settings";
pub(super) const RESOLVERS: &str = "resolvers";
pub(super) const CUSTOM: &str = "custom";
pub(super) const SYSTEM_CAS: &str = "ca-certificates";
/// Followed by `NAMESPACE/NAME`.
pub(super) const SERVICE: &str = "service/";
/// Followed by `NAMESPACE/SERVICE/NAME`.
pub(super) const SLICE: &str = "endpointslice/";
/// Followed by the name.
pub(super) const NODE: &str = "node/";

/// New values by key. `None` removes the key.
pub type Changes = Vec<(String, Option<Entry>)>;

#[derive(Clone, Debug, PartialEq)]
pub struct Batch {
    /// Whether it has every entry, so that all others are outdated.
    pub is_complete: bool,
    pub changes: Changes,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Entry {
    /// It comes with the cluster's names, never before them. A server without it reads no query.
    Settings(Settings),
    Resolvers(NodeResolvers),
    /// A server without it forwards no name, because a rule may keep the name from the node's resolvers.
    Custom(CustomFiles),
    /// In DER and base64. Only while a rule for DNS over TLS has no CAs of its own.
    SystemCas(Vec<String>),
    Service(ServiceEntry),
    Slice(SliceEntry),
    /// Its internal IPs.
    Node(BTreeSet<IpAddr>),
}

/// As in [`Config`](super::Config).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settings {
    pub domain: String,
    pub ttl: u32,
    /// CIDRs.
    pub clients: Vec<String>,
    /// CIDRs.
    pub reverse: Vec<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct NodeResolvers {
    pub servers: Vec<SocketAddr>,
    /// The path of the resolv.conf, if it names servers of which none can be used.
    pub unusable_file: Option<String>,
}

/// The ConfigMap `coredns-custom`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CustomFiles {
    /// Empty if it does not exist.
    pub files: BTreeMap<String, String>,
    /// The addresses that lead back to this server.
    pub own: Vec<IpAddr>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ServiceEntry {
    /// Empty for headless and ExternalName Services.
    pub cluster_ips: Vec<IpAddr>,
    pub external_name: Option<String>,
    pub ports: Vec<Port>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SliceEntry {
    pub ports: Vec<Port>,
    /// The ready addresses.
    pub hosts: Vec<Host>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Port {
    pub name: Option<String>,
    /// In lower case.
    pub protocol: String,
    pub number: u16,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Host {
    pub address: IpAddr,
    /// In lower case.
    pub hostname: Option<String>,
}

impl Host {
    /// Its host name, else its address with dashes.
    pub(super) fn label(&self) -> String {
        self.hostname.clone().unwrap_or_else(|| self.address.to_string().replace(['.', ':'], "-"))
    }
}

fn port(name: &Option<String>, protocol: &Option<String>, number: i32) -> Option<Port> {
    let protocol = protocol.as_deref().unwrap_or("TCP").to_lowercase();
    Some(Port { name: name.clone(), protocol, number: number.try_into().ok()? })
}

pub(super) fn of_service(service: &Service) -> Option<(String, Entry)> {
    let (metadata, spec) = (&service.metadata, service.spec.as_ref()?);
    let key = format!("{SERVICE}{}/{}", metadata.namespace.as_deref()?, metadata.name.as_deref()?);
    let is_alias = spec.type_.as_deref() == Some("ExternalName");
    let listed = spec.cluster_ips.iter().flatten().chain(&spec.cluster_ip).filter(|_| !is_alias);
    let entry = ServiceEntry {
        cluster_ips: Vec::from_iter(listed.filter_map(|ip| ip.parse().ok()).collect_set()),
        external_name: spec.external_name.clone().filter(|_| is_alias),
        ports: spec.ports.iter().flatten().filter_map(|it| port(&it.name, &it.protocol, it.port)).collect(),
    };
    Some((key, Entry::Service(entry)))
}

/// `None` for a slice that has no Service, or no ready address. An unset `ready` means ready. For Services with
/// `publishNotReadyAddresses`, the controller marks all endpoints ready.
pub(super) fn of_slice(slice: &EndpointSlice) -> Option<(String, Entry)> {
    let key = format!("{SLICE}{}/{}", service_of(slice)?, slice.metadata.name.as_deref()?);
    let mut hosts = Vec::new();
    for endpoint in slice.endpoints.iter().flatten() {
        if endpoint.conditions.as_ref().and_then(|conditions| conditions.ready).unwrap_or(true) {
            let hostname = endpoint.hostname.as_deref().filter(|name| !name.is_empty());
            let addresses = endpoint.addresses.iter().filter_map(|address| address.parse().ok());
            hosts
                .extend(addresses.map(|address| Host { address, hostname: hostname.map(str::to_lowercase) }));
        }
    }
    let ports =
        slice.ports.iter().flatten().filter_map(|it| port(&it.name, &it.protocol, it.port?)).collect();
    (!hosts.is_empty()).then_some((key, Entry::Slice(SliceEntry { ports, hosts })))
}

/// By the object's name only: a kubelet can write any host name into its Node's status.
pub(super) fn of_node(node: &Node) -> Option<(String, Entry)> {
    let key = format!("{NODE}{}", node.metadata.name.as_deref()?);
    let internal = node.status.as_ref()?.addresses.iter().flatten().filter(|it| it.type_ == "InternalIP");
    let addresses: BTreeSet<IpAddr> = internal.filter_map(|it| it.address.parse().ok()).collect_set();
    (!addresses.is_empty()).then_some((key, Entry::Node(addresses)))
}
