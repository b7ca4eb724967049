//! Metrics of the calls to the container runtime, and of the PLEG's relists.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use exposition::Samples;
use jiff::Timestamp;
use tokio::time::Instant;

use super::DEFAULT_BUCKETS;
use super::family::{Counter, Histogram};

/// 5 ms times powers of 2.5.
const OPERATION_BUCKETS: &[f64] = &[
    0.005,
    0.0125,
    0.03125,
    0.078125,
    0.1953125,
    0.48828125,
    1.220703125,
    3.0517578125,
    7.62939453125,
    19.073486328125,
    47.6837158203125,
    119.20928955078125,
    298.0232238769531,
    745.0580596923828,
];

#[derive(Debug)]
pub struct RuntimeMetrics {
    operations: Counter<1>,
    errors: Counter<1>,
    durations: Histogram<1>,
    relist_durations: Histogram<0>,
    relist_intervals: Histogram<0>,
    /// The start of the last successful relist, and the time of day at its end.
    last_relist: Mutex<Option<(Instant, Timestamp)>>,
}

impl Default for RuntimeMetrics {
    fn default() -> RuntimeMetrics {
        let labels = ["operation_type"];
        RuntimeMetrics {
            operations: Counter::new(
                "kubelet_runtime_operations_total",
                "Number of calls to the container runtime.",
                labels,
            ),
            errors: Counter::new(
                "kubelet_runtime_operations_errors_total",
                "Number of failed calls to the container runtime.",
                labels,
            ),
            durations: Histogram::new(
                "kubelet_runtime_operations_duration_seconds",
                "Duration of calls to the container runtime.",
                labels,
                OPERATION_BUCKETS,
            ),
            relist_durations: Histogram::new(
                "kubelet_pleg_relist_duration_seconds",
                "Duration of listing all pods in the container runtime.",
                [],
                DEFAULT_BUCKETS,
            ),
            relist_intervals: Histogram::new(
                "kubelet_pleg_relist_interval_seconds",
                "Time between two listings of all pods.",
                [],
                DEFAULT_BUCKETS,
            ),
            last_relist: Mutex::default(),
        }
    }
}

impl RuntimeMetrics {
    /// Records a relist that has just ended. As upstream, a failed one does not begin a new interval.
    pub fn observe_relist(&self, started: Instant, is_error: bool, now: Timestamp) {
        self.relist_durations.observe([], started.elapsed());
        let mut last = self.last_relist.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((previous, _)) = *last {
            self.relist_intervals.observe([], started.saturating_duration_since(previous));
        }
        if !is_error {
            *last = Some((started, now));
        }
    }

    pub fn write(&self, page: &mut String) {
        self.operations.write(page);
        self.errors.write(page);
        self.durations.write(page);
        self.relist_durations.write(page);
        self.relist_intervals.write(page);
        let last = *self.last_relist.lock().unwrap_or_else(PoisonError::into_inner);
        Samples::gauge(page, "kubelet_pleg_last_seen_seconds", "Time of the last relist in Unix seconds.")
            .sample(&[], last.map_or(0, |(_, at)| at.as_second()));
    }
}

impl cri::Observer for RuntimeMetrics {
    fn observe(&self, call: &'static str, duration: Duration, is_error: bool) {
        let Some(operation) = operation_type(call) else { return };
        self.operations.add([operation], 1);
        self.errors.add([operation], is_error.into());
        self.durations.observe([operation], duration);
    }
}

/// Upstream's label for a CRI method. `None` for calls to containerd's own API.
fn operation_type(call: &str) -> Option<&'static str> {
    Some(match call {
        "Attach" => "attach",
        "ContainerStatus" => "container_status",
        "CreateContainer" => "create_container",
        "Exec" => "exec",
        "ExecSync" => "exec_sync",
        "GetContainerEvents" => "get_container_events",
        "ImageFsInfo" => "image_fs_info",
        "ImageStatus" => "image_status",
        "ListContainerStats" => "list_container_stats",
        "ListContainers" => "list_containers",
        "ListImages" => "list_images",
        "ListPodSandbox" => "list_podsandbox",
        "PodSandboxStatus" => "podsandbox_status",
        "PortForward" => "port_forward",
        "PullImage" => "pull_image",
        "RemoveContainer" => "remove_container",
        "RemoveImage" => "remove_image",
        "RemovePodSandbox" => "remove_podsandbox",
        "ReopenContainerLog" => "reopen_container_log",
        "RunPodSandbox" => "run_podsandbox",
        "RuntimeConfig" => "runtime_config",
        "StartContainer" => "start_container",
        "Status" => "status",
        "StopContainer" => "stop_container",
        "StopPodSandbox" => "stop_podsandbox",
        "UpdateContainerResources" => "update_container",
        "UpdatePodSandboxResources" => "update_podsandbox_resources",
        "UpdateRuntimeConfig" => "update_runtime_config",
        "Version" => "version",
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_buckets_are_those_that_go_computes() {
        let computed = std::iter::successors(Some(0.005), |bound| Some(bound * 2.5));
        assert_eq!(Vec::from_iter(computed.take(14)), OPERATION_BUCKETS);
    }

    #[tokio::test(start_paused = true)]
    async fn a_failed_relist_lengthens_the_interval() {
        let (metrics, mut page) = (RuntimeMetrics::default(), String::new());
        for (second, is_error) in [(1, false), (2, false), (3, true), (4, true)] {
            metrics.observe_relist(Instant::now(), is_error, Timestamp::from_second(second).unwrap());
            tokio::time::advance(Duration::from_secs(1)).await;
        }
        metrics.write(&mut page);
        for line in ["duration_seconds_count 4\n", "interval_seconds_sum 4\n", "last_seen_seconds 2\n"] {
            assert!(page.contains(line), "{line}: {page}");
        }
    }
}
