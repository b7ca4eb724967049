//! Reads fields of objects leniently, and formats them as upstream's descriptions do.

use std::fmt::Display;

use apimachinery::quantity::Quantity;
use base64::Engine;
use jiff::Timestamp;
use ordered::StableSort;
use tree::Value;

use crate::last_applied::ANNOTATION as LAST_APPLIED;
use crate::object::ValueExt as _;

/// In bytes. Longer annotations get lines of their own, and longer lines are cut.
pub const MAX_ANNOTATION_LENGTH: usize = 140;

/// The elements of a list, sorted by one of their text fields.
pub fn sorted_by<'a>(list: &'a Value, field: &str) -> Vec<&'a Value> {
    let mut sorted: Vec<_> = list.items().iter().collect();
    sorted.stable_sort_by_key(|item| item[field].text());
    sorted
}

/// The first element of a list whose `field` is `needle`.
pub fn find<'a>(list: &'a Value, field: &str, needle: &str) -> Option<&'a Value> {
    list.items().iter().find(|item| item[field] == needle)
}

pub fn timestamp(value: &Value) -> Option<Timestamp> {
    value.as_str().and_then(apimachinery::time::timestamp)
}

/// Zero if it is absent.
pub fn quantity(value: &Value) -> Quantity {
    Quantity::from_value(value).unwrap_or_default()
}

pub fn bytes(value: &Value) -> Vec<u8> {
    base64::engine::general_purpose::STANDARD.decode(value.text()).unwrap_or_default()
}

/// The owner reference that is marked as the controller.
pub fn controller(owner_references: &Value) -> Option<&Value> {
    owner_references.items().iter().find(|owner| owner["controller"].is_true())
}

pub fn is_controlled_by(object: &Value, owner: &Value) -> bool {
    controller(&object["metadata"]["ownerReferences"])
        .is_some_and(|found| found["uid"] == owner["metadata"]["uid"])
}

pub fn scalar(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::String(text) => text.to_string(),
        other => other.to_string(),
    }
}

pub fn join(parts: impl IntoIterator<Item = impl Display>, separator: &str) -> String {
    parts.into_iter().map(|part| part.to_string()).collect::<Vec<_>>().join(separator)
}

/// A slice as Go's `%v` prints it.
pub fn go_list(parts: impl IntoIterator<Item = impl Display>) -> String {
    format!("[{}]", join(parts, " "))
}

pub fn or_none(text: String) -> String {
    if text.is_empty() { "<none>".to_owned() } else { text }
}

pub fn pairs(map: &Value) -> impl Iterator<Item = String> {
    map.entries().map(|(key, value)| format!("{key}={}", value.text()))
}

pub fn host_and_port(host: &str, port: &Value) -> String {
    let port = scalar(port);
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

/// At most `limit` bytes of `text`, and dots if there was more. Unlike upstream, it splits no character.
pub fn shorten(text: &str, limit: usize) -> String {
    if text.len() <= limit {
        return text.to_owned();
    }
    let end = (0..=limit).rev().find(|end| text.is_char_boundary(*end)).unwrap_or(0);
    format!("{}...", &text[..end])
}

/// Annotations as the second cell of one or more lines, each starting with `indent`.
pub fn annotations(map: &Value, indent: &str) -> String {
    let shown = map.entries().filter(|(key, _)| *key != LAST_APPLIED).map(|(key, value)| {
        let value = value.text().strip_suffix('\n').unwrap_or(value.text());
        if key.len() + value.len() + 2 <= MAX_ANNOTATION_LENGTH && !value.contains('\n') {
            return format!("{key}: {value}");
        }
        let lines = value.split('\n').map(|line| shorten(line, MAX_ANNOTATION_LENGTH - 2));
        format!("{key}:{}", join(lines.map(|line| format!("\n{indent}\t  {line}")), ""))
    });
    format!("{indent}{}", or_none(join(shown, &format!("\n{indent}\t{indent}"))))
}

#[cfg(test)]
mod tests {
    use tree::json;

    use super::*;

    #[test]
    fn annotations_are_wrapped_and_cut() {
        let long = "x".repeat(137);
        for (map, expected) in [
            (json!({LAST_APPLIED: "{}"}), "<none>".to_owned()),
            (json!({"b": "2\n", "a": "1"}), "a: 1\n\tb: 2".to_owned()),
            (json!({"a": "1\n2\n"}), "a:\n\t  1\n\t  2".to_owned()),
            (json!({"a": long}), format!("a: {long}")),
            (json!({"ab": long}), format!("ab:\n\t  {long}")),
            (json!({"a": format!("{long}yz")}), format!("a:\n\t  {long}y...")),
            (json!({"a": format!("{long}é")}), format!("a:\n\t  {long}...")),
        ] {
            assert_eq!(annotations(&map, ""), expected);
        }
    }
}
