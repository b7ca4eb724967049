//! Counts the objects that scheduling visits in a cluster and in one of ten times its size.

use std::sync::Arc;
use std::time::Duration;

use apimachinery::clock::Backoff;
use tree::{Value, json};

use super::Failure;
use crate::framework::{Action, Change, ClusterEvent, Point, Profile, Profiles, Resource, UnschedulablePod};
use crate::node::Node;
use crate::owners::ReplicaSet;
use crate::plugins::default_plugins;
use crate::pod::{PodInfo, Uid};
use crate::queue::{Queue, RequeueReason};
use crate::trial::{Trial, handle};
use crate::work::visits;

const HOSTNAME: &str = "kubernetes.io/hostname";
const ZONE: &str = "topology.kubernetes.io/zone";
const FIT: &str = "NodeResourcesFit";
const NOW: Duration = Duration::ZERO;
const REPLICAS: usize = 30;

/// Node `at` of a cluster with three zones, and with pools of 50 nodes.
fn node(at: usize) -> Value {
    let labels = json!({HOSTNAME: format!("n{at}"), ZONE: format!("z{}", at % 3), "fleet": "yes", "pool": (at / 50).to_string()});
    json!({"metadata": {"name": format!("n{at}"), "labels": labels},
        "status": {"allocatable": {"cpu": "4", "memory": "16Gi", "pods": "110"}}})
}

fn selector(app: usize) -> Value {
    json!({"matchLabels": {"app": format!("a{app}"), "all": "yes"}})
}

/// A pod of a ReplicaSet, with its own requests and these fields in its spec.
fn pod(app: usize, replica: usize, fields: &Value) -> Value {
    let requests = json!({"cpu": format!("{}m", 10 + app % 200), "memory": format!("{}Ki", 1000 + app)});
    let mut spec = json!({"containers": [{"name": "c", "resources": {"requests": requests}}], "nodeSelector": {"fleet": "yes"}});
    spec.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
    let owner = json!({"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": format!("a{app}"), "uid": "u", "controller": true});
    json!({"metadata": {"name": format!("a{app}-{replica}"), "namespace": "default",
        "labels": selector(app)["matchLabels"].clone(), "ownerReferences": [owner]}, "spec": spec})
}

fn anti_affinity(app: usize) -> Value {
    let term = json!({"topologyKey": HOSTNAME, "labelSelector": selector(app)});
    json!({"affinity": {"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term]}}})
}

fn spread(app: usize) -> Value {
    let term =
        json!({"weight": 100, "podAffinityTerm": {"topologyKey": HOSTNAME, "labelSelector": selector(app)}});
    json!({"affinity": {"podAntiAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": [term]}},
        "topologySpreadConstraints": [{"maxSkew": 1, "topologyKey": ZONE, "whenUnsatisfiable": "DoNotSchedule",
            "labelSelector": selector(app)}]})
}

fn pinned(at: usize) -> Value {
    let term =
        json!({"matchFields": [{"key": "metadata.name", "operator": "In", "values": [format!("n{at}")]}]});
    json!({"affinity": {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [term]}}}})
}

fn asks(cpu: &str, priority: i32) -> Value {
    json!({"priority": priority, "containers": [{"name": "c", "resources": {"requests": {"cpu": cpu}}}]})
}

/// Schedules a pod as the scheduler does. Returns whether it was placed.
fn decide(trial: &mut Trial, pod: Value) -> bool {
    let pod = trial.pod(pod);
    let Trial { cluster, profile, decider, .. } = trial;
    match decider.schedule(&pod, cluster, profile, pod.uid.spread(1 << 20) as u64) {
        Ok(decision) => cluster.assume(pod, decision.node),
        Err(Failure::Error(rejection)) => panic!("{rejection:?}"),
        Err(Failure::Unfit(diagnosis, state)) => {
            let unfit =
                UnschedulablePod { state: &state, pod: &pod, cluster, diagnosis: &diagnosis, profile };
            profile.at(Point::PostFilter).for_each(|plugin| drop(plugin.post_filter(&unfit)));
            assert!(diagnosis.to_string().starts_with("0/"));
            return false;
        }
    }
    true
}

/// A step that is repeated with other numbers.
type Step = fn(&mut Trial, usize);

fn deploy(trial: &mut Trial, app: usize, fields: &Value) {
    assert!((0..REPLICAS).all(|replica| decide(trial, pod(app, replica, fields))));
}

const STEPS: &[(&str, Step)] = &[
    ("the default spread", |trial, app| deploy(trial, app, &json!({}))),
    ("a zone spread and preferred anti-affinity", |trial, app| deploy(trial, app, &spread(app))),
    ("required anti-affinity", |trial, app| deploy(trial, app, &anti_affinity(app))),
    ("a pool of nodes", |trial, app| {
        deploy(trial, app, &json!({"nodeSelector": {"pool": (app % 20).to_string()}}))
    }),
    ("a daemon pod", |trial, app| assert!(decide(trial, pod(app, 0, &pinned(app))))),
    ("a daemon pod that does not fit", |trial, app| {
        let mut fields = pinned(app);
        fields["containers"] = asks("4", 0)["containers"].clone();
        assert!(!decide(trial, pod(app, 0, &fields)));
    }),
    ("a full cluster", |trial, app| assert!(!decide(trial, pod(app, 0, &asks("4", 0))))),
    ("preemption", |trial, app| assert!(!decide(trial, pod(app, 0, &asks("4", 1))))),
    ("a new node", |trial, app| _ = trial.set_node(&node(100_000 + app))),
    ("a namespace's new label", |trial, app| {
        trial.cluster.set_namespace("other", Some([("a".to_owned(), app.to_string())].into()));
    }),
];

/// The visits of each of [`STEPS`], in a cluster with a workload for every five nodes.
fn visits_of_steps(nodes: usize) -> Vec<u64> {
    let handle = handle();
    let mut trial = Trial::new(default_plugins(&handle).unwrap());
    (0..nodes).for_each(|at| _ = trial.set_node(&node(at)));
    for app in (0..nodes / 5).map(|app| 1_000 + app) {
        let first = trial.pod(pod(app, 0, &anti_affinity(app)));
        for at in (app - 1_000) * 5..(app - 999) * 5 {
            let mut pod = PodInfo::clone(&first);
            pod.uid = Uid::of(&at.to_string());
            trial.cluster.place(Arc::new(pod), &format!("n{at}"), false);
        }
    }
    for app in 0..3 * STEPS.len() {
        let set = json!({"metadata": {"name": format!("a{app}"), "namespace": "default"}, "spec": {"selector": selector(app)}});
        handle.informers.get::<ReplicaSet>().store().put(Arc::new(tree::from_value(set).unwrap()));
    }
    let measure = |(number, (_, step)): (usize, &(&str, Step))| {
        // The first use of a label or a template may visit all nodes.
        step(&mut trial, 3 * number);
        visits(|| (1..3).for_each(|app| step(&mut trial, 3 * number + app)))
    };
    STEPS.iter().enumerate().map(measure).collect()
}

#[test]
fn no_step_costs_more_with_ten_times_the_nodes_and_workloads() {
    let (small, large) = (visits_of_steps(1_000), visits_of_steps(10_000));
    let steps: Vec<_> = STEPS.iter().map(|(name, _)| name).zip(small.iter().zip(&large)).collect();
    assert!(steps.iter().all(|(_, (small, large))| 10 * **large <= 13 * **small), "{steps:?}");
}

/// A queue with pods of one ReplicaSet that a plugin has rejected.
fn waiting(pods: usize, fields: fn(usize) -> Value, plugin: &'static str) -> Queue {
    let profile = Profile::new("default-scheduler", default_plugins(&handle()).unwrap());
    let backoff = Backoff::new(Duration::ZERO, Duration::ZERO);
    let mut queue = Queue::new(backoff, Arc::new(Profiles::new(vec![profile])));
    let trial = Trial::new(Vec::new());
    for replica in 0..pods {
        queue.set(trial.pod(pod(0, replica, &fields(replica))), &[], NOW);
        let uid = queue.pop(NOW).unwrap().uid;
        queue.failed(uid, rejected_by(plugin), NOW);
    }
    queue
}

fn rejected_by(plugin: &'static str) -> RequeueReason {
    RequeueReason { plugins: [plugin].into(), ..RequeueReason::default() }
}

/// The deletion of a pod of this workload from the node `n3`.
fn deletion(app: usize) -> Change {
    let gone = Trial::new(Vec::new()).pod(pod(app, 1_000, &json!({"nodeName": "n3"})));
    Change::new(ClusterEvent::ASSIGNED_POD_DELETE, Some(gone), None)
}

#[test]
fn an_event_costs_no_more_with_ten_times_the_waiting_pods() {
    let joined = Arc::new(tree::from_value::<Node>(node(3)).unwrap());
    let join = Change::new(ClusterEvent::new(Resource::Node, Action::ADD), None, Some(joined));
    let check = |fields: fn(usize) -> Value, plugin, change: &Change, woken: usize| {
        let [few, many] = [10, 100].map(|pods| {
            let mut queue = waiting(pods, fields, plugin);
            (visits(|| queue.event(change, NOW)), queue.lengths()[0])
        });
        assert_eq!((few, many.1), (many, woken), "{plugin}");
    };
    check(|_| anti_affinity(0), "InterPodAffinity", &deletion(1), 0);
    check(|_| anti_affinity(0), "InterPodAffinity", &deletion(0), 1);
    check(|_| spread(0), "PodTopologySpread", &deletion(1), 0);
    check(|_| asks("5", 0), FIT, &join, 0);
    check(|_| asks("4", 0), FIT, &join, 1);
    check(pinned, FIT, &deletion(1), 1);
    check(pinned, "NodeAffinity", &join, 1);
}

#[test]
fn waiting_pods_take_turns_until_one_fails_for_all() {
    let attempts = |pods: usize, outcome: &dyn Fn(&mut Queue, Uid, usize)| {
        let (mut queue, mut attempts) = (waiting(pods, |_| asks("4", 0), FIT), 0);
        queue.event(&deletion(1), NOW);
        while let Some(pod) = queue.pop(NOW) {
            outcome(&mut queue, pod.uid, attempts);
            attempts += 1;
        }
        attempts
    };
    let no_space = |queue: &mut Queue, uid, _| queue.failed(uid, rejected_by(FIT), NOW);
    assert_eq!([8, 100].map(|pods| attempts(pods, &no_space)), [8, 1]);
    let space_for_20 = |queue: &mut Queue, uid, placed| match placed {
        0..20 => queue.binding(uid),
        _ => no_space(queue, uid, placed),
    };
    assert_eq!(attempts(100, &space_for_20), 21);
    // These outcomes say nothing about the other pods.
    assert_eq!(attempts(100, &|queue, uid, _| queue.remove(uid)), 100);
    assert_eq!(attempts(100, &|queue, uid, _| queue.failed(uid, rejected_by("VolumeBinding"), NOW)), 100);
    let preempts = RequeueReason { nominated: true, ..rejected_by(FIT) };
    assert_eq!(attempts(100, &|queue, uid, _| queue.failed(uid, preempts.clone(), NOW)), 100);
}
