//! Reads PodGroups and Workloads that Kubernetes v1.36 stored as `scheduling.k8s.io/v1alpha2`. Upstream cannot,
//! and asks to delete them before an upgrade.
//!
//! In `v1beta1`, the reference to the template lost a level, `disruptionMode` became a union, a condition was
//! renamed, and the fields of a group's spec have other numbers.

use apimachinery::{codec::protobuf::put_bytes, schema::TypeId};
use tree::{Value, json};

use super::{codec, rewrite};

/// The old disruption modes, each with the name and field number of its member of the union.
const MODES: [(&str, &str, u16); 2] = [("Pod", "single", 1), ("PodGroup", "all", 2)];

/// Decodes a `v1alpha2` message as the `v1beta1` type `ty`.
pub fn decode(ty: TypeId, kind: &str, raw: &[u8]) -> Result<Value, String> {
    let message = match kind {
        "PodGroup" => rewrite::at(raw, &[2], group_spec),
        _ => rewrite::at(raw, &[2, 2], template),
    };
    let mut object = codec::decode(ty, &message.ok_or(rewrite::CORRUPT)?)?;
    rename_condition(&mut object);
    Ok(object)
}

fn group_spec(spec: &[u8]) -> Option<Vec<u8>> {
    let mut out = Vec::with_capacity(spec.len());
    for field in rewrite::fields(spec)? {
        match field.number {
            1 => {
                let reference = rewrite::fields(field.payload)?;
                reference
                    .iter()
                    .filter(|inner| inner.number == 1)
                    .for_each(|workload| workload.put_as(2, &mut out));
            }
            5 => put_mode(6, field.payload, &mut out),
            2..=7 => field.put_as(u8::try_from(field.number + 1).ok()?, &mut out),
            _ => {}
        }
    }
    Some(out)
}

fn template(template: &[u8]) -> Option<Vec<u8>> {
    let mut out = Vec::with_capacity(template.len());
    for field in rewrite::fields(template)? {
        match field.number {
            5 => put_mode(5, field.payload, &mut out),
            _ => out.extend_from_slice(field.bytes),
        }
    }
    Some(out)
}

fn put_mode(tag: u16, mode: &[u8], out: &mut Vec<u8>) {
    if let Some((.., member)) = MODES.into_iter().find(|(name, ..)| name.as_bytes() == mode) {
        let mut union = Vec::new();
        put_bytes(member, &[], &mut union);
        put_bytes(tag, &union, out);
    }
}

/// Converts a PodGroup or Workload that was stored as JSON, whose shape has not been checked yet.
pub fn convert_json(object: &mut Value) {
    rename_condition(object);
    let Some(spec) = object.get_mut("spec").filter(|spec| spec.is_object()) else { return };
    let reference =
        spec.as_object_mut().and_then(|spec| spec.remove("podGroupTemplateRef")).unwrap_or_default();
    if let Some(workload) = reference.get("workload").filter(|workload| workload.is_object()) {
        spec["workloadRef"] = json!({"workloadName": workload["workloadName"], "templateName": workload["podGroupTemplateName"]});
    }
    convert_mode(spec);
    spec.get_mut("podGroupTemplates")
        .and_then(Value::as_array_mut)
        .into_iter()
        .flatten()
        .for_each(convert_mode);
}

fn convert_mode(group: &mut Value) {
    if let Some((_, member, _)) = MODES.into_iter().find(|(name, ..)| group["disruptionMode"] == *name) {
        group["disruptionMode"] = json!({ member: {} });
    }
}

fn rename_condition(group: &mut Value) {
    let conditions = group.pointer_mut("/status/conditions").and_then(Value::as_array_mut);
    for condition in
        conditions.into_iter().flatten().filter(|condition| condition["type"] == "PodGroupScheduled")
    {
        condition["type"] = "PodGroupInitiallyScheduled".into();
    }
}
