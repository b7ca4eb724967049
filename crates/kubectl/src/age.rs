//! Ages as tables and descriptions show them: `5m3s`, `2d`.

use apimachinery::time::{human_duration, timestamp};
use jiff::Timestamp;
use tree::Value;

/// The time from an RFC 3339 field until `now`, or `<unknown>` if the field is not set.
pub fn since(field: &Value, now: Timestamp) -> String {
    match field.as_str().and_then(timestamp) {
        Some(then) => human_duration(now.duration_since(then).as_secs()),
        None => "<unknown>".to_owned(),
    }
}
