//! A pod, in the order of its life: scheduling, node, volumes, containers, readiness, deletion.

use std::collections::BTreeMap;

use tree::Value;

use super::{configuration, containers, deletion, forecasts, mounts, nodes, owners, scheduling, volumes};
use crate::fields::Fields;
use crate::report::{Cause, ObjectRef, Problem, SETTLE_SECONDS};
use crate::text::{count, duration};
use crate::view::View;

pub fn examine(view: &View, pod: &Value) -> Vec<Problem> {
    view.cover(pod);
    let node = pod.text("spec.nodeName");
    let node_down = |finding: &str| {
        let problem = if node.is_empty() || pod.has_ended() { None } else { nodes::not_ready(view, node) };
        problem.map(|problem| vec![problem.via(pod, finding)])
    };
    if pod.is_deleted() {
        let is_overdue = view.age(pod, "metadata.deletionTimestamp") > 0;
        let stuck = is_overdue.then(|| node_down("Terminating")).flatten();
        return stuck.unwrap_or_else(|| deletion::examine(view, pod));
    }
    match pod.text("status.phase") {
        "Succeeded" => Vec::new(),
        "Failed" => failed(view, pod),
        _ if node.is_empty() => scheduling::examine(view, pod),
        _ if pod.is_ready() => with_full_volumes(view, pod, containers::examine(view, pod)),
        _ => node_down("not ready").unwrap_or_else(|| {
            let problems = containers::examine(view, pod);
            with_full_volumes(view, pod, if problems.is_empty() { not_ready(view, pod) } else { problems })
        }),
    }
}

/// A full volume takes the place of the crashes and failing probes that it causes, and gets their log.
fn with_full_volumes(view: &View, pod: &Value, problems: Vec<Problem>) -> Vec<Problem> {
    let mut full = volumes::of_pod(view, pod);
    let Some(first) = full.first_mut() else {
        let filling = if pod.is_ready() { forecasts::of_pod(view, pod) } else { Vec::new() };
        return [problems, filling].concat();
    };
    let (effects, others): (Vec<_>, Vec<_>) = problems
        .into_iter()
        .partition(|it| matches!(it.cause, Cause::CrashLoop | Cause::ContainerFailed | Cause::ProbeFailing));
    if let Some(effect) = effects.into_iter().next() {
        first.details.insert(0, effect.summary);
        first.follow_up = effect.follow_up;
    }
    full.extend(others);
    full
}

/// Examines the pods of one workload, and makes one problem of those that are equal.
pub fn grouped(view: &View, pods: &[&Value]) -> Vec<Problem> {
    let mut groups = BTreeMap::<(bool, Cause, String), (Problem, usize)>::new();
    for problem in pods.iter().flat_map(|pod| examine(view, pod)) {
        let key = (problem.is_transient, problem.cause, problem.summary.clone());
        match groups.get_mut(&key) {
            Some((first, others)) => {
                first.severity = first.severity.min(problem.severity);
                *others += 1;
            }
            None => drop(groups.insert(key, (problem, 0))),
        }
    }
    let problems = groups.into_values().map(|(mut problem, others)| {
        if others > 0 {
            problem.chain[0].finding += &format!(" (and {})", count(others, "more pod"));
        }
        problem
    });
    problems.collect()
}

/// Examines pods of any owners. The chains start at their workloads.
pub fn by_workload(view: &View, pods: &[&Value]) -> Vec<Problem> {
    let mut workloads = BTreeMap::<ObjectRef, Vec<&Value>>::new();
    for pod in pods {
        workloads.entry(owners::workload(pod)).or_default().push(pod);
    }
    let mut problems = Vec::new();
    for (workload, pods) in workloads {
        let finding = readiness(pods.iter().filter(|pod| pod.is_ready()).count() as i64, pods.len() as i64);
        problems.extend(grouped(view, &pods).into_iter().map(|problem| {
            if problem.object == workload { problem } else { problem.via(workload.clone(), &finding) }
        }));
    }
    problems
}

pub fn readiness(ready: i64, all: i64) -> String {
    format!("{ready} of {} ready", count(all, "pod"))
}

fn failed(view: &View, pod: &Value) -> Vec<Problem> {
    let reason = pod.text("status.reason");
    let problems = if reason.is_empty() { containers::examine(view, pod) } else { Vec::new() };
    if !problems.is_empty() {
        return problems;
    }
    let (summary, fix) = match reason {
        "Evicted" => {
            ("the pod was evicted from its node", "request as much as the pod uses, or free that on the node")
        }
        "DeadlineExceeded" => ("the pod ran past its deadline", "raise activeDeadlineSeconds"),
        _ => ("the pod has failed, and is not restarted", "delete it, and create it again if it is needed"),
    };
    let problem = Problem::new(Cause::PodFailed, pod, format!("Failed {reason}"), summary);
    vec![problem.detail(pod.text("status.message")).fix(fix)]
}

/// A pod whose containers show no error.
fn not_ready(view: &View, pod: &Value) -> Vec<Problem> {
    // Once there is a sandbox, the volumes are mounted, and events about them are history.
    if pod.text("status.phase") == "Pending" && pod.condition("PodReadyToStartContainers", "True").is_none() {
        let problems = configuration::of_volumes(view, pod);
        if !problems.is_empty() {
            return problems;
        }
        if let Some(problem) = setup_failure(view, pod) {
            return vec![problem];
        }
    }
    let since = pod.condition("Ready", "False").map(|condition| view.age(condition, "lastTransitionTime"));
    let age = since.unwrap_or_else(|| view.age(pod, "metadata.creationTimestamp"));
    let finding = format!("not ready for {}", duration(age));
    let mut gates = pod.items("spec.readinessGates").iter().map(|gate| gate.text("conditionType"));
    let gate = gates.find(|gate| pod.condition(gate, "True").is_none());
    let mut initializing = pod.items("status.initContainerStatuses").iter();
    let initializing =
        initializing.find(|status| !status.at("state.running").is_null() && !status.flag("ready"));
    let problem = if let Some(gate) = gate.filter(|_| pod.condition("ContainersReady", "True").is_some()) {
        Problem::new(Cause::NotReady, pod, finding, format!("the pod waits for its readiness gate {gate}"))
            .fix("check the controller that sets this condition")
    } else if let Some(status) = initializing {
        let name = status.text("name");
        let problem =
            Problem::new(Cause::NotReady, pod, finding, format!("init container {name} has not finished"));
        containers::with_log(problem.fix("its log may say what it waits for"), pod, name, false)
    } else {
        let event = view.events(pod).into_iter().find(|event| event.text("reason") != "FailedScheduling");
        let is_starting = pod.text("status.phase") == "Pending" && age < SETTLE_SECONDS;
        let summary = if is_starting {
            "the pod is starting"
        } else {
            "the pod is not ready, and the cause is not known"
        };
        Problem::new(Cause::NotReady, pod, finding, summary)
            .detail(event.map(|event| event.text("message")).unwrap_or_default())
            .fix("it may still be starting or pulling its image; its events say how far it is")
            .command_on("describe", pod)
    };
    vec![problem.settling(age)]
}

/// What the kubelet failed to do before the first container. Only events have it.
fn setup_failure(view: &View, pod: &Value) -> Option<Problem> {
    let age = view.age(pod, "metadata.creationTimestamp");
    if let Some(message) = view.last_event(pod, &["FailedMount", "FailedAttachVolume", "FailedMapVolume"]) {
        return Some(mounts::of_event(pod, message));
    }
    let message = view.last_event(pod, &["FailedCreatePodSandBox", "NetworkNotReady"])?;
    let problem =
        Problem::new(Cause::CannotStart, pod, "ContainerCreating", "the pod's sandbox cannot be created");
    let fix =
        format!("check the container runtime and the pod network on the node {}", pod.text("spec.nodeName"));
    Some(problem.detail(message).fix(fix).settling(age))
}
