//! Functions on nodes that several controllers share.

use api::core::v1::Node;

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
