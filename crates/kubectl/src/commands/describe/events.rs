//! Selects the events of an object, and shows them at the end of its description.

use apimachinery::fields::escape;
use ordered::StableSort;
use tree::Value;

use super::description::Description;
use super::values::{join, timestamp};
use crate::object::ValueExt as _;

/// The field selectors whose results together are the events of `object`.
pub fn selectors(object: &Value) -> Vec<String> {
    let metadata = &object["metadata"];
    let (kind, name, uid) = (object["kind"].text(), metadata["name"].text(), metadata["uid"].text());
    let selector = |kind: &str, uid: &str| {
        let terms =
            [("kind", kind), ("name", name), ("namespace", metadata["namespace"].text()), ("uid", uid)];
        let terms = terms.into_iter().filter(|(field, value)| *field == "namespace" || !value.is_empty());
        join(terms.map(|(field, value)| format!("involvedObject.{field}={}", escape(value))), ",")
    };
    match (object["apiVersion"].text(), kind) {
        // The kubelet reports on a static pod under its own UID, not under that of the mirror pod.
        ("v1", "Pod") => {
            vec![selector("", metadata["annotations"]["kubernetes.io/config.mirror"].as_str().unwrap_or(uid))]
        }
        // The kubelet uses the node's name as its UID.
        ("v1", "Node") => vec![selector(kind, uid), selector(kind, name)],
        _ => vec![selector(kind, uid)],
    }
}

pub fn describe(out: &mut Description, mut events: Vec<Value>) {
    if events.is_empty() {
        return out.push("Events:\t<none>");
    }
    events.stable_sort_by_cached_key(|event| timestamp(&event["lastTimestamp"]));
    out.push("Events:\n  Type\tReason\tAge\tFrom\tMessage\n  ----\t------\t----\t----\t-------");
    for event in &events {
        let first = out.filled(
            event,
            if event["eventTime"].is_null() { "{firstTimestamp:age}" } else { "{eventTime:age}" },
        );
        let age = if event["series"].is_object() {
            format!("{} over {first})", out.filled(&event["series"], "{lastObservedTime:age} (x{count|0}"))
        } else if event["count"].as_i64() > Some(1) {
            format!("{} over {first})", out.filled(event, "{lastTimestamp:age} (x{count}"))
        } else {
            first
        };
        let source = event["source"]["component"].as_str().unwrap_or(event["reportingComponent"].text());
        out.push(format_args!(
            "  {}\t{age}\t{source}\t{}{}",
            out.filled(event, "{type}\t{reason}"),
            out.filled(event, "{involvedObject.fieldPath?}: "),
            event["message"].text().trim()
        ));
    }
}

#[cfg(test)]
mod tests {
    use tree::json;

    use super::super::description::written;
    use super::*;

    #[test]
    fn events_are_selected_by_the_uid_that_their_source_knows() {
        let mirror = json!({"name": "a", "namespace": "n", "uid": "1", "annotations": {"kubernetes.io/config.mirror": "2"}});
        for (kind, metadata, expected) in [
            ("Pod", mirror, vec!["name=a,namespace=n,uid=2"]),
            (
                "Node",
                json!({"name": "a", "uid": "1"}),
                vec!["kind=Node,name=a,namespace=,uid=1", "kind=Node,name=a,namespace=,uid=a"],
            ),
            ("Other", json!({"name": "a,b"}), vec![r"kind=Other,name=a\,b,namespace="]),
        ] {
            let selectors = selectors(&json!({"apiVersion": "v1", "kind": kind, "metadata": metadata}));
            assert_eq!(
                selectors.iter().map(|s| s.replace("involvedObject.", "")).collect::<Vec<_>>(),
                expected
            );
        }
    }

    #[test]
    fn repeated_events_show_their_first_and_last_age() {
        let events = vec![
            json!({"type": "Normal", "reason": "A", "message": " a\n", "source": {"component": "old"}, "count": 3,
                "firstTimestamp": "2020-03-02T11:00:00Z", "lastTimestamp": "2020-03-02T11:59:55Z"}),
            json!({"type": "Warning", "reason": "B", "message": "b", "reportingComponent": "new",
                "involvedObject": {"fieldPath": "spec"}, "eventTime": "2020-03-02T11:59:00.000000Z",
                "series": {"count": 2, "lastObservedTime": "2020-03-02T11:59:58.500000Z"}}),
        ];
        assert_eq!(
            written(|out| describe(out, events)).lines().skip(3).collect::<Vec<_>>(),
            ["  Warning\tB\t1s (x2 over 60s)\tnew\tspec: b", "  Normal\tA\t5s (x3 over 60m)\told\ta"]
        );
    }
}
