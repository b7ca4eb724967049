//! The scheduler's compact representation of nodes.

use std::collections::BTreeMap;
use std::sync::Arc;

use api::core::v1::{NodeCondition, Taint};
use api::meta::v1::ObjectMeta;
use api::resource::Quantity as Text;
use apimachinery::quantity::Quantity;
use kinds::pod::resources;
use ordered::CollectOrdered;
use serde::Deserialize;

use crate::pod::{HostPort, PodInfo, Uid};
use crate::resources::Resources;

/// A node's index in the [`crate::cluster::Cluster`]. Indexes are small, and are reused after a node is
/// deleted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeId(pub u32);

impl NodeId {
    /// For vectors that have an entry for each node.
    pub fn index(self) -> usize {
        self.0 as usize
    }
}

/// The fields of a Node that scheduling needs, deserialized from its JSON.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(from = "Wire")]
pub struct Node {
    /// Name, uid, labels, annotations and resourceVersion.
    pub meta: ObjectMeta,
    pub unschedulable: bool,
    pub taints: Vec<Taint>,
    pub allocatable: Resources,
    pub allowed_pods: i64,
    /// Image reference → size in bytes.
    pub images: BTreeMap<Box<str>, i64>,
    /// `status.declaredFeatures`.
    pub declared_features: Vec<String>,
    /// Condition type → status.
    pub conditions: BTreeMap<String, String>,
}

impl Node {
    pub fn name(&self) -> &str {
        self.meta.name.as_deref().unwrap_or_default()
    }

    pub fn labels(&self) -> Option<&BTreeMap<String, String>> {
        self.meta.labels.as_ref()
    }

    pub fn label(&self, key: &str) -> Option<&str> {
        self.labels()?.get(key).map(String::as_str)
    }

    /// Whether both nodes are equal in everything that affects filtering and scoring.
    pub(crate) fn schedules_like(&self, other: &Node) -> bool {
        let parts = |node: &Node| (node.unschedulable, node.allowed_pods);
        parts(self) == parts(other)
            && self.labels() == other.labels()
            && self.taints == other.taints
            && self.allocatable == other.allocatable
            && self.images == other.images
            && self.declared_features == other.declared_features
    }
}

impl api::Read for Node {
    fn read_exactly(json: &str) -> serde_json::Result<Node> {
        serde_json::from_str(json)
    }
}

impl client::Object for Node {
    fn namespace(&self) -> &str {
        self.meta.namespace.as_deref().unwrap_or_default()
    }

    fn name(&self) -> &str {
        self.meta.name.as_deref().unwrap_or_default()
    }

    fn resource_version(&self) -> &str {
        self.meta.resource_version.as_deref().unwrap_or_default()
    }

    fn is_same(&self, other: &Self) -> bool {
        self.meta.uid == other.meta.uid
    }
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Wire {
    metadata: ObjectMeta,
    spec: Spec,
    status: Status,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Spec {
    unschedulable: Option<bool>,
    taints: Option<Vec<Taint>>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Status {
    allocatable: Option<BTreeMap<String, Text>>,
    images: Option<Vec<Image>>,
    declared_features: Option<Vec<String>>,
    conditions: Option<Vec<NodeCondition>>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Image {
    names: Option<Vec<Box<str>>>,
    size_bytes: Option<i64>,
}

impl From<Wire> for Node {
    fn from(Wire { metadata, spec, status }: Wire) -> Node {
        let amounts = status.allocatable.as_ref().map(resources::parsed).unwrap_or_default();
        let images = status.images.into_iter().flatten();
        let conditions = status.conditions.into_iter().flatten();
        Node {
            meta: ObjectMeta { managed_fields: None, owner_references: None, ..metadata },
            unschedulable: spec.unschedulable.unwrap_or(false),
            taints: spec.taints.unwrap_or_default(),
            allocatable: Resources::new(&amounts),
            allowed_pods: amounts.get("pods").map_or(0, Quantity::value),
            images: images
                .flat_map(|image| {
                    let size = image.size_bytes.unwrap_or(0);
                    image.names.into_iter().flatten().map(move |name| (name, size))
                })
                .collect_map(),
            declared_features: status.declared_features.unwrap_or_default(),
            conditions: conditions.map(|condition| (condition.type_, condition.status)).collect_map(),
        }
    }
}

/// A node with its pods. It is cheap enough to clone for simulating other pods on it.
#[derive(Clone, Debug)]
pub struct NodeInfo {
    pub id: NodeId,
    pub name: Arc<str>,
    /// An empty placeholder while the node is known only from its pods. See [`NodeInfo::exists`].
    pub node: Arc<Node>,
    /// The sum of its pods' requests, and the same with defaults for scoring.
    pub requested: Resources,
    pub ranked: Resources,
    pub pods: Vec<Arc<PodInfo>>,
    pub used_ports: Vec<HostPort>,
    pub(crate) exists: bool,
}

impl NodeInfo {
    pub(crate) fn new(id: NodeId, name: Arc<str>) -> NodeInfo {
        NodeInfo {
            id,
            name,
            node: Arc::default(),
            requested: Resources::default(),
            ranked: Resources::default(),
            pods: Vec::new(),
            used_ports: Vec::new(),
            exists: false,
        }
    }

    /// False if pods refer to this node but the Node object is not (or no longer) known.
    pub fn exists(&self) -> bool {
        self.exists
    }

    pub fn add_pod(&mut self, pod: Arc<PodInfo>) {
        self.requested.add(pod.requests());
        self.ranked.add(pod.ranked());
        self.used_ports.extend(pod.template.host_ports.iter().cloned());
        self.pods.push(pod);
    }

    pub fn remove_pod(&mut self, uid: Uid) -> Option<Arc<PodInfo>> {
        let at = self.pods.iter().position(|pod| pod.uid == uid)?;
        let pod = self.pods.swap_remove(at);
        if self.requested.is_saturated() || self.ranked.is_saturated() {
            // A saturated sum cannot be subtracted from, so recompute it.
            (self.requested, self.ranked) = (Resources::default(), Resources::default());
            for other in &self.pods {
                self.requested.add(other.requests());
                self.ranked.add(other.ranked());
            }
        } else {
            self.requested.subtract(pod.requests());
            self.ranked.subtract(pod.ranked());
        }
        for port in &pod.template.host_ports {
            if let Some(at) = self.used_ports.iter().position(|used| used == port) {
                self.used_ports.swap_remove(at);
            }
        }
        Some(pod)
    }
}
