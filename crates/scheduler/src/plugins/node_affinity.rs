//! NodeAffinity: `nodeSelector`, required and preferred node affinity.

use std::collections::BTreeSet;
use std::sync::Arc;

use api::core::v1::{NodeAffinity as Affinity, NodeSelector, NodeSelectorTerm, PreferredSchedulingTerm};
use kinds::pod::scheduling::{selector_matches, term_matches};
use ordered::CollectOrdered;
use serde::Deserialize;

use crate::cluster::Cluster;
use crate::framework::{
    Action, Change, ClusterEvent, CycleState, Normalization, Plugin, Point, PreFilter, Reach, Rejection,
    Resource,
};
use crate::node::{Node, NodeId, NodeInfo};
use crate::pod::{PodInfo, Template};
use crate::topology::NodeLists;

/// In a cluster up to this size, an index of nodes by label is not worth its memory.
const MAX_UNINDEXED_NODES: usize = 100;

/// Holds the affinity that the profile adds to every pod (`NodeAffinityArgs`).
#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct NodeAffinity {
    added_affinity: Option<Affinity>,
}

fn of_pod(pod: &PodInfo) -> Option<&Affinity> {
    pod.template.affinity.as_ref()?.node_affinity.as_ref()
}

fn accepts(pod: &PodInfo, node: &Node) -> bool {
    accepts_node(&pod.template, node)
}

/// Whether a node matches the template's node selector and required node affinity.
pub(crate) fn accepts_node(template: &Template, node: &Node) -> bool {
    template.node_selector.iter().all(|(key, value)| node.label(key) == Some(value.as_str()))
        && has_required_affinity(template, node)
}

pub(crate) fn has_required_affinity(template: &Template, node: &Node) -> bool {
    requires(template.affinity.as_ref().and_then(|affinity| affinity.node_affinity.as_ref()), node)
}

/// The template's required node affinity.
pub(crate) fn required_by(template: &Template) -> Option<&NodeSelector> {
    let affinity = template.affinity.as_ref()?.node_affinity.as_ref()?;
    affinity.required_during_scheduling_ignored_during_execution.as_ref()
}

/// At most half of the nodes, which include all that [`accepts_node`]. `None` if the template's labels and
/// names do not narrow them that far.
pub(crate) fn possible_nodes(template: &Template, cluster: &mut Cluster) -> Option<NodeLists> {
    if cluster.len() <= MAX_UNINDEXED_NODES {
        return None;
    }
    let by_affinity = required_by(template).and_then(|required| {
        let terms = required.node_selector_terms.iter().map(|term| possible_for_term(term, cluster));
        let terms: Vec<NodeLists> = terms.collect::<Option<_>>()?;
        Some(terms.into_iter().flat_map(NodeLists::into_lists).collect())
    });
    let by_selector = template.node_selector.iter().map(|(key, value)| labelled(key, [value], cluster));
    let fewest = by_selector.chain(by_affinity).min_by_key(NodeLists::len);
    fewest.filter(|nodes| nodes.len() <= cluster.len() / 2)
}

fn possible_for_term(term: &NodeSelectorTerm, cluster: &mut Cluster) -> Option<NodeLists> {
    if let Some(names) = named(term) {
        return Some(NodeLists::from_iter([Arc::new(existing(names, cluster))]));
    }
    let lists = term.match_expressions.iter().flatten().filter(|requirement| requirement.operator == "In");
    lists.map(|list| labelled(&list.key, list.values.iter().flatten(), cluster)).min_by_key(NodeLists::len)
}

fn labelled<'a>(
    label: &str,
    values: impl IntoIterator<Item = &'a String>,
    cluster: &mut Cluster,
) -> NodeLists {
    let key = cluster.topology_key(label);
    values.into_iter().filter_map(|value| cluster.topology().nodes_with(key, value)).collect()
}

fn existing(names: BTreeSet<&str>, cluster: &Cluster) -> Vec<NodeId> {
    names.into_iter().filter_map(|name| Some(cluster.find(name)?.id)).collect()
}

/// The nodes that the template's required affinity names, if each of its terms names some.
fn all_named(template: &Template) -> Option<BTreeSet<&str>> {
    let terms = &required_by(template)?.node_selector_terms;
    let names: Vec<BTreeSet<&str>> = terms.iter().map(named).collect::<Option<_>>()?;
    (!terms.is_empty()).then(|| names.into_iter().flatten().collect_set())
}

fn requires(affinity: Option<&Affinity>, node: &Node) -> bool {
    let required =
        affinity.and_then(|affinity| affinity.required_during_scheduling_ignored_during_execution.as_ref());
    required.is_none_or(|required| selector_matches(required, node.labels(), node.name()))
}

fn preferred(affinity: Option<&Affinity>) -> &[PreferredSchedulingTerm] {
    let preferred = affinity
        .and_then(|affinity| affinity.preferred_during_scheduling_ignored_during_execution.as_deref());
    preferred.unwrap_or_default()
}

/// The nodes that a term names by `metadata.name`, if it does.
fn named(term: &NodeSelectorTerm) -> Option<BTreeSet<&str>> {
    let fields = term.match_fields.iter().flatten();
    fields
        .filter(|field| field.key == "metadata.name" && field.operator == "In")
        .map(|field| field.values.iter().flatten().map(String::as_str).collect_set())
        .reduce(|one, other| one.intersection(&other).copied().collect_set())
}

impl Plugin for NodeAffinity {
    fn name(&self) -> &'static str {
        "NodeAffinity"
    }

    fn points(&self) -> &'static [Point] {
        &[Point::PreFilter, Point::Filter, Point::PreScore, Point::Score]
    }

    fn reach(&self) -> Reach {
        Reach::Node
    }

    fn events(&self) -> Vec<ClusterEvent> {
        vec![ClusterEvent::new(Resource::Node, Action::ADD | Action::UPDATE_NODE_LABEL)]
    }

    fn hint(&self, pod: &PodInfo, change: &Change) -> bool {
        change.after::<Node>().is_none_or(|node| {
            requires(self.added_affinity.as_ref(), node)
                && accepts(pod, node)
                && change.before().is_none_or(|before| !accepts(pod, before))
        })
    }

    fn only_node<'a>(&self, pod: &'a PodInfo) -> Option<&'a str> {
        all_named(&pod.template).filter(|names| names.len() == 1)?.pop_first()
    }

    fn possible_nodes(&self, pod: &PodInfo, cluster: &mut Cluster) -> Option<NodeLists> {
        possible_nodes(&pod.template, cluster)
    }

    /// If every term names its nodes by `metadata.name`, only those are candidates. Daemon pods thus evaluate
    /// one node.
    fn pre_filter(
        &self,
        _state: &mut CycleState,
        pod: &PodInfo,
        cluster: &mut Cluster,
    ) -> Result<PreFilter, Rejection> {
        let is_added = |added: &Affinity| added.required_during_scheduling_ignored_during_execution.is_some();
        let chooses = required_by(&pod.template).is_some()
            || !pod.template.node_selector.is_empty()
            || self.added_affinity.as_ref().is_some_and(is_added);
        match all_named(&pod.template) {
            Some(names) if names.is_empty() => {
                Err(Rejection::unresolvable(self.name(), "pod affinity terms conflict"))
            }
            Some(names) => Ok(PreFilter::Only(existing(names, cluster))),
            None if chooses => Ok(PreFilter::All),
            None => Ok(PreFilter::Skip),
        }
    }

    fn filter(
        &self,
        _state: &CycleState,
        pod: &PodInfo,
        node: &NodeInfo,
        _cluster: &Cluster,
    ) -> Result<(), Rejection> {
        if !requires(self.added_affinity.as_ref(), &node.node) {
            let reason = "node(s) didn't match scheduler-enforced node affinity";
            return Err(Rejection::unresolvable(self.name(), reason));
        }
        if !accepts(pod, &node.node) {
            let reason = "node(s) didn't match Pod's node affinity/selector";
            return Err(Rejection::unresolvable(self.name(), reason));
        }
        Ok(())
    }

    fn pre_score(
        &self,
        _state: &mut CycleState,
        pod: &PodInfo,
        _nodes: &[NodeId],
        _cluster: &mut Cluster,
    ) -> bool {
        let affinities = [of_pod(pod), self.added_affinity.as_ref()];
        affinities.into_iter().any(|affinity| !preferred(affinity).is_empty())
    }

    /// The sum of the weights of the preferred terms that match.
    fn score(&self, _state: &CycleState, pod: &PodInfo, node: &NodeInfo, _cluster: &Cluster) -> i64 {
        let terms = preferred(of_pod(pod)).iter().chain(preferred(self.added_affinity.as_ref()));
        let matching = terms.filter(|term| term_matches(&term.preference, node.node.labels(), &node.name));
        matching.map(|term| i64::from(term.weight)).sum()
    }

    fn normalization(&self) -> Normalization {
        Normalization::Highest { reverse: false }
    }
}

#[cfg(test)]
mod tests {
    use tree::{Value, json};

    use super::*;
    use crate::plugins::test::{check_filter, check_hint, check_scores};

    fn node(labels: Value) -> Value {
        json!({"metadata": {"labels": labels}})
    }

    fn one(key: &str, operator: &str, values: &[&str]) -> Value {
        json!({"matchExpressions": [{"key": key, "operator": operator, "values": values}]})
    }

    fn required(terms: Value) -> Value {
        json!({"containers": [], "affinity": {"nodeAffinity":
            {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": terms}}}})
    }

    fn preferred(terms: &[(i32, Value)]) -> Value {
        let terms: tree::List = terms
            .iter()
            .map(|(weight, preference)| json!({"weight": weight, "preference": preference}))
            .collect();
        json!({"preferredDuringSchedulingIgnoredDuringExecution": terms})
    }

    fn with(affinity: Value) -> NodeAffinity {
        tree::from_value(json!({ "addedAffinity": affinity })).unwrap()
    }

    #[test]
    fn refusals() {
        let labels = json!({"zone": "a", "cores": "8"});
        let check = |plugin: NodeAffinity, spec: Value, expect: &str| {
            check_filter(plugin, node(labels.clone()), json!([]), spec, expect);
        };
        let no = "1 node(s) didn't match Pod's node affinity/selector";
        let plain = NodeAffinity::default;
        check(plain(), json!([]), "");
        check(plain(), json!({"containers": [], "nodeSelector": {"zone": "a"}}), "");
        check(plain(), json!({"containers": [], "nodeSelector": {"zone": "b"}}), no);
        check(plain(), required(json!([one("zone", "In", &["a", "b"])])), "");
        check(plain(), required(json!([one("zone", "NotIn", &["a"])])), no);
        check(plain(), required(json!([one("zone", "NotIn", &["a"]), one("cores", "Gt", &["7"])])), "");
        check(plain(), required(json!([{}])), no);
        // Selection by name skips the other nodes.
        let named = |names: &[&str]| json!({"key": "metadata.name", "operator": "In", "values": names});
        let fields = |fields: Value| json!({ "matchFields": fields });
        check(plain(), required(json!([fields(json!([named(&["n", "m"])]))])), "");
        let narrowed = "1 node(s) didn't satisfy plugin(s) [NodeAffinity]";
        check(plain(), required(json!([fields(json!([named(&["m"])]))])), narrowed);
        check(plain(), required(json!([fields(json!([named(&["m"])])), one("zone", "Exists", &[])])), "");
        let conflict = required(json!([fields(json!([named(&["n"]), named(&["m"])]))]));
        check(plain(), conflict, "pod affinity terms conflict");
        // The profile's added affinity applies to every pod.
        let added = |zone: &str| {
            with(
                json!({"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [one("zone", "In", &[zone])]}}),
            )
        };
        check(added("a"), json!([]), "");
        check(added("b"), json!([]), "1 node(s) didn't match scheduler-enforced node affinity");
    }

    #[test]
    fn scores() {
        let nodes = [
            node(json!({"foo": "bar"})),
            node(json!({"key": "value"})),
            node(json!({"foo": "bar", "key": "value", "az": "az1"})),
        ];
        let check = |plugin: NodeAffinity, affinity: Value, expect: Option<&[i64]>| {
            let spec = json!({"containers": [], "affinity": {"nodeAffinity": affinity}});
            check_scores(plugin, &nodes, &[], spec, expect);
        };
        let plain = NodeAffinity::default;
        check(plain(), json!(null), None);
        check(plain(), preferred(&[(2, one("foo", "In", &["bar"]))]), Some(&[100, 0, 100]));
        let several = [
            (2, one("foo", "In", &["bar"])),
            (4, one("key", "In", &["value"])),
            (5, one("az", "In", &["az1"])),
        ];
        check(plain(), preferred(&several), Some(&[18, 36, 100]));
        check(plain(), preferred(&[(2, json!({}))]), Some(&[0, 0, 0]));
        check(with(preferred(&several[..1])), json!(null), Some(&[100, 0, 100]));
        check(with(preferred(&several[..1])), preferred(&several[2..]), Some(&[28, 0, 100]));
    }

    #[test]
    fn hints() {
        let pod =
            json!({"metadata": {"name": "p"}, "spec": {"containers": [], "nodeSelector": {"zone": "a"}}});
        let check = |before: Option<&str>, after: &str, expect| {
            let node = |zone: &str| node(json!({ "zone": zone }));
            check_hint::<Node>(&NodeAffinity::default(), &pod, before.map(node), Some(node(after)), expect);
        };
        check(None, "a", true);
        check(None, "b", false);
        check(Some("b"), "a", true);
        check(Some("a"), "a", false);
        check(Some("a"), "b", false);
    }
}
