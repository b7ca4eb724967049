//! The autoscaler's metrics, under upstream's names.

use api::autoscaling::v2::{HorizontalPodAutoscaler, MetricSpec};
use client::{Key, Store};
use tokio::time::Instant;

use super::Controller;
use super::proposal::{Failure, Proposal};
use crate::context::{Context, name, namespace};
use crate::metrics::Metric;

const RECONCILIATIONS: Metric = Metric::counter(
    "horizontal_pod_autoscaler_controller_reconciliations_total",
    "Number of autoscaler reconciliations.",
);
const RECONCILIATION_TIME: Metric = Metric::histogram(
    "horizontal_pod_autoscaler_controller_reconciliation_duration_seconds",
    "Duration of an autoscaler reconciliation.",
    (0.001, 2.0, 15),
);
const METRICS: Metric = Metric::counter(
    "horizontal_pod_autoscaler_controller_metric_computation_total",
    "Number of metric computations.",
);
const METRIC_TIME: Metric = Metric::histogram(
    "horizontal_pod_autoscaler_controller_metric_computation_duration_seconds",
    "Duration of a metric computation.",
    (0.001, 2.0, 15),
);
const AUTOSCALERS: Metric = Metric::gauge(
    "horizontal_pod_autoscaler_controller_num_horizontal_pod_autoscalers",
    "Number of HorizontalPodAutoscalers.",
);
const DESIRED_REPLICAS: Metric = Metric::gauge(
    "horizontal_pod_autoscaler_controller_desired_replicas",
    "Desired replica count of an autoscaler.",
);
pub(super) const STALE_SKIPS: Metric = Metric::counter(
    "horizontal_pod_autoscaler_controller_stale_sync_skips_total",
    "Number of syncs that were skipped because the cache lagged behind a status write.",
);

pub(super) fn show(context: &Context, autoscalers: &Store<HorizontalPodAutoscaler>) {
    let all = autoscalers.clone();
    context.metrics.read(&AUTOSCALERS, move || vec![(String::new(), all.keys().len() as f64)]);
}

/// Upstream's label value for a change of size.
pub(super) fn action(from: i32, to: i32) -> &'static str {
    match to.cmp(&from) {
        std::cmp::Ordering::Greater => "scale_up",
        std::cmp::Ordering::Less => "scale_down",
        std::cmp::Ordering::Equal => "none",
    }
}

/// Whether the metric's type is unknown, which a retry cannot fix.
fn is_unknown(spec: &MetricSpec) -> bool {
    !matches!(&*spec.type_, "Object" | "Pods" | "Resource" | "ContainerResource" | "External")
}

impl Controller {
    /// Records the metrics of a sync, including the desired replicas unless the sync failed.
    pub(super) fn count(
        &self,
        hpa: &HorizontalPodAutoscaler,
        action: &'static str,
        desired: Option<i32>,
        begun: Instant,
    ) {
        let metrics = &self.context.metrics;
        let error = match desired {
            Some(_) => "none",
            None if hpa.spec.metrics.iter().flatten().any(is_unknown) => "spec",
            None => "internal",
        };
        let labels = [("action", action), ("error", error)];
        metrics.add(&RECONCILIATIONS, &labels, 1);
        metrics.took(&RECONCILIATION_TIME, &labels, begun);
        if let Some(desired) = desired {
            metrics.set(
                &DESIRED_REPLICAS,
                &[("hpa_name", name(hpa)), ("namespace", namespace(hpa))],
                desired.into(),
            );
        }
    }

    pub(super) fn count_metric(
        &self,
        hpa: &HorizontalPodAutoscaler,
        spec: &MetricSpec,
        outcome: &Result<Proposal, Failure>,
        begun: Instant,
    ) {
        let current = hpa.status.as_ref().and_then(|status| status.current_replicas).unwrap_or_default();
        let (action, error) = match outcome {
            Ok(proposal) => (action(current, proposal.replicas), "none"),
            Err(_) if is_unknown(spec) => ("none", "spec"),
            Err(_) => ("none", "internal"),
        };
        let labels = [("action", action), ("error", error), ("metric_type", &*spec.type_)];
        self.context.metrics.add(&METRICS, &labels, 1);
        self.context.metrics.took(&METRIC_TIME, &labels, begun);
    }

    /// Removes the series of a deleted autoscaler.
    pub(super) fn forget(&self, key: &Key) {
        self.context
            .metrics
            .forget(&DESIRED_REPLICAS, &[("hpa_name", &key.name), ("namespace", &key.namespace)]);
    }
}
