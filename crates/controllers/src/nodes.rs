//! The controllers' cache of nodes, and functions on nodes that several of them share.

use api::core::v1::{Node, NodeStatus};
use client::{Informer, SharedInformers};

/// The shared informer. Its nodes lack most of their status, so they may be patched but never written back.
pub(crate) fn informer(informers: &SharedInformers) -> Informer<Node> {
    informers.trimmed(trim)
}

/// Keeps the status that controllers read. The images alone can be larger than the rest of a node.
fn trim(node: &mut Node) {
    node.status = node.status.take().map(|status| {
        let NodeStatus { mut allocatable, conditions, volumes_attached, volumes_in_use, .. } = status;
        allocatable.iter_mut().for_each(|all| all.retain(|resource, _| resource == "cpu"));
        NodeStatus { allocatable, conditions, volumes_attached, volumes_in_use, ..NodeStatus::default() }
    });
}

/// Whether the Ready condition is true.
pub(crate) fn is_ready(node: &Node) -> bool {
    let mut conditions = node.status.iter().flat_map(|status| status.conditions.iter().flatten());
    conditions.any(|condition| condition.type_ == "Ready" && condition.status == "True")
}

/// The zone label, unless it is empty.
pub(crate) fn zone(node: &Node) -> Option<&str> {
    let zone = node.metadata.labels.as_ref()?.get("topology.kubernetes.io/zone");
    zone.map(String::as_str).filter(|zone| !zone.is_empty())
}

#[cfg(test)]
mod tests {
    use tree::json;

    use super::*;

    #[test]
    fn only_the_status_that_controllers_read_is_cached() {
        let kept = json!({"allocatable": {"cpu": "4"}, "conditions": [{"type": "Ready", "status": "True"}],
            "volumesInUse": ["v"], "volumesAttached": [{"name": "v", "devicePath": ""}]});
        let mut whole = kept.clone();
        whole["images"] = json!([{"names": ["i"]}]);
        whole["capacity"] = json!({"cpu": "4"});
        whole["allocatable"]["pods"] = json!("110");
        let mut node: Node = tree::from_value(json!({"status": whole})).unwrap();
        trim(&mut node);
        assert_eq!(tree::to_value(&node.status).unwrap(), kept);
    }
}
