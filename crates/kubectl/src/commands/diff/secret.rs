//! Hides the values of a Secret in a diff, and still shows which of them change.

use tree::Value;

use crate::last_applied;
use crate::object::ValueExt as _;

const MASK: &str = "***";

pub fn is_secret(object: &Value) -> bool {
    object.group_version().1 == "v1" && object.kind() == "Secret"
}

pub fn mask(live: &mut Value, merged: &mut Value) {
    let (before, after) = (live["data"].clone(), merged["data"].clone());
    for (object, other, label) in [(live, after, "before"), (merged, before, "after")] {
        for (key, value) in object.get_mut("data").and_then(Value::as_object_mut).into_iter().flatten() {
            let is_changed = other.get(key.as_str()).is_some_and(|other| other != value);
            *value = if is_changed { format!("{MASK} ({label})").into() } else { MASK.into() };
        }
    }
}

/// A pruned Secret is shown whole, and its last applied configuration has the values too.
pub fn mask_pruned(live: &mut Value) {
    mask(live, &mut Value::Null);
    *live.at(&["metadata", "annotations", last_applied::ANNOTATION]) = MASK.into();
}

#[cfg(test)]
mod tests {
    use tree::json;

    #[test]
    fn masks_tell_changed_values_from_others() {
        let mut live = json!({"data": {"changed": "a", "kept": "b", "removed": "c"}});
        let mut merged = json!({"data": {"added": "d", "changed": "e", "kept": "b"}});
        super::mask(&mut live, &mut merged);
        assert_eq!(live, json!({"data": {"changed": "*** (before)", "kept": "***", "removed": "***"}}));
        assert_eq!(merged, json!({"data": {"added": "***", "changed": "*** (after)", "kept": "***"}}));
    }
}
