//! Computes a Job's status, counting every pod exactly once.
//!
//! A finished pod keeps its finalizer until a written status lists its UID in `uncountedTerminatedPods` (or
//! its index as completed). Then the finalizer is removed, and finally the UID is replaced by an increment of
//! the counter. If a sync is interrupted between these steps, the next one can tell which are done.

use std::collections::BTreeSet;
use std::sync::Arc;

use api::batch::v1::{JobCondition, JobStatus};
use ordered::{CollectOrdered, StableSort};

use jiff::Timestamp;

use super::facts::{has_failed, index, index_below, is_tracked, suspended, true_condition};
use super::plan::{Change, Plan, SyncInput, condition};
use super::pod_failure_policy::{Verdict, evaluate};
use crate::cached_pod::Pod;
use crate::context::{uid, unless_zero, whole_seconds};
use crate::pods;

/// The maximum number of UIDs in a status, which keeps them below 20 KB.
const MAX_UNCOUNTED: usize = 500;

/// The pod creations and deletions that were carried out.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct PodChanges {
    pub(crate) created: i32,
    pub(crate) deleted: i32,
    /// How many of the deleted pods were ready.
    pub(crate) ready: i32,
}

/// The status while it is being written.
#[derive(Clone, Debug)]
pub(crate) struct Count {
    pub(crate) status: JobStatus,
    /// Pods whose finalizer is removed once the status is written.
    pub(crate) release: Vec<Arc<Pod>>,
    /// The Job was suspended or resumed: reason and message of the event.
    pub(crate) event: Option<(&'static str, &'static str)>,
    /// The uids of pods that still have their finalizer.
    tracked: BTreeSet<String>,
    /// The Job's final condition, to be set once all pods are counted.
    end: Option<JobCondition>,
}

/// Computes the status after the pod creations and deletions, including newly finished pods.
pub(crate) fn count(seen: &SyncInput<'_>, plan: &Plan, done: PodChanges, now: Timestamp) -> Count {
    let spec = seen.spec;
    let mut status = seen.status.clone();
    status.start_time = plan.start_time.map(whole_seconds);
    status.uncounted_terminated_pods.get_or_insert_default();
    let active = plan.active + done.created - done.deleted;
    status.active = unless_zero(active);
    status.ready = Some(plan.ready - done.ready);
    status.terminating = Some(plan.terminating + done.deleted);
    let (mut end, mut event) = (plan.end.clone(), None);
    if let Change::Stop(_) = plan.change {
        // Pods that are not yet deleted, or not yet observed, would be left behind.
        if active > 0 || !seen.settled {
            end = None;
        }
    } else if active == 0 && plan.succeeded >= spec.completions.unwrap_or(1) {
        let message = "Reached expected number of succeeded pods";
        end = Some(condition("SuccessCriteriaMet", "CompletionsReached", message, now));
    } else if !matches!(plan.change, Change::Unjudged) {
        event = rest(&mut status, suspended(spec), now);
    }
    let tracked = seen.pods.iter().filter(|pod| is_tracked(pod)).map(|pod| uid(&**pod).to_owned());
    let tracked = tracked.filter(|uid| !seen.released.contains(uid)).collect();
    let mut count = Count { status, release: Vec::new(), event, tracked, end };
    count.settle(&BTreeSet::new());
    let all = count.take_in(seen, plan);
    if let Some(indexes) = &plan.indexes {
        let text = |text: String| (!text.is_empty()).then_some(text);
        count.status.succeeded = unless_zero(indexes.succeeded.total());
        count.status.completed_indexes = text(indexes.succeeded.to_string());
        count.status.failed_indexes = indexes.failed.as_ref().map(ToString::to_string);
    }
    count.announce(now);
    if !all {
        count.end = None;
    }
    count
}

/// Sets the Suspended condition. Resuming a Job resets its start time.
fn rest(status: &mut JobStatus, suspended: bool, now: Timestamp) -> Option<(&'static str, &'static str)> {
    let (value, reason, event, message) = match suspended {
        true => ("True", "JobSuspended", "Suspended", "Job suspended"),
        false => ("False", "JobResumed", "Resumed", "Job resumed"),
    };
    let desired = JobCondition { status: value.into(), ..condition("Suspended", reason, message, now) };
    if !set(&mut status.conditions, desired) {
        return None;
    }
    status.start_time = (!suspended).then(|| whole_seconds(now));
    Some((event, message))
}

/// Adds or updates a condition. A false condition is not added if there was none.
fn set(conditions: &mut Option<Vec<JobCondition>>, desired: JobCondition) -> bool {
    let list = conditions.get_or_insert_default();
    let changed = match list.iter_mut().find(|condition| condition.type_ == desired.type_) {
        Some(found) => {
            let same = |c: &JobCondition| (c.status.clone(), c.reason.clone(), c.message.clone());
            let changed = same(found) != same(&desired);
            if changed {
                *found = desired;
            }
            changed
        }
        None if desired.status == "False" => false,
        None => {
            list.push(desired);
            true
        }
    };
    if list.is_empty() {
        *conditions = None;
    }
    changed
}

impl Count {
    /// Moves UIDs into the counters for pods that no longer have the finalizer, including the `released`
    /// ones.
    pub(crate) fn settle(&mut self, released: &BTreeSet<String>) {
        self.tracked.retain(|uid| !released.contains(uid));
        let status = &mut self.status;
        let Some(uncounted) = &mut status.uncounted_terminated_pods else { return };
        let lists =
            [(&mut uncounted.succeeded, &mut status.succeeded), (&mut uncounted.failed, &mut status.failed)];
        for (uids, number) in lists {
            let named = uids.take().unwrap_or_default();
            let before = named.len();
            let left: Vec<String> = named.into_iter().filter(|uid| self.tracked.contains(uid)).collect();
            let counted = i32::try_from(before - left.len()).unwrap_or(i32::MAX);
            *number = unless_zero(number.unwrap_or_default().saturating_add(counted));
            *uids = (!left.is_empty()).then_some(left);
        }
    }

    /// Records pods that have finished, or that the Job's end terminates. Returns false if some are left for
    /// the next sync.
    fn take_in(&mut self, seen: &SyncInput<'_>, plan: &Plan) -> bool {
        let spec = seen.spec;
        let mut pods: Vec<&Arc<Pod>> =
            seen.pods.iter().filter(|pod| self.tracked.contains(uid(&***pod))).collect();
        if plan.indexes.is_some() {
            pods.stable_sort_by_key(|pod| index(&pod.metadata));
        }
        let deleted = seen.job.metadata.deletion_timestamp.is_some();
        // Pods that are stopped because the Job has failed count as failed too.
        let fails = self.end.as_ref().is_some_and(|end| end.type_ != "SuccessCriteriaMet");
        let uncounted = self.status.uncounted_terminated_pods.get_or_insert_default();
        let mut succeeded = uncounted.succeeded.take().unwrap_or_default();
        let mut failed = uncounted.failed.take().unwrap_or_default();
        let known = |uids: &[String]| uids.iter().cloned().collect_set();
        let (known_succeeded, known_failed) = (known(&succeeded), known(&failed));
        let (mut indexes, mut all) = (0, true);
        for pod in pods {
            let uid = uid(&**pod);
            let (has_succeeded, has_failed) = (pods::phase(pod) == "Succeeded", has_failed(spec, pod));
            let by_index = plan.indexes.as_ref();
            let index = by_index.and_then(|by_index| index_below(pod, by_index.completions));
            // Its replacement inherits the failure count from it.
            let awaited = by_index.zip(index).and_then(|(by_index, index)| by_index.last_failed.get(&index));
            let awaited = awaited.is_some_and(|last| last.metadata.uid == pod.metadata.uid);
            if !(deleted || self.end.is_some() || has_succeeded || has_failed && !awaited) {
                continue;
            }
            self.release.push(pod.clone());
            if has_succeeded && !known_failed.contains(uid) {
                match by_index {
                    Some(by_index) => {
                        indexes += usize::from(index.is_some_and(|index| !by_index.counted.contains(index)));
                    }
                    None if known_succeeded.contains(uid) => {}
                    None => succeeded.push(uid.to_owned()),
                }
            } else if (has_failed || fails)
                && !known_failed.contains(uid)
                && (by_index.is_none() || index.is_some())
                && evaluate(spec.pod_failure_policy.as_ref(), pod) != Verdict::Ignore
            {
                failed.push(uid.to_owned());
            }
            if indexes + succeeded.len() + failed.len() >= MAX_UNCOUNTED {
                all = false;
                break;
            }
        }
        uncounted.succeeded = (!succeeded.is_empty()).then_some(succeeded);
        uncounted.failed = (!failed.is_empty()).then_some(failed);
        all
    }

    /// Records the interim condition (FailureTarget or SuccessCriteriaMet) before the pods that caused it
    /// lose their finalizers.
    fn announce(&mut self, now: Timestamp) {
        let Some(end) = &mut self.end else { return };
        let last = match end.type_.as_str() {
            "FailureTarget" => "Failed",
            "SuccessCriteriaMet" => "Complete",
            _ => return,
        };
        if true_condition(&self.status, &end.type_).is_none() {
            self.status.conditions.get_or_insert_default().push(end.clone());
        }
        let text = |text: &Option<String>| text.clone().unwrap_or_default();
        *end = condition(last, &text(&end.reason), &text(&end.message), now);
    }

    /// Finishes the Job if no pod is left to count. Returns its final condition.
    pub(crate) fn finish(&mut self, now: Timestamp) -> Option<JobCondition> {
        let uncounted = self.status.uncounted_terminated_pods.as_ref();
        let left = uncounted.is_some_and(|pods| pods.succeeded.is_some() || pods.failed.is_some());
        if left || self.status.terminating.unwrap_or_default() > 0 {
            return None;
        }
        let text = |text: &Option<String>| text.clone().unwrap_or_default();
        let end = self.end.take()?;
        let end = condition(&end.type_, &text(&end.reason), &text(&end.message), now);
        set(&mut self.status.conditions, end.clone());
        if end.type_ == "Complete" {
            self.status.completion_time = end.last_transition_time.clone();
        }
        Some(end)
    }
}
