//! The strategy and validation of HorizontalPodAutoscaler, in both versions. As upstream, a `v1` object is
//! validated as its `v2` equivalent, and errors use `v2`'s field names.

pub mod conversion;
mod metrics;

use std::borrow::Cow;

use apimachinery::field::{Error, ErrorList, Path};
use apimachinery::quantity::Quantity;
use apimachinery::{field, names};
use tree::Value;

use crate::check::{int, items, messages, present, text};
use crate::strategy::{GENERIC, Strategy, WriteContext};
use crate::workload::{self, SPEC};

const MAX_PERIOD: i64 = 1800;
const MAX_WINDOW: i64 = 3600;

/// The default policies of a scaling direction: type, value and period in seconds.
pub fn default_policies(up: bool) -> &'static [(&'static str, i32, i32)] {
    if up { &[("Pods", 4, 15), ("Percent", 100, 15)] } else { &[("Percent", 100, 15)] }
}

pub fn strategy(kind: &str) -> Option<&'static Strategy> {
    const AUTOSCALER: Strategy = Strategy {
        prepare_gated: set_generation,
        prepare_for_create: |object| prepare(object, &Value::Null, ""),
        prepare_for_update: prepare,
        validate_gated: validate_write,
        ..GENERIC
    };
    (kind == "HorizontalPodAutoscaler").then_some(&AUTOSCALER)
}

/// With the gate HPAGeneration, the generation counts changes of the spec. In `v1`, annotations hold some of it.
fn set_generation(new: &mut Value, write: WriteContext<'_>) {
    if !write.subresource.is_empty() || !write.gates.enabled("HPAGeneration") {
        return;
    }
    match write.old {
        None => new["metadata"]["generation"] = 1.into(),
        Some(old) if as_v2(new)["spec"] != as_v2(old)["spec"] => workload::next_generation(new, old),
        Some(_) => {}
    }
}

fn is_v1(object: &Value) -> bool {
    object["apiVersion"] == "autoscaling/v1"
}

pub(crate) fn as_v2(object: &Value) -> Cow<'_, Value> {
    if !is_v1(object) {
        return Cow::Borrowed(object);
    }
    let mut object = object.clone();
    conversion::to_v2(&mut object);
    Cow::Owned(object)
}

/// `v2` has fields for what `v1` keeps in annotations, and drops those annotations. In `v1` they are part of
/// the spec or status, so the half that this endpoint does not write is kept unchanged; nothing would
/// validate it here.
fn prepare(new: &mut Value, old: &Value, subresource: &str) {
    if !is_v1(new) {
        return conversion::drop_annotations(new);
    }
    let kept = if subresource == "status" { conversion::OF_SPEC } else { conversion::OF_STATUS };
    crate::meta::keep_annotations(new, old, &kept);
}

/// The validation options that depend on the old object.
#[derive(Clone, Copy)]
struct Rules {
    min_replicas: i64,
    /// Whether the scale target's API version may be malformed, or lack a group.
    target: Reference,
    object: Reference,
}

/// The allowed forms of the API version in a reference.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Reference {
    WithGroup,
    Valid,
    Anything,
}

impl Rules {
    fn new(new: &Value, old: Option<&Value>, scale_to_zero: bool) -> Rules {
        let target = |object: &Value, field: &str| text(&object["spec"]["scaleTargetRef"], field).to_owned();
        let same =
            |old: &Value| ["apiVersion", "kind"].iter().all(|field| target(old, field) == target(new, field));
        let bad_object = |old: &Value| {
            let metrics = items(&old["spec"], "metrics").iter();
            let mut objects =
                metrics.filter(|m| text(m, "type") == "Object" && present(m, "object").is_some());
            objects.any(|m| version_fault(&m["object"]["describedObject"], Reference::Valid).is_some())
        };
        Rules {
            min_replicas: i64::from(
                !scale_to_zero && old.and_then(|old| int(&old["spec"], "minReplicas")) != Some(0),
            ),
            target: match old {
                Some(old) if same(old) => Reference::Anything,
                _ if target(new, "kind") == "ReplicationController" => Reference::Valid,
                _ => Reference::WithGroup,
            },
            object: if old.is_some_and(bad_object) { Reference::Anything } else { Reference::Valid },
        }
    }
}

fn validate_write(new: &Value, write: WriteContext<'_>, errors: &mut ErrorList) {
    let new = as_v2(new);
    if write.subresource == "status" {
        let path = Path::new("status.conditions");
        for (index, condition) in items(&new["status"], "conditions").iter().enumerate() {
            crate::check::not_negative(condition, "observedGeneration", &path.index(index), errors);
        }
        return workload::counts(&new["status"], &["currentReplicas", "desiredReplicas"], errors);
    }
    let old = write.old.map(as_v2);
    validate(&new["spec"], Rules::new(&new, old.as_deref(), write.gates.enabled("HPAScaleToZero")), errors);
}

fn validate(spec: &Value, rules: Rules, errors: &mut ErrorList) {
    let (min, max) = (int(spec, "minReplicas"), int(spec, "maxReplicas").unwrap_or(0));
    let at = SPEC.child("maxReplicas");
    if let Some(min) = min.filter(|min| *min < rules.min_replicas) {
        let why = format!("must be greater than or equal to {}", rules.min_replicas);
        errors.push(Error::invalid(&SPEC.child("minReplicas"), min, why));
    }
    if max == 0 {
        errors.push(Error::required(&at, ""));
    } else if max < 0 {
        errors.push(Error::invalid(&at, max, "must be greater than or equal to 1"));
    }
    if min.is_some_and(|min| max < min) {
        errors.push(Error::invalid(&at, max, "must be greater than or equal to `minReplicas`"));
    }
    reference(&spec["scaleTargetRef"], rules.target, &SPEC.child("scaleTargetRef"), errors);
    metrics::metrics(spec, rules.object, &SPEC.child("metrics"), errors);
    if let Some(behavior) = present(spec, "behavior") {
        for direction in ["scaleUp", "scaleDown"] {
            if let Some(rules) = present(behavior, direction) {
                scaling(rules, &SPEC.child("behavior").child(direction), errors);
            }
        }
    }
}

/// Kind, name and API version of another object.
fn reference(reference: &Value, version: Reference, path: &Path<'_>, errors: &mut ErrorList) {
    for field in ["kind", "name"] {
        match text(reference, field) {
            "" => errors.push(Error::required(&path.child(field), "")),
            value => messages(names::is_path_segment_name(value), value, &path.child(field), errors),
        }
    }
    if let Some(why) = version_fault(reference, version) {
        errors.push(Error::invalid(&path.child("apiVersion"), text(reference, "apiVersion"), why));
    }
}

fn version_fault(reference: &Value, version: Reference) -> Option<String> {
    let given = text(reference, "apiVersion");
    let parts = given.split('/').count();
    match version {
        Reference::Anything => None,
        _ if parts > 2 => Some(format!("unexpected GroupVersion string: {given}")),
        Reference::WithGroup if parts < 2 || given.starts_with('/') => {
            Some("apiVersion must specify API group".to_owned())
        }
        _ => None,
    }
}

fn scaling(rules: &Value, path: &Path<'_>, errors: &mut ErrorList) {
    let at = path.child("stabilizationWindowSeconds");
    match int(rules, "stabilizationWindowSeconds") {
        Some(window) if window < 0 => {
            errors.push(Error::invalid(&at, window, "must be greater than or equal to zero"));
        }
        Some(window) if window > MAX_WINDOW => {
            errors.push(Error::invalid(&at, window, format!("must be less than or equal to {MAX_WINDOW}")));
        }
        _ => {}
    }
    if let Some(select) = present(rules, "selectPolicy").and_then(Value::as_str)
        && !matches!(select, "Disabled" | "Max" | "Min")
    {
        errors.push(Error::not_supported(&path.child("selectPolicy"), select, ["Disabled", "Max", "Min"]));
    }
    let (list, policies) = (path.child("policies"), items(rules, "policies"));
    if policies.is_empty() {
        errors.push(Error::required(&list, "must specify at least one Policy"));
    }
    for (index, policy) in policies.iter().enumerate() {
        let at = list.index(index);
        let kind = text(policy, "type");
        if !matches!(kind, "Percent" | "Pods") {
            errors.push(Error::not_supported(&at.child("type"), kind, ["Percent", "Pods"]));
        }
        for field in ["value", "periodSeconds"] {
            let value = int(policy, field).unwrap_or(0);
            if value <= 0 {
                errors.push(Error::invalid(&at.child(field), value, "must be greater than zero"));
            }
            if field == "periodSeconds" && value > MAX_PERIOD {
                let why = format!("must be less than or equal to {MAX_PERIOD}");
                errors.push(Error::invalid(&at.child(field), value, why));
            }
        }
    }
    if let Some(tolerance) = present(rules, "tolerance") {
        crate::check::quantity(tolerance, &path.child("tolerance"), errors);
    }
}

/// A quantity above zero.
fn positive(object: &Value, name: &str, path: &Path<'_>, errors: &mut ErrorList) {
    if let Some(value) = present(object, name)
        && Quantity::from_value(value).is_ok_and(|quantity| quantity.sign() < 1)
    {
        errors.push(field::Error::invalid(&path.child(name), value.clone(), "must be positive"));
    }
}

#[cfg(test)]
mod tests;
