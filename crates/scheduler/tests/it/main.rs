//! Integration tests that run the whole scheduler against an in-memory API server, on virtual time.

mod api;
mod devices;
mod faults;
mod gangs;
mod permit;
mod upstream_replay;

use std::sync::Arc;
use std::time::Duration;

use api::{Api, Outage};
use apimachinery::clock::{Clock, Entropy};
use client::SharedInformers;
use scheduler::{Config, Scheduler};
use tokio_util::sync::CancellationToken;
use tree::{Value, json};

struct FixedEnvironment;

impl Clock for FixedEnvironment {
    fn now(&self) -> jiff::Timestamp {
        "2026-01-01T00:00:00Z".parse().unwrap()
    }
}

impl Entropy for FixedEnvironment {
    fn fill(&self, bytes: &mut [u8]) {
        bytes.fill(0);
    }
}

fn scheduler(api: &Api) -> Scheduler {
    scheduler_with(api, Config::default())
}

fn scheduler_with(api: &Api, config: Config) -> Scheduler {
    let informers = SharedInformers::new(api.client(), Arc::new(FixedEnvironment));
    Scheduler::build(config, api.client(), Arc::new(FixedEnvironment), Arc::new(FixedEnvironment), informers)
        .unwrap()
}

fn start(api: &Api) -> CancellationToken {
    let shutdown = CancellationToken::new();
    tokio::spawn(scheduler(api).run(tasks::Tasks::new(shutdown.clone())));
    shutdown
}

fn node(name: &str, cpu: &str) -> Value {
    json!({"metadata": {"name": name}, "status": {"allocatable": {"cpu": cpu, "memory": "1Gi", "pods": "10000"}}})
}

fn pod(name: &str, cpu: &str) -> Value {
    json!({"metadata": {"name": name, "namespace": "n"}, "spec": {"containers":
        [{"name": "c", "image": "i", "resources": {"requests": {"cpu": cpu}}}]}})
}

fn node_of(api: &Api, pod: &str) -> String {
    api.pod(pod)["spec"]["nodeName"].as_str().unwrap_or_default().to_owned()
}

async fn pass(seconds: u64) {
    tokio::time::sleep(Duration::from_secs(seconds)).await;
}

#[tokio::test(start_paused = true)]
async fn waiting_pods_are_bound() {
    let api = Api::default();
    for index in 0..20 {
        api.put("nodes", node(&format!("n{index}"), "100"));
    }
    for index in 0..2000 {
        api.put("pods", pod(&format!("p{index}"), "1"));
    }
    let mut foreign = pod("foreign", "1");
    foreign["spec"]["schedulerName"] = "other".into();
    api.put("pods", foreign);
    let shutdown = start(&api);
    pass(1).await;
    let mut counts = std::collections::BTreeMap::<String, usize>::new();
    (0..2000).for_each(|index| *counts.entry(node_of(&api, &format!("p{index}"))).or_default() += 1);
    assert_eq!(counts.into_values().collect::<Vec<_>>(), [100; 20], "each node has room for as many");
    assert_eq!(node_of(&api, "foreign"), "");
    assert!(
        api.events().iter().any(|event| event.starts_with("Scheduled p0: Successfully assigned n/p0 to n"))
    );
    shutdown.cancel();
}

#[tokio::test(start_paused = true)]
async fn an_idle_scheduler_sleeps_however_old_it_is() {
    let api = Api::default();
    api.put("nodes", node("one", "1"));
    let (mut run, mut polls) = (scheduler(&api).run(tasks::Tasks::default()), 0);
    let counted = tokio::spawn(std::future::poll_fn(move |context| {
        polls += 1;
        // Otherwise virtual time would stand still, and the test would never end.
        assert!(polls < 1000, "it does not sleep");
        run.as_mut().poll(context)
    }));
    pass(25 * 3600).await;
    assert!(!counted.is_finished());
    api.put("pods", pod("p", "1"));
    pass(1).await;
    assert_eq!(node_of(&api, "p"), "one");
}

#[tokio::test(start_paused = true)]
async fn what_does_not_fit_gets_a_reason_and_is_retried() {
    let api = Api::default();
    api.put("nodes", node("small", "1"));
    api.put("pods", pod("p", "2"));
    let _shutdown = start(&api).drop_guard();
    pass(1).await;
    let condition = api.pod("p")["status"]["conditions"][0].clone();
    let message = "0/1 nodes are available: 1 Insufficient cpu. preemption: 0/1 nodes are \
                   available: 1 Preemption is not helpful for scheduling.";
    assert_eq!(
        (condition["reason"].as_str(), condition["message"].as_str()),
        (Some("Unschedulable"), Some(message))
    );
    assert_eq!(api.events(), [format!("FailedScheduling p: {message}")]);
    // A node that does not help is no reason to try again.
    api.put("nodes", node("as-small", "1"));
    pass(20).await;
    assert_eq!(api.events().len(), 1);
    api.put("nodes", node("large", "2"));
    pass(1).await;
    assert_eq!(node_of(&api, "p"), "large");
    // Freed capacity is noticed.
    api.put("pods", pod("q", "2"));
    pass(20).await;
    assert_eq!(node_of(&api, "q"), "");
    api.delete("pods", "p");
    pass(1).await;
    assert_eq!(node_of(&api, "q"), "large");
}

#[tokio::test(start_paused = true)]
async fn many_waiting_pods_of_a_workload_get_all_the_space_that_appears() {
    let api = Api::default();
    let names: Vec<String> = (0..30).map(|number| format!("p{number}")).collect();
    let bound = || names.iter().filter(|name| !node_of(&api, name).is_empty()).count();
    api.put("nodes", node("first", "1"));
    api.put("pods", pod("large", "1"));
    let _shutdown = start(&api).drop_guard();
    pass(1).await;
    names.iter().for_each(|name| api.put("pods", pod(name, "250m")));
    pass(1).await;
    assert_eq!(bound(), 0);
    api.delete("pods", "large");
    pass(1).await;
    assert_eq!(bound(), 4);
    api.put("nodes", node("second", "2"));
    pass(1).await;
    assert_eq!(bound(), 12);
}

#[tokio::test(start_paused = true)]
async fn a_binding_that_fails_frees_the_place() {
    let api = Api::default();
    api.put("nodes", node("one", "1"));
    (0..4).for_each(|_| api.refuse(500, "InternalError"));
    api.put("pods", pod("p", "1"));
    let _shutdown = start(&api).drop_guard();
    tokio::time::sleep(Duration::from_millis(500)).await;
    assert_eq!((node_of(&api, "p"), api.bindings()), (String::new(), 4));
    let reason = api.pod("p")["status"]["conditions"][0]["reason"].clone();
    assert_eq!(reason, "SchedulerError");
    // Another pod may take the space during its back-off.
    api.put("pods", pod("q", "1"));
    tokio::time::sleep(Duration::from_millis(100)).await;
    assert_eq!(node_of(&api, "q"), "one");
    api.delete("pods", "q");
    pass(5).await;
    assert_eq!(node_of(&api, "p"), "one");
}

#[tokio::test(start_paused = true)]
async fn a_binding_is_sent_again_after_a_transient_error() {
    let api = Api::default();
    api.put("nodes", node("one", "1"));
    api.refuse(500, "InternalError");
    api.refuse(503, "ServiceUnavailable");
    api.put("pods", pod("p", "1"));
    let _shutdown = start(&api).drop_guard();
    pass(5).await;
    assert_eq!(api.events(), ["Scheduled p: Successfully assigned n/p to one"]);
}

#[tokio::test(start_paused = true)]
async fn plugins_are_measured_in_a_sample_of_the_cycles() {
    let api = Api::default();
    api.put("nodes", node("one", "100"));
    (0..20).for_each(|index| api.put("pods", pod(&format!("p{index}"), "1")));
    let (scheduler, mut registry) = (scheduler(&api), prometheus_client::registry::Registry::default());
    scheduler.view().register(&mut registry);
    tokio::spawn(scheduler.run(tasks::Tasks::default()));
    pass(1).await;
    api.put("pods", pod("large", "100"));
    pass(1).await;
    let mut text = String::new();
    prometheus_client::encoding::text::encode(&mut text, &registry).unwrap();
    for (point, plugin, status, count) in [
        ("PreFilter", "VolumeBinding", "Skip", 2),
        ("Filter", "NodeResourcesFit", "Unschedulable", 1),
        ("Score", "NodeResourcesFit", "Success", 1),
        ("PostFilter", "DefaultPreemption", "Unschedulable", 1),
        ("Bind", "DefaultBinder", "Success", 1),
    ] {
        let labels = format!("extension_point={point:?},plugin={plugin:?},status={status:?}");
        let line = format!("scheduler_plugin_execution_duration_seconds_count{{{labels}}} {count}\n");
        assert!(text.contains(&line), "{line}");
    }
    assert!(text.contains("scheduler_scheduling_algorithm_duration_seconds_count 21\n"));
}

/// Until the outcome of a binding is known, no other pod gets its space.
#[tokio::test(start_paused = true)]
async fn a_binding_without_a_response_holds_the_place() {
    let api = Api::default();
    api.put("nodes", node("one", "1"));
    let _shutdown = start(&api).drop_guard();
    api.set_outage(Outage::AfterBinding);
    api.put("pods", pod("p", "1"));
    pass(1).await;
    assert_eq!(api.events(), ["Scheduled p: Successfully assigned n/p to one"]);
    api.delete("pods", "p");

    api.set_outage(Outage::Always);
    api.put("pods", pod("q", "1"));
    pass(1).await;
    api.put("pods", pod("r", "1"));
    pass(20).await;
    assert_eq!(api.pod("r")["status"]["conditions"][0]["reason"], "Unschedulable");
    assert_eq!(node_of(&api, "q"), "");
    api.set_outage(Outage::Never);
    pass(20).await;
    let bound = ["q", "r"].map(|name| node_of(&api, name));
    assert!(bound == ["one", ""] || bound == ["", "one"], "{bound:?}");
}

#[tokio::test(start_paused = true)]
async fn gates_and_late_nodes() {
    let api = Api::default();
    let mut gated = pod("p", "1");
    gated["spec"]["schedulingGates"] = json!([{"name": "g"}]);
    api.put("pods", gated);
    api.put("pods", pod("q", "1"));
    let _shutdown = start(&api).drop_guard();
    pass(3).await;
    let message = api.pod("q")["status"]["conditions"][0]["message"].clone();
    assert_eq!(message, "no nodes available to schedule pods");
    api.put("nodes", node("one", "2"));
    pass(1).await;
    assert_eq!((node_of(&api, "p"), node_of(&api, "q")), (String::new(), "one".to_owned()));
    let mut free = api.pod("p");
    free["spec"]["schedulingGates"] = json!(null);
    api.put("pods", free);
    pass(1).await;
    assert_eq!(node_of(&api, "p"), "one");
}

#[tokio::test(start_paused = true)]
async fn the_end_of_a_nomination_is_noticed() {
    for end in ["deleted", "taken back", "bound elsewhere"] {
        let api = Api::default();
        api.put("nodes", node("one", "1"));
        // The gate keeps it waiting.
        let mut first = pod("first", "1");
        first["spec"]["schedulingGates"] = json!([{"name": "g"}]);
        first["status"] = json!({"nominatedNodeName": "one"});
        api.put("pods", first);
        api.put("pods", pod("p", "1"));
        let _shutdown = start(&api).drop_guard();
        pass(20).await;
        assert_eq!(node_of(&api, "p"), "", "{end}");
        let mut first = api.pod("first");
        first["status"] = json!({});
        if end == "bound elsewhere" {
            first["spec"]["nodeName"] = "other".into();
        }
        match end {
            "deleted" => api.delete("pods", "first"),
            _ => api.put("pods", first),
        }
        pass(1).await;
        assert_eq!(node_of(&api, "p"), "one", "{end}");
    }
}

#[tokio::test(start_paused = true)]
async fn another_reason_is_no_transition() {
    let api = Api::default();
    api.put("pods", pod("p", "2"));
    let _shutdown = start(&api).drop_guard();
    pass(1).await;
    let condition = || api.pod("p")["status"]["conditions"][0].clone();
    assert_eq!(condition()["lastTransitionTime"], "2026-01-01T00:00:00Z");
    api.put("nodes", node("small", "1"));
    pass(5).await;
    // This fake API does not merge, so the condition is exactly the patch.
    assert!(condition()["message"].as_str().unwrap().contains("Insufficient cpu"));
    assert!(condition()["lastTransitionTime"].is_null());
}

/// Otherwise a bound pod would be marked as unschedulable.
#[tokio::test(start_paused = true)]
async fn a_pod_is_not_bound_while_its_refusal_is_on_the_way() {
    let api = Api::default();
    api.delay_status(10);
    api.put("pods", pod("p", "1"));
    let _shutdown = start(&api).drop_guard();
    pass(1).await;
    api.put("nodes", node("one", "1"));
    pass(5).await;
    assert_eq!(api.bindings(), 0);
    pass(10).await;
    assert_eq!(node_of(&api, "p"), "one");
}

#[tokio::test(start_paused = true)]
async fn a_pod_whose_binding_a_restore_has_undone_is_bound_again() {
    let api = Api::default();
    api.put("nodes", node("one", "1"));
    api.put("pods", pod("p", "1"));
    let saved = api.pod("p");
    let _shutdown = start(&api).drop_guard();
    pass(1).await;
    api.put("pods", saved);
    pass(1).await;
    assert_eq!((node_of(&api, "p"), api.bindings()), ("one".to_owned(), 2));
}
