//! InterPodAffinity: pod affinity and anti-affinity within the domains of a topology key. Terms apply in both
//! directions: those of the incoming pod, and those of the pods that are already placed.
//!
//! The [`crate::census`] maintains the counts, so a decision never iterates over other pods.

use std::collections::BTreeSet;
use std::slice;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use api::Read as _;
use api::core::v1::{Namespace, PodAffinityTerm};
use api::meta::v1::LabelSelector;
use apimachinery::labels::Selector;
use client::Event;
use kinds::pod::scheduling::Labels;
use ordered::CollectOrdered;
use serde::Deserialize;

use super::plans::Plans;
use super::{MAX_TERMS, few_enough};
use crate::census::{Census, CountHandle, CountQuery, Namespaces, Nodes, Pods, Selection};
use crate::cluster::Cluster;
use crate::framework::{
    Action, Change, ClusterEvent, CycleState, Handle, MAX_NODE_SCORE, Normalization, Plugin, Point,
    PreFilter, Rejection, Resource,
};
use crate::node::{Node, NodeId, NodeInfo};
use crate::pod::{Group, PodInfo, Template};

/// `InterPodAffinityArgs`.
#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Args {
    /// The score weight of a placed pod's required affinity term.
    hard_pod_affinity_weight: i64,
    ignore_preferred_terms_of_existing_pods: bool,
}

impl Default for Args {
    fn default() -> Args {
        Args { hard_pod_affinity_weight: 1, ignore_preferred_terms_of_existing_pods: false }
    }
}

pub struct InterPodAffinity {
    args: Args,
    changed: Arc<NamespaceUpdates>,
    plans: Plans<Plan>,
}

/// A namespace's name and labels. `None` means that it was deleted.
type NamespaceUpdate = (String, Option<Labels>);

/// Namespaces whose labels may be different from what the census has.
#[derive(Default)]
struct NamespaceUpdates {
    any: AtomicBool,
    namespaces: Mutex<Vec<NamespaceUpdate>>,
}

/// The counts needed for pods with the same template and labels.
#[derive(Default)]
struct Plan {
    /// The pods that match all required affinity terms, counted by each term's key.
    affinity: Vec<CountHandle>,
    /// Whether the pod matches its own terms.
    takes_itself: bool,
    anti_affinity: Vec<CountHandle>,
    /// Placed pods whose anti-affinity matches the pod.
    refused_by: Vec<CountHandle>,
    /// The weighted counts that attract the pod to a domain or repel it.
    preferred: Vec<(i64, CountHandle)>,
}

impl Plan {
    fn filters(&self) -> bool {
        !(self.affinity.is_empty() && self.anti_affinity.is_empty() && self.refused_by.is_empty())
    }
}

/// The cycle state for Filter: the plan, and the pods that a simulation has removed (-1) or added (1).
#[derive(Clone)]
struct FilterState {
    plan: Arc<Plan>,
    tried: Vec<(PodInfo, NodeId, i64)>,
}

/// The cycle state for Score.
#[derive(Clone)]
struct ScoreState(Arc<Plan>);

fn required(terms: Option<&Vec<PodAffinityTerm>>) -> &[PodAffinityTerm] {
    terms.map(Vec::as_slice).unwrap_or_default()
}

fn affinity(template: &Template) -> &[PodAffinityTerm] {
    let affinity = template.affinity.as_ref().and_then(|it| it.pod_affinity.as_ref());
    required(affinity.and_then(|it| it.required_during_scheduling_ignored_during_execution.as_ref()))
}

fn anti_affinity(template: &Template) -> &[PodAffinityTerm] {
    let affinity = template.affinity.as_ref().and_then(|it| it.pod_anti_affinity.as_ref());
    required(affinity.and_then(|it| it.required_during_scheduling_ignored_during_execution.as_ref()))
}

/// Preferred terms with their weights; those of anti-affinity weigh against a domain.
fn preferred(template: &Template) -> impl Iterator<Item = (i64, &PodAffinityTerm)> {
    let near = template.affinity.as_ref().and_then(|it| it.pod_affinity.as_ref());
    let near = near.and_then(|it| it.preferred_during_scheduling_ignored_during_execution.as_ref());
    let far = template.affinity.as_ref().and_then(|it| it.pod_anti_affinity.as_ref());
    let far = far.and_then(|it| it.preferred_during_scheduling_ignored_during_execution.as_ref());
    near.into_iter()
        .flatten()
        .map(|term| (i64::from(term.weight), &term.pod_affinity_term))
        .chain(far.into_iter().flatten().map(|term| (-i64::from(term.weight), &term.pod_affinity_term)))
}

fn terms(template: &Template) -> usize {
    affinity(template).len() + anti_affinity(template).len() + preferred(template).count()
}

pub(super) fn selector(typed: Option<&LabelSelector>) -> Selector {
    let Some(typed) = typed else { return Selector::nothing() };
    let value = typed.to_tree().unwrap_or_default();
    Selector::of_value(&value).unwrap_or(Selector::nothing())
}

/// The pods that a term selects, if its own pod is in `namespace`.
fn selection(term: &PodAffinityTerm, namespace: &str) -> Selection {
    let named = term.namespaces.as_deref().unwrap_or_default();
    let own = named.is_empty() && term.namespace_selector.is_none();
    Selection {
        namespaces: named.iter().cloned().chain(own.then(|| namespace.to_owned())).collect_set(),
        namespace_selector: selector(term.namespace_selector.as_ref()),
        selector: selector(term.label_selector.as_ref()),
    }
}

/// The pods that each of a template's terms selects.
pub(crate) fn selections(template: &Template, namespace: &str) -> impl Iterator<Item = Selection> {
    let required = affinity(template).iter().chain(anti_affinity(template));
    required.chain(preferred(template).map(|(_, term)| term)).map(move |term| selection(term, namespace))
}

/// The pods that match all of these terms.
fn all(terms: &[PodAffinityTerm], namespace: &str) -> Pods {
    Pods::Selected(Arc::new(terms.iter().map(|term| selection(term, namespace)).collect()))
}

/// Whether the group's pods match all of these terms. False if there are no terms.
fn meets_all(terms: &[PodAffinityTerm], namespace: &str, group: &Group, namespaces: &Namespaces) -> bool {
    !terms.is_empty() && terms.iter().all(|term| selection(term, namespace).takes(group, namespaces))
}

fn count(cluster: &mut Cluster, pods: Pods, term: &PodAffinityTerm) -> CountHandle {
    let key = cluster.topology_key(&term.topology_key);
    cluster.count(CountQuery { pods, living: false, key, nodes: Nodes::default() })
}

impl InterPodAffinity {
    /// # Errors
    /// When `args` are not `InterPodAffinityArgs`.
    pub fn new(handle: &Handle, args: &tree::Value) -> Result<InterPodAffinity, serde_json::Error> {
        let args = if args.is_null() { Args::default() } else { Args::deserialize(args)? };
        let changed = Arc::<NamespaceUpdates>::default();
        let shared = changed.clone();
        handle.informers.get::<Namespace>().add_handler(move |event| {
            let meta = &event.object().metadata;
            let labels = match event {
                Event::Deleted(_) => None,
                _ => Some(meta.labels.clone().unwrap_or_default()),
            };
            let change = (meta.name.clone().unwrap_or_default(), labels);
            shared.namespaces.lock().unwrap_or_else(PoisonError::into_inner).push(change);
            shared.any.store(true, Ordering::Release);
        });
        Ok(InterPodAffinity { args, changed, plans: Plans::default() })
    }

    fn follow(&self, cluster: &mut Cluster) {
        if !self.changed.any.swap(false, Ordering::AcqRel) {
            return;
        }
        let mut changes = self.changed.namespaces.lock().unwrap_or_else(PoisonError::into_inner);
        for (name, labels) in changes.drain(..) {
            cluster.set_namespace(&name, labels);
        }
    }

    fn plan(&self, pod: &PodInfo, cluster: &mut Cluster) -> Arc<Plan> {
        let version = cluster.census().version();
        if let Some(plan) = self.plans.find(pod, version) {
            return plan;
        }
        let (template, namespace) = (&*pod.template, pod.namespace());
        let mut plan = Plan::default();
        let near = affinity(template);
        let namespaces = cluster.census().namespaces().clone();
        plan.takes_itself = meets_all(near, namespace, &pod.group, &namespaces);
        // One copy for all terms, and one count for all with the same key.
        let (pods, mut keys) = (all(near, namespace), BTreeSet::new());
        for term in near.iter().filter(|term| keys.insert(term.topology_key.as_str())) {
            plan.affinity.push(count(cluster, pods.clone(), term));
        }
        for term in anti_affinity(template) {
            plan.anti_affinity.push(count(cluster, all(slice::from_ref(term), namespace), term));
        }
        for (weight, term) in preferred(template) {
            let counted = count(cluster, all(slice::from_ref(term), namespace), term);
            plan.preferred.push((weight, counted));
        }
        let is_relevant = !self.args.ignore_preferred_terms_of_existing_pods || !plan.preferred.is_empty();
        // A pod with more terms cannot have been scheduled here, so it named its node itself.
        let hosts = cluster.census().hosts().near(pod);
        for host in hosts.into_iter().filter(|host| terms(&host.template) <= MAX_TERMS) {
            let like = || host.pods.clone();
            let meant =
                |term: &PodAffinityTerm| selection(term, &host.namespace).takes(&pod.group, &namespaces);
            for term in anti_affinity(&host.template).iter().filter(|term| meant(term)) {
                plan.refused_by.push(count(cluster, like(), term));
            }
            if !is_relevant {
                continue;
            }
            let hard = self.args.hard_pod_affinity_weight;
            let drawn = affinity(&host.template).iter().filter(|_| hard > 0).map(|term| (hard, term));
            for (weight, term) in drawn.chain(preferred(&host.template)).filter(|(_, term)| meant(term)) {
                plan.preferred.push((weight, count(cluster, like(), term)));
            }
        }
        self.plans.add(pod, version, plan)
    }
}

impl FilterState {
    /// Pods in the node's domain; `None` when it is in none.
    fn near(&self, counted: &CountHandle, node: NodeId, census: &Census) -> Option<i64> {
        let count = census.of(counted);
        let domain = count.place(node)?;
        let tried = self.tried.iter().filter(|(pod, at, _)| {
            count.place(*at) == Some(domain) && count.question.includes(pod, census.namespaces())
        });
        Some(i64::from(count.in_domain(domain)) + tried.map(|(.., more)| more).sum::<i64>())
    }

    fn total(&self, counted: &CountHandle, census: &Census) -> i64 {
        let count = census.of(counted);
        let tried = self.tried.iter().filter(|(pod, at, _)| {
            count.place(*at).is_some() && count.question.includes(pod, census.namespaces())
        });
        i64::try_from(count.total()).unwrap_or(i64::MAX) + tried.map(|(.., more)| more).sum::<i64>()
    }

    /// Checks required affinity. The first pod of a group that matches its own terms may go to any node that
    /// has the topology keys.
    fn is_near(&self, node: NodeId, census: &Census) -> bool {
        let mut all = true;
        for counted in &self.plan.affinity {
            match self.near(counted, node, census) {
                None => return false,
                Some(pods) => all &= pods > 0,
            }
        }
        all || self.plan.takes_itself && self.plan.affinity.iter().all(|it| self.total(it, census) == 0)
    }

    /// Whether a simulated pod has anti-affinity to `pod` although no pod like it is placed, so that no count
    /// exists for its terms.
    fn is_refused_by_first(&self, pod: &PodInfo, node: &NodeInfo, cluster: &Cluster) -> bool {
        let is_first = |other: &PodInfo| !cluster.census().hosts().has_like(other);
        let mut first = self.tried.iter().filter(|(other, _, more)| *more > 0 && is_first(other));
        first.any(|(other, at, _)| {
            let there = &cluster.node(*at).node;
            anti_affinity(&other.template).iter().any(|term| {
                let domain = node.node.label(&term.topology_key);
                domain.is_some()
                    && domain == there.label(&term.topology_key)
                    && selection(term, other.namespace()).takes(&pod.group, cluster.census().namespaces())
            })
        })
    }

    fn is_far(&self, from: &[CountHandle], node: NodeId, census: &Census) -> bool {
        from.iter().all(|counted| self.near(counted, node, census).is_none_or(|pods| pods <= 0))
    }
}

impl Plugin for InterPodAffinity {
    fn name(&self) -> &'static str {
        "InterPodAffinity"
    }

    fn points(&self) -> &'static [Point] {
        &[Point::PreFilter, Point::Filter, Point::PreScore, Point::Score]
    }

    fn events(&self) -> Vec<ClusterEvent> {
        vec![
            ClusterEvent::new(Resource::Pod, Action::ADD | Action::UPDATE_POD_LABEL | Action::DELETE),
            ClusterEvent::new(Resource::Node, Action::ADD | Action::UPDATE_NODE_LABEL),
        ]
    }

    fn judges_by_workload(&self) -> bool {
        true
    }

    fn hint(&self, pod: &PodInfo, change: &Change) -> bool {
        if let (before, Some(after)) = (change.before::<Node>(), change.after::<Node>()) {
            return node_helps(pod, before, after);
        }
        let (before, after) = (change.before::<PodInfo>(), change.after::<PodInfo>());
        if change.is_of(pod) {
            return true;
        }
        if [before, after].into_iter().flatten().any(|other| !other.occupied_node()) {
            return false;
        }
        // Namespace labels are checked when the pod is retried.
        let none = Namespaces::new();
        let meets = |terms: &[PodAffinityTerm], owner: &PodInfo, other: &PodInfo| {
            meets_all(terms, owner.namespace(), &other.group, &none)
                || terms.iter().any(|term| term.namespace_selector.is_some())
        };
        let near = |other: &PodInfo| meets(affinity(&pod.template), pod, other);
        // One anti-affinity term is enough to keep two pods apart.
        let repels = |owner: &PodInfo, other: &PodInfo| {
            anti_affinity(&owner.template).chunks(1).any(|term| meets(term, owner, other))
        };
        let far = |other: &PodInfo| repels(pod, other);
        match (before, after) {
            (Some(before), Some(after)) => !near(before) && near(after) || far(before) && !far(after),
            (None, Some(after)) => near(after),
            (Some(before), None) => far(before) || repels(before, pod),
            (None, None) => true,
        }
    }

    fn pre_filter(
        &self,
        state: &mut CycleState,
        pod: &PodInfo,
        cluster: &mut Cluster,
    ) -> Result<PreFilter, Rejection> {
        few_enough(terms(&pod.template), "affinity terms")
            .map_err(|why| Rejection::unresolvable(self.name(), why))?;
        self.follow(cluster);
        if cluster.census().hosts().is_empty() && pod.template.pod_terms.is_none() {
            return Ok(PreFilter::Skip);
        }
        let plan = self.plan(pod, cluster);
        let census = cluster.census();
        let refused = plan.refused_by.iter().any(|counted| census.of(counted).total() > 0);
        if !plan.filters() || !refused && plan.affinity.is_empty() && plan.anti_affinity.is_empty() {
            return Ok(PreFilter::Skip);
        }
        state.set(FilterState { plan, tried: Vec::new() });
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

    fn filter(
        &self,
        state: &CycleState,
        pod: &PodInfo,
        node: &NodeInfo,
        cluster: &Cluster,
    ) -> Result<(), Rejection> {
        let Some(noted) = state.get::<FilterState>() else { return Ok(()) };
        let census = cluster.census();
        if !noted.is_near(node.id, census) {
            return Err(Rejection::unresolvable(self.name(), "node(s) didn't match pod affinity rules"));
        }
        if !noted.is_far(&noted.plan.anti_affinity, node.id, census) {
            let reason = "node(s) didn't match pod anti-affinity rules";
            return Err(Rejection::unschedulable(self.name(), reason));
        }
        if !noted.is_far(&noted.plan.refused_by, node.id, census)
            || noted.is_refused_by_first(pod, node, cluster)
        {
            let reason = "node(s) didn't satisfy existing pods anti-affinity rules";
            return Err(Rejection::unschedulable(self.name(), reason));
        }
        Ok(())
    }

    fn interested(&self, pod: &PodInfo, cluster: &mut Cluster) -> bool {
        if cluster.census().hosts().is_empty() && pod.template.pod_terms.is_none() {
            return false;
        }
        let plan = self.plan(pod, cluster);
        plan.preferred.iter().any(|(_, counted)| cluster.census().of(counted).total() > 0)
    }

    fn pre_score(
        &self,
        state: &mut CycleState,
        pod: &PodInfo,
        _nodes: &[NodeId],
        cluster: &mut Cluster,
    ) -> bool {
        self.follow(cluster);
        let interested = self.interested(pod, cluster);
        if interested {
            state.set(ScoreState(self.plan(pod, cluster)));
        }
        interested
    }

    /// The sum of the weights of all matching pods in the node's domains.
    fn score(&self, state: &CycleState, _pod: &PodInfo, node: &NodeInfo, cluster: &Cluster) -> i64 {
        let Some(ScoreState(plan)) = state.get::<ScoreState>() else { return 0 };
        let near = |counted: &CountHandle| {
            let count = cluster.census().of(counted);
            count.place(node.id).map_or(0, |domain| i64::from(count.in_domain(domain)))
        };
        plan.preferred.iter().map(|(weight, counted)| weight * near(counted)).sum()
    }

    fn normalization(&self) -> Normalization {
        Normalization::Own
    }

    /// Scales between the lowest and the highest score, which may be negative.
    fn normalize(&self, _state: &CycleState, _pod: &PodInfo, _nodes: &[NodeId], scores: &mut [i64]) {
        let least = scores.iter().copied().min().unwrap_or(0);
        let span = scores.iter().copied().max().unwrap_or(0) - least;
        for score in scores {
            let part = if span > 0 { (*score - least) as f64 / span as f64 } else { 0.0 };
            *score = (MAX_NODE_SCORE as f64 * part) as i64;
        }
    }
}

/// Whether a new or relabelled node can help a rejected pod: it joins a domain that the pod needs, or leaves
/// one that the pod avoids.
fn node_helps(pod: &PodInfo, before: Option<&Node>, after: &Node) -> bool {
    let moved = |term: &PodAffinityTerm| {
        let value = |node: &Node| node.label(&term.topology_key).map(str::to_owned);
        (before.map(value), value(after))
    };
    affinity(&pod.template).iter().map(moved).any(|(before, after)| match before {
        None => after.is_some(),
        Some(before) => after.is_some() && before != after,
    }) || anti_affinity(&pod.template).iter().map(moved).any(|(before, after)| match before {
        None => true,
        Some(before) => before.is_some() && before != after,
    })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tree::{Value, json};

    use super::*;
    use crate::framework::EnabledPlugin;
    use crate::plugins::test::check_hint;
    use crate::trial::{Trial, handle};

    /// Nodes `a1`, `a2` in zone a, `b1` in zone b, and `c` without a zone; with pods `labels@node`, whose affinity may
    /// follow behind a space.
    fn cluster(args: Value, placed: &[(&str, Value)]) -> Trial {
        let plugin = Arc::new(InterPodAffinity::new(&handle(), &args).unwrap());
        let mut trial = Trial::new(vec![EnabledPlugin { plugin, weight: 1 }]);
        for (name, zone) in [("a1", Some("a")), ("a2", Some("a")), ("b1", Some("b")), ("c", None)] {
            let mut labels = json!({"kubernetes.io/hostname": name});
            if let Some(zone) = zone {
                labels["zone"] = zone.into();
            }
            trial.set_node(&json!({"metadata": {"name": name, "labels": labels}}));
        }
        for (index, (at, affinity)) in placed.iter().enumerate() {
            let (app, node) = at.split_once('@').unwrap();
            trial.place(pod(&format!("placed{index}"), app, affinity), node);
        }
        trial
    }

    fn pod(name: &str, app: &str, affinity: &Value) -> Value {
        let (namespace, app) = app.split_once('/').unwrap_or(("default", app));
        json!({"metadata": {"name": name, "namespace": namespace, "labels": {"app": app}},
            "spec": {"containers": [], "affinity": affinity}})
    }

    fn term(app: &str, key: &str) -> Value {
        json!({"labelSelector": {"matchLabels": {"app": app}}, "topologyKey": key})
    }

    fn near(terms: Value) -> Value {
        json!({"podAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": terms}})
    }

    fn far(terms: Value) -> Value {
        json!({"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": terms}})
    }

    fn fitting(trial: &mut Trial, pod: Value) -> Vec<String> {
        let pod = trial.pod(pod);
        let found = trial.decider.feasible(&pod, &mut trial.cluster, &trial.profile);
        let Ok(found) = found else { return Vec::new() };
        let mut names: Vec<String> =
            found.nodes().iter().map(|id| trial.cluster.node(*id).name.to_string()).collect();
        names.sort();
        names
    }

    #[test]
    fn required_terms() {
        let check = |placed: &[(&str, Value)], app: &str, affinity: Value, expect: &str| {
            let mut trial = cluster(Value::Null, placed);
            trial.cluster.set_namespace("other", Some([("team".to_owned(), "x".to_owned())].into()));
            let fits = fitting(&mut trial, pod("p", app, &affinity)).join(" ");
            assert_eq!(fits, expect, "{app} {affinity} with {placed:?}");
        };
        let none = Value::Null;
        let db = [("db@a1", none.clone())];
        check(&[], "web", none.clone(), "a1 a2 b1 c");
        check(&db, "web", near(json!([term("db", "zone")])), "a1 a2");
        check(&db, "web", near(json!([term("db", "kubernetes.io/hostname")])), "a1");
        check(&db, "web", near(json!([term("cache", "zone")])), "");
        check(&db, "web", far(json!([term("db", "zone")])), "b1 c");
        // One placed pod must meet all terms.
        let two = [("db@a1", none.clone()), ("cache@a2", none.clone())];
        check(&two, "web", near(json!([term("db", "zone"), term("cache", "zone")])), "");
        let both = json!([term("db", "zone"), term("db", "kubernetes.io/hostname")]);
        check(&two, "web", near(both), "a1");
        // The first pod of a group with affinity to itself. Nodes must still have the topology key.
        check(&[], "web", near(json!([term("web", "zone")])), "a1 a2 b1");
        check(&[("web@b1", none.clone())], "web", near(json!([term("web", "zone")])), "b1");
        // The anti-affinity of placed pods applies too.
        check(&[("db@a1", far(json!([term("web", "zone")])))], "web", none.clone(), "b1 c");
        check(&[("db@a1", far(json!([term("web", "zone")])))], "cache", none.clone(), "a1 a2 b1 c");
        // Namespaces: its own, those that are named, those that are selected.
        let elsewhere = [("other/db@a1", none.clone())];
        check(&elsewhere, "web", far(json!([term("db", "zone")])), "a1 a2 b1 c");
        let mut named = term("db", "zone");
        named["namespaces"] = json!(["other"]);
        check(&elsewhere, "web", far(json!([named])), "b1 c");
        let mut chosen = term("db", "zone");
        chosen["namespaceSelector"] = json!({"matchLabels": {"team": "x"}});
        check(&elsewhere, "web", far(json!([chosen.clone()])), "b1 c");
        chosen["namespaceSelector"] = json!({"matchLabels": {"team": "y"}});
        check(&elsewhere, "web", far(json!([chosen.clone()])), "a1 a2 b1 c");
        chosen["namespaceSelector"] = json!({});
        check(&elsewhere, "web", far(json!([chosen])), "b1 c");
    }

    #[test]
    fn reasons() {
        let check = |placed: Value, app: &str, affinity: Value, expect: &str| {
            let mut trial = cluster(Value::Null, &[("db@a1", placed)]);
            trial.cluster.remove_node("c");
            trial.cluster.remove_node("b1");
            let pod = trial.pod(pod("p", app, &affinity));
            let why = trial.schedule(&pod, 0).unwrap_err();
            assert_eq!(why, format!("0/2 nodes are available: 2 node(s) {expect}."));
        };
        let zone = |app| json!([term(app, "zone")]);
        check(Value::Null, "web", near(zone("cache")), "didn't match pod affinity rules");
        check(Value::Null, "web", far(zone("db")), "didn't match pod anti-affinity rules");
        check(far(zone("web")), "web", Value::Null, "didn't satisfy existing pods anti-affinity rules");
    }

    #[test]
    fn scores() {
        let check = |args: Value, placed: &[(&str, Value)], affinity: Value, expect: Option<[i64; 4]>| {
            let mut trial = cluster(args, placed);
            let pod = trial.pod(pod("p", "web", &affinity));
            let scores = trial.scores(&pod, &["a1", "a2", "b1", "c"]).into_values().next();
            assert_eq!(scores.as_deref(), expect.as_ref().map(<[i64; 4]>::as_slice), "{affinity} {placed:?}");
        };
        let weigh = |kind: &str, weight: i64, term: Value| {
            json!({kind: {"preferredDuringSchedulingIgnoredDuringExecution":
                [{"weight": weight, "podAffinityTerm": term}]}})
        };
        let none = Value::Null;
        let db = [("db@a1", none.clone())];
        check(none.clone(), &db, none.clone(), None);
        let zone = term("db", "zone");
        check(none.clone(), &db, weigh("podAffinity", 5, zone.clone()), Some([100, 100, 0, 0]));
        check(none.clone(), &db, weigh("podAntiAffinity", 5, zone.clone()), Some([0, 0, 100, 100]));
        let three = [("db@a1", none.clone()), ("db@a2", none.clone()), ("db@b1", none.clone())];
        check(none.clone(), &three, weigh("podAffinity", 5, zone), Some([100, 100, 50, 0]));
        // Placed pods attract others by their preferred terms, and slightly by their required ones.
        let wants = [("db@b1", weigh("podAffinity", 8, term("web", "zone")))];
        check(none.clone(), &wants, none.clone(), Some([0, 0, 100, 0]));
        let needs = [("db@b1", near(json!([term("web", "zone")])))];
        check(none.clone(), &needs, none.clone(), Some([0, 0, 100, 0]));
        check(json!({"hardPodAffinityWeight": 0}), &needs, none.clone(), None);
        check(json!({"ignorePreferredTermsOfExistingPods": true}), &wants, none, None);
    }

    #[test]
    fn too_many_terms() {
        let many = far(json!(vec![term("web", "zone"); MAX_TERMS + 1]));
        let mut trial = cluster(Value::Null, &[("db@a1", many.clone())]);
        let (greedy, plain) = (trial.pod(pod("p", "web", &many)), trial.pod(pod("q", "web", &Value::Null)));
        let plugin = trial.profile.plugins().next().unwrap();
        let mut result = |pod| {
            plugin.pre_filter(&mut CycleState::default(), pod, &mut trial.cluster).map_err(|it| it.message())
        };
        assert_eq!(result(&greedy), Err("the pod has more than 256 affinity terms".to_owned()));
        assert_eq!(result(&plain), Ok(PreFilter::Skip));
    }

    /// Preemption simulates the removal of pods.
    #[test]
    fn trying_out() {
        let mut trial = cluster(Value::Null, &[("db@a1", Value::Null)]);
        let pod = trial.pod(pod("p", "web", &far(json!([term("db", "zone")]))));
        let plugin = trial.profile.plugins().next().unwrap();
        let mut state = CycleState::default();
        assert_eq!(plugin.pre_filter(&mut state, &pod, &mut trial.cluster), Ok(PreFilter::All));
        let node = trial.cluster.find("a1").unwrap();
        let other = node.pods[0].clone();
        assert!(plugin.filter(&state, &pod, node, &trial.cluster).is_err());
        plugin.remove_pod(&mut state, &pod, &other, node);
        assert!(plugin.filter(&state, &pod, node, &trial.cluster).is_ok());
        plugin.add_pod(&mut state, &pod, &other, node);
        assert!(plugin.filter(&state, &pod, node, &trial.cluster).is_err());
    }

    #[test]
    fn hints() {
        let plugin = InterPodAffinity::new(&handle(), &Value::Null).unwrap();
        let placed = |app: &str| {
            let mut pod = pod("placed", app, &Value::Null);
            pod["spec"]["nodeName"] = "n".into();
            Some(pod)
        };
        let zone = |app| json!([term(app, "zone")]);
        let node = |zone: Option<&str>| Some(json!({"metadata": {"name": "n", "labels": {"zone": zone}}}));
        let plain = json!({"metadata": {"name": "n"}});
        let wants = pod("p", "web", &near(zone("db")));
        let hates = pod("p", "web", &far(zone("db")));
        check_hint::<PodInfo>(&plugin, &wants, None, placed("db"), true);
        check_hint::<PodInfo>(&plugin, &wants, None, placed("cache"), false);
        check_hint::<PodInfo>(&plugin, &wants, placed("cache"), placed("db"), true);
        check_hint::<PodInfo>(&plugin, &hates, None, placed("db"), false);
        check_hint::<PodInfo>(&plugin, &hates, placed("db"), None, true);
        check_hint::<PodInfo>(&plugin, &hates, placed("cache"), None, false);
        check_hint::<PodInfo>(&plugin, &hates, placed("db"), placed("cache"), true);
        let hates_two = pod("p", "web", &far(json!([term("db", "zone"), term("cache", "zone")])));
        check_hint::<PodInfo>(&plugin, &hates_two, placed("cache"), None, true);
        check_hint::<PodInfo>(&plugin, &hates_two, placed("cache"), placed("other"), true);
        check_hint::<Node>(&plugin, &wants, None, node(Some("a")), true);
        check_hint::<Node>(&plugin, &wants, None, Some(plain.clone()), false);
        check_hint::<Node>(&plugin, &wants, node(Some("a")), node(Some("b")), true);
        check_hint::<Node>(&plugin, &wants, node(Some("a")), node(Some("a")), false);
        check_hint::<Node>(&plugin, &hates, None, Some(plain.clone()), true);
        check_hint::<Node>(&plugin, &hates, node(Some("a")), Some(plain), true);
    }

    #[test]
    fn required_terms_are_kept_once() {
        let plugin = InterPodAffinity::new(&handle(), &Value::Null).unwrap();
        let mut trial = cluster(Value::Null, &[]);
        let terms = json!([term("a", "zone"), term("b", "rack"), term("c", "zone")]);
        let pod = trial.pod(pod("p", "web", &near(terms)));
        let plan = plugin.plan(&pod, &mut trial.cluster);
        let pods = |at: usize| match &trial.cluster.census().of(&plan.affinity[at]).question.pods {
            Pods::Selected(all) => all.clone(),
            Pods::Like(..) => panic!("not by its terms"),
        };
        assert_eq!(plan.affinity.len(), 2);
        assert!(Arc::ptr_eq(&pods(0), &pods(1)));
    }

    #[test]
    fn unused_topology_keys_are_dropped() {
        let mut trial = cluster(Value::Null, &[("db@a1", Value::Null)]);
        let web = || pod("p", "web", &near(json!([term("db", "zone")])));
        assert_eq!(fitting(&mut trial, web()), ["a1", "a2"]);
        let zone = trial.cluster.topology().find("zone");
        for number in 0..2000 {
            trial.cluster.topology_key(&format!("k{number}"));
        }
        let apart = far(json!([term("db", "kubernetes.io/hostname")]));
        assert_eq!(fitting(&mut trial, pod("q", "cache", &apart)), ["a2", "b1", "c"]);
        let topology = trial.cluster.topology();
        assert_eq!((topology.find("k0"), topology.find("zone")), (None, zone));
        assert_eq!(fitting(&mut trial, web()), ["a1", "a2"]);
    }
}
