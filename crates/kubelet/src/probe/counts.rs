//! Counts probe results for `/metrics/probes`. The counters survive container restarts, and are removed with
//! the pod.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use api::core::v1::Pod;
use exposition::Samples;

use super::{Kind, Outcome, lock};
use crate::pod::spec;

/// The values of the label `result`, in the order of [`ProbeCounts`].
const RESULTS: [&str; 3] = ["failed", "successful", "unknown"];

/// The counters of one probe of one container.
#[derive(Default)]
pub(super) struct ProbeCounts([AtomicU64; RESULTS.len()]);

impl ProbeCounts {
    pub fn count(&self, outcome: Outcome) {
        let [failed, successful, unknown] = &self.0;
        let counter = match outcome {
            Outcome::Failure => failed,
            Outcome::Success => successful,
            Outcome::Unknown => unknown,
        };
        counter.fetch_add(1, Ordering::Relaxed);
    }
}

/// A pod's counters, each with its labels except `result`.
type PodCounts = Vec<(String, Arc<ProbeCounts>)>;

/// Counters by pod UID.
#[derive(Default)]
pub struct Counts(Mutex<BTreeMap<String, PodCounts>>);

impl Counts {
    pub(super) fn of_probe(&self, pod: &Pod, container: &str, kind: Kind) -> Arc<ProbeCounts> {
        let labels = exposition::labels(&[
            ("container", container),
            ("namespace", spec::namespace(pod)),
            ("pod", spec::name(pod)),
            ("pod_uid", spec::uid(pod)),
            ("probe_type", kind.name()),
        ]);
        let mut pods = lock(&self.0);
        let probes = pods.entry(spec::uid(pod).to_owned()).or_default();
        let index = probes.iter().position(|(known, _)| *known == labels).unwrap_or_else(|| {
            probes.push((labels, Arc::default()));
            probes.len() - 1
        });
        probes[index].1.clone()
    }

    pub(super) fn keep_readiness(&self, uid: &str) {
        let label = exposition::labels(&[("probe_type", Kind::Readiness.name())]);
        if let Some(probes) = lock(&self.0).get_mut(uid) {
            probes.retain(|(labels, _)| labels.contains(&label));
        }
    }

    pub(super) fn remove_pod(&self, uid: &str) {
        lock(&self.0).remove(uid);
    }

    pub fn render(&self) -> String {
        let mut page = String::new();
        let mut family = Samples::counter(
            &mut page,
            "prober_probe_total",
            "[BETA] Cumulative number of probes, by result.",
        );
        for (labels, counts) in lock(&self.0).values().flatten() {
            let counts = counts.0.iter().map(|count| count.load(Ordering::Relaxed));
            for (result, count) in RESULTS.iter().zip(counts).filter(|(_, count)| *count > 0) {
                family.series(&format!("{labels},result=\"{result}\""), count);
            }
        }
        page
    }
}
