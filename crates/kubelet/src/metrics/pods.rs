//! Metrics of the pod workers: how long pods take to start and to sync, and how many volumes they have.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use api::core::v1::{Pod, PodStatus};
use exposition::Samples;
use jiff::Timestamp;
use tokio::time::Instant;

use super::DEFAULT_BUCKETS;
use super::family::Histogram;
use crate::pod::spec;

const START_BUCKETS: &[f64] = &[
    0.5, 1.0, 2.0, 3.0, 4.0, 5.0, 6.0, 8.0, 10.0, 20.0, 30.0, 45.0, 60.0, 120.0, 180.0, 240.0, 300.0, 360.0,
    480.0, 600.0, 900.0, 1200.0, 1800.0, 2700.0, 3600.0,
];

pub struct PodMetrics {
    start_durations: Histogram<0>,
    total_start_durations: Histogram<0>,
    worker_durations: Histogram<1>,
    /// By the pod's UID.
    records: Mutex<BTreeMap<String, PodRecord>>,
}

struct PodRecord {
    /// When the kubelet first saw the pod. `None` once the pod has left the phase Pending.
    pending_since: Option<Instant>,
    has_synced: bool,
    volumes: Vec<VolumeState>,
}

/// A volume that a pod needs.
pub struct VolumeState {
    /// See [`super::volumes::plugin_name`].
    pub plugin: String,
    pub is_mounted: bool,
}

impl Default for PodMetrics {
    fn default() -> PodMetrics {
        PodMetrics {
            start_durations: Histogram::new(
                "kubelet_pod_start_duration_seconds",
                "Time from when the kubelet first sees a pod until it is Running.",
                [],
                START_BUCKETS,
            ),
            total_start_durations: Histogram::new(
                "kubelet_pod_start_total_duration_seconds",
                "Time from a pod's creation until it is Running.",
                [],
                START_BUCKETS,
            ),
            worker_durations: Histogram::new(
                "kubelet_pod_worker_duration_seconds",
                "Duration of one sync of a pod.",
                ["operation_type"],
                DEFAULT_BUCKETS,
            ),
            records: Mutex::default(),
        }
    }
}

impl PodMetrics {
    fn records(&self) -> MutexGuard<'_, BTreeMap<String, PodRecord>> {
        self.records.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Called when a pod gets its worker. A pod that an earlier kubelet has begun to start is not timed.
    pub fn add(&self, pod: &Pod) {
        let pending_since = spec::status(pod).start_time.is_none().then(Instant::now);
        let record = PodRecord { pending_since, has_synced: false, volumes: Vec::new() };
        self.records().insert(spec::uid(pod).to_owned(), record);
    }

    pub fn remove(&self, uid: &str) {
        self.records().remove(uid);
    }

    /// Called with each status that a worker publishes.
    pub fn observe_status(&self, pod: &Pod, status: &PodStatus, now: Timestamp) {
        let phase = status.phase.as_deref().unwrap_or("Pending");
        let mut records = self.records();
        let Some(record) = records.get_mut(spec::uid(pod)) else { return };
        let since = record.pending_since.take_if(|_| phase != "Pending");
        // A static pod has no stored status, so only this tells that it ran before the kubelet started.
        let Some(since) = since.filter(|_| phase == "Running" && record.has_synced) else { return };
        self.start_durations.observe([], since.elapsed());
        if let Some(created) = &pod.metadata.creation_timestamp {
            let total = Duration::try_from(now.duration_since(created.0)).unwrap_or_default();
            self.total_start_durations.observe([], total);
        }
    }

    /// Called after each step of a worker. The first `sync` of a pod is counted as `create`.
    pub fn observe_step(&self, uid: &str, operation: &str, duration: Duration, volumes: Vec<VolumeState>) {
        let mut records = self.records();
        let Some(record) = records.get_mut(uid) else { return };
        let operation = if operation == "sync" && !record.has_synced { "create" } else { operation };
        (record.has_synced, record.volumes) = (true, volumes);
        self.worker_durations.observe([operation], duration);
    }

    pub fn write(&self, page: &mut String) {
        self.start_durations.write(page);
        self.total_start_durations.write(page);
        self.worker_durations.write(page);
        let records = self.records();
        let mut counts = BTreeMap::<&str, [u64; 2]>::new();
        for volume in records.values().flat_map(|record| &record.volumes) {
            let [actual, desired] = counts.entry(&volume.plugin).or_default();
            *actual += u64::from(volume.is_mounted);
            *desired += 1;
        }
        let help = "Number of volumes that pods need (desired) and that are set up (actual).";
        let mut samples = Samples::gauge(page, "volume_manager_total_volumes", help);
        for (plugin, [actual, desired]) in counts {
            samples.sample(&[("plugin_name", plugin), ("state", "actual_state_of_world")], actual);
            samples.sample(&[("plugin_name", plugin), ("state", "desired_state_of_world")], desired);
        }
    }
}

#[cfg(test)]
mod tests {
    use tree::json;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_start_is_timed_once_and_only_if_this_kubelet_saw_all_of_it() {
        let created = "2026-01-01T00:00:00Z";
        let now: Timestamp = "2026-01-01T00:00:09Z".parse().unwrap();
        for (stored, phases, seconds, total) in [
            (json!({}), "Pending Pending Running Pending Running", 2, 9),
            (json!({}), "Pending Failed", 0, 0),
            (json!({}), "Running Running", 0, 0),
            (json!({"startTime": created}), "Pending Running", 0, 0),
        ] {
            let pod = json!({"metadata": {"uid": "u", "creationTimestamp": created}, "status": stored});
            let pod: Pod = tree::from_value(pod).unwrap();
            let (metrics, mut page) = (PodMetrics::default(), String::new());
            metrics.add(&pod);
            for phase in phases.split(' ') {
                metrics.observe_status(
                    &pod,
                    &PodStatus { phase: Some(phase.into()), ..Default::default() },
                    now,
                );
                tokio::time::advance(Duration::from_secs(1)).await;
                metrics.observe_step("u", "sync", Duration::ZERO, Vec::new());
            }
            metrics.write(&mut page);
            for line in [
                format!("start_duration_seconds_sum {seconds}\n"),
                format!("start_duration_seconds_count {}\n", u8::from(seconds > 0)),
                format!("start_total_duration_seconds_sum {total}\n"),
                "_count{operation_type=\"create\"} 1\n".to_owned(),
            ] {
                assert!(page.contains(&line), "{phases}: {line}: {page}");
            }
        }
    }
}
