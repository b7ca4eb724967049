//! Finds the owner of an address: a pod, or the built-in DNS or Ingress, which count as pods. Each lookup goes
//! through an index.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::{Arc, LazyLock};

use api::meta::v1::LabelSelector;
use api::networking::v1::NetworkPolicyPeer;
use apimachinery::labels::Selector;
use client::{ByLabels, Key, Object as _, Store, key_of};
use linux::netlink::IpNet;

use super::objects::{Labels, Namespace, NetworkPolicy, Node, Pod};
use crate::Protocol;

pub const SYSTEM_NAMESPACE: &str = "kube-system";
pub const DNS_PORT: u16 = 53;
/// The names are those of CoreDNS's container ports.
const DNS_PORTS: [(&str, Protocol, u16); 2] =
    [("dns", Protocol::Udp, DNS_PORT), ("dns-tcp", Protocol::Tcp, DNS_PORT)];

static DNS_LABELS: LazyLock<Labels> =
    LazyLock::new(|| ordered::btree_map([("k8s-app".into(), "kube-dns".into())]));
static INGRESS_LABELS: LazyLock<Labels> =
    LazyLock::new(|| ordered::btree_map([("app.kubernetes.io/name".into(), "corten-ingress".into())]));

/// The index of pods, and of the nodes that serve the Ingress.
const BY_ADDRESS: &str = "address";
const BY_PORT_NAME: &str = "port-name";
/// The indexes of this node's pods, and of the nodes that serve the Ingress. Their only value is empty.
const LOCAL: &str = "local";
const WITH_INGRESS: &str = "with-ingress";

/// Everything that the rules of a node depend on.
pub struct Cluster {
    pub node_name: String,
    pub policies: Store<NetworkPolicy>,
    pods: Store<Pod>,
    namespaces: Store<Namespace>,
    nodes: Store<Node>,
    pods_by_labels: ByLabels<Pod>,
    namespaces_by_labels: ByLabels<Namespace>,
    claims: BTreeMap<IpAddr, Claim>,
    claims_by_pod: BTreeMap<Key, Vec<Claim>>,
}

/// The pod whose sandbox the kubelet last saw with an address. It overrides the pods' statuses, which lag.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Claim {
    pub pod: Key,
    pub uid: Option<String>,
}

/// What a policy can select. A dual-stack pod is two of them.
#[derive(Clone, Debug)]
pub struct Endpoint {
    pub address: IpAddr,
    owner: Owner,
    /// `None` if it is not known yet.
    pub namespace_object: Option<Arc<Namespace>>,
    /// Whether it is on this node.
    pub is_local: bool,
}

#[derive(Clone, Debug)]
enum Owner {
    Pod(Arc<Pod>),
    Dns,
    Ingress,
}

impl Endpoint {
    pub fn namespace(&self) -> &str {
        if let Owner::Pod(pod) = &self.owner { pod.namespace() } else { SYSTEM_NAMESPACE }
    }

    pub fn labels(&self) -> Option<&Labels> {
        match &self.owner {
            Owner::Pod(pod) => pod.metadata.labels.as_ref(),
            Owner::Dns => Some(&DNS_LABELS),
            Owner::Ingress => Some(&INGRESS_LABELS),
        }
    }

    pub fn is_pod(&self) -> bool {
        matches!(self.owner, Owner::Pod(_))
    }

    pub fn named_ports(&self) -> Vec<(&str, Protocol, u16)> {
        let pod = match &self.owner {
            Owner::Pod(pod) => pod,
            Owner::Dns => return DNS_PORTS.into(),
            Owner::Ingress => return Vec::new(),
        };
        let named = pod.ports().filter_map(|port| {
            let protocol = Protocol::parse(port.protocol.as_deref())?;
            Some((port.name.as_deref()?, protocol, u16::try_from(port.container_port).ok()?))
        });
        named.collect()
    }
}

/// The endpoints of this node.
pub struct LocalEndpoints {
    /// No two have the same address.
    pub pods: Vec<Endpoint>,
    pub ingress: Option<Endpoint>,
    pub dns: Option<Endpoint>,
    /// This node's addresses on the bridge.
    pub gateways: Vec<IpAddr>,
}

impl Cluster {
    /// Adds its indexes to the stores.
    pub fn new(
        node_name: &str,
        policies: &Store<NetworkPolicy>,
        pods: &Store<Pod>,
        namespaces: &Store<Namespace>,
        nodes: &Store<Node>,
    ) -> Cluster {
        let own = node_name.to_owned();
        pods.add_index(LOCAL, move |pod| Vec::from_iter(pod.is_on_node(&own).then(String::new)));
        pods.add_index(BY_ADDRESS, |pod| pod.addresses().map(|address| address.to_string()).collect());
        pods.add_index(BY_PORT_NAME, |pod| pod.ports().filter_map(|port| port.name.clone()).collect());
        nodes.add_index(WITH_INGRESS, |node| Vec::from_iter(node.serves_ingress().then(String::new)));
        nodes.add_index(BY_ADDRESS, |node| {
            gateways(node).filter(|_| node.serves_ingress()).map(|address| address.to_string()).collect()
        });
        Cluster {
            node_name: node_name.to_owned(),
            policies: policies.clone(),
            pods: pods.clone(),
            namespaces: namespaces.clone(),
            nodes: nodes.clone(),
            pods_by_labels: ByLabels::new(pods, |pod| pod.metadata.labels.as_ref()),
            namespaces_by_labels: ByLabels::new(namespaces, |namespace| namespace.metadata.labels.as_ref()),
            claims: BTreeMap::new(),
            claims_by_pod: BTreeMap::new(),
        }
    }

    /// Returns whether they have changed.
    pub fn set_claims(&mut self, claims: BTreeMap<IpAddr, Claim>) -> bool {
        if claims == self.claims {
            return false;
        }
        self.claims_by_pod.clear();
        for claim in claims.values() {
            self.claims_by_pod.entry(claim.pod.clone()).or_default().push(claim.clone());
        }
        self.claims = claims;
        true
    }

    pub fn has_claim(&self, pod: &Key) -> bool {
        self.claims_by_pod.contains_key(pod)
    }

    /// The addresses whose owners this node's pods and claims decide.
    pub fn local_addresses(&self) -> BTreeSet<IpAddr> {
        let claimed = self.claims_by_pod.keys().filter_map(|key| self.pods.get_key(key));
        let pods = Vec::from_iter(claimed.chain(self.pods.by_index(LOCAL, "")));
        addresses_of(&pods).chain(self.claims.keys().copied()).collect()
    }

    pub fn local_endpoints(&self) -> LocalEndpoints {
        let pods = self.local_addresses().into_iter().filter_map(|address| self.pod_at(address));
        let node = self.nodes.get("", &self.node_name);
        let gateways = Vec::from_iter(node.iter().flat_map(|node| gateways(node)));
        let built_in = |owner| Some(self.endpoint(*gateways.first()?, owner, true));
        LocalEndpoints {
            pods: pods.filter(|pod| pod.is_local).collect(),
            ingress: node.filter(|node| node.serves_ingress()).and_then(|_| built_in(Owner::Ingress)),
            dns: built_in(Owner::Dns),
            gateways,
        }
    }

    /// The pod and the Ingress that have an address.
    pub fn endpoints_at(&self, address: IpAddr) -> Vec<Endpoint> {
        let node = self.nodes.by_index(BY_ADDRESS, &address.to_string()).pop();
        let ingress = node.map(|node| self.endpoint(address, Owner::Ingress, node.name() == self.node_name));
        self.pod_at(address).into_iter().chain(ingress).collect()
    }

    fn endpoint(&self, address: IpAddr, owner: Owner, is_local: bool) -> Endpoint {
        let endpoint = Endpoint { address, owner, namespace_object: None, is_local };
        Endpoint { namespace_object: self.namespaces.get("", endpoint.namespace()), ..endpoint }
    }

    fn pod_at(&self, address: IpAddr) -> Option<Endpoint> {
        let is_local = |pod: &Pod| pod.is_on_node(&self.node_name);
        let is_of =
            |claim: &Claim, pod: &Pod| claim.uid == pod.metadata.uid || (is_local(pod) && pod.is_mirror());
        if let Some(claim) = self.claims.get(&address) {
            let pod =
                self.pods.get_key(&claim.pod).filter(|pod| pod.is_on_pod_network() && is_of(claim, pod))?;
            return Some(self.endpoint(address, Owner::Pod(pod), true));
        }
        let mut pods = self.pods.by_index(BY_ADDRESS, &address.to_string());
        pods.retain(|pod| {
            let mut claims = self.claims_by_pod.get(&key_of(&**pod)).into_iter().flatten();
            pod.is_on_pod_network() && !claims.any(|claim| is_of(claim, pod))
        });
        // Of two pods whose statuses have the same address, the one that is more likely to have it now.
        let pod = pods.into_iter().rev().max_by_key(|pod| {
            let created = pod.metadata.creation_timestamp.as_ref().map(|time| time.0);
            (is_local(pod), pod.metadata.deletion_timestamp.is_none(), created)
        })?;
        Some(self.endpoint(address, Owner::Pod(pod.clone()), is_local(&pod)))
    }

    /// The addresses in the statuses of all pods.
    pub fn all_addresses(&self) -> BTreeSet<IpAddr> {
        addresses_of(&self.pods.list()).collect()
    }

    /// Likewise for a namespace, with the Ingress's.
    pub fn addresses_in(&self, namespace: &str) -> BTreeSet<IpAddr> {
        addresses_of(&self.pods.list_namespace(namespace)).chain(self.ingress_addresses(namespace)).collect()
    }

    /// Likewise for the pods that have a port of this name.
    pub fn addresses_with_port(&self, name: &str) -> BTreeSet<IpAddr> {
        addresses_of(&self.pods.by_index(BY_PORT_NAME, name)).collect()
    }

    /// Likewise for at least the endpoints that a peer of a policy in `namespace` selects.
    pub fn addresses_for_peer(&self, namespace: &str, peer: &NetworkPolicyPeer) -> BTreeSet<IpAddr> {
        let exact = |selector: Option<&LabelSelector>| {
            Selector::from_set(selector.and_then(|it| it.match_labels.as_ref()).unwrap_or(&Labels::new()))
        };
        let selected = peer.namespace_selector.as_ref().map(|selector| {
            let mut found = self.namespaces_by_labels.matching("", &exact(Some(selector)));
            found.retain(|it| super::rules::matches(selector, it.metadata.labels.as_ref()));
            found
        });
        let names =
            selected.iter().flatten().map(|it| it.name()).chain(selected.is_none().then_some(namespace));
        let (mut addresses, selector) = (BTreeSet::new(), exact(peer.pod_selector.as_ref()));
        for name in names {
            addresses.extend(addresses_of(&self.pods_by_labels.matching(name, &selector)));
            addresses.extend(self.ingress_addresses(name));
        }
        addresses
    }

    fn ingress_addresses(&self, namespace: &str) -> Vec<IpAddr> {
        let nodes = (namespace == SYSTEM_NAMESPACE).then(|| self.nodes.by_index(WITH_INGRESS, ""));
        nodes.iter().flatten().flat_map(|node| gateways(node)).collect()
    }
}

fn addresses_of(pods: &[Arc<Pod>]) -> impl Iterator<Item = IpAddr> {
    pods.iter().flat_map(|pod| pod.addresses())
}

/// That of the primary family first.
pub fn gateways(node: &Node) -> impl Iterator<Item = IpAddr> {
    // The list begins with `podCIDR`.
    let cidrs = node.spec.pod_cidr.iter().chain(node.spec.pod_cidrs.iter().flatten().skip(1));
    cidrs.filter_map(|cidr| crate::cni::gateway(&cidr.parse::<IpNet>().ok()?))
}
