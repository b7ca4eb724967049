//! Pure planning for a Job: the pods to create or delete, and whether it has finished.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use api::batch::v1::{JobCondition, JobStatus};
use ordered::CollectOrdered;

use jiff::{SignedDuration, Timestamp};

use super::backoff::{self, Failures};
use super::facts::{
    self, has_failed, index, index_below, indexed, is_tracked, replaces_only_failed, suspended,
    true_condition,
};
use super::indexes::Indexes;
use super::pod_failure_policy::{Verdict, evaluate};
use super::success_policy;
use super::surplus::surplus;
use crate::cached_pod::Pod;
use crate::context::whole_seconds;
use crate::pods;
use crate::workloads::{Job, JobSpec};

/// The maximum number of pods created or deleted in one sync.
pub(crate) const BURST: usize = 500;

/// The observed state that a plan is computed from.
#[derive(Clone, Debug)]
pub(crate) struct SyncInput<'a> {
    pub(crate) job: &'a Job,
    /// The Job's, or an empty one.
    pub(crate) spec: &'a JobSpec,
    /// The Job's, or an empty one.
    pub(crate) status: &'a JobStatus,
    /// The Job's pods, including finished ones.
    pub(crate) pods: &'a [Arc<Pod>],
    /// The uids of pods that are counted and without finalizer, though the store may not show it yet.
    pub(crate) released: &'a BTreeSet<String>,
    /// Whether the store shows every requested creation and deletion.
    pub(crate) settled: bool,
    /// From earlier syncs.
    pub(crate) failures: Failures,
}

/// What to do about the pods.
#[derive(Clone, Debug)]
pub(crate) enum Change {
    /// No decision is made, because the store lags or the Job is being deleted.
    Unjudged,
    /// The number of pods is right for now.
    Right,
    /// The Job has finished: delete these pods, and count them.
    Stop(Vec<Arc<Pod>>),
    /// Delete these surplus pods without counting them.
    Delete(Vec<Arc<Pod>>),
    /// Create these pods.
    Create(Vec<NewPod>),
}

/// The parameters of a pod to create. The pod is built only when it is needed, because a template may be
/// megabytes.
#[derive(Clone, Debug, Default)]
pub(crate) struct NewPod {
    pub(crate) index: Option<i32>,
    /// The last failed pod of the same index.
    pub(crate) replaced: Option<Arc<Pod>>,
}

/// The actions of one sync, and the data needed to compute the status afterwards.
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    pub(crate) change: Change,
    /// When the Job must be synced again, even without an event.
    pub(crate) again: Option<Duration>,
    /// To be kept once the status is written.
    pub(crate) failures: Failures,
    pub(super) start_time: Option<Timestamp>,
    /// The numbers of active, ready and terminating pods.
    pub(super) active: i32,
    pub(super) ready: i32,
    pub(super) terminating: i32,
    /// Pods, or indexes, that have succeeded.
    pub(super) succeeded: i32,
    pub(super) indexes: Option<IndexState>,
    /// The condition that ends the Job, or the interim one before it.
    pub(super) end: Option<JobCondition>,
}

/// The additional state of an Indexed Job.
#[derive(Clone, Debug, Default)]
pub(crate) struct IndexState {
    pub(super) completions: i32,
    /// The completed indexes according to the status.
    pub(super) counted: Indexes,
    pub(super) succeeded: Indexes,
    /// Set only with `backoffLimitPerIndex`.
    pub(super) failed: Option<Indexes>,
    /// By index, the last failed pod that has no replacement yet. It must stay until the replacement has
    /// inherited its failure count.
    pub(super) last_failed: BTreeMap<i32, Arc<Pod>>,
}

pub(super) fn condition(kind: &str, reason: &str, message: &str, now: Timestamp) -> JobCondition {
    JobCondition {
        type_: kind.into(),
        status: "True".into(),
        reason: Some(reason.into()),
        message: Some(message.into()),
        last_probe_time: Some(whole_seconds(now)),
        last_transition_time: Some(whole_seconds(now)),
    }
}

fn count(number: usize) -> i32 {
    i32::try_from(number).unwrap_or(i32::MAX)
}

/// Plans one sync. The checks are in upstream's order: an earlier decision holds, then failure is checked,
/// then success.
pub(crate) fn plan(seen: &SyncInput<'_>, now: Timestamp) -> Plan {
    let SyncInput { spec, status, .. } = *seen;
    let active: Vec<Arc<Pod>> = seen.pods.iter().filter(|pod| pods::is_active(pod)).cloned().collect();
    let ended = FinishedPods::of(seen);
    let mut plan = Plan {
        change: Change::Unjudged,
        again: None,
        failures: seen.failures.and(&ended.succeeded, &ended.failed),
        start_time: status.start_time.as_ref().map(|time| time.0),
        active: count(active.len()),
        ready: count(active.iter().filter(|pod| pods::is_ready(pod)).count()),
        terminating: count(seen.pods.iter().filter(|pod| pods::is_terminating(pod)).count()),
        succeeded: status
            .succeeded
            .unwrap_or_default()
            .saturating_add(count(ended.succeeded.len()) + ended.uncounted.0),
        indexes: None,
        end: None,
    };
    if plan.start_time.is_none() && !suspended(spec) {
        plan.start_time = Some(whole_seconds(now).0);
    }
    let counted =
        ended.failed.iter().filter(|pod| evaluate(spec.pod_failure_policy.as_ref(), pod) != Verdict::Ignore);
    let failed = status.failed.unwrap_or_default().saturating_add(count(counted.count()) + ended.uncounted.1);
    plan.end = decided(seen.pods, spec, status, now);
    if plan.end.is_none() {
        plan.end = limits(seen.pods, spec, failed, &mut plan, now);
    }
    if let Some(completions) = indexed(spec) {
        let indexes = by_index(seen, completions, &active);
        plan.succeeded = indexes.succeeded.total();
        if plan.end.is_none() {
            plan.end = ended_indexes(spec, &indexes, now);
        }
        plan.indexes = Some(indexes);
    }
    plan.change = if plan.end.is_some() {
        Change::Stop(active)
    } else if seen.settled && seen.job.metadata.deletion_timestamp.is_none() {
        change(seen, &active, &mut plan, now)
    } else {
        Change::Unjudged
    };
    plan
}

/// Finished pods that no status has recorded yet.
struct FinishedPods<'a> {
    succeeded: Vec<&'a Pod>,
    failed: Vec<&'a Pod>,
    /// The numbers of succeeded and failed pods in `uncountedTerminatedPods`.
    uncounted: (i32, i32),
}

impl FinishedPods<'_> {
    fn of<'a>(seen: &SyncInput<'a>) -> FinishedPods<'a> {
        let SyncInput { spec, status, .. } = *seen;
        let uncounted = status.uncounted_terminated_pods.clone().unwrap_or_default();
        let (succeeded, failed) =
            (uncounted.succeeded.unwrap_or_default(), uncounted.failed.unwrap_or_default());
        let fresh = |named: &[String], ended: &dyn Fn(&Pod) -> bool| -> Vec<&'a Pod> {
            let known: BTreeSet<&str> = named.iter().map(String::as_str).collect();
            let all = seen.pods.iter().map(|pod| &**pod);
            all.filter(|pod| {
                let uid = pod.metadata.uid.as_deref().unwrap_or_default();
                let counts = indexed(spec).is_none_or(|completions| index_below(pod, completions).is_some());
                is_tracked(pod)
                    && !known.contains(uid)
                    && !seen.released.contains(uid)
                    && counts
                    && ended(pod)
            })
            .collect()
        };
        FinishedPods {
            succeeded: fresh(&succeeded, &|pod| pods::phase(pod) == "Succeeded"),
            failed: fresh(&failed, &|pod| has_failed(spec, pod)),
            uncounted: (count(succeeded.len()), count(failed.len())),
        }
    }
}

/// The outcome that an earlier sync decided, or that the pod failure policy dictates.
fn decided(pods: &[Arc<Pod>], spec: &JobSpec, status: &JobStatus, now: Timestamp) -> Option<JobCondition> {
    if let Some(met) = true_condition(status, "SuccessCriteriaMet") {
        return Some(met.clone());
    }
    if let Some(target) = true_condition(status, "FailureTarget") {
        let text = |text: &Option<String>| text.clone().unwrap_or_default();
        return Some(condition("Failed", &text(&target.reason), &text(&target.message), now));
    }
    spec.pod_failure_policy.as_ref()?;
    let mut failed = pods.iter().filter(|pod| has_failed(spec, pod));
    failed.find_map(|pod| match evaluate(spec.pod_failure_policy.as_ref(), pod) {
        Verdict::FailJob(message) => Some(condition("FailureTarget", "PodFailurePolicy", &message, now)),
        _ => None,
    })
}

fn limits(
    pods: &[Arc<Pod>],
    spec: &JobSpec,
    failed: i32,
    plan: &mut Plan,
    now: Timestamp,
) -> Option<JobCondition> {
    let limit = spec.backoff_limit.unwrap_or(6);
    if failed > limit || restarts_exceed(pods, spec, limit) {
        let message = "Job has reached the specified backoff limit";
        return Some(condition("FailureTarget", "BackoffLimitExceeded", message, now));
    }
    let (Some(deadline), Some(start), false) =
        (spec.active_deadline_seconds, plan.start_time, suspended(spec))
    else {
        return None;
    };
    let left = SignedDuration::from_secs(deadline).saturating_sub(now.duration_since(start));
    if left <= SignedDuration::ZERO {
        let message = "Job was active longer than specified deadline";
        return Some(condition("FailureTarget", "DeadlineExceeded", message, now));
    }
    plan.again = Duration::try_from(left).ok();
    None
}

/// With `restartPolicy: OnFailure`, container restarts count towards the back-off limit.
fn restarts_exceed(pods: &[Arc<Pod>], spec: &JobSpec, limit: i32) -> bool {
    if !spec.template.restarts_on_failure() {
        return false;
    }
    let running = pods.iter().filter(|pod| matches!(pods::phase(pod), "Running" | "Pending"));
    let statuses = running.filter_map(|pod| pod.status.as_ref());
    let restarts: i32 = statuses
        .flat_map(|status| [&status.init_container_statuses, &status.container_statuses])
        .flat_map(|containers| containers.iter().flatten())
        .map(|container| container.restart_count)
        .fold(0, i32::saturating_add);
    restarts >= limit.max(1)
}

fn by_index(seen: &SyncInput<'_>, completions: i32, active: &[Arc<Pod>]) -> IndexState {
    let SyncInput { spec, status, .. } = *seen;
    let tracked = || seen.pods.iter().filter(|pod| is_tracked(pod));
    let read = |text: &Option<String>| Indexes::parse(text.as_deref().unwrap_or_default(), completions);
    let counted = read(&status.completed_indexes);
    let succeeded = tracked().filter(|pod| pods::phase(pod) == "Succeeded");
    let succeeded: Indexes = succeeded.filter_map(|pod| index_below(pod, completions)).collect();
    let succeeded = counted.union(&succeeded);
    let Some(limit) = spec.backoff_limit_per_index else {
        return IndexState { completions, counted, succeeded, ..IndexState::default() };
    };
    let gone = |pod: &&Arc<Pod>| {
        has_failed(spec, pod)
            && match evaluate(spec.pod_failure_policy.as_ref(), pod) {
                Verdict::FailIndex => true,
                Verdict::Ignore => false,
                _ => facts::earlier_failures(pod).0 >= limit,
            }
    };
    let failed: Indexes = tracked().filter(gone).filter_map(|pod| index_below(pod, completions)).collect();
    let failed = read(&status.failed_indexes).union(&failed);
    let active: BTreeSet<i32> = active.iter().filter_map(|pod| index(&pod.metadata)).collect_set();
    let mut last_failed: BTreeMap<i32, Arc<Pod>> = BTreeMap::new();
    let uid = |pod: &Pod| pod.metadata.uid.clone().unwrap_or_default();
    for pod in tracked().filter(|pod| !seen.released.contains(&uid(pod)) && has_failed(spec, pod)) {
        let Some(index) = index_below(pod, completions) else { continue };
        if succeeded.contains(index) || failed.contains(index) || active.contains(&index) {
            continue;
        }
        let failures = |pod: &Pod| {
            let (counted, ignored) = facts::earlier_failures(pod);
            counted.saturating_add(ignored)
        };
        let later = |last: &Arc<Pod>| {
            failures(last) <= failures(pod) && backoff::ended_at(last) <= backoff::ended_at(pod)
        };
        if last_failed.get(&index).is_none_or(later) {
            last_failed.insert(index, pod.clone());
        }
    }
    IndexState { completions, counted, succeeded, failed: Some(failed), last_failed }
}

/// Whether too many indexes have failed, or all are done, or enough have succeeded.
fn ended_indexes(spec: &JobSpec, indexes: &IndexState, now: Timestamp) -> Option<JobCondition> {
    let failed = indexes.failed.as_ref().map_or(0, Indexes::total);
    if spec.max_failed_indexes.is_some_and(|limit| failed > limit) {
        let message = "Job has exceeded the specified maximal number of failed indexes";
        return Some(condition("FailureTarget", "MaxFailedIndexesExceeded", message, now));
    }
    if failed > 0 && failed + indexes.succeeded.total() >= indexes.completions {
        return Some(condition("FailureTarget", "FailedIndexes", "Job has failed indexes", now));
    }
    let met = success_policy::met(spec.success_policy.as_ref(), indexes.completions, &indexes.succeeded)?;
    Some(condition("SuccessCriteriaMet", "SuccessPolicy", &met, now))
}

/// Plans the pods of a Job that has not finished.
fn change(seen: &SyncInput<'_>, active: &[Arc<Pod>], plan: &mut Plan, now: Timestamp) -> Change {
    let spec = seen.spec;
    if suspended(spec) {
        return match active {
            [] => Change::Right,
            _ => Change::Delete(surplus(spec, active, active.len())),
        };
    }
    let parallelism = spec.parallelism.unwrap_or(1);
    let replicas = match spec.completions {
        // Once a pod has succeeded, the running ones continue and no more are created.
        None if plan.succeeded > 0 => plan.active,
        None => parallelism,
        Some(completions) => (completions - plan.succeeded).min(parallelism).max(0),
    };
    let number = |number: i32| usize::try_from(number).unwrap_or_default();
    let mut extra = surplus(spec, active, number(plan.active - replicas));
    extra.truncate(BURST);
    if !extra.is_empty() {
        return Change::Delete(extra);
    }
    let leaving = if replaces_only_failed(spec) { plan.terminating } else { 0 };
    let missing = number(replicas - leaving - plan.active).min(BURST);
    if missing == 0 {
        return Change::Right;
    }
    let wait = if spec.backoff_limit_per_index.is_some() { Duration::ZERO } else { plan.failures.wait(now) };
    if !wait.is_zero() {
        plan.again = sooner(plan.again, wait);
        return Change::Right;
    }
    let Some(indexes) = &plan.indexes else {
        return Change::Create(vec![NewPod::default(); missing]);
    };
    let mut taken = indexes.succeeded.union(&active.iter().filter_map(|pod| index(&pod.metadata)).collect());
    if replaces_only_failed(spec) {
        let leaving = seen.pods.iter().filter(|pod| pods::is_terminating(pod));
        taken = taken.union(&leaving.filter_map(|pod| index(&pod.metadata)).collect());
    }
    if let Some(failed) = &indexes.failed {
        taken = taken.union(failed);
    }
    let (mut made, mut wait) = (Vec::new(), None);
    for index in taken.missing(missing, indexes.completions) {
        let last = indexes.last_failed.get(&index);
        let left = last.map_or(Duration::ZERO, |last| backoff::wait_of_index(last, now));
        if left.is_zero() {
            made.push(NewPod { index: Some(index), replaced: last.cloned() });
        } else {
            wait = sooner(wait, left);
        }
    }
    if let Some(wait) = wait {
        plan.again = sooner(plan.again, wait);
    }
    if made.is_empty() { Change::Right } else { Change::Create(made) }
}

fn sooner(a: Option<Duration>, b: Duration) -> Option<Duration> {
    Some(a.map_or(b, |a| a.min(b)))
}

#[cfg(test)]
mod tests;
