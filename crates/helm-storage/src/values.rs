//! Merges a chart's default values with the user's.

use tree::{Map, Value};

/// What `helm get values --all` of Helm 4 prints. A record does not hold subcharts, so their defaults are in it only
/// as far as Helm has copied them into the parent's.
pub fn computed_values(record: &Value) -> Value {
    let values = |value: &Value| value.as_object().cloned().unwrap_or_default();
    merged(&values(&record["chart"]["values"]), values(&record["config"])).into()
}

/// Maps are merged, and anything else is replaced. A null removes a default, and a default of null is left out.
fn merged(defaults: &Map, mut values: Map) -> Map {
    for (name, default) in defaults.iter().filter(|(_, default)| !default.is_null()) {
        let value = match (default, values.remove(name.as_str())) {
            (_, Some(Value::Null)) => continue,
            (Value::Object(defaults), Some(Value::Object(own))) => merged(defaults, own).into(),
            (Value::Object(defaults), None) => merged(defaults, Map::new()).into(),
            (_, own) => own.unwrap_or_else(|| default.clone()),
        };
        values.insert(name.clone(), value);
    }
    values
}

#[cfg(test)]
mod tests {
    use tree::json;

    use super::*;

    #[test]
    fn the_users_values_override_the_defaults() {
        let defaults = json!({"image": {"tag": "1", "name": "a", "digest": null}, "ports": [1, 2]});
        for (config, expected) in [
            (Value::Null, json!({"image": {"tag": "1", "name": "a"}, "ports": [1, 2]})),
            (
                json!({"image": {"tag": "2"}, "ports": [3], "new": null}),
                json!({"image": {"tag": "2", "name": "a"}, "ports": [3], "new": null}),
            ),
            (json!({"image": {"tag": null}, "ports": null}), json!({"image": {"name": "a"}})),
            (json!({"image": "b", "ports": {"a": 1}}), json!({"image": "b", "ports": {"a": 1}})),
        ] {
            assert_eq!(computed_values(&json!({"chart": {"values": defaults}, "config": config})), expected);
        }
    }
}
