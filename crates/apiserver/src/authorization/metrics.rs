//! Metrics of authorization webhooks, under upstream's names. The values survive a configuration reload.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use exposition::Samples;
use tokio::time::Instant;

use crate::metrics::Tally;
use crate::remote::Error;

/// Upstream's buckets, in seconds.
const CALL: [f64; 12] = [0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, f64::INFINITY];
const CONDITIONS: [f64; 8] = [0.001, 0.005, 0.01, 0.025, 0.1, 0.2, 0.25, f64::INFINITY];

/// A webhook's name in the configuration, and a second label.
type SeriesKey = (String, (&'static str, &'static str));

const WEBHOOK: (&str, &str) = ("type", "Webhook");

#[derive(Default)]
pub struct Counts(Mutex<State>);

#[derive(Default)]
struct State {
    calls: BTreeMap<SeriesKey, u64>,
    call_times: BTreeMap<SeriesKey, Tally<12>>,
    failed_open: BTreeMap<SeriesKey, u64>,
    condition_times: BTreeMap<SeriesKey, Tally<8>>,
    excluded: BTreeMap<SeriesKey, u64>,
    faulty: BTreeMap<SeriesKey, u64>,
}

impl Counts {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The match conditions of a webhook were evaluated. One may have failed before another excluded the
    /// request.
    pub(super) fn conditions(&self, name: &str, took: Duration, excluded: bool, faulty: bool) {
        let (mut state, of) = (self.state(), || (name.to_owned(), WEBHOOK));
        state.condition_times.entry(of()).or_default().observe(&CONDITIONS, took.as_secs_f64());
        if excluded {
            *state.excluded.entry(of()).or_default() += 1;
        }
        if faulty {
            *state.faulty.entry(of()).or_default() += 1;
        }
    }

    /// Starts timing a webhook call.
    pub(super) fn call<'a>(&'a self, name: &'a str) -> Call<'a> {
        Call { counts: self, name, began: Instant::now(), result: "canceled", fails_open: false }
    }

    /// Writes the metrics in the Prometheus text format.
    pub fn write(&self, out: &mut String) {
        let (state, name) = (self.state(), |end: &str| format!("apiserver_authorization_{end}"));
        for (end, help, counts) in [
            ("webhook_evaluations_total", "Authorization webhook calls, by result.", &state.calls),
            (
                "webhook_evaluations_fail_open_total",
                "Authorization webhook calls that failed open.",
                &state.failed_open,
            ),
            (
                "match_condition_exclusions_total",
                "Requests that match conditions excluded from a webhook.",
                &state.excluded,
            ),
            (
                "match_condition_evaluation_errors_total",
                "Requests for which a match condition failed to evaluate.",
                &state.faulty,
            ),
        ] {
            let name = name(end);
            let mut family = Samples::counter(out, &name, help);
            for ((webhook, label), count) in counts {
                family.sample(&[("name", webhook.as_str()), *label], count);
            }
        }
        let family = name("webhook_duration_seconds");
        spread(&state.call_times, &CALL, Samples::histogram(out, &family, "Authorization webhook latency."));
        let family = name("match_condition_evaluation_seconds");
        spread(
            &state.condition_times,
            &CONDITIONS,
            Samples::histogram(out, &family, "Evaluation time of a webhook's match conditions."),
        );
    }
}

fn spread<const N: usize>(times: &BTreeMap<SeriesKey, Tally<N>>, bounds: &[f64; N], mut family: Samples<'_>) {
    for ((webhook, label), tally) in times {
        tally.write(bounds, &[("name", webhook.as_str()), *label], &mut family);
    }
}

/// A call in flight. It is counted on drop, so also if its request is cancelled.
pub(super) struct Call<'a> {
    counts: &'a Counts,
    name: &'a str,
    began: Instant,
    result: &'static str,
    fails_open: bool,
}

impl Call<'_> {
    /// Records the outcome. `denies` is whether a failure denies the request.
    pub(super) fn end(&mut self, failure: Option<&Error>, denies: bool) {
        self.result = failure.map_or("success", |error| if error.is_late() { "timeout" } else { "error" });
        self.fails_open = failure.is_some() && !denies;
    }
}

impl Drop for Call<'_> {
    fn drop(&mut self) {
        let (mut state, of) = (self.counts.state(), || (self.name.to_owned(), ("result", self.result)));
        *state.calls.entry(of()).or_default() += 1;
        state.call_times.entry(of()).or_default().observe(&CALL, self.began.elapsed().as_secs_f64());
        if self.fails_open {
            *state.failed_open.entry(of()).or_default() += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn how_a_question_ends() {
        let (counts, mut out) = (Counts::default(), String::new());
        drop(counts.call("w"));
        counts.call("w").end(Some(&Error::Code(504, String::new())), true);
        counts.write(&mut out);
        let counted: Vec<&str> = out.lines().filter(|line| line.contains("_total{")).collect();
        let expect = [
            "apiserver_authorization_webhook_evaluations_total{name=\"w\",result=\"canceled\"} 1",
            "apiserver_authorization_webhook_evaluations_total{name=\"w\",result=\"timeout\"} 1",
        ];
        assert_eq!(counted, expect);
    }
}
