//! Disruption budgets, autoscalers, mirrored endpoints, and eviction rates per zone.

use std::time::Duration;

use api::feature_gates::Gates;
use tree::{Value, json};

use super::{World, deployment};

impl World {
    /// The reasons of all events about a kind, each once.
    fn reasons(&self, kind: &str) -> Vec<String> {
        let events = self.fake.list("events");
        let about = events.iter().filter(|event| event["involvedObject"]["kind"] == kind);
        let mut reasons: Vec<_> = about.map(|event| event["reason"].as_str().unwrap().to_owned()).collect();
        reasons.sort();
        reasons.dedup();
        reasons
    }

    /// Advances time while the first node keeps sending heartbeats.
    async fn pass(&self, seconds: u64) {
        for second in 0..seconds {
            tokio::time::sleep(Duration::from_secs(1)).await;
            if second % 10 == 0 {
                self.fake.edit("nodes", "", "node", |node| {
                    let beats = node["metadata"]["resourceVersion"].as_str().unwrap().parse::<i64>().unwrap();
                    let at = jiff::Timestamp::from_second(1_700_000_000 + beats).unwrap();
                    node["status"]["conditions"][0]["lastHeartbeatTime"] = json!(at.to_string());
                });
            }
        }
    }

    fn condition_of(&self, plural: &str, name: &str, kind: &str) -> String {
        let object = self.fake.get(plural, "n", name).unwrap();
        let conditions = object["status"]["conditions"].as_array().unwrap();
        let found = conditions.iter().find(|condition| condition["type"] == kind).unwrap();
        let text = |field: &str| found[field].as_str().unwrap_or_default().to_owned();
        format!("{} {}", text("status"), text("reason"))
    }
}

#[tokio::test(start_paused = true)]
async fn every_budget_follows_a_pod_that_comes_or_leaves() {
    let world = World::start().await;
    for name in ["a", "b"] {
        let spec = json!({"minAvailable": 0, "selector": {"matchLabels": {"app": "p"}}});
        world
            .fake
            .put("poddisruptionbudgets", json!({"metadata": {"name": name, "namespace": "n"}, "spec": spec}));
    }
    world.settle().await;
    let allowed = |name: &str| {
        let budget = world.fake.get("poddisruptionbudgets", "n", name).unwrap();
        budget["status"]["disruptionsAllowed"].as_i64().unwrap_or_default()
    };
    let metadata = json!({"name": "p", "namespace": "n", "labels": {"app": "p"}});
    let status = json!({"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]});
    let spec = json!({"nodeName": "node", "containers": []});
    world.fake.put("pods", json!({"metadata": metadata, "spec": spec, "status": status}));
    world.settle().await;
    assert_eq!([allowed("a"), allowed("b")], [1, 1]);
    world.fake.edit("pods", "n", "p", |pod| pod["metadata"]["labels"]["app"] = json!("other"));
    world.settle().await;
    assert_eq!([allowed("a"), allowed("b")], [0, 0]);
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_pod_with_other_labels_changes_its_service() {
    let world = World::start().await;
    for name in ["a", "b"] {
        let spec = json!({"selector": {"app": name}, "clusterIP": "None", "ipFamilies": ["IPv4"]});
        world.fake.put("services", json!({"metadata": {"name": name, "namespace": "n"}, "spec": spec}));
    }
    let has_it = |name| !world.fake.get("endpoints", "n", name).unwrap()["subsets"][0].is_null();
    let metadata = json!({"name": "p", "namespace": "n", "labels": {"app": "a"}});
    let status = json!({"phase": "Running", "podIP": "10.1.0.1", "podIPs": [{"ip": "10.1.0.1"}]});
    world.fake.put("pods", json!({"metadata": metadata, "spec": {"nodeName": "node"}, "status": status}));
    world.settle().await;
    assert_eq!([has_it("a"), has_it("b")], [true, false]);
    world.fake.edit("pods", "n", "p", |pod| pod["metadata"]["labels"]["app"] = json!("b"));
    world.settle().await;
    assert_eq!([has_it("a"), has_it("b")], [false, true]);
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn budgets_know_what_they_allow() {
    let world = World::start().await;
    let budget = |name: &str, label: &str, spec: Value| {
        let mut spec = spec;
        spec["selector"] = json!({"matchLabels": {"app": label}});
        world
            .fake
            .put("poddisruptionbudgets", json!({"metadata": {"name": name, "namespace": "n"}, "spec": spec}));
    };
    let numbers = |name: &str| {
        let budget = world.fake.get("poddisruptionbudgets", "n", name).unwrap();
        let status = &budget["status"];
        ["expectedPods", "desiredHealthy", "currentHealthy", "disruptionsAllowed"]
            .map(|field| status[field].as_i64().unwrap_or_default())
    };
    budget("share", "d", json!({"maxUnavailable": "34%"}));
    world.settle().await;
    assert_eq!(numbers("share"), [0, 0, 0, 0]);
    world.fake.put("deployments", deployment(3, "one"));
    world.settle().await;
    assert_eq!(numbers("share"), [3, 1, 3, 2]);
    assert_eq!(
        world.condition_of("poddisruptionbudgets", "share", "DisruptionAllowed"),
        "True SufficientPods"
    );

    // An eviction that is not followed by a deletion: the pod counts again, and its condition is reset.
    let pod = world.fake.list("pods")[0]["metadata"]["name"].as_str().unwrap().to_owned();
    let now = "2023-11-14T22:13:20Z";
    world.fake.edit("poddisruptionbudgets", "n", "share", |budget| {
        budget["status"]["disruptedPods"] = json!({ (pod.as_str()): now });
    });
    world.fake.edit("pods", "n", &pod, |pod| {
        let target = json!({"type": "DisruptionTarget", "status": "True", "reason": "EvictionByEvictionAPI",
            "lastTransitionTime": now});
        pod["status"]["conditions"].as_array_mut().unwrap().push(target);
    });
    world.settle().await;
    assert_eq!(numbers("share"), [3, 1, 2, 1]);
    assert_eq!(world.condition_of("pods", &pod, "DisruptionTarget"), "True EvictionByEvictionAPI");
    world.pass(130).await;
    assert_eq!(numbers("share"), [3, 1, 3, 2]);
    assert_eq!(world.condition_of("pods", &pod, "DisruptionTarget"), "False ");
    assert!(world.reasons("Pod").contains(&"NotDeleted".to_owned()));

    // Owners of any kind are read through their scale subresource. A missing subresource is reported.
    let owned = |name: &str, app: &str, kind: &str, version: &str, uid: &Value| {
        let owner = json!({"apiVersion": version, "kind": kind, "name": app, "uid": uid, "controller": true});
        let meta =
            json!({"name": name, "namespace": "n", "labels": {"app": app}, "ownerReferences": [owner]});
        world.fake.put("pods", json!({"metadata": meta, "spec": {"containers": []}}));
    };
    let mut large = deployment(0, "one");
    large["metadata"]["name"] = json!("direct");
    large["spec"]["selector"]["matchLabels"]["app"] = json!("direct");
    large["spec"]["template"]["metadata"]["labels"]["app"] = json!("direct");
    world.fake.put("deployments", large);
    let uid = world.fake.get("deployments", "n", "direct").unwrap()["metadata"]["uid"].clone();
    owned("x", "direct", "Deployment", "apps/v1", &uid);
    budget("direct", "direct", json!({"minAvailable": "50%"}));
    let account = world.fake.get("serviceaccounts", "n", "default").unwrap()["metadata"]["uid"].clone();
    owned("y", "default", "ServiceAccount", "v1", &account);
    budget("none", "default", json!({"maxUnavailable": 1}));
    world.settle().await;
    world.fake.edit("deployments", "n", "direct", |direct| direct["spec"]["replicas"] = json!(1));
    world
        .fake
        .edit("poddisruptionbudgets", "n", "direct", |budget| budget["spec"]["minAvailable"] = json!("10%"));
    world.settle().await;
    assert_eq!(numbers("direct")[..2], [1, 1]);
    assert_eq!(world.condition_of("poddisruptionbudgets", "none", "DisruptionAllowed"), "False SyncFailed");
    let none = world.fake.get("poddisruptionbudgets", "n", "none").unwrap();
    let message = "serviceaccounts does not implement the scale subresource";
    assert_eq!(none["status"]["conditions"][0]["message"], message);
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn an_autoscaler_follows_the_load() {
    let world = World::start().await;
    let mut web = deployment(2, "one");
    web["spec"]["template"]["spec"]["containers"][0]["resources"] = json!({"requests": {"cpu": "100m"}});
    world.fake.put("deployments", web);
    world.settle().await;
    let target = json!({"type": "Utilization", "averageUtilization": 50});
    world.fake.put(
        "horizontalpodautoscalers",
        json!({"metadata": {"name": "h", "namespace": "n"}, "spec": {
            "minReplicas": 1, "maxReplicas": 5, "scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": "d"},
            "metrics": [{"type": "Resource", "resource": {"name": "cpu", "target": target}}]}}),
    );
    let load = |cpu: &str| {
        let containers = json!([{"name": "c", "usage": {"cpu": cpu, "memory": "1Mi"}}]);
        let pods = world.fake.list("pods").into_iter().map(|pod| {
            json!({"metadata": {"name": pod["metadata"]["name"]}, "window": "10s",
                "timestamp": "2024-01-01T00:00:00Z", "containers": containers})
        });
        let items: Vec<_> = pods.collect();
        world.fake.set_response("/apis/metrics.k8s.io/v1beta1/namespaces/n/pods", json!({ "items": items }));
    };
    let replicas = || world.deployment()["spec"]["replicas"].as_i64().unwrap();
    let condition = |kind: &str| world.condition_of("horizontalpodautoscalers", "h", kind);
    world.pass(20).await;
    assert_eq!(condition("ScalingActive"), "False FailedGetResourceMetric");
    assert_eq!((replicas(), condition("AbleToScale").as_str()), (2, "True SucceededGetScale"));

    load("100m");
    world.pass(15).await;
    assert_eq!((replicas(), condition("AbleToScale").as_str()), (4, "True SucceededRescale"));
    assert_eq!(condition("ScalingActive"), "True ValidMetricFound");
    world.settle().await;
    load("100m");
    world.pass(15).await;
    assert_eq!((replicas(), condition("ScalingLimited").as_str()), (5, "True TooManyReplicas"));
    world.settle().await;
    let status = world.fake.get("horizontalpodautoscalers", "n", "h").unwrap()["status"].clone();
    assert_eq!(
        status["currentMetrics"][0]["resource"]["current"],
        json!({"averageUtilization": 100, "averageValue": "100m"})
    );

    // It scales down only after the stabilization window.
    load("10m");
    world.pass(30).await;
    assert_eq!((replicas(), condition("AbleToScale").as_str()), (5, "True ScaleDownStabilized"));
    world.pass(300).await;
    assert_eq!(replicas(), 1);
    world.fake.edit("deployments", "n", "d", |d| d["spec"]["replicas"] = json!(0));
    world.pass(15).await;
    assert_eq!((replicas(), condition("ScalingActive").as_str()), (0, "False ScalingDisabled"));
    assert_eq!(
        world.reasons("HorizontalPodAutoscaler"),
        ["FailedComputeMetricsReplicas", "FailedGetResourceMetric", "SuccessfulRescale"]
    );
    // An idle autoscaler writes nothing.
    let before = world.fake.log().len();
    world.pass(60).await;
    assert_eq!(world.fake.log().len(), before, "{:#?}", &world.fake.log()[before..]);
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn autoscalers_read_metrics_of_others() {
    let world = World::start().await;
    world.fake.put("deployments", deployment(2, "one"));
    world.settle().await;
    let metrics = json!([
        {"type": "External", "external": {"metric": {"name": "queue", "selector": {"matchLabels": {"q": "a"}}},
            "target": {"type": "AverageValue", "averageValue": "30"}}},
        {"type": "Object", "object": {"metric": {"name": "hits"}, "target": {"type": "Value", "value": "10"},
            "describedObject": {"apiVersion": "v1", "kind": "Service", "name": "s"}}},
        {"type": "Pods", "pods": {"metric": {"name": "qps"}, "target": {"type": "AverageValue", "averageValue": "1"}}},
    ]);
    let target = json!({"apiVersion": "apps/v1", "kind": "Deployment", "name": "d"});
    world.fake.put(
        "horizontalpodautoscalers",
        json!({"metadata": {"name": "h", "namespace": "n"},
            "spec": {"minReplicas": 1, "maxReplicas": 9, "scaleTargetRef": target, "metrics": metrics}}),
    );
    let value = |about: &str, value: &str| json!({"describedObject": {"name": about}, "timestamp": "2024-01-01T00:00:00Z", "value": value});
    let queue = "/apis/external.metrics.k8s.io/v1beta1/namespaces/n/queue";
    world.fake.set_response(queue, json!({"items": [value("", "60"), value("", "30")]}));
    // While some metrics are missing, the others may still scale up.
    world.pass(5).await;
    let status = || world.fake.get("horizontalpodautoscalers", "n", "h").unwrap()["status"].clone();
    assert_eq!(world.deployment()["spec"]["replicas"], 3);
    assert_eq!(status()["currentMetrics"][0]["external"]["current"], json!({"averageValue": "45"}));
    world.settle().await;
    let custom = "/apis/custom.metrics.k8s.io";
    world.fake.set_response(
        custom,
        json!({"versions": [{"version": "v1beta1"}], "preferredVersion": {"version": "v1beta1"}}),
    );
    let custom = format!("{custom}/v1beta1/namespaces/n");
    world.fake.set_response(&format!("{custom}/services/s/hits"), json!({"items": [value("s", "15")]}));
    let names = world.fake.list("pods");
    let names = names.iter().map(|pod| pod["metadata"]["name"].as_str().unwrap());
    let items: Vec<_> = names.map(|name| value(name, "1500m")).collect();
    world.fake.set_response(&format!("{custom}/pods/%2A/qps"), json!({ "items": items }));
    world.pass(15).await;
    assert_eq!(world.deployment()["spec"]["replicas"], 5);
    let current = |kind: &str, at: usize| status()["currentMetrics"][at][kind]["current"].clone();
    assert_eq!(current("object", 1), json!({"value": "15"}));
    assert_eq!(current("pods", 2), json!({"averageValue": "1500m"}));
    let message =
        status()["conditions"].as_array().unwrap().iter().find(|c| c["type"] == "ScalingActive").cloned();
    assert_eq!(
        message.unwrap()["message"],
        "the HPA was able to successfully calculate a replica count from Service metric hits"
    );
    assert_eq!(world.fake.peak_requests(), 1, "metrics are read one after the other");
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn endpoints_without_a_selector_are_mirrored() {
    let world = World::start().await;
    world.fake.put(
        "services",
        json!({"metadata": {"name": "s", "namespace": "n"}, "spec": {"clusterIP": "10.0.0.1", "ports": [{"port": 80}]}}),
    );
    world.fake.put(
        "endpoints",
        json!({"metadata": {"name": "s", "namespace": "n"},
            "subsets": [{"addresses": [{"ip": "1.2.3.4"}], "ports": [{"port": 80, "protocol": "TCP"}]}]}),
    );
    world.settle().await;
    let slices = world.fake.list("endpointslices");
    assert_eq!((slices.len(), &slices[0]["endpoints"][0]["addresses"]), (1, &json!(["1.2.3.4"])));
    let by = "endpointslicemirroring-controller.k8s.io";
    assert_eq!(slices[0]["metadata"]["labels"]["endpointslice.kubernetes.io/managed-by"], by);
    let name = slices[0]["metadata"]["name"].clone();
    world.fake.edit("endpoints", "n", "s", |s| s["subsets"][0]["addresses"][0]["ip"] = json!("1.2.3.5"));
    world.settle().await;
    let slices = world.fake.list("endpointslices");
    assert_eq!(slices[0]["endpoints"][0]["addresses"], json!(["1.2.3.5"]));
    assert_eq!((slices.len(), &slices[0]["metadata"]["name"]), (1, &name));
    world.fake.edit("services", "n", "s", |s| s["spec"]["selector"] = json!({"a": "b"}));
    world.settle().await;
    let slices = world.fake.list("endpointslices");
    let managers: Vec<_> =
        slices.iter().map(|s| &s["metadata"]["labels"]["endpointslice.kubernetes.io/managed-by"]).collect();
    assert_eq!(managers, ["endpointslice-controller.k8s.io"]);
    world.stop().await;
}

/// `TestMonitorNodeHealthEvictPodsWithDisruption`: nodes by zone, and how many of each stop sending
/// heartbeats.
#[tokio::test(start_paused = true)]
async fn zones_lose_their_pods_at_their_own_pace() {
    let check = async |zones: &[(&str, usize, usize)], after: u64, expect: &[(&str, usize)]| {
        let world = World::start().await;
        let mut beating = vec!["node".to_owned()];
        for (zone, all, silent) in zones {
            for number in 0..*all {
                let name = format!("{zone}{number}");
                let ready =
                    json!({"type": "Ready", "status": "True", "lastHeartbeatTime": "2023-11-14T22:13:20Z"});
                let labels = json!({"topology.kubernetes.io/zone": zone});
                world.fake.put(
                    "nodes",
                    json!({"metadata": {"name": name, "labels": labels}, "spec": {}, "status": {"conditions": [ready]}}),
                );
                if number >= *silent {
                    beating.push(name);
                }
            }
        }
        for beat in 0..after / 10 {
            tokio::time::sleep(Duration::from_secs(10)).await;
            for name in &beating {
                world.fake.edit("nodes", "", name, |node| {
                    let at = format!("2024-01-01T00:{:02}:{:02}Z", beat / 6, beat % 6);
                    node["status"]["conditions"][0]["lastHeartbeatTime"] = json!(at);
                });
            }
        }
        for (zone, tainted) in expect {
            let nodes = world.fake.list("nodes").into_iter().filter(|node| {
                let taints = node["spec"]["taints"].as_array().cloned().unwrap_or_default();
                node["metadata"]["labels"]["topology.kubernetes.io/zone"] == *zone
                    && taints.iter().any(|taint| taint["effect"] == "NoExecute")
            });
            assert_eq!(nodes.count(), *tainted, "{zone} of {zones:?}");
        }
        world.stop().await;
    };
    // One at once, then one every ten seconds.
    check(&[("a", 8, 3)], 50, &[("a", 1)]).await;
    check(&[("a", 8, 3)], 80, &[("a", 3)]).await;
    // Most of a small zone is down: no evictions. A whole zone is down: the normal rate, while another zone
    // is healthy.
    check(&[("a", 5, 3), ("b", 2, 2)], 100, &[("a", 0), ("b", 2)]).await;
}

#[tokio::test(start_paused = true)]
async fn nodes_say_how_long_secrets_keep() {
    let world = World::start().await;
    let node = world.fake.get("nodes", "", "node").unwrap();
    assert_eq!(node["metadata"]["annotations"]["node.alpha.kubernetes.io/ttl"], "0");
    world.stop().await;
}

fn is_sent_off(world: &World, node: &str) -> bool {
    let node = world.fake.get("nodes", "", node).unwrap();
    node["spec"]["taints"]
        .as_array()
        .is_some_and(|all| all.iter().any(|taint| taint["effect"] == "NoExecute"))
}

fn put_node(world: &World, name: &str, labels: Value) {
    let ready = json!({"type": "Ready", "status": "True", "lastHeartbeatTime": "2023-11-14T22:13:20Z"});
    world.fake.put(
        "nodes",
        json!({"metadata": {"name": name, "labels": labels}, "spec": {}, "status": {"conditions": [ready]}}),
    );
}

#[tokio::test(start_paused = true)]
async fn a_node_that_does_not_count_for_its_zone_is_tainted_too() {
    let world = World::over(World::cluster(), &["node-lifecycle-controller"]).await;
    let labels = json!({"topology.kubernetes.io/zone": "far", "node.kubernetes.io/exclude-disruption": ""});
    put_node(&world, "edge", labels);
    world.pass(70).await;
    assert!(is_sent_off(&world, "edge"));
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn after_all_nodes_were_lost_none_is_tainted_with_the_return_of_the_first() {
    let world = World::over(World::cluster(), &["node-lifecycle-controller"]).await;
    put_node(&world, "late", json!({"a": "b"}));
    // They stop sending heartbeats together.
    world.pass(1).await;
    tokio::time::sleep(Duration::from_secs(100)).await;
    assert!(!is_sent_off(&world, "late"));
    world.fake.edit("nodes", "", "node", |node| {
        node["status"]["conditions"][0] =
            json!({"type": "Ready", "status": "True", "lastHeartbeatTime": "2024-01-01T00:00:00Z"});
    });
    world.pass(8).await;
    assert!(!is_sent_off(&world, "late"));
    world.pass(20).await;
    assert!(is_sent_off(&world, "late"));
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_service_with_a_long_name_waits_for_its_slices_too() {
    let world = World::over(World::cluster(), &["endpointslice-controller"]).await;
    world.fake.mute("endpointslices");
    let name = "s".repeat(63);
    let spec = json!({"selector": {"a": "b"}, "clusterIP": "10.0.0.1", "ipFamilies": ["IPv4"]});
    world.fake.put("services", json!({"metadata": {"name": name.as_str(), "namespace": "n"}, "spec": spec}));
    world.settle().await;
    world.fake.edit("services", "n", &name, |service| service["metadata"]["labels"] = json!({"c": "d"}));
    world.settle().await;
    assert_eq!(world.count("endpointslices"), 1);
    world.stop().await;
}

fn autoscaler(name: &str, target: &str) -> Value {
    let cpu = json!({"name": "cpu", "target": {"type": "Utilization", "averageUtilization": 50}});
    json!({"metadata": {"name": name, "namespace": "n"}, "spec": {"minReplicas": 1, "maxReplicas": 5,
        "scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": target},
        "metrics": [{"type": "Resource", "resource": cpu}]}})
}

#[tokio::test(start_paused = true)]
async fn a_missing_target_brings_no_discovery_about_at_each_sync() {
    const PLURAL: &str = "horizontalpodautoscalers";
    let world = World::over(World::cluster(), &["horizontal-pod-autoscaler-controller"]).await;
    world.fake.put(PLURAL, autoscaler("h", "missing"));
    world.pass(20).await;
    assert_eq!(world.condition_of(PLURAL, "h", "AbleToScale"), "False FailedGetScale");
    let status = || world.fake.get(PLURAL, "n", "h").unwrap()["status"].clone();
    let before = status();
    // Another discovery would fail, and show in the condition.
    world.fake.spoil("/apis");
    world.pass(15).await;
    assert_eq!(status(), before);
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn an_autoscaler_that_is_made_again_lets_go_of_the_old_pods() {
    const PLURAL: &str = "horizontalpodautoscalers";
    let world = World::start().await;
    world.fake.put("deployments", deployment(2, "one"));
    world.settle().await;
    for name in ["a", "b"] {
        world.fake.put(PLURAL, autoscaler(name, "d"));
    }
    world.pass(40).await;
    assert_eq!(world.condition_of(PLURAL, "b", "ScalingActive"), "False AmbiguousSelector");
    // No sync sees the gap between deletion and recreation.
    world.fake.edit(PLURAL, "n", "a", |again| {
        again["metadata"]["uid"] = json!("another");
        again["spec"]["scaleTargetRef"]["name"] = json!("missing");
    });
    world.pass(40).await;
    assert_ne!(world.condition_of(PLURAL, "b", "ScalingActive"), "False AmbiguousSelector");
    world.stop().await;
}

const AUTOSCALERS: &str = "horizontalpodautoscalers";

/// A Deployment of two pods, and an autoscaler that wants one for every ten messages in a queue.
async fn with_a_queue(length: &str, gates: Gates) -> World {
    let world = World::with(|config| config.gates = gates).await;
    world.fake.put("deployments", deployment(2, "one"));
    world.settle().await;
    set_queue(&world, length);
    let external =
        json!({"metric": {"name": "queue"}, "target": {"type": "AverageValue", "averageValue": "10"}});
    let spec = json!({"minReplicas": 0, "maxReplicas": 4, "metrics": [{"type": "External", "external": external}],
        "scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": "d"}});
    world.fake.put(AUTOSCALERS, json!({"metadata": {"name": "h", "namespace": "n"}, "spec": spec}));
    world.pass(1).await;
    world
}

fn set_queue(world: &World, length: &str) {
    let path = "/apis/external.metrics.k8s.io/v1beta1/namespaces/n/queue";
    world.fake.set_response(path, json!({"items": [{"value": length}]}));
}

#[tokio::test(start_paused = true)]
async fn an_autoscaler_scales_to_zero_and_back_although_its_status_is_lost() {
    let world = with_a_queue("0", Gates::default()).await;
    let status = "/apis/autoscaling/v2/namespaces/n/horizontalpodautoscalers/h/status";
    world.fake.reject(status, Some(503));
    world.pass(330).await;
    assert_eq!(world.count("pods"), 0);
    world.fake.reject(status, None);
    world.pass(15).await;
    assert_eq!(world.condition_of(AUTOSCALERS, "h", "ScaledToZero"), "True ScaledToZero");
    set_queue(&world, "20");
    world.pass(16).await;
    assert_eq!(world.count("pods"), 2);
    assert_eq!(world.condition_of(AUTOSCALERS, "h", "ScaledToZero"), "False NotScaledToZero");

    // A user who scales to zero turns the autoscaler off.
    world.fake.edit("deployments", "n", "d", |d| d["spec"]["replicas"] = json!(0));
    world.pass(30).await;
    assert_eq!(world.condition_of(AUTOSCALERS, "h", "ScalingActive"), "False ScalingDisabled");
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_new_or_changed_autoscaler_does_not_wait_for_its_period() {
    for (is_on, replicas, observed) in [(true, 3, json!(2)), (false, 4, Value::Null)] {
        let world = with_a_queue("40", crate::gate("HPAGeneration", is_on)).await;
        assert_eq!(world.deployment()["spec"]["replicas"], 4);
        world.fake.edit(AUTOSCALERS, "n", "h", |hpa| hpa["spec"]["maxReplicas"] = json!(3));
        world.pass(1).await;
        assert_eq!(world.deployment()["spec"]["replicas"], replicas);
        world.pass(15).await;
        assert_eq!(world.fake.get(AUTOSCALERS, "n", "h").unwrap()["status"]["observedGeneration"], observed);
        world.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn an_autoscaler_waits_until_it_sees_its_own_status() {
    let world = with_a_queue("20", Gates::default()).await;
    world.fake.mute(AUTOSCALERS);
    set_queue(&world, "30");
    world.pass(15).await;
    set_queue(&world, "40");
    world.pass(60).await;
    assert_eq!(world.deployment()["spec"]["replicas"], 3);
    world.fake.unmute();
    world.fake.edit(AUTOSCALERS, "n", "h", |_| ());
    world.pass(15).await;
    assert_eq!(world.deployment()["spec"]["replicas"], 4);
    world.stop().await;
}
