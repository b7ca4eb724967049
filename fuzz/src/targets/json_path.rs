//! Fuzzes the JSONPath of printer columns and selectable fields. The first line is a path, and the second the
//! JSON that it is applied to.

use apimachinery::jsonpath::JsonPath;
use tree::Value;

use super::first_line;
use crate::{bounded, is_large};

pub fn run(bytes: &[u8]) {
    let (path, object) = first_line(bytes);
    let text = String::from_utf8_lossy(path);
    let Ok(path) = bounded(|| JsonPath::parse(&text)) else { return };
    let plain = text.trim_matches(|c: char| c.is_whitespace() || matches!(c, '{' | '}'));
    if let Ok(again) = JsonPath::parse(&format!("{{{plain}}}")) {
        assert_eq!(JsonPath::parse(plain).as_ref(), Ok(&again), "{text:?} with and without braces");
    }
    if is_large(bytes) {
        return;
    }
    let Ok(object) = serde_json::from_slice::<Value>(object) else { return };
    let found = path.find(&object);
    assert_eq!(found, path.find(&object), "{text:?} twice");
    assert!(
        path.find(&Value::Null).iter().all(|value| value.is_null()),
        "{text:?} finds something in nothing"
    );
}
