//! Applies defaults and prunes nulls. The counterpart of upstream's `schema/defaulting`.

use std::sync::Arc;

use tree::{Map, Value};

use super::{Structural, metadata, prune};
use apimachinery::schema::{Schema, TypeId};

/// The approximate memory, in bytes, that defaults may add to one object.
const MAX_ADDED_BYTES: usize = 64 << 20;

/// Defaults multiply: they can make a short list of small objects very large.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the object is too large after applying its schema's defaults")]
pub struct DefaultsSizeError;

/// Sets absent fields, and null fields that are not nullable, to the schema's default.
///
/// # Errors
/// [`DefaultsSizeError`]. The object is then only partly defaulted.
pub fn default(value: &mut Value, schema: &Structural) -> Result<(), DefaultsSizeError> {
    Defaulter { room: MAX_ADDED_BYTES }.walk(value, schema)
}

struct Defaulter {
    /// Bytes that may still be added.
    room: usize,
}

impl Defaulter {
    fn walk(&mut self, value: &mut Value, schema: &Structural) -> Result<(), DefaultsSizeError> {
        match value {
            Value::Object(fields) => {
                for (name, property) in &schema.properties {
                    let Some(default) = &property.default else { continue };
                    if fields.get(&**name).is_none_or(|value| value.is_null() && !property.nullable) {
                        fields.insert(name.to_string().into(), self.take(default)?);
                    }
                }
                for (name, value) in fields.iter_mut() {
                    match schema.properties.get(name) {
                        Some(property) => self.walk(value, property)?,
                        None => {
                            if let Some(others) = schema.additional.schema() {
                                self.fill(value, others)?;
                                self.walk(value, others)?;
                            }
                        }
                    }
                }
            }
            Value::Array(items) => {
                if let Some(schema) = &schema.items {
                    for item in items {
                        self.fill(item, schema)?;
                        self.walk(item, schema)?;
                    }
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn fill(&mut self, value: &mut Value, schema: &Structural) -> Result<(), DefaultsSizeError> {
        if value.is_null() && !schema.nullable {
            *value = match &schema.default {
                Some(default) => self.take(default)?,
                None => Value::Null,
            };
        }
        Ok(())
    }

    fn take(&mut self, default: &Value) -> Result<Value, DefaultsSizeError> {
        self.room = self.room.checked_sub(size(default)).ok_or(DefaultsSizeError)?;
        Ok(default.clone())
    }
}

/// The approximate memory size of a value. A map allocates eleven fields at a time.
fn size(value: &Value) -> usize {
    const FIELD: usize = size_of::<String>() + size_of::<Value>();
    let inside = match value {
        Value::String(text) => text.len(),
        Value::Array(items) => items.iter().map(size).sum(),
        Value::Object(fields) => {
            let held: usize = fields.iter().map(|(name, value)| name.len() + size(value)).sum();
            held + fields.len().next_multiple_of(11) * FIELD
        }
        _ => 0,
    };
    size_of::<Value>() + inside
}

/// Which nulls in non-nullable fields are removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Nulls {
    All,
    /// Only those that validation would accept. Upstream removes none from the result of an apply, and so
    /// rejects the others.
    Untyped,
}

/// Removes nulls from non-nullable fields that have no default. Runs before [`default`].
pub fn prune_nulls(value: &mut Value, schema: Option<&Structural>, nulls: Nulls) {
    let goes = |field: &Structural| {
        !field.nullable && field.default.is_none() && (nulls == Nulls::All || !field.is_typed())
    };
    match value {
        Value::Object(fields) => fields.retain(|name, value| {
            let schema = schema.and_then(|schema| schema.field(name));
            let stays = !(value.is_null() && schema.is_some_and(goes));
            if stays {
                prune_nulls(value, schema, nulls);
            }
            stays
        }),
        Value::Array(items) => {
            let schema = schema.and_then(|schema| schema.items.as_deref());
            items.iter_mut().for_each(|item| prune_nulls(item, schema, nulls));
        }
        _ => {}
    }
}

/// Prunes the defaults themselves, each at its position in an object, so that a default that an older CRD was
/// allowed to have cannot restore pruned fields. `meta` is the type of metadata.
pub fn prune_defaults(schema: &mut Structural, meta: (&Schema, TypeId)) {
    if let Some(pruned) = pruned(schema, schema, &mut Vec::new(), meta) {
        *schema = pruned;
    }
}

/// One step of the path from the root to a node.
#[derive(Clone)]
pub(crate) enum Step {
    Field(Box<str>),
    Index,
}

/// The node with its defaults pruned, or `None` if nothing changes.
fn pruned(
    node: &Structural,
    root: &Structural,
    way: &mut Vec<Step>,
    meta: (&Schema, TypeId),
) -> Option<Structural> {
    let mut below = |node: &Structural, step: Step| {
        way.push(step);
        let pruned = pruned(node, root, way, meta);
        way.pop();
        pruned.map(Arc::new)
    };
    let others = node.additional.schema().and_then(|others| below(others, Step::Field("*".into())));
    let items = node.items.as_deref().and_then(|items| below(items, Step::Index));
    let mut changed = false;
    let mut properties = Vec::with_capacity(node.properties.len());
    for (name, property) in node.properties.shared() {
        let pruned = below(property, Step::Field((**name).into()));
        changed |= pruned.is_some();
        properties.push((name.clone(), pruned.unwrap_or_else(|| property.clone())));
    }
    let default = node.default.as_ref().map(|default| {
        let mut object = surround(default.clone(), way);
        metadata::drop_malformed(&mut object, root, meta);
        prune::prune(&mut object, root);
        take(object, way).filter(|value| !value.is_null())
    });
    let default = default.filter(|pruned| *pruned != node.default);
    if others.is_none() && items.is_none() && !changed && default.is_none() {
        return None;
    }
    let mut node = node.clone();
    if let Some(others) = others {
        node.additional = super::AdditionalProperties::Schema(others);
    }
    if items.is_some() {
        node.items = items;
    }
    if changed {
        node.properties = properties.into_iter().collect();
    }
    if let Some(default) = default {
        node.default = default;
    }
    Some(node)
}

/// Builds an object that contains only the value, at the given path.
pub(crate) fn surround(value: Value, way: &[Step]) -> Value {
    way.iter().rev().fold(value, |value, step| match step {
        Step::Field(name) => Value::Object(Map::from_iter([(name.to_string(), value)])),
        Step::Index => Value::Array(vec![value].into()),
    })
}

fn take(value: Value, way: &[Step]) -> Option<Value> {
    way.iter().try_fold(value, |mut value, step| match step {
        Step::Field(name) => value.as_object_mut()?.remove(&**name),
        Step::Index => value.as_array_mut()?.pop(),
    })
}
