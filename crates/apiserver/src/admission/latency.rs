//! Admission latency by step and by plugin, as in upstream's two histograms.
//!
//! A write passes thirty plugins, so they share one table and one lock, which is taken once per step.

use std::{
    sync::{Mutex, PoisonError},
    time::Duration,
};

use apimachinery::status::Status;
use exposition::Samples;
use tokio::time::Instant;

use super::{Chain, Operation, PLUGINS};
use crate::metrics::Tally;

/// In seconds.
const BUCKETS: [f64; 7] = [0.005, 0.025, 0.1, 0.5, 1.0, 2.5, f64::INFINITY];

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Step {
    Admit,
    Validate,
}

type Histogram = Tally<{ BUCKETS.len() }>;

/// The step, its operation, and whether the request was rejected.
type Labels = (Step, Operation, bool);

/// Per label set, one histogram for each plugin by its index in the chain, and the step's total at [`WHOLE`].
#[derive(Default)]
pub(super) struct Times(Mutex<Vec<(Labels, Vec<Histogram>)>>);

/// After the last plugin, also with [`Chain::restrict_helm_charts`].
const WHOLE: usize = PLUGINS.len() + 1;

/// Times one step of one request, until it is dropped.
pub struct Stopwatch<'a> {
    chain: &'a Chain,
    labels: Labels,
    last: Instant,
    laps: Vec<(usize, Duration)>,
}

impl Chain {
    pub fn begin(&self, step: Step, operation: Operation) -> Stopwatch<'_> {
        let laps = Vec::with_capacity(WHOLE);
        Stopwatch { chain: self, labels: (step, operation, false), last: Instant::now(), laps }
    }

    /// Writes the histograms in the Prometheus text format.
    pub fn write_metrics(&self, out: &mut String) {
        let all = self.times.0.lock().unwrap_or_else(PoisonError::into_inner).clone();
        for (of, places) in [("controller", 0..WHOLE), ("step", WHOLE..WHOLE + 1)] {
            let name = format!("apiserver_admission_{of}_admission_duration_seconds");
            let mut family = Samples::histogram(out, &name, &format!("How long an admission {of} took."));
            for ((step, operation, rejected), histograms) in &all {
                let operation = format!("{operation:?}").to_uppercase();
                let step = if *step == Step::Admit { "admit" } else { "validate" };
                let rejected = rejected.to_string();
                for at in places.clone() {
                    let mut labels =
                        vec![("operation", &*operation), ("rejected", &rejected), ("type", step)];
                    labels.extend(self.plugins.get(at).map(|plugin| ("name", plugin.name)));
                    histograms[at].write(&BUCKETS, &labels, &mut family);
                }
            }
        }
    }
}

impl Stopwatch<'_> {
    /// Records that the named plugin has finished, if it is enabled, and returns its result.
    pub fn lap<T>(&mut self, name: &str, result: Result<T, Status>) -> Result<T, Status> {
        match self.chain.plugins.iter().rposition(|plugin| plugin.name == name) {
            Some(at) => self.lap_at(at, result),
            None => result,
        }
    }

    pub(super) fn lap_at<T>(&mut self, at: usize, result: Result<T, Status>) -> Result<T, Status> {
        #[cfg(test)]
        super::order_tests::note(self.chain.plugins[at].name, self.labels.0);
        let now = Instant::now();
        self.laps.push((at, now - self.last));
        (self.last, self.labels.2) = (now, result.is_err());
        result
    }
}

impl Drop for Stopwatch<'_> {
    fn drop(&mut self) {
        self.laps.push((WHOLE, self.laps.iter().map(|(_, took)| *took).sum()));
        // Only the last plugin can have rejected the request, which also marks the step as rejected.
        let (passed, last) = self.laps.split_at(self.laps.len().saturating_sub(2));
        let (step, operation, _) = self.labels;
        let mut all = self.chain.times.0.lock().unwrap_or_else(PoisonError::into_inner);
        for (labels, laps) in [((step, operation, false), passed), (self.labels, last)] {
            let sort = all.iter().position(|(known, _)| *known == labels).unwrap_or_else(|| {
                all.push((labels, vec![Histogram::default(); WHOLE + 1]));
                all.len() - 1
            });
            laps.iter().for_each(|(at, took)| all[sort].1[*at].observe(&BUCKETS, took.as_secs_f64()));
        }
    }
}
