//! The kubelet's own metrics.

use std::time::Duration;

use api::core::v1::{Pod, PodStatus};
use jiff::Timestamp;

#[derive(Default)]
pub struct Metrics {}

impl Metrics {
    /// Called with each status that a worker publishes.
    pub fn observe_status(&self, _pod: &Pod, _old: &PodStatus, _new: &PodStatus, _now: Timestamp) {}

    /// Called after each step of a pod's worker.
    pub fn observe_sync(&self, _uid: &str, _duration: Duration) {}
}
