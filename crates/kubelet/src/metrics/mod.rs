//! The kubelet's own metrics, under upstream's names, labels and buckets.
//!
//! [`family`] has the counters and histograms. [`pods`] is fed by the pod workers, [`runtime`] by the CRI client
//! and the PLEG. [`volumes`] renders what is read during a scrape.
//!
//! **Invariant.** Memory does not grow with time: a family has a limit of series, and what is kept for a pod
//! is dropped with its worker.

pub mod family;
pub mod pods;
pub mod runtime;
pub mod volumes;

use std::sync::Arc;

use exposition::Samples;

use family::{Counter, Histogram};

/// Prometheus' default buckets.
pub const DEFAULT_BUCKETS: &[f64] = &[0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0];
const STORAGE_BUCKETS: &[f64] = &[0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 15.0, 25.0, 50.0, 120.0, 300.0, 600.0];

pub struct Metrics {
    pub pods: pods::PodMetrics,
    pub runtime: Arc<runtime::RuntimeMetrics>,
    pub evictions: Counter<1>,
    /// Observed with, for example, `["kubernetes.io/csi:DRIVER", "volume_mount", "success", "false"]`. The
    /// status of a failure is `fail-unknown`.
    pub storage_operations: Histogram<4>,
    /// From a pod's request until its volume is ready, with all retries.
    pub volume_operations: Histogram<2>,
    /// Observed with, for example, `[DRIVER, "/csi.v1.Node/NodeStageVolume", "OK", "false"]`.
    pub csi_operations: Histogram<4>,
    health_checks: Counter<3>,
}

impl Default for Metrics {
    fn default() -> Metrics {
        Metrics {
            pods: Default::default(),
            runtime: Default::default(),
            evictions: Counter::new("kubelet_evictions", "Number of evicted pods.", ["eviction_signal"]),
            storage_operations: Histogram::new(
                "storage_operation_duration_seconds",
                "[BETA] Duration of operations on volumes.",
                ["volume_plugin", "operation_name", "status", "migrated"],
                STORAGE_BUCKETS,
            ),
            volume_operations: Histogram::new(
                "volume_operation_total_seconds",
                "[BETA] Duration of operations on volumes, from end to end.",
                ["plugin_name", "operation_name"],
                STORAGE_BUCKETS,
            ),
            csi_operations: Histogram::new(
                "csi_operations_seconds",
                "Duration of calls to CSI drivers.",
                ["driver_name", "method_name", "grpc_status_code", "migrated"],
                STORAGE_BUCKETS,
            ),
            health_checks: Counter::new(
                "kubernetes_healthchecks_total",
                "[STABLE] Number of health check runs, by result.",
                ["name", "status", "type"],
            ),
        }
    }
}

impl Metrics {
    /// Counts a request for `/healthz`, whose only check is `ping`.
    pub fn count_health_check(&self) {
        self.health_checks.add(["ping", "success", "healthz"], 1);
    }

    /// `/metrics/slis`.
    pub fn render_slis(&self) -> String {
        let mut page = String::new();
        Samples::gauge(&mut page, "kubernetes_healthcheck", "[STABLE] Result of each health check.")
            .sample(&[("name", "ping"), ("type", "healthz")], 1);
        self.health_checks.write(&mut page);
        exposition::process::write_start(&mut page);
        page
    }

    pub fn write(&self, page: &mut String) {
        use apimachinery::version::{GIT_VERSION, MINOR};
        let build = [("compiler", "rustc"), ("git_version", GIT_VERSION), ("major", "1"), ("minor", MINOR)];
        Samples::gauge(
            page,
            "kubernetes_build_info",
            "[BETA] Always 1, with the build information as labels.",
        )
        .sample(&build, 1);
        self.pods.write(page);
        self.runtime.write(page);
        self.evictions.write(page);
        self.storage_operations.write(page);
        self.volume_operations.write(page);
        self.csi_operations.write(page);
    }
}
