//! Handles the last-applied annotation of client-side `kubectl apply`. Fields recorded in it do not conflict
//! with a server-side apply, and it is kept up to date for users who switch back.

use tree::{Map, Text, Value};

use super::check::faults;
use super::compare::{compare, set_of};
use super::set::FieldSet;
use crate::codec;
use crate::schema::{Schema, TypeId};

const ANNOTATION: &str = "kubectl.kubernetes.io/last-applied-configuration";
/// The annotation is used only for this manager.
pub(super) const MANAGER: &str = "kubectl";
/// How many bytes all annotations of an object may have.
const MAX_ANNOTATIONS: usize = 256 << 10;

/// The annotation, if it is there and not empty.
pub(super) fn of(object: &Value) -> Option<&str> {
    object["metadata"]["annotations"][ANNOTATION].as_str().filter(|text| !text.is_empty())
}

/// The fields in the annotation that still have the values it records. `None` if the annotation is unusable.
pub(super) fn allowed(schema: &Schema, ty: TypeId, api_version: &str, live: &Value) -> Option<FieldSet> {
    let (applied, _) = codec::json::parse(of(live)?.as_bytes()).ok()?;
    let fits = |object: &Value| faults(schema, ty, object, false).is_none();
    let same_type = applied["apiVersion"] == api_version && applied["kind"] == live["kind"];
    if !same_type || !fits(&applied) || !fits(live) {
        return None;
    }
    let mut set = set_of(schema, ty, &applied);
    let diff = compare(schema, ty, Some(&applied), live);
    [&diff.modified, &diff.added, &diff.removed].into_iter().for_each(|other| set.subtract(other));
    Some(set)
}

/// Records `config` in the annotation of `object`. Removes the annotation if the annotations would become too
/// large.
pub(super) fn set(object: &mut Value, config: &Value) {
    let mut config = config.clone();
    if let Some(annotations) = annotations(&mut config) {
        annotations.remove(ANNOTATION);
    }
    let mut text = Vec::new();
    codec::json::write_value(&config, &mut text);
    text.push(b'\n');
    let Some(annotations) = annotations(object) else { return };
    annotations.insert(ANNOTATION.into(), String::from_utf8_lossy(&text).into());
    let size = |(key, value): (&Text, &Value)| key.len() + value.as_str().map_or(0, str::len);
    if annotations.iter().map(size).sum::<usize>() > MAX_ANNOTATIONS {
        annotations.remove(ANNOTATION);
    }
}

fn annotations(object: &mut Value) -> Option<&mut Map> {
    object.get_mut("metadata")?.get_mut("annotations")?.as_object_mut()
}
