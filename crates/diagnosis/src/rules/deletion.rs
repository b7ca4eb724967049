//! Objects whose deletion does not finish.

use tree::{Value, json};

use super::{claims, pods};
use crate::fields::Fields;
use crate::listing::Index;
use crate::report::{Cause, ObjectRef, Problem};
use crate::resource::{CLAIMS, PODS, group};
use crate::snapshot::{Read, Response};
use crate::text::{count, duration};
use crate::view::View;

/// Pods by `NAMESPACE/CLAIM`.
static BY_CLAIM: Index = Index {
    name: "claims",
    keys: |pod| claims::names(pod).iter().map(|claim| format!("{}/{claim}", pod.namespace())).collect(),
};

pub fn examine(view: &View, object: &Value) -> Vec<Problem> {
    view.cover(object);
    // A pod's deletionTimestamp is the end of its grace period.
    let age = view.age(object, "metadata.deletionTimestamp");
    let finding =
        if age > 0 { format!("Terminating for {}", duration(age)) } else { "Terminating".to_owned() };
    let is_core = object.text("apiVersion") == "v1";
    if is_core && object.kind() == "Namespace" {
        let problems = namespace(view, object, &finding);
        if !problems.is_empty() {
            return problems.into_iter().map(|problem| problem.settling(age)).collect();
        }
    }
    let finalizers: Vec<&str> =
        object.items("metadata.finalizers").iter().filter_map(Value::as_str).collect();
    let mut problems: Vec<Problem> =
        (0..finalizers.len()).filter_map(|index| held(view, object, index, &finding)).collect();
    if problems.is_empty() {
        let problem = Problem::new(Cause::Terminating, object, finding, "it is being deleted");
        problems.push(match object.text("spec.nodeName") {
            node if is_core && !node.is_empty() => {
                problem.fix(format!("if it stays, see the kubelet's log on {node}"))
            }
            _ => problem.fix("if it stays, see the log of the controller manager"),
        });
    }
    problems.into_iter().map(|problem| problem.settling(age)).collect()
}

/// Why the finalizer at this position is still there.
fn held(view: &View, object: &Value, index: usize, finding: &str) -> Option<Problem> {
    let finalizer = object.items("metadata.finalizers")[index].as_str()?;
    let (namespace, summary) =
        (object.namespace(), format!("the deletion waits for the finalizer {finalizer}"));
    let waits_for = |other: ObjectRef, state: &str| {
        Problem::new(Cause::Finalizer, other, state, &summary).via(object, finding)
    };
    match finalizer {
        "kubernetes.io/pvc-protection" => {
            let key = format!("{namespace}/{}", object.name());
            let users = view.listing(&PODS, namespace).map(|pods| pods.with_key(&BY_CLAIM, &key));
            let fix = "remove the pods that use the claim; its data may then be deleted";
            Some(match users.into_iter().flatten().find(|pod| !pod.text("spec.nodeName").is_empty()) {
                Some(pod) => waits_for(pod.into(), "still uses the claim").fix(fix).command_on("delete", pod),
                None => Problem::new(Cause::Finalizer, object, finding, &summary).fix(fix),
            })
        }
        "kubernetes.io/pv-protection" if object.text("status.phase") == "Bound" => {
            let claim = ObjectRef::new(
                &CLAIMS,
                object.text("spec.claimRef.namespace"),
                object.text("spec.claimRef.name"),
            );
            Some(
                waits_for(claim, "is still bound to it")
                    .fix("delete the claim, if its data is no longer needed"),
            )
        }
        "foregroundDeletion" => {
            let mut left =
                view.selected(&PODS, namespace, &object.selector("spec.selector")).unwrap_or_default();
            left.retain(|pod| pod.is_deleted());
            let of_pod =
                pods::grouped(view, &left).into_iter().next().map(|problem| problem.via(object, finding));
            let fix = "the garbage collector waits for the objects that it owns: find the one that is stuck";
            of_pod.or_else(|| Some(Problem::new(Cause::Finalizer, object, finding, &summary).fix(fix)))
        }
        _ => {
            // The test keeps the patch from removing another finalizer if the list has changed.
            let path = format!("/metadata/finalizers/{index}");
            let patch =
                json!([{"op": "test", "path": path, "value": finalizer}, {"op": "remove", "path": path}]);
            let fix = "start the controller that handles it; if that is gone for good, remove the finalizer, which skips its cleanup";
            let arguments = [ObjectRef::from(object).to_string(), patch.to_string()];
            let problem = Problem::new(Cause::Finalizer, object, finding, &summary).fix(fix);
            Some(problem.command(namespace, "patch {} --type=json -p {}", &[&arguments[0], &arguments[1]]))
        }
    }
}

/// The namespace controller's conditions say what it waits for.
fn namespace(view: &View, namespace: &Value, finding: &str) -> Vec<Problem> {
    let mut problems = Vec::new();
    if let Some(condition) = namespace.condition("NamespaceDeletionDiscoveryFailure", "True") {
        let problem = Problem::new(
            Cause::Finalizer,
            namespace,
            finding,
            "the deletion waits for an API that is unavailable",
        )
        .detail(condition.text("message"))
        .fix("repair the APIService that is not Available, or delete it if it is left over");
        problems.push(problem.command("", "get apiservices", &[]));
    }
    let Some(remaining) = namespace.condition("NamespaceContentRemaining", "True") else { return problems };
    // `Some resources are remaining: pods. has 2 resource instances, widgets.example.com has 1 resource instances`
    let entries = remaining.text("message").split_once(": ").unwrap_or_default().1.split(", ");
    let names: Vec<(&str, &str)> =
        entries.filter_map(|entry| entry.split(' ').next()?.split_once('.')).collect();
    let resources = match view.read(Read::Discovery) {
        Some(Response::Resources(resources)) => resources.as_slice(),
        _ => &[],
    };
    for resource in resources.iter().filter(|it| names.contains(&(&*it.plural, group(&it.api_version)))) {
        // The rules for pods need more than metadata.
        let left = if *resource == PODS {
            view.list(resource, namespace.name())
        } else {
            view.metadata(resource, namespace.name())
        };
        let left: Vec<&Value> = left.into_iter().flatten().filter(|object| object.is_deleted()).collect();
        left.iter().for_each(|object| view.cover(object));
        for mut problem in left.first().map(|object| super::examine(view, object)).unwrap_or_default() {
            if left.len() > 1 {
                problem.chain[0].finding += &format!(" (and {})", count(left.len() - 1, "other"));
            }
            problems.push(problem.via(namespace, finding));
        }
    }
    if problems.is_empty() {
        let finalizers = namespace.condition("NamespaceFinalizersRemaining", "True");
        let problem = Problem::new(
            Cause::Finalizer,
            namespace,
            finding,
            "the deletion waits for objects in the namespace",
        )
        .detail(remaining.text("message"))
        .detail(finalizers.map(|condition| condition.text("message")).unwrap_or_default());
        problems.push(problem.fix("find out what holds those objects"));
    }
    problems
}
