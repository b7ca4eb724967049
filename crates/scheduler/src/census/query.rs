//! What a plugin can ask the census: which pods to count, on which nodes, and by which topology key.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use apimachinery::labels::Selector;
use kinds::pod::scheduling::untolerated;

use crate::node::{Node, NodeId};
use crate::plugins::node_affinity::{accepts_node, required_by};
use crate::pod::{Group, PodInfo, Template};
use crate::topology::{Topology, TopologyKey};

/// The labels of all namespaces.
pub type Namespaces = BTreeMap<String, BTreeMap<String, String>>;

/// Selects pods by namespace and labels, as affinity terms and spread constraints do.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Selection {
    pub namespaces: BTreeSet<String>,
    /// Also selects the namespaces with these labels.
    pub namespace_selector: Selector,
    pub selector: Selector,
}

impl Selection {
    pub fn takes(&self, group: &Group, namespaces: &Namespaces) -> bool {
        crate::work::visit();
        let of_namespace = || {
            !self.namespace_selector.is_nothing()
                && self.namespace_selector.matches_map(namespaces.get(&group.namespace))
        };
        (self.namespaces.contains(&group.namespace) || of_namespace())
            && self.selector.matches_map(Some(&group.labels))
    }
}

/// The pods to count.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Pods {
    /// Pods that match all of these selections. An empty list matches no pod.
    Selected(Arc<Vec<Selection>>),
    /// The pods with these [affinity terms](crate::pod::Parts::pod_terms) in one namespace.
    Like(Arc<str>, String),
}

/// A template that is compared by only some of its fields, so that workloads share what follows from those.
#[derive(Clone, Debug)]
struct TemplatePart {
    template: Arc<Template>,
    /// The fields as JSON.
    text: Arc<str>,
}

impl TemplatePart {
    fn new(template: &Arc<Template>, fields: &impl serde::Serialize) -> TemplatePart {
        // Serializing API types cannot fail.
        TemplatePart {
            template: template.clone(),
            text: serde_json::to_string(fields).unwrap_or_default().into(),
        }
    }
}

impl PartialEq for TemplatePart {
    fn eq(&self, other: &TemplatePart) -> bool {
        self.text == other.text
    }
}

impl Eq for TemplatePart {}

impl Hash for TemplatePart {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.text.hash(state);
    }
}

/// The nodes whose pods and domains are counted. By default, these are all.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Nodes {
    pub(super) keys: Vec<TopologyKey>,
    accepted_by: Option<TemplatePart>,
    tolerated_by: Option<TemplatePart>,
}

impl Nodes {
    /// The nodes that are in a domain for all of these keys.
    pub fn with(keys: Vec<TopologyKey>) -> Nodes {
        Nodes { keys, ..Nodes::default() }
    }

    /// Only those that match the template's node selector and required node affinity.
    pub fn accepted_by(self, template: &Arc<Template>) -> Nodes {
        let fields = (&template.node_selector, required_by(template));
        let chooses = !fields.0.is_empty() || fields.1.is_some();
        Nodes { accepted_by: chooses.then(|| TemplatePart::new(template, &fields)), ..self }
    }

    /// Only those without a scheduling taint that the template does not tolerate.
    pub fn tolerated_by(self, template: &Arc<Template>) -> Nodes {
        Nodes { tolerated_by: Some(TemplatePart::new(template, &template.tolerations)), ..self }
    }

    /// The template that must accept the nodes.
    pub(crate) fn chooser(&self) -> Option<&Template> {
        self.accepted_by.as_ref().map(|part| &*part.template)
    }

    pub(super) fn include(&self, id: NodeId, node: &Node, topology: &Topology) -> bool {
        crate::work::visit();
        let tolerates = |part: &TemplatePart| {
            untolerated(&node.taints, &part.template.tolerations, &["NoSchedule", "NoExecute"]).is_none()
        };
        self.keys.iter().all(|key| topology.domain(*key, id).is_some())
            && self.chooser().is_none_or(|template| accepts_node(template, node))
            && self.tolerated_by.as_ref().is_none_or(tolerates)
    }
}

/// A query for pod counts per domain of a topology key.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct CountQuery {
    pub pods: Pods,
    /// Pods that are being deleted do not count.
    pub living: bool,
    pub key: TopologyKey,
    pub nodes: Nodes,
}

impl CountQuery {
    pub fn includes(&self, pod: &PodInfo, namespaces: &Namespaces) -> bool {
        self.covers(&pod.template, &pod.group, pod.is_terminating(), namespaces)
    }

    pub(super) fn covers(
        &self,
        template: &Template,
        group: &Group,
        terminating: bool,
        namespaces: &Namespaces,
    ) -> bool {
        let named = match &self.pods {
            Pods::Selected(all) => !all.is_empty() && all.iter().all(|one| one.takes(group, namespaces)),
            Pods::Like(terms, namespace) => {
                crate::work::visit();
                template.pod_terms.as_ref() == Some(terms) && *namespace == group.namespace
            }
        };
        named && !(self.living && terminating)
    }
}
