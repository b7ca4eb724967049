//! Decides which pod updates wake the pod's worker. Its own status writes do not. Otherwise an error whose
//! text differs every time would cause a new status, which would trigger the next attempt, in an endless
//! loop.

use std::collections::BTreeMap;

use api::core::v1::{Pod, PodCondition, PodStatus};
use ordered::CollectOrdered;

use super::conditions::OWNED;
use super::spec;

/// Whether the update from `old` to `new` requires a sync. `reported` is the status that the worker last
/// reported.
pub fn needs_sync(old: &Pod, new: &Pod, reported: &PodStatus) -> bool {
    let (was, is) = (&old.metadata, &new.metadata);
    let (before, after) = (spec::status(old), spec::status(new));
    was.generation != is.generation
        || was.deletion_timestamp != is.deletion_timestamp
        || was.deletion_grace_period_seconds != is.deletion_grace_period_seconds
        || was.labels != is.labels
        || was.annotations != is.annotations
        || old.spec != new.spec
        || !foreign(before).eq(foreign(after))
        || before.resource_claim_statuses != after.resource_claim_statuses
        || before.extended_resource_claim_status != after.extended_resource_claim_status
        || before.node_allocatable_resource_claim_statuses != after.node_allocatable_resource_claim_statuses
        || contradicts(after, reported)
}

/// The conditions that other components write, such as those of readiness gates.
fn foreign(status: &PodStatus) -> impl Iterator<Item = &PodCondition> {
    status.conditions.iter().flatten().filter(|c| !OWNED.contains(&c.type_.as_str()))
}

/// Whether a controller changed fields that the kubelet owns, by failing the pod or marking it not ready
/// after missed node heartbeats. None of these fields depends on an error's text, so a delayed echo of the
/// kubelet's own write costs only one sync.
fn contradicts(status: &PodStatus, reported: &PodStatus) -> bool {
    status.phase != reported.phase
        || status.reason != reported.reason
        || status.message != reported.message
        || holding(status) != holding(reported)
}

/// The status of each condition that the kubelet owns.
fn holding(status: &PodStatus) -> BTreeMap<&str, &str> {
    let own = status.conditions.iter().flatten().filter(|c| OWNED.contains(&c.type_.as_str()));
    own.map(|c| (c.type_.as_str(), c.status.as_str())).collect_map()
}

#[cfg(test)]
mod tests {
    use tree::{Value, json};

    use super::*;

    #[test]
    fn only_what_others_write_is_news() {
        let ready = json!({"type": "Ready", "status": "True"});
        let before = json!({"metadata": {"name": "p"}, "spec": {"containers": []},
            "status": {"phase": "Running", "conditions": [ready.clone()]}});
        let old: Pod = tree::from_value(before.clone()).expect("a pod");
        let check = |part: &str, key: &str, value: Value, expect: bool| {
            let mut after = before.clone();
            after[part][key] = value;
            let new: Pod = tree::from_value(after).expect("a pod");
            assert_eq!(needs_sync(&old, &new, spec::status(&old)), expect, "{part}.{key}");
        };
        let refused = json!([{"name": "c", "image": "i", "imageID": "", "ready": false, "restartCount": 0,
            "state": {"waiting": {"message": "another id"}}}]);
        check("status", "containerStatuses", refused, false);
        check("status", "conditions", json!([{"type": "Ready", "status": "True", "message": "m"}]), false);
        check("metadata", "resourceVersion", json!("2"), false);

        check("metadata", "labels", json!({"a": "b"}), true);
        check("metadata", "annotations", json!({"a": "b"}), true);
        check("metadata", "deletionTimestamp", json!("2026-01-01T00:00:00Z"), true);
        check("metadata", "deletionGracePeriodSeconds", json!(1), true);
        check("spec", "activeDeadlineSeconds", json!(1), true);
        check("status", "conditions", json!([ready, {"type": "a.b/gate", "status": "True"}]), true);
        check("status", "conditions", json!([{"type": "Ready", "status": "False"}]), true);
        check("status", "phase", json!("Failed"), true);
        check("status", "resourceClaimStatuses", json!([{"name": "c"}]), true);

        let mut ended = old.clone();
        ended.status.get_or_insert_default().phase = Some("Succeeded".into());
        assert!(!needs_sync(&old, &ended, spec::status(&ended)), "the worker has said so itself");
    }
}
