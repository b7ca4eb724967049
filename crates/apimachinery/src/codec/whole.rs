//! `2.0` is 2. Go writes a whole double without its point, so that it is an integer once it has been through JSON;
//! values that have no type are made so at once, and then compare, and name elements of lists, like stored ones.

use tree::Value;

/// A double as it is read back after Go has written it.
pub(super) fn number(double: f64) -> Value {
    double.to_string().parse::<i64>().map_or(double.into(), Value::from)
}

/// Makes integers of the whole doubles in a value. What it shares with `stored` has none, and is not looked at; what
/// has none stays shared.
pub fn numbers(value: &mut Value, stored: &Value) {
    if let Some(changed) = changed(value, stored) {
        *value = changed;
    }
}

/// [`numbers`] of a value that shares nothing.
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
