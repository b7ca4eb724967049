//! The Job controller's metrics, under upstream's names.

use api::batch::v1::{JobCondition, JobStatus};

use client::Event;
use tokio::time::Instant;

use super::indexes::Indexes;
use super::plan::Change;
use super::{Controller, facts, pod_failure_policy};
use crate::cached_pod::Pod;
use crate::metrics::Metric;
use crate::workloads::{Job, JobSpec};
use crate::{Error, Result, pods};

const SYNCS: Metric = Metric::counter("job_controller_job_syncs_total", "Number of Job syncs.");
const SYNC_TIME: Metric = Metric::histogram(
    "job_controller_job_sync_duration_seconds",
    "Duration of a Job sync.",
    (0.004, 2.0, 15),
);
const FINISHED: Metric = Metric::counter("job_controller_jobs_finished_total", "Number of finished Jobs.");
const PODS_FINISHED: Metric = Metric::counter(
    "job_controller_job_pods_finished_total",
    "Number of finished pods that have been counted.",
);
const INDEXES_FINISHED: Metric =
    Metric::counter("job_controller_job_finished_indexes_total", "Number of finished indexes.");
const PODS_CREATED: Metric =
    Metric::counter("job_controller_job_pods_creation_total", "Number of pod creation requests for Jobs.");
const BY_POLICY: Metric = Metric::counter(
    "job_controller_pod_failures_handled_by_failure_policy_total",
    "Number of failed pods that matched a pod failure policy rule, by action.",
);
const TRACKED: Metric = Metric::counter(
    "job_controller_terminated_pods_tracking_finalizer_total",
    "Number of terminated pods that gained or lost the job tracking finalizer.",
);
const EXTERNAL: Metric = Metric::counter(
    "job_controller_jobs_by_external_controller_total",
    "Number of Jobs managed by an external controller.",
);
const STALE: Metric = Metric::counter(
    "job_controller_stale_sync_skips_total",
    "Number of Job syncs skipped because the informer cache was stale.",
);

/// The metric labels of a sync that found a Job to reconcile.
pub(super) struct SyncLabels {
    indexed: bool,
    action: &'static str,
}

impl SyncLabels {
    pub(super) fn at(spec: &JobSpec) -> SyncLabels {
        SyncLabels { indexed: facts::indexed(spec).is_some(), action: "reconciling" }
    }

    pub(super) fn decided(&mut self, change: &Change) {
        self.action = match change {
            Change::Unjudged | Change::Stop(_) => "reconciling",
            Change::Right => "tracking",
            Change::Create(_) => "pods_created",
            Change::Delete(_) => "pods_deleted",
        };
    }
}

fn mode(indexed: bool) -> &'static str {
    if indexed { "Indexed" } else { "NonIndexed" }
}

fn number(number: i32) -> usize {
    usize::try_from(number).unwrap_or_default()
}

impl Controller {
    pub(super) fn count_sync(&self, begun: Instant, looked: Option<SyncLabels>, done: &Result<()>) {
        let metrics = &self.context.metrics;
        if let Err(Error::Behind(_)) = done {
            metrics.add(&STALE, &[("group", "batch"), ("resource", "jobs")], 1);
        }
        if let Some(SyncLabels { indexed, action }) = looked {
            let result = if done.is_ok() { "success" } else { "error" };
            let labels = [("action", action), ("completion_mode", mode(indexed)), ("result", result)];
            metrics.add(&SYNCS, &labels, 1);
            metrics.took(&SYNC_TIME, &labels, begun);
        }
    }

    pub(super) fn count_seen(&self, event: &Event<Job>) {
        if let Event::Added(job) = event
            && let Some(manager) = facts::managed_elsewhere(job)
        {
            self.context.metrics.add(&EXTERNAL, &[("controller_name", manager)], 1);
        }
    }

    pub(super) fn count_pod(&self, event: &Event<Pod>) {
        let waits = |pod: &Pod| pods::is_terminal(pod) && facts::is_tracked(pod);
        let (was, is) = match event {
            Event::Added(new) => (false, waits(new)),
            Event::Updated { old, new } => (waits(old), waits(new)),
            Event::Deleted(old) => (waits(old), false),
        };
        if was != is {
            let event = if is { "add" } else { "delete" };
            self.context.metrics.add(&TRACKED, &[("event", event)], 1);
        }
    }

    /// Counts the pod creation requests of a sync.
    pub(super) fn count_created(&self, job: &Job, succeeded: usize, failed: usize) {
        let (spec, status) = (job.spec.as_ref(), job.status.as_ref());
        let has_failed = status.and_then(|status| status.failed).unwrap_or_default() > 0;
        let leaving = status.and_then(|status| status.terminating).unwrap_or_default() > 0;
        let policy = spec.and_then(|spec| spec.pod_replacement_policy.as_deref());
        let reason = match (policy, has_failed) {
            (Some("Failed"), true) => "recreate_failed",
            (_, failed) if failed || leaving => "recreate_terminating_or_failed",
            _ => "new",
        };
        for (status, count) in [("succeeded", succeeded), ("failed", failed)] {
            if count > 0 {
                let labels = [("reason", reason), ("status", status)];
                self.context.metrics.add(&PODS_CREATED, &labels, count);
            }
        }
    }

    /// Counts the finished pods and indexes after a status write.
    pub(super) fn count_ended(&self, spec: &JobSpec, before: Option<&JobStatus>, now: &JobStatus) {
        let metrics = &self.context.metrics;
        let none = JobStatus::default();
        let before = before.unwrap_or(&none);
        let more = |count: &dyn Fn(&JobStatus) -> i32| number(count(now) - count(before));
        let mut succeeded = more(&|status| status.succeeded.unwrap_or_default());
        let indexed = facts::indexed(spec);
        if let Some(completions) = indexed {
            let total = |text: &Option<String>| {
                Indexes::parse(text.as_deref().unwrap_or_default(), completions).total()
            };
            succeeded = more(&|status| total(&status.completed_indexes));
            let limit = if spec.backoff_limit_per_index.is_some() { "perIndex" } else { "global" };
            let failed = more(&|status| total(&status.failed_indexes));
            for (status, count) in [("succeeded", succeeded), ("failed", failed)] {
                if count > 0 {
                    metrics.add(&INDEXES_FINISHED, &[("backoffLimit", limit), ("status", status)], count);
                }
            }
        }
        let failed = more(&|status| status.failed.unwrap_or_default());
        for (result, count) in [("succeeded", succeeded), ("failed", failed)] {
            let labels = [("completion_mode", mode(indexed.is_some())), ("result", result)];
            metrics.add(&PODS_FINISHED, &labels, count);
        }
    }

    /// Counts a failed pod after it was added to the status.
    pub(super) fn count_failure(&self, spec: &JobSpec, pod: &Pod) {
        let action = pod_failure_policy::action(spec.pod_failure_policy.as_ref(), pod);
        if let Some(action) = action.filter(|_| facts::has_failed(spec, pod)) {
            self.context.metrics.add(&BY_POLICY, &[("action", action)], 1);
        }
    }

    pub(super) fn count_finished(&self, job: &Job, end: &JobCondition) {
        let indexed = job.spec.as_ref().is_some_and(|spec| facts::indexed(spec).is_some());
        let result = if end.type_ == "Complete" { "succeeded" } else { "failed" };
        let reason = end.reason.as_deref().unwrap_or_default();
        let labels = [("completion_mode", mode(indexed)), ("reason", reason), ("result", result)];
        self.context.metrics.add(&FINISHED, &labels, 1);
    }
}
