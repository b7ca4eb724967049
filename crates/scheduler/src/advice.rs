//! Explains why a pod is unschedulable, and finds the smallest single change that would fix it. This is pure,
//! and serves `corten why` and the scheduler's debug endpoint.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::sync::Arc;

use api::core::v1::Taint;
use kinds::pod::scheduling::tolerates;
use ordered::{CollectOrdered, StableSort};

use crate::cluster::Cluster;
use crate::framework::{CycleState, Point, Profile, Reach, Rejection};
use crate::node::NodeInfo;
use crate::plugins::node_affinity::has_required_affinity;
use crate::pod::PodInfo;
use crate::ranking::pre_filter;

/// The maximum number of node names that are listed.
const MAX_LISTED_NODES: usize = 5;

/// The taint that the node lifecycle controller puts on a cordoned node, and removes after `uncordon`.
const CORDON_TAINT: &str = "node.kubernetes.io/unschedulable";

/// The labels that state a fact about a node. The kubelet or the cloud provider owns them.
const FACT_LABELS: [&str; 6] = [
    "kubernetes.io/hostname",
    "kubernetes.io/os",
    "kubernetes.io/arch",
    "node.kubernetes.io/instance-type",
    "topology.kubernetes.io/region",
    "topology.kubernetes.io/zone",
];

/// The taints that stand for a node condition, and what the node then needs.
const CONDITION_TAINTS: [(&str, &str); 6] = [
    ("node.kubernetes.io/not-ready", "make the node Ready"),
    ("node.kubernetes.io/unreachable", "make the node Ready"),
    ("node.kubernetes.io/network-unavailable", "repair the node's network"),
    ("node.kubernetes.io/memory-pressure", "free memory"),
    ("node.kubernetes.io/disk-pressure", "free disk space"),
    ("node.kubernetes.io/pid-pressure", "free process IDs"),
];

/// One change after which a node would take the pod.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    Uncordon,
    /// Clear a node condition; the text says how.
    RepairNode(&'static str),
    /// The taint, as `KEY=VALUE:EFFECT`.
    Tolerate(String),
    LabelNode {
        key: String,
        value: String,
    },
    RemoveNodeSelector {
        key: String,
        value: String,
    },
    /// The port, as `80/TCP`.
    FreeHostPort(String),
    /// The missing amount of a resource: millicores, bytes or a count.
    More {
        resource: String,
        amount: i64,
    },
}

impl std::fmt::Display for Change {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Change::Uncordon => f.write_str("uncordon the node"),
            Change::RepairNode(how) => f.write_str(how),
            Change::Tolerate(taint) => write!(f, "tolerate the taint {taint}"),
            Change::LabelNode { key, value } => write!(f, "label the node {key}={value}"),
            Change::RemoveNodeSelector { key, value } => {
                write!(f, "remove {key}={value} from the pod's nodeSelector")
            }
            Change::FreeHostPort(port) => write!(f, "free the host port {port}"),
            Change::More { resource, amount } => match resource.as_str() {
                "cpu" => write!(f, "{amount}m more cpu"),
                "memory" | "ephemeral-storage" => {
                    write!(f, "{} MiB more {resource}", amount.unsigned_abs().div_ceil(1 << 20))
                }
                "pods" => f.write_str("room for one more pod"),
                _ => write!(f, "{amount} more {resource}"),
            },
        }
    }
}

impl Change {
    /// The kind of change, and its size relative to others of that kind.
    fn measure(&self) -> (String, i64) {
        match self {
            Change::More { resource, amount } => (resource.clone(), *amount),
            // These restore what was, so they come before changes to the configuration.
            Change::Uncordon | Change::RepairNode(_) => (self.to_string(), -1),
            // This gives up what the pod asked for, so it comes last.
            Change::RemoveNodeSelector { .. } => (self.to_string(), i64::MAX),
            _ => (self.to_string(), 0),
        }
    }
}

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
    pub changes: Vec<(Change, Vec<Arc<str>>)>,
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
    let mut changes: BTreeMap<String, (Change, Vec<Arc<str>>)> = BTreeMap::new();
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
        if let Some(change) = single_change(&refused, pod, node) {
            let (kind, size) = change.measure();
            let (least, nodes) = changes.entry(kind).or_insert_with(|| (change.clone(), Vec::new()));
            // Keep the smallest change of each kind, and the nodes where it suffices.
            if size < least.measure().1 {
                (*least, *nodes) = (change, Vec::new());
            }
            if size == least.measure().1 {
                nodes.push(node.name.clone());
            }
        }
    }
    explanation.reasons =
        reasons.into_iter().map(|((plugin, reason), nodes)| (plugin, reason, nodes)).collect();
    explanation.reasons.stable_sort_by_key(|(.., nodes)| std::cmp::Reverse(nodes.len()));
    explanation.changes = changes.into_values().collect();
    explanation
        .changes
        .stable_sort_by_key(|(change, nodes)| (change.measure().1, std::cmp::Reverse(nodes.len())));
    explanation
}

/// The single change that would satisfy all plugins that reject the node, if there is one.
fn single_change(refused: &[Rejection], pod: &PodInfo, node: &NodeInfo) -> Option<Change> {
    let plugins: Vec<&str> = refused.iter().map(|rejection| rejection.plugin).collect();
    let is_tolerated = |taint: &Taint| pod.template.tolerations.iter().any(|it| tolerates(it, taint));
    let mut taints =
        node.node.taints.iter().filter(|taint| taint.effect != "PreferNoSchedule" && !is_tolerated(taint));
    match plugins.as_slice() {
        ["NodeResourcesFit"] => shortage(pod, node),
        ["NodeUnschedulable"] | ["NodeUnschedulable", "TaintToleration"] => {
            taints.all(|taint| taint.key == CORDON_TAINT).then_some(Change::Uncordon)
        }
        ["TaintToleration"] => {
            let taint = taints.next()?;
            // A condition has a taint for each effect.
            if let Some((key, how)) = CONDITION_TAINTS.iter().find(|(key, _)| *key == taint.key) {
                return taints.all(|other| other.key == *key).then_some(Change::RepairNode(how));
            }
            let value = taint.value.as_ref().map(|value| format!("={value}")).unwrap_or_default();
            taints
                .next()
                .is_none()
                .then(|| Change::Tolerate(format!("{}{value}:{}", taint.key, taint.effect)))
        }
        ["NodeAffinity"] => {
            let selector = &pod.template.node_selector;
            let mut missing =
                selector.iter().filter(|(key, value)| node.node.label(key) != Some(value.as_str()));
            let (key, value) = missing.next().filter(|_| missing.next().is_none())?;
            let (key, value) = (key.clone(), value.clone());
            if FACT_LABELS.contains(&key.strip_prefix("beta.").unwrap_or(&key)) {
                let suffices = has_required_affinity(&pod.template, &node.node);
                return suffices.then_some(Change::RemoveNodeSelector { key, value });
            }
            let mut labelled = node.node.as_ref().clone();
            labelled.meta.labels.get_or_insert_default().insert(key.clone(), value.clone());
            has_required_affinity(&pod.template, &labelled).then_some(Change::LabelNode { key, value })
        }
        ["NodePorts"] => {
            let taken = pod.template.host_ports.iter().find(|port| {
                node.used_ports.iter().any(|used| used.port == port.port && used.protocol == port.protocol)
            })?;
            Some(Change::FreeHostPort(format!("{}/{}", taken.port, taken.protocol)))
        }
        _ => None,
    }
}

/// The missing amount, if exactly one resource is insufficient.
fn shortage(pod: &PodInfo, node: &NodeInfo) -> Option<Change> {
    let (requested, used, all) = (pod.requests(), &node.requested, &node.node.allocatable);
    let names = ["cpu", "memory", "ephemeral-storage"];
    let names = names.into_iter().chain(requested.scalar.iter().map(|(name, _)| name.as_ref()));
    let free = |name: &str| all.get(name).saturating_sub(used.get(name));
    let lacks = |name: &str| (name.to_owned(), requested.get(name).saturating_sub(free(name)));
    let mut short: Vec<(String, i64)> =
        names.filter(|name| requested.get(name) > 0).map(lacks).filter(|(_, amount)| *amount > 0).collect();
    if node.pods.len() as i64 + 1 > node.node.allowed_pods {
        short.push(("pods".to_owned(), 1));
    }
    let [(name, amount)] = short.as_slice() else { return None };
    Some(Change::More { resource: name.clone(), amount: *amount })
}

/// Lists the first few nodes.
pub fn named(nodes: &[Arc<str>]) -> String {
    let shown: BTreeSet<&str> = nodes.iter().map(AsRef::as_ref).collect_set();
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

    #[test]
    fn changes_for_what_kubernetes_puts_on_nodes() {
        let taint = |key: &str, effect: &str| json!({"key": key, "effect": effect});
        let (cordon, own) = (taint(CORDON_TAINT, "NoSchedule"), taint("own", "NoSchedule"));
        let down = ["NoSchedule", "NoExecute"].map(|effect| taint("node.kubernetes.io/unreachable", effect));
        let rows: [(Value, Value, &[&str]); 6] = [
            (json!({"unschedulable": true}), Value::Null, &["uncordon the node"]),
            (json!({"unschedulable": true, "taints": [cordon]}), Value::Null, &["uncordon the node"]),
            (json!({"unschedulable": true, "taints": [cordon, own]}), Value::Null, &[]),
            (json!({"taints": down}), Value::Null, &["make the node Ready"]),
            (json!({"taints": [down[0], own]}), Value::Null, &[]),
            (
                json!({}),
                json!({"kubernetes.io/hostname": "b"}),
                &["remove kubernetes.io/hostname=b from the pod's nodeSelector"],
            ),
        ];
        for (spec, selector, expect) in rows {
            let mut trial = Trial::new(default_plugins(&handle()).unwrap());
            trial.set_node(&json!({"metadata": {"name": "a", "labels": {"kubernetes.io/hostname": "a"}},
                "spec": spec, "status": {"allocatable": {"pods": "9"}}}));
            let pod = trial.pod(json!({"metadata": {"name": "p", "namespace": "n"},
                "spec": {"containers": [{"name": "c"}], "nodeSelector": selector}}));
            let changes = explain(&pod, &mut trial.cluster, &trial.profile).changes;
            let changes: Vec<String> = changes.iter().map(|(change, _)| change.to_string()).collect();
            assert_eq!(changes, expect, "{spec} {selector}");
        }
    }
}
