//! DefaultPreemption: when a pod fits no node, evicts lower-priority pods to free one (upstream's
//! `framework/preemption`).

use std::sync::{Arc, Mutex, PoisonError};

use api::core::v1::Pod;
use api::meta::v1::{DeleteOptions, Preconditions};
use client::{EventType, Patch};
use serde::Deserialize;
use tree::json;

use super::budgets::Budgets;
use super::dry_run_cache::DryRunCache;
use super::victims::{self, Victim};
use crate::cluster::Cluster;
use crate::cycle::MAX_SAMPLED_CLUSTER;
use crate::extender::Candidate;
use crate::framework::{
    Code, CycleState, Diagnosis, Handle, Plugin, Point, PostFilter, Profile, Rejection, UnschedulablePod,
};
use crate::node::{NodeId, NodeInfo};
use crate::pod::PodInfo;
use crate::walk::Walk;

pub(crate) const NAME: &str = "DefaultPreemption";
const NO_VICTIMS: &str = "No preemption victims found for incoming pod";

/// `DefaultPreemptionArgs`: the number of candidate nodes to find, as a percentage of the eligible nodes and
/// as a minimum.
#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Args {
    min_candidate_nodes_percentage: Option<usize>,
    min_candidate_nodes_absolute: usize,
}

impl Default for Args {
    fn default() -> Args {
        Args { min_candidate_nodes_percentage: None, min_candidate_nodes_absolute: 100 }
    }
}

impl Args {
    /// The number of candidates to find. Upstream's default of 10 % applies to no more nodes than the sample
    /// for scoring does.
    fn limit(&self, eligible: usize) -> usize {
        let share = match self.min_candidate_nodes_percentage {
            Some(percentage) => eligible * percentage / 100,
            None => eligible.min(MAX_SAMPLED_CLUSTER) / 10,
        };
        share.max(self.min_candidate_nodes_absolute)
    }
}

pub struct DefaultPreemption {
    args: Args,
    handle: Handle,
    budgets: Budgets,
    rehearsals: Mutex<DryRunCache<Outcome>>,
}

/// The victims on a node, or why preemption would not help there.
type Outcome = Result<Arc<Victims>, Arc<Rejection>>;

/// More important pods first: by priority, then by how long they have been running.
fn importance(pod: &PodInfo) -> (i64, i64) {
    (-i64::from(pod.template.priority), pod.started.unwrap_or(i64::MAX))
}

/// The pods that must leave a node.
#[derive(Clone, Debug)]
struct Victims {
    node: NodeId,
    /// The most important first.
    pods: Vec<Arc<PodInfo>>,
    violations: usize,
    price: Cost,
}

type Cost = (usize, i32, i64, usize, i64);

/// A candidate's cost. The lowest wins: few budget violations, then low-priority victims, then few victims,
/// then young ones.
fn price(pods: &[Arc<PodInfo>], violations: usize) -> Cost {
    let priority = |pod: &Arc<PodInfo>| pod.template.priority;
    let highest = pods.iter().map(priority).max().unwrap_or(i32::MIN);
    let sum = pods.iter().map(|pod| i64::from(priority(pod)) + (1 << 31)).sum();
    let oldest = pods.iter().filter(|pod| priority(pod) == highest);
    let oldest = oldest.map(|pod| pod.started.unwrap_or(i64::MAX)).min().unwrap_or(i64::MAX);
    (violations, highest, sum, pods.len(), -oldest)
}

/// A preemption dry run: a copy of a node from which pods are removed and added back, to see whether the pod
/// fits.
struct DryRun<'a> {
    pod: &'a PodInfo,
    profile: &'a Profile,
    cluster: &'a Cluster,
    node: NodeInfo,
    state: CycleState,
}

impl<'a> DryRun<'a> {
    fn remove(&mut self, victim: &Victim) {
        for pod in victim.pods() {
            self.node.remove_pod(pod.uid);
            let node = self.other_node_of(pod).unwrap_or(&self.node);
            self.profile.remove_pod(&mut self.state, self.pod, pod, node);
        }
    }

    fn add(&mut self, victim: &Victim) {
        for pod in victim.pods() {
            let other_node = self.other_node_of(pod);
            if other_node.is_none() {
                self.node.add_pod(pod.clone());
            }
            self.profile.add_pod(&mut self.state, self.pod, pod, other_node.unwrap_or(&self.node));
        }
    }

    /// The node of a pod that is preempted only because of its group. Only the plugins' states see it leave.
    fn other_node_of(&self, pod: &PodInfo) -> Option<&'a NodeInfo> {
        pod.template.pod_group.as_ref()?;
        self.cluster.node_of(pod.uid).filter(|node| node.id != self.node.id)
    }

    fn fits(&self) -> Result<(), Rejection> {
        self.profile.filter_with_nominated(&self.state, self.pod, &self.node, self.cluster)
    }

    /// The minimal set of victims. Pods that a budget protects are spared first, then the more important
    /// ones.
    fn victims(mut self, budgets: &Budgets) -> Result<Victims, Rejection> {
        let mut candidates = victims::below(self.pod.template.priority, self.node.pods.iter(), self.cluster);
        candidates.iter().for_each(|victim| self.remove(victim));
        self.fits()?;
        victims::sort_for_reprieve(&mut candidates, budgets);
        let (mut gone, mut violations) = (Vec::new(), 0);
        for victim in &candidates {
            self.add(victim);
            if self.fits().is_err() {
                self.remove(victim);
                violations += victim.violations;
                gone.extend(victim.pods().cloned());
            }
        }
        // Only an extender rejected this node. Preemption cannot change that, and with no victims the node
        // would rank best.
        if gone.is_empty() {
            return Err(Rejection::unresolvable(NAME, NO_VICTIMS));
        }
        gone.sort_by_key(|pod| importance(pod));
        let price = price(&gone, violations);
        Ok(Victims { node: self.node.id, pods: gone, violations, price })
    }
}

impl DefaultPreemption {
    /// # Errors
    /// When `args` are not `DefaultPreemptionArgs`.
    pub fn new(handle: &Handle, args: &tree::Value) -> Result<DefaultPreemption, serde_json::Error> {
        let args = if args.is_null() { Args::default() } else { Args::deserialize(args)? };
        let budgets = Budgets::new(handle.informers.get());
        Ok(DefaultPreemption { args, budgets, handle: handle.clone(), rehearsals: Mutex::default() })
    }

    /// The candidate nodes with their victims, adding the other nodes' reasons to `why_not`. The search
    /// starts at a different offset for each pod.
    fn candidates(&self, unfit: &UnschedulablePod<'_>, why_not: &mut Diagnosis) -> Vec<Arc<Victims>> {
        let UnschedulablePod { pod, cluster, diagnosis, profile, state } = *unfit;
        let (eligible, nodes) = eligible_nodes(diagnosis, cluster, pod.uid.spread(cluster.slots()));
        if cluster.lowest_priority().is_none_or(|lowest| lowest >= pod.template.priority) {
            why_not.add_unnamed(eligible, &Rejection::unresolvable(NAME, NO_VICTIMS));
            return Vec::new();
        }
        let limit = self.args.limit(eligible);
        let version = self.budgets.version() + cluster.pod_groups.version();
        let rehearse = |node: &NodeInfo| -> Outcome {
            if !node.pods.iter().any(|other| other.template.priority < pod.template.priority) {
                return Err(Arc::new(Rejection::unresolvable(NAME, NO_VICTIMS)));
            }
            let rehearsal = DryRun { pod, profile, cluster, node: node.clone(), state: state.clone() };
            rehearsal.victims(&self.budgets).map(Arc::new).map_err(Arc::new)
        };
        // Results can be cached only if no cluster-wide plugin filters this pod.
        let alone = profile.filters_locally(state);
        let mut rehearsals = self.rehearsals.lock().unwrap_or_else(PoisonError::into_inner);
        let mut known = alone.then(|| rehearsals.of(&pod.template, version, cluster));
        let mut found: Vec<Arc<Victims>> = Vec::new();
        let mut harmless = false;
        let nominated = nominated_node(unfit).filter(|id| diagnosis.rejection_of(*id).is_some_and(may_help));
        for id in nominated.into_iter().chain(nodes.take(eligible).filter(|id| Some(*id) != nominated)) {
            let node = cluster.node(id);
            let outcome = match &mut known {
                Some(known) if cluster.nominated().on(&node.name).is_empty() => {
                    known.entry(id.index()).get_or_insert_with(|| rehearse(node)).clone()
                }
                _ => rehearse(node),
            };
            match outcome {
                Ok(victims) => {
                    harmless |= victims.violations == 0;
                    found.push(victims);
                }
                Err(rejection) => why_not.add(id, &rejection),
            }
            if harmless && found.len() >= limit {
                break;
            }
        }
        found
    }

    /// Passes the candidates to the extenders, and picks the best of those that remain.
    fn ask(&self, pod: &Arc<PodInfo>, found: Vec<Arc<Victims>>, cluster: &Cluster) -> PostFilter {
        let (handle, pod) = (self.handle.clone(), pod.clone());
        let candidate = |victims: Arc<Victims>| {
            let node = cluster.node(victims.node);
            Candidate {
                node: node.name.clone(),
                pods: node.pods.clone(),
                victims: victims.pods.clone(),
                violations: victims.violations,
                waiting: cluster.nominated().behind(&pod, &node.name),
            }
        };
        let candidates: Vec<Candidate> = found.into_iter().map(candidate).collect();
        let later = async move {
            let refuse = |why: String| PostFilter {
                nominated: Some(Box::default()),
                message: format!("preemption: {why}"),
                ..PostFilter::default()
            };
            let left = match handle.extenders.preempt(&pod, candidates).await {
                Ok(left) => left,
                Err(error) => return refuse(error),
            };
            let price = |candidate: &Candidate| price(&candidate.victims, candidate.violations);
            let Some(best) = left.into_iter().min_by_key(price) else {
                return refuse("no candidate node for preemption".to_owned());
            };
            let nominated = Some(best.node.as_ref().into());
            let message = placement_message(&best.node, best.victims.len());
            let work = evict(handle, Preemptor::pod(pod), best.node, best.victims, best.waiting);
            PostFilter { nominated, message, work: Some(Box::pin(work)), ..PostFilter::default() }
        };
        PostFilter { later: Some(Box::pin(later)), ..PostFilter::default() }
    }
}

fn placement_message(node: &str, victims: usize) -> String {
    format!("preemption: found a potential placement for pod on node {node}, preempting {victims} victims")
}

fn nominated_node(unfit: &UnschedulablePod<'_>) -> Option<NodeId> {
    unfit.cluster.find(&unfit.pod.nominated_node_name).map(|node| node.id)
}

/// The cheapest candidate. A pod may be retried before its victims are seen to terminate. So it keeps its nominated
/// node unless another spares a budget or a higher priority; otherwise it would preempt twice.
fn cheapest(unfit: &UnschedulablePod<'_>, found: Vec<Arc<Victims>>) -> Option<Arc<Victims>> {
    let nominated = nominated_node(unfit);
    found.into_iter().min_by_key(|victims| {
        let (violations, highest, ..) = victims.price;
        (violations, highest, Some(victims.node) != nominated, victims.price)
    })
}

/// The number of nodes where removing pods may help, and those nodes in an order that depends on `start`.
fn eligible_nodes<'a>(
    diagnosis: &'a Diagnosis,
    cluster: &'a Cluster,
    start: usize,
) -> (usize, Box<dyn Iterator<Item = NodeId> + 'a>) {
    if diagnosis.pre_filter.as_ref().is_some_and(may_help) {
        let slots = Walk::new(cluster.slots(), start).all().map(|slot| NodeId(slot as u32));
        return (cluster.len(), Box::new(slots.filter(|id| cluster.node(*id).exists())));
    }
    let count = diagnosis.counts().filter(|(why, _)| may_help(why)).map(|(_, nodes)| nodes).sum();
    let nodes = diagnosis.nodes_refused_from(start).filter(move |(_, why)| may_help(why));
    (count, Box::new(nodes.map(|(node, _)| node)))
}

/// Whether deleting pods can resolve the rejection.
fn may_help(why: &Rejection) -> bool {
    why.code == Code::Unschedulable
}

/// The pod or pod group that victims leave for.
pub(crate) struct Preemptor {
    /// `pod` or `podgroup`.
    pub kind: &'static str,
    pub uid: String,
    /// The pod, or any of the group.
    pub pod: Arc<PodInfo>,
}

impl Preemptor {
    fn pod(pod: Arc<PodInfo>) -> Preemptor {
        Preemptor { kind: "pod", uid: pod.meta.uid.clone().unwrap_or_default(), pod }
    }
}

/// Deletes the victims, and clears the nominations of lower-priority pods for the node.
pub(crate) async fn evict(
    handle: Handle,
    preemptor: Preemptor,
    node: Arc<str>,
    victims: Vec<Arc<PodInfo>>,
    waiting: Vec<Arc<PodInfo>>,
) -> bool {
    for other in waiting {
        let patch = json!({"metadata": {"uid": other.meta.uid}, "status": {"nominatedNodeName": null}});
        let patch = Patch::Strategic(patch);
        let patched = handle.client.patch_status::<Pod>(other.namespace(), other.name(), &patch).await;
        if let Err(error) = patched {
            tracing::debug!(pod = %other.key(), "failed to clear the pod's nomination: {error}");
        }
    }
    let living = victims.iter().filter(|victim| !victim.is_terminating());
    let gone = living.map(|victim| make_room(&handle, &preemptor, victim, &node));
    futures::future::join_all(gone).await.into_iter().all(|gone| gone)
}

/// Preempts one victim. Returns whether it is now terminating.
async fn make_room(handle: &Handle, preemptor: &Preemptor, victim: &PodInfo, node: &str) -> bool {
    let Preemptor { kind, uid, pod } = preemptor;
    let mut message = format!("Preempted by {kind} {uid} on node {node}");
    let in_memory = handle.waiting.reject(victim.uid, Rejection::unschedulable(NAME, "preempted"));
    if in_memory {
        message.push_str(" (in kube-scheduler memory).");
    } else {
        let at = handle.clock.now().strftime("%Y-%m-%dT%H:%M:%SZ").to_string();
        let scheduler = &pod.template.scheduler_name;
        let patch =
            Patch::Strategic(json!({"metadata": {"uid": victim.meta.uid}, "status": {"conditions": [{
                "type": "DisruptionTarget", "status": "True", "reason": "PreemptionByScheduler",
                "message": format!("{scheduler}: preempting to accommodate a higher priority {kind}"),
                "lastTransitionTime": at, "observedGeneration": victim.meta.generation,
            }]}}));
        let (namespace, name) = (victim.namespace(), victim.name());
        let result = handle.client.patch_status::<Pod>(namespace, name, &patch).await;
        let options = DeleteOptions {
            preconditions: Some(Preconditions { uid: victim.meta.uid.clone(), resource_version: None }),
            ..DeleteOptions::default()
        };
        let gone = match result {
            Ok(_) => handle.client.delete::<Pod>(namespace, name, &options).await,
            Err(error) => Err(error),
        };
        match gone {
            Ok(()) => {}
            Err(error) if error.is_not_found() => return true,
            Err(error) => {
                tracing::warn!(victim = %victim.key(), pod = %pod.key(), "failed to preempt the pod: {error}");
                return false;
            }
        }
    }
    handle.recorder.record(victim.reference(), EventType::Normal, "Preempted", message);
    true
}

/// Why the pod may not preempt others now, if that is the case.
fn ineligible(unfit: &UnschedulablePod<'_>) -> Option<&'static str> {
    let UnschedulablePod { pod, cluster, diagnosis, .. } = *unfit;
    if pod.template.preemption_policy.as_deref() == Some("Never") {
        return Some("not eligible due to preemptionPolicy=Never.");
    }
    let node = cluster.find(&pod.nominated_node_name)?;
    if diagnosis.rejection_of(node.id).is_some_and(|why| why.code == Code::Unresolvable) {
        return None;
    }
    has_terminating_victim(node, pod.template.priority)
        .then_some("not eligible due to a terminating pod on the nominated node.")
}

/// Whether a preempted pod below this priority is still on the node.
pub(crate) fn has_terminating_victim(node: &NodeInfo, priority: i32) -> bool {
    node.pods.iter().any(|pod| pod.template.priority < priority && pod.is_terminating() && pod.preempted)
}

impl Plugin for DefaultPreemption {
    fn name(&self) -> &'static str {
        NAME
    }

    fn points(&self) -> &'static [Point] {
        &[Point::PostFilter]
    }

    fn post_filter(&self, unfit: &UnschedulablePod<'_>) -> PostFilter {
        if let Some(why) = ineligible(unfit) {
            return PostFilter { message: format!("preemption: {why}"), ..PostFilter::default() };
        }
        let UnschedulablePod { pod, cluster, .. } = *unfit;
        let mut why_not = Diagnosis::new(cluster.len());
        let found = self.candidates(unfit, &mut why_not);
        if !found.is_empty() && self.handle.extenders.preempt_for(pod) {
            return self.ask(pod, found, cluster);
        }
        let Some(best) = cheapest(unfit, found) else {
            let useless = Rejection::unresolvable(NAME, "Preemption is not helpful for scheduling");
            why_not.add_unnamed(why_not.unexplained(), &useless);
            let message = format!("preemption: {why_not}");
            return PostFilter { nominated: Some(Box::default()), message, ..PostFilter::default() };
        };
        let node = cluster.node(best.node).name.clone();
        let nominated = Some(node.as_ref().into());
        let waiting = cluster.nominated().behind(pod, &node);
        let message = placement_message(&node, best.pods.len());
        let work = evict(self.handle.clone(), Preemptor::pod(pod.clone()), node, best.pods.clone(), waiting);
        PostFilter { nominated, message, work: Some(Box::pin(work)), ..PostFilter::default() }
    }
}

#[cfg(test)]
mod tests {
    use tree::{Value, json};

    use super::*;
    use crate::cycle::Failure;
    use crate::plugins::default_plugins;
    use crate::pod::Uid;
    use crate::trial::{Trial, handle};

    /// `name priority cpu start`, with `!` after the name for a pod that a budget protects.
    fn pod(text: &str, more: &Value) -> Value {
        let parts: Vec<&str> = text.split(' ').collect();
        let mut pod = json!({
            "metadata": {"name": parts[0].trim_end_matches('!'), "namespace": "n",
                "labels": {"guarded": parts[0].ends_with('!').to_string()}},
            "spec": {"priority": parts[1].parse::<i32>().unwrap(), "containers": [
                {"name": "c", "resources": {"requests": {"cpu": parts[2]}}}]},
        });
        if let Some(second) = parts.get(3) {
            pod["status"] = json!({"startTime": format!("2026-01-01T00:00:{second}Z")});
        }
        pod["spec"]
            .as_object_mut()
            .unwrap()
            .extend(more.as_object().into_iter().flatten().map(|(key, value)| (key.clone(), value.clone())));
        pod
    }

    /// Nodes have 2 CPUs each, and these pods. `expect` is the result for a pod of priority 100 that requests
    /// `cpu`: `node victim …`, or the message.
    fn check(nodes: &[&[&str]], cpu: &str, more: Value, expect: &str) {
        let handle = handle();
        let budget = json!({"metadata": {"name": "b", "namespace": "n"},
            "spec": {"selector": {"matchLabels": {"guarded": "true"}}}, "status": {"disruptionsAllowed": 0,
            "currentHealthy": 0, "desiredHealthy": 0, "expectedPods": 0}});
        let budgets = handle.informers.get::<api::policy::v1::PodDisruptionBudget>();
        budgets.store().put(Arc::new(tree::from_value(budget).unwrap()));
        let mut trial = Trial::new(default_plugins(&handle).unwrap());
        for (index, pods) in nodes.iter().enumerate() {
            let name = format!("n{index}");
            trial.set_node(&json!({"metadata": {"name": name, "labels": {"kubernetes.io/hostname": name}},
                "status": {"allocatable": {"cpu": "2", "pods": "10"}}}));
            pods.iter().for_each(|text| trial.place(pod(text, &Value::Null), &name));
        }
        let plugin = DefaultPreemption::new(&handle, &Value::Null).unwrap();
        let got = preempt(&plugin, &mut trial, pod(&format!("p 100 {cpu}"), &more));
        assert_eq!(got, expect, "{nodes:?} {cpu} {more}");
    }

    fn preempt(plugin: &DefaultPreemption, trial: &mut Trial, incoming: Value) -> String {
        let incoming = trial.pod(incoming);
        let failure = trial.decider.schedule(&incoming, &mut trial.cluster, &trial.profile, 0);
        let Err(Failure::Unfit(diagnosis, state)) = failure else { panic!("it fits") };
        let (cluster, profile) = (&trial.cluster, &trial.profile);
        let unfit =
            UnschedulablePod { state: &state, pod: &incoming, cluster, diagnosis: &diagnosis, profile };
        let found = plugin.candidates(&unfit, &mut Diagnosis::new(cluster.len()));
        match cheapest(&unfit, found) {
            Some(best) => {
                let mut names = vec![cluster.node(best.node).name.to_string()];
                names.extend(best.pods.iter().map(|pod| pod.name().to_owned()));
                names.join(" ")
            }
            None => plugin.post_filter(&unfit).message,
        }
    }

    #[test]
    fn only_a_given_percentage_of_candidates_grows_with_the_cluster() {
        let limits =
            |args: Value| [500, 1_000, 10_000].map(|nodes| Args::deserialize(&args).unwrap().limit(nodes));
        assert_eq!(limits(json!({})), [100, 100, 100]);
        assert_eq!(limits(json!({"minCandidateNodesAbsolute": 1})), [50, 100, 100]);
        assert_eq!(limits(json!({"minCandidateNodesPercentage": 10})), [100, 100, 1_000]);
    }

    /// A node's cached result is valid only until the node changes.
    #[test]
    fn nodes_change() {
        let handle = handle();
        let mut trial = Trial::new(default_plugins(&handle).unwrap());
        let plugin = DefaultPreemption::new(&handle, &Value::Null).unwrap();
        for name in ["n0", "n1"] {
            trial.set_node(&json!({"metadata": {"name": name},
                "status": {"allocatable": {"cpu": "2", "pods": "10"}}}));
        }
        let steps = [
            ("", "a 1 2", "n0", ""),
            ("", "b 5 2", "n1", "n0 a"),
            ("a", "c 50 2", "n0", "n1 b"),
            ("c", "d 5 2 20", "n0", "n1 b"),
            // It has begun to run, and for longer than the other.
            ("", "b 5 2 10", "n1", "n0 d"),
        ];
        for (number, (gone, placed, node, expect)) in steps.into_iter().enumerate() {
            trial.cluster.remove_pod(Uid::of(gone));
            trial.place(pod(placed, &Value::Null), node);
            if !expect.is_empty() {
                let got = preempt(&plugin, &mut trial, pod(&format!("p{number} 100 1"), &Value::Null));
                assert_eq!(got, expect, "{placed}");
            }
        }
    }

    #[test]
    fn a_retry_preempts_on_the_nominated_node_again() {
        let handle = handle();
        let mut trial = Trial::new(default_plugins(&handle).unwrap());
        let plugin = DefaultPreemption::new(&handle, &Value::Null).unwrap();
        // More nodes than become candidates, with victims of different ages.
        for n in 0..300 {
            let name = format!("n{n}");
            trial.set_node(&json!({"metadata": {"name": name},
                "status": {"allocatable": {"cpu": "2", "pods": "10"}}}));
            let priority = if n == 7 { 50 } else { 5 };
            trial.place(pod(&format!("v{n} {priority} 2 {}", 10 + n % 50), &Value::Null), &name);
        }
        let mut retry = |n: usize| {
            let mut incoming = pod("p 100 2", &Value::Null);
            incoming["status"] = json!({"nominatedNodeName": format!("n{n}")});
            preempt(&plugin, &mut trial, incoming)
        };
        for n in [0, 100, 200, 250] {
            assert_eq!(retry(n), format!("n{n} v{n}"));
        }
        assert_ne!(retry(7), "n7 v7");
    }

    #[test]
    fn victims() {
        let none = || Value::Null;
        check(&[&["a 1 1", "b 2 1"]], "1", none(), "n0 a");
        check(&[&["a 1 1", "b 2 1"]], "2", none(), "n0 b a");
        check(&[&["a 1 1500m", "b 2 100m"]], "1", none(), "n0 a");
        // Pods of equal priority are not preempted, and preempting the others would not help.
        let useless = "preemption: 0/1 nodes are available: 1 No preemption victims found for incoming pod.";
        check(&[&["a 100 2"]], "1", none(), useless);
        check(
            &[&["a 100 1500m", "b 1 500m"]],
            "1",
            none(),
            "preemption: 0/1 nodes are available: 1 Insufficient cpu.",
        );
        let nowhere = "preemption: 0/1 nodes are available: 1 Preemption is not helpful for scheduling.";
        check(&[&["a 1 2"]], "1", json!({"nodeSelector": {"x": "y"}}), nowhere);
        // A budget is violated only if there is no other way.
        check(&[&["a! 1 1", "b 5 1"]], "1", none(), "n0 b");
        check(&[&["a! 1 2"], &["b 50 2"]], "1", none(), "n1 b");
        check(&[&["a! 1 2"]], "1", none(), "n0 a");
    }

    /// The order in which upstream compares nodes.
    #[test]
    fn best_node() {
        let none = || Value::Null;
        check(&[&["a 5 2"], &["b 4 2"]], "1", none(), "n1 b");
        check(&[&["a 5 1", "b 4 1"], &["c 5 1", "d 3 1"]], "2", none(), "n1 c d");
        check(&[&["a 5 1", "b 5 1"], &["c 5 2"]], "2", none(), "n1 c");
        check(&[&["a 5 2 10"], &["b 5 2 20"]], "2", none(), "n1 b");
        check(&[&["a 5 1 10", "b 5 1 50"], &["c 5 1 20", "d 5 1 20"]], "2", none(), "n1 c d");
    }

    /// Pods that violate affinity or spread constraints are preempted too.
    #[test]
    fn other_reasons() {
        let term = json!({"labelSelector": {"matchLabels": {"guarded": "false"}}, "topologyKey": "kubernetes.io/hostname"});
        let away = json!({"affinity": {"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term]}}});
        check(&[&["a 1 100m", "b! 1 100m"]], "1", away, "n0 a");
    }

    #[test]
    fn the_lowest_priority_goes_first() {
        check(&[&["a -2147483648 1", "b 0 1"]], "1", Value::Null, "n0 a");
    }

    /// Such a node gets a dry run when only an extender has rejected it.
    #[test]
    fn a_node_with_room_is_no_candidate() {
        let mut trial = Trial::new(default_plugins(&handle()).unwrap());
        trial.set_node(&json!({"metadata": {"name": "n0"},
            "status": {"allocatable": {"cpu": "2", "pods": "10"}}}));
        trial.place(pod("a 1 1", &Value::Null), "n0");
        let incoming = trial.pod(pod("p 100 1", &Value::Null));
        let decided = trial.decider.schedule(&incoming, &mut trial.cluster, &trial.profile, 0);
        let Ok(decision) = decided else { panic!("it does not fit") };
        let (cluster, profile) = (&trial.cluster, &trial.profile);
        let node = cluster.node(decision.node).clone();
        let rehearsal = DryRun { pod: &incoming, profile, cluster, node, state: decision.state };
        assert!(rehearsal.victims(&Budgets::new(handle().informers.get())).is_err());
    }
}
