//! A profile: the plugins that schedule the pods of one scheduler name.

use std::sync::Arc;
use std::time::Duration;

use super::{Change, ClusterEvent, Normalization, Plugin, PluginTimer, Point, Reach, Rejection, status_of};
use crate::cluster::Cluster;
use crate::framework::CycleState;
use crate::node::NodeInfo;
use crate::pod::PodInfo;

/// An enabled plugin.
#[derive(Clone)]
pub struct EnabledPlugin {
    pub plugin: Arc<dyn Plugin>,
    /// The weight of its score.
    pub weight: i64,
}

/// The plugins of a scheduler name, in order, for each extension point.
pub struct Profile {
    pub scheduler_name: String,
    /// 0 adapts to the size of the cluster.
    pub percentage_of_nodes_to_score: usize,
    plugins: Vec<EnabledPlugin>,
    /// Indexes into `plugins`, in the order of [`Point`].
    points: Vec<Vec<usize>>,
    pub(crate) timer: Arc<PluginTimer>,
    /// The names of the plugins that run when a gang does not fit.
    pub(crate) pod_group_post_filters: Vec<&'static str>,
}

impl Profile {
    /// Enables every plugin at all its extension points, in the given order. At most 64 plugins are
    /// supported.
    pub fn new(scheduler_name: &str, plugins: Vec<EnabledPlugin>) -> Profile {
        let at = |point: Point| {
            let takes_part = |index: &usize| plugins[*index].plugin.points().contains(&point);
            (0..plugins.len()).filter(takes_part).collect()
        };
        let points = Point::ALL.into_iter().map(at).collect();
        Profile::arranged(scheduler_name, plugins, points)
    }

    /// `points` has, for each of [`Point::ALL`], the ordered indexes into `plugins`.
    pub(crate) fn arranged(
        scheduler_name: &str,
        plugins: Vec<EnabledPlugin>,
        points: Vec<Vec<usize>>,
    ) -> Profile {
        Profile {
            scheduler_name: scheduler_name.to_owned(),
            percentage_of_nodes_to_score: 0,
            plugins,
            points,
            timer: Arc::default(),
            pod_group_post_filters: Vec::new(),
        }
    }

    /// The plugins at an extension point, in order, each with its index in the profile.
    pub(crate) fn slots(&self, point: Point) -> impl DoubleEndedIterator<Item = (usize, &EnabledPlugin)> {
        self.points[point as usize].iter().map(|index| (*index, &self.plugins[*index]))
    }

    /// The plugins at a point, in order.
    pub fn at(&self, point: Point) -> impl DoubleEndedIterator<Item = &dyn Plugin> {
        self.slots(point).map(|(_, enabled)| &*enabled.plugin)
    }

    /// All plugins.
    pub fn plugins(&self) -> impl Iterator<Item = &dyn Plugin> {
        self.plugins.iter().map(|enabled| &*enabled.plugin)
    }

    /// Whether the pod may enter the queue.
    pub fn pre_enqueue(&self, pod: &PodInfo) -> Result<(), Rejection> {
        self.at(Point::PreEnqueue).try_for_each(|plugin| plugin.pre_enqueue(pod))
    }

    /// Runs all filter plugins on a node. For simulations, `node` may be a modified copy, provided that
    /// removed pods were passed to [`Profile::remove_pod`] and added ones to [`Profile::add_pod`].
    pub fn filter(
        &self,
        state: &CycleState,
        pod: &PodInfo,
        node: &NodeInfo,
        cluster: &Cluster,
    ) -> Result<(), Rejection> {
        self.slots(Point::Filter).filter(|(slot, _)| !state.skips(*slot)).try_for_each(
            |(_, EnabledPlugin { plugin, .. })| {
                self.timer
                    .time((&**plugin, Point::Filter), status_of, || plugin.filter(state, pod, node, cluster))
            },
        )
    }

    /// Whether the pod fits both with and without the more important pods that are nominated for the node.
    /// They may satisfy its affinity, or take its resources.
    pub fn filter_with_nominated(
        &self,
        state: &CycleState,
        pod: &PodInfo,
        node: &NodeInfo,
        cluster: &Cluster,
    ) -> Result<(), Rejection> {
        self.fits_beside_nominated(state, pod, node, cluster)?;
        self.filter(state, pod, node, cluster)
    }

    /// The half of [`Profile::filter_with_nominated`] that includes the nominated pods. Most nodes have none.
    pub(crate) fn fits_beside_nominated(
        &self,
        state: &CycleState,
        pod: &PodInfo,
        node: &NodeInfo,
        cluster: &Cluster,
    ) -> Result<(), Rejection> {
        let mut others = cluster.nominated().before(pod, &node.name).peekable();
        if others.peek().is_none() {
            return Ok(());
        }
        let (mut node, mut state) = (node.clone(), state.clone());
        for other in others {
            node.add_pod(other.clone());
            self.add_pod(&mut state, pod, other, &node);
        }
        self.filter(&state, pod, &node, cluster)
    }

    /// Runs only the filter plugins of one reach.
    pub(crate) fn filter_within(
        &self,
        reach: Reach,
        state: &CycleState,
        pod: &PodInfo,
        node: &NodeInfo,
        cluster: &Cluster,
    ) -> Result<(), Rejection> {
        self.slots(Point::Filter)
            .filter(|(slot, enabled)| !state.skips(*slot) && enabled.plugin.reach() == reach)
            .try_for_each(|(_, EnabledPlugin { plugin, .. })| {
                self.timer
                    .time((&**plugin, Point::Filter), status_of, || plugin.filter(state, pod, node, cluster))
            })
    }

    /// Whether PreFilter has skipped every cluster-wide filter, so that a node's result depends on it alone.
    pub(crate) fn filters_locally(&self, state: &CycleState) -> bool {
        self.slots(Point::Filter)
            .all(|(slot, enabled)| state.skips(slot) || enabled.plugin.reach() == Reach::Node)
    }

    pub fn add_pod(&self, state: &mut CycleState, pod: &PodInfo, other: &PodInfo, node: &NodeInfo) {
        for (slot, enabled) in self.slots(Point::PreFilter) {
            if !state.skips(slot) {
                enabled.plugin.add_pod(state, pod, other, node);
            }
        }
    }

    pub fn remove_pod(&self, state: &mut CycleState, pod: &PodInfo, other: &PodInfo, node: &NodeInfo) {
        for (slot, enabled) in self.slots(Point::PreFilter) {
            if !state.skips(slot) {
                enabled.plugin.remove_pod(state, pod, other, node);
            }
        }
    }

    /// The only node that the pod can ever run on, if it names one.
    pub(crate) fn only_node<'a>(&self, pod: &'a PodInfo) -> Option<&'a str> {
        self.at(Point::Filter).find_map(|plugin| plugin.only_node(pod))
    }

    pub(crate) fn plugin(&self, name: &str) -> Option<&dyn Plugin> {
        let known = self.plugins.iter().find(|enabled| enabled.plugin.name() == name);
        known.map(|enabled| &*enabled.plugin)
    }
}

/// All profiles, by the scheduler name that pods ask for.
#[derive(Default)]
pub struct Profiles(Vec<Profile>);

impl Profiles {
    pub fn new(profiles: Vec<Profile>) -> Profiles {
        Profiles(profiles)
    }

    /// The pod's profile and its index. `None` if the pod is for another scheduler.
    pub fn find(&self, pod: &PodInfo) -> Option<(usize, &Profile)> {
        let requested = &*pod.template.scheduler_name;
        self.0.iter().enumerate().find(|(_, profile)| profile.scheduler_name == requested)
    }

    pub fn iter(&self) -> impl Iterator<Item = &Profile> {
        self.0.iter()
    }

    /// Whether a plugin has registered for this event.
    pub(crate) fn wants(&self, plugin: &str, event: ClusterEvent) -> bool {
        let plugins = || self.0.iter().filter_map(|profile| profile.plugin(plugin));
        let covers = |plugin: &dyn Plugin| plugin.events().iter().any(|known| known.covers(event));
        plugins().next().is_none() || plugins().any(covers)
    }

    /// Whether a change can help a pod that a plugin has rejected.
    pub(crate) fn may_help(&self, plugin: &str, pod: &PodInfo, change: &Change) -> bool {
        crate::work::visit();
        let known = self.find(pod).and_then(|(_, profile)| profile.plugin(plugin));
        known.is_none_or(|plugin| {
            plugin.events().iter().any(|event| event.covers(change.event)) && plugin.hint(pod, change)
        })
    }

    /// Whether the pod may enter the queue.
    pub(crate) fn pre_enqueue(&self, pod: &PodInfo) -> Result<(), Rejection> {
        self.find(pod).map_or(Ok(()), |(_, profile)| profile.pre_enqueue(pod))
    }

    pub(crate) fn sort_key(&self, pod: &PodInfo, queued: Duration) -> (i64, Duration) {
        let sorts = |(_, profile): (usize, &Profile)| {
            profile.at(Point::QueueSort).next().map(|plugin| plugin.sort_key(pod, queued))
        };
        self.find(pod).and_then(sorts).unwrap_or((0, queued))
    }
}

impl EnabledPlugin {
    /// Whether its scores can be cached per node. See [`Reach::Node`].
    pub(crate) fn scores_nodes_alone(&self) -> bool {
        self.plugin.reach() == Reach::Node && self.plugin.normalization() != Normalization::Own
    }
}
