//! What is counted of Jobs, under upstream's names.

use api::batch::v1::{JobCondition, JobStatus};

use client::Event;
use tokio::time::Instant;

use super::indexes::Indexes;
use super::plan::Change;
use super::{Controller, facts, pod_failure_policy};
use crate::metrics::Metric;
use crate::observed::Pod;
use crate::workloads::{Job, JobSpec};
use crate::{Error, Result, pods};

const SYNCS: Metric = Metric::counter("job_controller_job_syncs_total", "Looks at Jobs.");
const SYNC_TIME: Metric = Metric::histogram(
    "job_controller_job_sync_duration_seconds",
    "How long a look at a Job took.",
    (0.004, 2.0, 15),
);
const FINISHED: Metric = Metric::counter("job_controller_jobs_finished_total", "Jobs that have ended.");
const PODS_FINISHED: Metric =
    Metric::counter("job_controller_job_pods_finished_total", "Pods that have ended and are counted.");
const INDEXES_FINISHED: Metric =
    Metric::counter("job_controller_job_finished_indexes_total", "Indexes of Jobs that have ended.");
const PODS_CREATED: Metric =
    Metric::counter("job_controller_job_pods_creation_total", "Pods that were to be made for Jobs.");
const BY_POLICY: Metric = Metric::counter(
    "job_controller_pod_failures_handled_by_failure_policy_total",
    "Failed pods that a rule of their Job's pod failure policy was about, by its action.",
);
const TRACKED: Metric = Metric::counter(
    "job_controller_terminated_pods_tracking_finalizer_total",
    "Pods that have ended and got, or lost, the finalizer by which they are counted.",
);
const EXTERNAL: Metric =
    Metric::counter("job_controller_jobs_by_external_controller_total", "Jobs that others look after.");
const STALE: Metric =
    Metric::counter("job_controller_stale_sync_skips_total", "Looks at Jobs that the store was behind for.");

/// What a sync did, once it was clear that there is something to look after.
pub(super) struct Looked {
    indexed: bool,
    action: &'static str,
}

impl Looked {
    pub(super) fn at(spec: &JobSpec) -> Looked {
        Looked { indexed: facts::indexed(spec).is_some(), action: "reconciling" }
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
    pub(super) fn count_sync(&self, begun: Instant, looked: Option<Looked>, done: &Result<()>) {
        let metrics = &self.context.metrics;
        if let Err(Error::Behind(_)) = done {
            metrics.add(&STALE, &[("group", "batch"), ("resource", "jobs")], 1);
        }
        if let Some(Looked { indexed, action }) = looked {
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

    /// After the pods of a sync were asked for.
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

    /// After a status was written.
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

    /// After a pod that has failed was counted.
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
