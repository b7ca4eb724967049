//! Workloads: rollouts, scaling, new nodes, and controllers that restart midway.

use std::time::Duration;

use tree::{Value, json};

use crate::{World, deployment};

/// Without the controllers that would miss the node's heartbeats.
const CONTROLLERS: &[&str] = &["*", "-node-lifecycle-controller", "-node-ipam-controller"];

impl World {
    async fn quiet() -> World {
        World::over(World::cluster(), CONTROLLERS).await
    }

    /// Restarts the controllers.
    async fn again(self) -> World {
        let fake = self.fake.clone();
        self.stop().await;
        World::over(fake, CONTROLLERS).await
    }

    fn names(&self, plural: &str) -> Vec<String> {
        self.fake.list(plural).iter().map(|o| o["metadata"]["name"].as_str().unwrap().to_owned()).collect()
    }

    fn images(&self) -> Vec<String> {
        let image = |pod: &Value| pod["spec"]["containers"][0]["image"].as_str().unwrap().to_owned();
        self.fake.list("pods").iter().map(image).collect()
    }

    /// Creations and deletions of pods since a position in the log.
    fn pod_log(&self, from: usize) -> Vec<String> {
        let log = self.fake.log().split_off(from);
        log.into_iter().filter(|l| l.contains(" pods/") && !l.starts_with("patch")).collect()
    }
}

fn template(image: &str) -> Value {
    json!({"metadata": {"labels": {"app": "w"}}, "spec": {"containers": [{"name": "c", "image": image}]}})
}

fn stateful_set(spec: Value) -> Value {
    let mut whole = json!({"replicas": 3, "serviceName": "s", "podManagementPolicy": "OrderedReady",
        "revisionHistoryLimit": 10, "selector": {"matchLabels": {"app": "w"}}, "template": template("one"),
        "updateStrategy": {"type": "RollingUpdate", "rollingUpdate": {"partition": 0}},
        "volumeClaimTemplates": [{"metadata": {"name": "data"}}]});
    whole.as_object_mut().unwrap().extend(spec.as_object().unwrap().clone());
    json!({"metadata": {"name": "w", "namespace": "n"}, "spec": whole})
}

#[tokio::test(start_paused = true)]
async fn a_stateful_set_rolls_scales_and_goes_back() {
    let world = World::quiet().await;
    let set = |world: &World| world.fake.get("statefulsets", "n", "w").unwrap();
    world.fake.put("statefulsets", stateful_set(json!({})));
    world.settle().await;
    assert_eq!(world.pod_log(0), ["create pods/w-0", "create pods/w-1", "create pods/w-2"]);
    assert_eq!(world.names("persistentvolumeclaims"), ["data-w-0", "data-w-1", "data-w-2"]);
    let first = set(&world)["status"].clone();
    assert_eq!((&first["readyReplicas"], &first["currentRevision"]), (&json!(3), &first["updateRevision"]));

    // Pods are updated one at a time from the end, even if the controllers restart in between.
    let from = world.fake.log().len();
    world.fake.edit("statefulsets", "n", "w", |set| set["spec"]["template"] = template("two"));
    tokio::time::sleep(Duration::from_millis(10)).await;
    assert_eq!(world.pod_log(from).first().unwrap(), "delete pods/w-2");
    let world = world.again().await;
    world.settle().await;
    let steps =
        ["delete pods/w-2", "create pods/w-2", "delete pods/w-1", "create pods/w-1", "delete pods/w-0"];
    assert_eq!(world.pod_log(from)[..5], steps);
    assert_eq!(world.images(), ["two"; 3]);
    assert_eq!(world.count("controllerrevisions"), 2);
    assert_eq!(set(&world)["status"]["currentRevision"], set(&world)["status"]["updateRevision"]);

    // Roll back: the first revision becomes the newest.
    world.fake.edit("statefulsets", "n", "w", |set| set["spec"]["template"] = template("one"));
    world.settle().await;
    assert_eq!((world.images(), world.count("controllerrevisions")), (vec!["one".to_owned(); 3], 2));
    let name = first["currentRevision"].as_str().unwrap();
    assert_eq!(set(&world)["status"]["currentRevision"], name);
    assert_eq!(world.fake.get("controllerrevisions", "n", name).unwrap()["revision"], 3);

    let from = world.fake.log().len();
    world.fake.edit("statefulsets", "n", "w", |set| set["spec"]["replicas"] = json!(1));
    world.settle().await;
    assert_eq!(world.pod_log(from), ["delete pods/w-2", "delete pods/w-1"]);
    assert_eq!(world.count("persistentvolumeclaims"), 3);
    let messages: Vec<_> =
        world.fake.list("events").iter().map(|e| e["message"].as_str().unwrap().to_owned()).collect();
    assert!(messages.contains(&"Delete Pod w-2 in StatefulSet w successful".to_owned()), "{messages:?}");

    world.fake.delete("statefulsets", "n", "w", json!({}));
    world.settle().await;
    assert_eq!((world.count("pods"), world.count("controllerrevisions")), (0, 0));
    assert_eq!(world.count("persistentvolumeclaims"), 3);
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_stateful_set_waits_for_a_name_that_is_taken() {
    let world = World::quiet().await;
    let spec = template("other")["spec"].clone();
    world.fake.put("pods", json!({"metadata": {"name": "w-0", "namespace": "n"}, "spec": spec}));
    world.settle().await;
    let before = world.fake.clashes();
    world.fake.put("statefulsets", stateful_set(json!({"replicas": 1})));
    tokio::time::sleep(Duration::from_secs(100)).await;
    let tries = world.fake.clashes() - before;
    assert!((1..50).contains(&tries), "{tries}");
    world.fake.delete("pods", "n", "w-0", json!({}));
    world.settle().await;
    assert_eq!(world.images(), ["one"]);
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn claims_go_with_their_pod_or_set() {
    let world = World::quiet().await;
    let policy = json!({"whenDeleted": "Delete", "whenScaled": "Delete"});
    let spec = json!({"persistentVolumeClaimRetentionPolicy": policy, "podManagementPolicy": "Parallel"});
    world.fake.put("statefulsets", stateful_set(spec));
    world.settle().await;
    assert_eq!((world.count("pods"), world.count("persistentvolumeclaims")), (3, 3));
    world.fake.edit("statefulsets", "n", "w", |set| set["spec"]["replicas"] = json!(1));
    world.settle().await;
    assert_eq!(world.names("persistentvolumeclaims"), ["data-w-0"]);
    world.fake.edit("statefulsets", "n", "w", |set| set["spec"]["replicas"] = json!(2));
    world.settle().await;
    assert_eq!(world.names("persistentvolumeclaims"), ["data-w-0", "data-w-1"]);
    world.fake.delete("statefulsets", "n", "w", json!({}));
    world.settle().await;
    assert_eq!((world.count("pods"), world.count("persistentvolumeclaims")), (0, 0));
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_daemon_set_follows_nodes_and_templates() {
    let world = World::quiet().await;
    let node = |name: &str| json!({"metadata": {"name": name}, "spec": {}, "status": {}});
    let on = |world: &World| {
        let mut nodes: Vec<_> = world
            .fake
            .list("pods")
            .iter()
            .map(|p| p["spec"]["nodeName"].as_str().unwrap().to_owned())
            .collect();
        nodes.sort();
        nodes
    };
    world.fake.put("nodes", node("b"));
    world.fake.put(
        "daemonsets",
        json!({"metadata": {"name": "w", "namespace": "n"}, "spec": {"revisionHistoryLimit": 10,
            "selector": {"matchLabels": {"app": "w"}}, "template": template("one"),
            "updateStrategy": {"type": "RollingUpdate", "rollingUpdate": {"maxUnavailable": 1, "maxSurge": 0}}}}),
    );
    world.settle().await;
    assert_eq!(on(&world), ["b", "node"]);
    world.fake.put("nodes", node("c"));
    world.settle().await;
    assert_eq!(on(&world), ["b", "c", "node"]);
    let status = world.fake.get("daemonsets", "n", "w").unwrap()["status"].clone();
    assert_eq!((&status["desiredNumberScheduled"], &status["numberAvailable"]), (&json!(3), &json!(3)));

    let from = world.fake.log().len();
    world.fake.edit("daemonsets", "n", "w", |set| set["spec"]["template"] = template("two"));
    tokio::time::sleep(Duration::from_millis(10)).await;
    let world = world.again().await;
    world.settle().await;
    let steps: Vec<_> =
        world.pod_log(from).iter().map(|line| line.split(' ').next().unwrap().to_owned()).collect();
    assert_eq!(steps, ["delete", "create", "delete", "create", "delete", "create"]);
    assert_eq!((world.images(), on(&world).len()), (vec!["two".to_owned(); 3], 3));
    let revisions = world.fake.list("controllerrevisions");
    let newest = revisions.iter().find(|revision| revision["revision"] == 2).unwrap();
    let hash = &newest["metadata"]["labels"]["controller-revision-hash"];
    assert_eq!(newest["metadata"]["name"], format!("w-{}", hash.as_str().unwrap()));
    let pods = world.fake.list("pods");
    assert!(pods.iter().all(|pod| pod["metadata"]["labels"]["controller-revision-hash"] == *hash));

    let taint = json!([{"key": "k", "effect": "NoExecute"}]);
    world.fake.edit("nodes", "", "b", |node| node["spec"]["taints"] = taint);
    world.settle().await;
    assert_eq!(on(&world), ["c", "node"]);
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_paused_deployment_scales_and_rolls_only_when_resumed() {
    let world = World::quiet().await;
    world.fake.put("deployments", deployment(2, "one"));
    world.settle().await;
    world.fake.edit("deployments", "n", "d", |d| {
        d["spec"] = deployment(3, "two")["spec"].clone();
        d["spec"]["paused"] = json!(true);
    });
    world.settle().await;
    assert_eq!(world.condition("Progressing"), "Unknown DeploymentPaused");
    assert_eq!(world.images(), ["one"; 3]);
    assert_eq!(world.count("replicasets"), 1);

    world.fake.edit("deployments", "n", "d", |d| d["spec"]["paused"] = json!(false));
    world.settle().await;
    assert_eq!(world.images(), ["two"; 3]);
    assert_eq!(world.condition("Progressing"), "True NewReplicaSetAvailable");
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_deployment_whose_hash_is_taken_finds_another() {
    // Learn the generated name in one cluster, then give it to an unrelated ReplicaSet in the next.
    let world = World::quiet().await;
    world.fake.put("deployments", deployment(2, "one"));
    world.settle().await;
    let taken = world.names("replicasets").remove(0);
    world.stop().await;

    let world = World::quiet().await;
    let spec =
        json!({"replicas": 0, "selector": {"matchLabels": {"app": "w"}}, "template": template("other")});
    world
        .fake
        .put("replicasets", json!({"metadata": {"name": taken.as_str(), "namespace": "n"}, "spec": spec}));
    world.fake.put("deployments", deployment(2, "one"));
    world.settle().await;
    assert_eq!(world.deployment()["status"]["collisionCount"], 1);
    assert_eq!(world.count("replicasets"), 2);
    assert_eq!(world.images(), ["one"; 2]);
    assert!(world.fake.get("replicasets", "n", &taken).unwrap()["metadata"]["ownerReferences"].is_null());
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_rollout_goes_on_from_a_set_that_has_the_new_size_already() {
    let world = World::quiet().await;
    world.fake.put("deployments", deployment(3, "one"));
    world.settle().await;
    let set = world.fake.list("replicasets")[0]["metadata"]["name"].as_str().unwrap().to_owned();
    // Change both at once: the set is annotated for three replicas, but already has the right size.
    world.fake.edit("replicasets", "n", &set, |set| set["spec"]["replicas"] = json!(5));
    world.fake.edit("deployments", "n", "d", |d| d["spec"] = deployment(5, "two")["spec"].take());
    let world = world.again().await;
    world.settle().await;
    let pods = world.fake.list("pods");
    assert!(pods.iter().all(|pod| pod["spec"]["containers"][0]["image"] == "two"), "{pods:?}");
    assert_eq!(pods.len(), 5);
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn what_names_an_owner_from_another_namespace_is_not_its_own() {
    let fake = World::cluster();
    let spec = json!({"replicas": 1, "selector": {"matchLabels": {"app": "w"}}, "template": template("one")});
    fake.put("replicasets", json!({"metadata": {"name": "w", "namespace": "n"}, "spec": spec}));
    let uid = fake.get("replicasets", "n", "w").unwrap()["metadata"]["uid"].clone();
    let owner =
        json!({"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": "w", "uid": uid, "controller": true});
    // The garbage collector ignores an object with an owner of an unknown kind.
    let unknown = json!({"apiVersion": "example.com/v1", "kind": "Unknown", "name": "u", "uid": "u"});
    let metadata = json!({"name": "foreign", "namespace": "m", "labels": {"app": "w"}, "ownerReferences": [owner, unknown]});
    let spec = json!({"nodeName": "node", "containers": [{"name": "c", "image": "other"}]});
    fake.put("pods", json!({"metadata": metadata, "spec": spec, "status": {"phase": "Running"}}));
    let world = World::over(fake, CONTROLLERS).await;
    assert_eq!(world.images(), ["other", "one"]);
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_duplicate_revision_of_a_daemon_set_is_merged_but_not_at_once() {
    let world = World::quiet().await;
    world.fake.put(
        "daemonsets",
        json!({"metadata": {"name": "w", "namespace": "n"}, "spec": {"revisionHistoryLimit": 10,
            "selector": {"matchLabels": {"app": "w"}}, "template": template("one"),
            "updateStrategy": {"type": "OnDelete"}}}),
    );
    world.settle().await;
    tokio::time::sleep(Duration::from_secs(5)).await;
    let mut copy = world.fake.list("controllerrevisions").remove(0);
    (copy["metadata"]["name"], copy["metadata"]["uid"], copy["revision"]) =
        ("copy".into(), "copy".into(), 2.into());
    world.fake.put("controllerrevisions", copy);
    tokio::time::sleep(Duration::from_millis(500)).await;
    assert_eq!(world.names("controllerrevisions").len(), 2);
    tokio::time::sleep(Duration::from_secs(5)).await;
    assert_eq!(world.names("controllerrevisions"), ["copy"]);
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_daemon_set_keeps_conditions_that_its_informer_has_not_seen() {
    let world = World::quiet().await;
    world.fake.put(
        "daemonsets",
        json!({"metadata": {"name": "w", "namespace": "n"}, "spec": {"revisionHistoryLimit": 10,
            "selector": {"matchLabels": {"app": "w"}}, "template": template("one"),
            "updateStrategy": {"type": "OnDelete"}}}),
    );
    world.settle().await;
    world.fake.mute("daemonsets");
    let conditions = json!([{"type": "Checked", "status": "True"}]);
    world.fake.edit("daemonsets", "n", "w", |set| set["status"]["conditions"] = conditions);
    world.fake.put("nodes", json!({"metadata": {"name": "b"}, "spec": {}, "status": {}}));
    world.settle().await;
    world.fake.unmute();
    world.fake.edit("daemonsets", "n", "w", |_| ());
    world.settle().await;
    let status = world.fake.get("daemonsets", "n", "w").unwrap()["status"].clone();
    assert_eq!(status["conditions"][0]["type"], "Checked");
    assert_eq!(status["desiredNumberScheduled"], 2);
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_stateful_set_finds_another_name_after_the_largest_count_of_collisions() {
    let mut set = stateful_set(json!({}));
    set["status"] = json!({"replicas": 0, "collisionCount": 2_147_483_647});
    let world = World::quiet().await;
    world.fake.put("statefulsets", set.clone());
    world.settle().await;
    let taken = world.names("controllerrevisions").remove(0);
    world.stop().await;

    let world = World::quiet().await;
    let metadata = json!({"name": taken.as_str(), "namespace": "n"});
    world.fake.put("controllerrevisions", json!({"metadata": metadata, "revision": 1, "data": {}}));
    world.fake.put("statefulsets", set);
    world.settle().await;
    assert_eq!(world.count("controllerrevisions"), 2);
    assert_eq!(world.images(), ["one"; 3]);
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn pods_are_made_again_only_when_their_informer_is_past_them() {
    let world = World::quiet().await;
    world.fake.mute("pods");
    world.fake.put("deployments", deployment(1, "one"));
    world.fake.put("statefulsets", stateful_set(json!({"replicas": 1})));
    tokio::time::sleep(Duration::from_secs(1800)).await;
    assert_eq!((world.count("pods"), world.fake.clashes()), (2, 0));
    // The pods are deleted before the informer ever shows them.
    world.names("pods").iter().for_each(|pod| world.fake.delete("pods", "n", pod, json!({})));
    world.fake.unmute();
    world.fake.put("pods", json!({"metadata": {"name": "another", "namespace": "n"}}));
    tokio::time::sleep(Duration::from_secs(30)).await;
    assert_eq!(world.count("pods"), 3);
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn who_waits_for_an_informer_asks_ever_more_seldom() {
    let world = World::quiet().await;
    world.fake.mute("pods");
    world.fake.put("pods", json!({"metadata": {"name": "w-0", "namespace": "n"}}));
    world.fake.put("statefulsets", stateful_set(json!({})));
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert!((10..50).contains(&world.fake.clashes()), "{}", world.fake.clashes());
    world.stop().await;
}
