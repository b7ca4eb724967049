//! Everything that is unhealthy in some namespaces, or in the cluster. Each problem appears once.

use std::collections::{BTreeMap, BTreeSet};

use ordered::CollectOrdered;
use tree::Value;

use super::{backups, pods};
use crate::fields::Fields;
use crate::report::{Cause, ObjectRef, Problem};
use crate::resource::{self, CONFIG_MAPS, NAMESPACES, PODS, Resource};
use crate::text::some_of;
use crate::view::View;

static CLUSTER_SCOPED: [&Resource; 4] =
    [&resource::NODES, &NAMESPACES, &resource::VOLUMES, &resource::API_SERVICES];

/// Owners come before what they own.
static WORKLOADS: [&Resource; 6] = [
    &resource::DEPLOYMENTS,
    &resource::STATEFUL_SETS,
    &resource::DAEMON_SETS,
    &resource::REPLICA_SETS,
    &resource::CRON_JOBS,
    &resource::JOBS,
];

static OTHERS: [&Resource; 7] = [
    &resource::CLAIMS,
    &resource::SERVICES,
    &resource::INGRESSES,
    &resource::GATEWAYS,
    &resource::HTTP_ROUTES,
    &resource::BUDGETS,
    &resource::AUTOSCALERS,
];

pub fn examine(view: &View, namespaces: &[String]) -> Vec<Problem> {
    let mut problems = Vec::new();
    if namespaces.is_empty() {
        for object in lists(view, &CLUSTER_SCOPED, "") {
            problems.extend(super::examine(view, object));
        }
        problems.extend(contents(view, ""));
        problems.extend(backups::examine(view));
    }
    for name in namespaces.iter().collect_set() {
        let lookup = view.optional(|| view.get(&NAMESPACES, "", name));
        if lookup.is_missing() {
            view.note_unknown(format!("there is no namespace {name}"));
            continue;
        }
        problems.extend(lookup.found().into_iter().flat_map(|object| super::examine(view, object)));
        problems.extend(contents(view, name));
    }
    problems.retain(|problem| !problem.is_transient);
    merge_by_node(problems)
}

/// The overview of a namespace that the user asked about as an object.
pub fn namespace(view: &View, name: &str) -> Vec<Problem> {
    let overview = view.for_overview();
    let mut problems = contents(&overview, name);
    problems.retain(|problem| !problem.is_transient);
    view.missing.borrow_mut().extend(overview.missing.take());
    view.unknown.borrow_mut().extend(overview.unknown.take());
    problems
}

fn lists<'a>(view: &View<'a>, resources: &[&Resource], namespace: &str) -> Vec<&'a Value> {
    let lists = resources.iter().filter_map(|resource| view.list(resource, namespace));
    lists.inspect(|_| view.has_contents.set(true)).flatten().collect()
}

fn contents(view: &View, namespace: &str) -> Vec<Problem> {
    let (workloads, mut others) = (lists(view, &WORKLOADS, namespace), lists(view, &OTHERS, namespace));
    let all_pods = lists(view, &[&PODS], namespace);
    // Of ConfigMaps, only a deletion can be stuck.
    others.extend(view.metadata(&CONFIG_MAPS, namespace).into_iter().flatten().filter(|it| it.is_deleted()));
    // Few users may read these.
    let charts = view.optional(|| view.list(&resource::HELM_CHARTS, namespace)).unwrap_or_default();
    if !view.is_complete() {
        return Vec::new();
    }
    let mut problems = Vec::new();
    let is_left = |object: &&Value| !view.is_covered(object);
    // A Deployment stands for its ReplicaSets.
    let is_revision = |object: &Value| {
        !object.is_deleted() && object.controller().is_some_and(|owner| owner.kind() == "Deployment")
    };
    for workload in charts.iter().chain(workloads).filter(is_left).filter(|object| !is_revision(object)) {
        problems.extend(super::examine(view, workload));
    }
    problems.extend(pods::by_workload(view, &all_pods.into_iter().filter(is_left).collect::<Vec<_>>()));
    for object in others.into_iter().filter(is_left) {
        problems.extend(super::examine(view, object));
    }
    let failing_routes = view.failing_routes.take();
    for problem in problems.iter_mut().filter(|problem| problem.is_error()) {
        let routes = failing_routes.get(&problem.object);
        problem.details.extend(routes.map(|routes| format!("requests to {} fail", some_of(routes))));
    }
    problems
}

/// A node that is down is one problem, however many workloads it takes with it. So is a drain.
fn merge_by_node(mut problems: Vec<Problem>) -> Vec<Problem> {
    let is_node_down = |problem: &Problem| problem.cause == Cause::NodeNotReady && problem.chain.len() == 1;
    let mut affected: BTreeMap<ObjectRef, BTreeSet<String>> = problems
        .iter()
        .filter(|it| is_node_down(it))
        .map(|it| (it.object.clone(), BTreeSet::new()))
        .collect_map();
    let draining: BTreeSet<ObjectRef> = problems
        .iter()
        .filter(|it| it.cause == Cause::DrainBlocked)
        .map(|it| it.object.clone())
        .collect_set();
    problems.retain(|problem| match (problem.cause, problem.chain.as_slice()) {
        (Cause::NodeNotReady, [_, .., node]) => {
            let name = format!("{} in {}", problem.object, problem.object.namespace);
            affected.get_mut(&node.object).map(|names| names.insert(name)).is_none()
        }
        (Cause::Cordoned, _) => !draining.contains(&problem.object),
        _ => true,
    });
    for problem in problems.iter_mut().filter(|problem| is_node_down(problem)) {
        let names = affected.get(&problem.object).filter(|names| !names.is_empty());
        problem.details.extend(names.map(|names| format!("it affects {}", some_of(names))));
    }
    problems
}
