//! Counts what the controllers read and request, at one size and at ten times that size.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::sleep;
use tree::{Value, json};

use crate::World;
use crate::fake::FakeServer;

/// Nothing renews the nodes' leases.
const CONTROLLERS: &[&str] = &["*", "-node-lifecycle-controller", "selinux-warning-controller"];
const SINCE: &str = "2023-11-14T22:13:20Z";

/// The objects read from caches and from lists, and the requests.
fn cost(fake: &FakeServer) -> u64 {
    client::objects_read() + fake.load()
}

fn meta(name: &str) -> Value {
    json!({"name": name, "namespace": "n"})
}

/// One label is the same for all applications.
fn labels(app: &str) -> Value {
    json!({"app": app, "release": "longer-than-the-name-of-any-application"})
}

fn node(name: &str) -> Value {
    json!({"metadata": {"name": name, "labels": {"topology.kubernetes.io/zone": "z"},
            "annotations": {"volumes.kubernetes.io/controller-managed-attach-detach": "true"}},
        "spec": {}, "status": {"allocatable": {"cpu": "4"}, "conditions": [{"type": "Ready", "status": "True"}]}})
}

fn service(app: &str) -> Value {
    json!({"metadata": meta(app), "spec": {"clusterIP": "10.0.0.1", "selector": labels(app), "ports": [{"port": 80}]}})
}

fn budget(app: &str) -> Value {
    json!({"metadata": meta(app), "spec": {"minAvailable": 1, "selector": {"matchLabels": labels(app)}}})
}

/// A ReplicaSet, StatefulSet or DaemonSet.
fn workload(app: &str, replicas: usize) -> Value {
    json!({"metadata": meta(app), "spec": {"replicas": replicas, "podManagementPolicy": "Parallel",
        "selector": {"matchLabels": labels(app)},
        "template": {"metadata": {"labels": labels(app)}, "spec": {"nodeName": "node", "containers": []}}}})
}

fn claim(name: &str, class: &str) -> Value {
    json!({"metadata": meta(name), "status": {"phase": "Pending"}, "spec": {"accessModes": ["ReadWriteOnce"],
        "storageClassName": class, "resources": {"requests": {"storage": "1Gi"}}}})
}

fn volume(name: &str, class: &str, claim: Option<&str>) -> Value {
    json!({"metadata": {"name": name}, "status": {"phase": "Pending"}, "spec": {"capacity": {"storage": "1Gi"},
        "accessModes": ["ReadWriteOnce"], "persistentVolumeReclaimPolicy": "Retain", "storageClassName": class,
        "claimRef": claim.map(meta), "csi": {"driver": "d", "volumeHandle": name}}})
}

fn pod_with_claim(name: &str, node: &str, claim: &str) -> Value {
    let volume = json!({"name": "v", "persistentVolumeClaim": {"claimName": claim}});
    json!({"metadata": meta(name), "spec": {"nodeName": node, "containers": [], "volumes": [volume]}})
}

fn pod_names(fake: &FakeServer, prefix: &str) -> Vec<String> {
    let pods = fake.list("pods");
    let names = pods.iter().filter_map(|pod| pod["metadata"]["name"].as_str());
    names.filter(|name| name.starts_with(prefix)).map(Into::into).collect()
}

fn start_pod(fake: &FakeServer, name: &str) {
    fake.edit("pods", "n", name, |pod| {
        pod["status"] = json!({"phase": "Running", "podIP": "10.244.0.9",
            "conditions": [{"type": "Ready", "status": "True", "lastTransitionTime": SINCE}]});
    });
}

fn delete(fake: &FakeServer, plural: &str, namespace: &str, name: &str) {
    fake.delete(plural, namespace, name, json!({}));
}

/// One namespace with `size` objects of each kind.
async fn cluster(size: usize) -> World {
    let fake = World::cluster();
    let class = json!({"metadata": {"name": "local"}, "provisioner": "d", "volumeBindingMode": "WaitForFirstConsumer"});
    fake.put("storageclasses", class);
    fake.put("servicecidrs", json!({"metadata": {"name": "c"}, "spec": {"cidrs": ["10.0.0.0/16"]}}));
    for number in 0..size {
        let [app, set, disk, free] = ["app", "set", "disk", "free"].map(|kind| format!("{kind}{number}"));
        fake.put("nodes", node(&format!("node{number}")));
        fake.put("services", service(&app));
        fake.put("ipaddresses", json!({"metadata": {"name": format!("10.0.0.{number}")}}));
        fake.put("replicasets", workload(&app, 1));
        fake.put("poddisruptionbudgets", budget(&app));
        fake.put("statefulsets", workload(&set, 0));
        fake.put("persistentvolumes", volume(&disk, "remote", Some(&disk)));
        fake.put("persistentvolumeclaims", claim(&disk, "remote"));
        fake.put("pods", pod_with_claim(&disk, &format!("node{number}"), &disk));
        fake.put("persistentvolumes", volume(&free, "local", None));
        fake.put("persistentvolumeclaims", claim(&free, "local"));
    }
    let world = World::over(fake, CONTROLLERS).await;
    assert_eq!(world.count("volumeattachments"), size);
    pod_names(&world.fake, "app").iter().for_each(|name| start_pod(&world.fake, name));
    sleep(Duration::from_secs(60)).await;
    world
}

type Change = fn(&FakeServer);

const CHANGES: &[(&str, Change)] = &[
    ("nothing", |_| ()),
    ("a node joins", |fake| fake.put("nodes", node("new"))),
    ("a node changes its zone", |fake| {
        fake.edit("nodes", "", "node1", |node| {
            node["metadata"]["labels"]["topology.kubernetes.io/zone"] = json!("y")
        });
    }),
    ("a node is not ready", |fake| {
        fake.edit("nodes", "", "node2", |node| node["status"]["conditions"][0]["status"] = json!("False"));
    }),
    ("a node leaves", |fake| delete(fake, "nodes", "", "new")),
    ("a Service is created", |fake| fake.put("services", service("new"))),
    ("a ReplicaSet is created", |fake| fake.put("replicasets", workload("new", 1))),
    ("a pod starts", |fake| start_pod(fake, &pod_names(fake, "new")[0])),
    ("a pod is replaced", |fake| delete(fake, "pods", "n", &pod_names(fake, "app1-")[0])),
    ("a ReplicaSet is deleted", |fake| delete(fake, "replicasets", "n", "new")),
    ("a Service is deleted", |fake| {
        delete(fake, "services", "n", "app2");
        delete(fake, "ipaddresses", "", "10.0.0.2");
    }),
    ("a claim waits for its consumer", |fake| fake.put("persistentvolumeclaims", claim("new", "local"))),
    ("a local volume is added", |fake| fake.put("persistentvolumes", volume("new", "local", None))),
    ("a volume is reserved", |fake| fake.put("persistentvolumes", volume("own", "local", Some("new")))),
    ("a volume is attached", |fake| fake.put("pods", pod_with_claim("user", "node3", "new"))),
    ("a volume is detached", |fake| delete(fake, "pods", "n", "user")),
    ("a StatefulSet's claim is removed", |fake| {
        fake.edit("persistentvolumeclaims", "n", "free4", |claim| {
            claim["metadata"]["finalizers"] = json!([])
        });
        delete(fake, "persistentvolumeclaims", "n", "free4");
    }),
];

#[tokio::test(start_paused = true)]
async fn a_change_costs_the_same_in_ten_times_the_cluster() {
    let mut costs = [Vec::new(), Vec::new()];
    for (size, costs) in [10, 100].into_iter().zip(&mut costs) {
        let world = cluster(size).await;
        for (_, change) in CHANGES {
            let before = cost(&world.fake);
            change(&world.fake);
            sleep(Duration::from_secs(60)).await;
            costs.push(cost(&world.fake) - before);
        }
        world.stop().await;
    }
    let all = CHANGES.iter().zip(costs[0].iter().zip(&costs[1])).map(|((what, _), costs)| (what, costs));
    // The caches of observed writes are emptied at other moments.
    let growing: Vec<_> = all.filter(|(_, (small, large))| **large > **small + 20).collect();
    assert!(growing.is_empty(), "{growing:?}");
}

/// Objects that each concern `size` pods, a controller, and what happens to each pod.
type Owner = (&'static str, fn(&FakeServer, usize), fn(&FakeServer, &str));

const OWNERS: &[Owner] = &[
    ("replicaset-controller", |fake, size| fake.put("replicasets", workload("app", size)), start_pod),
    ("statefulset-controller", |fake, size| fake.put("statefulsets", workload("app", size)), start_pod),
    ("daemonset-controller", daemon_set, |fake, pod| {
        fake.edit("pods", "n", pod, |pod| pod["status"]["conditions"] = json!([]));
    }),
    ("endpoints-controller", |fake, size| bare_pods(fake, size, "services", service("app")), start_pod),
    ("endpointslice-controller", |fake, size| bare_pods(fake, size, "services", service("app")), start_pod),
    (
        "disruption-controller",
        |fake, size| bare_pods(fake, size, "poddisruptionbudgets", budget("app")),
        start_pod,
    ),
    (
        "resourcequota-controller",
        |fake, size| {
            bare_pods(
                fake,
                size,
                "resourcequotas",
                json!({"metadata": meta("q"), "spec": {"hard": {"pods": "999"}}}),
            );
        },
        |fake, pod| delete(fake, "pods", "n", pod),
    ),
    ("persistentvolume-attach-detach-controller", shared_disk, |fake, pod| delete(fake, "pods", "n", pod)),
    ("persistentvolumeclaim-protection-controller", deleted_claims, |fake, pod| {
        delete(fake, "pods", "n", pod)
    }),
];

fn daemon_set(fake: &FakeServer, size: usize) {
    (1..size).for_each(|number| fake.put("nodes", node(&format!("node{number}"))));
    let mut set = workload("app", 0);
    set["spec"]["template"]["spec"]["nodeName"] = Value::Null;
    fake.put("daemonsets", set);
}

fn bare_pods(fake: &FakeServer, size: usize, plural: &str, object: Value) {
    for number in 0..size {
        let mut pod = pod_with_claim(&format!("app{number}"), "node", &format!("app{number}"));
        pod["metadata"]["labels"] = labels("app");
        fake.put("pods", pod);
    }
    fake.put(plural, object);
}

fn shared_disk(fake: &FakeServer, size: usize) {
    fake.put("nodes", node("managed"));
    let mut claim = claim("disk", "");
    (claim["spec"]["volumeName"], claim["status"]["phase"]) = (json!("disk"), json!("Bound"));
    fake.put("persistentvolumeclaims", claim);
    let mut volume = volume("disk", "", Some("disk"));
    volume["spec"]["claimRef"]["uid"] =
        fake.get("persistentvolumeclaims", "n", "disk").unwrap()["metadata"]["uid"].clone();
    fake.put("persistentvolumes", volume);
    (0..size).for_each(|number| fake.put("pods", pod_with_claim(&format!("app{number}"), "managed", "disk")));
}

fn deleted_claims(fake: &FakeServer, size: usize) {
    for name in (0..size).map(|number| format!("app{number}")) {
        let mut claim = claim(&name, "");
        claim["metadata"]["finalizers"] = json!(["kubernetes.io/pvc-protection"]);
        fake.put("persistentvolumeclaims", claim);
        fake.put("pods", pod_with_claim(&name, "node", &name));
        delete(fake, "persistentvolumeclaims", "n", &name);
    }
}

/// Each check is a request, and reads all remaining dependents.
#[tokio::test(start_paused = true)]
async fn a_waiting_owner_is_not_checked_for_each_dependent() {
    let fake = &World::cluster();
    bare_pods(fake, 300, "replicasets", workload("app", 300));
    let owner = json!({"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": "app", "blockOwnerDeletion": true,
        "uid": fake.get("replicasets", "n", "app").unwrap()["metadata"]["uid"]});
    for name in pod_names(fake, "app") {
        fake.edit("pods", "n", &name, |pod| {
            pod["metadata"]["ownerReferences"] = json!([owner]);
            pod["metadata"]["finalizers"] = json!(["example.com/hold"]);
        });
    }
    fake.delete("replicasets", "n", "app", json!({"propagationPolicy": "Foreground"}));
    let world = World::over(fake.clone(), &["garbage-collector-controller"]).await;
    let before = fake.load();
    for name in pod_names(fake, "app") {
        fake.edit("pods", "n", &name, |pod| pod["metadata"]["finalizers"] = json!([]));
        sleep(Duration::from_millis(1)).await;
    }
    sleep(Duration::from_secs(1)).await;
    assert_eq!(world.count("replicasets"), 0);
    assert!(fake.load() - before < 100, "{}", fake.load() - before);
    world.stop().await;
}

/// A pod changes each millisecond. Without pacing, each change causes a sync, and most syncs a write.
#[tokio::test(start_paused = true)]
async fn a_pod_costs_the_same_among_ten_times_the_replicas() {
    let mut growing = Vec::new();
    for (controller, prepare, change) in OWNERS {
        let mut per_pod = Vec::new();
        for size in [30, 300] {
            let fake = World::cluster();
            prepare(&fake, size);
            let world = World::over(fake, &[controller]).await;
            let (pods, before) = (pod_names(&world.fake, "app"), (cost(&world.fake), world.fake.load()));
            assert_eq!(pods.len(), size, "{controller}");
            for pod in &pods {
                change(&world.fake, pod);
                sleep(Duration::from_millis(1)).await;
            }
            sleep(Duration::from_secs(5)).await;
            assert!(world.fake.load() > before.1, "{controller} has not reacted");
            per_pod.push((cost(&world.fake) - before.0) as f64 / size as f64);
            world.stop().await;
        }
        growing.extend((per_pod[1] > 1.5 * per_pod[0]).then_some((controller, per_pod)));
    }
    assert!(growing.is_empty(), "{growing:?}");
}

#[tokio::test(start_paused = true)]
async fn terminating_pods_are_neither_listed_again_nor_replaced_all_at_once() {
    let fake = World::cluster();
    let mut set = workload("app", 100);
    set["spec"]["template"]["metadata"]["finalizers"] = json!(["example.com/hold"]);
    fake.put("replicasets", set);
    let world = World::over(fake, &["namespace-controller", "replicaset-controller"]).await;
    pod_names(&world.fake, "app").iter().for_each(|name| start_pod(&world.fake, name));
    sleep(Duration::from_secs(60)).await;
    let before = world.fake.load();
    delete(&world.fake, "namespaces", "", "n");
    sleep(Duration::from_secs(60)).await;
    // One list of the pods, and a few requests for each sync.
    assert!(world.fake.load() - before < 100 + 90, "{}", world.fake.load() - before);
    for name in pod_names(&world.fake, "app") {
        world.fake.edit("pods", "n", &name, |pod| pod["metadata"]["finalizers"] = json!([]));
    }
    sleep(Duration::from_secs(1)).await;
    assert_eq!(world.count("namespaces"), 0);
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn nodes_without_a_pod_cidr_wait_quietly_until_some_are_released() {
    let fake = World::cluster();
    (0..20).for_each(|number| fake.put("nodes", node(&format!("node{number}"))));
    let world = World::of(fake, |config| {
        (config.controllers, config.cluster_cidr) =
            (vec!["node-ipam-controller".into()], "10.244.0.0/22".into());
    })
    .await;
    let with_cidr = || {
        let nodes = world.fake.list("nodes");
        let served = nodes.iter().filter(|node| !node["spec"]["podCIDR"].is_null());
        Vec::from_iter(served.map(|node| node["metadata"]["name"].as_str().unwrap().to_owned()))
    };
    let before = cost(&world.fake);
    world.fake.edit("nodes", "", "node9", |_| ());
    sleep(Duration::from_secs(600)).await;
    assert!(cost(&world.fake) - before <= 1, "only the informer reads the changed node");
    assert_eq!(world.count("events"), 17);
    // The first node that waits is gone when its turn comes.
    with_cidr().iter().chain([&"node11".to_owned()]).for_each(|name| delete(&world.fake, "nodes", "", name));
    sleep(Duration::from_secs(1)).await;
    assert_eq!(with_cidr().len(), 4);
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn endpoints_follow_the_node_of_their_pod() {
    let fake = World::cluster();
    bare_pods(&fake, 1, "services", service("app"));
    let world = World::over(fake, &["endpointslice-controller"]).await;
    start_pod(&world.fake, "app0");
    let zones = async || {
        sleep(Duration::from_secs(2)).await;
        let slice = world.fake.list("endpointslices")[0].clone();
        Vec::from_iter(slice["endpoints"].as_array().into_iter().flatten().map(|it| it["zone"].clone()))
    };
    assert_eq!(zones().await, [Value::Null]);
    world.fake.edit("nodes", "", "node", |it| {
        it["metadata"]["labels"] = json!({"topology.kubernetes.io/zone": "y"})
    });
    assert_eq!(zones().await, ["y"]);
    delete(&world.fake, "nodes", "", "node");
    // Until the retries are far apart.
    sleep(Duration::from_secs(600)).await;
    assert!(zones().await.is_empty());
    world.fake.put("nodes", node("node"));
    assert_eq!(zones().await, ["z"]);
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn the_numerous_kinds_are_watched_once() {
    let fake = World::cluster();
    fake.put("resourcequotas", json!({"metadata": meta("q"), "spec": {"hard": {"pods": "9"}}}));
    let world = World::of(fake, |_| ()).await;
    assert_eq!(["pods", "nodes", "leases"].map(|plural| world.fake.watches(plural)), [1; 3]);
    let owner = json!({"apiVersion": "v1", "kind": "Node", "name": "node",
        "uid": world.fake.get("nodes", "", "node").unwrap()["metadata"]["uid"]});
    world
        .fake
        .put("leases", json!({"metadata": {"name": "l", "namespace": "n", "ownerReferences": [owner]}}));
    world.settle().await;
    assert_eq!(world.count("leases"), 1);
    delete(&world.fake, "nodes", "", "node");
    world.settle().await;
    assert_eq!(world.count("leases"), 0);
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn no_status_is_written_from_a_cache_that_lacks_the_last_one() {
    for lagging in ["replicasets", "deployments"] {
        let world = World::over(World::cluster(), &["deployment-controller", "replicaset-controller"]).await;
        world.fake.put("deployments", crate::deployment(10, "one"));
        sleep(Duration::from_secs(1)).await;
        world.fake.mute(lagging);
        let before = world.fake.load();
        for pod in pod_names(&world.fake, "d") {
            start_pod(&world.fake, &pod);
            sleep(Duration::from_secs(1)).await;
        }
        // One status of its own, and those of the ReplicaSet if that does not lag.
        let expect = if lagging == "replicasets" { 1 } else { 1 + 10 };
        assert_eq!(world.fake.load() - before, expect, "{lagging}");
        world.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn nodes_get_distinct_pod_cidrs_without_waiting_for_each_other() {
    let world = World::over(World::cluster(), &["node-ipam-controller"]).await;
    for name in (0..20).map(|number| format!("node{number}")) {
        world.fake.delay(&format!("/api/v1/nodes/{name}"));
        world.fake.put("nodes", node(&name));
    }
    sleep(Duration::from_secs(1)).await;
    let nodes = world.fake.list("nodes");
    let cidrs = BTreeSet::from_iter(nodes.iter().filter_map(|node| node["spec"]["podCIDR"].as_str()));
    assert_eq!(cidrs.len(), 21);
    world.stop().await;
}
