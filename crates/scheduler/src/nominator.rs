//! Nominated pods, which wait for preemption to free a node. Less important pods must leave space for them.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::pod::{PodInfo, Uid};

/// The nominated pods of all nodes. Decisions use only this, because a pod's status is written later or
/// never.
#[derive(Debug, Default)]
pub struct Nominator {
    by_node: BTreeMap<Box<str>, Vec<Arc<PodInfo>>>,
    nodes: BTreeMap<Uid, Box<str>>,
}

impl Nominator {
    /// Nominates the pod for a node. An empty name clears the nomination.
    pub fn set(&mut self, pod: &Arc<PodInfo>, node: &str) {
        self.remove(pod.uid);
        if !node.is_empty() {
            self.nodes.insert(pod.uid, node.into());
            self.by_node.entry(node.into()).or_default().push(pod.clone());
        }
    }

    /// Removes a pod's nomination, and returns its node.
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

    /// The pod's nominated node, which its status may not show yet.
    pub fn node_of(&self, uid: Uid) -> Option<&str> {
        self.nodes.get(&uid).map(|node| &**node)
    }

    /// The names of the nodes that have nominated pods.
    pub fn nodes(&self) -> impl Iterator<Item = &str> {
        self.by_node.keys().map(|node| &**node)
    }

    pub fn on(&self, node: &str) -> &[Arc<PodInfo>] {
        if self.by_node.is_empty() {
            return &[];
        }
        self.by_node.get(node).map(Vec::as_slice).unwrap_or_default()
    }

    /// The nominated pods that `pod` must leave space for on the node.
    pub fn before<'a>(&'a self, pod: &'a PodInfo, node: &str) -> impl Iterator<Item = &'a Arc<PodInfo>> {
        let goes_first =
            |other: &&Arc<PodInfo>| other.template.priority >= pod.template.priority && other.uid != pod.uid;
        self.on(node).iter().filter(goes_first)
    }

    /// The pods that lose their nomination if `pod` preempts on the node.
    pub fn behind(&self, pod: &PodInfo, node: &str) -> Vec<Arc<PodInfo>> {
        self.on(node)
            .iter()
            .filter(|other| other.template.priority < pod.template.priority)
            .cloned()
            .collect()
    }
}
