//! The proxy's health: whether its rules are current, and whether load balancers should use its node. Pure.

use api::core::v1::Node;
use std::time::Duration;
use tokio::time::Instant;

/// The taint that the cluster autoscaler puts on a node that it is about to remove.
const TO_BE_DELETED: &str = "ToBeDeletedByClusterAutoscaler";

/// The state that `/healthz` reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Health {
    /// The first sync is done and no change has been waiting for two sync periods.
    pub healthy: bool,
    /// The time since the last successful sync.
    pub since_sync: Option<Duration>,
    /// Our Node exists, and is not being deleted.
    pub node_eligible: bool,
}

/// How far the kernel is behind the API.
#[derive(Default)]
pub(super) struct Progress {
    /// The time of the oldest change that no sync has read yet.
    unread: Option<Instant>,
    /// The time of the oldest change that was read but not applied: a sync may fail or hang.
    unapplied: Option<Instant>,
    synced: Option<Instant>,
}

impl Progress {
    pub fn change(&mut self, now: Instant) {
        self.unread.get_or_insert(now);
    }

    /// Call before a sync reads its input, so that a change during the sync counts as pending again.
    pub fn begin(&mut self, now: Instant) {
        let oldest = self.unread.take().unwrap_or(now);
        self.unapplied.get_or_insert(oldest);
    }

    pub fn applied(&mut self, now: Instant) {
        (self.unapplied, self.synced) = (None, Some(now));
    }

    pub fn health(&self, sync_period: Duration, node_eligible: bool, now: Instant) -> Health {
        let waiting = self.unapplied.or(self.unread).map(|since| now - since);
        let overdue = waiting.is_some_and(|waiting| waiting >= sync_period.saturating_mul(2));
        let since_sync = self.synced.map(|at| now - at);
        Health { healthy: since_sync.is_some() && !overdue, since_sync, node_eligible }
    }
}

pub(super) fn eligible(node: &Node) -> bool {
    let taints = node.spec.as_ref().and_then(|spec| spec.taints.as_deref()).unwrap_or_default();
    node.metadata.deletion_timestamp.is_none() && taints.iter().all(|taint| taint.key != TO_BE_DELETED)
}

#[cfg(test)]
mod tests {
    use super::*;
    use tree::json;

    #[test]
    fn a_change_is_overdue_after_two_sync_periods() {
        let start = Instant::now();
        let at = |seconds: u64| start + Duration::from_secs(seconds);
        let healthy = |progress: &Progress, seconds: u64| {
            progress.health(Duration::from_secs(5), true, at(seconds)).healthy
        };
        let mut progress = Progress::default();
        assert!(!healthy(&progress, 0));
        progress.begin(at(0));
        progress.applied(at(1));
        assert!(healthy(&progress, 100));
        progress.change(at(100));
        assert!(healthy(&progress, 109) && !healthy(&progress, 110));
        // Neither a hanging sync nor the next attempt resets the change's age.
        progress.begin(at(101));
        assert!(!healthy(&progress, 110));
        progress.begin(at(111));
        progress.change(at(112));
        assert!(!healthy(&progress, 112));
        progress.applied(at(113));
        assert!(healthy(&progress, 121) && !healthy(&progress, 122));
    }

    #[test]
    fn a_node_on_its_way_out_is_not_eligible() {
        let of = |node: tree::Value| eligible(&tree::from_value::<Node>(node).unwrap());
        let tainted =
            |key: &str| json!({"metadata": {}, "spec": {"taints": [{"key": key, "effect": "NoSchedule"}]}});
        assert!(of(json!({"metadata": {}})));
        assert!(of(tainted("other")));
        assert!(!of(tainted(TO_BE_DELETED)));
        assert!(!of(json!({"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}})));
    }
}
