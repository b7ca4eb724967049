//! Compares our decisions with recorded ones of upstream: which nodes fit, why the others do not, each
//! plugin's scores, the best nodes, and the result of preemption. docs/dev/testing.md describes the
//! recording.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::sync::{Arc, Mutex};

use api::core::v1::{Namespace, PersistentVolume, PersistentVolumeClaim, Service};
use api::feature_gates::Gates;
use api::policy::v1::PodDisruptionBudget;
use api::storage::v1::{CSIDriver, CSINode, CSIStorageCapacity, StorageClass};
use apimachinery::version::Release;
use bytes::Bytes;
use client::{Body, Client, Kind, Transport, TransportError, full_body};
use flate2::read::GzDecoder;
use futures::future::BoxFuture;
use scheduler::Config;
use scheduler::cycle::{Decider, Failure, FeasibleNodes};
use scheduler::framework::{Code, Diagnosis, Handle, Point, Rejection, UnschedulablePod};
use scheduler::node::NodeId;
use scheduler::owners::{ReplicaSet, ReplicationController, StatefulSet};
use scheduler::pod::PodInfo;
use scheduler::trial::{self, Trial};
use serde::Deserialize;
use tree::{List, Value, json};

/// A cluster, the pods to schedule, and upstream's results.
#[derive(Deserialize)]
struct Scenario {
    name: String,
    /// A KubeSchedulerConfiguration.
    #[serde(default)]
    config: Value,
    /// Every pod stays on the node that upstream found for it.
    #[serde(default)]
    follow: bool,
    #[serde(default)]
    objects: List,
    nodes: List,
    #[serde(default)]
    placed: List,
    /// Pods that are nominated for a node.
    #[serde(default)]
    waiting: List,
    pods: List,
    answers: Vec<SchedulingOutcome>,
}

/// Names are separated by spaces.
#[derive(Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
struct SchedulingOutcome {
    error: String,
    fits: String,
    /// `plugin: reason; reason` → the nodes. A `!` after the plugin means that preemption cannot resolve it.
    refused: BTreeMap<String, String>,
    /// Weighted, in the order of `fits`.
    scores: BTreeMap<String, String>,
    /// The pod's message if it is unschedulable.
    message: String,
    /// Node → victims, for every preemption candidate.
    preempts: BTreeMap<String, String>,
    /// The candidates that tie for best.
    best: String,
    /// The node that was taken.
    goes: String,
}

/// Records preemption's requests for pods, and responds that the pods are already gone.
#[derive(Default)]
struct Server {
    ended: Mutex<Vec<String>>,
}

impl Transport for Server {
    fn send(
        &self,
        request: http::Request<Bytes>,
    ) -> BoxFuture<'static, Result<http::Response<Body>, TransportError>> {
        if request.body().windows(16).any(|part| part == b"DisruptionTarget") {
            let name = request.uri().path().trim_end_matches("/status").rsplit('/').next();
            self.ended.lock().unwrap().extend(name.map(str::to_owned));
        }
        let gone = json!({"kind": "Status", "apiVersion": "v1", "status": "Failure", "reason": "NotFound", "code": 404});
        let response = http::Response::builder().status(404).body(full_body(gone.to_string())).unwrap();
        Box::pin(async move { Ok(response) })
    }
}

fn put<K: Kind>(handle: &Handle, object: &Value) {
    let read = K::read(&object.to_string()).unwrap_or_else(|error| panic!("{object}: {error}"));
    handle.informers.get::<K>().store().put(Arc::new(read));
}

fn add(trial: &mut Trial, handle: &Handle, object: &Value) {
    match object["kind"].as_str().unwrap_or_default() {
        "Namespace" => {
            let namespace: Namespace = tree::from_value(object.clone()).unwrap();
            let labels = namespace.metadata.labels.unwrap_or_default();
            trial.cluster.set_namespace(&namespace.metadata.name.unwrap_or_default(), Some(labels));
        }
        "PersistentVolume" => put::<PersistentVolume>(handle, object),
        "PersistentVolumeClaim" => put::<PersistentVolumeClaim>(handle, object),
        "StorageClass" => put::<StorageClass>(handle, object),
        "CSIDriver" => put::<CSIDriver>(handle, object),
        "CSINode" => put::<CSINode>(handle, object),
        "CSIStorageCapacity" => put::<CSIStorageCapacity>(handle, object),
        "PodDisruptionBudget" => put::<PodDisruptionBudget>(handle, object),
        "Service" => put::<Service>(handle, object),
        "ReplicationController" => put::<ReplicationController>(handle, object),
        "ReplicaSet" => put::<ReplicaSet>(handle, object),
        "StatefulSet" => put::<StatefulSet>(handle, object),
        other => panic!("a {other} in a scenario"),
    }
}

/// The configuration without dynamic resources, which these scenarios are not about. They were recorded
/// with v1.36.
fn configuration(file: &Value) -> Config {
    let mut profile = file["profiles"][0].clone();
    if profile.is_null() {
        profile = json!({});
    }
    let disabled = &mut profile["plugins"]["multiPoint"]["disabled"];
    if disabled.is_null() {
        *disabled = json!([]);
    }
    disabled.as_array_mut().unwrap().push(json!({"name": "DynamicResources"}));
    let gates = Gates::emulating(Release::OLDEST);
    Config { profiles: vec![tree::from_value(profile).unwrap()], gates, ..Config::default() }
}

struct Replay {
    trial: Trial,
    server: Arc<Server>,
    /// In the order of the scenario.
    nodes: Vec<String>,
}

impl Replay {
    fn new(scenario: &Scenario) -> Replay {
        let server = Arc::new(Server::default());
        let mut handle = trial::handle();
        handle.client = Client::new(server.clone(), "trial");
        let mut trial = Trial::configured(&configuration(&scenario.config), &handle).unwrap();
        scenario.objects.iter().for_each(|object| add(&mut trial, &handle, object));
        let name = |node: &Value| node["metadata"]["name"].as_str().unwrap().to_owned();
        let nodes = scenario.nodes.iter().map(name).collect();
        // Use list order, because the first node with an image determines its size.
        let mut listed: Vec<&Value> = scenario.nodes.iter().collect();
        listed.sort_by_key(|node| name(node));
        for node in listed {
            trial.set_node(node);
        }
        for pod in &scenario.placed {
            trial.place(pod.clone(), pod["spec"]["nodeName"].as_str().unwrap());
        }
        for pod in &scenario.waiting {
            let pod = trial.pod(pod.clone());
            let node = pod.nominated_node_name.clone();
            trial.cluster.nominated_mut().set(&pod, &node);
        }
        Replay { trial, server, nodes }
    }

    fn names(&self, ids: impl IntoIterator<Item = NodeId>) -> Vec<String> {
        let ids: BTreeSet<NodeId> = ids.into_iter().collect();
        let has = |name: &&String| self.trial.cluster.find(name).is_some_and(|node| ids.contains(&node.id));
        self.nodes.iter().filter(has).cloned().collect()
    }

    fn refused(&self, diagnosis: &Diagnosis) -> BTreeMap<String, String> {
        let mut all = BTreeMap::<String, Vec<NodeId>>::new();
        diagnosis.nodes_refused().for_each(|(node, why)| all.entry(text(why)).or_default().push(node));
        all.into_iter().map(|(why, nodes)| (why, self.names(nodes).join(" "))).collect()
    }

    async fn outcome(&mut self, pod: &Arc<PodInfo>) -> SchedulingOutcome {
        let Trial { cluster, profile, decider, .. } = &mut self.trial;
        match decider.feasible(pod, cluster, profile) {
            Ok(feasible) => self.fits(pod, &feasible),
            Err(Failure::Error(rejection)) => {
                SchedulingOutcome { error: rejection.message(), ..SchedulingOutcome::default() }
            }
            Err(Failure::Unfit(diagnosis, _)) if diagnosis.is_empty() => {
                SchedulingOutcome { error: diagnosis.to_string(), ..SchedulingOutcome::default() }
            }
            Err(Failure::Unfit(mut diagnosis, state)) => {
                let Trial { cluster, profile, .. } = &self.trial;
                let unfit = UnschedulablePod { state: &state, pod, cluster, diagnosis: &diagnosis, profile };
                let done = profile.at(Point::PostFilter).next().unwrap().post_filter(&unfit);
                if let Some(work) = done.work {
                    work.await;
                }
                diagnosis.post_filter = done.message;
                let ended = std::mem::take(&mut *self.server.ended.lock().unwrap());
                let best = done.nominated.unwrap_or_default().into_string();
                let preempts = (!best.is_empty()).then(|| (best.clone(), ended.join(" ")));
                SchedulingOutcome {
                    refused: self.refused(&diagnosis),
                    message: diagnosis.to_string(),
                    preempts: preempts.into_iter().collect(),
                    best,
                    ..SchedulingOutcome::default()
                }
            }
        }
    }

    fn fits(&mut self, pod: &Arc<PodInfo>, feasible: &FeasibleNodes) -> SchedulingOutcome {
        let fits = self.names(feasible.nodes().iter().copied());
        let names: Vec<&str> = fits.iter().map(String::as_str).collect();
        let scores = self.trial.scores(pod, &names).into_iter().map(|(plugin, scores)| {
            let weight = self.trial.weight(plugin);
            let scores: Vec<String> = scores.iter().map(|score| (score * weight).to_string()).collect();
            (plugin.to_owned(), scores.join(" "))
        });
        let scores = scores.collect();
        // A tie value is the starting point of the search for a best node, so trying all values finds each
        // one. Do that with a cached and with a fresh decider.
        let ties = 0..self.trial.cluster.slots() as u64;
        let mut found: BTreeSet<Arc<str>> =
            ties.clone().filter_map(|tie| self.trial.schedule(pod, tie).ok()).collect();
        let remembering = std::mem::take(&mut self.trial.decider);
        found.extend(ties.filter_map(|tie| {
            self.trial.decider = Decider::default();
            self.trial.schedule(pod, tie).ok()
        }));
        self.trial.decider = remembering;
        let goes: Vec<&str> = names.iter().copied().filter(|name| found.contains(*name)).collect();
        SchedulingOutcome {
            goes: goes.join(" "),
            refused: self.refused(&feasible.refused),
            scores,
            fits: fits.join(" "),
            ..SchedulingOutcome::default()
        }
    }
}

fn text(why: &Rejection) -> String {
    let mark = match why.code {
        Code::Unresolvable => "!",
        _ => "",
    };
    let mut reasons: Vec<&str> = why.reasons().iter().map(|reason| &**reason).collect();
    reasons.sort_unstable();
    format!("{}{mark}: {}", why.plugin, reasons.join("; "))
}

/// The nodes with the highest sum of scores.
fn best(outcome: &SchedulingOutcome) -> String {
    let nodes: Vec<&str> = outcome.fits.split_whitespace().collect();
    let mut totals = vec![0i64; nodes.len()];
    for scores in outcome.scores.values() {
        let scores = scores.split_whitespace().map(|score| score.parse::<i64>().unwrap());
        totals.iter_mut().zip(scores).for_each(|(total, score)| *total += score);
    }
    let most = totals.iter().max().copied().unwrap_or_default();
    let best = nodes.into_iter().zip(totals).filter(|(_, total)| *total == most).map(|(node, _)| node);
    best.collect::<Vec<_>>().join(" ")
}

/// Whether our result differs on purpose: for a pod whose terms select namespaces by absent labels, which v1.37
/// has fixed, and for pods whose neighbours use claims that they do not own (docs/compatibility/controllers.md).
fn is_meant(pod: &Value, theirs: &SchedulingOutcome) -> bool {
    let affinity = &pod["spec"]["affinity"];
    let sorts = ["podAffinity", "podAntiAffinity"].into_iter().flat_map(|sort| affinity[sort].as_object());
    let terms = sorts.flat_map(|sort| sort.values()).flat_map(|terms| terms.as_array().into_iter().flatten());
    let selects = |term: &Value| {
        let term = if term["podAffinityTerm"].is_null() { term } else { &term["podAffinityTerm"] };
        let expressions = term["namespaceSelector"]["matchExpressions"].as_array();
        expressions.is_some_and(|all| {
            all.iter().all(|it| it["operator"] == "DoesNotExist" || it["operator"] == "NotIn")
        }) && term["namespaceSelector"]["matchLabels"].is_null()
    };
    terms.into_iter().any(selects) || theirs.error.contains("was not created for pod")
}

/// Whether a pod's containers report their resources. Since v1.37 those are summed before the largest is taken.
fn has_resize(scenario: &Scenario) -> bool {
    let lists =
        |pod: &Value| ["containerStatuses", "initContainerStatuses"].map(|list| pod["status"][list].clone());
    let mut lists = scenario.placed.iter().chain(&scenario.waiting).flat_map(lists);
    lists.any(|list| {
        list.as_array().is_some_and(|all| all.iter().any(|status| status["resources"].is_object()))
    })
}

/// Since v1.37, image volumes raise ImageLocality's threshold, so its recorded scores for such a pod are too high.
/// Checks that ours are no higher and that we choose by them, and then puts the recorded ones in their place.
fn take_over_outdated_scores(pod: &Value, theirs: &SchedulingOutcome, ours: &mut SchedulingOutcome) {
    const PLUGIN: &str = "ImageLocality";
    let mut volumes = pod["spec"]["volumes"].as_array().into_iter().flatten();
    let (Some(old), Some(new)) = (theirs.scores.get(PLUGIN), ours.scores.get(PLUGIN)) else { return };
    if !volumes.any(|volume| volume["image"].is_object()) || theirs.fits != ours.fits {
        return;
    }
    let numbers = |text: &str| Vec::from_iter(text.split_whitespace().map(|it| it.parse::<i64>().unwrap()));
    assert!(numbers(new).iter().zip(numbers(old)).all(|(new, old)| *new <= old), "{new} after {old}");
    assert_eq!(ours.goes, best(ours));
    ours.scores.insert(PLUGIN.to_owned(), old.clone());
    ours.goes = best(ours);
}

/// Describes the differences. `going` are pods that are already terminating, so preemption does not delete
/// them.
fn differences(theirs: &SchedulingOutcome, ours: &SchedulingOutcome, going: &BTreeSet<&str>) -> Vec<String> {
    let mut all = Vec::new();
    let mut check = |what: &str, theirs: &str, ours: &str| {
        if theirs != ours {
            all.push(format!("{what}: {theirs:?} is upstream's, {ours:?} ours"));
        }
    };
    check("error", &theirs.error, &ours.error);
    check("nodes that fit", &theirs.fits, &ours.fits);
    check("refusals", &format!("{:?}", theirs.refused), &format!("{:?}", ours.refused));
    let plugins: BTreeSet<&String> = theirs.scores.keys().chain(ours.scores.keys()).collect();
    let scores =
        |outcome: &SchedulingOutcome, plugin: &str| outcome.scores.get(plugin).cloned().unwrap_or_default();
    for plugin in plugins {
        check(plugin, &scores(theirs, plugin), &scores(ours, plugin));
    }
    check("best nodes", &best(theirs), &ours.goes);
    if theirs.best.is_empty() || ours.best.is_empty() {
        check("message", &theirs.message, &ours.message);
        check("preemption", &theirs.best, &ours.best);
    } else {
        let equal = theirs.best.split_whitespace().any(|node| node == ours.best);
        check("preemption", &theirs.best, if equal { &theirs.best } else { &ours.best });
        let victims = |outcome: &SchedulingOutcome| {
            let all = outcome.preempts.get(&ours.best).map(String::as_str).unwrap_or_default();
            all.split_whitespace().filter(|pod| !going.contains(pod)).collect::<Vec<_>>().join(" ")
        };
        check("victims", &victims(theirs), &victims(ours));
    }
    all
}

#[tokio::test(start_paused = true)]
async fn decisions_are_upstreams() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/recorded");
    let (mut decisions, mut meant, mut wrong) = (0, 0, Vec::new());
    for file in std::fs::read_dir(folder).unwrap() {
        let file = std::fs::File::open(file.unwrap().path()).unwrap();
        for line in BufReader::new(GzDecoder::new(file)).lines() {
            let scenario: Scenario = serde_json::from_str(&line.unwrap()).unwrap();
            let mut replay = Replay::new(&scenario);
            let ends = |pod: &&Value| !pod["metadata"]["deletionTimestamp"].is_null();
            let going =
                scenario.placed.iter().filter(ends).filter_map(|pod| pod["metadata"]["name"].as_str());
            let going = going.collect();
            for (object, theirs) in scenario.pods.iter().zip(&scenario.answers) {
                let pod = replay.trial.pod(object.clone());
                let mut ours = replay.outcome(&pod).await;
                take_over_outdated_scores(object, theirs, &mut ours);
                let different = differences(theirs, &ours, &going);
                if !different.is_empty() && (is_meant(object, theirs) || has_resize(&scenario)) {
                    meant += 1;
                } else if !different.is_empty() {
                    let name = (&scenario.name, pod.name());
                    wrong.push(format!("{name:?}\n    {}", different.join("\n    ")));
                }
                decisions += 1;
                if scenario.follow && !theirs.goes.is_empty() {
                    replay.trial.cluster.place(pod, &theirs.goes, false);
                }
            }
        }
    }
    assert!(wrong.is_empty(), "{} of {decisions} decisions differ:\n{}", wrong.len(), wrong.join("\n"));
    assert!(decisions > 1000 && meant < decisions / 50, "{meant} of {decisions}");
}
