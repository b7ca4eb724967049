//! Topology domains: maps node labels and their values to small integers.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::hash::{BuildHasherDefault, DefaultHasher};
use std::sync::Arc;

use crate::node::{Node, NodeId};

/// An interned topology key, such as `topology.kubernetes.io/zone`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TopologyKey(u32);

/// An interned value of a topology key. Numbers start at 0 for each key, so they index a vector of
/// [`Topology::domains`] entries. A number is stable while a node has the value, and is reused afterwards,
/// because host names keep changing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Domain(pub u32);

impl Domain {
    pub fn index(self) -> usize {
        self.0 as usize
    }
}

/// Some nodes, as a snapshot that copies none of them. A node may occur twice.
#[derive(Clone, Debug, Default)]
pub struct NodeLists {
    /// Each list with the number of nodes up to its end.
    lists: Vec<(usize, Arc<Vec<NodeId>>)>,
}

impl NodeLists {
    pub(crate) fn len(&self) -> usize {
        self.lists.last().map_or(0, |(end, _)| *end)
    }

    pub(crate) fn get(&self, position: usize) -> Option<NodeId> {
        let (end, list) = self.lists.get(self.lists.partition_point(|(end, _)| *end <= position))?;
        Some(list[position + list.len() - end])
    }

    pub(crate) fn into_lists(self) -> impl Iterator<Item = Arc<Vec<NodeId>>> {
        self.lists.into_iter().map(|(_, list)| list)
    }
}

impl FromIterator<Arc<Vec<NodeId>>> for NodeLists {
    fn from_iter<I: IntoIterator<Item = Arc<Vec<NodeId>>>>(lists: I) -> NodeLists {
        let mut all = NodeLists::default();
        lists.into_iter().for_each(|list| all.lists.push((all.len() + list.len(), list)));
        all
    }
}

/// Up to this many keys are kept, whether they are used or not.
const MIN_RETAINED_KEYS: usize = 1024;

/// The domains of all nodes, for the requested keys.
#[derive(Debug, Default)]
pub struct Topology {
    keys: Vec<Key>,
    by_label: BTreeMap<Box<str>, TopologyKey>,
    /// Entries of `keys` that are not in use.
    free: Vec<TopologyKey>,
    /// The number of keys after the last clean-up.
    kept: usize,
}

#[derive(Debug, Default)]
struct Key {
    domains: HashMap<Box<str>, Domain, BuildHasherDefault<DefaultHasher>>,
    /// For each domain its value and its nodes.
    values: Vec<(Box<str>, Arc<Vec<NodeId>>)>,
    /// The domains without nodes.
    free: Vec<Domain>,
    /// Each node's domain, and its position among the nodes of that.
    of_node: Vec<Option<(Domain, u32)>>,
}

impl Key {
    fn set(&mut self, id: NodeId, value: Option<&str>) {
        let before = self.of_node.get(id.index()).copied().flatten();
        if before.map(|(domain, _)| &*self.values[domain.index()].0) == value {
            return;
        }
        if self.of_node.len() <= id.index() {
            self.of_node.resize(id.index() + 1, None);
        }
        let after = value.map(|value| self.enter(id, value));
        if let Some((domain, position)) = before {
            self.leave(domain, position);
        }
        self.of_node[id.index()] = after;
    }

    fn enter(&mut self, id: NodeId, value: &str) -> (Domain, u32) {
        if let Some(&domain) = self.domains.get(value) {
            let nodes = Arc::make_mut(&mut self.values[domain.index()].1);
            nodes.push(id);
            return (domain, nodes.len() as u32 - 1);
        }
        let entry = (value.into(), Arc::new(vec![id]));
        let domain = self.free.pop().unwrap_or(Domain(self.values.len() as u32));
        match self.values.get_mut(domain.index()) {
            Some(free) => *free = entry,
            None => self.values.push(entry),
        }
        self.domains.insert(value.into(), domain);
        (domain, 0)
    }

    fn leave(&mut self, domain: Domain, position: u32) {
        let (value, nodes) = &mut self.values[domain.index()];
        let nodes = Arc::make_mut(nodes);
        nodes.swap_remove(position as usize);
        if let Some(moved) = nodes.get(position as usize) {
            self.of_node[moved.index()] = Some((domain, position));
        }
        if nodes.is_empty() {
            self.domains.remove(&std::mem::take(value));
            self.free.push(domain);
        }
    }
}

impl Topology {
    /// The key that is already known for a label.
    pub fn find(&self, label: &str) -> Option<TopologyKey> {
        self.by_label.get(label).copied()
    }

    pub(crate) fn add<'a>(
        &mut self,
        label: &str,
        nodes: impl Iterator<Item = (NodeId, &'a Node)>,
    ) -> TopologyKey {
        let key = self.free.pop().unwrap_or_else(|| {
            self.keys.push(Key::default());
            TopologyKey(u32::try_from(self.keys.len() - 1).unwrap_or(u32::MAX))
        });
        nodes.for_each(|(id, node)| self.keys[key.0 as usize].set(id, node.label(label)));
        self.by_label.insert(label.into(), key);
        key
    }

    /// Whether it is time to drop unused keys. Any pod can introduce new ones.
    pub(crate) fn is_crowded(&self) -> bool {
        self.by_label.len() > MIN_RETAINED_KEYS.max(2 * self.kept)
    }

    /// Drops all other keys. Their numbers are reused.
    pub(crate) fn keep(&mut self, used: &BTreeSet<TopologyKey>) {
        self.by_label.retain(|_, key| {
            let is_used = used.contains(&*key);
            if !is_used {
                self.keys[key.0 as usize] = Key::default();
                self.free.push(*key);
            }
            is_used
        });
        self.kept = self.by_label.len();
    }

    pub(crate) fn set_node(&mut self, id: NodeId, node: Option<&Node>) {
        for (label, key) in &self.by_label {
            self.keys[key.0 as usize].set(id, node.and_then(|node| node.label(label)));
        }
    }

    /// The domain that a node is in; `None` when it does not have the label.
    pub fn domain(&self, key: TopologyKey, node: NodeId) -> Option<Domain> {
        self.keys[key.0 as usize].of_node.get(node.index())?.map(|(domain, _)| domain)
    }

    /// The nodes with this value of the key, if there are any.
    pub(crate) fn nodes_with(&self, key: TopologyKey, value: &str) -> Option<Arc<Vec<NodeId>>> {
        let key = &self.keys[key.0 as usize];
        key.domains.get(value).map(|domain| key.values[domain.index()].1.clone())
    }

    /// How many numbers there are for the domains of the key, in use or not.
    pub fn domains(&self, key: TopologyKey) -> usize {
        self.keys[key.0 as usize].values.len()
    }
}
