//! The scheduling framework (KEP-624): the extension points, and the types that plugins use there.
//!
//! Everything up to Permit is synchronous and sees the current state of the cluster. Binding is asynchronous.

mod diagnosis;
mod event;
mod handle;
mod profile;
mod rejection;
mod state;
mod timer;
mod verdicts;

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;

pub use diagnosis::Diagnosis;
pub use event::{Action, Change, ClusterEvent, Resource};
pub use handle::{Handle, WaitingPods};
pub(crate) use handle::{has_unknown_outcome, is_retryable};
pub use profile::{EnabledPlugin, Profile, Profiles};
pub use rejection::{Code, Rejection};
pub use state::CycleState;
pub(crate) use timer::{PluginTimer, status_of, success_or_skip};
pub(crate) use verdicts::{Verdict, Verdicts};

use crate::cluster::Cluster;
use crate::node::{NodeId, NodeInfo};
use crate::pod::PodInfo;
use crate::topology::NodeLists;

/// The highest score a plugin gives; the lowest is 0.
pub const MAX_NODE_SCORE: i64 = 100;

/// An extension point.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Point {
    PreEnqueue,
    QueueSort,
    PreFilter,
    Filter,
    PostFilter,
    PreScore,
    Score,
    Reserve,
    Permit,
    PreBind,
    Bind,
    PostBind,
}

impl Point {
    /// All extension points, in order.
    pub const ALL: [Point; 12] = [
        Point::PreEnqueue,
        Point::QueueSort,
        Point::PreFilter,
        Point::Filter,
        Point::PostFilter,
        Point::PreScore,
        Point::Score,
        Point::Reserve,
        Point::Permit,
        Point::PreBind,
        Point::Bind,
        Point::PostBind,
    ];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Point::PreEnqueue => "PreEnqueue",
            Point::QueueSort => "QueueSort",
            Point::PreFilter => "PreFilter",
            Point::Filter => "Filter",
            Point::PostFilter => "PostFilter",
            Point::PreScore => "PreScore",
            Point::Score => "Score",
            Point::Reserve => "Reserve",
            Point::Permit => "Permit",
            Point::PreBind => "PreBind",
            Point::Bind => "Bind",
            Point::PostBind => "PostBind",
        }
    }
}

/// What a plugin reads when it filters or scores a node. This determines how long its results can be cached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reach {
    /// Only the pod's [`crate::pod::Template`], and the node with its pods. Results are cached for all pods
    /// of the template until the node changes, so most are never recomputed.
    Node,
    /// Anything. The plugin runs again for every pod, unless it returns [`PreFilter::Skip`] and is not
    /// [`Plugin::interested`].
    Cluster,
}

/// The outcome of PreFilter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PreFilter {
    /// The plugin accepts every node, so its Filter is not called for this pod.
    Skip,
    /// Filter runs on all nodes.
    All,
    /// Only these nodes are candidates.
    Only(Vec<NodeId>),
}

/// How the scores of all nodes are normalized to 0..=[`MAX_NODE_SCORE`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Normalization {
    /// The scores are already in range.
    None,
    /// Scores are scaled relative to the highest. With `reverse`, the lowest is best (upstream's
    /// `helper.DefaultNormalizeScore`).
    Highest { reverse: bool },
    /// [`Plugin::normalize`] does it.
    Own,
}

/// The outcome of Permit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Permit {
    Allow,
    /// Wait until [`WaitingPods`] allows or rejects the pod, with this timeout.
    Wait(Duration),
}

/// A step of binding.
pub type Step = BoxFuture<'static, Result<(), Rejection>>;

/// The API calls that undo a reservation when a pod is not bound.
pub type Undo = BoxFuture<'static, ()>;

/// The input of PostFilter: a pod that fits no node.
pub struct UnschedulablePod<'a> {
    pub state: &'a CycleState,
    pub pod: &'a Arc<PodInfo>,
    pub cluster: &'a Cluster,
    /// Which nodes rejected it, and why.
    pub diagnosis: &'a Diagnosis,
    /// For simulating changes to nodes with [`Profile::filter`].
    pub profile: &'a Profile,
}

/// The result of PostFilter.
#[derive(Default)]
pub struct PostFilter {
    /// The node that is nominated for the pod. An empty name clears an earlier nomination.
    pub nominated: Option<Box<str>>,
    /// Appended to the pod's scheduling message.
    pub message: String,
    /// The remaining API calls, which run in the background. If they return false, the pod is tried again
    /// without waiting for an event.
    pub work: Option<BoxFuture<'static, bool>>,
    /// A deferred result that replaces this one, if extenders must be called first. Only for pods that
    /// extenders handle.
    pub later: Option<BoxFuture<'static, PostFilter>>,
    /// An error occurred, so no further plugin runs.
    pub last: bool,
}

impl PostFilter {
    /// Whether a node was nominated.
    pub(crate) fn has_nominated(&self) -> bool {
        self.nominated.as_ref().is_some_and(|node| !node.is_empty())
    }

    /// Merges the next plugin's result: its nomination wins, and the work of both runs. Earlier plugins'
    /// messages are kept only if no plugin could help.
    pub(crate) fn then(self, next: PostFilter) -> PostFilter {
        let alone = self.message.is_empty() || next.has_nominated() || next.last;
        let message = match (alone, next.message.is_empty()) {
            (true, _) => next.message,
            (false, true) => self.message,
            (false, false) => format!("{}, {}", self.message, next.message),
        };
        let work: Option<BoxFuture<'static, bool>> = match (self.work, next.work) {
            (Some(one), Some(other)) => Some(Box::pin(async move {
                let (one, other) = futures::future::join(one, other).await;
                one && other
            })),
            (one, other) => one.or(other),
        };
        PostFilter { nominated: next.nominated, message, work, later: next.later, last: next.last }
    }
}

/// A plugin of the scheduling framework. It is called at the extension points that it names, and every method
/// defaults to doing nothing.
///
/// All pods that are being scheduled share the same plugin instances. State for one pod's cycle goes into its
/// [`CycleState`], and state for all pods into a field of [`Cluster`].
pub trait Plugin: Send + Sync {
    fn name(&self) -> &'static str;

    /// The extension points that it implements.
    fn points(&self) -> &'static [Point];

    fn reach(&self) -> Reach {
        Reach::Cluster
    }

    /// The events that can make a pod schedulable after this plugin has rejected it.
    fn events(&self) -> Vec<ClusterEvent> {
        vec![ClusterEvent::ANY]
    }

    /// Whether one of [`Plugin::events`] really may help this pod (upstream's queueing hint).
    fn hint(&self, _pod: &PodInfo, _change: &Change) -> bool {
        true
    }

    /// Whether Filter and [`Plugin::hint`] give the same results for all pods with one template and group,
    /// except a hint about the pod itself. One pod can then stand for all that wait.
    fn judges_by_workload(&self) -> bool {
        self.reach() == Reach::Node
    }

    /// The name of a node, if Filter rejects the pod on all others whatever changes.
    fn only_node<'a>(&self, _pod: &'a PodInfo) -> Option<&'a str> {
        None
    }

    /// For a [`Reach::Node`] plugin: some nodes that include all which Filter accepts now. Other nodes are
    /// evaluated only to explain a failure.
    fn possible_nodes(&self, _pod: &PodInfo, _cluster: &mut Cluster) -> Option<NodeLists> {
        None
    }

    /// Whether the pod may enter the queue of pods to be scheduled.
    fn pre_enqueue(&self, _pod: &PodInfo) -> Result<(), Rejection> {
        Ok(())
    }

    /// Pods with the smallest key come first. `queued` is when the pod entered the queue.
    fn sort_key(&self, _pod: &PodInfo, queued: Duration) -> (i64, Duration) {
        (0, queued)
    }

    /// Runs once per pod, before Filter. The plugin can register counts over many nodes with the cluster
    /// here.
    fn pre_filter(
        &self,
        _state: &mut CycleState,
        _pod: &PodInfo,
        _cluster: &mut Cluster,
    ) -> Result<PreFilter, Rejection> {
        Ok(PreFilter::All)
    }

    /// Updates the state as if `other` were on the node too (PreFilter's extension AddPod). `node` already
    /// includes it.
    fn add_pod(&self, _state: &mut CycleState, _pod: &PodInfo, _other: &PodInfo, _node: &NodeInfo) {}

    /// Updates the state as if `other` had left the node (PreFilter's extension RemovePod). `node` already
    /// excludes it.
    fn remove_pod(&self, _state: &mut CycleState, _pod: &PodInfo, _other: &PodInfo, _node: &NodeInfo) {}

    /// Whether the pod fits the node. `node` may be a modified copy of the cluster's node with that ID.
    fn filter(
        &self,
        _state: &CycleState,
        _pod: &PodInfo,
        _node: &NodeInfo,
        _cluster: &Cluster,
    ) -> Result<(), Rejection> {
        Ok(())
    }

    /// Tries to make a pod schedulable that fits no node. No further plugin runs after one has nominated a
    /// node.
    fn post_filter(&self, _unfit: &UnschedulablePod<'_>) -> PostFilter {
        PostFilter::default()
    }

    /// Whether a cluster-wide plugin will score nodes for this pod. If none will, the best node comes from
    /// the cache without visiting all nodes.
    fn interested(&self, _pod: &PodInfo, _cluster: &mut Cluster) -> bool {
        true
    }

    /// Runs once on the feasible nodes, before Score. Returns false to skip scoring.
    fn pre_score(
        &self,
        _state: &mut CycleState,
        _pod: &PodInfo,
        _nodes: &[NodeId],
        _cluster: &mut Cluster,
    ) -> bool {
        true
    }

    /// Scores the node for the pod.
    fn score(&self, _state: &CycleState, _pod: &PodInfo, _node: &NodeInfo, _cluster: &Cluster) -> i64 {
        0
    }

    /// For a [`Reach::Node`] plugin whose scores also depend on something beyond the node: whether that may
    /// have changed since PreScore. If so, the cached results for the pod's template are dropped.
    fn is_outdated(&self, _state: &CycleState, _pod: &PodInfo, _cluster: &Cluster) -> bool {
        false
    }

    fn normalization(&self) -> Normalization {
        Normalization::None
    }

    /// Normalizes `scores`, which correspond to `nodes`, to 0..=[`MAX_NODE_SCORE`]. Used with
    /// [`Normalization::Own`].
    fn normalize(&self, _state: &CycleState, _pod: &PodInfo, _nodes: &[NodeId], _scores: &mut [i64]) {}

    /// Reserves resources for the pod on its chosen node, so that other pods cannot take them.
    fn reserve(&self, _state: &mut CycleState, _pod: &PodInfo, _node: &NodeInfo) -> Result<(), Rejection> {
        Ok(())
    }

    /// Undoes Reserve when the pod is not bound after all. It is called for every plugin, even those that
    /// reserved nothing. If binding had begun, the returned future completes before the pod is retried.
    fn unreserve(&self, _state: &mut CycleState, _pod: &PodInfo, _node: &str) -> Option<Undo> {
        None
    }

    /// Whether the pod may be bound now.
    fn permit(&self, _state: &CycleState, _pod: &PodInfo, _node: &str) -> Result<Permit, Rejection> {
        Ok(Permit::Allow)
    }

    /// The work that must finish before the pod is bound, if any.
    fn pre_bind(&self, _state: &CycleState, _pod: &Arc<PodInfo>, _node: &str) -> Option<Step> {
        None
    }

    /// Binds the pod, or leaves it to the next plugin.
    fn bind(&self, _state: &CycleState, _pod: &Arc<PodInfo>, _node: &str) -> Option<Step> {
        None
    }

    fn post_bind(&self, _state: &CycleState, _pod: &PodInfo, _node: &str) {}
}

/// [`Normalization::Highest`] for one score.
pub(crate) fn scaled(score: i64, highest: i64, reverse: bool) -> i64 {
    match (highest, reverse) {
        (0, true) => MAX_NODE_SCORE,
        (0, false) => 0,
        (highest, true) => MAX_NODE_SCORE - score * MAX_NODE_SCORE / highest,
        (highest, false) => score * MAX_NODE_SCORE / highest,
    }
}
