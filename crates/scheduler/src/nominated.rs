//! Pods that wait for a node to be made free for them: others of less importance must leave them their place.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::pod::{PodInfo, Uid};

/// The nominated pods of all nodes. Decisions go by this alone: a status is written later, or never.
#[derive(Debug, Default)]
pub struct Nominated {
    by_node: BTreeMap<Box<str>, Vec<Arc<PodInfo>>>,
    nodes: BTreeMap<Uid, Box<str>>,
}

impl Nominated {
    /// The pod waits for this node; for none, if the name is empty.
    pub fn set(&mut self, pod: &Arc<PodInfo>, node: &str) {
        self.remove(pod.uid);
        if !node.is_empty() {
            self.nodes.insert(pod.uid, node.into());
            self.by_node.entry(node.into()).or_default().push(pod.clone());
        }
    }

    /// Answers with the node that it has waited for.
    pub fn remove(&mut self, uid: Uid) -> Option<Box<str>> {
        let node = self.nodes.remove(&uid)?;
        if let Some(pods) = self.by_node.get_mut(&node) {
            pods.retain(|pod| pod.uid != uid);
            if pods.is_empty() {
                self.by_node.remove(&node);
            }
        }
        Some(node)
    }

    /// The node that a pod waits for, though its status may not say so yet.
    pub fn node_of(&self, uid: Uid) -> Option<&str> {
        self.nodes.get(&uid).map(|node| &**node)
    }

    pub fn on(&self, node: &str) -> &[Arc<PodInfo>] {
        if self.by_node.is_empty() {
            return &[];
        }
        self.by_node.get(node).map(Vec::as_slice).unwrap_or_default()
    }

    /// Those that `pod` must leave their place on the node.
    pub fn before<'a>(&'a self, pod: &'a PodInfo, node: &str) -> impl Iterator<Item = &'a Arc<PodInfo>> {
        let goes_first =
            |other: &&Arc<PodInfo>| other.template.priority >= pod.template.priority && other.uid != pod.uid;
        self.on(node).iter().filter(goes_first)
    }

    /// Those that lose their place on the node if room is made there for `pod`.
    pub fn behind(&self, pod: &PodInfo, node: &str) -> Vec<Arc<PodInfo>> {
        self.on(node)
            .iter()
            .filter(|other| other.template.priority < pod.template.priority)
            .cloned()
            .collect()
    }
}
