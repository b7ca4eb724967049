//! Pods that fail or are deleted as soon as they are created.

use std::time::Duration;

use tree::{Value, json};

use crate::World;

const CONTROLLERS: &[&str] = &["*", "-node-lifecycle-controller", "-node-ipam-controller"];

fn owner(spec: &Value) -> Value {
    let mut whole = json!({"replicas": 1, "selector": {"matchLabels": {"app": "w"}},
        "template": {"metadata": {"labels": {"app": "w"}}, "spec": {"containers": [{"name": "c", "image": "i"}]}}});
    whole.as_object_mut().unwrap().extend(spec.as_object().unwrap().clone());
    json!({"metadata": {"name": "w", "namespace": "n"}, "spec": whole})
}

impl World {
    /// For this many seconds, rejects or deletes every new pod. Returns their number.
    async fn fail_new_pods(&self, seconds: u64, deletes: bool) -> usize {
        let mut count = 0;
        for _ in 0..seconds * 4 {
            tokio::time::sleep(Duration::from_millis(250)).await;
            for pod in self.fake.list("pods").iter().filter(|pod| pod["status"]["phase"] == "Pending") {
                let [namespace, name] =
                    ["namespace", "name"].map(|field| pod["metadata"][field].as_str().unwrap());
                count += 1;
                if deletes {
                    self.fake.delete("pods", namespace, name, json!({}));
                } else {
                    self.fake.edit("pods", namespace, name, |pod| {
                        pod["spec"]["nodeName"] = json!("node");
                        pod["status"] = json!({"phase": "Failed", "reason": "SysctlForbidden"});
                    });
                }
            }
        }
        count
    }

    fn pods_in(&self, phase: &str) -> usize {
        self.fake.list("pods").iter().filter(|pod| pod["status"]["phase"] == phase).count()
    }
}

#[tokio::test(start_paused = true)]
async fn every_owner_backs_off_and_recovers() {
    let surge = json!({"type": "RollingUpdate", "rollingUpdate": {"maxSurge": 1, "maxUnavailable": 0}});
    for (plural, spec) in [
        ("replicasets", json!({})),
        ("replicationcontrollers", json!({"selector": {"app": "w"}})),
        ("statefulsets", json!({"serviceName": "s"})),
        ("daemonsets", json!({"updateStrategy": surge})),
    ] {
        for deletes in [false, true] {
            let world = World::over(World::cluster(), CONTROLLERS).await;
            world.fake.put(plural, owner(&spec));
            let created = world.fail_new_pods(600, deletes).await;
            assert!((10..=20).contains(&created), "{plural}, deletes: {deletes}: {created} pods");
            assert!(world.pods_in("Failed") <= 11, "{plural}: {} failed pods", world.pods_in("Failed"));
            assert!(world.fake.list("events").iter().any(|event| event["reason"] == "ReplacementBackOff"));
            tokio::time::sleep(Duration::from_secs(61)).await;
            assert_eq!(world.pods_in("Pending"), 1, "{plural}, deletes: {deletes}");
            world.stop().await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_changed_spec_ends_the_back_off() {
    let world = World::over(World::cluster(), CONTROLLERS).await;
    world.fake.put("replicasets", owner(&json!({})));
    world.fail_new_pods(70, false).await;
    world.fake.edit("replicasets", "n", "w", |set| set["spec"]["replicas"] = json!(100));
    tokio::time::sleep(Duration::from_millis(100)).await;
    assert_eq!(world.pods_in("Pending"), 100);
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_failing_recycler_is_retried_slowly() {
    let world = World::over(World::cluster(), CONTROLLERS).await;
    let spec = json!({"hostPath": {"path": "/a"}, "persistentVolumeReclaimPolicy": "Recycle",
        "capacity": {"storage": "1Gi"}, "claimRef": {"namespace": "n", "name": "c", "uid": "gone"}});
    world.fake.put("persistentvolumes", json!({"metadata": {"name": "v"}, "spec": spec}));
    assert_eq!(world.fail_new_pods(50, false).await, 4);
    world.stop().await;
}
