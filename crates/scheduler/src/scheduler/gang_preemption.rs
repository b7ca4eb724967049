//! Preemption for a gang (upstream's `PodGroupEvaluator`). It removes all possible victims from the cache, places
//! the gang, and then spares each victim that still fits. The cache ends up as it was.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ordered::CollectOrdered;

use super::gang::Gang;
use super::{Core, SchedulerState};
use crate::cluster::Cluster;
use crate::framework::{CycleState, PostFilter, Profile, Reach};
use crate::plugins::default_preemption::{self, Preemptor, evict, has_terminating_victim};
use crate::plugins::victims::{self, Victim};
use crate::pod::{PodInfo, Uid};
use crate::ranking::pre_filter;

#[derive(Default)]
pub(super) struct GangPreemption {
    /// The nodes that are nominated for the gang's pods. The other pods lose their nomination.
    pub nominations: BTreeMap<Uid, Box<str>>,
    /// The message, and the deletion of the victims.
    pub result: PostFilter,
}

impl GangPreemption {
    fn with_message(message: &str) -> GangPreemption {
        let result =
            PostFilter { message: format!("pod group preemption: {message}"), ..PostFilter::default() };
        GangPreemption { nominations: BTreeMap::new(), result }
    }
}

/// A pod on a node, as the cache needs it to put the pod back.
struct PodOnNode {
    pod: Arc<PodInfo>,
    node: Arc<str>,
    assumed: bool,
}

impl PodOnNode {
    fn put(&self, cluster: &mut Cluster) {
        cluster.place(self.pod.clone(), &self.node, self.assumed);
    }

    fn remove(&self, cluster: &mut Cluster) {
        cluster.remove_pod(self.pod.uid);
    }

    /// Whether the pod, which must not be in the cache, passes the filters on its node.
    fn fits(&self, cluster: &mut Cluster, profile: &Profile) -> bool {
        let mut state = CycleState::default();
        let mut passes = |reach| pre_filter(reach, &mut state, &self.pod, cluster, profile).is_ok();
        passes(Reach::Node)
            && passes(Reach::Cluster)
            && cluster
                .find(&self.node)
                .is_some_and(|node| profile.filter_with_nominated(&state, &self.pod, node, cluster).is_ok())
    }
}

impl SchedulerState {
    pub(super) fn preempt_for_gang(&self, core: &mut Core, gang: &Gang<'_>) -> GangPreemption {
        let preempts = gang.profile.pod_group_post_filters.contains(&default_preemption::NAME);
        let (Some(groups), Some(first), true) = (&self.groups, gang.pods.first(), preempts) else {
            return GangPreemption::default();
        };
        if first.template.preemption_policy.as_deref() == Some("Never") {
            return GangPreemption::with_message("not eligible due to preemptionPolicy=Never.");
        }
        let (priority, cluster) = (gang.spec.priority.unwrap_or(first.template.priority), &mut core.cluster);
        let mut nominated = gang.pods.iter().filter_map(|pod| cluster.find(&pod.nominated_node_name));
        if gang.pods.len() >= gang.missing && nominated.any(|node| has_terminating_victim(node, priority)) {
            let nominations =
                gang.pods.iter().map(|pod| (pod.uid, pod.nominated_node_name.clone())).collect_map();
            return GangPreemption {
                nominations,
                ..GangPreemption::with_message("ongoing preemption on nominated nodes")
            };
        }
        let mut candidates = match cluster.lowest_priority() {
            Some(lowest) if lowest < priority => {
                victims::below(priority, cluster.nodes().flat_map(|node| &node.pods), cluster)
            }
            _ => Vec::new(),
        };
        if candidates.is_empty() {
            return GangPreemption::with_message("No preemption victims found for incoming preemptor");
        }
        victims::sort_for_reprieve(&mut candidates, &groups.budgets);
        let (assignments, victims) = match self.choose_victims(core, gang, &candidates) {
            Ok(choice) => choice,
            Err(why) => return GangPreemption::with_message(&why),
        };
        let message = format!("found a placement for podgroup, preempting {} victims", victims.len());
        let mut preemption = GangPreemption::with_message(&message);
        preemption.nominations =
            assignments.iter().map(|it| (it.pod.uid, it.node.as_ref().into())).collect_map();
        let preemptor = Preemptor { kind: "podgroup", uid: gang.spec.uid.clone(), pod: first.clone() };
        // Without victims no event follows, although the nominations let the next attempt succeed.
        let has_victims = !victims.is_empty();
        let work = evict(self.handle.clone(), preemptor, "cluster".into(), victims, Vec::new());
        preemption.result.work = Some(Box::pin(async move { work.await && has_victims }));
        preemption
    }

    /// The nodes for the gang's pods, and the pods that must leave.
    fn choose_victims(
        &self,
        core: &mut Core,
        gang: &Gang<'_>,
        candidates: &[Victim],
    ) -> Result<(Vec<PodOnNode>, Vec<Arc<PodInfo>>), String> {
        let cluster = &mut core.cluster;
        let locate = |pod: &Arc<PodInfo>| {
            let node = cluster.node_of(pod.uid)?.name.clone();
            Some(PodOnNode { pod: pod.clone(), node, assumed: cluster.is_assumed(pod.uid) })
        };
        let candidates: Vec<Vec<PodOnNode>> =
            candidates.iter().map(|victim| victim.pods().filter_map(locate).collect()).collect();
        let is_local = gang.pods.iter().all(|pod| depends_on_own_node_only(pod, cluster, gang.profile));
        candidates.iter().flatten().for_each(|victim| victim.remove(cluster));

        let mut placement = self.place_gang(core, gang);
        let reserved = placement.reserved.iter();
        let assignments: Vec<PodOnNode> = reserved
            .map(|(pod, place)| PodOnNode { pod: pod.clone(), node: place.node.clone(), assumed: true })
            .collect();
        placement.roll_back(core, gang.profile);

        let cluster = &mut core.cluster;
        assignments.iter().for_each(|assignment| assignment.put(cluster));
        let mut victims = Vec::new();
        for candidate in candidates {
            candidate.iter().for_each(|pod| pod.put(cluster));
            let nodes: BTreeSet<&str> = candidate.iter().map(|pod| &*pod.node).collect_set();
            let affected: Vec<&PodOnNode> = assignments
                .iter()
                .filter(|assignment| !is_local || nodes.contains(&*assignment.node))
                .collect();
            if !still_fit(&affected, cluster, gang.profile) {
                candidate.iter().for_each(|pod| pod.remove(cluster));
                victims.extend(candidate);
            }
        }
        assignments.iter().for_each(|assignment| assignment.remove(cluster));
        victims.iter().for_each(|victim| victim.put(cluster));
        match placement.rejection {
            Some(why) => Err(why.message()),
            None => Ok((assignments, victims.into_iter().map(|victim| victim.pod).collect())),
        }
    }
}

/// Whether no filter for this pod reads the pods of other nodes.
fn depends_on_own_node_only(pod: &PodInfo, cluster: &mut Cluster, profile: &Profile) -> bool {
    let mut state = CycleState::default();
    pre_filter(Reach::Cluster, &mut state, pod, cluster, profile).is_ok() && profile.filters_locally(&state)
}

/// Whether these pods, which are in the cache, could be placed there again in this order.
fn still_fit(assignments: &[&PodOnNode], cluster: &mut Cluster, profile: &Profile) -> bool {
    assignments.iter().for_each(|assignment| assignment.remove(cluster));
    let mut fit = true;
    for assignment in assignments {
        fit = fit && assignment.fits(cluster, profile);
        assignment.put(cluster);
    }
    fit
}
