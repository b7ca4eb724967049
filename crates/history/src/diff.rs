//! Compares two states of an object.

use apimachinery::codec::yaml;
use ordered::CollectOrdered;
use tree::Value;

use crate::{diff_lines, remove, remove_if_empty};

pub(crate) const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";
const MAX_PATHS: usize = 20;

/// The unified diff of two objects' YAML, as hunks without file headers. `Null` is an absent object.
///
/// It leaves out the status, managed fields, resourceVersion and generation, and kubectl's last-applied
/// annotation unless nothing else differs.
pub fn diff(before: &Value, after: &Value) -> String {
    let [before, after] = compared(before, after)
        .map(|state| if state.is_null() { String::new() } else { yaml::to_string(&state) });
    diff_lines(&before, &after)
}

/// The paths of the first fields that differ, such as `spec.containers[0].image`.
pub(crate) fn changed(before: &Value, after: &Value) -> Vec<String> {
    let ([before, after], mut paths) = (compared(before, after), Vec::new());
    if !before.is_null() && !after.is_null() {
        collect(&before, &after, "", &mut paths);
    }
    paths
}

fn compared(before: &Value, after: &Value) -> [Value; 2] {
    let whole = [before, after].map(|state| {
        let mut state = state.clone();
        remove(&mut state, "", &["status"]);
        remove(&mut state, "/metadata", &["generation", "managedFields", "resourceVersion"]);
        remove_if_empty(&mut state, "annotations");
        state
    });
    let short = whole.clone().map(|mut state| {
        remove(&mut state, "/metadata/annotations", &[LAST_APPLIED]);
        remove_if_empty(&mut state, "annotations");
        state
    });
    if short[0] == short[1] { whole } else { short }
}

fn collect(before: &Value, after: &Value, path: &str, paths: &mut Vec<String>) {
    if paths.len() >= MAX_PATHS || before == after {
        return;
    }
    match (before, after) {
        (Value::Object(old), Value::Object(new)) => {
            for name in old.keys().chain(new.keys()).map(|name| name.as_str()).collect_set() {
                let path = if path.is_empty() { name.to_owned() } else { format!("{path}.{name}") };
                collect(&before[name], &after[name], &path, paths);
            }
        }
        (Value::Array(old), Value::Array(new)) if old.len() == new.len() => {
            for (index, (old, new)) in old.iter().zip(new.iter()).enumerate() {
                collect(old, new, &format!("{path}[{index}]"), paths);
            }
        }
        _ => paths.push(path.to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use tree::json;

    use super::*;

    #[test]
    fn diffs_leave_out_what_the_server_and_kubectl_add() {
        let object = |image: &str, version: &str| {
            let annotations = Value::from_iter([(LAST_APPLIED, version)]);
            json!({"metadata": {"resourceVersion": version, "annotations": annotations},
                "spec": {"containers": [{"image": image}]}, "status": {"phase": version}})
        };
        let (old, new) = (object("a", "1"), object("b", "2"));
        assert_eq!(changed(&old, &new), ["spec.containers[0].image"]);
        assert_eq!(
            diff(&old, &new),
            "@@ -1,4 +1,4 @@\n metadata: {}\n spec:\n   containers:\n-  - image: a\n+  - image: b\n"
        );
        assert_eq!(changed(&old, &object("a", "2")), [format!("metadata.annotations.{LAST_APPLIED}")]);
        assert_eq!(diff(&old, &old), "");
        assert_eq!(diff(&json!({"a": 1}), &Value::Null), "@@ -1 +0,0 @@\n-a: 1\n");
    }
}
