//! Pods without a node. The scheduler's own plugins find the smallest change that would give them one.

use std::collections::BTreeSet;

use scheduler::advice::{Change, Explanation, named};
use scheduler::advisor::Advisor;
use tree::Value;

use super::{claims, owners};
use crate::fields::Fields;
use crate::report::{Cause, FollowUp, Problem};
use crate::resource::{CLAIMS, NAMESPACES, NODES, PODS, STORAGE_CLASSES, VOLUMES};
use crate::text::{count, duration, some_of};
use crate::view::View;

/// How many problems of a report get advice. Each costs a pass over all nodes.
const MAX_ADVICE: usize = 50;

pub fn examine(view: &View, pod: &Value) -> Vec<Problem> {
    let age = view.age(pod, "metadata.creationTimestamp");
    let finding = format!("Pending for {}", duration(age));
    let gates = pod.items("spec.schedulingGates");
    if !gates.is_empty() {
        let summary = format!(
            "the pod is held by the scheduling gate {}",
            some_of(gates.iter().map(|it| it.text("name")))
        );
        let problem = Problem::new(Cause::SchedulingGated, pod, finding, summary).warning();
        return vec![problem.fix("check the controller that removes the gate").settling(age)];
    }
    let problems = claims::of_pod(view, pod);
    if !problems.is_empty() {
        return problems;
    }
    let scheduler = pod.text("spec.schedulerName");
    let group = pod.text("spec.schedulingGroup.podGroupName");
    let Some(condition) = pod.condition("PodScheduled", "False") else {
        if !group.is_empty() {
            let problem = Problem::new(
                Cause::Unschedulable,
                pod,
                finding,
                format!("the pod waits for its PodGroup {group}"),
            );
            return vec![
                problem.fix("check that the PodGroup exists, and has at least minCount pods").settling(age),
            ];
        }
        let summary = format!("the scheduler {scheduler} has not handled the pod");
        let problem = Problem::new(Cause::Unschedulable, pod, finding, summary);
        return vec![problem.fix("check that this scheduler runs").settling(age)];
    };
    // The sentences after the first are about preemption.
    let message = condition.text("message");
    let reasons = message.split_once("nodes are available: ").map_or(message, |(_, reasons)| reasons);
    let reasons = reasons.split(". ").next().unwrap_or(reasons).trim_end_matches('.');
    let mut problem =
        Problem::new(Cause::Unschedulable, pod, finding, format!("no node can take the pod: {reasons}"))
            .fix("change what the pod asks for, or add a node that offers it");
    if !group.is_empty() {
        return vec![
            problem.fix(format!("make space for all pods of the PodGroup {group}, or lower its minCount")),
        ];
    }
    // The advisor knows the default profile only, and no devices.
    if scheduler == "default-scheduler" && pod.items("spec.resourceClaims").is_empty() {
        problem.follow_up = Some(FollowUp::Advice(pod.clone()));
    }
    vec![problem]
}

pub fn add_advice(view: &View, problems: &mut [Problem]) {
    let pod_of = |problem: &Problem| match &problem.follow_up {
        Some(FollowUp::Advice(pod)) => Some(pod.clone()),
        _ => None,
    };
    let mut desired: Vec<(Value, &mut Problem)> =
        problems.iter_mut().filter_map(|it| Some((pod_of(it)?, it))).collect();
    if desired.len() > MAX_ADVICE {
        let rest = count(desired.len() - MAX_ADVICE, "more problem");
        view.note_unknown(format!("no scheduling advice was computed for {rest}; ask about one object"));
        desired.truncate(MAX_ADVICE);
    }
    if desired.is_empty() {
        return;
    }
    // Without the nodes, the pods of all namespaces would be read in vain.
    let Some(nodes) = view.list(&NODES, "") else { return };
    let Some(pods) = view.list(&PODS, "") else { return };
    let mut lists = vec![nodes, pods];
    let mut with_storage = BTreeSet::new();
    desired.retain(|(pod, _)| {
        if claims::names(pod).is_empty() {
            return true;
        }
        let storage =
            [view.list(&CLAIMS, pod.namespace()), view.list(&VOLUMES, ""), view.list(&STORAGE_CLASSES, "")];
        if with_storage.insert(pod.namespace().to_owned()) {
            lists.extend(storage.into_iter().flatten().take(if with_storage.len() == 1 { 3 } else { 1 }));
        }
        storage.iter().all(Option::is_some)
    });
    lists.extend(view.optional(|| view.list(&NAMESPACES, "")));
    if !view.is_complete() {
        return;
    }
    let advise = || {
        let mut advisor = Advisor::new(lists.into_iter().flatten())?;
        for (pod, problem) in desired {
            *problem = advised(problem.clone(), &pod, &advisor.explain(&pod)?);
        }
        Ok::<(), serde_json::Error>(())
    };
    if let Err(error) = advise() {
        view.note_unknown(format!("cannot compute scheduling advice: {error}"));
    }
}

fn advised(mut problem: Problem, pod: &Value, explanation: &Explanation) -> Problem {
    if explanation.nodes == 0 {
        return problem.fix("add a node");
    }
    if !explanation.fits.is_empty() {
        let fix =
            "wait for the scheduler's next attempt; if the pod stays, check the scheduler's configuration";
        return problem
            .detail(format!("by the default rules it fits on {} now", named(&explanation.fits)))
            .fix(fix);
    }
    let Some(((change, nodes), others)) = explanation.changes.split_first() else {
        for (_, reason, nodes) in explanation.reasons.iter().take(5) {
            problem = problem.detail(format!("{}: {reason}", named(nodes)));
        }
        return problem
            .fix("no single change is enough: change what the pod asks for, or add a node that offers it");
    };
    for (change, nodes) in others.iter().take(3) {
        problem = problem.detail(format!("this would do too: {change}, on {}", named(nodes)));
    }
    let node = nodes.iter().min().map(AsRef::as_ref).unwrap_or_default();
    match change {
        Change::Uncordon => problem.fix(format!("uncordon {node}")).command("", "uncordon {}", &[node]),
        Change::LabelNode { key, value } => problem
            .fix(format!("label a node {key}={value}, if it qualifies: {}", named(nodes)))
            .command("", "label node {} {}={} --overwrite", &[node, key, value]),
        Change::RepairNode(how) => {
            problem.fix(format!("{how}: {}", named(nodes))).command("", "describe node {}", &[node])
        }
        Change::Tolerate(_) | Change::RemoveNodeSelector { .. } => {
            owners::change_spec(problem, pod, &format!("{change}, so that it fits on {}", named(nodes)))
        }
        Change::FreeHostPort(_) => problem.fix(format!("{change} on {}", named(nodes))),
        Change::More { resource, .. } if resource == "pods" => {
            problem.fix(format!("{node} has its maximum number of pods: remove one, or add a node"))
        }
        Change::More { .. } => problem
            .fix(format!("it needs {change} than is free on {node}: request less, or free that much there")),
    }
}
