use tree::{Value, json};

use super::*;
use crate::context::name;

const NOW: i64 = 1000;

/// A set of three replicas at the revisions `old` and `new`, with changes to its spec.
fn set(spec: Value) -> StatefulSet {
    let mut whole = json!({"replicas": 3, "selector": {}, "template": {"metadata": {}},
        "updateStrategy": {"type": "RollingUpdate", "rollingUpdate": {"partition": 0}}});
    whole.as_object_mut().unwrap().extend(spec.as_object().unwrap().clone());
    tree::from_value(json!({"metadata": {"name": "w", "namespace": "n", "uid": "u", "generation": 7},
        "spec": whole}))
    .unwrap()
}

/// `ordinal revision state`, where the state is `pending`, `running`, `ready` (for long), a second since when it has
/// been ready, `failed`, `succeeded` or `leaving` (but ready).
fn pod(text: &str) -> Arc<Pod> {
    let parts: Vec<&str> = text.split(' ').collect();
    let set = set(json!({}));
    let mut pod = Pod::from(identity::pod(&set, parts[1], parts[0].parse().unwrap()));
    let (phase, since) = match parts[2] {
        "pending" => ("Pending", None),
        "running" => ("Running", None),
        "failed" => ("Failed", None),
        "succeeded" => ("Succeeded", None),
        "ready" | "leaving" => ("Running", Some(1)),
        second => ("Running", Some(second.parse().unwrap())),
    };
    let time = |second| api::meta::v1::Time(Timestamp::from_second(second).unwrap());
    pod.metadata.deletion_timestamp = (parts[2] == "leaving").then(|| time(NOW));
    let ready =
        since.map(|since| json!([{"type": "Ready", "status": "True", "lastTransitionTime": time(since)}]));
    pod.status = tree::from_value(json!({"phase": phase, "conditions": ready})).unwrap();
    Arc::new(pod)
}

fn text(act: &PodAction) -> String {
    match act {
        PodAction::Create(pod, _) => format!("create {} {}", name(&**pod), revision(&**pod)),
        PodAction::Complete(pod, _) => format!("complete {}", name(&**pod)),
        PodAction::Correct(pod, _) => format!("correct {}", name(&**pod)),
        PodAction::Bequeath(claims) => format!("bequeath {}", name(&claims.owned[0])),
        PodAction::Delete(pod) => format!("delete {}", name(&**pod)),
    }
}

fn planned(set: &StatefulSet, pods: &[&str]) -> Plan {
    planned_with(set, pods, false)
}

/// Plans with or without the feature gate MaxUnavailableStatefulSet.
fn planned_with(set: &StatefulSet, pods: &[&str], several: bool) -> Plan {
    let pods: Vec<_> = pods.iter().map(|text| pod(text)).collect();
    let now = Timestamp::from_second(NOW).unwrap();
    let seen = SyncInput { set, current: (set, "old"), update: (set, "new"), pods: &pods, now, several };
    plan(&seen, |_| None)
}

/// Checks the whole plan. Stages are separated by `|`, and the update comes last.
fn check(spec: Value, pods: &[&str], expect: &str) {
    let plan = planned(&set(spec.clone()), pods);
    let stages = plan.stages.iter().map(|stage| {
        let acts: Vec<String> = stage.iter().flatten().map(text).collect();
        acts.join(", ")
    });
    let update = plan.outdated.iter().map(|pod| format!("update {}", name(&**pod)));
    let all: Vec<String> = stages.chain(update).filter(|stage| !stage.is_empty()).collect();
    assert_eq!(all.join(" | "), expect, "{spec} {pods:?}");
}

/// Upstream's `CreatesPods`, `ScalesUp`, `ScalesDown`, `ReplacesPods`, `RecreatesFailedPod`,
/// `RecreatesSucceededPod`.
#[test]
fn in_order() {
    let check = |pods: &[&str], expect| check(json!({}), pods, expect);
    check(&[], "create w-0 new");
    check(&["0 new pending"], "");
    check(&["0 new running"], "");
    check(&["0 new ready"], "create w-1 new");
    check(&["0 new ready", "2 new ready"], "create w-1 new");
    check(&["0 new ready", "1 new leaving", "2 new ready"], "");
    check(&["0 new ready", "1 new failed", "2 new ready"], "delete w-1");
    check(&["0 new succeeded"], "delete w-0");
    check(&["0 new ready", "1 new ready", "2 new ready"], "");
    // One at a time from the end, when all that stay are available.
    check(&["0 new ready", "1 new ready", "2 new ready", "3 new ready", "4 new ready"], "delete w-4");
    check(&["0 new ready", "1 new running", "2 new ready", "3 new ready"], "");
    check(&["0 new ready", "1 new ready", "2 new ready", "3 new ready", "4 new leaving"], "");
    check(&["0 new ready", "1 new ready", "2 new ready", "3 new running", "4 new ready"], "delete w-4");
    check(&["0 new ready", "1 new ready", "2 new ready", "3 new ready", "4 new running"], "delete w-4");
    check(&["0 new ready", "1 new ready", "2 new ready", "3 new running", "4 new running"], "");
}

/// Upstream's `TestParallelScale` and the burst cases.
#[test]
fn in_parallel() {
    let check = |pods: &[&str], expect| check(json!({"podManagementPolicy": "Parallel"}), pods, expect);
    check(&[], "create w-0 new, create w-1 new, create w-2 new");
    check(&["0 new running", "1 new failed"], "delete w-1, create w-2 new");
    check(
        &["0 new running", "1 new ready", "2 new ready", "3 new running", "4 new leaving", "5 new ready"],
        "delete w-5, delete w-3",
    );
    // An update still goes one by one, even while other pods are missing.
    check(&["0 old ready", "1 old ready", "2 new running"], "");
    check(&["0 old ready", "1 old ready", "2 old running"], "update w-2");
    check(&["0 old ready", "2 old ready"], "create w-1 new | update w-2");
}

#[test]
fn billions_are_made_some_at_a_time() {
    let made = |note: String| {
        let template = json!({"metadata": {"annotations": {"a": note}}});
        let set = set(json!({"podManagementPolicy": "Parallel", "replicas": i32::MAX, "template": template}));
        planned(&set, &["0 new ready"]).stages.iter().flatten().flatten().count()
    };
    assert_eq!((made(String::new()), made("x".repeat(1 << 20))), (500, 3));
}

#[test]
fn pods_with_very_many_volumes_are_made_one_at_a_time() {
    let volumes: Value = (0..10_000).map(|n: i32| json!({"name": format!("v{n}")})).collect();
    let template = json!({"spec": {"containers": [], "volumes": volumes}});
    let set = set(json!({"podManagementPolicy": "Parallel", "template": template}));
    assert_eq!(planned(&set, &[]).stages.iter().flatten().flatten().count(), 1);
}

/// Upstream's `TestStatefulSetControlRollingUpdate…`, `…OnDeleteUpdate`, `…WithPartition`.
#[test]
fn updates() {
    let old = ["0 old ready", "1 old ready", "2 old ready"];
    check(json!({}), &old, "update w-2");
    check(json!({}), &["0 old ready", "1 old ready", "2 new ready"], "update w-1");
    check(json!({}), &["0 old ready", "1 old ready", "2 new running"], "");
    let strategy = |partition: i32| json!({"updateStrategy": {"type": "RollingUpdate", "rollingUpdate": {"partition": partition}}});
    check(strategy(2), &old, "update w-2");
    check(strategy(2), &["0 old ready", "1 old ready", "2 new ready"], "");
    check(strategy(9), &old, "");
    check(strategy(1), &["1 old ready"], "create w-0 old");
    check(strategy(1), &["0 old ready"], "create w-1 new");
    let on_delete = json!({"updateStrategy": {"type": "OnDelete"}});
    check(on_delete.clone(), &old, "");
    check(on_delete, &["0 old ready", "1 old ready"], "create w-2 new");
    // Scaling comes before updating.
    check(json!({"replicas": 2}), &old, "delete w-2");
}

/// Upstream's `TestStatefulSetControlWithStartOrdinal`.
#[test]
fn from_another_ordinal() {
    let spec = json!({"ordinals": {"start": 2}, "replicas": 2});
    check(spec.clone(), &[], "create w-2 new");
    check(spec.clone(), &["2 new ready"], "create w-3 new");
    check(spec.clone(), &["0 new ready", "1 new ready", "2 new ready", "3 new ready"], "delete w-1");
    let mut partitioned = spec;
    partitioned["updateStrategy"] = json!({"type": "RollingUpdate", "rollingUpdate": {"partition": 1}});
    check(partitioned.clone(), &[], "create w-2 old");
    check(partitioned, &["2 old ready", "3 old ready"], "update w-3");
}

/// Upstream's `…RespectsMinReadySeconds`.
#[test]
fn minimum_ready_seconds() {
    let spec = json!({"minReadySeconds": 10});
    check(spec.clone(), &["0 new 995"], "");
    check(spec.clone(), &["0 new 990"], "create w-1 new");
    check(spec.clone(), &["0 old ready", "1 old ready", "2 new 995"], "");
    check(spec, &["0 new ready", "1 new ready", "2 new 995", "3 new ready"], "");
}

#[test]
fn claims_come_first() {
    let claims = json!([{"metadata": {"name": "data"}}]);
    check(json!({"volumeClaimTemplates": claims}), &["0 new pending"], "complete w-0");
    check(json!({"volumeClaimTemplates": claims}), &["0 new ready"], "correct w-0, create w-1 new");
    let plan = planned(&set(json!({"volumeClaimTemplates": claims})), &[]);
    let PodAction::Create(_, claims) = &plan.stages[0][0][0] else { panic!("{plan:?}") };
    assert_eq!(name(&claims.missing[0]), "data-w-0");
}

#[test]
fn a_set_that_leaves_does_nothing() {
    let mut set = set(json!({}));
    set.metadata.deletion_timestamp = Some(api::meta::v1::Time(Timestamp::UNIX_EPOCH));
    let plan = planned(&set, &["0 new failed"]);
    assert!(plan.stages.is_empty() && plan.outdated.is_empty());
    assert_eq!(plan.status.replicas, 1);
}

/// Upstream's `TestStatefulSetStatusUpdate`, `TestStatefulSetAvailability` and `TestCompleteRollingUpdate`.
#[test]
fn statuses() {
    let check = |spec: Value, pods: &[&str], expect: Value| {
        let mut whole = json!({"observedGeneration": 7, "updateRevision": "new"});
        whole.as_object_mut().unwrap().extend(expect.as_object().unwrap().clone());
        let status = planned(&set(spec), pods).status;
        assert_eq!(tree::to_value(status).unwrap(), whole, "{pods:?}");
    };
    check(json!({}), &[], json!({"replicas": 0, "availableReplicas": 0, "currentRevision": "old"}));
    check(
        json!({"minReadySeconds": 10}),
        &["0 old ready", "1 old leaving", "2 new 995"],
        json!({"replicas": 3, "readyReplicas": 3, "availableReplicas": 2, "currentReplicas": 1,
            "updatedReplicas": 1, "currentRevision": "old"}),
    );
    let done = ["0 new ready", "1 new ready", "2 new ready"];
    check(
        json!({}),
        &done,
        json!({"replicas": 3, "readyReplicas": 3, "availableReplicas": 3, "currentReplicas": 3,
            "updatedReplicas": 3, "currentRevision": "new"}),
    );
    check(
        json!({"updateStrategy": {"type": "OnDelete"}}),
        &done,
        json!({"replicas": 3, "readyReplicas": 3, "availableReplicas": 3, "currentReplicas": 3,
            "updatedReplicas": 3, "currentRevision": "new"}),
    );
    let mut marked = set(json!({}));
    marked.status =
        tree::from_value(json!({"replicas": 0, "conditions": [{"type": "A", "status": "True"}]})).unwrap();
    assert_eq!(planned(&marked, &done).status.conditions, marked.status.unwrap().conditions);
}

/// Upstream's `TestStatefulSetControlRollingUpdateWithMaxUnavailable` and
/// `TestGetStatefulSetMaxUnavailable`.
#[test]
fn several_at_a_time() {
    let check = |most: Value, partition: i32, pods: &[&str], expect: &[&str]| {
        let rolling = json!({"partition": partition, "maxUnavailable": most});
        let spec = json!({"replicas": 5, "podManagementPolicy": "Parallel",
            "updateStrategy": {"type": "RollingUpdate", "rollingUpdate": rolling}});
        let plan = planned_with(&set(spec), pods, true);
        let got: Vec<&str> = plan.outdated.iter().map(|pod| name(&**pod)).collect();
        assert_eq!(got, expect, "{most} {pods:?}");
    };
    let old = ["0 old ready", "1 old ready", "2 old ready", "3 old ready", "4 old ready"];
    check(Value::Null, 0, &old, &["w-4"]);
    check(json!(2), 0, &old, &["w-4", "w-3"]);
    check(json!("50%"), 0, &old, &["w-4", "w-3"]);
    check(json!("10%"), 0, &old, &["w-4"]);
    check(json!(9), 3, &old, &["w-4", "w-3"]);
    let halfway = ["0 old ready", "1 old ready", "2 old ready", "3 new ready", "4 new pending"];
    check(json!(2), 0, &halfway, &["w-2"]);
    check(json!(1), 0, &halfway, &[]);
    // A missing or terminating pod is unavailable too.
    check(json!(2), 0, &["0 old ready", "1 old ready", "2 old ready", "3 old leaving"], &[]);
    check(json!(3), 0, &["0 old ready", "1 old ready", "2 old ready", "3 old leaving"], &["w-2"]);
    // Broken pods of the old revision go first, and whatever the limit is.
    let broken = ["0 old running", "1 old pending", "2 old ready", "3 old ready", "4 old ready"];
    check(json!(1), 0, &broken, &["w-1", "w-0"]);
    check(json!(3), 0, &broken, &["w-1", "w-0", "w-4"]);
    check(json!(1), 1, &broken, &["w-1"]);
    check(json!(1), 0, &["0 old failed", "1 old ready", "2 old ready", "3 old ready", "4 old ready"], &[]);
}
