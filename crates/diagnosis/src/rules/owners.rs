//! Finds the object that a user edits to change a pod.

use tree::Value;

use crate::fields::Fields;
use crate::report::{ObjectRef, Problem};
use crate::resource::DEPLOYMENTS;

/// The pod's workload, or else the pod. A Deployment names its ReplicaSets `NAME-HASH`, so this reads nothing.
pub fn workload(pod: &Value) -> ObjectRef {
    // The controller of a static pod is its node.
    let Some(owner) = pod.controller().filter(|owner| owner.kind() != "Node") else { return pod.into() };
    let name = owner.text("name");
    match name.strip_suffix(&format!("-{}", pod.label("pod-template-hash"))) {
        Some(name) if owner.kind() == "ReplicaSet" => ObjectRef::new(&DEPLOYMENTS, pod.namespace(), name),
        _ => ObjectRef {
            api_version: owner.text("apiVersion").to_owned(),
            kind: owner.kind().to_owned(),
            namespace: pod.namespace().to_owned(),
            name: name.to_owned(),
        },
    }
}

/// The workload, if a change of its template replaces the pod.
pub fn rolling_workload(pod: &Value) -> Option<ObjectRef> {
    let workload = workload(pod);
    let rolls = matches!(workload.kind.as_str(), "Deployment" | "StatefulSet" | "DaemonSet");
    (rolls && workload.api_version == "apps/v1").then_some(workload)
}

/// Sets a fix that changes the pod's spec, most of which is immutable.
pub fn change_spec(problem: Problem, pod: &Value, change: &str) -> Problem {
    match rolling_workload(pod) {
        Some(workload) => problem.fix(change).command_on("edit", workload),
        None => problem.fix(format!("{change}, and create the {} again", workload(pod).kind)),
    }
}
