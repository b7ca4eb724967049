//! The usage of pods' volumes, for `/stats/summary` and `kubelet_volume_stats_*`.

use jiff::Timestamp;

use crate::context::Context;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct VolumeStats {
    pub pod_uid: String,
    pub namespace: String,
    /// The volume's name in the pod.
    pub name: String,
    /// The name of the PersistentVolumeClaim.
    pub claim: Option<String>,
    pub time: Timestamp,
    pub bytes: Option<Amounts>,
    pub inodes: Option<Amounts>,
    /// `None` if the driver does not report the volume's condition.
    pub is_abnormal: Option<bool>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Amounts {
    pub total: u64,
    pub used: u64,
    pub available: u64,
}

/// The volumes that are measured, with their last results.
#[derive(Default)]
pub(crate) struct StatsCache {}

/// Returns within a bounded time, even if a driver or a disk hangs.
pub(crate) async fn read(_context: &std::sync::Arc<Context>) -> Vec<VolumeStats> {
    Vec::new()
}
