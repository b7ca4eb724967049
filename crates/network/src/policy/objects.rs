//! The API objects that policies depend on, with only the fields that are used.

use std::collections::BTreeMap;
use std::net::IpAddr;

use api::core::v1::{ContainerPort, PodIP};
use api::meta::v1::ObjectMeta;
use api::networking::v1::NetworkPolicySpec;
use serde::Deserialize;

pub type Labels = BTreeMap<String, String>;

const MIRROR: &str = "kubernetes.io/config.mirror";

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct NetworkPolicy {
    pub metadata: ObjectMeta,
    pub spec: NetworkPolicySpec,
}
api::stands_for!(NetworkPolicy, api::networking::v1::NetworkPolicy);

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct Namespace {
    pub metadata: ObjectMeta,
}
api::stands_for!(Namespace, api::core::v1::Namespace);

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct Node {
    pub metadata: ObjectMeta,
    pub spec: NodeSpec,
}
api::stands_for!(Node, api::core::v1::Node);

#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
pub struct NodeSpec {
    #[serde(rename = "podCIDR")]
    pub pod_cidr: Option<String>,
    #[serde(rename = "podCIDRs")]
    pub pod_cidrs: Option<Vec<String>>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct Pod {
    pub metadata: ObjectMeta,
    pub spec: PodSpec,
    pub status: PodStatus,
}
api::stands_for!(Pod, api::core::v1::Pod);

#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PodSpec {
    pub node_name: Option<String>,
    pub host_network: Option<bool>,
    pub containers: Option<Vec<Container>>,
    pub init_containers: Option<Vec<Container>>,
}

#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Container {
    pub ports: Option<Vec<ContainerPort>>,
    pub restart_policy: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
pub struct PodStatus {
    pub phase: Option<String>,
    #[serde(rename = "podIP")]
    pub pod_ip: Option<String>,
    #[serde(rename = "podIPs")]
    pub pod_ips: Option<Vec<PodIP>>,
}

impl Node {
    pub fn serves_ingress(&self) -> bool {
        self.metadata.labels.as_ref().is_some_and(super::serves_ingress)
    }
}

impl Pod {
    pub fn is_on_node(&self, name: &str) -> bool {
        self.spec.node_name.as_deref() == Some(name)
    }

    /// Whether it can have an address of its own. A pod that has finished keeps its address in its status,
    /// although another pod may have it by now.
    pub fn is_on_pod_network(&self) -> bool {
        self.spec.host_network != Some(true)
            && !matches!(self.status.phase.as_deref(), Some("Succeeded" | "Failed"))
    }

    pub fn addresses(&self) -> impl Iterator<Item = IpAddr> {
        // The list begins with `podIP`.
        let further = self.status.pod_ips.iter().flatten().skip(1).map(|it| &it.ip);
        self.status.pod_ip.iter().chain(further).filter_map(|ip| ip.parse().ok())
    }

    /// Whether it stands for a static pod, which has another UID.
    pub fn is_mirror(&self) -> bool {
        self.metadata.annotations.as_ref().is_some_and(|all| all.contains_key(MIRROR))
    }

    /// The ports of its containers and sidecars.
    pub fn ports(&self) -> impl Iterator<Item = &ContainerPort> {
        let init = self.spec.init_containers.iter().flatten();
        let sidecars = init.filter(|container| container.restart_policy.as_deref() == Some("Always"));
        self.spec.containers.iter().flatten().chain(sidecars).flat_map(|it| it.ports.iter().flatten())
    }
}

/// Drops the metadata that no rule depends on, before an object is cached.
pub fn trim(metadata: &mut ObjectMeta) {
    let old = std::mem::take(metadata);
    let mirror = old.annotations.and_then(|mut all| all.remove_entry(MIRROR));
    *metadata = ObjectMeta {
        namespace: old.namespace,
        name: old.name,
        uid: old.uid,
        resource_version: old.resource_version,
        labels: old.labels,
        annotations: mirror.map(|entry| ordered::btree_map([entry])),
        creation_timestamp: old.creation_timestamp,
        deletion_timestamp: old.deletion_timestamp,
        ..ObjectMeta::default()
    };
}
