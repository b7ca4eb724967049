//! The framework: the points at which plugins take part (KEP-624), and what they are given there.
//!
//! Everything up to Permit is synchronous and sees the cluster as it is at that moment; binding is asynchronous.

mod event;
mod handle;
mod profile;
mod rejection;
mod state;

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;

pub use event::{Action, Change, ClusterEvent, Resource};
pub use handle::{Handle, WaitingPods};
pub(crate) use handle::{is_open, may_pass};
pub use profile::{Enabled, Profile, Profiles};
pub use rejection::{Code, Diagnosis, Rejection};
pub use state::CycleState;

use crate::cluster::Cluster;
use crate::node::{NodeId, NodeInfo};
use crate::pod::PodInfo;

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
    /// In order.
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
}

/// What a plugin looks at when it judges a node for a pod: this decides how long its answers hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reach {
    /// Of the pod only its [`crate::pod::Template`], of the cluster only the node with its pods. Answers are kept for
    /// all pods of the template until the node changes, so that most are never asked for again.
    Node,
    /// Anything. Such a plugin is asked for every pod anew, unless it answers [`PreFilter::Skip`] and is not
    /// [`Plugin::interested`].
    Cluster,
}

/// The outcome of PreFilter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PreFilter {
    /// The plugin has nothing against any node; its Filter is not called for this pod.
    Skip,
    /// Any node may do.
    All,
    /// Only these come into question.
    Only(Vec<NodeId>),
}

/// How the scores of all nodes are brought to 0..=[`MAX_NODE_SCORE`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Normalization {
    /// They are already.
    None,
    /// The highest becomes the best, the others in proportion; reversed, the lowest is best (upstream's
    /// `helper.DefaultNormalizeScore`).
    Highest { reverse: bool },
    /// [`Plugin::normalize`] does it.
    Own,
}

/// The outcome of Permit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Permit {
    Allow,
    /// Until [`WaitingPods`] is told, at most for so long.
    Wait(Duration),
}

/// A step of binding.
pub type Step = BoxFuture<'static, Result<(), Rejection>>;

/// What remains to be done with the API when a pod does not go to its node.
pub type Undo = BoxFuture<'static, ()>;

/// What PostFilter finds: a pod that no node takes.
pub struct Unfit<'a> {
    pub state: &'a CycleState,
    pub pod: &'a Arc<PodInfo>,
    pub cluster: &'a Cluster,
    /// Which node refused it, and why.
    pub diagnosis: &'a Diagnosis,
    /// To try nodes out: [`Profile::filter`].
    pub profile: &'a Profile,
}

/// What PostFilter did about it.
#[derive(Default)]
pub struct PostFilter {
    /// The node that is being made free for the pod; an empty name takes an earlier nomination back.
    pub nominated: Option<Box<str>>,
    /// Goes to the end of the pod's message.
    pub message: String,
    /// What remains to be done with the API; it runs by itself. When it answers false, the pod is tried again at once.
    pub work: Option<BoxFuture<'static, bool>>,
    /// The answer, when others must be asked for it first: it then counts instead of this one. Only for pods that
    /// extenders have a say in.
    pub later: Option<BoxFuture<'static, PostFilter>>,
    /// Something went wrong: no other plugin is asked.
    pub last: bool,
}

impl PostFilter {
    /// Whether a node is being made free.
    pub(crate) fn has_nominated(&self) -> bool {
        self.nominated.as_ref().is_some_and(|node| !node.is_empty())
    }

    /// With what the next one did: its nomination counts, and the work of both. Why others could not help is said only
    /// when nobody could.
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

/// A plugin of the scheduling framework. It is called at the points that it names, and every method has the answer of
/// a plugin that does not care.
///
/// Plugins are shared by the pods that are in work at the same time; what one pod's cycle needs later goes into its
/// [`CycleState`], what all need into a field of [`Cluster`].
pub trait Plugin: Send + Sync {
    fn name(&self) -> &'static str;

    /// The extension points at which it takes part.
    fn points(&self) -> &'static [Point];

    fn reach(&self) -> Reach {
        Reach::Cluster
    }

    /// The events that can make a pod schedulable which this plugin has refused.
    fn events(&self) -> Vec<ClusterEvent> {
        vec![ClusterEvent::ANY]
    }

    /// Whether one of [`Plugin::events`] really may help this pod (upstream's queueing hint).
    fn hint(&self, _pod: &PodInfo, _change: &Change) -> bool {
        true
    }

    /// Whether the pod may enter the queue of pods to be scheduled.
    fn pre_enqueue(&self, _pod: &PodInfo) -> Result<(), Rejection> {
        Ok(())
    }

    /// Pods with the least key come first; `queued` is when the pod came into the queue.
    fn sort_key(&self, _pod: &PodInfo, queued: Duration) -> (i64, Duration) {
        (0, queued)
    }

    /// Looks at the pod once before the nodes. What it counts over many nodes, the cluster can begin to keep here.
    fn pre_filter(
        &self,
        _state: &mut CycleState,
        _pod: &PodInfo,
        _cluster: &mut Cluster,
    ) -> Result<PreFilter, Rejection> {
        Ok(PreFilter::All)
    }

    /// The state as if `other` were on the node too (PreFilter's extension AddPod). `node` has it already.
    fn add_pod(&self, _state: &mut CycleState, _pod: &PodInfo, _other: &PodInfo, _node: &NodeInfo) {}

    /// The state as if `other` had gone from the node (PreFilter's extension RemovePod). `node` is without it already.
    fn remove_pod(&self, _state: &mut CycleState, _pod: &PodInfo, _other: &PodInfo, _node: &NodeInfo) {}

    /// Whether the node can take the pod. `node` may be a changed copy of what the cluster has under its id.
    fn filter(
        &self,
        _state: &CycleState,
        _pod: &PodInfo,
        _node: &NodeInfo,
        _cluster: &Cluster,
    ) -> Result<(), Rejection> {
        Ok(())
    }

    /// Looks for a way to make room for a pod that no node takes. The first plugin that nominates a node is the last to
    /// be asked.
    fn post_filter(&self, _unfit: &Unfit<'_>) -> PostFilter {
        PostFilter::default()
    }

    /// Whether the plugin will rank nodes for this pod. For plugins that look at the whole cluster: when none is
    /// interested, the best node is known without going through all.
    fn interested(&self, _pod: &PodInfo, _cluster: &mut Cluster) -> bool {
        true
    }

    /// Looks at the nodes that can take the pod, before they are ranked; false when the plugin does not rank them.
    fn pre_score(
        &self,
        _state: &mut CycleState,
        _pod: &PodInfo,
        _nodes: &[NodeId],
        _cluster: &mut Cluster,
    ) -> bool {
        true
    }

    /// How good the node is for the pod.
    fn score(&self, _state: &CycleState, _pod: &PodInfo, _node: &NodeInfo, _cluster: &Cluster) -> i64 {
        0
    }

    /// For a plugin of [`Reach::Node`] whose scores go by something beyond the node after all: whether that may have
    /// changed since PreScore. What is kept for the pod's template is then given up.
    fn is_outdated(&self, _state: &CycleState, _pod: &PodInfo, _cluster: &Cluster) -> bool {
        false
    }

    fn normalization(&self) -> Normalization {
        Normalization::None
    }

    /// Brings `scores`, which belong to `nodes`, to 0..=[`MAX_NODE_SCORE`]. For [`Normalization::Own`].
    fn normalize(&self, _state: &CycleState, _pod: &PodInfo, _nodes: &[NodeId], _scores: &mut [i64]) {}

    /// The pod will go to this node: time to take what others must not take as well.
    fn reserve(&self, _state: &mut CycleState, _pod: &PodInfo, _node: &NodeInfo) -> Result<(), Rejection> {
        Ok(())
    }

    /// The pod does not go there after all. Called for every plugin, also for those that reserved nothing. The answer is
    /// done before the pod is tried again, if binding had begun.
    fn unreserve(&self, _state: &mut CycleState, _pod: &PodInfo, _node: &str) -> Option<Undo> {
        None
    }

    /// Whether the pod may be bound now.
    fn permit(&self, _state: &CycleState, _pod: &PodInfo, _node: &str) -> Result<Permit, Rejection> {
        Ok(Permit::Allow)
    }

    /// What must be done before the pod is bound, if anything.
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
