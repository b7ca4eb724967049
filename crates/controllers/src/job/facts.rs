//! Accessors for a Job's spec and for its pods' labels and annotations, with their defaults.

use api::batch::v1::{JobCondition, JobStatus};
use api::meta::v1::ObjectMeta;

use crate::cached_pod::Pod;
use crate::pods;
use crate::workloads::{Job, JobSpec};

/// The finalizer that keeps a pod until it has been counted.
pub(crate) const FINALIZER: &str = "batch.kubernetes.io/job-tracking";
/// The completion index, as annotation and as label.
pub(crate) const INDEX: &str = "batch.kubernetes.io/job-completion-index";
/// The number of earlier failures of this index, with `backoffLimitPerIndex`.
pub(crate) const FAILURES: &str = "batch.kubernetes.io/job-index-failure-count";
/// The number of earlier failures that the pod failure policy ignores. They count only for the back-off.
pub(crate) const IGNORED_FAILURES: &str = "batch.kubernetes.io/job-index-ignored-failure-count";
/// The value of `spec.managedBy` that means this controller.
const THIS_CONTROLLER: &str = "kubernetes.io/job-controller";

/// The condition of this type, if it is true.
pub(crate) fn true_condition<'a>(status: &'a JobStatus, kind: &str) -> Option<&'a JobCondition> {
    status.conditions.iter().flatten().find(|condition| condition.type_ == kind && condition.status == "True")
}

/// The Job's terminal condition, if it has finished.
pub(crate) fn finished(job: &Job) -> Option<&JobCondition> {
    let ends = |condition: &&JobCondition| {
        matches!(condition.type_.as_str(), "Complete" | "Failed") && condition.status == "True"
    };
    job.status.as_ref()?.conditions.iter().flatten().find(ends)
}

/// The external controller that manages the Job instead of this one (KEP-4368).
pub(crate) fn managed_elsewhere(job: &Job) -> Option<&str> {
    job.spec.as_ref()?.managed_by.as_deref().filter(|manager| *manager != THIS_CONTROLLER)
}

/// `spec.completions` of an Indexed Job, which always has them; `None` for other Jobs.
pub(crate) fn indexed(spec: &JobSpec) -> Option<i32> {
    (spec.completion_mode.as_deref() == Some("Indexed")).then(|| spec.completions.unwrap_or_default())
}

/// `spec.suspend`.
pub(crate) fn suspended(spec: &JobSpec) -> bool {
    spec.suspend == Some(true)
}

/// Whether a pod is replaced only once it has terminated, not as soon as it is being deleted (KEP-3939).
pub(crate) fn replaces_only_failed(spec: &JobSpec) -> bool {
    spec.pod_replacement_policy.as_deref() == Some("Failed") || spec.pod_failure_policy.is_some()
}

/// Whether a pod counts as failed: it has failed, or is being deleted and is replaced at once.
pub(crate) fn has_failed(spec: &JobSpec, pod: &Pod) -> bool {
    match pods::phase(pod) {
        "Failed" => true,
        "Succeeded" => false,
        _ => !replaces_only_failed(spec) && pod.metadata.deletion_timestamp.is_some(),
    }
}

/// Whether the pod still has the tracking finalizer, and so has not been counted.
pub(crate) fn is_tracked(pod: &Pod) -> bool {
    pod.metadata.finalizers.iter().flatten().any(|finalizer| finalizer == FINALIZER)
}

/// The completion index of a pod.
pub(crate) fn index(pod: &ObjectMeta) -> Option<i32> {
    annotation(pod, INDEX)?.parse().ok().filter(|index| *index >= 0)
}

/// The completion index, if it is (still) in the Job's range.
pub(crate) fn index_below(pod: &Pod, completions: i32) -> Option<i32> {
    index(&pod.metadata).filter(|index| *index < completions)
}

/// The counted and the ignored failures of earlier pods with the same index.
pub(crate) fn earlier_failures(pod: &Pod) -> (i32, i32) {
    let number = |key| annotation(&pod.metadata, key).and_then(|text| text.parse().ok()).unwrap_or(0).max(0);
    (number(FAILURES), number(IGNORED_FAILURES))
}

fn annotation<'a>(pod: &'a ObjectMeta, key: &str) -> Option<&'a str> {
    pod.annotations.as_ref()?.get(key).map(String::as_str)
}
