//! Reduces a stored object to the state that the history keeps: no status, no managed fields, and for a Secret
//! no values.
//!
//! A state is a protobuf envelope as in the store, or JSON. Most are copied field by field, because decoding
//! would cost as much as the write did.

use apimachinery::codec::json;
use tree::Value;

use super::location::Location;
use super::segment::Change;
use super::wire::{self, ANNOTATIONS, GENERATION, MANAGED_FIELDS, METADATA};
use crate::store_format::{self, scan};

const DROPPED_METADATA: [&str; 3] = ["generation", "managedFields", "resourceVersion"];
/// Annotations that controllers write as they do a status.
const DROPPED_ANNOTATIONS: [&str; 2] =
    ["control-plane.alpha.kubernetes.io/leader", "deployment.kubernetes.io/revision"];
const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";
const HIDDEN: &str = "(hidden)";
const HIDDEN_AND_CHANGED: &str = "(hidden, changed)";

/// Sets the states of `change`, and returns whether it is worth a record. An unreadable state is left empty.
pub fn reduce(at: &Location<'_>, before: Option<&[u8]>, after: Option<&[u8]>, change: &mut Change) -> bool {
    if after.or(before).is_some_and(|value| mirrors_pod_status(at, value)) {
        return false;
    }
    let copy = |value: Option<&[u8]>, out: &mut Vec<u8>| {
        out.clear();
        value.is_none_or(|value| copy_state(at, value, out).is_some())
    };
    if at.is_core("secrets") || !(copy(before, &mut change.before) && copy(after, &mut change.after)) {
        let [mut before, mut after] =
            [before, after].map(|value| value.and_then(|value| decode(at, value)).unwrap_or_default());
        if at.is_core("secrets") {
            hide_values(&mut after, &before);
            hide_values(&mut before, &Value::Null);
        }
        for (state, out) in [(before, &mut change.before), (after, &mut change.after)] {
            out.clear();
            if state.is_object() {
                json::write_value(&state, out);
            }
        }
    }
    change.before != change.after || change.after.is_empty()
}

/// Decodes a state that [`reduce`] has made.
pub fn read(at: &Location<'_>, state: &[u8]) -> Option<Value> {
    match state.first()? {
        b'{' => json::parse(state).ok().map(|(object, _)| object),
        _ => decode(at, state),
    }
}

/// Whether these are endpoints that a controller derives from the readiness of pods.
fn mirrors_pod_status(at: &Location<'_>, value: &[u8]) -> bool {
    match (at.group, at.resource) {
        ("", "endpoints") => scan::label(value, "endpoints.kubernetes.io/managed-by").is_some(),
        ("discovery.k8s.io", "endpointslices") => {
            scan::label(value, "endpointslice.kubernetes.io/managed-by")
                .is_some_and(|controller| controller.ends_with("-controller.k8s.io"))
        }
        _ => false,
    }
}

/// `None` if the value is not in today's encoding.
fn copy_state(at: &Location<'_>, value: &[u8], out: &mut Vec<u8>) -> Option<()> {
    let Some(built_in) = at.built_in else {
        return copy_json(value, out, &["status"], |metadata, out| {
            copy_json(metadata, out, &DROPPED_METADATA, |_, _| None)
        });
    };
    let [_, _, message] =
        scan::open(value).filter(|[version, ..]| *version == built_in.stored_version.as_bytes())?;
    out.extend_from_slice(scan::MAGIC);
    out.extend_from_slice(wire::fields(value.strip_prefix(scan::MAGIC)?).next()?.whole);
    delimited(2, out, |out| {
        for field in wire::fields(message).filter(|field| Some(field.key) != built_in.status_tag) {
            match field.key {
                METADATA => delimited(1, out, |out| copy_metadata(field.value, out)),
                _ => out.extend_from_slice(field.whole),
            }
        }
    });
    Some(())
}

fn copy_metadata(metadata: &[u8], out: &mut Vec<u8>) {
    for field in wire::fields(metadata) {
        let is_dropped = match field.key {
            GENERATION | MANAGED_FIELDS => true,
            ANNOTATIONS => wire::field(field.value, 1)
                .is_some_and(|key| DROPPED_ANNOTATIONS.iter().any(|name| name.as_bytes() == key)),
            _ => false,
        };
        if !is_dropped {
            out.extend_from_slice(field.whole);
        }
    }
}

/// Writes a length-delimited field. The length is a varint padded to four bytes, so it can be set afterwards.
fn delimited(tag: u8, out: &mut Vec<u8>, content: impl FnOnce(&mut Vec<u8>)) {
    out.extend_from_slice(&[tag << 3 | 2, 0x80, 0x80, 0x80, 0]);
    let start = out.len();
    content(out);
    let length = out.len() - start;
    for (index, byte) in out[start - 4..start].iter_mut().enumerate() {
        *byte |= ((length >> (7 * index)) & 0x7f) as u8;
    }
}

/// Copies an object without the members in `dropped`. `metadata` copies the member of that name.
fn copy_json(
    object: &[u8],
    out: &mut Vec<u8>,
    dropped: &[&str],
    metadata: impl Fn(&[u8], &mut Vec<u8>) -> Option<()>,
) -> Option<()> {
    let members = wire::members(object)?;
    let kept = members.iter().filter(|member| !dropped.iter().any(|name| name.as_bytes() == member.key));
    out.push(b'{');
    for (index, member) in kept.enumerate() {
        if index > 0 {
            out.push(b',');
        }
        if member.key == b"metadata" {
            out.extend_from_slice(b"\"metadata\":");
            metadata(member.value, out)?;
        } else {
            out.extend_from_slice(member.whole);
        }
    }
    out.push(b'}');
    Some(())
}

/// Decodes an object, and drops the same fields as [`copy_state`].
fn decode(at: &Location<'_>, value: &[u8]) -> Option<Value> {
    let mut object = match at.built_in.map(|built_in| built_in.resource) {
        Some(resource) => {
            let mut object = store_format::decode_built_in(resource, value).ok()?;
            store_format::codec::set_type_meta(&mut object, &resource.api_version(), &resource.kind);
            object
        }
        None => json::parse(value).ok()?.0,
    };
    remove(&mut object, "", &["status"]);
    remove(&mut object, "/metadata", &DROPPED_METADATA);
    if at.built_in.is_some() {
        remove(&mut object, "/metadata/annotations", &DROPPED_ANNOTATIONS);
    }
    Some(object)
}

fn remove(object: &mut Value, parent: &str, names: &[&str]) {
    if let Some(fields) = object.pointer_mut(parent).and_then(Value::as_object_mut) {
        fields.retain(|name, _| !names.contains(&name.as_str()));
    }
}

/// Replaces a Secret's values by whether they differ from those in `earlier`. That includes all annotations,
/// since several tools keep a copy of the whole manifest in one.
fn hide_values(secret: &mut Value, earlier: &Value) {
    remove(secret, "/metadata/annotations", &[LAST_APPLIED]);
    for pointer in ["/data", "/stringData", "/metadata/annotations"] {
        let Some(values) = secret.pointer_mut(pointer).and_then(Value::as_object_mut) else { continue };
        for (key, value) in values.iter_mut() {
            let old = earlier.pointer(pointer).and_then(|values| values.get(key.as_str()));
            *value = if old.is_some_and(|old| *old != *value) { HIDDEN_AND_CHANGED } else { HIDDEN }.into();
        }
    }
}
