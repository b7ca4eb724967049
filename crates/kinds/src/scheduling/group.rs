//! Validation of Workload and PodGroup (KEP-4671), which schedule pods together. Upstream validates them
//! declaratively.

use std::collections::BTreeSet;

use apimachinery::field::{Error, ErrorList, Path};
use apimachinery::names;
use tree::Value;

use crate::check::{items, label, messages, present, subdomain, text};
use crate::declarative_validation::{immutable, required, required_minimum, union};
use crate::meta;
use crate::strategy::{GENERIC, Strategy};

const SPEC: Path<'static> = Path::new("spec");
const TEMPLATES: &str = "podGroupTemplates";
const MAX_TEMPLATES: usize = 8;
/// The fields of features that cannot be enabled here: topologies, a group's claims, and its preemption.
const DISABLED: [&str; 5] =
    ["schedulingConstraints", "resourceClaims", "disruptionMode", "priorityClassName", "priority"];

pub const WORKLOAD: Strategy = Strategy {
    prepare_for_create: |new| prepare_templates(new, &Value::Null),
    prepare_for_update: |new, old, _| prepare_templates(new, old),
    validate: |new, errors| workload(&new["spec"], errors),
    validate_update: |new, old, _, errors| {
        for field in ["controllerRef", TEMPLATES] {
            immutable(&new["spec"][field], &old["spec"][field], &SPEC.child(field), errors);
        }
    },
    ..GENERIC
};

pub const POD_GROUP: Strategy = Strategy {
    prepare_for_create: |new| {
        drop_disabled(&mut new["spec"], &Value::Null);
        // Upstream drops this field too, but restores its default whenever it reads the group.
        new["spec"]["disruptionMode"] = "Pod".into();
    },
    prepare_for_update: prepare_group,
    validate: |new, errors| group(&new["spec"], errors),
    validate_update: |new, old, subresource, errors| {
        for field in ["podGroupTemplateRef", "schedulingPolicy"] {
            immutable(&new["spec"][field], &old["spec"][field], &SPEC.child(field), errors);
        }
        for field in DISABLED.into_iter().filter(|field| new["spec"][*field] != old["spec"][*field]) {
            errors.push(Error::forbidden(&SPEC.child(field), ""));
        }
        if subresource == "status" {
            meta::conditions(items(&new["status"], "conditions"), &Path::new("status.conditions"), errors);
        }
    },
    ..GENERIC
};

fn drop_disabled(group: &mut Value, old: &Value) {
    if let Some(fields) = group.as_object_mut() {
        fields.retain(|field, _| !DISABLED.contains(&field.as_str()) || present(old, field).is_some());
    }
}

fn prepare_templates(new: &mut Value, old: &Value) {
    let templates = new["spec"].get_mut(TEMPLATES).and_then(Value::as_array_mut);
    for (index, template) in templates.into_iter().flatten().enumerate() {
        drop_disabled(template, &old["spec"][TEMPLATES][index]);
        // In normal form the field is serialized even when unset.
        template["schedulingConstraints"] = template["schedulingConstraints"].take();
    }
}

fn prepare_group(new: &mut Value, old: &Value, subresource: &str) {
    drop_disabled(&mut new["spec"], &old["spec"]);
    if subresource == "status" {
        meta::keep_for_status(new, old);
    }
    if let (Some(status), []) = (new["status"].as_object_mut(), items(&old["spec"], "resourceClaims")) {
        status.remove("resourceClaimStatuses");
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
        0 => return errors.push(Error::required(&path, "")),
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
        policy(template, &path.index(index), errors);
    }
}

fn group(spec: &Value, errors: &mut ErrorList) {
    if let Some(template) = present(spec, "podGroupTemplateRef") {
        let path = SPEC.child("podGroupTemplateRef");
        union(template, &["workload"], &path, errors);
        if let Some(workload) = present(template, "workload") {
            required(workload, "workloadName", subdomain, &path.child("workload"), errors);
            required(workload, "podGroupTemplateName", label, &path.child("workload"), errors);
        }
    }
    policy(spec, &SPEC, errors);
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
        let table = Table::new(GROUP, "v1alpha2", "Workload", with(json!([one])));
        table.create(&[
            (with(json!([])), &["spec.podGroupTemplates: Required"]),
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
            (with(json!([{"name": "a", "schedulingPolicy": {"basic": {}}, "priority": 1}])), &[]),
            (
                with(json!([{"name": "b", "schedulingPolicy": {"basic": {}}}])),
                &["spec.podGroupTemplates: Invalid"],
            ),
        ]);
    }

    #[test]
    fn groups() {
        let policy = |policy: tree::Value| json!({"spec": {"schedulingPolicy": policy}});
        let table = Table::new(GROUP, "v1alpha2", "PodGroup", policy(json!({"gang": {"minCount": 2}})));
        table.create(&[
            (policy(json!({"basic": {}})), &["spec.schedulingPolicy: Invalid"]),
            (policy(json!({"gang": {"minCount": 0}})), &["spec.schedulingPolicy.gang.minCount: Required"]),
            (json!({"spec": {"podGroupTemplateRef": {}}}), &["spec.podGroupTemplateRef: Invalid"]),
        ]);
        table.update(&[(policy(json!({"gang": {"minCount": 3}})), &["spec.schedulingPolicy: Invalid"])]);
    }
}
