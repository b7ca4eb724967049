//! Deployments, ReplicaSets, StatefulSets, DaemonSets, Jobs and CronJobs.

use ordered::StableSort;
use tree::Value;

use super::{admission, owners, pods};
use crate::fields::Fields;
use crate::listing::Index;
use crate::report::{Cause, ObjectRef, Problem, Severity};
use crate::resource::{JOBS, PODS};
use crate::view::View;

static BY_CONTROLLER: Index = Index {
    name: "controller",
    keys: |object| Vec::from_iter(object.controller().map(|owner| owner.text("uid").to_owned())),
};

/// The workload's pods. `None` if they cannot be read.
fn own_pods<'a>(view: &View<'a>, workload: &Value) -> Option<Vec<&'a Value>> {
    let reference = ObjectRef::from(workload);
    let mut pods = view.selected(&PODS, workload.namespace(), &workload.selector("spec.selector"))?;
    pods.retain(|pod| {
        pod.controller().is_some_and(|owner| owner.text("uid") == workload.uid())
            || owners::workload(pod) == reference
    });
    pods.iter().for_each(|pod| view.cover(pod));
    Some(pods)
}

pub fn examine(view: &View, workload: &Value) -> Vec<Problem> {
    let [desired, created, ready] = match workload.kind() {
        "DaemonSet" => {
            ["status.desiredNumberScheduled", "status.currentNumberScheduled", "status.numberReady"]
        }
        _ => ["spec.replicas", "status.replicas", "status.readyReplicas"],
    }
    .map(|path| workload.int(path));
    let timed_out = workload.condition("Progressing", "False");
    let mut finding = pods::readiness(ready, desired);
    if timed_out.is_some() {
        finding = format!("the rollout is stuck, {finding}");
    }
    let mut own = own_pods(view, workload);
    // Pods that have ended were replaced, and matter only while their successors are not ready either.
    own.iter_mut().for_each(|own| own.retain(|pod| !pod.has_ended() || pod.is_deleted() || ready < desired));
    let (outdated, current): (Vec<&Value>, Vec<&Value>) =
        own.iter().flatten().partition(|pod| holds_rollout(workload, pod));
    let mut problems = pods::grouped(view, &current);
    problems.extend(pods::grouped(view, &outdated).into_iter().map(outdated_pod));
    for problem in problems.iter_mut().filter(|problem| problem.cause == Cause::PodFailed) {
        problem.severity = Severity::Warning;
    }
    let refusal = match workload.kind() {
        "Deployment" | "ReplicaSet" => {
            workload.condition("ReplicaFailure", "True").map(|it| it.text("message"))
        }
        // A StatefulSet creates no pod while an earlier one is not ready, so an event would be an old one.
        "StatefulSet" if !problems.iter().all(Problem::is_forecast) => None,
        _ if created < desired => view.last_event(workload, &["FailedCreate"]),
        _ => None,
    };
    let mut problems: Vec<Problem> =
        problems.into_iter().map(|problem| problem.via(workload, &finding)).collect();
    problems
        .extend(refusal.map(|message| admission::refused(workload, &finding, message, desired - created)));

    let has_old_pods = workload.int("status.updatedReplicas") < created;
    let is_rolling = workload.kind() == "Deployment" && has_old_pods;
    if is_rolling && workload.flag("spec.paused") {
        let problem =
            Problem::new(Cause::RolloutStuck, workload, &finding, "the rollout is paused").warning();
        problems.push(problem.fix("resume it").command_on("rollout resume", workload));
    } else if is_rolling && timed_out.is_some() {
        for problem in problems.iter_mut().filter(|problem| problem.is_error()) {
            problem.details.push(
                "pods of the previous revision remain; `kubectl rollout undo` goes back to it".to_owned(),
            );
        }
    }
    if let Some(condition) = timed_out.filter(|_| !problems.iter().any(Problem::is_error)) {
        let problem = Problem::new(
            Cause::RolloutStuck,
            workload,
            &finding,
            "the rollout has passed its progress deadline",
        );
        let problem = problem
            .detail(condition.text("message"))
            .fix("see why the new pods are not available, or go back");
        problems.push(problem.command_on("rollout undo", workload));
    }
    if problems.iter().all(Problem::is_forecast) && ready < desired {
        let is_observed = workload.int("status.observedGeneration") >= workload.int("metadata.generation");
        let fix = if is_observed { "see its events" } else { "check that the controller manager runs" };
        // The status lags behind the pods.
        let is_lagging = own.iter().flatten().filter(|pod| pod.is_ready()).count() as i64 >= desired;
        let problem = Problem::new(
            Cause::NotReady,
            workload,
            finding,
            "pods are not ready, and the cause is not known",
        );
        let problem = if ready > 0 { problem.warning() } else { problem };
        let age = view.age(workload, "metadata.creationTimestamp");
        problems
            .push(problem.fix(fix).command_on("describe", workload).settling(age).transient_if(is_lagging));
    }
    problems
}

/// A StatefulSet does not replace a pod that is not ready, even after its template was corrected.
fn holds_rollout(workload: &Value, pod: &Value) -> bool {
    let (expected, own) = (workload.text("status.updateRevision"), pod.label("controller-revision-hash"));
    workload.text("spec.podManagementPolicy") == "OrderedReady"
        && workload.text("spec.updateStrategy.type") == "RollingUpdate"
        && workload.int("spec.updateStrategy.rollingUpdate.partition") == 0
        && !(expected.is_empty() || own.is_empty() || own == expected)
        && !(pod.is_ready() || pod.is_deleted())
}

/// Restates the problem of such a pod, unless a new template cannot have solved it.
fn outdated_pod(problem: Problem) -> Problem {
    if !problem.is_error()
        || matches!(
            problem.cause,
            Cause::NodeNotReady | Cause::UnboundClaim | Cause::VolumeStranded | Cause::VolumeFull
        )
    {
        return problem;
    }
    let summary = "the rollout waits for a pod of an earlier revision that is not ready";
    Problem::new(Cause::RolloutStuck, problem.object.clone(), problem.summary, summary)
        .fix("delete the pod; it comes back with the current template")
        .command_on("delete", problem.object)
}

pub fn job(view: &View, job: &Value) -> Vec<Problem> {
    let is_idle = job.condition("Complete", "True").is_some() || job.flag("spec.suspend");
    let mut own = own_pods(view, job).unwrap_or_default();
    own.retain(|pod| !is_idle || pod.is_deleted());
    let failure = job.condition("Failed", "True");
    let finding = failure.map_or("not complete".to_owned(), |it| format!("failed: {}", it.text("reason")));
    let mut problems =
        pods::grouped(view, &own).into_iter().map(|it| it.via(job, &finding)).collect::<Vec<_>>();
    if !problems.is_empty() || is_idle {
        return problems;
    }
    if let Some(failure) = failure {
        let fix = match failure.text("reason") {
            "DeadlineExceeded" => "raise activeDeadlineSeconds, and create the Job again",
            _ => {
                "its pods are gone; create it again with restartPolicy Never, which keeps them and their logs"
            }
        };
        let problem = Problem::new(Cause::JobFailed, job, finding, "the Job has failed");
        problems.push(problem.detail(failure.text("message")).fix(fix));
    } else if job.int("status.active") == 0 {
        let refusal = view.last_event(job, &["FailedCreate"]);
        problems.extend(refusal.map(|message| admission::refused(job, &finding, message, 1)));
    }
    problems
}

/// Only the latest Job counts.
pub fn cron_job(view: &View, cron_job: &Value) -> Vec<Problem> {
    let listing = view.listing(&JOBS, cron_job.namespace());
    let mut jobs = listing.map(|jobs| jobs.with_key(&BY_CONTROLLER, cron_job.uid())).unwrap_or_default();
    jobs.retain(|job| !job.is_deleted() && job.namespace() == cron_job.namespace());
    jobs.stable_sort_by_key(|job| job.time("metadata.creationTimestamp"));
    let problems = jobs.pop().map(|latest| super::examine(view, latest)).unwrap_or_default();
    for earlier in jobs.into_iter().filter(|job| view.is_overview && job.int("status.active") == 0) {
        view.cover(earlier);
        own_pods(view, earlier);
    }
    problems.into_iter().map(|problem| problem.via(cron_job, "its latest Job has a problem")).collect()
}
