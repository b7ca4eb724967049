//! What the fleet has seen: its progress, and the latencies and failures of the current phase.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use tree::{Value, json};

use crate::usage::{micros, quantile};

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Latency {
    /// A call for one object, by its verb and resource.
    Call(&'static str),
    List(&'static str),
    /// From a renewal's first attempt while a server listens, until one succeeds.
    Lease,
    /// The same with the attempts during an outage, and the client's back-off after them.
    WholeRenewal,
    /// The same from the end of the connection's handshake.
    ConnectedRenewal,
    PodStart,
    /// How late the network thread began a renewal.
    Lag,
}

#[derive(Clone, Copy, Default)]
pub struct Progress {
    /// Those that have had a pod CIDR and no taint.
    pub schedulable_nodes: usize,
    pub started_pods: usize,
    /// Of the started ones.
    pub removed_pods: usize,
    /// How many were given out.
    pub pod_ips: u32,
    pub closed_watches: usize,
    /// When the last closed watch was opened.
    pub reconnected_at: Option<Instant>,
    /// The number of the restart after which `renewed_leases` counts.
    pub restarts: usize,
    pub renewed_leases: usize,
}

#[derive(Default)]
struct Period {
    /// In microseconds.
    latencies: BTreeMap<Latency, Vec<u32>>,
    failures: usize,
    first_failure: Option<String>,
    throttled: usize,
    cut_watches: usize,
    unready_nodes: usize,
    evicted_pods: usize,
}

#[derive(Default)]
pub struct Statistics {
    progress: Mutex<Progress>,
    period: Mutex<Period>,
    /// When each renewal in progress began, by its node's index.
    renewals: Mutex<BTreeMap<usize, Instant>>,
}

pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The start of a renewal with these attempts, without the time before `moment` and a back-off that spans it.
pub fn start_after(moment: Instant, attempts: &[Range<Instant>]) -> Option<Instant> {
    attempts.iter().find(|attempt| attempt.end > moment).map(|attempt| attempt.start.max(moment))
}

impl Statistics {
    pub fn progress(&self) -> MutexGuard<'_, Progress> {
        lock(&self.progress)
    }

    pub fn add_closed_watch(&self) {
        self.progress().closed_watches += 1;
    }

    pub fn remove_closed_watch(&self) {
        let mut progress = self.progress();
        progress.closed_watches -= 1;
        if progress.closed_watches == 0 {
            progress.reconnected_at = Some(Instant::now());
        }
    }

    pub fn record(&self, latency: Latency, duration: Duration) {
        lock(&self.period).latencies.entry(latency).or_default().push(micros(duration));
    }

    pub fn begin_renewal(&self, node: usize) {
        lock(&self.renewals).insert(node, Instant::now());
    }

    /// `reachable` is from [`start_after`].
    pub fn end_renewal(&self, node: usize, reachable: Option<Instant>) {
        let Some(start) = lock(&self.renewals).remove(&node) else { return };
        self.record(Latency::Lease, reachable.unwrap_or(start).elapsed());
        self.record(Latency::WholeRenewal, start.elapsed());
    }

    pub fn record_failure(&self, describe: impl FnOnce() -> String) {
        let mut period = lock(&self.period);
        period.failures += 1;
        period.first_failure.get_or_insert_with(describe);
    }

    pub fn record_throttled(&self) {
        lock(&self.period).throttled += 1;
    }

    pub fn record_cut_watch(&self) {
        lock(&self.period).cut_watches += 1;
    }

    pub fn record_unready_node(&self) {
        lock(&self.period).unready_nodes += 1;
    }

    pub fn record_evicted_pod(&self) {
        lock(&self.period).evicted_pods += 1;
    }

    /// For the message of a phase that does not finish.
    pub fn describe(&self) -> String {
        let Progress { schedulable_nodes, started_pods, removed_pods, closed_watches, .. } = *self.progress();
        let failure =
            lock(&self.period).first_failure.as_ref().map(|text| format!("; first failure: {text}"));
        format!(
            "{schedulable_nodes} nodes have joined, {started_pods} pods have started, {removed_pods} are gone, and \
             {closed_watches} watches are not open{}",
            failure.unwrap_or_default()
        )
    }

    /// Ends the period. Of the calls and of the lists, the report has the kind with the worst p99.
    pub fn take_report(&self) -> Value {
        // A renewal that still waits counts with its time so far, or the slowest would be missing.
        lock(&self.renewals).values().for_each(|start| self.record(Latency::Lease, start.elapsed()));
        let period = std::mem::take(&mut *lock(&self.period));
        let mut report = json!({
            "failures": period.failures,
            "firstFailure": period.first_failure,
            "throttled": period.throttled,
            "cutWatches": period.cut_watches,
            "unreadyNodes": period.unready_nodes,
            "evictedPods": period.evicted_pods,
        });
        for (latency, mut samples) in period.latencies {
            samples.sort_unstable();
            let [p99, max] = [0.99, 1.0].map(|share| f64::from(quantile(&samples, share)) / 1e3);
            let (keys, name): (&[&str], _) = match latency {
                Latency::Call(name) => (&["call"], name),
                Latency::List(name) => (&["list"], name),
                Latency::Lease => (&["lease", "call"], "PUT leases"),
                Latency::WholeRenewal => (&["wholeRenewal"], "PUT leases"),
                Latency::ConnectedRenewal => (&["connectedRenewal"], "PUT leases"),
                Latency::PodStart => (&["podStart"], "pods"),
                Latency::Lag => (&["lag"], "timers"),
            };
            for key in keys {
                let worst = report.pointer(&format!("/{key}/p99Millis")).and_then(Value::as_f64);
                if worst.is_none_or(|worst| worst < p99) {
                    report[*key] =
                        json!({"of": name, "count": samples.len(), "p99Millis": p99, "maxMillis": max});
                }
            }
        }
        report
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_renewal_counts_in_each_phase_in_which_it_waits() {
        let statistics = Statistics::default();
        let count = || statistics.take_report().pointer("/lease/count").and_then(Value::as_u64);
        statistics.begin_renewal(7);
        assert_eq!(count(), Some(1));
        statistics.end_renewal(7, None);
        assert_eq!([count(), count()], [Some(1), None]);
    }

    #[test]
    fn only_an_outage_and_the_back_off_after_it_are_no_latency() {
        let origin = Instant::now();
        let at = |second| origin + Duration::from_secs(second);
        let attempts = [at(1)..at(2), at(4)..at(14), at(15)..at(16)];
        for (outage_end, start) in [(0, 1), (3, 4), (9, 9), (14, 15)] {
            assert_eq!(start_after(at(outage_end), &attempts), Some(at(start)));
        }
    }

    #[test]
    fn many_quick_calls_do_not_hide_a_slow_kind() {
        let statistics = Statistics::default();
        (0..1000).for_each(|_| statistics.record(Latency::Lease, Duration::from_millis(2)));
        statistics.record(Latency::Call("DELETE pods"), Duration::from_secs(3));
        let report = statistics.take_report();
        assert_eq!(report["call"]["of"], "DELETE pods");
        assert_eq!(["call", "lease"].map(|key| report[key]["p99Millis"].as_f64()), [Some(3000.0), Some(2.0)]);
        assert!(statistics.take_report().pointer("/call").is_none());
    }
}
