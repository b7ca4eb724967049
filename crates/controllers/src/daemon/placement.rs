//! Decides which nodes should run a DaemonSet's pod, and builds the pod for a node.

use std::collections::BTreeMap;
use std::sync::Arc;

use api::apps::v1::DaemonSet;
use api::core::v1::{
    self, Affinity, Node, NodeAffinity, NodeSelector, NodeSelectorRequirement, NodeSelectorTerm, PodSpec,
    Toleration,
};
use kinds::pod::scheduling::{accepts_node, untolerated};

use crate::cached_pod::Pod;
use crate::context::name;
use crate::history::REVISION_HASH;
use crate::{owners, pods};

/// The DaemonSet annotation and the pod label that hold the template generation. They predate
/// ControllerRevisions.
const GENERATION: &str = "deprecated.daemonset.template.generation";
const POD_GENERATION: &str = "pod-template-generation";
const NAME: &str = "metadata.name";

/// Taints that every daemon pod tolerates.
const DEFAULT_TOLERATIONS: [(&str, &str); 6] = [
    ("node.kubernetes.io/not-ready", "NoExecute"),
    ("node.kubernetes.io/unreachable", "NoExecute"),
    ("node.kubernetes.io/disk-pressure", "NoSchedule"),
    ("node.kubernetes.io/memory-pressure", "NoSchedule"),
    ("node.kubernetes.io/pid-pressure", "NoSchedule"),
    ("node.kubernetes.io/unschedulable", "NoSchedule"),
];
/// An additional taint that daemon pods in the host network tolerate.
const HOST_NETWORK_TOLERATION: (&str, &str) = ("node.kubernetes.io/network-unavailable", "NoSchedule");

/// Pods by the node that they are bound to or target.
pub(super) type ByNode = BTreeMap<String, Vec<Arc<Pod>>>;

/// Whether a DaemonSet's pod should run on a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// A pod should run there.
    Run,
    /// An existing pod may keep running.
    Stay,
    /// No pod may run there.
    Leave,
}

/// The parts that all pods of a DaemonSet have in common.
pub(super) struct Daemon {
    /// Includes the tolerations, but not yet the node.
    spec: PodSpec,
}

impl Daemon {
    pub(super) fn new(ds: &DaemonSet) -> Daemon {
        let mut spec = ds.spec.template.spec.clone().unwrap_or_default();
        let network = spec.host_network == Some(true);
        let tolerations = spec.tolerations.get_or_insert_default();
        for (key, effect) in DEFAULT_TOLERATIONS.into_iter().chain(network.then_some(HOST_NETWORK_TOLERATION))
        {
            let toleration = Toleration {
                key: Some(key.into()),
                operator: Some("Exists".into()),
                effect: Some(effect.into()),
                ..Toleration::default()
            };
            // Replace a toleration that differs only in `tolerationSeconds`.
            let same =
                |own: &Toleration| Toleration { toleration_seconds: None, ..own.clone() } == toleration;
            match tolerations.iter_mut().find(|own| same(own)) {
                Some(own) => *own = toleration,
                None => tolerations.push(toleration),
            }
        }
        Daemon { spec }
    }

    /// Whether a pod should run on this node, by the same checks that the scheduler will make.
    pub(super) fn verdict(&self, node: &Node) -> Verdict {
        let only = self.spec.node_name.as_deref().unwrap_or_default();
        if !(only.is_empty() || only == name(node))
            || !accepts_node(&self.spec, node.metadata.labels.as_ref(), name(node))
        {
            return Verdict::Leave;
        }
        let taints = node.spec.as_ref().and_then(|spec| spec.taints.as_deref()).unwrap_or_default();
        let tolerations = self.spec.tolerations.as_deref().unwrap_or_default();
        let minds = |effects: &[&str]| untolerated(taints, tolerations, effects).is_some();
        if minds(&["NoExecute"]) {
            Verdict::Leave
        } else if minds(&["NoSchedule"]) {
            Verdict::Stay
        } else {
            Verdict::Run
        }
    }

    /// Builds the pod for a node. The scheduler binds it, and its node affinity allows no other node.
    pub(super) fn pod(&self, ds: &DaemonSet, hash: &str, node: &str) -> v1::Pod {
        let mut template = ds.spec.template.clone();
        let labels = template.metadata.get_or_insert_default().labels.get_or_insert_default();
        if let Some(generation) = generation(ds) {
            labels.insert(POD_GENERATION.into(), generation.to_string());
        }
        if !hash.is_empty() {
            labels.insert(REVISION_HASH.into(), hash.into());
        }
        let mut spec = self.spec.clone();
        pin(spec.affinity.get_or_insert_default(), node);
        template.spec = Some(spec);
        pods::from_template(&ds.metadata, template, owners::controller_ref(ds))
    }
}

/// Replaces the required node affinity with one that selects only this node, which satisfies the original
/// terms.
fn pin(affinity: &mut Affinity, node: &str) {
    let this =
        NodeSelectorRequirement { key: NAME.into(), operator: "In".into(), values: Some(vec![node.into()]) };
    let term = NodeSelectorTerm { match_fields: Some(vec![this]), match_expressions: None };
    let of_nodes: &mut NodeAffinity = affinity.node_affinity.get_or_insert_default();
    of_nodes.required_during_scheduling_ignored_during_execution =
        Some(NodeSelector { node_selector_terms: vec![term] });
}

/// The node that a pod is bound to or targets.
pub(super) fn target(pod: &Pod) -> Option<&str> {
    if !pods::node_name(pod).is_empty() {
        return Some(pods::node_name(pod));
    }
    let affinity = pod.spec.as_ref()?.affinity.as_ref()?.node_affinity.as_ref()?;
    let required = affinity.required_during_scheduling_ignored_during_execution.as_ref()?;
    let fields = required.node_selector_terms.iter().flat_map(|term| term.match_fields.iter().flatten());
    let names = fields.filter(|field| field.key == NAME && field.operator == "In");
    match names.map(|field| field.values.as_deref().unwrap_or_default()).next()? {
        [node] => Some(node),
        _ => None,
    }
}

fn generation(ds: &DaemonSet) -> Option<i64> {
    ds.metadata.annotations.as_ref()?.get(GENERATION)?.parse().ok()
}

/// Whether a pod was created from the current template.
pub(super) fn is_updated(ds: &DaemonSet, pod: &Pod, hash: &str) -> bool {
    let label = |key: &str| pod.metadata.labels.as_deref().and_then(|labels| labels.get(key));
    let same_hash = !hash.is_empty() && label(REVISION_HASH).is_some_and(|own| own == hash);
    let same_generation = generation(ds)
        .is_some_and(|generation| label(POD_GENERATION).is_some_and(|own| *own == generation.to_string()));
    same_hash || same_generation
}

#[cfg(test)]
mod tests {
    use tree::{Value, json};

    use super::*;

    fn set(template: Value) -> DaemonSet {
        let mut spec = json!({"containers": []});
        spec.as_object_mut().unwrap().extend(template.as_object().unwrap().clone());
        tree::from_value(json!({
            "metadata": {"name": "d", "namespace": "n", "uid": "u", "annotations": {GENERATION: "3"}},
            "spec": {"selector": {}, "template": {"metadata": {"labels": {"a": "b"}}, "spec": spec}}}))
        .unwrap()
    }

    /// Upstream's `TestNodeShouldRunDaemonPod`.
    #[test]
    fn verdicts() {
        let check = |template: Value, taints: &[&str], expect: Verdict| {
            let taint = |text: &&str| {
                let (key, effect) = text.split_once(':').unwrap();
                json!({"key": key, "effect": effect})
            };
            let taints: tree::List = taints.iter().map(taint).collect();
            let node =
                json!({"metadata": {"name": "n1", "labels": {"color": "blue"}}, "spec": {"taints": taints}});
            let node: Node = tree::from_value(node).unwrap();
            assert_eq!(Daemon::new(&set(template.clone())).verdict(&node), expect, "{template} {taints:?}");
        };
        check(json!({}), &[], Verdict::Run);
        check(json!({"nodeName": "n1"}), &[], Verdict::Run);
        check(json!({"nodeName": "n2"}), &[], Verdict::Leave);
        check(json!({"nodeSelector": {"color": "blue"}}), &[], Verdict::Run);
        check(json!({"nodeSelector": {"color": "red"}}), &[], Verdict::Leave);
        let affinity = |expression: Value| {
            json!({"affinity": {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution":
                {"nodeSelectorTerms": [expression]}}}})
        };
        let named = |node: &str| {
            affinity(json!({"matchFields": [{"key": NAME, "operator": "In", "values": [node]}]}))
        };
        check(named("n1"), &[], Verdict::Run);
        check(named("n2"), &[], Verdict::Leave);
        check(json!({}), &["x:NoSchedule"], Verdict::Stay);
        check(json!({}), &["x:NoExecute"], Verdict::Leave);
        check(json!({}), &["x:PreferNoSchedule"], Verdict::Run);
        check(json!({"tolerations": [{"key": "x", "operator": "Exists"}]}), &["x:NoExecute"], Verdict::Run);
        let ill = ["node.kubernetes.io/not-ready:NoExecute", "node.kubernetes.io/unschedulable:NoSchedule"];
        check(json!({}), &ill, Verdict::Run);
        check(json!({}), &["node.kubernetes.io/not-ready:NoSchedule"], Verdict::Stay);
        let cut_off = ["node.kubernetes.io/network-unavailable:NoSchedule"];
        check(json!({}), &cut_off, Verdict::Stay);
        check(json!({"hostNetwork": true}), &cut_off, Verdict::Run);
    }

    /// Upstream's `TestCreatePodTemplate`, `TestReplaceDaemonSetPodNodeNameNodeAffinity` and `TestGetTargetNodeName`.
    #[test]
    fn a_pod_finds_its_node() {
        let own = json!([{"key": "node.kubernetes.io/not-ready", "operator": "Exists", "effect": "NoExecute",
            "tolerationSeconds": 3}]);
        let preferred = json!([{"weight": 1, "preference": {}}]);
        let ds = set(json!({"tolerations": own, "affinity": {"nodeAffinity": {
            "preferredDuringSchedulingIgnoredDuringExecution": preferred,
            "requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [{}]}}}}));
        let pod = Daemon::new(&ds).pod(&ds, "h", "n1");
        let spec = tree::to_value(&pod.spec).unwrap();
        assert_eq!(spec["tolerations"].as_array().unwrap().len(), 6);
        assert_eq!(spec["tolerations"][0]["tolerationSeconds"], Value::Null);
        assert_eq!(
            spec["affinity"]["nodeAffinity"],
            json!({"preferredDuringSchedulingIgnoredDuringExecution": preferred,
                "requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [
                    {"matchFields": [{"key": NAME, "operator": "In", "values": ["n1"]}]}]}})
        );
        assert_eq!(
            tree::to_value(&pod.metadata.labels).unwrap(),
            json!({"a": "b", POD_GENERATION: "3", REVISION_HASH: "h"})
        );
        let mut pod = Pod::from(pod);
        assert_eq!(target(&pod), Some("n1"));
        assert!(is_updated(&ds, &pod, "h") && is_updated(&ds, &pod, "other"));
        Arc::make_mut(pod.metadata.labels.as_mut().unwrap()).remove(POD_GENERATION);
        assert!(is_updated(&ds, &pod, "h") && !is_updated(&ds, &pod, "other") && !is_updated(&ds, &pod, ""));
        pod.node_name = "n2".into();
        assert_eq!(target(&pod), Some("n2"));
        assert_eq!(target(&Pod::default()), None);
    }
}
