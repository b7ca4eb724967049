//! Defaulting of the fields that a client omits.
//!
//! As upstream, defaults belong to types and not to kinds: a probe is defaulted wherever it occurs. [`apply`]
//! walks an object along the field plan, and calls the rule of each type that it meets, outer types first.
//! Fields with a default in the schema get that default. Types with no rule at or below them are skipped.

mod cluster;
mod core;
mod groups;
mod image;

use std::collections::BTreeMap;
use std::sync::LazyLock;

use apimachinery::schema::{Schema, Shape, TypeId};
use tree::{Map, Text, Value};

pub use self::core::round_up_amounts;

/// Fills in what is missing in one object of a type.
type Rule = fn(&mut Map);

/// The types that have defaults, or contain types that do.
#[derive(Default)]
struct Plan(BTreeMap<TypeId, Work>);

/// The defaulting work for one type.
#[derive(Default)]
struct Work {
    rule: Option<Rule>,
    is_pod_spec: bool,
    /// Defaults that the schema gives: (field, whether it is a pointer, value).
    fields: Vec<(String, bool, Value)>,
    /// The fields whose types need defaulting too.
    ways: Vec<(Text, TypeId)>,
}

impl Work {
    /// Whether this object certainly needs no defaulting, like most environment variables.
    fn passes(&self, value: &Value) -> bool {
        self.rule.is_none()
            && self.fields.is_empty()
            && self.ways.iter().all(|(name, _)| value.get(name).is_none())
    }
}

static PLAN: LazyLock<Plan> = LazyLock::new(|| Plan::new(api::schema()));

impl Plan {
    fn new(schema: &Schema) -> Plan {
        let mut plan = Plan::default();
        for (name, rule) in core::RULES.iter().chain(groups::RULES).chain(cluster::RULES) {
            let id =
                schema.find(&format!("io.k8s.api.{name}")).or_else(|| schema.find(&format!("io.k8s.{name}")));
            if let Some(id) = id {
                let is_pod_spec = *name == "core.v1.PodSpec";
                plan.0.insert(id, Work { rule: Some(*rule), is_pod_spec, ..Work::default() });
            }
        }
        for (id, ty) in schema.types() {
            let given = ty.fields.iter().filter_map(|field| {
                let value: Value = serde_json::from_str(field.default.as_deref()?).ok()?;
                // A zero value is not a real default, because an absent field reads as zero anyway.
                let zero = value == ""
                    || value == 0
                    || value == false
                    || value.as_object().is_some_and(Map::is_empty);
                (!zero && !value.is_null()).then(|| (field.name.to_string(), field.pointer, value))
            });
            let given: Vec<_> = given.collect();
            if !given.is_empty() {
                plan.0.entry(id).or_default().fields = given;
            }
        }
        loop {
            let before = plan.0.len();
            for (id, ty) in schema.types() {
                let ways = ty.fields.iter().filter_map(|field| {
                    let inner = inner(&field.shape).filter(|inner| plan.0.contains_key(inner))?;
                    Some((field.name.clone(), inner))
                });
                let ways: Vec<_> = ways.collect();
                if !ways.is_empty() {
                    plan.0.entry(id).or_default().ways = ways;
                }
            }
            if plan.0.len() == before {
                return plan;
            }
        }
    }

    fn walk_type(&self, id: TypeId, value: &mut Value, done: &Value) {
        if let Some(work) = self.0.get(&id).filter(|work| !(work.is_pod_spec && value.is(done))) {
            self.walk(work, value, done);
        }
    }

    /// A message, or lists of it.
    fn walk(&self, work: &Work, value: &mut Value, done: &Value) {
        let map = match value {
            Value::Array(items) if items.iter().all(|item| work.passes(item)) => return,
            Value::Array(items) => return items.update(|item| self.walk(work, item, done)),
            Value::Object(map) => map,
            _ => return,
        };
        if let Some(rule) = work.rule {
            rule(map);
        }
        for (name, pointer, value) in &work.fields {
            if map.get(name).is_none_or(|present| !pointer && present == "") {
                map.insert(name.clone().into(), value.clone());
            }
        }
        for (name, inner) in &work.ways {
            map.update(name, |value| self.walk_type(*inner, value, done));
        }
    }
}

/// The message type of a field, through lists. Maps of messages have no defaults in any built-in type.
fn inner(shape: &Shape) -> Option<TypeId> {
    match shape {
        Shape::List(list) => inner(&list.element),
        other => other.message(),
    }
}

/// Fills in the defaults of an object of a built-in type. Idempotent.
pub fn apply(object: TypeId, value: &mut Value) {
    apply_after(object, value, &Value::Null);
}

/// A faster [`apply`] for an object whose pod spec is identical to `done`, which an earlier call defaulted.
pub fn apply_after(object: TypeId, value: &mut Value, done: &Value) {
    PLAN.walk_type(object, value, done);
}

/// Sets a field that is absent or `null`. In normal form an empty string is absent, unless it is behind a
/// pointer and so was set by the client. For strings that are always written, use [`set_text`].
fn set(map: &mut Map, name: &str, value: impl Into<Value>) {
    if !has(map, name) {
        map.insert(name.into(), value.into());
    }
}

/// Sets an empty string field that is serialized even when empty.
fn set_text(map: &mut Map, name: &str, value: &str) {
    if text(map, name).is_empty() {
        map.insert(name.into(), value.into());
    }
}

/// A nested object, created if it is absent.
fn sub<'a>(map: &'a mut Map, name: &str) -> Option<&'a mut Map> {
    let value = map.entry(name).or_insert_with(|| Value::Object(Map::new()));
    if value.is_null() {
        *value = Value::Object(Map::new());
    }
    value.as_object_mut()
}

/// A nested object, if present.
fn there<'a>(map: &'a mut Map, name: &str) -> Option<&'a mut Map> {
    map.get_mut(name)?.as_object_mut()
}

fn text<'a>(map: &'a Map, name: &str) -> &'a str {
    map.get(name).and_then(Value::as_str).unwrap_or_default()
}

fn has(map: &Map, name: &str) -> bool {
    map.get(name).is_some_and(|value| !value.is_null())
}

fn is_empty(map: &Map, name: &str) -> bool {
    match map.get(name) {
        None | Some(Value::Null) => true,
        Some(Value::Array(items)) => items.is_empty(),
        Some(Value::Object(fields)) => fields.is_empty(),
        Some(_) => false,
    }
}

#[cfg(test)]
mod tests;
