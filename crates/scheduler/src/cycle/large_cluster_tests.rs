//! Decisions in clusters that are large enough for sampling, sparse caches and the index of nodes by label.

use std::collections::BTreeSet;

use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use tree::{Value, json};

use super::*;
use crate::plugins::default_plugins;
use crate::trial::{Trial, handle};

const NODES: usize = 300;

/// Most nodes are in pool 0, and a few in each of the pools 1 to 3.
fn node(at: usize, variant: usize) -> Value {
    let pool = if at < 24 { 1 + (at + variant) % 3 } else { variant / 6 * 2 };
    let taints = if variant == 4 { json!([{"key": "k", "effect": "NoSchedule"}]) } else { json!([]) };
    let labels = json!({"host": at.to_string(), "zone": (at % 3).to_string(), "pool": pool.to_string()});
    json!({"metadata": {"name": format!("n{at}"), "labels": labels}, "spec": {"taints": taints},
        "status": {"allocatable": {"cpu": (2 + variant % 3).to_string(), "memory": "4Gi", "pods": "10"}}})
}

fn pod(name: usize, workload: usize) -> Value {
    let own = json!({"matchLabels": {"app": workload.to_string()}});
    let spread = |action: &str| json!([{"maxSkew": 1, "topologyKey": "zone", "whenUnsatisfiable": action, "labelSelector": own.clone()}]);
    let pools =
        |pools: Value| json!({"matchExpressions": [{"key": "pool", "operator": "In", "values": pools}]});
    let required = |terms: Value| json!({"requiredDuringSchedulingIgnoredDuringExecution": terms});
    let (cpu, mut spec) = match workload {
        0 => ("1", json!({})),
        1 => ("2", json!({"nodeSelector": {"pool": "1"}})),
        2 => (
            "1",
            json!({"nodeSelector": {"pool": "2"}, "topologySpreadConstraints": spread("DoNotSchedule")}),
        ),
        3 => {
            let terms = json!({"nodeSelectorTerms": [pools(json!(["2", "3"])), pools(json!(["3"]))]});
            let apart = json!([{"topologyKey": "host", "labelSelector": {}}]);
            (
                "100m",
                json!({"affinity": {"nodeAffinity": required(terms), "podAntiAffinity": required(apart)}}),
            )
        }
        4 => ("4", json!({"topologySpreadConstraints": spread("ScheduleAnyway")})),
        _ => ("3", json!({})),
    };
    spec["containers"] = json!([{"name": "c", "resources": {"requests": {"cpu": cpu}}}]);
    json!({"metadata": {"name": format!("p{name}"), "namespace": "default", "labels": {"app": workload.to_string()}}, "spec": spec})
}

fn cluster(nodes: usize) -> Trial {
    let mut trial = Trial::new(default_plugins(&handle()).unwrap());
    (0..nodes).for_each(|at| _ = trial.set_node(&node(at, 0)));
    trial
}

/// Runs all filter plugins on all nodes, without a ranking.
fn filter_plainly(trial: &mut Trial, pod: &PodInfo) -> (Vec<NodeId>, Diagnosis, CycleState) {
    let Trial { cluster, profile, .. } = trial;
    let mut state = CycleState::default();
    for reach in [Reach::Node, Reach::Cluster] {
        assert!(pre_filter(reach, &mut state, pod, cluster, profile).unwrap().is_none());
    }
    let (mut fitting, mut refused) = (Vec::new(), Diagnosis::new(cluster.len()));
    for node in cluster.nodes() {
        match profile.filter_with_nominated(&state, pod, node, cluster) {
            Ok(()) => fitting.push(node.id),
            Err(rejection) => refused.add(node.id, &rejection),
        }
    }
    (fitting, refused, state)
}

fn check_decision(trial: &mut Trial, pod: &PodInfo, tie: u64) -> Option<NodeId> {
    let (fitting, refused, mut state) = filter_plainly(trial, pod);
    let Trial { cluster, profile, decider, .. } = trial;
    let chosen = match decider.schedule(pod, cluster, profile, tie) {
        Ok(decision) => decision.node,
        Err(Failure::Error(rejection)) => panic!("{rejection:?}"),
        Err(Failure::Unfit(diagnosis, _)) => {
            assert_eq!(
                (diagnosis.to_string(), diagnosis.plugins(), fitting),
                (refused.to_string(), refused.plugins(), vec![])
            );
            assert_eq!(
                BTreeMap::from_iter(diagnosis.nodes_refused()),
                BTreeMap::from_iter(refused.nodes_refused())
            );
            return None;
        }
    };
    let at = fitting.iter().position(|id| *id == chosen).expect("the chosen node fits");
    // Only half of the limit, because the cached best is among nodes that may be kept for nominated pods.
    if fitting.len() <= num_feasible_nodes_to_find(cluster.len(), 0) / 2 {
        let mut totals = vec![0; fitting.len()];
        for (_, enabled) in profile.slots(Point::Score) {
            add_scores(&mut totals, enabled, &profile.timer, &mut state, &fitting, pod, cluster);
        }
        assert_eq!(Some(&totals[at]), totals.iter().max());
    }
    Some(chosen)
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 6,
        rng_seed: RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn decisions_agree_with_filtering_all_nodes(
        steps in prop::collection::vec((0..12, 0..NODES + 20, 0..7usize), 200..250),
    ) {
        let (mut trial, mut placed) = (cluster(NODES), Vec::new());
        for (step, (action, at, variant)) in steps.into_iter().enumerate() {
            // Half of the changes are to the small pools.
            let at = if step % 2 == 0 { at % 24 } else { at };
            let pod = trial.pod(pod(step, variant % 6));
            match action {
                0 | 1 => _ = trial.set_node(&node(at, variant)),
                2 => trial.cluster.remove_node(&format!("n{at}")),
                3 if !placed.is_empty() => _ = trial.cluster.remove_pod(placed.swap_remove(at % placed.len())),
                4 => trial.cluster.nominated_mut().set(&pod, &format!("n{at}")),
                _ => {
                    if let Some(node) = check_decision(&mut trial, &pod, at as u64) {
                        placed.push(pod.uid);
                        trial.cluster.assume(pod, node);
                    }
                }
            }
        }
    }
}

/// The nodes that a workload with a soft spread over zones gets, until none fits or all replicas are placed.
fn deploy(trial: &mut Trial, replicas: usize, cpu: &str) -> Vec<NodeId> {
    let mut place = |name: usize| {
        let mut object = pod(name, 4);
        object["spec"]["containers"] = json!([{"name": "c", "resources": {"requests": {"cpu": cpu}}}]);
        let pod = trial.pod(object);
        let node = trial.decider.schedule(&pod, &mut trial.cluster, &trial.profile, name as u64).ok()?.node;
        trial.cluster.assume(pod, node);
        Some(node)
    };
    (0..replicas).map_while(&mut place).collect()
}

#[test]
fn a_workload_spreads_beyond_its_sample_and_fills_the_last_node() {
    let used = BTreeSet::from_iter(deploy(&mut cluster(NODES), NODES, "500m")).len();
    assert!(used > NODES * 9 / 10, "{used}");
    assert_eq!(deploy(&mut cluster(NODES), NODES + 1, "2").len(), NODES);
}

/// As upstream, whose next search begins where the last one has stopped.
#[test]
fn extenders_are_offered_other_nodes_in_each_attempt() {
    let mut trial = cluster(NODES);
    let pod = trial.pod(pod(0, 0));
    for _ in 0..2 {
        let mut offered = BTreeSet::new();
        for _ in 0..NODES.div_ceil(num_feasible_nodes_to_find(NODES, 0)) {
            let feasible = trial.decider.feasible(&pod, &mut trial.cluster, &trial.profile).ok().unwrap();
            offered.extend(feasible.nodes().iter().copied());
        }
        assert_eq!(offered.len(), NODES);
    }
}

#[test]
fn a_given_percentage_of_nodes_is_scored() {
    let mut trial = cluster(1_200);
    let pod = trial.pod(pod(0, 0));
    for (percentage, scored) in [(0, 420), (50, 600), (100, 1_200)] {
        trial.profile.percentage_of_nodes_to_score = percentage;
        let feasible = trial.decider.feasible(&pod, &mut trial.cluster, &trial.profile).ok().unwrap();
        assert_eq!(BTreeSet::from_iter(feasible.nodes()).len(), scored);
    }
}
