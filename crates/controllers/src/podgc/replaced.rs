//! Bounds the failed pods that workload controllers have replaced. Upstream keeps them until the cluster has
//! 12,500 terminated pods, which is more than a small machine can hold. Pure.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::sync::Arc;

use ordered::StableSort;

use crate::cached_pod::{Container, Pod};
use crate::context::{name, namespace};
use crate::{owners, pods};

/// The newest are kept, because they tell why pods fail.
const MAX_PER_OWNER: usize = 10;
const MAX_IN_CLUSTER: usize = 1000;

/// The replaced pods beyond the limits.
pub(super) fn surplus(all: &[Arc<Pod>]) -> Vec<&Arc<Pod>> {
    let mut replaced: Vec<_> = all.iter().filter_map(|pod| Some((pod, group(pod)?))).collect();
    replaced.stable_sort_by_key(|&(pod, _)| {
        (Reverse(pod.metadata.creation_timestamp.as_ref().map(|time| time.0)), name(&**pod))
    });
    let (mut kept, mut total) = (HashMap::new(), 0);
    replaced.retain(|(_, group)| {
        let of_owner: &mut usize = kept.entry(*group).or_default();
        let is_kept = *of_owner < MAX_PER_OWNER && total < MAX_IN_CLUSTER;
        *of_owner += usize::from(is_kept);
        total += usize::from(is_kept);
        !is_kept
    });
    replaced.into_iter().map(|(pod, _)| pod).collect()
}

/// The namespace, owner and node within which a pod is counted, or `None` if it is not limited. Controllers
/// of other kinds may still need their failed pods.
fn group(pod: &Pod) -> Option<(&str, &str, &str)> {
    if !pods::is_terminal(pod) || pod.metadata.deletion_timestamp.is_some() {
        return None;
    }
    let owner = owners::controller_of(&pod.metadata)?;
    let node = match (owner.api_version.as_str(), owner.kind.as_str()) {
        ("apps/v1", "ReplicaSet") | ("v1", "ReplicationController") => "",
        // A DaemonSet keeps one failed pod on each node while it backs off.
        ("apps/v1", "DaemonSet") => pods::node_name(pod),
        // The log of a Job's pod is its result, and a pod with a finalizer has not been counted yet.
        ("batch/v1", "Job") if has_never_run(pod) && pod.metadata.finalizers.iter().all(Vec::is_empty) => "",
        _ => return None,
    };
    Some((namespace(pod), &owner.uid, node))
}

fn has_never_run(pod: &Pod) -> bool {
    let lists =
        pod.status.iter().flat_map(|status| [&status.init_container_statuses, &status.container_statuses]);
    let has_run = |container: &Container| {
        let ended = container.state.as_ref().and_then(|state| state.terminated.as_ref());
        container.restart_count > 0 || ended.is_some_and(|ended| ended.started_at.is_some())
    };
    pods::phase(pod) == "Failed" && !lists.flatten().flatten().any(has_run)
}

#[cfg(test)]
mod tests {
    use tree::{Value, json};

    use super::*;

    /// Failed pods of one owner, named after the second in which they were created.
    fn failed(kind: &str, owner: usize, count: i64, change: impl Fn(&mut Value, i64)) -> Vec<Arc<Pod>> {
        let (version, kind) = kind.rsplit_once('/').unwrap();
        let pod = |second: i64| {
            let created = jiff::Timestamp::from_second(second).unwrap().to_string();
            let owner = json!({"apiVersion": version, "kind": kind, "name": "o", "uid": owner.to_string(), "controller": true});
            let mut pod = json!({"spec": {"nodeName": "n", "containers": []}, "status": {"phase": "Failed"},
                "metadata": {"name": second.to_string(), "creationTimestamp": created, "ownerReferences": [owner]}});
            change(&mut pod, second);
            Arc::new(tree::from_value(pod).unwrap())
        };
        (0..count).map(pod).collect()
    }

    #[test]
    fn the_newest_of_each_owner_stay() {
        let check = |kind: &str, change: &dyn Fn(&mut Value, i64), expected: &[&str]| {
            let all = failed(kind, 1, 12, change);
            let names: Vec<_> = surplus(&all).into_iter().map(|pod| name(&**pod)).collect();
            assert_eq!(names, expected, "{kind}");
        };
        for kind in ["apps/v1/ReplicaSet", "v1/ReplicationController", "apps/v1/DaemonSet", "batch/v1/Job"] {
            check(kind, &|_, _| {}, &["1", "0"]);
        }
        check("example.com/v1/Job", &|_, _| {}, &[]);
        check("apps/v1/ReplicaSet", &|pod, _| pod["status"]["phase"] = json!("Running"), &[]);
        check("apps/v1/DaemonSet", &|pod, at| pod["spec"]["nodeName"] = json!(at.to_string()), &[]);
        check("batch/v1/Job", &|pod, _| pod["metadata"]["finalizers"] = json!(["tracking"]), &[]);
        for (started, expected) in [(None, &["1", "0"][..]), (Some("1970-01-01T00:00:00Z"), &[])] {
            let statuses = json!([{"state": {"terminated": {"exitCode": 137, "startedAt": started}}}]);
            check("batch/v1/Job", &|pod, _| pod["status"]["containerStatuses"] = statuses.clone(), expected);
        }
    }

    #[test]
    fn many_owners_share_a_limit() {
        let all: Vec<_> =
            (0..201).flat_map(|owner| failed("apps/v1/ReplicaSet", owner, 5, |_, _| {})).collect();
        let names: Vec<_> = surplus(&all).into_iter().map(|pod| name(&**pod)).collect();
        assert_eq!(names, ["0"; 5]);
    }
}
