//! Writes that fail, hang or are undone.

use tokio_util::sync::CancellationToken;
use tree::json;

use crate::api::Api;
use crate::{node, node_of, pass, pod, scheduler, start};

fn put(api: &Api, name: &str, cpu: &str, priority: i32, node: &str) {
    let mut pod = pod(name, cpu);
    pod["spec"]["priority"] = priority.into();
    if !node.is_empty() {
        pod["spec"]["nodeName"] = node.into();
    }
    api.put("pods", pod);
}

fn leaves(api: &Api, pod: &str) -> bool {
    api.pod(pod)["metadata"]["deletionTimestamp"].is_string()
}

/// `x` has preempted `a`, but its status does not show that.
async fn preempted() -> Api {
    let api = Api::default();
    api.put("nodes", node("one", "2"));
    put(&api, "a", "1", 5, "one");
    put(&api, "x", "2", 9, "");
    api.refuse_status("x");
    start(&api);
    pass(1).await;
    assert!(leaves(&api, "a"));
    api
}

#[tokio::test(start_paused = true)]
async fn a_nomination_is_written_later_and_costs_no_second_victim() {
    let api = preempted().await;
    put(&api, "cheaper", "2", 1, "two");
    pass(1).await;
    api.put("nodes", node("two", "2"));
    pass(30).await;
    api.refuse_status("");
    pass(30).await;
    assert!(!leaves(&api, "cheaper"));
    let status = &api.pod("x")["status"];
    assert_eq!(status["nominatedNodeName"], "one");
    assert_eq!(status["conditions"][0]["reason"], "Unschedulable");
}

#[tokio::test(start_paused = true)]
async fn the_end_of_a_nomination_that_was_never_written_is_noticed() {
    let api = preempted().await;
    put(&api, "y", "1", 0, "");
    pass(15).await;
    assert_eq!(node_of(&api, "y"), "");
    api.delete("pods", "x");
    pass(15).await;
    assert_eq!(node_of(&api, "y"), "one");
}

#[tokio::test(start_paused = true)]
async fn a_write_that_hangs_does_not_keep_a_scheduler_from_ending() {
    let (api, shutdown) = (Api::default(), CancellationToken::new());
    put(&api, "p", "1", 0, "");
    api.delay_status(3600);
    let running = tokio::spawn(scheduler(&api).run(tasks::Tasks::new(shutdown.clone())));
    pass(1).await;
    shutdown.cancel();
    pass(15).await;
    assert!(running.is_finished());
}

#[tokio::test(start_paused = true)]
async fn so_is_its_end_by_a_binding_elsewhere() {
    let api = preempted().await;
    put(&api, "y", "1", 0, "");
    pass(15).await;
    let mut bound = api.pod("x");
    bound["spec"]["nodeName"] = "elsewhere".into();
    api.put("pods", bound);
    pass(15).await;
    assert_eq!(node_of(&api, "y"), "one");
}

#[tokio::test(start_paused = true)]
async fn the_node_of_an_unwritten_nomination_comes_first() {
    let api = preempted().await;
    api.delete("pods", "a");
    api.put("nodes", node("roomy", "64"));
    pass(15).await;
    assert_eq!(node_of(&api, "x"), "one");
}

#[tokio::test(start_paused = true)]
async fn a_volume_that_loses_its_claim_is_claimed_again() {
    let (api, size) = (Api::default(), json!({"storage": "1Gi"}));
    api.put("nodes", node("one", "2"));
    api.put(
        "storageclasses",
        json!({"metadata": {"name": "s"}, "volumeBindingMode": "WaitForFirstConsumer",
        "provisioner": "kubernetes.io/no-provisioner"}),
    );
    let free = json!({"metadata": {"name": "v", "uid": "v"}, "status": {"phase": "Available"},
        "spec": {"storageClassName": "s", "accessModes": ["ReadWriteOnce"], "capacity": size}});
    api.put("persistentvolumes", free.clone());
    api.put("persistentvolumeclaims", json!({"metadata": {"name": "c", "namespace": "n"},
        "spec": {"storageClassName": "s", "accessModes": ["ReadWriteOnce"], "resources": {"requests": size}}}));
    let mut user = pod("p", "1");
    user["spec"]["volumes"] = json!([{"name": "d", "persistentVolumeClaim": {"claimName": "c"}}]);
    api.put("pods", user);
    start(&api);
    for _ in 0..2 {
        pass(15).await;
        assert_eq!(api.get("persistentvolumes", "v")["spec"]["claimRef"]["name"], "c");
        api.put("persistentvolumes", free.clone());
    }
}

#[tokio::test(start_paused = true)]
async fn an_unwritten_nomination_yields_to_a_more_important_one() {
    let api = preempted().await;
    put(&api, "first", "2", 99, "");
    put(&api, "cheaper", "2", 1, "two");
    pass(1).await;
    api.put("nodes", node("two", "2"));
    pass(30).await;
    assert_eq!(api.pod("first")["status"]["nominatedNodeName"], "one");
    assert!(leaves(&api, "cheaper"));
}
