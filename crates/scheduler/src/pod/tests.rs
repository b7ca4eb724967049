use tree::{Value, json};

use super::*;

fn pod(object: Value) -> PodInfo {
    tree::from_value(object).unwrap()
}

#[test]
fn uids() {
    let uuid = "0f1e2d3c-4b5a-6978-8796-a5b4c3d2e1f0";
    assert_eq!(Uid::of(uuid), Uid(0x0f1e2d3c4b5a69788796a5b4c3d2e1f0));
    assert_eq!(Uid::of(&uuid.replace('-', "")), Uid::of(uuid), "mirror pods have no dashes");
    let others = ["", "a", "b", "0f1e2d3c", &format!("{uuid}0")];
    let different: std::collections::BTreeSet<Uid> = others.iter().map(|text| Uid::of(text)).collect();
    assert_eq!(different.len(), others.len());
}

/// The pods of a workload differ in their names and in the name of their token volume.
#[test]
fn pods_of_one_make_share() {
    let made = |name: &str, labels: Value, more: Value| {
        let mut object = json!({
            "metadata": {"name": name, "namespace": "n", "uid": name, "labels": labels, "annotations": {"a": name}},
            "spec": {
                "containers": [{"name": "c", "image": "i", "env": [{"name": "A", "value": name}],
                    "volumeMounts": [{"name": format!("token-{name}"), "mountPath": "/t"}]}],
                "volumes": [{"name": format!("token-{name}"), "projected": {"sources": []}}],
            },
        });
        object["spec"].as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        pod(object)
    };
    let interner = Interner::default();
    let check = |one: PodInfo, other: PodInfo, template: bool, group: bool| {
        let [one, other] = [one, other].map(|mut pod| {
            interner.share(&mut pod);
            pod
        });
        assert_eq!(Arc::ptr_eq(&one.template, &other.template), template, "{one:?} {other:?}");
        assert_eq!(Arc::ptr_eq(&one.group, &other.group), group, "{one:?} {other:?}");
    };
    let app = || json!({"app": "x"});
    check(made("a", app(), json!({})), made("b", app(), json!({"nodeName": "n"})), true, true);
    check(made("a", app(), json!({})), made("b", json!({"app": "y"}), json!({})), true, false);
    check(made("a", app(), json!({})), made("b", app(), json!({"nodeSelector": {"a": "b"}})), false, true);
    let claim =
        |name: &str| json!({"volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": name}}]});
    check(made("a", app(), claim("x")), made("b", app(), claim("x")), true, true);
    check(made("a", app(), claim("x")), made("b", app(), claim("y")), false, true);
}

#[test]
fn requirements() {
    let info = pod(json!({"metadata": {"name": "p", "namespace": "n"}, "spec": {
        "priority": 7, "schedulerName": "s", "schedulingGates": [{"name": "g"}],
        "containers": [{"name": "c", "image": "i", "resources": {"requests": {"cpu": "1", "x.io/y": "2"}},
            "ports": [{"containerPort": 1}, {"containerPort": 2, "hostPort": 80}]}],
        "initContainers": [{"name": "d", "image": "j"}],
        "volumes": [{"name": "a", "emptyDir": {}}, {"name": "b", "ephemeral": {}}, {"name": "c", "image": {"reference": "k"}},
            {"name": "d", "persistentVolumeClaim": {"claimName": "e", "readOnly": true}}],
    }}));
    let template = &info.template;
    assert_eq!((template.priority, &*template.scheduler_name), (7, "s"));
    assert_eq!(template.images.iter().map(|image| &**image).collect::<Vec<_>>(), ["j", "i", "k"]);
    assert_eq!((template.gates.len(), template.host_ports.len()), (1, 1));
    let volumes =
        [Volume::Ephemeral { volume: "b".into() }, Volume::Claim { name: "e".into(), read_only: true }];
    assert_eq!(template.volumes, volumes);
    let ranked = |cpu: i64, memory: i64| (cpu, memory * 1024 * 1024);
    assert_eq!((info.requests().milli_cpu, info.requests().memory), (1000, 0));
    assert_eq!((info.ranked().milli_cpu, info.ranked().memory), ranked(1000, 200));
    assert_eq!(info.requests().get("x.io/y"), 2);
}

/// With pod-level requests, a default applies on the node only to resources that nothing requests.
#[test]
fn requests_of_the_whole_pod() {
    let info = pod(json!({"spec": {"resources": {"requests": {"cpu": "1"}}, "containers": [
        {"name": "a", "resources": {"requests": {"memory": "100Mi"}}}, {"name": "b"}]}}));
    let amounts = |all: &Resources| (all.milli_cpu, all.memory / 1024 / 1024);
    assert_eq!(amounts(&info.template.requests), (1000, 100));
    assert_eq!(amounts(&info.template.ranked), (1000, 100));
    assert_eq!(amounts(&info.template.ranked_new), (200, 300));
}

#[test]
fn resizes() {
    let resized = |requested: &str, has: &str| {
        pod(json!({
            "spec": {"nodeName": "n", "containers": [{"name": "c", "resources": {"requests": {"cpu": requested}}}]},
            "status": {"containerStatuses": [{"name": "c", "resources": {"requests": {"cpu": has}}}]},
        }))
    };
    for (requested, has, expect) in [("1", "1", 1000), ("1", "2", 2000), ("3", "2", 3000)] {
        let info = resized(requested, has);
        assert_eq!((info.requests().milli_cpu, info.resizing.is_some()), (expect, requested != has));
    }
}

#[test]
fn resizes_of_the_whole_pod() {
    for (requested, has, expect) in [("1", "1", 1000), ("1", "2", 2000), ("3", "2", 3000)] {
        let info = pod(json!({
            "spec": {"nodeName": "n", "containers": [{"name": "c"}], "resources": {"requests": {"cpu": requested}}},
            "status": {"resources": {"requests": {"cpu": has}}, "allocatedResources": {"cpu": requested}},
        }));
        assert_eq!((info.requests().milli_cpu, info.resizing.is_some()), (expect, requested != has));
    }
}

#[test]
fn status() {
    let info = pod(json!({"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}, "spec": {}, "status": {
        "startTime": "1970-01-01T00:01:00Z", "nominatedNodeName": "m", "conditions": [
            {"type": "PodScheduled", "status": "False", "reason": "Unschedulable", "message": "no"},
            {"type": "DisruptionTarget", "status": "True", "reason": "PreemptionByScheduler"}]}}));
    assert!(info.is_terminating() && info.preempted && info.occupied_node());
    assert_eq!((info.started, &*info.nominated_node_name), (Some(60), "m"));
    let condition = UnscheduledCondition { reason: "Unschedulable".into(), message: "no".into() };
    assert_eq!(info.unscheduled.as_deref(), Some(&condition));
}
