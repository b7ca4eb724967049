//! The first betas of workloads meant otherwise than `apps/v1` by saying nothing, and an object may be older than a field.

use tree::{Map, Value, json};

/// Without labels or a selector of its own, a workload has the labels of its pods for them.
pub fn labelled_as_its_pods(workload: &mut Value) {
    let labels = workload["spec"]["template"]["metadata"]["labels"].clone();
    if labels.is_object() {
        fill(&mut workload["spec"]["selector"], json!({"matchLabels": labels}));
        if workload["metadata"]["labels"].as_object().is_none_or(Map::is_empty) {
            workload["metadata"]["labels"] = labels;
        }
    }
}

/// A Deployment of `extensions/v1beta1` keeps all its history, has all the time that it needs, and goes pod by pod.
pub fn unlimited(deployment: &mut Value) {
    let spec = &mut deployment["spec"];
    for field in ["progressDeadlineSeconds", "revisionHistoryLimit"] {
        fill(&mut spec[field], i32::MAX);
    }
    if spec["strategy"]["type"] != "Recreate" {
        for field in ["maxSurge", "maxUnavailable"] {
            fill(&mut spec["strategy"]["rollingUpdate"][field], 1);
        }
    }
}

/// One of `apps/v1beta1` keeps two revisions.
pub fn short_history(deployment: &mut Value) {
    fill(&mut deployment["spec"]["revisionHistoryLimit"], 2);
}

/// A set from before rolling updates does not replace its pods.
pub fn on_delete(set: &mut Value) {
    fill(&mut set["spec"]["updateStrategy"]["type"], "OnDelete");
}

fn fill(field: &mut Value, default: impl Into<Value>) {
    if field.is_null() {
        *field = default.into();
    }
}
