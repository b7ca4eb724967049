//! Validation of Workload and PodGroup (KEP-4671), which schedule pods together. Upstream validates them
//! declaratively.

use std::collections::BTreeSet;

use apimachinery::field::{Error, ErrorList, Path};
use apimachinery::names;
use tree::Value;

use super::HIGHEST_OF_USERS;
use crate::check::{int, items, label, messages, present, subdomain, text};
use crate::declarative_validation::{CLEARED, SET, immutable, required, required_minimum, union};
use crate::gated_fields::gated;
use crate::meta;
use crate::strategy::{GENERIC, Strategy};

const SPEC: Path<'static> = Path::new("spec");
const TEMPLATES: &str = "podGroupTemplates";
const MAX_TEMPLATES: usize = 8;
/// The fields that groups and their templates share, and that cannot change.
const IMMUTABLE: [&str; 6] = [
    "schedulingConstraints",
    "resourceClaims",
    "disruptionMode",
    "priorityClassName",
    "priority",
    "preemptionPolicy",
];

pub const WORKLOAD: Strategy = Strategy {
    allow_unconditional_update: false,
    gated_fields: &[
        gated("CompositePodGroup", &["spec/compositePodGroupTemplates"]),
        gated("DRAWorkloadResourceClaims", &["spec/podGroupTemplates/resourceClaims"]),
        gated("PodGroupPreemptionPolicy", &["spec/podGroupTemplates/preemptionPolicy"]),
        gated("TopologyAwareWorkloadScheduling", &["spec/podGroupTemplates/schedulingConstraints"]),
    ],
    prepare_for_create: restore_null_constraints,
    prepare_for_update: |new, _, _| restore_null_constraints(new),
    validate: |new, errors| workload(&new["spec"], errors),
    validate_update: |new, old, _, errors| workload_update(&new["spec"], &old["spec"], errors),
    ..GENERIC
};

pub const POD_GROUP: Strategy = Strategy {
    allow_unconditional_update: false,
    gated_fields: &[
        gated("CompositePodGroup", &["spec/parentCompositePodGroupName"]),
        gated("DRAWorkloadResourceClaims", &["spec/resourceClaims", "status/resourceClaimStatuses"]),
        gated("PodGroupPreemptionPolicy", &["spec/preemptionPolicy"]),
        gated("TopologyAwareWorkloadScheduling", &["spec/schedulingConstraints"]),
    ],
    prepare_for_update: meta::keep_for_status_update,
    validate: |new, errors| group(&new["spec"], errors),
    validate_update: |new, old, subresource, errors| {
        if subresource == "status" {
            return meta::conditions(
                items(&new["status"], "conditions"),
                &Path::new("status.conditions"),
                errors,
            );
        }
        for field in ["parentCompositePodGroupName", "workloadRef"] {
            immutable(&new["spec"][field], &old["spec"][field], &SPEC.child(field), errors);
        }
        shared_fields_update(&new["spec"], &old["spec"], &SPEC, errors);
    },
    ..GENERIC
};

/// In normal form a template has this field even when it is unset.
fn restore_null_constraints(workload: &mut Value) {
    let templates = workload["spec"].get_mut(TEMPLATES).and_then(Value::as_array_mut);
    for template in templates.into_iter().flatten() {
        template["schedulingConstraints"] = template["schedulingConstraints"].take();
    }
}

fn workload(spec: &Value, errors: &mut ErrorList) {
    if let Some(controller) = present(spec, "controllerRef") {
        let path = SPEC.child("controllerRef");
        if !text(controller, "apiGroup").is_empty() {
            subdomain(text(controller, "apiGroup"), &path.child("apiGroup"), errors);
        }
        for field in ["kind", "name"] {
            required(
                controller,
                field,
                |name, at, errors| messages(names::is_path_segment_name(name), name, at, errors),
                &path,
                errors,
            );
        }
    }
    let (templates, path) = (items(spec, TEMPLATES), SPEC.child(TEMPLATES));
    match templates.len() {
        0 => {
            return errors.push(Error::invalid(
                &SPEC,
                "",
                "must specify one of: `podGroupTemplates`, `compositePodGroupTemplates`",
            ));
        }
        1..=MAX_TEMPLATES => {}
        count => return errors.push(Error::too_many(&path, count, MAX_TEMPLATES)),
    }
    let mut names = BTreeSet::new();
    for (index, template) in templates.iter().enumerate().filter(|(_, one)| !names.insert(text(one, "name")))
    {
        errors.push(Error::duplicate(&path.index(index), template.clone()));
    }
    for (index, template) in templates.iter().enumerate() {
        required(template, "name", label, &path.index(index), errors);
        shared_fields(template, &path.index(index), errors);
    }
    let differs = |one: &Value| {
        ["priorityClassName", "priority"].iter().any(|field| one[*field] != templates[0][*field])
    };
    if templates.iter().any(differs) {
        errors.push(Error::invalid(&SPEC, Value::Null, "detected multiple priority configurations"));
    }
}

/// Only the size of a template's gang can change.
fn workload_update(new: &Value, old: &Value, errors: &mut ErrorList) {
    for field in ["controllerRef", "compositePodGroupTemplates"] {
        immutable(&new[field], &old[field], &SPEC.child(field), errors);
    }
    let (templates, before, path) = (items(new, TEMPLATES), items(old, TEMPLATES), SPEC.child(TEMPLATES));
    if templates.len() > MAX_TEMPLATES {
        return errors.push(Error::too_many(&path, templates.len(), MAX_TEMPLATES));
    }
    let mut names = BTreeSet::new();
    for (index, template) in templates.iter().enumerate() {
        let at = path.index(index);
        match before.iter().find(|old| old["name"] == template["name"]) {
            _ if !names.insert(text(template, "name")) => {
                errors.push(Error::duplicate(&at, template.clone()))
            }
            Some(old) => shared_fields_update(template, old, &at, errors),
            None => errors.push(Error::forbidden(&at, "item may not be added")),
        }
    }
    if before.iter().any(|old| !names.contains(text(old, "name"))) {
        errors.push(Error::forbidden(&path, "item may not be removed"));
    }
}

fn group(spec: &Value, errors: &mut ErrorList) {
    if let Some(workload) = present(spec, "workloadRef") {
        let path = SPEC.child("workloadRef");
        required(workload, "workloadName", subdomain, &path, errors);
        required(workload, "templateName", label, &path, errors);
    }
    shared_fields(spec, &SPEC, errors);
}

/// Validates a group's spec, or a template.
fn shared_fields(group: &Value, path: &Path<'_>, errors: &mut ErrorList) {
    policy(group, path, errors);
    if let Some(mode) = present(group, "disruptionMode") {
        union(mode, &["single", "all"], &path.child("disruptionMode"), errors);
    }
    if !text(group, "priorityClassName").is_empty() {
        subdomain(text(group, "priorityClassName"), &path.child("priorityClassName"), errors);
    }
    if let Some(priority) = int(group, "priority").filter(|priority| *priority > HIGHEST_OF_USERS) {
        let why = format!("must be less than or equal to {HIGHEST_OF_USERS}");
        errors.push(Error::invalid(&path.child("priority"), priority, why));
    }
}

fn shared_fields_update(new: &Value, old: &Value, path: &Path<'_>, errors: &mut ErrorList) {
    let (now, was, at) = (&new["schedulingPolicy"], &old["schedulingPolicy"], path.child("schedulingPolicy"));
    if now["basic"] != was["basic"] {
        errors.push(Error::invalid(&at.child("basic"), Value::Null, "field is immutable"));
    }
    match (present(now, "gang"), present(was, "gang")) {
        (Some(_), None) => errors.push(Error::invalid(&at.child("gang"), Value::Null, SET)),
        (None, Some(_)) => errors.push(Error::invalid(&at.child("gang"), Value::Null, CLEARED)),
        _ => policy(new, path, errors),
    }
    for field in IMMUTABLE {
        immutable(&new[field], &old[field], &path.child(field), errors);
    }
}

fn policy(group: &Value, path: &Path<'_>, errors: &mut ErrorList) {
    let (policy, path) = (&group["schedulingPolicy"], path.child("schedulingPolicy"));
    union(policy, &["basic", "gang"], &path, errors);
    if let Some(gang) = present(policy, "gang") {
        required_minimum(gang, "minCount", 1, &path.child("gang"), errors);
    }
}

#[cfg(test)]
mod tests {
    use tree::json;

    use crate::table::Table;

    const GROUP: &str = "scheduling.k8s.io";

    #[test]
    fn workloads() {
        let one = json!({"name": "a", "schedulingPolicy": {"basic": {}}});
        let with = |templates: tree::Value| json!({"spec": {"podGroupTemplates": templates}});
        let table = Table::new(GROUP, "v1beta1", "Workload", with(json!([one])));
        table.create(&[
            (with(json!([])), &["spec: Invalid"]),
            (
                with(json!([one, {"name": "b", "schedulingPolicy": {"basic": {}}, "priority": 1}])),
                &["spec: Invalid"],
            ),
            (with(json!([one, one])), &["spec.podGroupTemplates[1]: Duplicate"]),
            (with(vec![one.clone(); 9].into()), &["spec.podGroupTemplates: TooMany"]),
            (
                with(json!([{}])),
                &[
                    "spec.podGroupTemplates[0].name: Required",
                    "spec.podGroupTemplates[0].schedulingPolicy: Invalid",
                ],
            ),
            (
                json!({"spec": {"controllerRef": {"name": "a/b"}}}),
                &["spec.controllerRef.kind: Required", "spec.controllerRef.name: Invalid"],
            ),
        ]);
        table.update(&[
            (
                with(json!([{"name": "a", "schedulingPolicy": {"basic": {}}, "preemptionPolicy": "Never"}])),
                &[],
            ),
            (
                with(json!([{"name": "a", "schedulingPolicy": {"basic": {}}, "priority": 1}])),
                &["spec.podGroupTemplates[0].priority: Invalid"],
            ),
            (with(json!([one, one])), &["spec.podGroupTemplates[1]: Duplicate"]),
            (
                with(json!([{"name": "b", "schedulingPolicy": {"basic": {}}}])),
                &["spec.podGroupTemplates[0]: Forbidden", "spec.podGroupTemplates: Forbidden"],
            ),
        ]);
    }

    #[test]
    fn groups() {
        let policy = |policy: tree::Value| json!({"spec": {"schedulingPolicy": policy}});
        let table = Table::new(GROUP, "v1beta1", "PodGroup", policy(json!({"gang": {"minCount": 2}})));
        table.create(&[
            (policy(json!({"basic": {}})), &["spec.schedulingPolicy: Invalid"]),
            (policy(json!({"gang": {"minCount": 0}})), &["spec.schedulingPolicy.gang.minCount: Required"]),
            (
                json!({"spec": {"workloadRef": {"workloadName": "w"}}}),
                &["spec.workloadRef.templateName: Required"],
            ),
            (
                json!({"spec": {"disruptionMode": {"single": {}, "all": {}}}}),
                &["spec.disruptionMode: Invalid"],
            ),
            (json!({"spec": {"priority": 1_000_000_001}}), &["spec.priority: Invalid"]),
        ]);
        assert_eq!(table.object(&json!({}))["spec"]["disruptionMode"], json!({"single": {}}));
        table.update(&[
            (policy(json!({"gang": {"minCount": 3}})), &[]),
            (policy(json!({"gang": {"minCount": -1}})), &["spec.schedulingPolicy.gang.minCount: Invalid"]),
            (json!({"spec": {"disruptionMode": {"all": {}}}}), &["spec.disruptionMode: Invalid"]),
            (
                policy(json!({"gang": null, "basic": {}})),
                &["spec.schedulingPolicy.basic: Invalid", "spec.schedulingPolicy.gang: Invalid"],
            ),
        ]);
    }
}
