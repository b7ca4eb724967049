//! The sets of NUMA nodes that could provide a resource, and the choice among them for several resources. Pure.

use ordered::{CollectOrdered, StableSort};

use super::machine::NumaMachine;
use super::settings::{Policy, TopologySettings};

/// How many hints of a resource are combined if none is preferred by all. Eight nodes have no more.
const MAX_COMBINED: usize = 255;

/// A set of NUMA nodes, with a bit for each ID.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Nodes(u64);

impl Nodes {
    /// An ID that has no bit, such as a device's -1, is left out.
    pub fn of(ids: impl IntoIterator<Item = i64>) -> Nodes {
        Nodes(ids.into_iter().filter(|id| (0..64).contains(id)).fold(0, |bits, id| bits | 1 << id))
    }

    pub fn ids(self) -> impl Iterator<Item = i64> + Clone {
        (0..64).filter(move |id| self.0 >> id & 1 == 1)
    }

    pub fn count(self) -> u32 {
        self.0.count_ones()
    }

    pub fn overlaps(self, other: Nodes) -> bool {
        self.0 & other.0 != 0
    }

    pub fn contains(self, other: Nodes) -> bool {
        self.0 & other.0 == other.0
    }

    /// All but the empty one: the smaller ones first, and among them those with lower IDs.
    fn subsets(self) -> Vec<Nodes> {
        let bits = std::iter::successors(Some(self.0), |bits| Some(bits.checked_sub(1)? & self.0));
        let mut all = Vec::from_iter(bits.filter(|bits| *bits != 0).map(Nodes));
        all.stable_sort_by_key(|nodes| (nodes.count(), *nodes));
        all
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Hint {
    pub nodes: Nodes,
    /// Whether not even an idle machine could provide the request with fewer nodes.
    pub is_preferred: bool,
}

/// The sets that `have_room` now, the best first. `are_large_enough` says whether a set would if it were idle.
pub fn generate(
    all: Nodes,
    are_large_enough: impl Fn(Nodes) -> bool,
    have_room: impl Fn(Nodes) -> bool,
) -> Vec<Hint> {
    let subsets = all.subsets();
    let fewest = subsets.iter().copied().find(|nodes| are_large_enough(*nodes)).unwrap_or(all).count();
    let hint = |nodes: Nodes| Hint { nodes, is_preferred: nodes.count() == fewest };
    subsets.into_iter().filter(|nodes| have_room(*nodes)).map(hint).collect()
}

/// A resource that is counted, such as CPUs or devices. Each unit is given as the nodes that it is on.
pub struct Units {
    pub all: Vec<Nodes>,
    pub free: Vec<Nodes>,
    /// Those of the pod's init containers. They are taken first, so a hint must include them.
    pub reusable: Vec<Nodes>,
}

impl Units {
    pub fn hints(&self, all: Nodes, count: usize) -> Vec<Hint> {
        let on = |units: &[Nodes], nodes: Nodes| units.iter().filter(|unit| unit.overlaps(nodes)).count();
        let reusable = on(&self.reusable, all);
        let have_room =
            |nodes| on(&self.reusable, nodes) == reusable && reusable + on(&self.free, nodes) >= count;
        generate(all, |nodes| on(&self.all, nodes) >= count, have_room)
    }
}

/// The nodes for all resources together, as upstream's `HintMerger` chooses them. `None` if the policy refuses.
pub fn merge(
    settings: &TopologySettings,
    machine: &NumaMachine,
    mut resources: Vec<Vec<Hint>>,
) -> Option<Nodes> {
    if resources.is_empty() {
        return Some(machine.all());
    }
    let is_single = settings.policy == Policy::SingleNumaNode;
    let distance = |nodes| if settings.prefers_closest && !is_single { machine.distance(nodes) } else { 0 };
    let preferred = resources.iter().map(|hints| {
        let allowed =
            hints.iter().filter(|hint| hint.is_preferred && (!is_single || hint.nodes.count() == 1));
        ordered::btree_set(allowed.map(|hint| hint.nodes))
    });
    let by_all = preferred.reduce(|a, b| &a & &b).into_iter().flatten();
    let best = by_all.min_by_key(|nodes| (nodes.count(), distance(*nodes), *nodes));
    if best.is_some() || settings.policy != Policy::BestEffort {
        return best;
    }
    // Otherwise the nodes that one hint of each resource has in common, and as many as the largest request needs.
    resources.retain(|hints| !hints.is_empty());
    let needed = resources.iter().map(|hints| hints[0].nodes.count()).max().unwrap_or_default();
    let common = resources.iter().fold(ordered::btree_set([machine.all()]), |common, hints| {
        let with =
            |nodes: Nodes| hints.iter().take(MAX_COMBINED).map(move |hint| Nodes(nodes.0 & hint.nodes.0));
        common.into_iter().flat_map(with).filter(|nodes| nodes.count() > 0).collect_set()
    });
    let rank = |it: &Nodes| (it.count() > needed, it.count().abs_diff(needed), distance(*it), *it);
    Some(common.into_iter().min_by_key(rank).unwrap_or(machine.all()))
}
