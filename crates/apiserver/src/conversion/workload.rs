//! Defaults of the early workload betas, which differ from those of `apps/v1`. A stored object may predate a
//! defaulted field.

use tree::{Map, Value, json};

/// A workload's labels and selector default to the labels of its pod template.
pub fn labelled_as_its_pods(workload: &mut Value) {
    let labels = workload["spec"]["template"]["metadata"]["labels"].clone();
    if labels.is_object() {
        fill(&mut workload["spec"]["selector"], json!({"matchLabels": labels}));
        if workload["metadata"]["labels"].as_object().is_none_or(Map::is_empty) {
            workload["metadata"]["labels"] = labels;
        }
    }
}

/// A Deployment of `extensions/v1beta1` defaults to unlimited history, no progress deadline, and rolling one
/// pod at a time.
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

/// A Deployment of `apps/v1beta1` defaults to a history of two revisions.
pub fn short_history(deployment: &mut Value) {
    fill(&mut deployment["spec"]["revisionHistoryLimit"], 2);
}

/// A set that predates rolling updates defaults to `OnDelete`.
pub fn on_delete(set: &mut Value) {
    fill(&mut set["spec"]["updateStrategy"]["type"], "OnDelete");
}

fn fill(field: &mut Value, default: impl Into<Value>) {
    if field.is_null() {
        *field = default.into();
    }
}
