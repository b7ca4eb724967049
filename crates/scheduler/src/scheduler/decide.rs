//! Pops pods from the queue, runs the scheduling cycle, and reserves the chosen node.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::future::BoxFuture;
use ordered::CollectOrdered;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::{Core, SchedulerState};
use crate::cluster::Cluster;
use crate::cycle::{Decision, Failure};
use crate::framework::{
    Code, CycleState, Diagnosis, Permit, Point, PostFilter, Profile, Rejection, UnschedulablePod, status_of,
};
use crate::metrics::SchedulingStats;
use crate::pod::PodInfo;
use crate::queue::RequeueReason;

/// The number of pods to schedule before yielding the thread.
const BATCH_SIZE: usize = 64;

/// A scheduling attempt for one pod.
pub(super) struct Attempt {
    pub pod: Arc<PodInfo>,
    /// The index of its profile.
    pub profile: usize,
    pub begun: Instant,
    /// The metrics to record when it is bound. The waiting time is measured up to this attempt.
    pub counts: SchedulingStats,
    pub outcome: Outcome,
}

pub(super) enum Outcome {
    /// It is reserved on a node.
    Place(Reservation),
    Refused(SchedulingFailure),
    /// It is being deleted.
    Skipped,
}

pub(super) struct Reservation {
    pub node: Arc<str>,
    pub state: CycleState,
    /// The Permit plugins that must allow the binding, each with its timeout.
    pub waits: Vec<(&'static str, std::time::Duration)>,
    pub permit: Option<oneshot::Receiver<Result<(), Rejection>>>,
    /// Whether the pod's status may name the node as nominated.
    pub nominated: bool,
    /// Whether its plugins are measured.
    pub is_sampled: bool,
}

/// Why a pod was not scheduled, for its condition and event.
pub(super) struct SchedulingFailure {
    pub reason: &'static str,
    pub message: String,
    /// The new `status.nominatedNodeName`, if it changes.
    pub nominated: Option<Box<str>>,
    /// The remaining API calls of preemption.
    pub work: Option<BoxFuture<'static, bool>>,
    /// Whether the queue holds the pod until that work is done and its status is written.
    pub held: bool,
}

impl SchedulingFailure {
    pub fn error(rejection: &Rejection) -> SchedulingFailure {
        SchedulingFailure {
            reason: "SchedulerError",
            message: rejection.message(),
            nominated: Some(Box::default()),
            work: None,
            held: false,
        }
    }

    pub fn unfit(diagnosis: &Diagnosis) -> SchedulingFailure {
        SchedulingFailure {
            reason: "Unschedulable",
            message: diagnosis.to_string(),
            nominated: Some(Box::default()),
            work: None,
            held: false,
        }
    }
}

/// A pod that was popped from the queue.
pub(super) struct NextPod {
    pub pod: Arc<PodInfo>,
    /// The index of its profile.
    pub profile: usize,
    pub begun: Instant,
    counts: SchedulingStats,
}

impl NextPod {
    pub fn ended(self, outcome: Outcome) -> Attempt {
        let NextPod { pod, profile, begun, counts } = self;
        Attempt { pod, profile, begun, counts, outcome }
    }
}

impl Core {
    /// Whether the pod was deleted, or bound by another client, while the extenders were called. Nothing may
    /// be reserved for it then, because no event would free the reservation.
    fn has_left(&self, pod: &PodInfo) -> bool {
        self.queue.get(pod.uid).is_none()
    }
}

impl SchedulerState {
    /// Schedules the next pods, and assumes those that fit on their nodes. It stops at a pod that needs
    /// extenders, and returns that one separately.
    pub(super) fn decide(&self) -> (Vec<Attempt>, Option<NextPod>) {
        let mut core = self.settled_core();
        let mut attempts = Vec::new();
        while attempts.len() < BATCH_SIZE {
            let Some(next) = self.next(&mut core) else { break };
            let outcome = if next.pod.is_terminating() {
                core.queue.remove(next.pod.uid);
                Outcome::Skipped
            } else if let Some(of_gang) = self.decide_group(&mut core, &next) {
                attempts.extend(of_gang);
                continue;
            } else if self.handle.extenders.any_interested(&next.pod) {
                return (attempts, Some(next));
            } else {
                self.attempt(&mut core, &next)
            };
            self.metrics.decided(next.begun.elapsed());
            attempts.push(next.ended(outcome));
        }
        (attempts, None)
    }

    fn next(&self, core: &mut Core) -> Option<NextPod> {
        let pod = core.queue.pop(self.now())?;
        self.begin(core, pod)
    }

    /// Begins the attempt for a popped pod.
    pub(super) fn begin(&self, core: &Core, pod: Arc<PodInfo>) -> Option<NextPod> {
        let begun = Instant::now();
        self.metrics.plugins.begin_cycle(begun);
        let queued = core.queue.get(pod.uid)?;
        let waited = self.now().saturating_sub(queued.first_ready.unwrap_or_default());
        let counts = SchedulingStats { attempts: queued.attempts, waited, flushed: queued.flushed };
        let (profile, _) = self.profiles.find(&pod)?;
        Some(NextPod { pod: core.with_nomination(pod), profile, begun, counts })
    }

    /// A random number for breaking ties.
    pub(super) fn tie(&self) -> u64 {
        let mut tie = [0; 8];
        self.entropy.fill(&mut tie);
        u64::from_le_bytes(tie)
    }

    fn attempt(&self, core: &mut Core, next: &NextPod) -> Outcome {
        let Some(profile) = self.profiles.iter().nth(next.profile) else { return Outcome::Skipped };
        let Core { cluster, deciders, .. } = &mut *core;
        match deciders[next.profile].schedule(&next.pod, cluster, profile, self.tie()) {
            Ok(decision) => self.accept(core, &next.pod, profile, decision),
            Err(Failure::Error(rejection)) => self.failed(core, &next.pod, &rejection),
            Err(Failure::Unfit(mut diagnosis, state)) => {
                let begun = Instant::now();
                let done = post_filter(&core.cluster, &next.pod, profile, &mut diagnosis, &state);
                self.metrics.point(Point::PostFilter, Ok(()), &profile.scheduler_name, begun.elapsed());
                self.refuse(core, &next.pod, diagnosis, done, None)
            }
        }
    }

    pub(super) fn accept(
        &self,
        core: &mut Core,
        pod: &Arc<PodInfo>,
        profile: &Profile,
        decision: Decision,
    ) -> Outcome {
        if core.has_left(pod) {
            return Outcome::Skipped;
        }
        match self.reserve(&mut core.cluster, pod, profile, decision) {
            Ok(place) => Outcome::Place(self.commit(core, pod, place)),
            Err(rejection) => {
                core.queue.failed(pod.uid, refused_by(&rejection), self.now());
                self.end_nomination(core, pod, "");
                Outcome::Refused(on_one_node(&rejection))
            }
        }
    }

    /// Handles an error. The pod is retried after a back-off.
    pub(super) fn failed(&self, core: &mut Core, pod: &Arc<PodInfo>, rejection: &Rejection) -> Outcome {
        core.queue.failed(pod.uid, RequeueReason::default(), self.now());
        self.end_nomination(core, pod, "");
        Outcome::Refused(SchedulingFailure::error(rejection))
    }

    /// Handles a pod that fits no node, given the result of PostFilter.
    pub(super) fn refuse(
        &self,
        core: &mut Core,
        pod: &Arc<PodInfo>,
        mut diagnosis: Box<Diagnosis>,
        done: PostFilter,
        also_by: Option<&'static str>,
    ) -> Outcome {
        if core.has_left(pod) {
            return Outcome::Skipped;
        }
        diagnosis.post_filter = done.message;
        let mut refused =
            RequeueReason { plugins: diagnosis.plugins(), pending: diagnosis.pending(), nominated: false };
        refused.plugins.extend(also_by);
        if diagnosis.is_empty() {
            // Any new node could help, and this plugin registers for all of them.
            refused.plugins.insert("NodeName");
        }
        if let Some(node) = &done.nominated {
            self.set_nomination(core, pod, node);
            // Preemption clears these nominations in the pods' statuses, but they may never have been written
            // there.
            for other in core.cluster.nominated().behind(pod, node) {
                self.end_nomination(core, &other, "");
            }
        }
        refused.nominated = core.cluster.nominated().node_of(pod.uid).is_some();
        core.queue.hold(pod.uid);
        core.queue.failed(pod.uid, refused, self.now());
        let unfit = SchedulingFailure::unfit(&diagnosis);
        // An unchanged nomination may never have been written.
        let nominated = done.nominated.or_else(|| core.cluster.nominated().node_of(pod.uid).map(Box::from));
        Outcome::Refused(SchedulingFailure { nominated, work: done.work, held: true, ..unfit })
    }

    /// Assumes the pod on the node, and reserves it with the plugins.
    pub(super) fn reserve(
        &self,
        cluster: &mut Cluster,
        pod: &Arc<PodInfo>,
        profile: &Profile,
        decision: Decision,
    ) -> Result<Reservation, Rejection> {
        let Decision { node, mut state } = decision;
        let name = cluster.node(node).name.clone();
        cluster.assume(pod.clone(), node);
        let node = cluster.node(node);
        let begun = Instant::now();
        let reserved = profile.at(Point::Reserve).try_for_each(|plugin| {
            profile.timer.time((plugin, Point::Reserve), status_of, || plugin.reserve(&mut state, pod, node))
        });
        let mut waits = Vec::new();
        let allowed = reserved.and_then(|()| {
            profile.at(Point::Permit).try_for_each(|plugin| {
                let label = |permit: &_| {
                    if matches!(permit, Ok(Permit::Wait(_))) { "Wait" } else { status_of(permit) }
                };
                let permit =
                    profile.timer.time((plugin, Point::Permit), label, || plugin.permit(&state, pod, &name));
                if let Permit::Wait(longest) = permit? {
                    waits.push((plugin.name(), longest));
                }
                Ok(())
            })
        });
        self.metrics.point(
            Point::Reserve,
            allowed.as_ref().copied(),
            &profile.scheduler_name,
            begun.elapsed(),
        );
        let is_sampled = profile.timer.is_sampling();
        let mut place = Reservation { node: name, state, waits, permit: None, nominated: false, is_sampled };
        allowed.inspect_err(|_| roll_back(cluster, pod, profile, &mut place))?;
        Ok(place)
    }

    /// Hands a reserved pod over to binding.
    pub(super) fn commit(&self, core: &mut Core, pod: &Arc<PodInfo>, place: Reservation) -> Reservation {
        let plugins: BTreeSet<&'static str> = place.waits.iter().map(|(plugin, _)| *plugin).collect_set();
        let permit = (!plugins.is_empty()).then(|| self.handle.waiting.add(pod.clone(), plugins));
        self.end_nomination(core, pod, &place.node);
        match permit {
            None => core.queue.binding(pod.uid),
            Some(_) => core.queue.pass_turn(pod.uid),
        }
        Reservation { permit, ..place }
    }
}

/// Undoes a reservation for which nothing was written yet.
pub(super) fn roll_back(cluster: &mut Cluster, pod: &PodInfo, profile: &Profile, place: &mut Reservation) {
    for plugin in profile.at(Point::Reserve).rev() {
        drop(plugin.unreserve(&mut place.state, pod, &place.node));
    }
    cluster.remove_pod(pod.uid);
}

/// Runs the PostFilter plugins until one nominates a node.
pub(super) fn post_filter(
    cluster: &Cluster,
    pod: &Arc<PodInfo>,
    profile: &Profile,
    diagnosis: &mut Diagnosis,
    state: &CycleState,
) -> PostFilter {
    let mut done = PostFilter { nominated: Some(Box::default()), ..PostFilter::default() };
    if diagnosis.is_empty() {
        return done;
    }
    for plugin in profile.at(Point::PostFilter) {
        let unfit = UnschedulablePod { state, pod, cluster, diagnosis: &*diagnosis, profile };
        let label = |done: &PostFilter| if done.has_nominated() { "Success" } else { "Unschedulable" };
        done =
            done.then(profile.timer.time((plugin, Point::PostFilter), label, || plugin.post_filter(&unfit)));
        diagnosis.post_filter.clone_from(&done.message);
        if done.later.is_some() || done.last || done.has_nominated() {
            break;
        }
    }
    done
}

/// The plugins whose events can requeue a pod after this rejection.
pub(super) fn refused_by(rejection: &Rejection) -> RequeueReason {
    let plugin = ordered::btree_set([rejection.plugin]);
    match rejection.code {
        Code::Error => RequeueReason::default(),
        Code::Pending => RequeueReason { pending: plugin, ..RequeueReason::default() },
        Code::Unschedulable | Code::Unresolvable => {
            RequeueReason { plugins: plugin, ..RequeueReason::default() }
        }
    }
}

/// The failure when the chosen node is rejected after all.
pub(super) fn on_one_node(rejection: &Rejection) -> SchedulingFailure {
    if rejection.code == Code::Error {
        return SchedulingFailure::error(rejection);
    }
    let mut diagnosis = Diagnosis::new(1);
    diagnosis.add(Default::default(), rejection);
    SchedulingFailure::unfit(&diagnosis)
}
