//! Tells from a cluster's own reports whether it is ready for a test. Pure.

use std::collections::BTreeSet;

use ordered::CollectOrdered;
use serde_json::Value;

use crate::records::ReadyPods;

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn is_ready(pod: &Value) -> bool {
    items(&pod["status"]["conditions"]).any(|it| it["type"] == "Ready" && it["status"] == "True")
}

fn containers(pod: &Value) -> BTreeSet<String> {
    items(&pod["status"]["containerStatuses"])
        .filter_map(|it| Some(it["containerID"].as_str()?.to_owned()))
        .collect_set()
}

pub fn ready_pods(list: &Value) -> ReadyPods {
    let ready = items(&list["items"]).filter(|pod| is_ready(pod));
    let containers =
        ready.filter_map(|pod| Some((pod["metadata"]["uid"].as_str()?.to_owned(), containers(pod))));
    ReadyPods { containers: containers.collect_map() }
}

/// The pods that were ready in a snapshot, and are not yet again. Until its kubelet reports, a restored pod has the
/// status of containers that no longer exist.
pub fn pending_pods(before: &ReadyPods, list: &Value) -> Vec<String> {
    let is_pending = |pod: &&Value| {
        let Some(old) = pod["metadata"]["uid"].as_str().and_then(|uid| before.containers.get(uid)) else {
            return false;
        };
        let has_ended = ["Succeeded", "Failed"].iter().any(|phase| pod["status"]["phase"] == *phase)
            || !pod["metadata"]["deletionTimestamp"].is_null();
        !has_ended && !(is_ready(pod) && old.is_disjoint(&containers(pod)))
    };
    let name = |pod: &Value| {
        ["namespace", "name"].map(|key| pod["metadata"][key].as_str().unwrap_or_default()).join("/")
    };
    items(&list["items"]).filter(is_pending).map(name).collect()
}

/// The servers that vote, from `corten status -o json`.
pub fn voters(status: &Value) -> usize {
    items(&status["servers"]).filter(|server| server["voter"] == true && !server["lag"].is_null()).count()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn list(container: &str, ready: &str, phase: &str) -> Value {
        json!({"items": [{
            "metadata": {"uid": "u", "namespace": "n", "name": "p"},
            "status": {
                "phase": phase,
                "conditions": [{"type": "Ready", "status": ready}],
                "containerStatuses": [{"containerID": container}],
            },
        }]})
    }

    #[test]
    fn a_restored_pod_is_ready_only_with_new_containers() {
        let before = ready_pods(&list("old", "True", "Running"));
        for (now, expect) in [
            (list("old", "True", "Running"), vec!["n/p"]),
            (list("new", "False", "Running"), vec!["n/p"]),
            (list("new", "True", "Running"), vec![]),
            (list("old", "False", "Failed"), vec![]),
            (json!({"items": []}), vec![]),
        ] {
            assert_eq!(pending_pods(&before, &now), expect, "{now}");
        }
        let unready = list("old", "False", "Running");
        assert!(pending_pods(&ready_pods(&unready), &unready).is_empty());
    }
}
