//! Finds the owner of each address: a pod, or the built-in DNS or Ingress, which count as pods.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, LazyLock};

use client::{Key, Object as _};
use linux::netlink::IpNet;

use super::Config;
use super::objects::{Labels, Namespace, NetworkPolicy, Node, Pod};
use crate::Protocol;

const SYSTEM_NAMESPACE: &str = "kube-system";
pub const DNS_PORT: u16 = 53;

static DNS_LABELS: LazyLock<Labels> = LazyLock::new(|| [("k8s-app".into(), "kube-dns".into())].into());
static INGRESS_LABELS: LazyLock<Labels> =
    LazyLock::new(|| [("app.kubernetes.io/name".into(), "corten-ingress".into())].into());

/// Everything that a plan depends on.
#[derive(Clone, Debug, Default)]
pub struct Snapshot {
    pub policies: Vec<Arc<NetworkPolicy>>,
    pub pods: Vec<Arc<Pod>>,
    pub namespaces: Vec<Arc<Namespace>>,
    pub nodes: Vec<Arc<Node>>,
    pub claims: BTreeMap<IpAddr, Claim>,
}

/// The pod whose sandbox the kubelet last saw with an address. It overrides the pods' statuses, which lag.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Claim {
    pub pod: Key,
    pub uid: Option<String>,
}

/// What a policy can select. A dual-stack pod is two of them.
#[derive(Clone, Debug)]
pub struct Endpoint<'a> {
    pub address: IpAddr,
    pub namespace: &'a str,
    pub labels: Option<&'a Labels>,
    pub named_ports: Vec<(&'a str, Protocol, u16)>,
    /// Whether it is on this node.
    pub is_local: bool,
}

pub struct Endpoints<'a> {
    /// By namespace. No two have the same address.
    pub pods: BTreeMap<&'a str, Vec<Endpoint<'a>>>,
    /// One for each control-plane node and IP family.
    pub ingresses: Vec<Endpoint<'a>>,
    /// This node's.
    pub dns: Option<Endpoint<'a>>,
    /// This node's addresses on the bridge.
    pub gateways: Vec<IpAddr>,
    pub namespace_labels: BTreeMap<&'a str, Option<&'a Labels>>,
}

impl<'a> Endpoints<'a> {
    pub fn of(config: &Config, snapshot: &'a Snapshot) -> Endpoints<'a> {
        let mut pods: BTreeMap<&str, Vec<Endpoint<'_>>> = BTreeMap::new();
        for (address, (pod, is_local)) in owners(config, snapshot) {
            let named_ports = pod.ports().filter_map(|port| {
                let protocol = Protocol::parse(port.protocol.as_deref())?;
                Some((port.name.as_deref()?, protocol, u16::try_from(port.container_port).ok()?))
            });
            let (namespace, labels) = (pod.namespace(), pod.metadata.labels.as_ref());
            let endpoint =
                Endpoint { address, namespace, labels, named_ports: named_ports.collect(), is_local };
            pods.entry(namespace).or_default().push(endpoint);
        }
        let built_in = |node: &Node, address, labels: &'a Labels, named_ports| {
            let is_local = node.name() == config.node_name;
            Endpoint { address, namespace: SYSTEM_NAMESPACE, labels: Some(labels), named_ports, is_local }
        };
        let nodes = || snapshot.nodes.iter().map(Arc::as_ref);
        let servers = nodes().filter(|node| node.metadata.labels.as_ref().is_some_and(super::serves_ingress));
        let own = nodes().find(|node| node.name() == config.node_name);
        // The names are those of CoreDNS's container ports.
        let dns_ports = vec![("dns", Protocol::Udp, DNS_PORT), ("dns-tcp", Protocol::Tcp, DNS_PORT)];
        Endpoints {
            pods,
            ingresses: servers
                .flat_map(|node| gateways(node).map(move |address| (node, address)))
                .map(|(node, address)| built_in(node, address, &INGRESS_LABELS, Vec::new()))
                .collect(),
            dns: own.and_then(|node| Some(built_in(node, gateways(node).next()?, &DNS_LABELS, dns_ports))),
            gateways: own.into_iter().flat_map(gateways).collect(),
            namespace_labels: snapshot
                .namespaces
                .iter()
                .map(|it| (it.name(), it.metadata.labels.as_ref()))
                .collect(),
        }
    }

    pub fn all_pods(&self) -> impl Iterator<Item = &Endpoint<'a>> {
        self.pods.values().flatten()
    }

    pub fn local_pods(&self) -> impl Iterator<Item = &Endpoint<'a>> {
        self.all_pods().filter(|pod| pod.is_local)
    }
}

/// That of the primary family first.
fn gateways(node: &Node) -> impl Iterator<Item = IpAddr> {
    // The list begins with `podCIDR`.
    let cidrs = node.spec.pod_cidr.iter().chain(node.spec.pod_cidrs.iter().flatten().skip(1));
    cidrs.filter_map(|cidr| crate::cni::gateway(&cidr.parse::<IpNet>().ok()?))
}

/// The pod at each address, and whether it is on this node.
fn owners<'a>(config: &Config, snapshot: &'a Snapshot) -> BTreeMap<IpAddr, (&'a Pod, bool)> {
    let mut claims: BTreeMap<(&str, &str), Vec<(IpAddr, &Claim)>> = BTreeMap::new();
    for (address, claim) in &snapshot.claims {
        claims.entry((&*claim.pod.namespace, &*claim.pod.name)).or_default().push((*address, claim));
    }
    // Of two pods whose statuses have the same address, the one that is more likely to have it now.
    let rank = |(pod, is_local): (&'a Pod, bool)| {
        let created = pod.metadata.creation_timestamp.as_ref().map(|time| time.0);
        (is_local, pod.metadata.deletion_timestamp.is_none(), created)
    };
    let mut owners = BTreeMap::new();
    for pod in snapshot.pods.iter().map(Arc::as_ref).filter(|pod| pod.is_on_pod_network()) {
        let is_local = pod.spec.node_name.as_ref() == Some(&config.node_name);
        let mut own = claims.remove(&(pod.namespace(), pod.name())).unwrap_or_default();
        own.retain(|(_, claim)| claim.uid == pod.metadata.uid || (is_local && pod.is_mirror()));
        owners.extend(own.iter().map(|(address, _)| (*address, (pod, true))));
        for address in pod.addresses().filter(|_| own.is_empty()) {
            if !snapshot.claims.contains_key(&address)
                && owners.get(&address).is_none_or(|other| rank(*other) < rank((pod, is_local)))
            {
                owners.insert(address, (pod, is_local));
            }
        }
    }
    owners
}
