//! Counts probe results for `/metrics/probes`. The counters survive container restarts, and are removed with
//! the pod.

use std::collections::BTreeMap;
use std::sync::Mutex;

use exposition::Samples;

use super::{Outcome, Task, lock};
use crate::pod::spec;

/// Counters by pod UID, then by the labels of their series.
#[derive(Default)]
pub struct Counts(Mutex<BTreeMap<String, BTreeMap<String, u64>>>);

impl Counts {
    pub(super) fn add_pod(&self, uid: &str) {
        lock(&self.0).entry(uid.to_owned()).or_default();
    }

    pub(super) fn remove_pod(&self, uid: &str) {
        lock(&self.0).remove(uid);
    }

    pub(super) fn count(&self, task: &Task, outcome: Outcome) {
        let result = match outcome {
            Outcome::Success => "successful",
            Outcome::Failure => "failed",
            Outcome::Unknown => "unknown",
        };
        let of = exposition::labels(&[
            ("container", &task.container.name),
            ("namespace", spec::namespace(&task.pod)),
            ("pod", spec::name(&task.pod)),
            ("pod_uid", spec::uid(&task.pod)),
            ("probe_type", task.kind.name()),
            ("result", result),
        ]);
        // A probe may finish after its pod was removed.
        if let Some(counts) = lock(&self.0).get_mut(spec::uid(&task.pod)) {
            *counts.entry(of).or_default() += 1;
        }
    }

    pub fn render(&self) -> String {
        let mut page = String::new();
        let mut family = Samples::counter(
            &mut page,
            "prober_probe_total",
            "[BETA] Cumulative number of probes, by result.",
        );
        lock(&self.0).values().flatten().for_each(|(of, count)| family.series(of, count));
        page
    }
}
