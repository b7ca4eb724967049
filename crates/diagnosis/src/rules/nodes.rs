//! Nodes that are not ready, under pressure or cordoned, or whose search domain has a wildcard.

use tree::Value;

use super::budgets;
use crate::fields::Fields;
use crate::report::{Cause, ObjectRef, Problem};
use crate::resource::NODES;
use crate::text::{between, duration};
use crate::view::{Lookup, View};

/// The conditions that are bad when true, each with its meaning and its fix.
const PRESSURES: [(&str, &str, &str); 4] = [
    ("MemoryPressure", "is short of memory, and evicts pods", "free memory there, or set limits on its pods"),
    ("DiskPressure", "is short of disk space, and evicts pods", "free disk space there"),
    ("PIDPressure", "is short of process IDs, and evicts pods", "stop what starts so many processes there"),
    ("NetworkUnavailable", "has no pod network", "check the network plugin there"),
];

pub fn examine(view: &View, node: &Value) -> Vec<Problem> {
    let name = node.name();
    let mut problems: Vec<Problem> = down(view, node).into_iter().collect();
    for (kind, meaning, fix) in PRESSURES {
        if let Some(condition) = node.condition(kind, "True") {
            let finding = format!("{kind} for {}", duration(view.age(condition, "lastTransitionTime")));
            let problem =
                Problem::new(Cause::NodePressure, node, finding, format!("the node {name} {meaning}"));
            let problem = problem.detail(condition.text("message")).fix(fix);
            problems.push(if kind == "DiskPressure" { free_disk_space(problem, name) } else { problem });
        }
    }
    problems.extend(wildcard_domain(view, node));
    if node.flag("spec.unschedulable") {
        // An overview comes to the budgets by itself.
        let held = if view.is_overview { Vec::new() } else { budgets::of_node(view, node) };
        if held.is_empty() {
            let problem =
                Problem::new(Cause::Cordoned, node, "cordoned", format!("the node {name} takes no new pods"));
            problems.push(problem.warning().fix("uncordon it when the work on it is done").command(
                "",
                "uncordon {}",
                &[name],
            ));
        }
        problems.extend(held);
    }
    problems
}

/// Sets the fix for a full disk.
pub fn free_disk_space(problem: Problem, node: &str) -> Problem {
    let problem = problem.fix("free disk space on the node; this lists what takes it");
    problem.host_command(node, "du -xh -d 3 /var | sort -h | tail", &[])
}

fn wildcard_domain(view: &View, node: &Value) -> Option<Problem> {
    let message = view.optional(|| view.last_event(node, &["WildcardSearchDomain"]))?;
    let domain = between(message, "the search domain ", " ")?;
    let problem = Problem::new(Cause::SearchDomain, node, format!("searches {domain}"), message)
        .warning()
        .detail("it would capture every outside name; pods from before the wildcard must be created again")
        .fix(format!(
            "in pods, write names in {domain} in full; or remove the wildcard, or the search domain"
        ));
    Some(problem.host_command(node.name(), "grep search /etc/resolv.conf", &[]))
}

/// The problem of a pod's node, if that is down or gone.
pub fn not_ready(view: &View, name: &str) -> Option<Problem> {
    match view.get(&NODES, "", name) {
        Lookup::Found(node) => down(view, node),
        Lookup::Missing => {
            let (object, summary) =
                (ObjectRef::new(&NODES, "", name), format!("the node {name} does not exist"));
            let problem = Problem::new(Cause::NodeNotReady, object, "does not exist", summary);
            Some(
                problem
                    .fix("correct the pod's nodeName, or wait for the garbage collector to delete the pod"),
            )
        }
        Lookup::Unknown => None,
    }
}

pub fn down(view: &View, node: &Value) -> Option<Problem> {
    if node.is_ready() {
        return None;
    }
    let name = node.name();
    let problem = |age: i64, summary: String| {
        Problem::new(Cause::NodeNotReady, node, format!("NotReady for {}", duration(age)), summary)
    };
    Some(match node.condition("Ready", "False") {
        Some(condition) => problem(
            view.age(condition, "lastTransitionTime"),
            format!("the node {name} is not ready"),
        )
        .detail(condition.text("message"))
        .fix("correct on that machine what its kubelet reports; on a Corten node, this looks for the cause")
        .host_command(name, "corten check", &[]),
        None => {
            let since =
                node.condition("Ready", "Unknown").map(|condition| view.age(condition, "lastTransitionTime"));
            problem(since.unwrap_or(i64::MAX), format!("the node {name} has stopped reporting"))
                .fix("start the machine; if it is up, its kubelet is stopped or cut off, and a Corten node says why")
                .host_command(name, "corten why", &[])
        }
    })
}
