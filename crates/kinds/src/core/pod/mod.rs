//! The strategy and validation of Pod. Start at [`STRATEGY`]. [`validate`] has the rules for whole pods and
//! templates, and the other modules those for their parts.

pub(crate) mod affinity;
mod annotations;
pub mod container;
mod env;
pub(crate) mod gated;
mod mounts;
mod options;
mod overlaps;
mod probes;
mod resize;
pub(crate) mod resources;
mod security;
mod status;
pub(crate) mod update;
pub mod validate;
mod volumes;
pub(crate) mod warnings;

use api::Read as _;
use api::core::v1::Pod;
use apimachinery::field::{ErrorList, Path};
use apimachinery::quantity::Quantity;
use tree::{List, Value, json};

pub use self::resources::default_pod_level;
use crate::check::items;
use crate::meta;
use crate::strategy::{GENERIC, Strategy};

pub const STRATEGY: Strategy = Strategy {
    generation: true,
    returns_deleted: true,
    pod_spec: Some("/spec"),
    gated_fields: gated::STATUS_FIELDS,
    default_gated: gated::default,
    prepare_gated: gated::prepare,
    prepare_for_create,
    prepare_for_update,
    validate: validate::create,
    validate_update,
    warnings_as_given: warnings::pod_as_given,
    warnings: warnings::pod,
    selectable: &[
        ("spec.nodeName", "/spec/nodeName", ""),
        ("spec.restartPolicy", "/spec/restartPolicy", ""),
        ("spec.schedulerName", "/spec/schedulerName", ""),
        ("spec.serviceAccountName", "/spec/serviceAccountName", ""),
        ("spec.hostNetwork", "/spec/hostNetwork", "false"),
        ("status.phase", "/status/phase", ""),
        ("status.podIP", "/status/podIP", ""),
        ("status.nominatedNodeName", "/status/nominatedNodeName", ""),
    ],
    // Upstream accepts the second name, but has no value for it.
    field_aliases: &[("spec.host", "spec.nodeName"), ("status.podIPs", "status.podIPs")],
    ..GENERIC
};

/// The valid taint effects.
pub const TAINT_EFFECTS: &[&str] = &["NoSchedule", "PreferNoSchedule", "NoExecute"];

/// Calls `each` with every container of a spec and its path, in the order in which they start.
pub fn visit<'a>(spec: &'a Value, path: &Path<'_>, mut each: impl FnMut(&'a Value, &Path<'_>)) {
    for list in ["initContainers", "containers", "ephemeralContainers"] {
        let at = path.child(list);
        for (index, container) in items(spec, list).iter().enumerate() {
            each(container, &at.index(index));
        }
    }
}

/// A new pod is Pending, and gets its QoS class from its requests and limits. A pod with scheduling gates
/// gets a condition that says so.
fn prepare_for_create(object: &mut Value) {
    let made = object["metadata"]["creationTimestamp"].clone();
    let mut status = json!({"phase": "Pending", "qosClass": qos_class(&object["spec"])});
    let is_gated = object["spec"]["schedulingGates"].as_array().is_some_and(|gates| !gates.is_empty());
    if is_gated {
        status["conditions"] = json!([{
            "type": "PodScheduled", "status": "False", "reason": "SchedulingGated",
            "message": "Scheduling is blocked due to non-empty scheduling gates",
            "lastProbeTime": null, "lastTransitionTime": made,
        }]);
    }
    object["status"] = status;
    add_label_keys(object);
    annotations::fill_app_armor(object);
}

/// Merges the pod's own values of the listed label keys into a new pod's selectors (KEP-3633, KEP-3243).
fn add_label_keys(pod: &mut Value) {
    let labels = pod["metadata"]["labels"].clone();
    let extend = |owner: &mut Value| {
        let mut added = Vec::new();
        for (field, operator) in [("matchLabelKeys", "In"), ("mismatchLabelKeys", "NotIn")] {
            for key in meta::texts(owner, field) {
                // A longer value is rejected later, and must not be copied for each key before that.
                let is_short = |value: &&Value| {
                    value.as_str().is_some_and(|text| text.len() <= apimachinery::names::LABEL_MAX)
                };
                if let Some(value) = labels.get(key).filter(is_short) {
                    added.push(json!({"key": key, "operator": operator, "values": [value]}));
                }
            }
        }
        let Some(selector) = owner.get_mut("labelSelector").filter(|selector| selector.is_object()) else {
            return;
        };
        if added.is_empty() {
            return;
        }
        match selector.get_mut("matchExpressions").and_then(Value::as_array_mut) {
            Some(expressions) => expressions.extend(added),
            None => selector["matchExpressions"] = added.into(),
        }
    };
    let spec = &mut pod["spec"];
    for kind in ["podAffinity", "podAntiAffinity"] {
        let Some(affinity) = spec.pointer_mut("/affinity").and_then(|affinity| affinity.get_mut(kind)) else {
            continue;
        };
        let list = |affinity: &mut Value, list: &str| -> List {
            affinity.get_mut(list).and_then(Value::as_array_mut).map(std::mem::take).unwrap_or_default()
        };
        for field in [
            "preferredDuringSchedulingIgnoredDuringExecution",
            "requiredDuringSchedulingIgnoredDuringExecution",
        ] {
            let mut terms = list(affinity, field);
            if terms.is_empty() {
                continue;
            }
            for term in &mut terms {
                match field.starts_with("preferred") {
                    true => term.get_mut("podAffinityTerm").into_iter().for_each(extend),
                    false => extend(term),
                }
            }
            affinity[field] = terms.into();
        }
    }
    let constraints = spec.get_mut("topologySpreadConstraints").and_then(Value::as_array_mut);
    constraints.into_iter().flatten().for_each(extend);
}

fn prepare_for_update(new: &mut Value, old: &Value, subresource: &str) {
    match subresource {
        "status" => status::prepare(new, old),
        "ephemeralcontainers" => {
            let added = new["spec"].get_mut("ephemeralContainers").map(Value::take);
            new["spec"] = old["spec"].clone();
            match added {
                Some(added) => new["spec"]["ephemeralContainers"] = added,
                None => drop(new["spec"].as_object_mut().map(|spec| spec.remove("ephemeralContainers"))),
            }
            keep_status_and_metadata(new, old);
        }
        "resize" => resize::prepare(new, old),
        _ => {}
    }
}

/// For subresources that change only a part of the spec.
fn keep_status_and_metadata(new: &mut Value, old: &Value) {
    update::restore(new, old, "status");
    meta::keep_for_status(new, old);
}

fn validate_update(new: &Value, old: &Value, subresource: &str, errors: &mut ErrorList) {
    match subresource {
        "" => update::update(new, old, errors),
        "status" => status::check(new, old, errors),
        "ephemeralcontainers" => update::ephemeral_containers(new, old, errors),
        "resize" => resize::check(new, old, errors),
        _ => {}
    }
}

/// A pod's QoS class. The class in the status wins, because it is immutable; a static pod has none yet.
pub fn qos_class_of(pod: &Pod) -> &'static str {
    let reported = pod.status.as_ref().and_then(|status| status.qos_class.as_deref());
    let reported =
        ["Guaranteed", "Burstable", "BestEffort"].into_iter().find(|class| reported == Some(*class));
    let spec = || pod.spec.as_ref().and_then(|spec| spec.to_tree().ok()).unwrap_or_default();
    reported.unwrap_or_else(|| qos_class(&spec()))
}

/// Computes the QoS class (upstream's `qos.ComputePodQOS`): `Guaranteed` if every container has CPU and
/// memory limits and equal requests, `BestEffort` if none has any request or limit, else `Burstable`. If
/// pod-level resources are set, they alone decide.
pub fn qos_class(spec: &Value) -> &'static str {
    let level = &spec["resources"];
    if resources::has_pod_level(level) {
        return class_of(std::iter::once(level));
    }
    let containers = ["containers", "initContainers"].into_iter();
    let all = containers.flat_map(|list| spec[list].as_array().into_iter().flatten());
    class_of(all.map(|container| &container["resources"]))
}

fn class_of<'a>(all: impl Iterator<Item = &'a Value>) -> &'static str {
    let amount = |value: &Value| Quantity::from_value(value).ok().filter(|amount| !amount.is_zero());
    let (mut any, mut guaranteed) = (false, true);
    for resources in all {
        for name in ["cpu", "memory"] {
            let request = amount(&resources["requests"][name]);
            let limit = amount(&resources["limits"][name]);
            any |= request.is_some() || limit.is_some();
            // An omitted request equals the limit, but a zero request does not.
            guaranteed &= limit.is_some() && (resources["requests"][name].is_null() || request == limit);
        }
    }
    match (any, guaranteed) {
        (false, _) => "BestEffort",
        (true, true) => "Guaranteed",
        (true, false) => "Burstable",
    }
}

#[cfg(test)]
mod tests;
