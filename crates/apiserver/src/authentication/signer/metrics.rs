//! Metrics of the external signer, under upstream's names. Outcomes are labelled with gRPC code names.

use std::collections::BTreeMap;
use std::time::Duration;

use exposition::Samples;

use super::Failure;
use crate::metrics::Tally;

const SECONDS: [f64; 15] =
    [0.001, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0, 60.0, f64::INFINITY];

#[derive(Default)]
pub(super) struct Counts {
    tokens: BTreeMap<String, u64>,
    fetches: BTreeMap<String, u64>,
    calls: BTreeMap<(&'static str, String), Tally<15>>,
    /// When the keys were fetched, and when the signer read them from their source, in Unix seconds.
    pub fetched: f64,
    pub made: f64,
}

impl Counts {
    pub(super) fn token(&mut self, failure: Option<&Failure>) {
        *self.tokens.entry(code(failure)).or_default() += 1;
    }

    pub(super) fn fetch(&mut self, failure: Option<&Failure>) {
        *self.fetches.entry(code(failure)).or_default() += 1;
    }

    pub(super) fn call(&mut self, method: &'static str, failure: Option<&Failure>, took: Duration) {
        self.calls.entry((method, code(failure))).or_default().observe(&SECONDS, took.as_secs_f64());
    }

    pub(super) fn write(&self, out: &mut String) {
        let name = |end: &str| format!("apiserver_externaljwt_{end}");
        for (end, help, counts) in [
            ("sign_request_total", "Token signing requests to the external signer.", &self.tokens),
            ("fetch_keys_request_total", "Key fetch requests to the external signer.", &self.fetches),
        ] {
            let name = name(end);
            let mut family = Samples::counter(out, &name, help);
            for (code, count) in counts {
                family.sample(&[("code", code.as_str())], count);
            }
        }
        for (end, help, time) in [
            ("fetch_keys_success_timestamp", "When the signer's keys were last fetched.", self.fetched),
            ("fetch_keys_data_timestamp", "When the signer last read its keys from their source.", self.made),
        ] {
            Samples::gauge(out, &name(end), help).sample(&[], time);
        }
        let name = name("request_duration_seconds");
        let mut family = Samples::histogram(out, &name, "How long calls to the signer took.");
        for ((method, code), tally) in &self.calls {
            tally.write(&SECONDS, &[("code", code.as_str()), ("method", *method)], &mut family);
        }
    }
}

fn code(failure: Option<&Failure>) -> String {
    failure.map_or("OK", |failure| failure.code.as_str()).to_owned()
}
