//! PodTopologySpread: spreads the pods of a selector evenly, within `maxSkew`, over the domains of a topology
//! key (KEP-895, KEP-3022, KEP-3094).
//!
//! Pods without their own constraints get the profile's. By default, that is a soft spread over nodes and
//! zones for pods that belong to a Service, a ReplicaSet or a similar workload.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use api::core::v1::{Service, TopologySpreadConstraint};
use apimachinery::labels::Selector;
use client::{BySelector, Event, Informer, Kind, SharedInformers, service_selector};
use serde::Deserialize;

use super::inter_pod_affinity::selector;
use super::plans::Plans;
use crate::census::{CountHandle, CountQuery, Namespaces, Nodes, Pods, Selection};
use crate::cluster::Cluster;
use crate::framework::{
    Action, Change, ClusterEvent, CycleState, Handle, MAX_NODE_SCORE, Normalization, Plugin, Point,
    PreFilter, Rejection, Resource,
};
use crate::node::{Node, NodeId, NodeInfo};
use crate::owners::{ReplicaSet, ReplicationController, StatefulSet};
use crate::pod::PodInfo;
use crate::sparse_vec::SparseVec;
use crate::topology::{Domain, TopologyKey};

const HOSTNAME: &str = "kubernetes.io/hostname";
const ZONE: &str = "topology.kubernetes.io/zone";
const HARD: &str = "DoNotSchedule";
const SOFT: &str = "ScheduleAnyway";

/// `PodTopologySpreadArgs`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Args {
    default_constraints: Vec<TopologySpreadConstraint>,
    /// `System`, unless it says `List`.
    defaulting_type: String,
}

pub struct PodTopologySpread {
    defaults: Vec<TopologySpreadConstraint>,
    /// Whether the system defaults apply. Nodes without a zone are then scored by their own pods alone.
    system: bool,
    owners: Owners,
    /// They are separate, because a pod that fits only one node needs no counts for its soft constraints.
    hard_plans: Plans<Plan>,
    soft_plans: Plans<Plan>,
}

/// The Services and workloads whose selectors define the default groups of pods.
struct Owners {
    services: BySelector<Service>,
    controllers: Informer<ReplicationController>,
    replica_sets: Informer<ReplicaSet>,
    stateful_sets: Informer<StatefulSet>,
    /// Increases with every change to a selector.
    version: Arc<AtomicU64>,
}

/// One constraint, prepared for pods with the same template and labels.
#[derive(Clone, Debug)]
struct Constraint {
    key: TopologyKey,
    is_hostname: bool,
    max_skew: i64,
    min_domains: usize,
    /// 1 if the pod matches the constraint's selector.
    own: i64,
    counted: CountHandle,
}

/// A pod's hard constraints, or its soft ones.
struct Plan {
    constraints: Vec<Constraint>,
    /// Nodes that lack one of the keys are not counted or scored.
    all_keys: bool,
}

/// The cycle state for Filter, with the pods that a simulation has removed (-1) or added (1).
#[derive(Clone)]
struct FilterState {
    plan: Arc<Plan>,
    tried: Vec<(PodInfo, NodeId, i64)>,
    /// The smallest number of pods in any domain, for each constraint.
    least: Vec<i64>,
}

/// The cycle state for Score.
#[derive(Clone)]
struct ScoreState {
    plan: Arc<Plan>,
    /// The weight of each constraint's counts.
    weights: Vec<f64>,
    /// Which nodes are not scored.
    left_out: Vec<bool>,
}

/// The selector of a constraint, narrowed by `matchLabelKeys` to pods with the same values as this one.
fn spread(constraint: &TopologySpreadConstraint, pod: &PodInfo) -> Selector {
    let keys = constraint.match_label_keys.iter().flatten();
    let same = keys.filter_map(|key| Some((key, pod.group.labels.get(key)?)));
    let same: Vec<_> = same.collect();
    let selector = selector(constraint.label_selector.as_ref());
    if same.is_empty() { selector } else { Selector::from_set(same).and(selector) }
}

fn is(constraint: &TopologySpreadConstraint, action: &str) -> bool {
    constraint.when_unsatisfiable == action
}

fn honors(policy: Option<&String>, default: bool) -> bool {
    policy.map_or(default, |policy| policy == "Honor")
}

impl Owners {
    fn new(informers: &SharedInformers) -> Owners {
        let version = Arc::<AtomicU64>::default();
        fn follow<K: Kind, S: PartialEq + 'static>(
            informers: &SharedInformers,
            version: &Arc<AtomicU64>,
            selector: fn(&K) -> Option<&S>,
        ) -> Informer<K> {
            let (informer, version) = (informers.get::<K>(), version.clone());
            informer.add_handler(move |event| {
                let same = matches!(event, Event::Updated { old, new } if selector(old) == selector(new));
                if !same {
                    version.fetch_add(1, Ordering::Release);
                }
            });
            informer
        }
        let services = follow(informers, &version, |it: &Service| it.spec.as_ref()?.selector.as_ref());
        Owners {
            services: BySelector::new(services.store(), service_selector),
            controllers: follow(informers, &version, ReplicationController::selector),
            replica_sets: follow(informers, &version, ReplicaSet::selector),
            stateful_sets: follow(informers, &version, StatefulSet::selector),
            version,
        }
    }

    /// The combined selector of the pod's Services and its owner (upstream's `helper.DefaultSelector`).
    fn selector(&self, pod: &PodInfo) -> Selector {
        let (namespace, labels) = (pod.namespace(), &pod.group.labels);
        let mut set: BTreeMap<String, String> = BTreeMap::new();
        for service in self.services.selecting(namespace, Some(labels)) {
            set.extend(service.spec.as_ref().and_then(|spec| spec.selector.clone()).unwrap_or_default());
        }
        let Some(owner) = &pod.group.controller else { return Selector::from_set(set) };
        let of_owner = match (&*owner.api_version, &*owner.kind) {
            ("v1", "ReplicationController") => {
                let owner = self.controllers.store().get(namespace, &owner.name);
                set.extend(owner.and_then(|owner| owner.selector().cloned()).unwrap_or_default());
                None
            }
            ("apps/v1", "ReplicaSet") => {
                let owner = self.replica_sets.store().get(namespace, &owner.name);
                owner.and_then(|owner| Some(selector(Some(owner.selector()?))))
            }
            ("apps/v1", "StatefulSet") => {
                let owner = self.stateful_sets.store().get(namespace, &owner.name);
                owner.and_then(|owner| Some(selector(Some(owner.selector()?))))
            }
            _ => None,
        };
        let selector = Selector::from_set(set);
        match of_owner {
            Some(other) => selector.and(other),
            None => selector,
        }
    }
}

impl PodTopologySpread {
    /// # Errors
    /// When `args` are not `PodTopologySpreadArgs`.
    pub fn new(handle: &Handle, args: &tree::Value) -> Result<PodTopologySpread, serde_json::Error> {
        let args = if args.is_null() { Args::default() } else { Args::deserialize(args)? };
        let system = args.defaulting_type != "List";
        let over = |key: &str, max_skew: i32| TopologySpreadConstraint {
            topology_key: key.to_owned(),
            when_unsatisfiable: SOFT.to_owned(),
            max_skew,
            ..TopologySpreadConstraint::default()
        };
        let defaults = if system { vec![over(HOSTNAME, 3), over(ZONE, 5)] } else { args.default_constraints };
        let owners = Owners::new(&handle.informers);
        Ok(PodTopologySpread {
            defaults,
            system,
            owners,
            hard_plans: Plans::default(),
            soft_plans: Plans::default(),
        })
    }

    /// The constraints for a pod, with the pods that each spreads.
    fn constraints<'a>(
        &'a self,
        pod: &'a PodInfo,
        action: &'a str,
    ) -> Vec<(&'a TopologySpreadConstraint, Selector)> {
        let own = &pod.template.topology_spread_constraints;
        if !own.is_empty() {
            let selected = own.iter().filter(|constraint| is(constraint, action));
            return selected.map(|constraint| (constraint, spread(constraint, pod))).collect();
        }
        if !self.defaults.iter().any(|constraint| is(constraint, action)) {
            return Vec::new();
        }
        let selector = self.owners.selector(pod);
        if selector.is_everything() {
            return Vec::new();
        }
        let selected = self.defaults.iter().filter(|constraint| is(constraint, action));
        selected.map(|constraint| (constraint, selector.clone())).collect()
    }

    fn plan(&self, pod: &PodInfo, action: &str, cluster: &mut Cluster) -> Arc<Plan> {
        let plans = if action == HARD { &self.hard_plans } else { &self.soft_plans };
        let has_own = !pod.template.topology_spread_constraints.is_empty();
        // Only the default constraints depend on Services and owners.
        let version = if has_own { 0 } else { self.owners.version.load(Ordering::Acquire) };
        if let Some(plan) = plans.find(pod, version) {
            return plan;
        }
        let all_keys = action == HARD || has_own || !self.system;
        let constraints = count_all(self.constraints(pod, action), pod, cluster, all_keys);
        plans.add(pod, version, Plan { constraints, all_keys })
    }
}

fn count_all(
    constraints: Vec<(&TopologySpreadConstraint, Selector)>,
    pod: &PodInfo,
    cluster: &mut Cluster,
    all_keys: bool,
) -> Vec<Constraint> {
    let keys: Vec<TopologyKey> =
        constraints.iter().map(|(constraint, _)| cluster.topology_key(&constraint.topology_key)).collect();
    let mut counted = Vec::new();
    for ((constraint, selector), key) in constraints.into_iter().zip(&keys) {
        let own = i64::from(selector.matches_map(Some(&pod.group.labels)));
        let pods = Pods::Selected(Arc::new(vec![Selection {
            namespaces: ordered::btree_set([pod.namespace().to_owned()]),
            namespace_selector: Selector::nothing(),
            // Upstream counts no pods for a selector that matches everything.
            selector: if selector.is_everything() { Selector::nothing() } else { selector },
        }]));
        let mut nodes = Nodes::with(if all_keys { keys.clone() } else { Vec::new() });
        if honors(constraint.node_affinity_policy.as_ref(), true) {
            nodes = nodes.accepted_by(&pod.template);
        }
        if honors(constraint.node_taints_policy.as_ref(), false) {
            nodes = nodes.tolerated_by(&pod.template);
        }
        counted.push(Constraint {
            key: *key,
            is_hostname: constraint.topology_key == HOSTNAME,
            max_skew: i64::from(constraint.max_skew),
            min_domains: usize::try_from(constraint.min_domains.unwrap_or(1)).unwrap_or(1),
            own,
            counted: cluster.count(CountQuery { pods, living: true, key: *key, nodes }),
        });
    }
    counted
}

impl FilterState {
    /// The changes that simulated pods make to the domains of a constraint.
    fn changes(&self, constraint: &Constraint, cluster: &Cluster) -> Vec<(Domain, i64)> {
        let count = cluster.census().of(&constraint.counted);
        let none = Namespaces::new();
        let counts = self.tried.iter().filter(|(pod, ..)| count.question.includes(pod, &none));
        counts.filter_map(|(_, node, more)| Some((count.place(*node)?, *more))).collect()
    }

    fn least(constraint: &Constraint, changes: &[(Domain, i64)], cluster: &Cluster) -> i64 {
        let count = cluster.census().of(&constraint.counted);
        if count.domains() < constraint.min_domains { 0 } else { count.least(changes) }
    }
}

impl Plugin for PodTopologySpread {
    fn name(&self) -> &'static str {
        "PodTopologySpread"
    }

    fn points(&self) -> &'static [Point] {
        &[Point::PreFilter, Point::Filter, Point::PreScore, Point::Score]
    }

    fn events(&self) -> Vec<ClusterEvent> {
        let pods = Action::ADD | Action::UPDATE_POD_LABEL | Action::UPDATE_POD_TOLERATION | Action::DELETE;
        let nodes = Action::ADD | Action::DELETE | Action::UPDATE_NODE_LABEL | Action::UPDATE_NODE_TAINT;
        vec![ClusterEvent::new(Resource::Pod, pods), ClusterEvent::new(Resource::Node, nodes)]
    }

    fn judges_by_workload(&self) -> bool {
        true
    }

    fn hint(&self, pod: &PodInfo, change: &Change) -> bool {
        let constraints = self.constraints(pod, HARD);
        let (before, after) = (change.before::<Node>(), change.after::<Node>());
        if before.is_some() || after.is_some() {
            let places = |node: &Node| -> Option<Vec<String>> {
                constraints.iter().map(|(it, _)| node.label(&it.topology_key).map(str::to_owned)).collect()
            };
            let (was, is) = (before.and_then(places), after.and_then(places));
            let taints = before.map(|node| &node.taints) != after.map(|node| &node.taints);
            return was != is || is.is_some() && taints;
        }
        let (before, after) = (change.before::<PodInfo>(), change.after::<PodInfo>());
        let is_unrelated = |other: &PodInfo| {
            other.namespace() != pod.namespace() || !other.occupied_node() && other.uid != pod.uid
        };
        if [before, after].into_iter().flatten().any(is_unrelated) {
            return false;
        }
        let spreads = |selector: &Selector, other: &PodInfo| selector.matches_map(Some(&other.group.labels));
        match (before, after) {
            (Some(before), Some(after)) => {
                let tolerates = change.is_of(pod)
                    && before.template.tolerations != after.template.tolerations
                    && constraints.iter().any(|(it, _)| honors(it.node_taints_policy.as_ref(), false));
                tolerates
                    || constraints
                        .iter()
                        .any(|(_, selector)| spreads(selector, before) != spreads(selector, after))
            }
            (one, other) => {
                let pod = one.or(other);
                pod.is_none_or(|pod| constraints.iter().any(|(_, selector)| spreads(selector, pod)))
            }
        }
    }

    fn pre_filter(
        &self,
        state: &mut CycleState,
        pod: &PodInfo,
        cluster: &mut Cluster,
    ) -> Result<PreFilter, Rejection> {
        super::few_enough(pod.template.topology_spread_constraints.len(), "topology spread constraints")
            .map_err(|why| Rejection::unresolvable(self.name(), why))?;
        let plan = self.plan(pod, HARD, cluster);
        if plan.constraints.is_empty() {
            return Ok(PreFilter::Skip);
        }
        let least =
            plan.constraints.iter().map(|constraint| FilterState::least(constraint, &[], cluster)).collect();
        state.set(FilterState { plan, tried: Vec::new(), least });
        Ok(PreFilter::All)
    }

    fn add_pod(&self, state: &mut CycleState, _pod: &PodInfo, other: &PodInfo, node: &NodeInfo) {
        if let Some(noted) = state.get_mut::<FilterState>() {
            noted.tried.push((other.clone(), node.id, 1));
        }
    }

    fn remove_pod(&self, state: &mut CycleState, _pod: &PodInfo, other: &PodInfo, node: &NodeInfo) {
        if let Some(noted) = state.get_mut::<FilterState>() {
            noted.tried.push((other.clone(), node.id, -1));
        }
    }

    /// `pods in the domain + the pod itself - the minimum over all domains` must not exceed `maxSkew`.
    fn filter(
        &self,
        state: &CycleState,
        _pod: &PodInfo,
        node: &NodeInfo,
        cluster: &Cluster,
    ) -> Result<(), Rejection> {
        let Some(noted) = state.get::<FilterState>() else { return Ok(()) };
        for (constraint, least) in noted.plan.constraints.iter().zip(&noted.least) {
            let Some(domain) = cluster.topology().domain(constraint.key, node.id) else {
                let reason = "node(s) didn't match pod topology spread constraints (missing required label)";
                return Err(Rejection::unresolvable(self.name(), reason));
            };
            let mut there = i64::from(cluster.census().of(&constraint.counted).in_domain(domain));
            let mut least = *least;
            if !noted.tried.is_empty() {
                let changes = noted.changes(constraint, cluster);
                there += changes.iter().filter(|(at, _)| *at == domain).map(|(_, more)| more).sum::<i64>();
                least = FilterState::least(constraint, &changes, cluster);
            }
            if there + constraint.own - least > constraint.max_skew {
                let reason = "node(s) didn't match pod topology spread constraints";
                return Err(Rejection::unschedulable(self.name(), reason));
            }
        }
        Ok(())
    }

    fn interested(&self, pod: &PodInfo, cluster: &mut Cluster) -> bool {
        !self.plan(pod, SOFT, cluster).constraints.is_empty()
    }

    /// Weights each constraint by the number of its domains (upstream's `topologyNormalizingWeight`).
    fn pre_score(
        &self,
        state: &mut CycleState,
        pod: &PodInfo,
        nodes: &[NodeId],
        cluster: &mut Cluster,
    ) -> bool {
        let plan = self.plan(pod, SOFT, cluster);
        if plan.constraints.is_empty() {
            return false;
        }
        let topology = cluster.topology();
        let left_out: Vec<bool> = nodes.iter().map(|node| plan.ignores(*node, cluster)).collect();
        let ranked = nodes.iter().zip(&left_out).filter(|(_, left_out)| !**left_out).map(|(node, _)| node);
        let weights = plan.constraints.iter().map(|constraint| {
            let size = if constraint.is_hostname {
                ranked.clone().count()
            } else {
                // Nodes without the label are a domain of their own here.
                let mut seen = SparseVec::new(topology.domains(constraint.key) + 1);
                let domains = ranked.clone().map(|node| topology.domain(constraint.key, *node));
                let indexes = domains.map(|domain| domain.map_or(0, |domain| domain.index() + 1));
                indexes.filter(|index| !std::mem::replace(seen.entry(*index), true)).count()
            };
            (size as f64 + 2.0).ln()
        });
        let weights = weights.collect();
        state.set(ScoreState { plan, weights, left_out });
        true
    }

    /// How full the node's domains are.
    fn score(&self, state: &CycleState, _pod: &PodInfo, node: &NodeInfo, cluster: &Cluster) -> i64 {
        let Some(ScoreState { plan, weights, .. }) = state.get::<ScoreState>() else { return 0 };
        if plan.ignores(node.id, cluster) {
            return 0;
        }
        let mut score = 0.0;
        for (constraint, weight) in plan.constraints.iter().zip(weights) {
            let Some(domain) = cluster.topology().domain(constraint.key, node.id) else { continue };
            let count = cluster.census().of(&constraint.counted);
            let pods = if constraint.is_hostname { count.on(node.id) } else { count.in_domain(domain) };
            score += f64::from(pods) * weight + (constraint.max_skew - 1) as f64;
        }
        score.round() as i64
    }

    fn normalization(&self) -> Normalization {
        Normalization::Own
    }

    /// The fullest node scores worst. Ignored nodes score 0.
    fn normalize(&self, state: &CycleState, _pod: &PodInfo, _nodes: &[NodeId], scores: &mut [i64]) {
        let Some(ScoreState { left_out, .. }) = state.get::<ScoreState>() else { return };
        let ranked =
            || scores.iter().zip(left_out).filter(|(_, left_out)| !**left_out).map(|(score, _)| *score);
        let (least, most) = (ranked().min().unwrap_or(0), ranked().max().unwrap_or(0));
        for (score, left_out) in scores.iter_mut().zip(left_out) {
            *score = match most {
                _ if *left_out => 0,
                0 => MAX_NODE_SCORE,
                most => MAX_NODE_SCORE * (most + least - *score) / most,
            };
        }
    }
}

impl Plan {
    /// Whether a node lacks a key of the soft constraints, and is not scored.
    fn ignores(&self, node: NodeId, cluster: &Cluster) -> bool {
        self.all_keys
            && self
                .constraints
                .iter()
                .any(|constraint| cluster.topology().domain(constraint.key, node).is_none())
    }
}

#[cfg(test)]
mod tests {
    use tree::{Value, json};

    use super::*;
    use crate::framework::EnabledPlugin;
    use crate::plugins::test::check_hint;
    use crate::trial::{Trial, handle};

    const ARGS: Value = Value::Null;

    fn pod(name: &str, app: &str, constraints: &Value) -> Value {
        let (namespace, app) = app.split_once('/').unwrap_or(("default", app));
        json!({"metadata": {"name": name, "namespace": namespace, "labels": {"app": app}},
            "spec": {"containers": [], "topologySpreadConstraints": constraints}})
    }

    /// Nodes as `name:zone`, with pods `app@node`.
    fn cluster(args: &Value, handle: &Handle, nodes: &str, placed: &str) -> Trial {
        let plugin = Arc::new(PodTopologySpread::new(handle, args).unwrap());
        let mut trial = Trial::new(vec![EnabledPlugin { plugin, weight: 1 }]);
        for node in nodes.split_whitespace() {
            let (name, zone) = node.split_once(':').unwrap_or((node, ""));
            let mut labels = json!({HOSTNAME: name, "size": if name.ends_with('x') { "x" } else { "s" }});
            if !zone.is_empty() {
                labels[ZONE] = zone.into();
            }
            let taints =
                if name.starts_with('t') { json!([{"key": "t", "effect": "NoSchedule"}]) } else { json!([]) };
            trial
                .set_node(&json!({"metadata": {"name": name, "labels": labels}, "spec": {"taints": taints}}));
        }
        for (index, at) in placed.split_whitespace().enumerate() {
            let (app, node) = at.split_once('@').unwrap();
            let mut pod = pod(&format!("placed{index}"), app.trim_end_matches('!'), &Value::Null);
            if app.ends_with('!') {
                pod["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z".into();
            }
            trial.place(pod, node);
        }
        trial
    }

    fn over(key: &str, action: &str, max_skew: i32, more: Value) -> Value {
        let mut constraint = json!({"topologyKey": key, "whenUnsatisfiable": action, "maxSkew": max_skew,
            "labelSelector": {"matchLabels": {"app": "web"}}});
        constraint.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        constraint
    }

    #[test]
    fn hard_constraints() {
        let check = |nodes: &str, placed: &str, constraints: Value, expect: &str| {
            let mut trial = cluster(&ARGS, &handle(), nodes, placed);
            let mut object = pod("p", "web", &constraints);
            object["spec"]["nodeSelector"] = constraints[0]["select"].clone();
            let pod = trial.pod(object);
            let got = match trial.decider.feasible(&pod, &mut trial.cluster, &trial.profile) {
                Ok(found) => {
                    let name = |id: &NodeId| trial.cluster.node(*id).name.to_string();
                    let mut names: Vec<String> = found.nodes().iter().map(name).collect();
                    names.sort();
                    names.join(" ")
                }
                Err(_) => trial.schedule(&pod, 0).unwrap_err(),
            };
            assert_eq!(got, expect, "{constraints} on {nodes} with {placed}");
        };
        let zone = |max_skew, more| json!([over(ZONE, HARD, max_skew, more)]);
        let three = "a1:a a2:a b1:b";
        check(three, "", zone(1, json!({})), "a1 a2 b1");
        check(three, "web@a1", zone(1, json!({})), "b1");
        check(three, "web@a1", zone(2, json!({})), "a1 a2 b1");
        check(three, "web@a1 web@a2 web@b1", zone(1, json!({})), "b1");
        // Other apps, other namespaces and terminating pods do not count.
        check(three, "db@a1 other/web@a1 web!@a1", zone(1, json!({})), "a1 a2 b1");
        check(three, "web@a1", json!([over(HOSTNAME, HARD, 1, json!({}))]), "a2 b1");
        // All constraints at once; a node without a label fits none.
        let both = json!([over(ZONE, HARD, 1, json!({})), over(HOSTNAME, HARD, 1, json!({}))]);
        check(three, "web@a1 web@b1", both, "a2");
        let reason = "node(s) didn't match pod topology spread constraints";
        check(
            "a1:a b1",
            "web@a1 web@a1",
            json!([over(ZONE, HARD, 1, json!({})), over("rack", HARD, 1, json!({}))]),
            &format!("0/2 nodes are available: 2 {reason} (missing required label)."),
        );
        check("a1:a n", "", zone(1, json!({})), "a1");
        // With fewer domains than `minDomains`, the minimum counts as 0.
        check(three, "web@a1 web@b1", zone(1, json!({"minDomains": 2})), "a1 a2 b1");
        check(
            three,
            "web@a1 web@b1",
            zone(1, json!({"minDomains": 3})),
            &format!("0/3 nodes are available: 3 {reason}."),
        );
        // Nodes that the pod cannot use are not counted, unless the policy says otherwise.
        let chosen = |policy: &str| zone(1, json!({"select": {"size": "s"}, "nodeAffinityPolicy": policy}));
        check("a1:a b1x:b", "web@a1", chosen("Honor"), "a1 b1x");
        check("a1:a b1x:b", "web@a1", chosen("Ignore"), "b1x");
        let tainted = |policy: &str| zone(1, json!({ "nodeTaintsPolicy": policy }));
        check("a1:a t1:b", "web@a1", tainted("Honor"), "a1 t1");
        check("a1:a t1:b", "web@a1", tainted("Ignore"), "t1");
        // Only pods of the same revision count, if this pod has the label.
        check(three, "web@a1", zone(1, json!({"matchLabelKeys": ["app"]})), "b1");
    }

    #[test]
    fn too_many_constraints() {
        let actual = |count: usize| {
            let mut trial = cluster(&ARGS, &handle(), "a1:a", "");
            let pod = trial.pod(pod("p", "web", &json!(vec![over(ZONE, HARD, 1, json!({})); count])));
            trial.schedule(&pod, 0).err().unwrap_or_default()
        };
        assert_eq!(actual(256), "");
        assert_eq!(
            actual(257),
            "0/1 nodes are available: the pod has more than 256 topology spread constraints."
        );
    }

    #[test]
    fn scores() {
        let check = |nodes: &str, placed: &str, constraints: Value, expect: Option<&[i64]>| {
            let mut trial = cluster(&ARGS, &handle(), nodes, placed);
            let pod = trial.pod(pod("p", "web", &constraints));
            let names: Vec<&str> =
                nodes.split_whitespace().map(|node| node.split(':').next().unwrap()).collect();
            let scores = trial.scores(&pod, &names).into_values().next();
            assert_eq!(scores.as_deref(), expect, "{constraints} on {nodes} with {placed}");
        };
        let soft = |key: &str| json!([over(key, SOFT, 1, json!({}))]);
        check("a:1 b:2", "", Value::Null, None);
        check("a:1 b:2", "", soft(HOSTNAME), Some(&[100, 100]));
        check("a:1 b:2", "web@a", soft(HOSTNAME), Some(&[0, 100]));
        let placed = "web@a web@a web@b web@b web@b web@c web@d";
        check("a:1 b:1 c:2 d:2", placed, soft(HOSTNAME), Some(&[60, 40, 100, 100]));
        check("a:1 b:1 c:2 d:2", placed, soft(ZONE), Some(&[42, 42, 100, 100]));
        // Nodes without the label are not ranked.
        check("a:1 b:2 c", "web@a", soft(ZONE), Some(&[0, 100, 0]));
    }

    /// Pods of a workload or a Service are spread by default, and others are not.
    #[test]
    fn defaults() {
        let own = |kind: &str| {
            let mut pod = pod("p", "web", &Value::Null);
            let owner =
                json!({"apiVersion": "apps/v1", "kind": kind, "name": "rs", "uid": "u", "controller": true});
            pod["metadata"]["ownerReferences"] = json!([owner]);
            pod
        };
        let check = |args: Value, service: bool, pod: Value, expect: Option<&[i64]>| {
            let handle = handle();
            let set: ReplicaSet =
                tree::from_value(json!({"metadata": {"name": "rs", "namespace": "default"},
                "spec": {"selector": {"matchLabels": {"app": "web"}}}}))
                .unwrap();
            handle.informers.get::<ReplicaSet>().store().put(Arc::new(set));
            if service {
                let service = json!({"metadata": {"name": "s", "namespace": "default"}, "spec": {"selector": {"app": "web"}}});
                let service: Service = tree::from_value(service).unwrap();
                handle.informers.get::<Service>().store().put(Arc::new(service));
            }
            let mut trial = cluster(&args, &handle, "a b c", "web@a web@a db@b");
            let pod = trial.pod(pod);
            let scores = trial.scores(&pod, &["a", "b", "c"]).into_values().next();
            assert_eq!(scores.as_deref(), expect);
        };
        check(ARGS, false, pod("p", "web", &Value::Null), None);
        check(ARGS, false, own("Custom"), None);
        check(ARGS, false, own("ReplicaSet"), Some(&[40, 100, 100]));
        check(ARGS, true, pod("p", "web", &Value::Null), Some(&[40, 100, 100]));
        check(json!({"defaultingType": "List"}), true, own("ReplicaSet"), None);
        let hostname = json!({"topologyKey": HOSTNAME, "whenUnsatisfiable": SOFT, "maxSkew": 1});
        let list = json!({"defaultingType": "List", "defaultConstraints": [hostname]});
        check(list, false, own("ReplicaSet"), Some(&[0, 100, 100]));
    }

    /// Preemption simulates the removal of pods.
    #[test]
    fn trying_out() {
        let mut trial = cluster(&ARGS, &handle(), "a:1 b:2", "web@a web@a web@b");
        let pod = trial.pod(pod("p", "web", &json!([over(ZONE, HARD, 1, json!({}))])));
        let plugin = trial.profile.plugins().next().unwrap();
        let mut state = CycleState::default();
        assert_eq!(plugin.pre_filter(&mut state, &pod, &mut trial.cluster), Ok(PreFilter::All));
        let node = trial.cluster.find("a").unwrap();
        let fits = |state: &CycleState| plugin.filter(state, &pod, node, &trial.cluster).is_ok();
        assert!(!fits(&state));
        plugin.remove_pod(&mut state, &pod, &node.pods[0], node);
        assert!(fits(&state));
        plugin.add_pod(&mut state, &pod, &node.pods[0], node);
        assert!(!fits(&state));
    }

    #[test]
    fn hints() {
        let plugin = PodTopologySpread::new(&handle(), &ARGS).unwrap();
        let waiting = pod("p", "web", &json!([over(ZONE, HARD, 1, json!({}))]));
        let placed = |app: &str| {
            let mut pod = pod("placed", app, &Value::Null);
            pod["spec"]["nodeName"] = "n".into();
            Some(pod)
        };
        let node = |zone: Option<&str>| {
            let labels = zone.map_or(json!({}), |zone| json!({ ZONE: zone }));
            Some(json!({"metadata": {"name": "n", "labels": labels}}))
        };
        let pods = |before, after, expect| check_hint::<PodInfo>(&plugin, &waiting, before, after, expect);
        pods(None, placed("web"), true);
        pods(None, placed("db"), false);
        pods(None, placed("other/web"), false);
        pods(placed("web"), None, true);
        pods(placed("web"), placed("db"), true);
        pods(placed("db"), placed("cache"), false);
        let nodes = |before, after, expect| check_hint::<Node>(&plugin, &waiting, before, after, expect);
        nodes(None, node(Some("a")), true);
        nodes(None, node(None), false);
        nodes(node(Some("a")), node(Some("b")), true);
        nodes(node(Some("a")), node(Some("a")), false);
        nodes(node(Some("a")), None, true);
    }
}
