use tree::{Value, json};

use super::*;

const NOW: i64 = 1000;

fn time(second: i64) -> api::meta::v1::Time {
    api::meta::v1::Time(Timestamp::from_second(second).unwrap())
}

/// `name node hash state`, where the state is `pending` (not bound), `running`, `ready` (for long), a second since when
/// it has been ready, `failed`, `succeeded` or `leaving`. Pods are created in order.
fn pods(texts: &[&str]) -> Vec<Arc<Pod>> {
    let one = |(age, text): (usize, &&str)| {
        let parts: Vec<&str> = text.split(' ').collect();
        let (phase, since) = match parts[3] {
            "pending" => ("Pending", None),
            "running" => ("Running", None),
            "failed" => ("Failed", None),
            "succeeded" => ("Succeeded", None),
            "ready" | "leaving" => ("Running", Some(1)),
            second => ("Running", Some(second.parse().unwrap())),
        };
        let ready = since
            .map(|second| json!([{"type": "Ready", "status": "True", "lastTransitionTime": time(second)}]));
        let mut pod: Pod = tree::from_value(json!({
            "metadata": {"name": parts[0], "namespace": "n", "creationTimestamp": time(i64::try_from(age).unwrap()),
                "labels": {"controller-revision-hash": parts[2]}},
            "spec": {"containers": [], "affinity": {"nodeAffinity": {
                "requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [{"matchFields": [
                    {"key": "metadata.name", "operator": "In", "values": [parts[1]]}]}]}}}},
            "status": {"phase": phase, "conditions": ready}}))
        .unwrap();
        if parts[3] != "pending" {
            pod.node_name = parts[1].into();
        }
        pod.metadata.deletion_timestamp = (parts[3] == "leaving").then(|| time(NOW));
        Arc::new(pod)
    };
    texts.iter().enumerate().map(one).collect()
}

/// `name`, or with a taint `name:effect`.
fn nodes(texts: &[&str]) -> BTreeMap<String, Arc<Node>> {
    let one = |text: &&str| {
        let (name, effect) = text.split_once(':').unwrap_or((text, "PreferNoSchedule"));
        let node = json!({"metadata": {"name": name}, "spec": {"taints": [{"key": "k", "effect": effect}]}});
        (name.to_owned(), Arc::new(tree::from_value(node).unwrap()))
    };
    texts.iter().map(one).collect()
}

fn set(rolling: &Value) -> DaemonSet {
    tree::from_value(json!({"metadata": {"name": "d", "namespace": "n", "uid": "u", "generation": 4},
        "spec": {"selector": {}, "minReadySeconds": 10, "template": {"spec": {"containers": []}},
            "updateStrategy": {"type": "RollingUpdate", "rollingUpdate": rolling}},
        "status": {"currentNumberScheduled": 0, "desiredNumberScheduled": 0, "numberMisscheduled": 0,
            "numberReady": 0, "observedGeneration": 3, "collisionCount": 2}}))
    .unwrap()
}

fn with_seen<T>(rolling: &Value, at: &[&str], there: &[&str], what: impl FnOnce(&SyncInput) -> T) -> T {
    let ds = set(rolling);
    let seen = SyncInput {
        ds: &ds,
        daemon: &Daemon::new(&ds),
        nodes: &nodes(at),
        by_node: &by_node(&pods(there)),
        hash: "new",
        now: Timestamp::from_second(NOW).unwrap(),
    };
    what(&seen)
}

/// Formats a creation as `+node` and a deletion as `-pod`.
fn text(plan: &Plan) -> String {
    let create = plan.create.iter().map(|node| format!("+{node}"));
    let delete = plan.delete.iter().map(|pod| format!("-{}", name(&**pod)));
    create.chain(delete).collect::<Vec<_>>().join(" ")
}

/// Upstream's `TestDealsWithExistingPods`, `TestNoExecuteTainted…`, `TestDaemonKillFailedPods`,
/// `TestDeleteUnscheduledPodForNotExistingNode`, `TestSurge…`.
#[test]
fn one_pod_on_each_node() {
    let check = |rolling: Value, at: &[&str], there: &[&str], expect: &str| {
        let got = with_seen(&rolling, at, there, |seen| text(&manage(seen, &mut Failures::default())));
        assert_eq!(got, expect, "{rolling} {at:?} {there:?}");
    };
    let plain = || json!({"maxUnavailable": 1});
    check(plain(), &[], &[], "");
    check(plain(), &["a", "b", "c:NoSchedule", "d:NoExecute"], &[], "+a +b");
    check(plain(), &["a"], &["p a new pending"], "");
    check(plain(), &["a"], &["p a new ready", "q a new ready", "r a old ready"], "-q -r");
    check(plain(), &["a"], &["p a new pending", "q a new running"], "-p");
    check(plain(), &["a"], &["p a new leaving"], "");
    check(plain(), &["a:NoSchedule", "b:NoExecute"], &["p a new ready", "q b new ready"], "-q");
    check(plain(), &["a", "b"], &["p a new failed", "q b new succeeded"], "-p -q");
    check(plain(), &[], &["p a new pending", "q a new running"], "-p");
    let surge = || json!({"maxUnavailable": 0, "maxSurge": 1});
    check(surge(), &["a"], &["p a old leaving"], "+a");
    check(surge(), &["a"], &["p a old ready", "q a new running"], "");
    check(surge(), &["a"], &["p a old ready", "q a new 995"], "");
    check(surge(), &["a"], &["p a old ready", "q a new 990"], "-p");
    check(surge(), &["a"], &["p a old running", "q a new running"], "-p");
    check(
        surge(),
        &["a"],
        &["p a old ready", "q a new running", "r a new running", "s a old ready"],
        "-r -s",
    );
}

/// Upstream's `TestDaemonKillFailedPodsBackoff`.
#[test]
fn failed_pods_are_replaced_slowly() {
    with_seen(&json!({}), &["a"], &["p a new failed"], |seen| {
        let mut failures = Failures::default();
        let first = manage(seen, &mut failures);
        assert_eq!(text(&first), "-p");
        let (_, reason, message) = &first.events[0];
        assert_eq!(
            (*reason, message.as_str()),
            ("FailedDaemonPod", "Found failed daemon pod n/p on node a, will try to kill it")
        );
        let second = manage(seen, &mut failures);
        assert_eq!((text(&second).as_str(), second.again), ("", Some(Duration::from_secs(1))));
    });
}

/// Upstream's `TestDaemonSetUpdates…` and `TestGetUnavailableNumbers`.
#[test]
fn updates() {
    let check = |rolling: Value, at: &[&str], there: &[&str], expect: &str| {
        assert_eq!(
            with_seen(&rolling, at, there, |seen| text(&roll(seen))),
            expect,
            "{rolling} {at:?} {there:?}"
        );
    };
    let abc = ["a", "b", "c"];
    let old = ["p a old ready", "q b old ready", "r c old ready"];
    check(json!({"maxUnavailable": 1}), &abc, &old, "-p");
    check(json!({"maxUnavailable": 2}), &abc, &old, "-p -q");
    check(json!({"maxUnavailable": "34%"}), &abc, &old, "-p -q");
    check(json!({"maxUnavailable": 0}), &abc, &old, "-p");
    check(json!({"maxUnavailable": 1}), &abc, &["p a new running", "q b old ready", "r c old ready"], "");
    check(json!({"maxUnavailable": 1}), &abc, &["p a new 995", "q b old ready", "r c old ready"], "");
    check(json!({"maxUnavailable": 1}), &abc, &["q b old ready", "r c old ready"], "");
    // Unavailable pods are deleted at once.
    check(
        json!({"maxUnavailable": 1}),
        &abc,
        &["p a old running", "q b old running", "r c old ready"],
        "-p -q",
    );
    check(json!({"maxUnavailable": 1}), &["a:NoSchedule"], &["p a old ready"], "-p");
    check(json!({"maxUnavailable": "50%"}), &["a:NoSchedule"], &["p a old ready"], "");

    let surge = |most: i32| json!({"maxUnavailable": 0, "maxSurge": most});
    check(surge(1), &abc, &old, "+a");
    check(surge(2), &abc, &old, "+a +b");
    check(surge(1), &abc, &["p a old ready", "s a new running", "q b old ready", "r c old ready"], "");
    check(surge(1), &abc, &["p a old ready", "s a new ready", "q b old ready", "r c old ready"], "+b -p");
    check(surge(1), &abc, &["p a old running", "q b old running", "r c old ready"], "+a +b +c");
    // A pod on a node that is no longer eligible is deleted once enough others are available.
    check(surge(1), &["a:NoSchedule", "b"], &["p a old ready", "q b old ready"], "+b -p");
    check(surge(1), &["a:NoSchedule", "b"], &["p a old ready", "q b old running"], "+b");
    check(surge(1), &["a:NoSchedule", "b"], &["p a old running", "q b new ready"], "-p");
}

/// Upstream's `TestNumberReadyStatus`, `TestObservedGeneration`.
#[test]
fn statuses() {
    let at = ["a", "b", "c", "d:NoSchedule"];
    let there = ["p a new ready", "q b old 995", "r d new ready"];
    let status = |observed| with_seen(&json!({}), &at, &there, |seen| status(seen, observed));
    assert_eq!(
        tree::to_value(status(true)).unwrap(),
        json!({"desiredNumberScheduled": 3, "currentNumberScheduled": 2, "numberMisscheduled": 1, "numberReady": 2,
            "numberAvailable": 1, "numberUnavailable": 2, "updatedNumberScheduled": 1, "observedGeneration": 4,
            "collisionCount": 2})
    );
    assert_eq!(status(false).observed_generation, Some(3));
}
