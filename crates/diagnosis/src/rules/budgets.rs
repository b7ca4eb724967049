//! Drains that a PodDisruptionBudget holds. A drain leaves no trace but the cordon, so a cordoned node counts as one.

use std::collections::BTreeMap;

use tree::Value;

use super::owners;
use crate::fields::Fields;
use crate::report::{Cause, Problem};
use crate::resource::{BUDGETS, NODES, PODS};
use crate::text::count;
use crate::view::View;

pub fn of_node(view: &View, node: &Value) -> Vec<Problem> {
    let held = |budget: &Value| {
        let mut pods = protected_pods(view, budget);
        pods.retain(|pod| pod.text("spec.nodeName") == node.name());
        drain(node, budget, &pods)
    };
    view.list(&BUDGETS, "").into_iter().flatten().filter_map(held).collect()
}

pub fn examine(view: &View, budget: &Value) -> Vec<Problem> {
    let pods = protected_pods(view, budget);
    let mut by_node = BTreeMap::<&str, Vec<&Value>>::new();
    for pod in &pods {
        by_node.entry(pod.text("spec.nodeName")).or_default().push(pod);
    }
    let held = by_node.into_iter().filter_map(|(name, pods)| {
        let node = view.get(&NODES, "", name).found().filter(|node| node.flag("spec.unschedulable"))?;
        drain(node, budget, &pods)
    });
    let mut problems: Vec<Problem> = held.collect();
    if let Some(pod) = pods.first().filter(|_| problems.is_empty() && !view.is_overview) {
        problems.push(
            blocking(budget, pod, "the budget allows no eviction, and would hold a drain".to_owned())
                .warning(),
        );
    }
    problems
}

/// The pods that a drain would evict, and whose eviction the budget refuses now.
fn protected_pods<'a>(view: &View<'a>, budget: &Value) -> Vec<&'a Value> {
    if budget.int("status.disruptionsAllowed") > 0 {
        return Vec::new();
    }
    let (healthy, desired) = (budget.int("status.currentHealthy"), budget.int("status.desiredHealthy"));
    let frees_unready = budget.text("spec.unhealthyPodEvictionPolicy") == "AlwaysAllow"
        || (healthy >= desired && desired > 0);
    let mut pods =
        view.selected(&PODS, budget.namespace(), &budget.selector("spec.selector")).unwrap_or_default();
    pods.retain(|pod| {
        let stays = pod.controller().is_some_and(|owner| matches!(owner.kind(), "DaemonSet" | "Node"));
        pod.text("status.phase") == "Running"
            && !pod.is_deleted()
            && !stays
            && (pod.is_ready() || !frees_unready)
    });
    pods
}

fn drain(node: &Value, budget: &Value, pods: &[&Value]) -> Option<Problem> {
    let (pod, others) = pods.split_first()?;
    let others =
        if others.is_empty() { String::new() } else { format!(" (and {})", count(others.len(), "more pod")) };
    let problem =
        blocking(budget, pod, format!("the budget {} holds the drain of {}", budget.name(), node.name()));
    Some(problem.via(*pod, format!("cannot be evicted{others}")).via(node, "cordoned"))
}

fn blocking(budget: &Value, pod: &Value, summary: String) -> Problem {
    let [healthy, desired, expected] =
        ["currentHealthy", "desiredHealthy", "expectedPods"].map(|name| budget.at("status").int(name));
    let finding = format!("requires {}, and has {healthy}", count(desired, "healthy pod"));
    let (problem, namespace) =
        (Problem::new(Cause::DrainBlocked, budget, finding, summary), budget.namespace());
    if let Some(failure) =
        budget.condition("DisruptionAllowed", "False").filter(|it| it.text("reason") == "SyncFailed")
    {
        return problem.detail(failure.text("message")).fix("correct the budget").command_on("edit", budget);
    }
    if desired < expected {
        let selector = budget.selector("spec.selector").to_string();
        return problem.fix("make its other pods ready first").command(
            namespace,
            "get pods --selector={}",
            &[&selector],
        );
    }
    match owners::rolling_workload(pod).filter(|_| budget.at("spec.minAvailable").is_number()) {
        Some(workload) => {
            problem.fix("add a replica, which needs another node, or lower minAvailable").command(
                namespace,
                "scale {} --replicas={}",
                &[&workload.to_string(), &desired.saturating_add(1).to_string()],
            )
        }
        None => problem.fix("let the budget allow one disruption").command(
            namespace,
            "patch pdb/{} --type=merge -p {}",
            &[budget.name(), r#"{"spec":{"minAvailable":null,"maxUnavailable":1}}"#],
        ),
    }
}
