//! Field ownership (`metadata.managedFields`), which every write updates, and server-side apply, which
//! depends on it. The counterpart of upstream's `apimachinery/pkg/util/managedfields` and
//! structured-merge-diff (KEP-555).
//!
//! [`Writer`] represents one write: an apply calls [`Writer::apply`], and every other write
//! [`Writer::update`]. [`FieldSet`] is a set of paths with its JSON form. [`compare()`] finds what a write
//! changed, [`decode`] and [`encode`] convert the list of entries, and [`scale`] maps it to and from the
//! `scale` subresource.
//!
//! FieldsV1 are kept as JSON text. Call [`unfold`] before showing an object without its type, or letting
//! other code look into it.
//!
//! This module does no I/O and knows no kind. The caller converts between versions.

mod apply;
mod check;
mod compare;
mod configuration_fields;
mod conflict;
mod entries;
mod last_applied;
mod merge;
mod overlay;
mod plan;
mod recorded_fields;
mod remove;
pub mod scale;
mod set;
mod slot;
mod strip;
mod text;
mod update;

use std::borrow::Cow;
use std::sync::LazyLock;

use jiff::Timestamp;
use tree::{List, Map, Value};

use crate::codec::json;
use crate::field::is_print;
use crate::schema::{Name, Schema, TypeId};

pub use apply::{ApplyError, ApplyOutput, unreadable};
pub use compare::{Comparison, compare, set_of};
pub use configuration_fields::ConfigurationFields;
pub use conflict::Conflict;
pub use entries::{Entry, Error, Operation, decode, encode};
pub use overlay::overlay;
pub use set::{FieldSet, PathElement};
pub use strip::without_managed_fields;

/// Fields that never have an owner, besides apiVersion and kind.
const UNOWNED_METADATA: [&str; 9] = [
    "name",
    "namespace",
    "creationTimestamp",
    "selfLink",
    "uid",
    "clusterName",
    "generation",
    "managedFields",
    "resourceVersion",
];

/// One write.
#[derive(Clone, Copy)]
pub struct Writer<'a> {
    pub schema: &'a Schema,
    /// The type of the objects.
    pub ty: TypeId,
    /// The API version of the request: `v1`, `apps/v1`.
    pub api_version: &'a str,
    /// From [`manager_name`]; empty is written as `unknown`.
    pub manager: &'a str,
    /// Empty for writes to the object itself.
    pub subresource: &'a str,
    pub now: Timestamp,
    pub reset: &'a Reset,
    pub convert: Convert<'a>,
}

/// Converts an object between versions: `(object, from, to)`. Returns the new type and object, or `None` for
/// an unknown version.
pub type Convert<'a> = &'a (dyn Fn(&Value, &str, &str) -> Option<(TypeId, Value)> + Sync);

/// The fields that an endpoint does not allow to be written, and that its writers therefore do not own
/// (upstream's reset fields).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reset {
    /// These fields and all below them.
    Fields(FieldSet),
    /// All but what is at or below these paths, in which `None` stands for any element.
    AllBut(&'static [&'static [Option<&'static str>]]),
}

impl Reset {
    /// Fields by their names: `[["status"], ["metadata", "labels"]]`.
    pub fn of_fields(paths: &[&[&str]]) -> Reset {
        Reset::Fields(FieldSet::of_fields(paths))
    }

    fn filter(&self, set: &mut FieldSet) {
        match self {
            Reset::Fields(fields) => set.subtract_trees(fields),
            Reset::AllBut(patterns) => set.retain_matching(patterns),
        }
    }

    /// Removes the reset fields from a comparison.
    fn filter_all(&self, mut diff: Comparison) -> Comparison {
        for set in [&mut diff.added, &mut diff.modified, &mut diff.removed] {
            self.filter(set);
        }
        diff
    }
}

/// The field manager of a request: the `fieldManager` parameter, or the program name in the User-Agent.
pub fn manager_name(field_manager: &str, user_agent: &str) -> String {
    if !field_manager.is_empty() {
        return field_manager.to_string();
    }
    let program = user_agent.split('/').next().unwrap_or_default();
    let mut name = String::with_capacity(program.len().min(128));
    for c in program.chars().filter(|c| is_print(*c)) {
        if name.len() + c.len_utf8() > 128 {
            break;
        }
        name.push(c);
    }
    name
}

/// Whether the list asks to stop tracking fields: `[]` or `[{}]`.
pub fn is_reset(managed: &Value) -> bool {
    match managed.as_array().map(List::as_slice) {
        Some([]) => true,
        Some([only]) => only.as_object().is_some_and(Map::is_empty),
        _ => false,
    }
}

static UNOWNED: LazyLock<FieldSet> = LazyLock::new(|| {
    let field = |name: &'static str| PathElement::Field(Name::new_static(name));
    let mut set = FieldSet::new();
    for name in ["apiVersion", "kind", "metadata"] {
        set.insert([field(name)]);
    }
    for name in UNOWNED_METADATA {
        set.insert([field("metadata"), field(name)]);
    }
    set
});

fn take_managed(object: &mut Value) -> Option<Value> {
    object.get_mut("metadata")?.as_object_mut()?.remove("managedFields")
}

/// Puts the list into the object's metadata, unless it is empty.
fn put_managed(object: &mut Value, entries: List) {
    let (false, Value::Object(object)) = (entries.is_empty(), object) else { return };
    let metadata = object.entry("metadata").or_insert_with(|| Value::Object(Map::new()));
    if let Value::Object(metadata) = metadata {
        metadata.insert(Name::new_static("managedFields"), Value::Array(entries));
    }
}

/// Expands each entry's FieldsV1, which is a string in normal form, into JSON.
pub fn unfold(object: &mut Value) {
    if let Some(metadata) = object.get_mut("metadata") {
        unfold_metadata(metadata);
    }
}

/// [`unfold`] for metadata.
pub fn unfold_metadata(metadata: &mut Value) {
    for entry in metadata.get_mut("managedFields").and_then(Value::as_array_mut).into_iter().flatten() {
        let Some(fields) = entry.get_mut("fieldsV1") else { continue };
        let parsed = fields.as_str().and_then(|text| json::parse(text.as_bytes()).ok());
        if let Some((tree, _)) = parsed {
            *fields = tree;
        }
    }
}

/// [`unfold`] for a borrowed object that is to be shown or inspected without its type.
pub fn unfolded(object: &Value) -> Cow<'_, Value> {
    if object["metadata"]["managedFields"].as_array().is_none_or(List::is_empty) {
        return Cow::Borrowed(object);
    }
    let mut object = object.clone();
    unfold(&mut object);
    Cow::Owned(object)
}

/// The reverse of [`unfold`].
pub fn fold(object: &mut Value) {
    let list = object.pointer_mut("/metadata/managedFields").and_then(Value::as_array_mut);
    list.into_iter().flatten().for_each(fold_entry);
}

fn fold_entry(entry: &mut Value) {
    let Some(fields @ Value::Object(_)) = entry.get_mut("fieldsV1") else { return };
    let mut text = Vec::new();
    json::write_value(fields, &mut text);
    *fields = Value::from(String::from_utf8(text).unwrap_or_default());
}

/// Whether two objects are equal except for the times of their entries, so that the write can be skipped.
pub fn equal_but_for_times(a: &Value, b: &Value) -> bool {
    same(a, b, "metadata", |a, b| {
        same(a, b, "managedFields", |a, b| match (a, b) {
            (Value::Array(a), Value::Array(b)) => {
                a.len() == b.len() && a.iter().zip(b).all(|(a, b)| same(a, b, "time", |_, _| true))
            }
            (a, b) => a == b,
        })
    })
}

/// Whether two objects are equal except for their managed fields.
fn equal_but_for_owners(a: &Value, b: &Value) -> bool {
    same(a, b, "metadata", |a, b| same(a, b, "managedFields", |_, _| true))
}

/// Whether two objects are equal, with `key` (null if absent) compared by `special`.
fn same(a: &Value, b: &Value, key: &str, special: impl Fn(&Value, &Value) -> bool) -> bool {
    let (Value::Object(left), Value::Object(right)) = (a, b) else { return a == b };
    let others = |map: &Map| map.len() - usize::from(map.contains_key(key));
    others(left) == others(right)
        && left.iter().all(|(k, value)| k == key || right.get(k) == Some(value))
        && special(&a[key], &b[key])
}

#[cfg(test)]
mod tests;
