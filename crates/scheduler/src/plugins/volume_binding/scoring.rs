//! StorageCapacityScoring (KEP-4049): scores a node by how much of its storage a pod's new volumes would use.

use std::collections::BTreeMap;

use kinds::volume_binding::{capacity, claim_class, requested};

use super::pod_claims::Plan;
use crate::plugins::shape::{Shape, ShapePoint, percent};

/// Prefers the node with the most free space.
pub(super) fn default_shape() -> Vec<ShapePoint> {
    vec![ShapePoint { utilization: 0, score: 10 }, ShapePoint { utilization: 100, score: 0 }]
}

/// The average over the storage classes. As upstream, provisioned volumes count only if no claim gets an
/// existing one.
pub(super) fn score(plan: &Plan, shape: &Shape) -> i64 {
    // The requested and the available bytes.
    let mut classes = BTreeMap::<_, (i64, i64)>::new();
    for (volume, claim) in &plan.bindings {
        let (needed, available) = classes.entry(claim_class(claim)).or_default();
        *needed = needed.saturating_add(requested(claim).value());
        *available = available.saturating_add(capacity(volume).value());
    }
    for (claim, free) in plan.free_bytes.iter().filter(|_| plan.bindings.is_empty()) {
        let (needed, available) = classes.entry(claim_class(claim)).or_default();
        *needed = needed.saturating_add(requested(claim).value());
        // The claims of a class share the node's capacity.
        *available = *free;
    }
    let utilization = |&(needed, available): &(i64, i64)| {
        if needed >= available || available <= 0 { 100 } else { percent(needed, available) }
    };
    let sum: i64 = classes.values().map(|class| shape.score(utilization(class))).sum();
    let count = classes.len().max(1) as i64;
    (sum + count / 2) / count
}
