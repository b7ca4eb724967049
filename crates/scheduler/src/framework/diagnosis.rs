//! Why a pod fits no node, summarized over all nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ordered::CollectOrdered;

use super::verdicts::{Rejections, Verdict, Verdicts};
use super::{Code, Rejection};
use crate::node::NodeId;
use crate::walk::Walk;

/// Why a pod fits no node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Diagnosis {
    /// How many nodes there are.
    pub nodes: usize,
    /// Set if PreFilter rejected the pod, which then applies to all nodes.
    pub pre_filter: Option<Rejection>,
    /// It begins with those of `cached`, in their order.
    rejections: Rejections,
    /// The results for the pod's template. They are shared, so that a diagnosis takes no time per node.
    cached: Option<Arc<Verdicts>>,
    /// The nodes whose cached rejection does not apply to this pod.
    replaced: BTreeSet<NodeId>,
    /// The other nodes, each with an index into `rejections`.
    refused: Vec<(NodeId, usize)>,
    /// The message from PostFilter.
    pub post_filter: String,
    /// PreFilter plugins that narrowed the candidates to nodes that then rejected the pod.
    pub narrowed: BTreeSet<&'static str>,
}

impl Diagnosis {
    pub fn new(nodes: usize) -> Diagnosis {
        Diagnosis { nodes, ..Diagnosis::default() }
    }

    /// The cached rejections, and those of `self`, which must be of other nodes.
    pub(crate) fn with_cached(self, cached: Arc<Verdicts>) -> Diagnosis {
        let mut all = Diagnosis { rejections: cached.rejections.clone(), ..Diagnosis::new(self.nodes) };
        self.refused.iter().for_each(|(node, at)| all.add(*node, &self.rejections.0[*at].0));
        Diagnosis { cached: Some(cached), ..all }
    }

    /// Records a node's rejection, which replaces a cached one.
    pub fn add(&mut self, node: NodeId, rejection: &Rejection) {
        if let Some(at) = self.cached_rejection(node) {
            self.rejections.0[at].1 -= 1;
            self.replaced.insert(node);
        }
        let at = self.add_unnamed(1, rejection);
        self.refused.push((node, at));
    }

    /// Counts nodes for the message only. Returns the index of the rejection.
    pub(crate) fn add_unnamed(&mut self, nodes: usize, rejection: &Rejection) -> usize {
        let at = self.rejections.index_of(rejection);
        self.rejections.0[at].1 += nodes;
        at
    }

    fn cached_rejection(&self, node: NodeId) -> Option<usize> {
        match self.cached.as_ref()?.get(node) {
            Verdict::Refused(at) if !self.replaced.contains(&node) => Some(at),
            _ => None,
        }
    }

    /// Why this node rejected the pod, if it did.
    pub(crate) fn rejection_of(&self, node: NodeId) -> Option<&Rejection> {
        let own = || self.refused.iter().find(|(known, _)| *known == node).map(|(_, at)| *at);
        self.cached_rejection(node).or_else(own).map(|at| &self.rejections.0[at].0)
    }

    /// The nodes that rejected the pod, each with its rejection.
    pub fn nodes_refused(&self) -> impl Iterator<Item = (NodeId, &Rejection)> {
        self.nodes_refused_from(0)
    }

    /// [`Diagnosis::nodes_refused`], beginning at another node for each `start`.
    pub(crate) fn nodes_refused_from(&self, start: usize) -> impl Iterator<Item = (NodeId, &Rejection)> {
        let cached = self.cached.as_ref().map_or(0, |cached| cached.len());
        let entry = move |position: usize| match position.checked_sub(cached) {
            Some(own) => Some(self.refused[own]),
            None => {
                let (node, _) = self.cached.as_ref()?.at(position);
                Some((node, self.cached_rejection(node)?))
            }
        };
        let positions = Walk::new(cached + self.refused.len(), start).all().inspect(|_| crate::work::visit());
        positions.filter_map(entry).map(|(node, at)| (node, &self.rejections.0[at].0))
    }

    /// The rejections, each with its number of nodes.
    pub(crate) fn counts(&self) -> impl Iterator<Item = (&Rejection, usize)> {
        self.rejections.0.iter().filter(|(_, nodes)| *nodes > 0).map(|(rejection, nodes)| (rejection, *nodes))
    }

    /// The number of nodes that have no rejection.
    pub(crate) fn unexplained(&self) -> usize {
        self.nodes.saturating_sub(self.counts().map(|(_, nodes)| nodes).sum())
    }

    /// Whether there was no node to evaluate.
    pub fn is_empty(&self) -> bool {
        self.nodes == 0
    }

    /// The plugins that rejected the pod. A retry is useful only after an event for one of them.
    pub fn plugins(&self) -> BTreeSet<&'static str> {
        self.of(|code| code != Code::Pending).chain(self.narrowed.iter().copied()).collect_set()
    }

    /// The plugins that are waiting for an operation that they started.
    pub fn pending(&self) -> BTreeSet<&'static str> {
        self.of(|code| code == Code::Pending).collect_set()
    }

    fn of(&self, which: impl Fn(Code) -> bool) -> impl Iterator<Item = &'static str> {
        let all = self.counts().map(|(rejection, _)| rejection).chain(&self.pre_filter);
        all.filter(move |rejection| which(rejection.code)).map(|rejection| rejection.plugin)
    }
}

/// Upstream's `FitError`: tools and people read this in events.
impl std::fmt::Display for Diagnosis {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        if self.nodes == 0 {
            return f.write_str("no nodes available to schedule pods");
        }
        write!(f, "0/{} nodes are available:", self.nodes)?;
        if let Some(rejection) = &self.pre_filter {
            write!(f, " {}.", rejection.message())?;
        } else {
            let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
            for (rejection, nodes) in self.counts() {
                rejection.reasons().iter().for_each(|reason| *counts.entry(reason).or_default() += nodes);
            }
            let absent = self.unexplained();
            let plugins = Vec::from_iter(self.narrowed.iter().copied()).join(" ");
            let narrowed = format!("node(s) didn't satisfy plugin(s) [{plugins}]");
            if absent > 0 && !self.narrowed.is_empty() {
                *counts.entry(&narrowed).or_default() += absent;
            }
            let mut reasons: Vec<String> =
                counts.iter().map(|(reason, count)| format!("{count} {reason}")).collect();
            reasons.sort();
            if !reasons.is_empty() {
                write!(f, " {}.", reasons.join(", "))?;
            }
        }
        if self.post_filter.is_empty() { Ok(()) } else { write!(f, " {}", self.post_filter) }
    }
}
