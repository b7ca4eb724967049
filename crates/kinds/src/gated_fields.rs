//! Drops the fields of disabled features (upstream's `dropDisabledFields`). A strategy lists its kind's fields
//! by gate. An object that already uses a feature keeps it, so that switching a gate off loses nothing.

use api::feature_gates::Gates;
use tree::Value;

/// The fields that exist only while a feature gate is on.
#[derive(Clone, Copy)]
pub struct GatedFields {
    pub gate: &'static str,
    /// Field names joined by `/`; a list stands for each of its items. `a|b` is either field, `*` is every
    /// entry of a map, and `a?` is removed too if the removal leaves it empty.
    pub paths: &'static [&'static str],
}

pub const fn gated(gate: &'static str, paths: &'static [&'static str]) -> GatedFields {
    GatedFields { gate, paths }
}

/// Drops each disabled feature's fields from `new`, unless `old` has one of them. `old` is null on create.
pub fn drop_disabled(features: &[GatedFields], new: &mut Value, old: &Value, gates: &Gates) {
    for feature in features {
        let is_used = |object: &Value| feature.paths.iter().any(|path| is_set(object, path));
        if is_used(new) && !gates.enabled(feature.gate) && !is_used(old) {
            feature.paths.iter().for_each(|path| remove(new, path));
        }
    }
}

fn first_step(path: &str) -> (&str, &str) {
    path.split_once('/').unwrap_or((path, ""))
}

fn names(step: &str) -> impl Iterator<Item = &str> {
    step.trim_end_matches('?').split('|')
}

fn is_set(value: &Value, path: &str) -> bool {
    match value {
        _ if path.is_empty() => !value.is_null(),
        Value::Array(items) => items.iter().any(|item| is_set(item, path)),
        Value::Object(fields) => match first_step(path) {
            ("*", rest) => fields.iter().any(|(_, child)| is_set(child, rest)),
            (step, rest) => names(step).filter_map(|name| fields.get(name)).any(|child| is_set(child, rest)),
        },
        _ => false,
    }
}

fn remove(value: &mut Value, path: &str) {
    // Mutable access copies a shared value.
    if !is_set(value, path) {
        return;
    }
    let (step, rest) = first_step(path);
    match value {
        Value::Array(items) => items.iter_mut().for_each(|item| remove(item, path)),
        Value::Object(fields) if step == "*" => fields.into_iter().for_each(|(_, child)| remove(child, rest)),
        Value::Object(fields) => {
            for name in names(step) {
                let Some(child) = fields.get_mut(name).filter(|child| is_set(child, rest)) else { continue };
                if !rest.is_empty() {
                    remove(child, rest);
                }
                if rest.is_empty()
                    || step.ends_with('?') && child.as_object().is_some_and(tree::Map::is_empty)
                {
                    fields.remove(name);
                }
            }
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests;
