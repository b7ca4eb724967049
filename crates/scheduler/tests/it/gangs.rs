//! Pod groups: the basic and gang policies, and preemption for and of groups.

use ::api::feature_gates::Gates;
use scheduler::Config;
use tokio_util::sync::{CancellationToken, DropGuard};
use tree::{Value, json};

use crate::api::Api;
use crate::{devices, node, node_of, pass, pod, scheduler_with};

/// A scheduler with pod groups, and nodes `n0`, `n1`, … of one CPU each.
fn cluster(nodes: usize) -> (Api, DropGuard) {
    let api = Api::default();
    (0..nodes).for_each(|number| add_node(&api, number));
    let stop = start(&api, Config::default());
    (api, stop)
}

fn start(api: &Api, config: Config) -> DropGuard {
    let config = Config { gates: Gates::parse("GenericWorkload=true").unwrap(), ..config };
    let shutdown = CancellationToken::new();
    tokio::spawn(scheduler_with(api, config).run(tasks::Tasks::new(shutdown.clone())));
    shutdown.drop_guard()
}

fn add_node(api: &Api, number: usize) {
    let mut node = node(&format!("n{number}"), "1");
    node["metadata"]["labels"] = json!({"zone": "z"});
    api.put("nodes", node);
}

/// With `min_count` 0, it has the basic policy.
fn group(name: &str, min_count: usize, priority: i32) -> Value {
    let policy = if min_count == 0 { json!({"basic": {}}) } else { json!({"gang": {"minCount": min_count}}) };
    json!({"metadata": {"name": name, "namespace": "n", "uid": name},
        "spec": {"schedulingPolicy": policy, "priority": priority}})
}

/// A pod of one CPU. Its group is its name without the number.
fn member(name: &str, priority: i32) -> Value {
    let mut pod = loner(name, priority, "");
    pod["spec"]["schedulingGroup"] = json!({"podGroupName": name.trim_end_matches(char::is_numeric)});
    pod
}

fn loner(name: &str, priority: i32, node: &str) -> Value {
    let mut pod = pod(name, "1");
    pod["spec"]["priority"] = json!(priority);
    if !node.is_empty() {
        pod["spec"]["nodeName"] = json!(node);
    }
    pod
}

fn add_members(api: &Api, names: &[&str], priority: i32) {
    names.iter().for_each(|name| api.put("pods", member(name, priority)));
}

fn bound(api: &Api, names: &[&str]) -> usize {
    names.iter().filter(|name| !node_of(api, name).is_empty()).count()
}

fn terminating<'a>(api: &Api, names: &[&'a str]) -> Vec<&'a str> {
    let is_terminating = |name: &&str| !api.pod(name)["metadata"]["deletionTimestamp"].is_null();
    names.iter().copied().filter(is_terminating).collect()
}

/// The first condition, as `status reason: message`.
fn condition(object: &Value) -> String {
    let text = |field: &str| object["status"]["conditions"][0][field].as_str().unwrap_or_default();
    format!("{} {}: {}", text("status"), text("reason"), text("message"))
}

const G: [&str; 3] = ["g0", "g1", "g2"];

#[tokio::test(start_paused = true)]
async fn pods_wait_for_their_group_and_for_each_other() {
    let (api, _stop) = cluster(9);
    add_members(&api, &["g0", "g1", "basic0", "basic1"], 0);
    pass(400).await;
    assert_eq!((api.bindings(), api.events()), (0, Vec::new()));
    api.put("podgroups", group("g", 3, 0));
    api.put("podgroups", group("basic", 0, 0));
    pass(1).await;
    assert_eq!((bound(&api, &["g0", "g1"]), bound(&api, &["basic0", "basic1"])), (0, 2));
    let mut gated = member("g2", 0);
    gated["spec"]["schedulingGates"] = json!([{"name": "g"}]);
    api.put("pods", gated);
    pass(1).await;
    assert_eq!(bound(&api, &G), 0);
    let mut free = api.pod("g2");
    free["spec"]["schedulingGates"] = json!(null);
    api.put("pods", free);
    pass(1).await;
    assert_eq!(bound(&api, &G), 3);
    for name in ["g", "basic"] {
        assert_eq!(condition(&api.get("podgroups", name)), "True Scheduled: ");
    }
}

#[tokio::test(start_paused = true)]
async fn without_the_feature_gate_a_group_is_ignored() {
    let api = Api::default();
    add_node(&api, 0);
    add_members(&api, &["g0"], 0);
    let _stop = crate::start(&api).drop_guard();
    pass(1).await;
    assert_eq!(node_of(&api, "g0"), "n0");
}

#[tokio::test(start_paused = true)]
async fn a_gang_that_does_not_fit_holds_no_space() {
    let (api, _stop) = cluster(2);
    api.put("podgroups", group("g", 3, 0));
    add_members(&api, &G, 0);
    pass(20).await;
    let why = "minCount (3) cannot be satisfied: 2 scheduled, 0 remaining, pod group preemption: No preemption \
               victims found for incoming preemptor";
    assert_eq!(condition(&api.get("podgroups", "g")), format!("False Unschedulable: {why}"));
    assert_eq!(condition(&api.pod("g0")), format!("False Unschedulable: pod group is unschedulable, {why}"));
    assert_eq!(
        condition(&api.pod("g2")),
        "False Unschedulable: 0/2 nodes are available: 2 Insufficient cpu."
    );
    assert_eq!(api.bindings(), 0);
    api.put("pods", loner("p", 0, ""));
    pass(1).await;
    add_node(&api, 2);
    pass(1).await;
    assert_eq!((bound(&api, &["p"]), bound(&api, &G)), (1, 0));
    api.delete("pods", "p");
    pass(1).await;
    assert_eq!(bound(&api, &G), 3);
    assert_eq!(condition(&api.get("podgroups", "g")), "True Scheduled: ");
}

#[tokio::test(start_paused = true)]
async fn two_gangs_run_one_after_the_other() {
    let (api, _stop) = cluster(30);
    let names = |gang: &str| (0..20).map(|number| format!("{gang}{number}")).collect::<Vec<_>>();
    let (a, b) = (names("a"), names("b"));
    let [a, b] = [&a, &b].map(|names| names.iter().map(String::as_str).collect::<Vec<_>>());
    api.put("podgroups", group("a", 20, 0));
    api.put("podgroups", group("b", 20, 0));
    for (one, other) in a.iter().zip(&b) {
        add_members(&api, &[one, other], 0);
        pass(1).await;
    }
    let (first, second) = if bound(&api, &a) > 0 { (a, b) } else { (b, a) };
    assert_eq!((bound(&api, &first), bound(&api, &second)), (20, 0));
    for (number, name) in first.iter().enumerate() {
        api.delete("pods", name);
        pass(1).await;
        assert_eq!(bound(&api, &second), if number < 9 { 0 } else { 20 }, "{number}");
    }
}

#[tokio::test(start_paused = true)]
async fn pods_beyond_the_minimum_are_scheduled_one_by_one() {
    let (api, _stop) = cluster(2);
    let all = ["g0", "g1", "g2", "g3"];
    api.put("podgroups", group("g", 4, 0));
    add_members(&api, &all, 0);
    pass(20).await;
    assert_eq!(bound(&api, &all), 0);
    api.put("podgroups", group("g", 2, 0));
    pass(1).await;
    assert_eq!(bound(&api, &all), 2);
    add_node(&api, 2);
    pass(1).await;
    assert_eq!(bound(&api, &all), 3);
    assert_eq!(condition(&api.get("podgroups", "g")), "True Scheduled: ");
}

#[tokio::test(start_paused = true)]
async fn bound_pods_count_unless_they_are_terminating() {
    let (api, _stop) = cluster(9);
    let running = |name: &str, node: &str| {
        let mut pod = member(name, 0);
        pod["spec"]["nodeName"] = json!(node);
        pod
    };
    api.put("podgroups", group("g", 2, 0));
    let mut leaving = running("g0", "n0");
    leaving["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:00Z");
    api.put("pods", leaving);
    add_members(&api, &["g1"], 0);
    pass(20).await;
    assert_eq!(api.bindings(), 0);
    api.put("pods", running("g2", "n2"));
    pass(1).await;
    assert_eq!(bound(&api, &["g1"]), 1);
}

#[tokio::test(start_paused = true)]
async fn a_binding_that_fails_is_repeated() {
    let (api, _stop) = cluster(3);
    api.refuse(403, "Forbidden");
    api.put("podgroups", group("g", 3, 0));
    add_members(&api, &G, 0);
    pass(5).await;
    assert_eq!((bound(&api, &G), api.bindings()), (3, 4));
}

/// Otherwise a bound pod would be marked as unschedulable.
#[tokio::test(start_paused = true)]
async fn a_gang_is_not_bound_while_a_refusal_is_on_the_way() {
    let (api, _stop) = cluster(2);
    api.delay_status(10);
    api.put("podgroups", group("g", 3, 0));
    add_members(&api, &G, 0);
    pass(1).await;
    add_node(&api, 2);
    pass(5).await;
    assert_eq!(api.bindings(), 0);
    pass(10).await;
    assert_eq!(bound(&api, &G), 3);
}

#[tokio::test(start_paused = true)]
async fn a_group_of_the_older_release_has_the_priority_of_its_members() {
    let (api, _stop) = cluster(3);
    let mut old = group("g", 3, 0);
    old["spec"]["priority"] = json!(null);
    api.put("podgroups", old);
    add_members(&api, &G, 7);
    pass(1).await;
    assert_eq!(bound(&api, &G), 3);
}

#[tokio::test(start_paused = true)]
async fn members_must_have_the_priority_of_their_group() {
    for min_count in [0, 2] {
        let (api, _stop) = cluster(3);
        add_members(&api, &["g0", "g1"], 5);
        add_members(&api, &["g2"], 7);
        pass(1).await;
        api.put("podgroups", group("g", min_count, 5));
        pass(20).await;
        let why = "False SchedulerError: all pods in a single pod group should have the same priority as the pod \
                   group's priority, got 7 and 5";
        assert_eq!([condition(&api.get("podgroups", "g")), condition(&api.pod("g0"))], [why, why]);
        assert_eq!(api.bindings(), 0);
        api.delete("pods", "g2");
        pass(20).await;
        assert_eq!(bound(&api, &["g0", "g1"]), 2);
    }
}

#[tokio::test(start_paused = true)]
async fn a_gang_preempts_only_if_all_of_it_fits_then() {
    let (api, _stop) = cluster(3);
    let others = ["low", "lower", "high"];
    for (name, priority, node) in [("low", 2, "n0"), ("lower", 1, "n1"), ("high", 99, "n2")] {
        api.put("pods", loner(name, priority, node));
    }
    api.put("podgroups", group("g", 3, 10));
    add_members(&api, &G, 10);
    pass(20).await;
    assert_eq!(terminating(&api, &others), [""; 0]);
    add_node(&api, 3);
    pass(20).await;
    assert_eq!(terminating(&api, &others), ["low", "lower"]);
    assert!(api.events().contains(&"Preempted low: Preempted by podgroup g on node cluster".to_owned()));
    // The space is kept for the gang until its last victim is gone.
    api.delete("pods", "low");
    api.put("pods", loner("late", 5, ""));
    pass(20).await;
    assert_eq!(api.bindings(), 0);
    api.delete("pods", "lower");
    pass(1).await;
    assert_eq!((bound(&api, &G), bound(&api, &["late"])), (3, 0));
}

#[tokio::test(start_paused = true)]
async fn a_gang_spares_what_is_not_in_its_way() {
    let (api, _stop) = cluster(3);
    let small = |name: &str, priority: i32, node: &str| {
        let mut pod = loner(name, priority, node);
        pod["spec"]["containers"][0]["resources"] = json!({});
        pod
    };
    api.put("pods", loner("large", 1, "n0"));
    api.put("pods", small("small", 1, "n0"));
    // It repels the gang from the whole zone, from a node that the gang cannot use anyway.
    let mut repelling = small("repelling", 1, "n2");
    let term = json!({"labelSelector": {"matchLabels": {"gang": "g"}}, "topologyKey": "zone"});
    repelling["spec"]["affinity"] =
        json!({"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term]}});
    api.put("pods", repelling);
    api.put("pods", loner("high", 99, "n2"));
    api.put("podgroups", group("g", 2, 10));
    for name in ["g0", "g1"] {
        let mut pod = member(name, 10);
        pod["metadata"]["labels"] = json!({"gang": "g"});
        api.put("pods", pod);
    }
    pass(20).await;
    assert_eq!(terminating(&api, &["large", "small", "repelling", "high"]), ["large", "repelling"]);
}

#[tokio::test(start_paused = true)]
async fn a_gang_that_loses_a_pod_gives_up_its_nominated_nodes() {
    let (api, _stop) = cluster(2);
    api.put("pods", loner("low", 1, "n0"));
    api.put("podgroups", group("g", 2, 10));
    add_members(&api, &["g0", "g1"], 10);
    pass(20).await;
    assert!(api.pod("g0")["status"]["nominatedNodeName"].is_string());
    api.delete("pods", "g1");
    pass(1).await;
    assert!(api.pod("g0")["status"]["nominatedNodeName"].is_null());
}

#[tokio::test(start_paused = true)]
async fn the_disruption_mode_decides_how_much_of_a_group_is_preempted() {
    for (mode, by_gang, victims) in
        [("single", false, 1), ("all", false, 3), ("single", true, 1), ("all", true, 3)]
    {
        let (api, _stop) = cluster(3);
        let mut victim = group("g", 3, 1);
        victim["spec"]["disruptionMode"][mode] = json!({});
        api.put("podgroups", victim);
        api.put("podgroups", group("urgent", 1, 10));
        add_members(&api, &G, 1);
        pass(1).await;
        api.put("pods", if by_gang { member("urgent0", 10) } else { loner("urgent0", 10, "") });
        pass(20).await;
        let gone = terminating(&api, &G);
        assert_eq!(gone.len(), victims, "{mode} {by_gang}");
        gone.iter().for_each(|name| api.delete("pods", name));
        pass(1).await;
        assert_eq!(bound(&api, &["urgent0"]), 1, "{mode} {by_gang}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_gang_that_does_not_fit_holds_no_device() {
    let api = devices::cluster(json!(null));
    let _stop = start(&api, Config::default());
    api.put("podgroups", group("g", 2, 0));
    for name in ["g0", "g1", "p"] {
        let mut pod = devices::claiming(name);
        if name != "p" {
            pod["spec"]["schedulingGroup"] = json!({"podGroupName": "g"});
        }
        api.put("pods", pod);
        pass(1).await;
        devices::make_claim(&api, name);
        pass(20).await;
    }
    assert!(condition(&api.get("podgroups", "g")).contains("1 scheduled, 0 remaining"));
    assert_eq!((bound(&api, &["g0", "g1"]), node_of(&api, "p").as_str()), (0, "b"));
}

#[tokio::test(start_paused = true)]
async fn a_gang_does_not_bypass_an_extender() {
    let api = Api::default();
    add_node(&api, 0);
    let extender =
        tree::from_value(json!({"urlPrefix": "http://127.0.0.1:1", "filterVerb": "filter"})).unwrap();
    let _stop = start(&api, Config { extenders: vec![extender], ..Config::default() });
    api.put("podgroups", group("g", 1, 0));
    add_members(&api, &["g0"], 0);
    pass(5).await;
    assert!(condition(&api.pod("g0")).starts_with("False SchedulerError: gang scheduling is not supported"));
    assert_eq!(api.bindings(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_profile_can_turn_off_preemption_for_gangs() {
    let api = Api::default();
    add_node(&api, 0);
    let profile = json!({"plugins": {"podGroupPostFilter": {"disabled": [{"name": "DefaultPreemption"}]}}});
    let _stop =
        start(&api, Config { profiles: vec![tree::from_value(profile).unwrap()], ..Config::default() });
    api.put("pods", loner("low", 1, "n0"));
    api.put("podgroups", group("g", 1, 10));
    add_members(&api, &["g0"], 10);
    pass(20).await;
    assert_eq!(terminating(&api, &["low"]), [""; 0]);
}

/// Gangs, their pods and nodes appear in any order, and gangs end. No gang is ever bound in part, and none waits
/// while there is space for it.
#[tokio::test(start_paused = true)]
async fn gangs_in_any_order() {
    for seed in 1..=40_u64 {
        let mut state = seed;
        let mut random = |below: usize| {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            (state >> 33) as usize % below
        };
        let ((api, _stop), nodes) = (cluster(0), 12);
        let mut steps: Vec<_> =
            (0..nodes).map(|number| ("nodes", node(&format!("n{number}"), "1"))).collect();
        let mut gangs = Vec::new();
        for name in ["a", "b", "c", "d"] {
            let members: Vec<String> = (0..=random(nodes)).map(|number| format!("{name}{number}")).collect();
            steps.push(("podgroups", group(name, members.len(), 0)));
            steps.extend(members.iter().map(|name| ("pods", member(name, 0))));
            gangs.push(members);
        }
        pass(1).await;
        while !steps.is_empty() {
            let (resource, object) = steps.swap_remove(random(steps.len()));
            api.put(resource, object);
            for _ in 0..random(8) {
                tokio::task::yield_now().await;
            }
        }
        while !gangs.is_empty() {
            pass(1).await;
            let count =
                |gang: &Vec<String>| gang.iter().filter(|name| !node_of(&api, name).is_empty()).count();
            let free = nodes - gangs.iter().map(count).sum::<usize>();
            for gang in &gangs {
                assert!(
                    count(gang) == gang.len() || count(gang) == 0 && gang.len() > free,
                    "{seed} {gang:?}"
                );
            }
            let running = gangs.iter().position(|gang| count(gang) > 0).unwrap();
            gangs.remove(running).iter().for_each(|name| api.delete("pods", name));
        }
    }
}
