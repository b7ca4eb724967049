//! The RuntimeClass plugin applies the overhead and scheduling constraints of a pod's RuntimeClass (upstream
//! `plugin/pkg/admission/runtimeclass`).

use std::sync::Arc;

use apimachinery::quantity::Quantity;
use apimachinery::status::Status;
use tree::{Text, Value};

use super::tolerations::merged;
use super::{AdmissionAttributes, Operation, View, forbidden, is_pod, map_mut};

/// The class that the pod names.
fn class(view: &View<'_>, a: &AdmissionAttributes<'_>, pod: &Value) -> Result<Option<Arc<Value>>, Status> {
    let Some(name) = pod["spec"]["runtimeClassName"].as_str() else { return Ok(None) };
    let class = (view.kept)("node.k8s.io", "runtimeclasses", "", name);
    class.map(Some).ok_or_else(|| forbidden(a, pod, format!("pod rejected: RuntimeClass {name:?} not found")))
}

fn overhead(class: Option<&Value>) -> Option<&Value> {
    class?.pointer("/overhead").filter(|overhead| !overhead.is_null()).map(|overhead| &overhead["podFixed"])
}

/// The overhead rounded to milli-units, as pod defaulting does. A class's value may be more precise.
fn rounded(overhead: &Value) -> Value {
    let mut overhead = overhead.clone();
    if let Some(amounts) = overhead.as_object_mut() {
        kinds::defaults::round_up_amounts(amounts);
    }
    overhead
}

/// Whether the quantities are equal, regardless of their format.
fn same(a: &Value, b: &Value) -> bool {
    fn amounts(value: &Value) -> Vec<(&Text, Option<Quantity>)> {
        let all = value.as_object().into_iter().flatten();
        all.map(|(name, amount)| (name, Quantity::from_value(amount).ok())).collect()
    }
    amounts(a) == amounts(b)
}

pub fn mutate(view: &View<'_>, a: &AdmissionAttributes<'_>, pod: &mut Value) -> Result<(), Status> {
    if !is_pod(a) || a.operation != Operation::Create {
        return Ok(());
    }
    let Some(class) = class(view, a, pod)? else { return Ok(()) };
    if let Some(overhead) = overhead(Some(&class)) {
        let given = pod["spec"]["overhead"].as_object().is_some_and(|given| !given.is_empty());
        if given && !same(&pod["spec"]["overhead"], overhead) {
            let why = "pod rejected: Pod's Overhead doesn't match RuntimeClass's defined Overhead";
            return Err(forbidden(a, pod, why));
        }
        pod["spec"]["overhead"] = rounded(overhead);
    }
    let scheduling = &class["scheduling"];
    for (key, value) in scheduling["nodeSelector"].as_object().into_iter().flatten() {
        if let Some(own) = pod["spec"]["nodeSelector"].get(key).filter(|own| *own != value) {
            let why = format!(
                "conflict: runtimeClass.scheduling.nodeSelector[{key}] = {}; pod.spec.nodeSelector[{key}] = {}",
                value.as_str().unwrap_or_default(),
                own.as_str().unwrap_or_default(),
            );
            return Err(forbidden(a, pod, why));
        }
        if let Some(selector) = map_mut(&mut pod["spec"], "nodeSelector") {
            selector.insert(key.clone(), value.clone());
        }
    }
    let all = [&pod["spec"], scheduling].into_iter().filter_map(|of| of["tolerations"].as_array()).flatten();
    let all: Vec<Value> = all.cloned().collect();
    if scheduling.is_object() && !all.is_empty() {
        pod["spec"]["tolerations"] = merged(&all).into();
    }
    Ok(())
}

pub fn validate(view: &View<'_>, a: &AdmissionAttributes<'_>, pod: &Value) -> Result<(), Status> {
    if !is_pod(a) || a.operation != Operation::Create {
        return Ok(());
    }
    let class = class(view, a, pod)?;
    let given = &pod["spec"]["overhead"];
    let why = match overhead(class.as_deref()) {
        Some(overhead) if !same(&rounded(overhead), &rounded(given)) => {
            "pod rejected: Pod's Overhead doesn't match RuntimeClass's defined Overhead"
        }
        None if given.is_object() => {
            "pod rejected: Pod Overhead set without corresponding RuntimeClass defined Overhead"
        }
        _ => return Ok(()),
    };
    Err(forbidden(a, pod, why))
}
