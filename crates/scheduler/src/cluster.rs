//! The scheduler's cache of the cluster: nodes with their pods, including assumed pods whose binding the API
//! server has not confirmed yet.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, HashMap};
use std::hash::{BuildHasherDefault, DefaultHasher};
use std::sync::Arc;

use crate::census::{Census, CountHandle, CountQuery};
use crate::node::{Node, NodeId, NodeInfo};
use crate::nominator::Nominator;
use crate::plugins::node_affinity::possible_nodes;
use crate::pod::{PodInfo, Uid, Volume};
use crate::pod_groups::PodGroups;
use crate::topology::{Topology, TopologyKey};

type Map<K, V> = HashMap<K, V, BuildHasherDefault<DefaultHasher>>;

/// The cached nodes and their pods. It is synchronous, and the scheduler keeps it under a lock.
///
/// State that plugins aggregate over many nodes is a field here. It is updated in the private functions
/// `pod_added`, `pod_removed` and `node_changed`, which see every change exactly once.
#[derive(Debug, Default)]
pub struct Cluster {
    nodes: Vec<NodeInfo>,
    by_name: BTreeMap<Arc<str>, NodeId>,
    /// Entries of `nodes` that are not in use.
    free: Vec<NodeId>,
    /// How many nodes exist.
    count: usize,
    placed: Map<Uid, Placement>,
    topology: Topology,
    census: Census,
    nominated: Nominator,
    pub(crate) pod_groups: PodGroups,
    /// The number of references to each claim from placed pods, by namespace and name.
    claims: Map<(Box<str>, Box<str>), usize>,
    /// By reference.
    images: Map<Box<str>, Image>,
    /// The number of placed pods for each priority.
    priorities: BTreeMap<i32, usize>,
    changes: Changes,
}

/// An image that nodes have.
#[derive(Clone, Copy, Debug)]
pub struct Image {
    /// In bytes, as reported by the first node that had the image.
    pub size: i64,
    pub nodes: usize,
}

#[derive(Clone, Copy, Debug)]
struct Placement {
    node: NodeId,
    /// The scheduler has assumed this placement, and the API server has not confirmed it.
    assumed: bool,
}

fn existing<'a>(nodes: impl Iterator<Item = &'a NodeInfo>) -> impl Iterator<Item = &'a NodeInfo> {
    nodes.inspect(|_| crate::work::visit()).filter(|node| node.exists)
}

impl Cluster {
    /// The nodes that exist.
    pub fn nodes(&self) -> impl Iterator<Item = &NodeInfo> {
        existing(self.nodes.iter())
    }

    /// How many nodes exist.
    pub fn len(&self) -> usize {
        self.count
    }

    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// All [`NodeId`]s are smaller than this.
    pub fn slots(&self) -> usize {
        self.nodes.len()
    }

    pub fn node(&self, id: NodeId) -> &NodeInfo {
        crate::work::visit();
        &self.nodes[id.index()]
    }

    pub fn find(&self, name: &str) -> Option<&NodeInfo> {
        self.by_name.get(name).map(|id| self.node(*id)).filter(|node| node.exists)
    }

    pub fn topology(&self) -> &Topology {
        &self.topology
    }

    /// Drops unused topology keys, if there are many. Call it before a pod's cycle, when plugins hold no
    /// other keys.
    pub(crate) fn forget_unused_keys(&mut self) {
        if self.topology.is_crowded() {
            self.topology.keep(&self.census.used_keys());
        }
    }

    /// The topology key for a node label. It is maintained while a count uses it.
    pub fn topology_key(&mut self, label: &str) -> TopologyKey {
        match self.topology.find(label) {
            Some(key) => key,
            None => {
                let nodes = existing(self.nodes.iter());
                self.topology.add(label, nodes.map(|node| (node.id, &*node.node)))
            }
        }
    }

    /// The pods that are nominated for nodes.
    pub fn nominated(&self) -> &Nominator {
        &self.nominated
    }

    pub fn nominated_mut(&mut self) -> &mut Nominator {
        &mut self.nominated
    }

    /// The pod counts per topology domain.
    pub fn census(&self) -> &Census {
        &self.census
    }

    /// Registers a query, whose count is kept up to date from now on.
    pub fn count(&mut self, question: CountQuery) -> CountHandle {
        if let Some(known) = self.census.find(&question) {
            return known;
        }
        let lists = question.nodes.chooser().and_then(|template| possible_nodes(template, self));
        let Cluster { nodes, census, topology, .. } = self;
        match lists {
            Some(lists) => {
                let ids = (0..lists.len()).filter_map(|position| lists.get(position));
                census.register(question, existing(ids.map(|id| &nodes[id.index()])), nodes.len(), topology)
            }
            None => census.register(question, existing(nodes.iter()), nodes.len(), topology),
        }
    }

    /// The lowest priority of any placed pod.
    pub fn lowest_priority(&self) -> Option<i32> {
        self.priorities.keys().next().copied()
    }

    /// Sets the labels of a namespace. `None` removes it.
    pub fn set_namespace(&mut self, name: &str, labels: Option<BTreeMap<String, String>>) {
        self.census.set_namespace(name, labels);
    }

    /// The number of references to this claim from placed pods.
    pub fn users_of_claim(&self, namespace: &str, name: &str) -> usize {
        if self.claims.is_empty() {
            return 0;
        }
        self.claims.get(&(namespace.into(), name.into())).copied().unwrap_or(0)
    }

    fn count_claims(&mut self, pod: &PodInfo, add: bool) {
        for volume in &pod.template.volumes {
            let Volume::Claim { name, .. } = volume else { continue };
            let key = (pod.namespace().into(), name.clone());
            let count = self.claims.entry(key.clone()).or_default();
            *count = if add { *count + 1 } else { count.saturating_sub(1) };
            if *count == 0 {
                self.claims.remove(&key);
            }
        }
    }

    /// The size and spread of an image, if any node has it.
    pub fn image(&self, reference: &str) -> Option<Image> {
        self.images.get(reference).copied()
    }

    pub fn set_node(&mut self, node: Arc<Node>) -> NodeId {
        let id = self.slot(node.name());
        let info = &mut self.nodes[id.index()];
        let before = std::mem::replace(&mut info.node, node.clone());
        let existed = std::mem::replace(&mut info.exists, true);
        self.count += usize::from(!existed);
        if !existed || !before.schedules_like(&node) {
            self.node_changed(id, existed.then_some(&before), Some(&node));
        }
        id
    }

    /// Removes a node. Pods that are still bound to it are kept until they are removed too.
    pub fn remove_node(&mut self, name: &str) {
        let Some(id) = self.by_name.get(name).copied().filter(|id| self.node(*id).exists) else { return };
        let info = &mut self.nodes[id.index()];
        let before = std::mem::take(&mut info.node);
        info.exists = false;
        self.count -= 1;
        self.node_changed(id, Some(&before), None);
        self.release(id);
    }

    /// Counts a pod on its chosen node before it is bound.
    pub fn assume(&mut self, pod: Arc<PodInfo>, node: NodeId) {
        self.remove_pod(pod.uid);
        self.put(pod, node, true);
    }

    /// Counts a pod on the named node, replacing any earlier or assumed placement.
    pub fn place(&mut self, pod: Arc<PodInfo>, node: &str, assumed: bool) {
        let mut id = self.slot(node);
        if let Some(placed) = self.placed.get_mut(&pod.uid) {
            let same = self.nodes[id.index()].pods.iter_mut().find(|known| known.uid == pod.uid);
            if let Some(known) = same.filter(|known| known.schedules_like(&pod)) {
                placed.assumed = assumed;
                // The start time matters, because preemption spares pods that have run longer.
                let started = known.started != pod.started;
                *known = pod;
                if started {
                    self.changes.add(id);
                }
                return;
            }
            self.remove_pod(pod.uid);
            // Removing the pod may have freed its node's slot.
            id = self.slot(node);
        }
        self.put(pod, id, assumed);
    }

    fn put(&mut self, pod: Arc<PodInfo>, node: NodeId, assumed: bool) {
        self.placed.insert(pod.uid, Placement { node, assumed });
        self.nodes[node.index()].add_pod(pod.clone());
        self.pod_added(node, &pod);
    }

    /// Removes a pod that was deleted, has terminated, or could not be bound.
    pub fn remove_pod(&mut self, uid: Uid) -> Option<Arc<PodInfo>> {
        let id = self.placed.remove(&uid)?.node;
        let pod = self.nodes[id.index()].remove_pod(uid)?;
        self.pod_removed(id, &pod);
        self.release(id);
        Some(pod)
    }

    fn pod_added(&mut self, id: NodeId, pod: &PodInfo) {
        self.census.pod_changed(id, pod, 1);
        self.count_claims(pod, true);
        self.pod_groups.set_placed(pod, true);
        *self.priorities.entry(pod.template.priority).or_default() += 1;
        self.changes.add(id);
    }

    fn pod_removed(&mut self, id: NodeId, pod: &PodInfo) {
        self.census.pod_changed(id, pod, -1);
        self.count_claims(pod, false);
        self.pod_groups.set_placed(pod, false);
        if let Entry::Occupied(mut pods) = self.priorities.entry(pod.template.priority) {
            *pods.get_mut() -= 1;
            if *pods.get() == 0 {
                pods.remove();
            }
        }
        self.changes.add(id);
    }

    /// `before` is absent for a new node, `after` for one that is gone.
    fn node_changed(&mut self, id: NodeId, before: Option<&Node>, after: Option<&Node>) {
        for image in before.into_iter().flat_map(|node| node.images.keys()) {
            if let Some(known) = self.images.get_mut(image) {
                known.nodes -= 1;
                if known.nodes == 0 {
                    self.images.remove(image);
                }
            }
        }
        for (image, size) in after.into_iter().flat_map(|node| &node.images) {
            self.images.entry(image.clone()).or_insert(Image { size: *size, nodes: 0 }).nodes += 1;
        }
        self.topology.set_node(id, after);
        self.census.node_changed(&self.nodes[id.index()], &self.topology);
        self.changes.add(id);
    }

    fn slot(&mut self, name: &str) -> NodeId {
        if let Some(id) = self.by_name.get(name) {
            return *id;
        }
        let name: Arc<str> = name.into();
        let id = self.free.pop().unwrap_or(NodeId(u32::try_from(self.nodes.len()).unwrap_or(u32::MAX)));
        let info = NodeInfo::new(id, name.clone());
        match self.nodes.get_mut(id.index()) {
            Some(free) => *free = info,
            None => self.nodes.push(info),
        }
        self.by_name.insert(name, id);
        id
    }

    fn release(&mut self, id: NodeId) {
        let info = &self.nodes[id.index()];
        if !info.exists && info.pods.is_empty() {
            self.by_name.remove(&info.name);
            self.free.push(id);
        }
    }

    /// The node that a pod counts on.
    pub fn node_of(&self, uid: Uid) -> Option<&NodeInfo> {
        self.placed.get(&uid).map(|placed| self.node(placed.node))
    }

    /// Whether the pod counts on a node without the API having confirmed it.
    pub fn is_assumed(&self, uid: Uid) -> bool {
        self.placed.get(&uid).is_some_and(|placed| placed.assumed)
    }

    /// The number of placed pods.
    pub fn pods(&self) -> usize {
        self.placed.len()
    }

    /// Invalidates all cached per-node results, after a change that may affect any node.
    pub fn forget(&mut self) {
        self.changes.forget();
    }

    pub(crate) fn changes(&self) -> &Changes {
        &self.changes
    }
}

/// A log of recently changed nodes. A cache of per-node results needs to re-evaluate only these.
#[derive(Debug, Default)]
pub(crate) struct Changes {
    nodes: std::collections::VecDeque<NodeId>,
    /// The number of entries dropped from the front.
    forgotten: u64,
}

/// The log's capacity. A cache that is further behind re-evaluates all nodes.
const CHANGE_LOG_SIZE: usize = 1 << 14;

impl Changes {
    fn add(&mut self, id: NodeId) {
        if self.nodes.len() == CHANGE_LOG_SIZE {
            self.nodes.pop_front();
            self.forgotten += 1;
        }
        self.nodes.push_back(id);
    }

    /// Clears the log as if it had overflowed.
    fn forget(&mut self) {
        self.forgotten = self.position() + 1;
        self.nodes.clear();
    }

    /// The total number of changes so far.
    pub(crate) fn position(&self) -> u64 {
        self.forgotten + self.nodes.len() as u64
    }

    /// The nodes that changed since `position`. `None` if the log no longer reaches back that far.
    pub(crate) fn since(&self, position: u64) -> Option<impl Iterator<Item = NodeId>> {
        let skip = usize::try_from(position.checked_sub(self.forgotten)?).ok()?;
        Some(self.nodes.range(skip.min(self.nodes.len())..).copied())
    }
}
