//! Finds out whether two strategic merge patches give one field different values.

use tree::{Map, Value};

use super::plan::{FieldPlan, Plan};
use super::strategic::{DIRECTIVE, RETAIN_KEYS};

pub(super) fn in_objects(left: &Map, right: &Map, plan: Plan) -> bool {
    left.get(DIRECTIVE) != right.get(DIRECTIVE)
        || left.iter().any(|(name, left)| {
            name != RETAIN_KEYS
                && right.get(name).is_some_and(|right| in_values(left, right, plan.field(name)))
        })
}

fn in_values(left: &Value, right: &Value, field: FieldPlan) -> bool {
    match (left, right) {
        (Value::Object(left), Value::Object(right)) => {
            !field.replaces_object && in_objects(left, right, field.inner)
        }
        (Value::Array(left), Value::Array(right)) => in_lists(left, right, field),
        _ => left != right,
    }
}

fn in_lists(left: &[Value], right: &[Value], field: FieldPlan) -> bool {
    if field.merges_list {
        // Additions to a list of scalars never conflict.
        let Some(key) = field.merge_key else { return false };
        let conflicts = |one: &Value, other: &Value| one[key] == other[key] && in_values(one, other, field);
        return left.iter().any(|one| right.iter().any(|other| conflicts(one, other)));
    }
    if left.len() != right.len() {
        return true;
    }
    if left.first().is_some_and(Value::is_object) {
        return left.iter().zip(right).any(|(one, other)| in_values(one, other, field));
    }
    left.iter().any(|one| !right.contains(one)) || right.iter().any(|other| !left.contains(other))
}
