//! The numbers behind one query.

use std::collections::BTreeMap;

use super::{CountQuery, Nodes};
use crate::node::{Node, NodeId};
use crate::sparse_vec::SparseVec;
use crate::topology::{Domain, Topology, TopologyKey};

fn plus(count: u32, more: i64) -> u32 {
    u32::try_from(i64::from(count) + more).unwrap_or(0)
}

/// The domain that each node counts in. All queries with the same key and nodes share one.
#[derive(Debug)]
pub(super) struct Layout {
    pub key: TopologyKey,
    pub nodes: Nodes,
    /// The number of queries that use it.
    pub users: usize,
    places: SparseVec<Option<Domain>>,
    nodes_in: SparseVec<u32>,
    /// The number of domains with nodes.
    domains: usize,
}

impl Layout {
    pub fn new(key: TopologyKey, nodes: Nodes, slots: usize, topology: &Topology) -> Layout {
        let (places, nodes_in) = (SparseVec::new(slots), SparseVec::new(topology.domains(key)));
        Layout { key, nodes, users: 0, places, nodes_in, domains: 0 }
    }

    pub fn place(&self, node: NodeId) -> Option<Domain> {
        self.places.get(node.index())
    }

    /// Returns the node's old and new domain, if they differ.
    pub fn set_node(
        &mut self,
        id: NodeId,
        node: Option<&Node>,
        topology: &Topology,
    ) -> Option<[Option<Domain>; 2]> {
        let counts = node.is_some_and(|node| self.nodes.include(id, node, topology));
        let (before, after) = (self.place(id), topology.domain(self.key, id).filter(|_| counts));
        if before == after {
            return None;
        }
        *self.places.entry(id.index()) = after;
        for (domain, more) in [(before, -1), (after, 1)] {
            let Some(domain) = domain else { continue };
            let nodes = self.nodes_in.entry(domain.index());
            self.domains -= usize::from(*nodes > 0);
            *nodes = plus(*nodes, more);
            self.domains += usize::from(*nodes > 0);
        }
        Some([before, after])
    }
}

/// The pods of one query. Its size depends on their number, and not on that of the nodes.
#[derive(Debug)]
pub(super) struct Tally {
    on_node: SparseVec<u32>,
    in_domain: SparseVec<u32>,
    /// A histogram: the number of domains for each pod count above 0.
    levels: BTreeMap<u32, u32>,
    /// Pods in all domains.
    total: u64,
}

impl Tally {
    pub fn new(slots: usize, domains: usize) -> Tally {
        Tally {
            on_node: SparseVec::new(slots),
            in_domain: SparseVec::new(domains),
            levels: BTreeMap::new(),
            total: 0,
        }
    }

    pub fn add_on_node(&mut self, node: NodeId, more: i64, layout: &Layout) {
        let pods = self.on_node.entry(node.index());
        *pods = plus(*pods, more);
        self.add_in_domain(layout.place(node), more);
    }

    pub fn add_in_domain(&mut self, domain: Option<Domain>, more: i64) {
        let Some(domain) = domain else { return };
        let pods = self.in_domain.entry(domain.index());
        let levels = [(*pods, -1), (plus(*pods, more), 1)];
        *pods = plus(*pods, more);
        self.total = self.total.saturating_add_signed(more);
        for (level, more) in levels.into_iter().filter(|(level, _)| *level > 0) {
            let domains = self.levels.entry(level).or_default();
            *domains = plus(*domains, more);
            if *domains == 0 {
                self.levels.remove(&level);
            }
        }
    }

    /// The number of stored entries.
    #[cfg(test)]
    pub fn len(&self) -> usize {
        self.on_node.values().len() + self.in_domain.values().len()
    }
}

/// The result of a query, kept up to date.
#[derive(Clone, Copy, Debug)]
pub struct Count<'a> {
    pub question: &'a CountQuery,
    pub(super) layout: &'a Layout,
    pub(super) tally: &'a Tally,
}

impl Count<'_> {
    /// The matching pods on a node, regardless of its domain.
    pub fn on(&self, node: NodeId) -> u32 {
        self.tally.on_node.get(node.index())
    }

    /// The domain that a node counts in, if it does.
    pub fn place(&self, node: NodeId) -> Option<Domain> {
        self.layout.place(node)
    }

    pub fn in_domain(&self, domain: Domain) -> u32 {
        self.tally.in_domain.get(domain.index())
    }

    /// Pods in all domains.
    pub fn total(&self) -> u64 {
        self.tally.total
    }

    /// How many domains have nodes that count.
    pub fn domains(&self) -> usize {
        self.layout.domains
    }

    /// The smallest pod count of any domain after applying these deltas. 0 if there is no domain.
    pub fn least(&self, changes: &[(Domain, i64)]) -> i64 {
        let count = |domain: Domain| i64::from(self.in_domain(domain));
        let mut changed: BTreeMap<Domain, i64> = BTreeMap::new();
        for (domain, more) in changes {
            *changed.entry(*domain).or_insert_with(|| count(*domain)) += more;
        }
        let levels = self.tally.levels.iter().map(|(level, domains)| (*level, *domains as usize));
        let empty = self.domains() - levels.clone().map(|(_, domains)| domains).sum::<usize>();
        let untouched = [(0, empty)].into_iter().chain(levels).find(|(level, domains)| {
            *domains > changed.keys().filter(|domain| self.in_domain(**domain) == *level).count()
        });
        let untouched = untouched.map(|(level, _)| i64::from(level));
        untouched.into_iter().chain(changed.into_values()).min().unwrap_or(0)
    }
}
