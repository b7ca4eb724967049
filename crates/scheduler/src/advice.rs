//! Explains why a pod is unschedulable, and finds the smallest single change that would fix it. This is pure,
//! and implements `corten explain-pod`.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::sync::Arc;

use kinds::pod::scheduling::tolerates;

use crate::cluster::Cluster;
use crate::framework::{CycleState, Point, Profile, Reach, Rejection};
use crate::node::NodeInfo;
use crate::plugins::node_affinity::accepts_node;
use crate::pod::PodInfo;
use crate::ranking::pre_filter;

/// The maximum number of node names that are listed.
const MAX_LISTED_NODES: usize = 5;

/// Why each node rejects a pod, and what would help.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Explanation {
    /// How many nodes there are.
    pub nodes: usize,
    /// The nodes that could take the pod.
    pub fits: Vec<Arc<str>>,
    /// The nodes grouped by the first plugin that rejects them and its reason, largest group first.
    pub reasons: Vec<(&'static str, String, Vec<Arc<str>>)>,
    /// Each change that would suffice by itself, with the nodes that it frees up, smallest change first.
    pub changes: Vec<(String, Vec<Arc<str>>)>,
}

/// A change, and its size relative to others of the same kind.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Advice {
    /// Upstream's name of the insufficient resource, or else the change itself.
    about: String,
    amount: i64,
    text: String,
}

/// Runs every filter plugin of the profile on every node.
pub fn explain(pod: &PodInfo, cluster: &mut Cluster, profile: &Profile) -> Explanation {
    let mut state = CycleState::default();
    let mut explanation = Explanation { nodes: cluster.len(), ..Explanation::default() };
    let names = |cluster: &Cluster| cluster.nodes().map(|node| node.name.clone()).collect();
    let mut only = None;
    for reach in [Reach::Node, Reach::Cluster] {
        match pre_filter(reach, &mut state, pod, cluster, profile) {
            Ok(Some(left)) => only = only.or(Some(left)),
            Ok(None) => {}
            Err(rejection) => {
                explanation.reasons.push((rejection.plugin, rejection.message(), names(cluster)));
                return explanation;
            }
        }
    }
    let mut reasons: BTreeMap<(&'static str, String), Vec<Arc<str>>> = BTreeMap::new();
    let mut changes: BTreeMap<String, (Advice, Vec<Arc<str>>)> = BTreeMap::new();
    for node in cluster.nodes() {
        if let Some(only) = only.as_ref().filter(|only| !only.nodes.contains(&node.id)) {
            let plugin = only.plugins.first().copied().unwrap_or_default();
            let reason = "the pod asks for other nodes by name".to_owned();
            reasons.entry((plugin, reason)).or_default().push(node.name.clone());
            continue;
        }
        let refused: Vec<Rejection> = profile
            .slots(Point::Filter)
            .filter(|(slot, _)| !state.skips(*slot))
            .filter_map(|(_, enabled)| enabled.plugin.filter(&state, pod, node, cluster).err())
            .collect();
        let Some(first) = refused.first() else {
            explanation.fits.push(node.name.clone());
            continue;
        };
        reasons.entry((first.plugin, first.message())).or_default().push(node.name.clone());
        if let [one] = refused.as_slice()
            && let Some(advice) = advice(one, pod, node)
        {
            let (least, nodes) =
                changes.entry(advice.about.clone()).or_insert_with(|| (advice.clone(), Vec::new()));
            // Keep the smallest change of each kind, and the nodes where it suffices.
            if advice.amount < least.amount {
                (*least, *nodes) = (advice.clone(), Vec::new());
            }
            if advice.amount == least.amount {
                nodes.push(node.name.clone());
            }
        }
    }
    explanation.reasons =
        reasons.into_iter().map(|((plugin, reason), nodes)| (plugin, reason, nodes)).collect();
    explanation.reasons.sort_by_key(|(.., nodes)| std::cmp::Reverse(nodes.len()));
    let mut changes: Vec<(Advice, Vec<Arc<str>>)> = changes.into_values().collect();
    changes.sort_by_key(|(advice, nodes)| (advice.amount, std::cmp::Reverse(nodes.len())));
    explanation.changes = changes.into_iter().map(|(advice, nodes)| (advice.text, nodes)).collect();
    explanation
}

/// The single change that would satisfy a plugin, if there is one.
fn advice(rejection: &Rejection, pod: &PodInfo, node: &NodeInfo) -> Option<Advice> {
    let change = |text: String| Some(Advice { about: text.clone(), amount: 0, text });
    match rejection.plugin {
        "NodeResourcesFit" => shortage(pod, node),
        "NodeUnschedulable" => change("uncordon the node".to_owned()),
        "TaintToleration" => {
            let hard = node.node.taints.iter().filter(|taint| taint.effect != "PreferNoSchedule");
            let mut hard =
                hard.filter(|taint| !pod.template.tolerations.iter().any(|it| tolerates(it, taint)));
            let taint = hard.next().filter(|_| hard.next().is_none())?;
            let value = taint.value.as_ref().map(|value| format!("={value}")).unwrap_or_default();
            change(format!("tolerate the taint {}{value}:{}", taint.key, taint.effect))
        }
        "NodeAffinity" => {
            let selector = &pod.template.node_selector;
            let mut missing =
                selector.iter().filter(|(key, value)| node.node.label(key) != Some(value.as_str()));
            let (key, value) = missing.next().filter(|_| missing.next().is_none())?;
            let mut labelled = node.node.as_ref().clone();
            labelled.meta.labels.get_or_insert_default().insert(key.clone(), value.clone());
            accepts_node(&pod.template, &labelled).then_some(())?;
            change(format!("label the node {key}={value}"))
        }
        "NodePorts" => {
            let taken = pod.template.host_ports.iter().find(|port| {
                node.used_ports.iter().any(|used| used.port == port.port && used.protocol == port.protocol)
            })?;
            change(format!("free the host port {}/{}", taken.port, taken.protocol))
        }
        _ => None,
    }
}

/// The missing amount, if exactly one resource is insufficient.
fn shortage(pod: &PodInfo, node: &NodeInfo) -> Option<Advice> {
    let (wanted, used, all) = (pod.requests(), &node.requested, &node.node.allocatable);
    let names = ["cpu", "memory", "ephemeral-storage"];
    let names = names.into_iter().chain(wanted.scalar.iter().map(|(name, _)| name.as_ref()));
    let free = |name: &str| all.get(name).saturating_sub(used.get(name));
    let lacks = |name: &str| (name.to_owned(), wanted.get(name).saturating_sub(free(name)));
    let mut short: Vec<(String, i64)> =
        names.filter(|name| wanted.get(name) > 0).map(lacks).filter(|(_, amount)| *amount > 0).collect();
    if node.pods.len() as i64 + 1 > node.node.allowed_pods {
        short.push(("pods".to_owned(), 1));
    }
    let [(name, amount)] = short.as_slice() else { return None };
    let text = match name.as_str() {
        "cpu" => format!("{amount}m more cpu"),
        "memory" | "ephemeral-storage" => {
            format!("{} MiB more {name}", amount.unsigned_abs().div_ceil(1 << 20))
        }
        "pods" => "room for one more pod".to_owned(),
        _ => format!("{amount} more {name}"),
    };
    Some(Advice { about: name.clone(), amount: *amount, text })
}

fn named(nodes: &[Arc<str>]) -> String {
    let shown: BTreeSet<&str> = nodes.iter().map(AsRef::as_ref).collect();
    let text = shown.iter().take(MAX_LISTED_NODES).copied().collect::<Vec<_>>().join(", ");
    match nodes.len().saturating_sub(MAX_LISTED_NODES) {
        0 => text,
        more => format!("{text} and {more} more"),
    }
}

impl std::fmt::Display for Explanation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        if self.nodes == 0 {
            return f.write_str("there are no nodes\n");
        }
        if !self.fits.is_empty() {
            let (count, names) = (self.fits.len(), named(&self.fits));
            return writeln!(f, "{count} of {} nodes can take it now: {names}", self.nodes);
        }
        let mut text = format!("none of {} nodes can take it:\n", self.nodes);
        for (plugin, reason, nodes) in &self.reasons {
            // Writing into a String cannot fail.
            let _ = writeln!(text, "  {} {reason} ({plugin}): {}", nodes.len(), named(nodes));
        }
        if self.changes.is_empty() {
            text.push_str("no single change would do\n");
        } else {
            text.push_str("any of these changes would do:\n");
        }
        for (change, nodes) in &self.changes {
            let _ = writeln!(text, "  {change}, on {}", named(nodes));
        }
        f.write_str(&text)
    }
}

#[cfg(test)]
mod tests {
    use tree::{Value, json};

    use super::*;
    use crate::plugins::default_plugins;
    use crate::trial::{Trial, handle};

    /// Nodes are `name cpu taint label`, with `-` for none. `expect` is the explanation, line by line, for a
    /// pod that requests `cpu`.
    fn check(nodes: &[&str], cpu: &str, more: Value, expect: &[&str]) {
        let mut trial = Trial::new(default_plugins(&handle()).unwrap());
        for node in nodes {
            let [name, cpu, taint, label] = node.split(' ').collect::<Vec<_>>()[..] else { panic!("{node}") };
            let mut object = json!({"metadata": {"name": name, "labels": {}}, "spec": {"taints": []},
                "status": {"allocatable": {"cpu": cpu, "memory": "1Gi", "pods": "9"}}});
            if taint != "-" {
                object["spec"]["taints"] = json!([{"key": taint, "value": "x", "effect": "NoSchedule"}]);
            }
            if label != "-" {
                object["metadata"]["labels"][label] = "yes".into();
            }
            trial.set_node(&object);
        }
        let containers = json!([{"name": "c", "resources": {"requests": {"cpu": cpu}}}]);
        let spec = json!({"containers": containers, "nodeSelector": more});
        let pod = trial.pod(json!({"metadata": {"name": "p", "namespace": "n"}, "spec": spec}));
        let got = explain(&pod, &mut trial.cluster, &trial.profile).to_string();
        assert_eq!(got.lines().collect::<Vec<_>>(), expect, "{nodes:?}");
    }

    #[test]
    fn texts() {
        let none = || Value::Null;
        check(&[], "1", none(), &["there are no nodes"]);
        check(&["a 2 - -", "b 1 - -"], "2", none(), &["1 of 2 nodes can take it now: a"]);
        check(
            &["a 1 - -", "b 1500m - -", "c 2 t -", "d 1 t -"],
            "1800m",
            none(),
            &[
                "none of 4 nodes can take it:",
                "  2 Insufficient cpu (NodeResourcesFit): a, b",
                "  2 node(s) had untolerated taint(s) (TaintToleration): c, d",
                "any of these changes would do:",
                "  tolerate the taint t=x:NoSchedule, on c",
                "  300m more cpu, on b",
            ],
        );
        check(
            &["a 2 - disk", "b 2 - -", "c 1 t -"],
            "2",
            json!({"disk": "yes", "zone": "yes"}),
            &[
                "none of 3 nodes can take it:",
                "  2 node(s) didn't match Pod's node affinity/selector (NodeAffinity): a, b",
                "  1 node(s) had untolerated taint(s) (TaintToleration): c",
                "any of these changes would do:",
                "  label the node zone=yes, on a",
            ],
        );
        let taint = "  1 node(s) had untolerated taint(s) (TaintToleration): a";
        check(
            &["a 1 t -"],
            "2",
            none(),
            &["none of 1 nodes can take it:", taint, "no single change would do"],
        );
    }
}
