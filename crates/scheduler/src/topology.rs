//! Topology domains: maps node labels and their values to small integers.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::hash::{BuildHasherDefault, DefaultHasher};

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
    /// For each domain its value, and how many nodes are in it.
    values: Vec<(Box<str>, usize)>,
    /// The domains without nodes.
    free: Vec<Domain>,
    of_node: Vec<Option<Domain>>,
}

impl Key {
    fn set(&mut self, id: NodeId, value: Option<&str>) {
        let domain = value.map(|value| self.enter(value));
        if self.of_node.len() <= id.index() {
            if domain.is_none() {
                return;
            }
            self.of_node.resize(id.index() + 1, None);
        }
        if let Some(before) = std::mem::replace(&mut self.of_node[id.index()], domain) {
            self.leave(before);
        }
    }

    fn enter(&mut self, value: &str) -> Domain {
        if let Some(&domain) = self.domains.get(value) {
            self.values[domain.index()].1 += 1;
            return domain;
        }
        let domain = self.free.pop().unwrap_or_else(|| {
            self.values.push(("".into(), 0));
            Domain(u32::try_from(self.values.len() - 1).unwrap_or(u32::MAX))
        });
        self.values[domain.index()] = (value.into(), 1);
        self.domains.insert(value.into(), domain);
        domain
    }

    fn leave(&mut self, domain: Domain) {
        let (value, nodes) = &mut self.values[domain.index()];
        *nodes -= 1;
        if *nodes == 0 {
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
        *self.keys[key.0 as usize].of_node.get(node.index())?
    }

    /// How many numbers there are for the domains of the key, in use or not.
    pub fn domains(&self, key: TopologyKey) -> usize {
        self.keys[key.0 as usize].values.len()
    }
}
