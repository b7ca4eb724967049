//! The kubelet's own metrics, under upstream's names, labels and buckets.

pub mod family;

use std::time::Duration;

use api::core::v1::{Pod, PodStatus};
use jiff::Timestamp;

use family::Histogram;

const STORAGE_BUCKETS: &[f64] = &[0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 15.0, 25.0, 50.0, 120.0, 300.0, 600.0];

pub struct Metrics {
    /// Observed with, for example, `["kubernetes.io/csi:DRIVER", "volume_mount", "success", "false"]`. The
    /// status of a failure is `fail-unknown`.
    pub storage_operations: Histogram<4>,
    /// Observed with, for example, `[DRIVER, "/csi.v1.Node/NodeStageVolume", "OK", "false"]`.
    pub csi_operations: Histogram<4>,
}

impl Default for Metrics {
    fn default() -> Metrics {
        Metrics {
            storage_operations: Histogram::new(
                "storage_operation_duration_seconds",
                "Duration of operations on volumes.",
                ["volume_plugin", "operation_name", "status", "migrated"],
                STORAGE_BUCKETS,
            ),
            csi_operations: Histogram::new(
                "csi_operations_seconds",
                "Duration of calls to CSI drivers.",
                ["driver_name", "method_name", "grpc_status_code", "migrated"],
                STORAGE_BUCKETS,
            ),
        }
    }
}

impl Metrics {
    /// Called with each status that a worker publishes.
    pub fn observe_status(&self, _pod: &Pod, _old: &PodStatus, _new: &PodStatus, _now: Timestamp) {}

    /// Called after each step of a pod's worker.
    pub fn observe_sync(&self, _uid: &str, _duration: Duration) {}

    pub fn write(&self, page: &mut String) {
        self.storage_operations.write(page);
        self.csi_operations.write(page);
    }
}
