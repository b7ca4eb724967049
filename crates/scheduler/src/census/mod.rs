//! Incremental counts of matching pods per topology domain.
//!
//! A plugin registers a [`CountQuery`] once. Its count is then kept up to date, so that no scheduling decision
//! has to iterate over the placed pods. A new query costs by the pods that it matches, because queries and
//! pods find each other by their labels, and because queries over the same nodes share their domains.

mod count;
mod hosts;
mod label_index;
mod query;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::hash::{BuildHasherDefault, DefaultHasher};
use std::sync::Arc;

use ordered::CollectOrdered;
use slab::Slab;

pub use self::count::Count;
use self::count::{Layout, Tally};
pub use self::hosts::{Host, Hosts};
use self::label_index::{LabelIndex, Slot};
pub use self::query::{CountQuery, Namespaces, Nodes, Pods, Selection};
use crate::node::{NodeId, NodeInfo};
use crate::pod::{Group, PodInfo, Template};
use crate::topology::{Topology, TopologyKey};

type Map<K, V> = HashMap<K, V, BuildHasherDefault<DefaultHasher>>;

/// Up to this many layouts are kept without a query, because building one can visit all nodes.
const MAX_UNUSED_LAYOUTS: usize = 64;

/// A handle that keeps a count alive. The count is dropped some time after the last clone.
#[derive(Clone, Debug)]
pub struct CountHandle(Arc<usize>);

/// A registered query.
#[derive(Debug)]
struct Query {
    question: CountQuery,
    handle: CountHandle,
    layout: usize,
    tally: Tally,
    /// Where it is in [`Census::queries_by_label`].
    slots: Vec<Slot>,
}

/// A group of pods that no query can distinguish.
#[derive(Debug)]
struct Kind {
    template: Arc<Template>,
    group: Arc<Group>,
    terminating: bool,
    on: Map<NodeId, u32>,
    /// The queries that include these pods.
    counted: Vec<usize>,
}

/// The addresses of a pod's template and group, which are interned, and whether it is being deleted.
type KindKey = (usize, usize, bool);

fn kind_key(pod: &PodInfo) -> KindKey {
    (Arc::as_ptr(&pod.template).addr(), Arc::as_ptr(&pod.group).addr(), pod.is_terminating())
}

impl Kind {
    fn slots(&self) -> Vec<Slot> {
        Slot::of_pod(&self.template, &self.group)
    }

    fn is_covered(&self, query: &Query, namespaces: &Namespaces) -> bool {
        query.question.covers(&self.template, &self.group, self.terminating, namespaces)
    }

    /// Adds its pods to a query's count (1), or takes them out (-1).
    fn tally(&self, query: &mut Query, sign: i64, layouts: &Slab<Layout>) {
        for (node, pods) in &self.on {
            crate::work::visit();
            query.tally.add_on_node(*node, sign * i64::from(*pods), &layouts[query.layout]);
        }
    }
}

/// All placed pods in groups, and all registered counts.
#[derive(Debug, Default)]
pub struct Census {
    kinds: Slab<Kind>,
    kind_ids: Map<KindKey, usize>,
    kinds_by_label: LabelIndex,
    queries: Slab<Query>,
    query_ids: Map<CountQuery, usize>,
    queries_by_label: LabelIndex,
    /// The number of queries after the last sweep. The next sweep runs at twice as many.
    kept: usize,
    layouts: Slab<Layout>,
    layout_ids: Map<(TopologyKey, Nodes), usize>,
    hosts: Hosts,
    namespaces: Arc<Namespaces>,
    version: u64,
}

impl Census {
    /// Increases whenever [`Census::hosts`] or the labels of a namespace change.
    pub fn version(&self) -> u64 {
        self.version
    }

    pub fn hosts(&self) -> &Hosts {
        &self.hosts
    }

    pub fn namespaces(&self) -> &Arc<Namespaces> {
        &self.namespaces
    }

    pub fn of(&self, counted: &CountHandle) -> Count<'_> {
        // The handle keeps its query alive, and the query its layout.
        let query = &self.queries[*counted.0];
        Count { question: &query.question, layout: &self.layouts[query.layout], tally: &query.tally }
    }

    /// The handle of a query that is already registered.
    pub(crate) fn find(&self, question: &CountQuery) -> Option<CountHandle> {
        self.query_ids.get(question).map(|id| self.queries[*id].handle.clone())
    }

    /// Registers a new query. `candidates` must include all nodes that count. They are read only if no earlier
    /// query had the same key and nodes.
    pub(crate) fn register<'a>(
        &mut self,
        question: CountQuery,
        candidates: impl Iterator<Item = &'a NodeInfo>,
        slots: usize,
        topology: &Topology,
    ) -> CountHandle {
        if self.queries.len() >= 2 * self.kept {
            self.sweep(MAX_UNUSED_LAYOUTS);
        }
        let layout = *self.layout_ids.entry((question.key, question.nodes.clone())).or_insert_with(|| {
            let mut layout = Layout::new(question.key, question.nodes.clone(), slots, topology);
            candidates.for_each(|info| _ = layout.set_node(info.id, Some(&info.node), topology));
            self.layouts.insert(layout)
        });
        self.layouts[layout].users += 1;
        let id = self.queries.vacant_key();
        let handle = CountHandle(Arc::new(id));
        let mut query = Query {
            tally: Tally::new(slots, topology.domains(question.key)),
            slots: self.queries_by_label.slots_for(&question.pods),
            question,
            handle: handle.clone(),
            layout,
        };
        for kind in self.kinds_near(&query.question) {
            let kind = &mut self.kinds[kind];
            if kind.is_covered(&query, &self.namespaces) {
                kind.tally(&mut query, 1, &self.layouts);
                kind.counted.push(id);
            }
        }
        self.queries_by_label.insert(&query.slots, id);
        self.query_ids.insert(query.question.clone(), id);
        self.queries.insert(query);
        handle
    }

    /// All kinds that the query covers, and possibly some others.
    fn kinds_near(&self, question: &CountQuery) -> BTreeSet<usize> {
        self.kinds_by_label.pods(&self.kinds_by_label.slots_for(&question.pods))
    }

    /// Drops the queries that have no handle any more, and the unused layouts if there are more than this.
    fn sweep(&mut self, max_unused_layouts: usize) {
        let unused = self.queries.iter().filter(|(_, query)| Arc::strong_count(&query.handle.0) == 1);
        for id in unused.map(|(id, _)| id).collect::<Vec<_>>() {
            let query = self.queries.remove(id);
            for kind in self.kinds_near(&query.question) {
                self.kinds[kind].counted.retain(|counted| *counted != id);
            }
            self.query_ids.remove(&query.question);
            self.queries_by_label.remove(&query.slots, id);
            self.layouts[query.layout].users -= 1;
        }
        self.kept = self.queries.len();
        if self.layouts.iter().filter(|(_, layout)| layout.users == 0).count() > max_unused_layouts {
            self.layouts.retain(|_, layout| layout.users > 0);
            self.layout_ids.retain(|_, id| self.layouts.contains(*id));
        }
    }

    /// The topology keys that a count still uses.
    pub(crate) fn used_keys(&mut self) -> BTreeSet<TopologyKey> {
        self.sweep(0);
        let keys = self.layouts.iter().flat_map(|(_, layout)| layout.nodes.keys.iter().chain([&layout.key]));
        keys.copied().collect_set()
    }

    /// Records that a pod was added to a node (1) or removed (-1).
    pub(crate) fn pod_changed(&mut self, node: NodeId, pod: &PodInfo, more: i64) {
        let id = self.kind_ids.get(&kind_key(pod)).copied().unwrap_or_else(|| self.add_kind(pod));
        let kind = &mut self.kinds[id];
        for query in &kind.counted {
            let query = &mut self.queries[*query];
            query.tally.add_on_node(node, more, &self.layouts[query.layout]);
        }
        let on = kind.on.entry(node).or_default();
        *on = u32::try_from(i64::from(*on) + more).unwrap_or(0);
        if *on == 0 {
            kind.on.remove(&node);
        }
        if kind.on.is_empty() {
            let kind = self.kinds.remove(id);
            self.kind_ids.remove(&kind_key(pod));
            self.kinds_by_label.remove(&kind.slots(), id);
            self.version += u64::from(self.hosts.remove(&kind.template, pod.namespace()));
        }
    }

    fn add_kind(&mut self, pod: &PodInfo) -> usize {
        let (template, group, terminating) = (pod.template.clone(), pod.group.clone(), pod.is_terminating());
        let kind = Kind { template, group, terminating, on: Map::default(), counted: Vec::new() };
        let slots = kind.slots();
        let id = self.kinds.insert(kind);
        self.kind_ids.insert(kind_key(pod), id);
        self.kinds_by_label.insert(&slots, id);
        self.version += u64::from(self.hosts.add(&pod.template, pod.namespace()));
        self.match_queries(id, &slots);
        id
    }

    /// Finds the queries that cover a kind, and moves its pods from the previous ones to them.
    fn match_queries(&mut self, id: usize, slots: &[Slot]) {
        let kind = &mut self.kinds[id];
        for query in std::mem::take(&mut kind.counted) {
            kind.tally(&mut self.queries[query], -1, &self.layouts);
        }
        for query in self.queries_by_label.selectors(slots) {
            if kind.is_covered(&self.queries[query], &self.namespaces) {
                kind.tally(&mut self.queries[query], 1, &self.layouts);
                kind.counted.push(query);
            }
        }
    }

    /// `topology` must already reflect the change.
    pub(crate) fn node_changed(&mut self, info: &NodeInfo, topology: &Topology) {
        let node = info.exists().then_some(&*info.node);
        for (id, layout) in &mut self.layouts {
            let Some([before, after]) = layout.set_node(info.id, node, topology) else { continue };
            let kinds = info.pods.iter().filter_map(|pod| self.kind_ids.get(&kind_key(pod)));
            for query in kinds.flat_map(|kind| &self.kinds[*kind].counted) {
                let query = &mut self.queries[*query];
                if query.layout == id {
                    query.tally.add_in_domain(before, -1);
                    query.tally.add_in_domain(after, 1);
                }
            }
        }
    }

    /// Sets the labels of a namespace, or removes it.
    pub(crate) fn set_namespace(&mut self, name: &str, labels: Option<BTreeMap<String, String>>) {
        if self.namespaces.get(name) == labels.as_ref() {
            return;
        }
        let all = Arc::make_mut(&mut self.namespaces);
        match labels {
            Some(labels) => all.insert(name.to_owned(), labels),
            None => all.remove(name),
        };
        self.version += 1;
        // Queries can select namespaces by label.
        for id in self.kinds_by_label.pods(&[Slot::of_namespace(name)]) {
            self.match_queries(id, &self.kinds[id].slots());
        }
    }
}
