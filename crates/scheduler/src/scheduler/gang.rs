//! Gang scheduling: places at least `minCount` pods of a PodGroup at once, or none.
//!
//! A gang is decided under one lock, and its reservations are undone if too few pods fit. So a gang that waits
//! holds no space, and two gangs cannot block each other. The pods of a basic group, and those of a gang that
//! has its `minCount`, take the ordinary path.

use std::collections::BTreeMap;
use std::sync::Arc;

use client::Key;
use ordered::StableSort;

use super::decide::{Attempt, NextPod, Outcome, Reservation, SchedulingFailure, roll_back};
use super::gang_preemption::GangPreemption;
use super::{Core, SchedulerState};
use crate::cycle::Failure;
use crate::framework::{Code, CycleState, Diagnosis, PostFilter, Profile, Rejection, UnschedulablePod};
use crate::plugins::default_preemption;
use crate::pod::{PodInfo, Uid};
use crate::pod_groups::{GroupCondition, GroupSpec};
use crate::queue::RequeueReason;

pub(super) const UNSCHEDULABLE: &str = "pod group is unschedulable";

/// The pods of a group that are scheduled together.
pub(super) struct Gang<'a> {
    pub key: Key,
    pub spec: GroupSpec,
    /// The oldest first.
    pub pods: Vec<Arc<PodInfo>>,
    /// How many of them must fit.
    pub missing: usize,
    pub profile: &'a Profile,
    profile_index: usize,
}

/// The result of trying a gang's pods in turn.
#[derive(Default)]
pub(super) struct Placement {
    pub reserved: Vec<(Arc<PodInfo>, Reservation)>,
    unfit: Vec<(Arc<PodInfo>, Box<Diagnosis>, CycleState)>,
    /// Why the gang as a whole is rejected.
    pub rejection: Option<Rejection>,
}

impl Placement {
    /// Frees what is reserved.
    pub fn roll_back(&mut self, core: &mut Core, profile: &Profile) {
        for (pod, mut reservation) in self.reserved.drain(..).rev() {
            roll_back(&mut core.cluster, &pod, profile, &mut reservation);
        }
    }
}

impl SchedulerState {
    /// Handles a popped pod that cannot be scheduled alone, and returns the attempts for its gang. There are none
    /// if it must wait for its group. `None` means that the pod takes the ordinary path.
    pub(super) fn decide_group(&self, core: &mut Core, next: &NextPod) -> Option<Vec<Attempt>> {
        let key = core.cluster.pod_groups.key_of(&next.pod)?;
        let group = core.cluster.pod_groups.get(&key)?;
        let (missing, validity) = (group.missing(), group.validate());
        let Some(spec) = group.spec.clone() else { return Some(park(core, &key, &next.pod)) };
        if missing == 0 && validity.is_ok() {
            return None;
        }
        let pods =
            if missing == 0 { Some(vec![next.pod.clone()]) } else { self.gather(core, &key, &next.pod) };
        let Some(pods) = pods else { return Some(park(core, &key, &next.pod)) };
        let profile = self.profiles.iter().nth(next.profile)?;
        let gang = Gang { key, spec, pods, missing, profile, profile_index: next.profile };
        let attempts = match validity {
            Err(why) => self.fail_gang(core, &gang, &Rejection::error("", why)),
            // Ignoring them could bind a pod to a node that they would reject.
            Ok(()) if gang.pods.iter().any(|pod| self.handle.extenders.any_interested(pod)) => {
                let why = "gang scheduling is not supported for pods that a scheduler extender handles; use \
                           the basic policy";
                self.fail_gang(core, &gang, &Rejection::error("", why))
            }
            Ok(()) => self.attempt_gang(core, &gang),
        };
        self.metrics.decided(next.begun.elapsed());
        Some(attempts)
    }

    /// The pods that can be scheduled now, or `None` if the gang must wait.
    fn gather(&self, core: &mut Core, key: &Key, popped: &PodInfo) -> Option<Vec<Arc<PodInfo>>> {
        let group = core.cluster.pod_groups.get(key)?;
        // A gang that lost a pod after preempting needs a failed attempt, which frees its nominated nodes.
        let least = if popped.nominated_node_name.is_empty() { group.missing() } else { 1 };
        if group.unbound.len() < least {
            return None;
        }
        if let Some(held) = group.unbound.iter().find(|uid| core.queue.is_held(**uid)) {
            core.queue.activate(*held, self.now());
            return None;
        }
        let queued = group.unbound.difference(&group.placed).filter_map(|uid| core.queue.get(*uid));
        let ready =
            queued.filter(|it| it.pod.uid == popped.uid || self.profiles.pre_enqueue(&it.pod).is_ok());
        let mut pods: Vec<_> = ready.map(|queued| core.with_nomination(queued.pod.clone())).collect();
        let age = |pod: &PodInfo| pod.meta.creation_timestamp.as_ref().map(|time| time.0);
        pods.stable_sort_by(|one, other| (age(one), one.name()).cmp(&(age(other), other.name())));
        (pods.len() >= least).then_some(pods)
    }

    fn attempt_gang(&self, core: &mut Core, gang: &Gang<'_>) -> Vec<Attempt> {
        // Its pods must not leave space for each other's nominations.
        gang.pods.iter().for_each(|pod| drop(core.cluster.nominated_mut().remove(pod.uid)));
        let mut placement = self.place_gang(core, gang);
        let is_unfit = placement.rejection.as_ref().is_some_and(|why| why.code != Code::Error);
        let other_work =
            if is_unfit { post_filter(core, gang.profile, &placement) } else { PostFilter::default() };
        let preemption = if is_unfit { self.preempt_for_gang(core, gang) } else { GangPreemption::default() };
        gang.pods.iter().for_each(|pod| core.cluster.nominated_mut().set(pod, &pod.nominated_node_name));
        match placement.rejection.take() {
            None => self.accept_gang(core, gang, placement),
            Some(why) if is_unfit => self.refuse_gang(core, gang, &why, placement, preemption, other_work),
            Some(why) => self.fail_gang(core, gang, &why),
        }
    }

    /// Reserves nodes for as many pods as fit. If those are too few, nothing stays reserved.
    pub(super) fn place_gang(&self, core: &mut Core, gang: &Gang<'_>) -> Placement {
        let (mut placement, mut untried) = (Placement::default(), gang.pods.iter());
        while placement.rejection.is_none()
            && placement.reserved.len() + untried.len() >= gang.missing
            && let Some(pod) = untried.next()
        {
            let Core { cluster, deciders, .. } = &mut *core;
            match deciders[gang.profile_index].schedule(pod, cluster, gang.profile, self.tie()) {
                Ok(decision) => match self.reserve(cluster, pod, gang.profile, decision) {
                    Ok(reservation) => placement.reserved.push((pod.clone(), reservation)),
                    Err(why) => placement.rejection = Some(Rejection::error(why.plugin, why.message())),
                },
                Err(Failure::Unfit(diagnosis, state)) => {
                    placement.unfit.push((pod.clone(), diagnosis, state))
                }
                Err(Failure::Error(why)) => placement.rejection = Some(why),
            }
        }
        if placement.rejection.is_none() && placement.reserved.len() < gang.missing {
            let (min_count, remaining) = (gang.spec.min_count, untried.len());
            let scheduled = min_count - gang.missing + placement.reserved.len();
            let why = format!(
                "minCount ({min_count}) cannot be satisfied: {scheduled} scheduled, {remaining} remaining"
            );
            placement.rejection = Some(Rejection::unschedulable("", why));
        }
        if placement.rejection.is_some() {
            placement.roll_back(core, gang.profile);
        }
        placement
    }

    /// Starts the bindings. The pods that did not fit are retried one by one, and can preempt then.
    fn accept_gang(&self, core: &mut Core, gang: &Gang<'_>, placement: Placement) -> Vec<Attempt> {
        for (pod, ..) in &placement.unfit {
            core.queue.take(pod.uid, self.now());
            core.queue.park(pod.uid);
            core.queue.activate(pod.uid, self.now());
        }
        if let Some(group) = core.cluster.pod_groups.get_mut(&gang.key) {
            group.waiting.clear();
        }
        let accept = |(pod, reservation): (Arc<PodInfo>, Reservation)| {
            let next = self.take(core, &pod)?;
            Some(next.ended(Outcome::Place(self.commit(core, &pod, reservation))))
        };
        placement.reserved.into_iter().filter_map(accept).collect()
    }

    /// Handles an error. The gang is retried after a back-off.
    fn fail_gang(&self, core: &mut Core, gang: &Gang<'_>, why: &Rejection) -> Vec<Attempt> {
        let fail = |pod: &Arc<PodInfo>| Some(self.take(core, pod)?.ended(self.failed(core, pod, why)));
        gang.pods.iter().filter_map(fail).collect()
    }

    /// Requeues all pods. An event that may help one of them retries the gang.
    fn refuse_gang(
        &self,
        core: &mut Core,
        gang: &Gang<'_>,
        why: &Rejection,
        placement: Placement,
        preemption: GangPreemption,
        other_work: PostFilter,
    ) -> Vec<Attempt> {
        let message = [why.message(), preemption.result.message.clone()].join(", ");
        let message = message.trim_end_matches(", ");
        let condition = GroupCondition::NotScheduled { reason: "Unschedulable", message: message.to_owned() };
        self.report_group(core, &gang.key, condition);
        let (mut refused, mut messages) = (RequeueReason::default(), BTreeMap::<Uid, String>::new());
        for (pod, diagnosis, _) in &placement.unfit {
            refused.plugins.extend(diagnosis.plugins());
            refused.pending.extend(diagnosis.pending());
            messages.insert(pod.uid, diagnosis.to_string());
        }
        if refused.plugins.is_empty() {
            // Any new node could help, and this plugin registers for all of them.
            refused.plugins.insert("NodeName");
        }
        // Order matters: the nominations that end here must not trigger the gang's own retry.
        let GangPreemption { nominations, result } = preemption;
        let node_of = |pod: &PodInfo| nominations.get(&pod.uid).cloned().unwrap_or_default();
        gang.pods.iter().for_each(|pod| self.set_nomination(core, pod, &node_of(pod)));
        if let Some(group) = core.cluster.pod_groups.get_mut(&gang.key) {
            group.waiting.extend(gang.pods.iter().map(|pod| pod.uid));
        }
        // The first pod is held until the work is done, and the others wait for it.
        let mut work = other_work.then(result).work;
        let refuse = |pod: &Arc<PodInfo>| {
            let (next, node) = (self.take(core, pod)?, node_of(pod));
            core.queue.hold(pod.uid);
            core.queue.failed(
                pod.uid,
                RequeueReason { nominated: !node.is_empty(), ..refused.clone() },
                self.now(),
            );
            Some(next.ended(Outcome::Refused(SchedulingFailure {
                reason: "Unschedulable",
                message: messages.remove(&pod.uid).unwrap_or_else(|| format!("{UNSCHEDULABLE}, {message}")),
                nominated: Some(node),
                work: work.take(),
                held: true,
            })))
        };
        gang.pods.iter().filter_map(refuse).collect()
    }

    fn take(&self, core: &mut Core, pod: &PodInfo) -> Option<NextPod> {
        let pod = core.queue.take(pod.uid, self.now())?;
        self.begin(core, pod)
    }
}

/// Makes a popped pod wait until its group changes. As upstream does, this writes no condition.
fn park(core: &mut Core, key: &Key, pod: &PodInfo) -> Vec<Attempt> {
    core.queue.park(pod.uid);
    if let Some(group) = core.cluster.pod_groups.get_mut(key) {
        group.waiting.insert(pod.uid);
    }
    Vec::new()
}

/// Runs the PostFilter plugins other than preemption for the first pod that did not fit. They free devices that
/// are allocated for it on a node where it cannot run.
fn post_filter(core: &Core, profile: &Profile, placement: &Placement) -> PostFilter {
    let Some((pod, diagnosis, state)) = placement.unfit.first() else { return PostFilter::default() };
    let unfit = UnschedulablePod { state, pod, cluster: &core.cluster, diagnosis, profile };
    let names = profile.pod_group_post_filters.iter().filter(|name| **name != default_preemption::NAME);
    let plugins = names.filter_map(|name| profile.plugin(name));
    plugins.fold(PostFilter::default(), |done, plugin| done.then(plugin.post_filter(&unfit)))
}
