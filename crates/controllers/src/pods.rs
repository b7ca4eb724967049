//! Functions on pods that several controllers share: phase, readiness, creation from a template and deletion
//! order.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::time::Duration;

use api::core::v1::{self, PodTemplateSpec};
use api::meta::v1::{ObjectMeta, OwnerReference};
use client::{Event, Informer};
use jiff::Timestamp;
use ordered::StableSort;

use crate::cached_pod::{Condition, Pod, Status};

/// The index that [`index_by_node`] adds.
pub(crate) const BY_NODE: &str = "spec.nodeName";

/// Indexes pods by node, for all controllers that share the informer.
pub(crate) fn index_by_node(pods: &Informer<Pod>) {
    pods.store().add_index(BY_NODE, |pod| {
        let node = node_name(pod);
        if node.is_empty() { Vec::new() } else { vec![node.to_owned()] }
    });
}

/// `status.phase`.
pub(crate) fn phase(pod: &Pod) -> &str {
    pod.status.as_ref().and_then(|status| status.phase.as_deref()).unwrap_or_default()
}

/// Whether the pod has succeeded or failed.
pub(crate) fn is_terminal(pod: &Pod) -> bool {
    matches!(phase(pod), "Succeeded" | "Failed")
}

/// Whether the pod counts as a replica: it is neither terminal nor being deleted.
pub(crate) fn is_active(pod: &Pod) -> bool {
    !is_terminal(pod) && pod.metadata.deletion_timestamp.is_none()
}

/// Whether the pod is being deleted but is not terminal yet.
pub(crate) fn is_terminating(pod: &Pod) -> bool {
    !is_terminal(pod) && pod.metadata.deletion_timestamp.is_some()
}

/// The node that it is bound to, empty if none.
pub(crate) fn node_name(pod: &Pod) -> &str {
    &pod.node_name
}

/// A condition by its type.
pub(crate) fn condition<'a>(status: Option<&'a Status>, kind: &str) -> Option<&'a Condition> {
    status?.conditions.iter().flatten().find(|condition| *condition.type_ == *kind)
}

/// Whether the Ready condition is true.
pub(crate) fn is_ready(pod: &Pod) -> bool {
    condition(pod.status.as_ref(), "Ready").is_some_and(|ready| ready.is("True"))
}

/// Whether an event leaves the pod unchanged for its controller's counts, as a binding or a container status
/// update does.
pub(crate) fn leaves_counts_unchanged(event: &Event<Pod>) -> bool {
    let Event::Updated { old, new } = event else { return false };
    fn parts(pod: &Pod) -> impl PartialEq + '_ {
        let ObjectMeta { uid, owner_references, deletion_timestamp, .. } = &*pod.metadata;
        let ready = condition(pod.status.as_ref(), "Ready");
        (uid, &pod.metadata.labels, owner_references, deletion_timestamp, phase(pod), ready)
    }
    parts(old) == parts(new)
}

/// The pod as it was, if its labels have changed.
pub(crate) fn relabelled(event: &Event<Pod>) -> Option<&Pod> {
    match event {
        Event::Updated { old, new } if old.metadata.labels != new.metadata.labels => Some(old),
        _ => None,
    }
}

/// Whether the event is a transition to ready.
pub(crate) fn became_ready(event: &Event<Pod>) -> bool {
    matches!(event, Event::Updated { old, new } if !is_ready(old) && is_ready(new))
}

/// When the pod became ready.
pub(crate) fn ready_since(pod: &Pod) -> Option<Timestamp> {
    let ready = condition(pod.status.as_ref(), "Ready").filter(|ready| ready.is("True"))?;
    ready.last_transition_time.as_ref().map(|time| time.0)
}

/// Whether the pod has been ready for at least `min_ready` seconds.
pub(crate) fn is_available(pod: &Pod, min_ready: i32, now: Timestamp) -> bool {
    if !is_ready(pod) {
        return false;
    }
    min_ready <= 0 || ready_since(pod).is_some_and(|since| until(since, min_ready, now).is_zero())
}

/// How long until a pod that is ready becomes available; `None` if it is not ready or available already.
pub(crate) fn available_in(pod: &Pod, min_ready: i32, now: Timestamp) -> Option<Duration> {
    ready_since(pod).map(|since| until(since, min_ready, now)).filter(|left| !left.is_zero())
}

fn until(since: Timestamp, seconds: i32, now: Timestamp) -> Duration {
    let due = since.saturating_add(jiff::SignedDuration::from_secs(i64::from(seconds))).unwrap_or(since);
    Duration::try_from(due.duration_since(now)).unwrap_or_default()
}

/// Builds a pod from a template. `parent` is the owner's metadata. The API server generates the name.
pub(crate) fn from_template(
    parent: &ObjectMeta,
    template: PodTemplateSpec,
    owner: OwnerReference,
) -> v1::Pod {
    let meta = template.metadata.unwrap_or_default();
    v1::Pod {
        metadata: ObjectMeta {
            generate_name: Some(generate_prefix(parent.name.as_deref().unwrap_or_default())),
            namespace: parent.namespace.clone(),
            labels: meta.labels,
            annotations: meta.annotations,
            finalizers: meta.finalizers,
            owner_references: Some(vec![owner]),
            ..ObjectMeta::default()
        },
        spec: template.spec,
        status: None,
    }
}

/// `name-`, or the bare name where a dash would make it invalid.
fn generate_prefix(name: &str) -> String {
    // A generated name is truncated to fit, so only the prefix must be valid.
    let valid = apimachinery::names::is_dns1123_subdomain(&format!("{name}-x")).is_empty();
    if valid { format!("{name}-") } else { name.into() }
}

/// Sorts pods so that the cheapest to delete come first (upstream's ActivePodsWithRanks): unscheduled,
/// pending, not ready, with many related pods on the same node, recently ready, with many restarts, young.
/// `rank` returns the number of related pods.
pub(crate) fn sort_for_deletion<P: AsRef<Pod>>(
    pods: &mut [P],
    rank: &BTreeMap<String, usize>,
    now: Timestamp,
) {
    pods.stable_sort_by(|a, b| compare_for_deletion(a.as_ref(), b.as_ref(), rank, now));
}

fn compare_for_deletion(a: &Pod, b: &Pod, rank: &BTreeMap<String, usize>, now: Timestamp) -> Ordering {
    let bound = |pod| !node_name(pod).is_empty();
    let cost = |pod: &Pod| -> i32 {
        let annotations = pod.metadata.annotations.as_ref();
        let cost = annotations.and_then(|a| a.get("controller.kubernetes.io/pod-deletion-cost"));
        cost.and_then(|cost| cost.parse().ok()).unwrap_or_default()
    };
    let companions = |pod| rank.get(node_name(pod)).copied().unwrap_or_default();
    let by_time = |a: Option<Timestamp>, b: Option<Timestamp>| match (a, b) {
        (Some(a), Some(b)) => magnitude(a, now).cmp(&magnitude(b, now)),
        // A missing time counts as the youngest.
        (a, b) => a.is_some().cmp(&b.is_some()),
    };
    let created = |pod: &Pod| pod.metadata.creation_timestamp.as_ref().map(|time| time.0);
    bound(a)
        .cmp(&bound(b))
        .then_with(|| progress(a).cmp(&progress(b)))
        .then_with(|| is_ready(a).cmp(&is_ready(b)))
        .then_with(|| cost(a).cmp(&cost(b)))
        .then_with(|| companions(b).cmp(&companions(a)))
        .then_with(|| by_time(ready_since(a), ready_since(b)))
        .then_with(|| restarts(b).cmp(&restarts(a)))
        .then_with(|| by_time(created(a), created(b)))
        .then_with(|| a.metadata.uid.cmp(&b.metadata.uid))
}

/// Ranks a pod's progress by its phase.
pub(crate) fn progress(pod: &Pod) -> u8 {
    match phase(pod) {
        "Running" => 2,
        "Unknown" => 1,
        _ => 0,
    }
}

/// Ages are compared logarithmically, so that the UID decides randomly among pods of similar age, instead of
/// always deleting the youngest (KEP-2185).
fn magnitude(time: Timestamp, now: Timestamp) -> i64 {
    let age = now.duration_since(time).as_nanos();
    if age > 0 { i64::from(age.ilog2()) } else { -1 }
}

/// The highest restart count of any container, and of any sidecar.
pub(crate) fn restarts(pod: &Pod) -> (i32, i32) {
    let Some(status) = &pod.status else { return (0, 0) };
    let most = status.container_statuses.iter().flatten().map(|c| c.restart_count).max().unwrap_or_default();
    let sidecars = pod.spec.iter().flat_map(|spec| spec.init_containers.iter().flatten());
    let sidecars: Vec<&str> =
        sidecars.filter(|c| c.restart_policy.as_deref() == Some("Always")).map(|c| c.name.as_str()).collect();
    let inits = status.init_container_statuses.iter().flatten();
    let most_sidecar = inits.filter(|c| sidecars.contains(&&*c.name)).map(|c| c.restart_count).max();
    (most, most_sidecar.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tree::{Value, json};

    use super::*;

    #[test]
    fn what_counts() {
        let pod = |meta: Value, spec: Value, status: Value| -> Arc<Pod> {
            Arc::new(tree::from_value(json!({"metadata": meta, "spec": spec, "status": status})).unwrap())
        };
        let spec = || json!({"containers": []});
        let old = pod(json!({"uid": "u", "resourceVersion": "1"}), spec(), json!({"phase": "Pending"}));
        let check = |meta: Value, spec: Value, status: Value, expect: bool| {
            let event = Event::Updated { old: old.clone(), new: pod(meta, spec, status) };
            assert_eq!(leaves_counts_unchanged(&event), expect, "{:?}", event.object());
        };
        let pending = || json!({"phase": "Pending"});
        let ready = json!({"phase": "Pending", "conditions": [{"type": "Ready", "status": "False"}]});
        let bound = json!({"phase": "Pending", "conditions": [{"type": "PodScheduled", "status": "True"}]});
        check(
            json!({"uid": "u", "resourceVersion": "2"}),
            json!({"containers": [], "nodeName": "n"}),
            bound,
            true,
        );
        check(json!({"uid": "u"}), spec(), ready, false);
        check(json!({"uid": "u"}), spec(), json!({"phase": "Running"}), false);
        check(json!({"uid": "v"}), spec(), pending(), false);
        check(json!({"uid": "u", "labels": {"a": "b"}}), spec(), pending(), false);
        check(json!({"uid": "u", "deletionTimestamp": "2026-01-01T00:00:00Z"}), spec(), pending(), false);
        assert!(!leaves_counts_unchanged(&Event::Added(old.clone())));
    }
}
