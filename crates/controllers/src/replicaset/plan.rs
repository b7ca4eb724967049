//! Pure planning for a ReplicaSet: the pods to create or delete, and the status.

use api::core::v1;
use std::collections::BTreeMap;
use std::sync::Arc;

use api::apps::v1::{ReplicaSetCondition, ReplicaSetStatus};

use api::meta::v1::OwnerReference;
use jiff::Timestamp;

use crate::cached_pod::Pod;
use crate::context::{unless_zero, whole_seconds};
use crate::workloads::ReplicaSet;
use crate::{pacing, pods};

/// The maximum number of pods created or deleted in one sync, unless the set is very large.
const BURST: usize = 500;

/// The change to the number of pods.
#[derive(Debug)]
pub(crate) enum Scale {
    /// The number is right.
    Right,
    /// Create this many pods.
    Create(usize),
    /// Delete these pods.
    Delete(Vec<Arc<Pod>>),
}

/// `active` are the ReplicaSet's own active pods, `related` lists those of all ReplicaSets of the same owner.
pub(crate) fn scale(
    rs: &ReplicaSet,
    active: &[Arc<Pod>],
    related: impl FnOnce() -> Vec<Arc<Pod>>,
    now: Timestamp,
) -> Scale {
    let burst = pacing::burst(BURST, active.len());
    let replicas = usize::try_from(desired_replicas(rs)).unwrap_or_default();
    if active.len() == replicas {
        return Scale::Right;
    }
    if active.len() < replicas {
        return Scale::Create((replicas - active.len()).min(burst));
    }
    let mut companions: BTreeMap<String, usize> = BTreeMap::new();
    for pod in related().iter().filter(|pod| pods::is_active(pod)) {
        *companions.entry(pods::node_name(pod).to_owned()).or_default() += 1;
    }
    let mut chosen = active.to_vec();
    pods::sort_for_deletion(&mut chosen, &companions, now);
    chosen.truncate((active.len() - replicas).min(burst));
    Scale::Delete(chosen)
}

/// The age of each ready pod chosen for deletion, relative to the youngest ready pod.
pub(crate) fn age_ratios(active: &[Arc<Pod>], chosen: &[Arc<Pod>], now: Timestamp) -> Vec<f64> {
    let age = |pod: &Arc<Pod>| {
        let made = pod.metadata.creation_timestamp.as_ref().filter(|_| pods::is_ready(pod))?;
        Some(now.duration_since(made.0).as_millis())
    };
    let Some(youngest) = active.iter().filter_map(age).min().filter(|age| *age > 0) else {
        return Vec::new();
    };
    chosen.iter().filter_map(age).map(|age| (age / youngest) as f64).collect()
}

/// `spec.replicas`.
pub(crate) fn desired_replicas(rs: &ReplicaSet) -> i32 {
    rs.spec.as_ref().and_then(|spec| spec.replicas).unwrap_or(1)
}

/// `spec.minReadySeconds`.
pub(crate) fn min_ready(rs: &ReplicaSet) -> i32 {
    rs.spec.as_ref().and_then(|spec| spec.min_ready_seconds).unwrap_or_default()
}

/// The desired status. `failure` is why pods could not be created or deleted.
pub(crate) fn status(
    rs: &ReplicaSet,
    active: &[Arc<Pod>],
    terminating: usize,
    failure: Option<&str>,
    now: Timestamp,
) -> ReplicaSetStatus {
    let template = rs.spec.as_ref().and_then(|spec| spec.template.as_ref());
    let labels = template.and_then(|t| t.metadata.as_ref()).and_then(|m| m.labels.as_ref());
    let labeled = |pod: &&Arc<Pod>| {
        labels.is_none_or(|labels| crate::context::matches_set(labels, pod.metadata.labels.as_deref()))
    };
    let count = |number: usize| i32::try_from(number).unwrap_or(i32::MAX);
    let old = rs.status.clone().unwrap_or_default();
    let mut conditions = old.conditions.unwrap_or_default();
    let failed = conditions.iter().position(|condition| condition.type_.as_deref() == Some("ReplicaFailure"));
    match (failure, failed) {
        (Some(message), None) => {
            let reason = match count(active.len()).cmp(&desired_replicas(rs)) {
                std::cmp::Ordering::Less => "FailedCreate",
                std::cmp::Ordering::Greater => "FailedDelete",
                std::cmp::Ordering::Equal => "",
            };
            conditions.push(ReplicaSetCondition {
                type_: Some("ReplicaFailure".into()),
                status: Some("True".into()),
                reason: Some(reason.into()),
                message: Some(message.into()),
                last_transition_time: Some(whole_seconds(now)),
            });
        }
        (None, Some(place)) => {
            conditions.remove(place);
        }
        _ => {}
    }
    ReplicaSetStatus {
        replicas: count(active.len()),
        fully_labeled_replicas: unless_zero(count(active.iter().filter(labeled).count())),
        ready_replicas: unless_zero(count(active.iter().filter(|pod| pods::is_ready(pod)).count())),
        available_replicas: unless_zero(count(
            active.iter().filter(|pod| pods::is_available(pod, min_ready(rs), now)).count(),
        )),
        terminating_replicas: Some(count(terminating)),
        observed_generation: rs.metadata.generation,
        conditions: (!conditions.is_empty()).then_some(conditions),
    }
}

/// A pod from the template.
pub(crate) fn pod(rs: &ReplicaSet, owner: OwnerReference) -> crate::Result<v1::Pod> {
    let template = rs.spec.as_ref().and_then(|spec| spec.template.clone()).unwrap_or_default();
    Ok(pods::from_template(&rs.metadata, template.typed()?, owner))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::context::name;
    use tree::json;

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    fn rs(replicas: i32, min_ready: i32) -> ReplicaSet {
        tree::from_value(json!({
            "metadata": {"name": "rs", "namespace": "n", "uid": "u", "generation": 2},
            "spec": {"replicas": replicas, "minReadySeconds": min_ready,
                "selector": {"matchLabels": {"a": "b"}},
                "template": {"metadata": {"labels": {"a": "b"}}, "spec": {"containers": []}}},
        }))
        .unwrap()
    }

    /// `name node phase ready-since restarts`
    fn pod(text: &str) -> Arc<Pod> {
        let parts: Vec<&str> = text.split(' ').collect();
        let ready: i64 = parts[3].parse().unwrap();
        let status = if ready > 0 { "True" } else { "False" };
        Arc::new(
            tree::from_value(json!({
                "metadata": {"name": parts[0], "namespace": "n", "uid": parts[0], "labels": {"a": "b"},
                    "creationTimestamp": "1970-01-01T00:00:01Z"},
                "spec": {"nodeName": parts[1].trim_start_matches('_'), "containers": []},
                "status": {"phase": parts[2],
                    "conditions": [{"type": "Ready", "status": status,
                        "lastTransitionTime": Timestamp::from_second(ready).unwrap().to_string()}],
                    "containerStatuses": [{"name": "c", "image": "", "imageID": "", "ready": true,
                        "restartCount": parts[4].parse::<i32>().unwrap()}]},
            }))
            .unwrap(),
        )
    }

    /// Cases from upstream's `TestSortingActivePodsWithRanks`.
    #[test]
    fn deletion_order() {
        let check = |pods: &[&str], expect: &[&str]| {
            let pods: Vec<_> = pods.iter().map(|text| pod(text)).collect();
            let Scale::Delete(chosen) = scale(&rs(0, 0), &pods, || pods.clone(), at(1_000_000)) else {
                panic!()
            };
            let names: Vec<_> = chosen.iter().map(|pod| name(&**pod)).collect();
            assert_eq!(names, expect);
        };
        check(&["a n1 Running 5 0", "b _ Pending 0 0"], &["b", "a"]);
        check(&["a n1 Running 5 0", "b n1 Pending 0 0"], &["b", "a"]);
        check(&["a n1 Running 5 0", "b n1 Running 0 0"], &["b", "a"]);
        check(&["a n1 Running 5 0", "b n2 Running 5 0", "c n2 Running 5 0"], &["b", "c", "a"]);
        check(&["a n1 Running 5 0", "b n1 Running 5 3"], &["b", "a"]);
        // A pod that became ready more recently by an order of magnitude is deleted first. Within one
        // magnitude, the UID decides.
        check(&["a n1 Running 10 0", "b n1 Running 999990 0"], &["b", "a"]);
        check(&["b n1 Running 100000 0", "a n1 Running 10 0"], &["a", "b"]);
    }

    #[test]
    fn numbers() {
        let two = [pod("a n Running 5 0"), pod("b n Running 5 0")];
        assert!(matches!(scale(&rs(2, 0), &two, || two.to_vec(), at(9)), Scale::Right));
        assert!(matches!(scale(&rs(5, 0), &two, || two.to_vec(), at(9)), Scale::Create(3)));
        assert!(matches!(scale(&rs(5000, 0), &two, || two.to_vec(), at(9)), Scale::Create(500)));
        let many = vec![two[0].clone(); 20_000];
        assert!(matches!(scale(&rs(i32::MAX, 0), &many, Vec::new, at(9)), Scale::Create(2000)));
        assert!(
            matches!(scale(&rs(1, 0), &two, || two.to_vec(), at(9)), Scale::Delete(pods) if pods.len() == 1)
        );
    }

    /// Cases from upstream's `TestCalculateStatus`.
    #[test]
    fn statuses() {
        let pods = [pod("a n Running 5 0"), pod("b n Running 95 0"), pod("c n Pending 0 0")];
        let status_now = status(&rs(3, 10), &pods, 1, None, at(100));
        assert_eq!(
            tree::to_value(&status_now).unwrap(),
            json!({"replicas": 3, "fullyLabeledReplicas": 3, "readyReplicas": 2, "availableReplicas": 1,
                "terminatingReplicas": 1, "observedGeneration": 2})
        );
        let failed = status(&rs(4, 0), &pods, 0, Some("no quota"), at(100));
        let condition = &failed.conditions.as_ref().unwrap()[0];
        assert_eq!(
            (condition.reason.as_deref(), condition.message.as_deref()),
            (Some("FailedCreate"), Some("no quota"))
        );
        let again = ReplicaSet { status: Some(failed), ..rs(4, 0) };
        assert_eq!(status(&again, &pods, 0, None, at(101)).conditions, None);
    }
}
