//! A dead node and its pods are marked, whatever happens between the writes. A slow control plane marks none.

use std::ops::Range;
use std::time::Duration;

use apimachinery::clock::Clock as _;
use tree::{Value, json};

use crate::World;
use crate::fake::FakeServer;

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

fn ready_node(name: &str) -> Value {
    let ready = json!({"type": "Ready", "status": "True", "lastHeartbeatTime": "2023-11-14T22:13:20Z"});
    json!({"metadata": {"name": name}, "spec": {}, "status": {"conditions": [ready]}})
}

/// Nodes `n0`, `n1` and so on with their Leases, and the controller manager's Lease.
async fn with_leased_nodes(count: usize) -> World {
    let fake = FakeServer::default();
    fake.put("leases", json!({"metadata": {"name": "kube-controller-manager", "namespace": "kube-system"}}));
    for name in (0..count).map(|number| format!("n{number}")) {
        fake.put("nodes", ready_node(&name));
        fake.put("leases", json!({"metadata": {"name": name, "namespace": "kube-node-lease"}}));
    }
    World::over(fake, &["node-lifecycle-controller"]).await
}

/// The leader and these nodes renew their Leases every ten seconds.
async fn renew_for(world: &World, seconds: u64, nodes: Range<usize>) {
    for _ in 0..seconds / 10 {
        let spec = json!({"renewTime": world.clock.now().strftime("%FT%T.000000Z").to_string()});
        let renew = |lease: &mut Value| lease["spec"] = spec.clone();
        world.fake.edit("leases", "kube-system", "kube-controller-manager", renew);
        for number in nodes.clone() {
            world.fake.edit("leases", "kube-node-lease", &format!("n{number}"), renew);
        }
        tokio::time::sleep(Duration::from_secs(10)).await;
    }
}

fn ever_marked(world: &World) -> Vec<String> {
    let log = world.fake.log().into_iter();
    log.filter_map(|line| Some(line.strip_prefix("patch nodes/")?.strip_suffix(" status")?.to_owned()))
        .collect()
}

/// The grace period is 40 s.
#[tokio::test(start_paused = true)]
async fn a_dead_node_is_marked_after_its_grace_period() {
    let world = with_leased_nodes(3).await;
    renew_for(&world, 30, 0..3).await;
    renew_for(&world, 20, 0..2).await;
    assert_eq!(ever_marked(&world), [""; 0]);
    renew_for(&world, 20, 0..2).await;
    assert_eq!(ever_marked(&world), ["n2"]);
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn without_leader_election_the_last_node_is_marked_although_its_add_on_falls_silent_too() {
    let world = with_leased_nodes(1).await;
    world.fake.put("leases", json!({"metadata": {"name": "add-on", "namespace": "kube-system"}}));
    for second in 0..5 {
        let spec = json!({"renewTime": format!("2023-11-14T22:13:2{second}.000000Z")});
        world.fake.edit("leases", "kube-system", "add-on", |lease| lease["spec"] = spec);
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert_eq!(ever_marked(&world), ["n0"]);
    world.stop().await;
}

/// A stalled store, an API server that rejects writes and a paused process all look like this.
#[tokio::test(start_paused = true)]
async fn a_stall_marks_only_the_node_that_does_not_return() {
    let world = with_leased_nodes(3).await;
    renew_for(&world, 30, 0..3).await;
    tokio::time::sleep(Duration::from_secs(300)).await;
    // The kubelets are still backing off.
    renew_for(&world, 10, 0..0).await;
    assert_eq!(ever_marked(&world), [""; 0]);
    renew_for(&world, 30, 0..2).await;
    assert_eq!(ever_marked(&world), ["n2"]);
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn nodes_are_not_marked_while_others_are_still_reconnecting() {
    let world = with_leased_nodes(20).await;
    for connected in 1..20 {
        renew_for(&world, 10, 0..connected).await;
    }
    // The last one may have just timed out, and be backing off.
    renew_for(&world, 10, 0..19).await;
    assert_eq!(ever_marked(&world), [""; 0]);
    renew_for(&world, 20, 0..19).await;
    assert_eq!(ever_marked(&world), ["n19"]);
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_pod_is_not_marked_because_the_informer_missed_its_nodes_return() {
    let world = with_leased_nodes(2).await;
    renew_for(&world, 70, 0..1).await;
    assert_eq!(ever_marked(&world), ["n1"]);
    world.fake.mute("nodes");
    world.fake.edit("nodes", "", "n1", |node| node["status"] = ready_node("n1")["status"].clone());
    let status = json!({"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]});
    let spec = json!({"nodeName": "n1", "containers": []});
    world
        .fake
        .put("pods", json!({"metadata": {"name": "p", "namespace": "n"}, "spec": spec, "status": status}));
    renew_for(&world, 20, 0..2).await;
    assert_eq!(readiness(&world), "True");
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn healthy_nodes_add_nothing_to_the_cost_of_a_dead_one() {
    let mut costs = Vec::new();
    for count in [20, 200] {
        let world = with_leased_nodes(count).await;
        renew_for(&world, 30, 0..count).await;
        let before = (client::objects_read(), world.fake.written());
        renew_for(&world, 100, 1..count).await;
        assert_eq!(ever_marked(&world), ["n0"]);
        // The informer reads one object for each renewal.
        let renewals = 10 * count as u64;
        costs.push((client::objects_read() - before.0 - renewals, world.fake.written() - before.1));
        world.stop().await;
    }
    assert_eq!(costs[0], costs[1]);
}
