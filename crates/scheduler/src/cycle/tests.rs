use tree::{Value, json};

use super::*;
use crate::plugins::default_plugins;
use crate::trial::{Trial, handle};

fn node(name: &str, spec: Value, labels: Value) -> Value {
    json!({
        "metadata": {"name": name, "labels": labels}, "spec": spec,
        "status": {"allocatable": {"cpu": "2", "memory": "4Gi", "pods": "3"},
                   "images": [{"names": ["app:1"], "sizeBytes": 500_000_000}]},
    })
}

fn pod(name: &str, spec: &Value) -> Value {
    let mut whole = json!({"containers": [{"name": "c", "image": "x"}]});
    whole.as_object_mut().unwrap().extend(spec.as_object().unwrap().clone());
    json!({"metadata": {"name": name, "namespace": "default"}, "spec": whole})
}

fn cluster(nodes: &[Value], placed: &[(&str, Value)]) -> Trial {
    let mut trial = Trial::new(default_plugins(&handle()).unwrap());
    for node in nodes {
        trial.set_node(node);
    }
    for (index, (node, spec)) in placed.iter().enumerate() {
        trial.place(pod(&format!("placed{index}"), spec), node);
    }
    trial
}

fn check(trial: &mut Trial, spec: Value, expect: &str) {
    let pod = trial.pod(pod("p", &spec));
    let got = trial.schedule(&pod, 0).unwrap_or_else(|why| why.into());
    assert_eq!(&*got, expect, "{spec}");
}

fn asks(cpu: &str) -> Value {
    json!({"containers": [{"name": "c", "image": "x", "resources": {"requests": {"cpu": cpu}}}]})
}

#[test]
fn no_nodes() {
    check(&mut cluster(&[], &[]), json!({}), "no nodes available to schedule pods");
}

#[test]
fn room() {
    let nodes = [node("a", json!({}), json!({})), node("b", json!({}), json!({}))];
    let mut one = cluster(&nodes, &[("a", asks("1500m"))]);
    check(&mut one, asks("1"), "b");
    check(&mut one, asks("3"), "0/2 nodes are available: 2 Insufficient cpu.");
    let mut full =
        cluster(&nodes, &[("a", asks("1500m")), ("b", json!({})), ("b", json!({})), ("b", json!({}))]);
    check(&mut full, asks("1"), "0/2 nodes are available: 1 Insufficient cpu, 1 Too many pods.");
    check(
        &mut one,
        json!({"containers": [{"name": "c", "resources": {"requests": {"example.com/gpu": "1"}}}]}),
        "0/2 nodes are available: 2 Insufficient example.com/gpu.",
    );
}

#[test]
fn nodes_that_refuse() {
    let taint = json!({"taints": [{"key": "dedicated", "value": "x", "effect": "NoSchedule"}]});
    let nodes =
        [node("a", taint, json!({})), node("b", json!({"unschedulable": true}), json!({"disk": "ssd"}))];
    let trial = &mut cluster(&nodes, &[]);
    check(
        trial,
        json!({}),
        "0/2 nodes are available: 1 node(s) had untolerated taint(s), 1 node(s) were unschedulable.",
    );
    check(trial, json!({"tolerations": [{"key": "dedicated", "operator": "Exists"}]}), "a");
    check(trial, json!({"tolerations": [{"operator": "Exists"}], "nodeSelector": {"disk": "ssd"}}), "b");
    check(
        trial,
        json!({"tolerations": [{"operator": "Exists"}], "nodeSelector": {"disk": "hdd"}}),
        "0/2 nodes are available: 2 node(s) didn't match Pod's node affinity/selector.",
    );
    let named = |names: Value| {
        json!({"tolerations": [{"key": "dedicated", "operator": "Exists"}], "affinity": {"nodeAffinity":
        {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [{"matchFields":
            [{"key": "metadata.name", "operator": "In", "values": names}]}]}}}})
    };
    check(trial, named(json!(["a"])), "a");
    check(
        trial,
        named(json!(["b"])),
        "0/2 nodes are available: 1 node(s) didn't satisfy plugin(s) [NodeAffinity], \
         1 node(s) were unschedulable.",
    );
}

#[test]
fn host_ports() {
    let port = |address: &str| {
        json!({"containers": [{"name": "c", "ports":
        [{"containerPort": 80, "hostPort": 80, "hostIP": address, "protocol": "TCP"}]}]})
    };
    let trial = &mut cluster(&[node("a", json!({}), json!({}))], &[("a", port("127.0.0.1"))]);
    check(trial, port("127.0.0.2"), "a");
    check(
        trial,
        port(""),
        "0/1 nodes are available: 1 node(s) didn't have free ports for the requested pod ports.",
    );
}

#[test]
fn best_nodes() {
    let prefer = json!({"taints": [{"key": "k", "effect": "PreferNoSchedule"}]});
    let nodes = [node("a", prefer, json!({})), node("b", json!({}), json!({}))];
    check(&mut cluster(&nodes, &[]), json!({}), "b");
    let nodes = [node("a", json!({}), json!({})), node("b", json!({}), json!({"zone": "b"}))];
    check(
        &mut cluster(&nodes, &[]),
        json!({"affinity": {"nodeAffinity":
        {"preferredDuringSchedulingIgnoredDuringExecution": [{"weight": 1, "preference": {"matchExpressions":
            [{"key": "zone", "operator": "Exists"}]}}]}}}),
        "b",
    );
    check(&mut cluster(&nodes, &[("a", asks("1"))]), asks("100m"), "b");
}

#[test]
fn the_nominated_node_comes_first_among_named_ones() {
    let nodes = [node("a", json!({}), json!({})), node("b", json!({}), json!({}))];
    let mut trial = cluster(&nodes, &[("a", asks("1"))]);
    let term =
        |name: &str| json!({"matchFields": [{"key": "metadata.name", "operator": "In", "values": [name]}]});
    let required = json!({"nodeSelectorTerms": [term("a"), term("b")]});
    let spec =
        json!({"affinity": {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": required}}});
    let mut object = pod("p", &spec);
    check(&mut trial, spec, "b");
    object["status"] = json!({"nominatedNodeName": "a"});
    let waiting = trial.pod(object);
    assert_eq!(trial.schedule(&waiting, 0).as_deref(), Ok("a"));
}

/// The node that had the image first is as good as those that have it now, and emptier.
#[test]
fn an_image_is_worth_more_everywhere_when_more_nodes_have_it() {
    let with = |name: &str| node(name, json!({}), json!({}));
    let without = |name: &str| {
        let mut node = with(name);
        node["status"]["images"] = json!([]);
        node
    };
    let nodes = [with("a"), without("b"), without("c")];
    let mut trial = cluster(&nodes, &[("b", json!({})), ("c", json!({}))]);
    let spec = json!({"containers": [{"name": "c", "image": "app:1"}]});
    check(&mut trial, spec.clone(), "a");
    trial.set_node(&with("b"));
    trial.set_node(&with("c"));
    check(&mut trial, spec, "a");
}

#[test]
fn enough_nodes() {
    for (nodes, percentage, expect) in [
        (50, 0, 50),
        (100, 0, 100),
        (1000, 0, 420),
        (5000, 0, 420),
        (6000, 0, 300),
        (100_000, 0, 420),
        (100_000, 5, 5000),
        (1000, 30, 300),
        (200, 30, 100),
    ] {
        assert_eq!(num_feasible_nodes_to_find(nodes, percentage), expect, "{nodes} {percentage}");
    }
}

#[test]
fn pods_that_all_differ_come_to_all_of_a_large_cluster() {
    let nodes: Vec<Value> = (0..200).map(|at| node(&format!("n{at}"), json!({}), json!({}))).collect();
    let mut trial = cluster(&nodes, &[]);
    for number in 0..200 {
        let pod = trial.pod(pod(&format!("p{number}"), &asks(&format!("{}m", 100 + number))));
        let found = trial.schedule(&pod, 0).unwrap();
        trial.cluster.place(pod, &found, true);
    }
    let used = trial.cluster.nodes().filter(|node| !node.pods.is_empty()).count();
    assert!(used > 150, "{used}");
}

#[test]
fn scores_are_logged_and_add_up() {
    let taints = json!({"taints": [{"key": "k", "effect": "PreferNoSchedule"}]});
    let mut trial = cluster(&[node("a", taints, json!({})), node("b", json!({}), json!({}))], &[]);
    // With only one dispatcher, `tracing` lets the thread of another test disable a call site for all threads.
    let _second = tracing::Dispatch::new(tracing::subscriber::NoSubscriber::default());
    let file = tempfile::NamedTempFile::new().unwrap();
    let log = tracing_subscriber::fmt().with_env_filter("scheduler::scores=debug").with_ansi(false);
    let _log = tracing::subscriber::set_default(log.with_writer(file.reopen().unwrap()).finish());
    check(&mut trial, json!({}), "b");
    let text = std::fs::read_to_string(&file).unwrap();
    assert!(text.contains(r#"pod=default/p plugin="TaintToleration" node="b" score=300"#), "{text}");
    let sum = |message: &str| -> i64 {
        let lines = text.lines().filter(|line| line.contains(message) && line.contains(r#"node="b""#));
        lines.map(|line| line.rsplit('=').next().unwrap().parse::<i64>().unwrap()).sum()
    };
    assert_eq!(sum("Plugin scored node"), sum("final score"), "{text}");
}

/// The caches must not change a decision: a cached and a fresh decider find the same best score, whatever
/// happens in between.
#[test]
fn remembering_changes_nothing() {
    let mut random = 1u64;
    let mut next = |below: u64| {
        random = random.wrapping_mul(6364136223846793005).wrapping_add(1442695040888963407);
        (random >> 33) % below
    };
    let mut trial = cluster(&[], &[]);
    let mut placed = Vec::new();
    for step in 0..600 {
        match next(8) {
            0 | 1 => {
                let (name, cpu) = (format!("n{}", next(30)), 1 + next(8));
                let effect = ["PreferNoSchedule", "NoSchedule"][next(2) as usize];
                let taints = if next(3) == 0 { json!([{"key": "k", "effect": effect}]) } else { json!([]) };
                let mut node = node(&name, json!({ "taints": taints }), json!({"zone": next(3).to_string()}));
                node["status"]["allocatable"]["cpu"] = cpu.to_string().into();
                trial.set_node(&node);
            }
            2 => trial.cluster.remove_node(&format!("n{}", next(30))),
            3 if !placed.is_empty() => {
                let gone = placed.swap_remove(next(placed.len() as u64) as usize);
                trial.cluster.remove_pod(gone);
            }
            _ => {
                let mut spec = asks(["100m", "300m", "1"][next(3) as usize]);
                if next(3) == 0 {
                    spec["affinity"] = json!({"nodeAffinity": {"preferredDuringSchedulingIgnoredDuringExecution":
                        [{"weight": 5, "preference": {"matchExpressions":
                            [{"key": "zone", "operator": "In", "values": ["1"]}]}}]}});
                }
                let pod = trial.pod(pod(&format!("p{step}"), &spec));
                let found = trial.schedule(&pod, next(1000));
                let remembering = std::mem::take(&mut trial.decider);
                let anew = trial.schedule(&pod, 0);
                trial.decider = remembering;
                match (found, anew) {
                    (Ok(found), Ok(anew)) => {
                        assert_eq!(
                            total(&mut trial, &pod, &found),
                            total(&mut trial, &pod, &anew),
                            "step {step}"
                        );
                        let node = trial.cluster.find(&found).unwrap().id;
                        trial.cluster.assume(pod.clone(), node);
                        placed.push(pod.uid);
                    }
                    (found, anew) => assert_eq!(found, anew, "step {step}"),
                }
            }
        }
    }
    assert!(placed.len() > 20);
}

/// The weighted score of a node among all that fit.
fn total(trial: &mut Trial, pod: &PodInfo, node: &str) -> i64 {
    let fits: Vec<Arc<str>> = trial
        .cluster
        .nodes()
        .filter(|node| trial.profile.filter(&CycleState::default(), pod, node, &trial.cluster).is_ok())
        .map(|node| node.name.clone())
        .collect();
    let names: Vec<&str> = fits.iter().map(|name| &**name).collect();
    let at = names.iter().position(|name| *name == node).unwrap();
    let scores = trial.scores(pod, &names);
    let weight = |name: &str| {
        trial.profile.slots(Point::Score).find(|(_, it)| it.plugin.name() == name).unwrap().1.weight
    };
    scores.iter().map(|(name, scores)| scores[at] * weight(name)).sum()
}
