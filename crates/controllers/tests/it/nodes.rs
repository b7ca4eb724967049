//! The pods of an unreachable node are marked as not ready, whatever happens between the writes.

use std::time::Duration;

use tree::{Value, json};

use crate::World;

async fn with_a_ready_pod_on(node: &str) -> World {
    let fake = World::cluster();
    let spec = json!({"nodeName": node, "containers": []});
    let status = json!({"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]});
    fake.put("pods", json!({"metadata": {"name": "p", "namespace": "n"}, "spec": spec, "status": status}));
    World::over(fake, &["node-lifecycle-controller"]).await
}

fn readiness(world: &World) -> Value {
    world.fake.get("pods", "n", "p").unwrap()["status"]["conditions"][0]["status"].clone()
}

#[tokio::test(start_paused = true)]
async fn pods_are_marked_though_the_write_of_their_node_seemed_to_fail() {
    let world = with_a_ready_pod_on("node").await;
    world.fake.spoil("/api/v1/nodes/node/status");
    assert_eq!(readiness(&world), "True");
    tokio::time::sleep(Duration::from_secs(120)).await;
    assert_eq!(readiness(&world), "False");
    world.stop().await;
}

/// This is what a new leader sees.
#[tokio::test(start_paused = true)]
async fn pods_are_marked_if_their_node_is_lost_at_first_sight() {
    let world = with_a_ready_pod_on("lost").await;
    let status = json!({"conditions": [{"type": "Ready", "status": "Unknown"}]});
    world.fake.put("nodes", json!({"metadata": {"name": "lost"}, "spec": {}, "status": status}));
    tokio::time::sleep(Duration::from_secs(120)).await;
    assert_eq!(readiness(&world), "False");
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_node_that_is_made_again_without_its_taint_calls_evictions_off() {
    let world = World::over(World::cluster(), &["taint-eviction-controller"]).await;
    let bears = json!({"key": "k", "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 300});
    let spec = json!({"nodeName": "node", "containers": [], "tolerations": [bears]});
    world.fake.put("pods", json!({"metadata": {"name": "p", "namespace": "n"}, "spec": spec}));
    let taint = || {
        let taints = json!([{"key": "k", "effect": "NoExecute"}]);
        world.fake.edit("nodes", "", "node", |node| node["spec"]["taints"] = taints);
    };
    taint();
    tokio::time::sleep(Duration::from_secs(200)).await;
    world.fake.delete("nodes", "", "node", json!({}));
    world.fake.put("nodes", json!({"metadata": {"name": "node"}, "spec": {}}));
    world.settle().await;
    taint();
    for expect in [1, 0] {
        tokio::time::sleep(Duration::from_secs(200)).await;
        assert_eq!(world.count("pods"), expect);
    }
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_node_is_lost_by_its_own_silence_and_not_by_the_informers() {
    let world = with_a_ready_pod_on("node").await;
    world.fake.put("leases", json!({"metadata": {"name": "node", "namespace": "kube-node-lease"}}));
    world.fake.mute("leases");
    for second in 10..40 {
        let spec = json!({"renewTime": format!("2023-11-14T22:13:{second}.000000Z")});
        world.fake.edit("leases", "kube-node-lease", "node", |lease| lease["spec"] = spec);
        tokio::time::sleep(Duration::from_secs(10)).await;
    }
    assert_eq!(readiness(&world), "True");
    tokio::time::sleep(Duration::from_secs(120)).await;
    assert_eq!(readiness(&world), "False");
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_long_time_of_conflicts_is_not_followed_by_a_long_wait() {
    let world = World::over(World::cluster(), &["node-lifecycle-controller"]).await;
    world.fake.put("leases", json!({"metadata": {"name": "node", "namespace": "kube-node-lease"}}));
    world.fake.edit("nodes", "", "node", |node| node["spec"]["unschedulable"] = json!(true));
    world.fake.mute("nodes");
    for second in 10..50 {
        world.fake.edit("nodes", "", "node", |_| ());
        let spec = json!({"renewTime": format!("2023-11-14T22:13:{second}.000000Z")});
        world.fake.edit("leases", "kube-node-lease", "node", |lease| lease["spec"] = spec);
        tokio::time::sleep(Duration::from_secs(10)).await;
    }
    world.fake.unmute();
    world.fake.edit("nodes", "", "node", |node| assert!(node["spec"]["taints"].is_null()));
    tokio::time::sleep(Duration::from_secs(10)).await;
    let node = world.fake.get("nodes", "", "node").unwrap();
    assert_eq!(node["spec"]["taints"][0]["key"], "node.kubernetes.io/unschedulable");
    world.stop().await;
}
