//! Creates JSON merge patches (RFC 7386).

use tree::{Map, Value};

use super::fields;

/// The JSON merge patch from `original` to `modified`.
pub fn merge_two_way(original: &Value, modified: &Value) -> Value {
    diff(&fields(original), &fields(modified)).into()
}

/// The JSON merge patch that makes `current` agree with `modified`, and removes what only `original` has.
pub fn merge_three_way(original: &Value, modified: &Value, current: &Value) -> Value {
    let modified = fields(modified);
    let mut patch = select(diff(&fields(original), &modified), true);
    overlay(&mut patch, select(diff(&fields(current), &modified), false));
    patch.into()
}

fn diff(old: &Map, new: &Map) -> Map {
    let changed = new.iter().filter(|(name, value)| old.get(name) != Some(value));
    let changed = changed.map(|(name, value)| match (old.get(name), value) {
        (Some(Value::Object(old)), Value::Object(new)) => (name.clone(), diff(old, new).into()),
        _ => (name.clone(), value.clone()),
    });
    let removed = old.keys().filter(|name| !new.contains_key(name)).map(|name| (name.clone(), Value::Null));
    changed.chain(removed).collect()
}

/// Keeps either the deletions of a patch or everything else. An empty object is a value that is set.
fn select(patch: Map, deletions: bool) -> Map {
    let selected = patch.into_iter().filter_map(|(name, value)| match value {
        Value::Object(inner) if !inner.is_empty() => {
            let inner = select(inner, deletions);
            (!inner.is_empty()).then(|| (name, inner.into()))
        }
        value => (value.is_null() == deletions).then_some((name, value)),
    });
    selected.collect()
}

fn overlay(patch: &mut Map, changes: Map) {
    for (name, change) in changes {
        match (patch.get_mut(&name), change) {
            (Some(Value::Object(inner)), Value::Object(changes)) => overlay(inner, changes),
            (_, change) => {
                patch.insert(name, change);
            }
        }
    }
}
