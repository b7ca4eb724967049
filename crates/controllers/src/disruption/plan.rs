//! Computes how many disruptions a budget allows, from its pods and their controllers' desired replicas.

use std::collections::BTreeMap;
use std::sync::Arc;

use api::intstr::IntOrString;
use api::meta::v1::{Condition, Time};
use api::policy::v1::{PodDisruptionBudget, PodDisruptionBudgetSpec, PodDisruptionBudgetStatus};
use apimachinery::intstr;
use jiff::{SignedDuration, Timestamp};

use crate::cached_pod::Pod;
use crate::context::{name, uid, whole_seconds};
use crate::pods;

/// An evicted pod is expected to be deleted within this time. After that it counts again.
const DELETION_TIMEOUT: SignedDuration = SignedDuration::from_mins(2);
/// How long DisruptionTarget may stay true on a pod that is not being deleted.
const STALE_TIMEOUT: SignedDuration = SignedDuration::from_mins(2);
const DISRUPTION_ALLOWED: &str = "DisruptionAllowed";

/// Whether the budget is relative, and so needs the desired scale of the pods' controllers.
pub(super) fn needs_expected_scale(spec: &PodDisruptionBudgetSpec) -> bool {
    spec.max_unavailable.is_some() || matches!(spec.min_available, Some(IntOrString::String(_)))
}

/// The expected number of pods, and how many must stay healthy. `pods` is the number that exist. `required` is
/// their controllers' desired scale, which is used if [`needs_expected_scale`].
pub(super) fn expected_and_desired(
    spec: &PodDisruptionBudgetSpec,
    pods: i32,
    required: i32,
) -> Result<(i32, i32), intstr::Error> {
    let share = |of: &IntOrString| match of {
        IntOrString::Int(number) => Ok(*number),
        IntOrString::String(text) => intstr::IntOrString::String(text.clone()).scaled(required, true),
    };
    match (&spec.max_unavailable, &spec.min_available) {
        (Some(most), _) => Ok((required, required.saturating_sub(share(most)?).max(0))),
        (None, Some(IntOrString::Int(least))) => Ok((pods, *least)),
        (None, Some(least)) => Ok((required, share(least)?)),
        (None, None) => Ok((0, 0)),
    }
}

/// The result of one sync of a budget.
#[derive(Debug, Default)]
pub(super) struct Plan {
    /// The status to write, or `None` if it is up to date.
    pub(super) status: Option<PodDisruptionBudgetStatus>,
    /// Pods that were evicted but not deleted in time.
    pub(super) stayed: Vec<Arc<Pod>>,
    /// The time until the deletion of an evicted pod is overdue.
    pub(super) recheck: Option<SignedDuration>,
}

/// `expected` and `desired` are from [`expected_and_desired`].
pub(super) fn plan(
    budget: &PodDisruptionBudget,
    pods: &[Arc<Pod>],
    expected: i32,
    desired: i32,
    now: Timestamp,
) -> Plan {
    let mut plan = Plan::default();
    let before = budget.status.clone().unwrap_or_default();
    let mut disrupted = BTreeMap::new();
    for pod in pods.iter().filter(|pod| pod.metadata.deletion_timestamp.is_none()) {
        let Some(at) = before.disrupted_pods.as_ref().and_then(|all| all.get(name(&**pod))) else { continue };
        let left = at.0.saturating_add(DELETION_TIMEOUT).unwrap_or(at.0).duration_since(now);
        if left.is_negative() {
            plan.stayed.push(pod.clone());
        } else {
            plan.recheck = Some(plan.recheck.map_or(left, |earlier| earlier.min(left)));
            disrupted.insert(name(&**pod).to_owned(), at.clone());
        }
    }
    let is_going = |pod: &Pod| {
        let evicted = disrupted.get(name(pod));
        let soon = evicted.is_some_and(|at| at.0.saturating_add(DELETION_TIMEOUT).unwrap_or(at.0) > now);
        // A pod that the pod garbage collector marked as failed still has the Ready condition.
        !pods::is_active(pod) || soon
    };
    let healthy = pods.iter().filter(|pod| !is_going(pod) && pods::is_ready(pod)).count();
    let healthy = i32::try_from(healthy).unwrap_or(i32::MAX);
    // A budget that expects no pods allows no disruptions, because its first pods may appear before the next
    // sync.
    let allowed = if expected > 0 { healthy.saturating_sub(desired).max(0) } else { 0 };
    let generation = budget.metadata.generation.unwrap_or_default();
    let (status, reason) =
        if allowed > 0 { ("True", "SufficientPods") } else { ("False", "InsufficientPods") };
    let is_same =
        [before.current_healthy, before.desired_healthy, before.expected_pods, before.disruptions_allowed]
            .map(Option::unwrap_or_default)
            == [healthy, desired, expected, allowed]
            && before.disrupted_pods.clone().unwrap_or_default() == disrupted
            && before.observed_generation.unwrap_or_default() == generation
            && conditions(&before)
                .any(|c| c.type_ == DISRUPTION_ALLOWED && c.status == status && c.reason == reason);
    if !is_same {
        let mut next = PodDisruptionBudgetStatus {
            conditions: before.conditions,
            current_healthy: Some(healthy),
            desired_healthy: Some(desired),
            disrupted_pods: (!disrupted.is_empty()).then_some(disrupted),
            disruptions_allowed: Some(allowed),
            expected_pods: Some(expected),
            observed_generation: (generation != 0).then_some(generation),
        };
        set_allowed(&mut next, status, reason, "", now);
        plan.status = Some(next);
    }
    plan
}

/// The status after a failed sync, which allows no disruptions.
pub(super) fn failed(budget: &PodDisruptionBudget, why: &str, now: Timestamp) -> PodDisruptionBudgetStatus {
    let mut status = budget.status.clone().unwrap_or_default();
    status.disruptions_allowed = Some(0);
    set_allowed(&mut status, "False", "SyncFailed", why, now);
    status
}

fn conditions(status: &PodDisruptionBudgetStatus) -> impl Iterator<Item = &Condition> {
    status.conditions.iter().flatten()
}

fn set_allowed(
    status: &mut PodDisruptionBudgetStatus,
    value: &str,
    reason: &str,
    message: &str,
    now: Timestamp,
) {
    let condition = Condition {
        type_: DISRUPTION_ALLOWED.into(),
        status: value.into(),
        reason: reason.into(),
        message: message.into(),
        observed_generation: status.observed_generation,
        last_transition_time: whole_seconds(now),
    };
    crate::conditions::set(&mut status.conditions, condition);
}

/// The time until a pod's DisruptionTarget condition is stale, or `None` if it never will be. A condition
/// that the kubelet set holds until the pod terminates, however long that takes.
pub(super) fn stale_in(pod: &Pod, now: Timestamp) -> Option<SignedDuration> {
    if pod.metadata.deletion_timestamp.is_some() || pods::is_terminal(pod) {
        return None;
    }
    let target = pods::condition(pod.status.as_ref(), super::TARGET)?;
    if !target.is("True") || target.reason.as_deref() == Some("TerminationByKubelet") {
        return None;
    }
    let since = target.last_transition_time.as_ref().map_or(Timestamp::UNIX_EPOCH, |time| time.0);
    Some((STALE_TIMEOUT - now.duration_since(since)).max(SignedDuration::ZERO))
}

/// The patch that sets the pod's DisruptionTarget condition to false.
pub(super) fn reset_target_patch(pod: &Pod, now: Time) -> tree::Value {
    tree::json!({"metadata": {"uid": uid(pod)}, "status": {"conditions": [{
        "type": super::TARGET, "status": "False", "reason": null, "message": null,
        "observedGeneration": pod.metadata.generation, "lastTransitionTime": now}]}})
}

#[cfg(test)]
mod tests {
    use super::*;
    use tree::{Value, json};

    const NOW: i64 = 1_000_000;

    fn at(before: i64) -> Timestamp {
        Timestamp::from_second(NOW - before).unwrap()
    }

    fn budget(spec: Value, status: Value) -> PodDisruptionBudget {
        tree::from_value(json!({"metadata": {"name": "b", "namespace": "n", "generation": 3},
            "spec": spec, "status": status}))
        .unwrap()
    }

    /// `TestIntegerMaxUnavailable`, `TestPercentageMaxUnavailableHelper`, `TestNakedPod` and the like.
    #[test]
    fn shares() {
        let check = |spec: Value, pods: i32, required: i32, expect: Option<(i32, i32)>| {
            let spec: PodDisruptionBudgetSpec = tree::from_value(spec.clone()).unwrap();
            assert_eq!(expected_and_desired(&spec, pods, required).ok(), expect, "{spec:?}");
        };
        check(json!({"minAvailable": 3}), 2, 0, Some((2, 3)));
        check(json!({"minAvailable": "28%"}), 1, 10, Some((10, 3)));
        check(json!({"minAvailable": "100%"}), 1, 7, Some((7, 7)));
        check(json!({"maxUnavailable": 1}), 1, 7, Some((7, 6)));
        check(json!({"maxUnavailable": 9}), 1, 7, Some((7, 0)));
        check(json!({"maxUnavailable": "30%"}), 1, 10, Some((10, 7)));
        check(json!({"maxUnavailable": "31%"}), 1, 10, Some((10, 6)));
        check(json!({"minAvailable": "x"}), 1, 10, None);
        check(json!({}), 1, 10, Some((0, 0)));
    }

    fn pods(text: &str) -> Vec<Arc<Pod>> {
        let one = |(number, state): (usize, char)| {
            let mut pod = json!({"metadata": {"name": format!("p{number}")}, "status": {"phase": "Running",
                "conditions": [{"type": "Ready", "status": if state == 'r' { "True" } else { "False" }}]}});
            if state == 'd' {
                pod["metadata"]["deletionTimestamp"] = json!("2020-01-01T00:00:00Z");
                pod["status"]["conditions"][0]["status"] = json!("True");
            }
            Arc::new(tree::from_value(pod).unwrap())
        };
        text.chars().enumerate().map(one).collect()
    }

    #[test]
    fn a_pod_that_has_failed_is_not_healthy() {
        let pod = json!({"status": {"phase": "Failed", "conditions": [{"type": "Ready", "status": "True"}]}});
        let seen = [Arc::new(tree::from_value(pod).unwrap())];
        let status = plan(&budget(json!({}), json!({})), &seen, 1, 0, at(0)).status.unwrap();
        assert_eq!(status.current_healthy, Some(0));
    }

    /// Pods by their letters: ready, unready, being deleted.
    #[test]
    fn what_is_allowed() {
        let check = |seen: &str, expected: i32, desired: i32, evicted: &[(&str, i64)], expect: Value| {
            let disrupted: BTreeMap<_, _> =
                evicted.iter().map(|(pod, before)| (*pod, at(*before).to_string())).collect();
            let budget = budget(json!({}), json!({"disruptedPods": disrupted}));
            let plan = plan(&budget, &pods(seen), expected, desired, at(0));
            let status = plan.status.unwrap();
            let condition = &status.conditions.as_ref().unwrap()[0];
            let left: Vec<_> = status.disrupted_pods.iter().flatten().map(|(name, _)| name.clone()).collect();
            let stayed: Vec<_> = plan.stayed.iter().map(|pod| name(&**pod)).collect();
            let recheck = plan.recheck.map(|time| time.as_secs());
            assert_eq!(
                json!([
                    status.current_healthy,
                    status.disruptions_allowed,
                    condition.reason,
                    left,
                    stayed,
                    recheck
                ]),
                expect,
                "{seen}"
            );
            assert_eq!((status.observed_generation, condition.observed_generation), (Some(3), Some(3)));
        };
        check("rrr", 3, 2, &[], json!([3, 1, "SufficientPods", [], [], null]));
        check("rru", 3, 2, &[], json!([2, 0, "InsufficientPods", [], [], null]));
        check("ruu", 3, 2, &[], json!([1, 0, "InsufficientPods", [], [], null]));
        check("rrd", 3, 2, &[], json!([2, 0, "InsufficientPods", [], [], null]));
        check("", 0, 0, &[], json!([0, 0, "InsufficientPods", [], [], null]));
        check("r", 0, 0, &[], json!([1, 0, "InsufficientPods", [], [], null]));
        // Evicted pods do not count until they are overdue. Terminating and deleted pods are dropped from the
        // status.
        check("rrr", 3, 1, &[("p0", 20)], json!([2, 1, "SufficientPods", ["p0"], [], 100]));
        check(
            "rrr",
            3,
            1,
            &[("p0", 20), ("p1", 50)],
            json!([1, 0, "InsufficientPods", ["p0", "p1"], [], 70]),
        );
        check("rrr", 3, 1, &[("p0", 121)], json!([3, 2, "SufficientPods", [], ["p0"], null]));
        check("drr", 3, 1, &[("p0", 20), ("gone", 20)], json!([2, 1, "SufficientPods", [], [], null]));
    }

    #[test]
    fn written_once() {
        let mut budget = budget(json!({}), json!({}));
        budget.status = plan(&budget, &pods("rr"), 2, 1, at(0)).status;
        assert!(plan(&budget, &pods("rr"), 2, 1, at(-5)).status.is_none());
        // The transition time changes only with the condition's status.
        let three = plan(&budget, &pods("rrr"), 3, 1, at(-5)).status.unwrap();
        assert_eq!(three.conditions.as_ref().unwrap()[0].last_transition_time.0, at(0));
        let failed = failed(&budget, "no owner", at(-9));
        let condition = &failed.conditions.as_ref().unwrap()[0];
        assert_eq!(
            (failed.disruptions_allowed, &*condition.reason, &*condition.message, failed.current_healthy),
            (Some(0), "SyncFailed", "no owner", Some(2))
        );
        assert_eq!(condition.last_transition_time.0, at(-9));
        budget.status = Some(failed);
        assert!(plan(&budget, &pods("rr"), 2, 1, at(-10)).status.is_some());
        budget.metadata.generation = Some(4);
        assert_eq!(plan(&budget, &pods("rr"), 2, 1, at(0)).status.unwrap().observed_generation, Some(4));
    }

    /// `TestStalePodDisruption`
    #[test]
    fn stale_targets() {
        let check = |status: &str, reason: &str, phase: &str, deleted: bool, expect: Option<i64>| {
            let mut pod = json!({"metadata": {"name": "p"}, "status": {"phase": phase, "conditions": [
                {"type": "DisruptionTarget", "status": status, "reason": reason, "lastTransitionTime": at(30).to_string()}]}});
            if deleted {
                pod["metadata"]["deletionTimestamp"] = json!("2020-01-01T00:00:00Z");
            }
            let pod: Pod = tree::from_value(pod).unwrap();
            assert_eq!(stale_in(&pod, at(0)).map(|time| time.as_secs()), expect);
            assert_eq!(stale_in(&pod, at(-1000)).map(|time| time.as_secs()), expect.map(|_| 0));
        };
        check("True", "EvictionByEvictionAPI", "Running", false, Some(90));
        check("True", "TerminationByKubelet", "Running", false, None);
        check("True", "EvictionByEvictionAPI", "Failed", false, None);
        check("True", "EvictionByEvictionAPI", "Running", true, None);
        check("False", "", "Running", false, None);
    }
}
