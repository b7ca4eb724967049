//! Converts whole doubles to integers: `2.0` becomes 2.
//!
//! Go writes a whole double without a decimal point, so it is an integer after a round trip through JSON.
//! Untyped values are converted up front, so that they compare, and identify list elements, like stored ones.

use tree::Value;

/// A double as it is read back after Go has written it.
pub(super) fn number(double: f64) -> Value {
    double.to_string().parse::<i64>().map_or(double.into(), Value::from)
}

/// Converts the whole doubles in a value to integers. Parts shared with `stored` have none and are skipped.
/// Parts without any stay shared.
pub fn numbers(value: &mut Value, stored: &Value) {
    if let Some(changed) = changed(value, stored) {
        *value = changed;
    }
}

/// [`numbers`] for a value that shares nothing.
pub(super) fn of(mut value: Value) -> Value {
    numbers(&mut value, &Value::Null);
    value
}

fn changed(value: &Value, stored: &Value) -> Option<Value> {
    match value {
        Value::Number(given) if given.is_f64() => Some(number(given.as_f64()?)).filter(|it| !it.is_f64()),
        Value::Array(_) | Value::Object(_) if value.is(stored) => None,
        Value::Array(list) => {
            let mut copy = None;
            for (at, inner) in list.iter().enumerate() {
                if let Some(inner) = changed(inner, &stored[at]) {
                    copy.get_or_insert_with(|| list.clone())[at] = inner;
                }
            }
            copy.map(Value::Array)
        }
        Value::Object(map) => {
            let mut copy = None;
            for (name, inner) in map.iter().filter(|(_, inner)| !inner.is_string()) {
                if let Some(inner) = changed(inner, &stored[name]) {
                    copy.get_or_insert_with(|| map.clone()).insert(name.clone(), inner);
                }
            }
            copy.map(Value::Object)
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::json;

    #[test]
    fn a_value_is_what_it_is_after_writing_and_reading() {
        let text = r#"{"a": [2.0, 2.5, -0.0, 1e3, 1e18, 1e19, 1e300, 1e-7, "2.0"], "b": {"c": {"d": 1.0}}, "e": [1]}"#;
        let given = json::parse(text.as_bytes()).unwrap().0;
        let mut written = Vec::new();
        json::write_value(&given, &mut written);
        let made = of(given.clone());
        assert_eq!(made, json::parse(&written).unwrap().0);
        assert!(made != given && made["e"].is(&given["e"]));
    }
}
