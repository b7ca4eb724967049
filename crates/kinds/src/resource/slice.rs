//! The strategy and validation of ResourceSlice, which lists the devices that a driver offers.

use api::feature_gates::Gates;
use apimachinery::field::{Error, ErrorList, Path};
use apimachinery::names;

use tree::{Value, json};

use super::parts::{
    QUALIFIED_MAX, binding_conditions, by_name, list, map, name, pool_name, qualified_name, quoted_fields,
    set, taint,
};
use crate::check::{entries, flag, int, items, label, present, subdomain, text};
use crate::core::pod::affinity::node_selector;
use crate::declarative_validation::union;
use crate::gated_fields::{GatedFields, gated};
use crate::meta::{csi_driver_name, same};
use crate::strategy::WriteContext;

const MAX_DEVICES: usize = 128;
/// The device limit for slices with taints, counters or list attributes.
const MAX_ADVANCED_DEVICES: usize = 64;
const MAX_COUNTER_SETS: usize = 8;
const MAX_COUNTERS: usize = 32;
const MAX_CONSUMED_SETS: usize = 2;
const MAX_ATTRIBUTES: usize = 32;
const MAX_ATTRIBUTE_VALUES: usize = 48;
const MAX_TAINTS: usize = 16;

const VALUE_MAX: usize = 64;

/// The fields of list attributes.
const LISTS: [&str; 4] = ["bools", "ints", "strings", "versions"];

fn devices(object: &Value) -> &[Value] {
    items(&object["spec"], "devices")
}

fn has_lists(object: &Value) -> bool {
    let mut attributes = devices(object).iter().flat_map(|device| entries(device, "attributes"));
    attributes.any(|(_, attribute)| LISTS.iter().any(|field| present(attribute, field).is_some()))
}

pub const GATED_FIELDS: &[GatedFields] = &[
    gated("DRADeviceCompatibilityGroups", &["spec/devices/consumesCounters/compatibilityGroups"]),
    gated("DRAListTypeAttributes", &["spec/devices/attributes/*/bools|ints|strings|versions"]),
    gated("DRANodeAllocatableResources", &["spec/devices/nodeAllocatableResources"]),
    gated("DRAOptionalNodeOperations", &["spec/skipNodeOperations"]),
    gated("DRAPartitionableDevicesType", &["spec/partitionTypeAttribute"]),
];

/// Sets a taint's missing `timeAdded` to `now`.
pub fn stamp(new: &mut Value, _old: &Value, _subresource: &str, now: &str) {
    for device in new.pointer_mut("/spec/devices").and_then(Value::as_array_mut).into_iter().flatten() {
        let taints = device.get_mut("taints").and_then(Value::as_array_mut);
        for taint in taints.into_iter().flatten().filter(|taint| text(taint, "timeAdded").is_empty()) {
            taint["timeAdded"] = json!(now);
        }
    }
}

pub fn warnings(slice: &Value) -> Vec<String> {
    let driver = text(&slice["spec"], "driver");
    if driver == driver.to_lowercase() {
        return Vec::new();
    }
    vec![format!("spec.driver: driver names should be lowercase; {driver:?} contains uppercase characters")]
}

pub fn slice(slice: &Value, write: WriteContext<'_>, errors: &mut ErrorList) {
    let old = write.old;
    let path = Path::new("spec");
    let spec = &slice["spec"];
    csi_driver_name(text(spec, "driver"), &path.child("driver"), errors);
    pool(&spec["pool"], &path.child("pool"), errors);
    if let Some(old) = old.map(|old| &old["spec"]) {
        let at = path.child("pool");
        for (now, was, at) in [
            (&spec["pool"]["name"], &old["pool"]["name"], at.child("name")),
            (&spec["driver"], &old["driver"], path.child("driver")),
            (&spec["nodeName"], &old["nodeName"], path.child("nodeName")),
        ] {
            crate::meta::unchanged(now, was, &at, errors);
        }
    }
    let mut given = where_to(spec, "must be either unset or set to a non-empty string", &path, errors);
    if let Some(selector) = present(spec, "nodeSelector") {
        let terms = items(selector, "nodeSelectorTerms");
        if terms.len() != 1 {
            let at = path.child("nodeSelector");
            let why = "must have exactly one node selector term";
            errors.push(Error::invalid(&at.child("nodeSelectorTerms"), terms.to_vec(), why));
        }
    }
    only_true(spec, "allNodes", &mut given, &path, errors);
    only_true(spec, "perDeviceNodeSelection", &mut given, &path, errors);
    let why = "exactly one of `nodeName`, `nodeSelector`, `allNodes`, `perDeviceNodeSelection` is required";
    match given.len() {
        0 => errors.push(Error::required(&path, why)),
        1 => {}
        _ => {
            let why = format!("{why}, but multiple fields are set");
            errors.push(Error::invalid(&path, quoted_fields(&given), why));
        }
    }
    if present(spec, "sharedCounters").is_some() && present(spec, "devices").is_some() {
        errors.push(Error::invalid(&path, "", "only one of `sharedCounters` or `devices` is allowed"));
    }
    let devices = items(spec, "devices");
    let any = |field: &str| devices.iter().any(|device| !items(device, field).is_empty());
    let advanced = any("taints") || any("consumesCounters") || has_lists(slice);
    let most = if advanced { MAX_ADVANCED_DEVICES } else { MAX_DEVICES };
    let per_device = flag(spec, "perDeviceNodeSelection");
    set(devices, most, by_name, &path.child("devices"), errors, &mut |device, at, errors| {
        let before = old.and_then(|old| self::devices(old).iter().find(|old| old["name"] == device["name"]));
        self::device(device, before, per_device, write.gates, at, errors);
    });
    let counters = items(spec, "sharedCounters");
    set(
        counters,
        MAX_COUNTER_SETS,
        by_name,
        &path.child("sharedCounters"),
        errors,
        &mut |counters, at, errors| {
            self::counters(counters, "name", at, errors);
        },
    );
}

fn pool(pool: &Value, path: &Path<'_>, errors: &mut ErrorList) {
    pool_name(text(pool, "name"), &path.child("name"), errors);
    let count = int(pool, "resourceSliceCount").unwrap_or(0);
    if count <= 0 {
        errors.push(Error::invalid(&path.child("resourceSliceCount"), count, "must be greater than zero"));
    }
    if let Some(generation) = int(pool, "generation").filter(|generation| *generation < 0) {
        let why = "must be greater than or equal to zero";
        errors.push(Error::invalid(&path.child("generation"), generation, why));
    }
}

/// Validates the node name and the node selector, and returns which of them are set.
fn where_to(object: &Value, empty: &str, path: &Path<'_>, errors: &mut ErrorList) -> Vec<&'static str> {
    let mut given = Vec::new();
    match present(object, "nodeName").and_then(Value::as_str) {
        None => {}
        Some("") => errors.push(Error::invalid(&path.child("nodeName"), "", empty)),
        Some(node) => {
            given.push("nodeName");
            subdomain(node, &path.child("nodeName"), errors);
        }
    }
    if let Some(selector) = present(object, "nodeSelector") {
        given.push("nodeSelector");
        node_selector(selector, &path.child("nodeSelector"), errors);
    }
    given
}

fn only_true(
    object: &Value,
    field: &'static str,
    given: &mut Vec<&'static str>,
    path: &Path<'_>,
    errors: &mut ErrorList,
) {
    match object.get(field).and_then(Value::as_bool) {
        Some(true) => given.push(field),
        Some(false) => {
            errors.push(Error::invalid(&path.child(field), false, "must be either unset or set to true"));
        }
        None => {}
    }
}

/// Validates a set of counters: those of a pool, or a device's consumption of them.
fn counters(object: &Value, field: &str, path: &Path<'_>, errors: &mut ErrorList) {
    match text(object, field) {
        "" => errors.push(Error::required(&path.child(field), "")),
        _ => name(object, field, path, errors),
    }
    match entries(object, "counters").count() {
        0 => errors.push(Error::required(&path.child("counters"), "")),
        count if count > MAX_COUNTERS => {
            errors.push(Error::too_many(&path.child("counters"), count, MAX_COUNTERS));
        }
        _ => map(object, "counters", names::LABEL_MAX, path, errors, label, &mut |_, _, _| {}),
    }
}

fn device(
    device: &Value,
    old: Option<&Value>,
    per_device: bool,
    gates: &Gates,
    path: &Path<'_>,
    errors: &mut ErrorList,
) {
    name(device, "name", path, errors);
    let count = entries(device, "attributes").count() + entries(device, "capacity").count();
    if count > MAX_ATTRIBUTES {
        let why = format!("the total number of attributes and capacities must not exceed {MAX_ATTRIBUTES}");
        errors.push(Error::invalid(path, count, why));
    }
    let values =
        |attribute: &Value| LISTS.iter().map(|field| items(attribute, field).len()).sum::<usize>().max(1);
    let count: usize = entries(device, "attributes").map(|(_, attribute)| values(attribute)).sum();
    if count > MAX_ATTRIBUTE_VALUES {
        let why = format!("the total number of attribute values must not exceed {MAX_ATTRIBUTE_VALUES}");
        errors.push(Error::invalid(path, count, why));
    }
    map(device, "attributes", QUALIFIED_MAX, path, errors, qualified_name, &mut attribute);
    // A policy that predates a rule may stay.
    if old.is_none_or(|old| old["capacity"] != device["capacity"]) {
        super::capacity::capacities(device, gates, path, errors);
    }
    if old.is_none_or(|old| !same(&old["taints"], &device["taints"])) {
        list(items(device, "taints"), MAX_TAINTS, &path.child("taints"), errors, &mut |one, at, errors| {
            taint(one, None, at, errors);
        });
    }
    let by_set = |consumption: &Value| text(consumption, "counterSet").to_owned();
    let consumed = items(device, "consumesCounters");
    let at = path.child("consumesCounters");
    set(consumed, MAX_CONSUMED_SETS, by_set, &at, errors, &mut |consumption, at, errors| {
        counters(consumption, "counterSet", at, errors);
    });
    if per_device {
        let mut given = where_to(device, "must not be empty", path, errors);
        only_true(device, "allNodes", &mut given, path, errors);
        let why = "exactly one of `nodeName`, `nodeSelector`, or `allNodes` is required when \
                   `perDeviceNodeSelection` is set to true in the ResourceSlice spec";
        match given.len() {
            0 => errors.push(Error::required(path, why)),
            1 => {}
            _ => errors.push(Error::invalid(path, quoted_fields(&given), why)),
        }
    } else if ["nodeName", "nodeSelector", "allNodes"].iter().any(|field| present(device, field).is_some()) {
        let why = "`nodeName`, `nodeSelector` and `allNodes` can only be set if `perDeviceNodeSelection` is set to \
                   true in the ResourceSlice spec";
        errors.push(Error::invalid(path, Value::Null, why));
    }
    binding_conditions(device, path, errors);
}

fn attribute(attribute: &Value, path: &Path<'_>, errors: &mut ErrorList) {
    for field in ["string", "version"] {
        if let Some(value) = present(attribute, field) {
            attribute_value(value, field == "version", &path.child(field), errors);
        }
    }
    for field in LISTS {
        let Some(values) = present(attribute, field).and_then(Value::as_array) else { continue };
        let at = path.child(field);
        if values.is_empty() {
            errors.push(Error::invalid(&at, json!([]), "must not be empty if specified"));
        }
        if ["strings", "versions"].contains(&field) {
            for (index, value) in values.iter().enumerate() {
                attribute_value(value, field == "versions", &at.index(index), errors);
            }
        }
    }
    union(
        attribute,
        &["int", "bool", "string", "version", "ints", "bools", "strings", "versions"],
        path,
        errors,
    );
}

fn attribute_value(value: &Value, version: bool, path: &Path<'_>, errors: &mut ErrorList) {
    let value = value.as_str().unwrap_or_default();
    if version && !is_semantic_version(value) {
        errors.push(Error::invalid(path, value, "must be a string compatible with semver.org spec 2.0.0"));
    }
    if value.len() > VALUE_MAX {
        errors.push(Error::too_long(path, VALUE_MAX));
    }
}

/// Whether this is a semantic version such as `1.2.3-alpha.1+build.5`, without leading zeros.
fn is_semantic_version(text: &str) -> bool {
    let part = |text: &str| {
        !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
    };
    let number = |text: &str| {
        !text.is_empty()
            && text.bytes().all(|byte| byte.is_ascii_digit())
            && (text == "0" || !text.starts_with('0'))
    };
    let (rest, build) = text.split_once('+').map_or((text, None), |(rest, build)| (rest, Some(build)));
    let (core, before) = rest.split_once('-').map_or((rest, None), |(core, before)| (core, Some(before)));
    let digits = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit());
    core.split('.').count() == 3
        && core.split('.').all(number)
        && before.is_none_or(|all| all.split('.').all(|one| part(one) && (!digits(one) || number(one))))
        && build.is_none_or(|all| all.split('.').all(part))
}

#[cfg(test)]
mod tests;
