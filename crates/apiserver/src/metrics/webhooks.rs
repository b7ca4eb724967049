//! Metrics of admission webhooks, under upstream's names (`apiserver/pkg/admission/metrics`).

use prometheus_client::metrics::{counter::Counter, family::Family, histogram::Histogram};
use prometheus_client::registry::Registry;
use tokio::time::Instant;

use super::{Durations, Labels};

/// Upstream's buckets, in seconds.
const BUCKETS: [f64; 8] = [0.005, 0.025, 0.1, 0.5, 1.0, 2.5, 10.0, 25.0];
/// Higher codes count as this one, so that a webhook cannot fill memory.
const HIGHEST_CODE: u16 = 600;

fn histogram() -> Histogram {
    Histogram::new(BUCKETS)
}

/// A call of a webhook: its name, `admit` or `validating`, and `CREATE`, `UPDATE`, …
#[derive(Clone, Copy, Debug)]
pub struct Call<'a> {
    pub name: &'a str,
    pub step: &'static str,
    pub operation: &'static str,
}

impl Call<'_> {
    fn labels<const N: usize>(&self, more: [(&'static str, String); N]) -> Labels {
        let own = [
            ("name", self.name.to_owned()),
            ("type", self.step.to_owned()),
            ("operation", self.operation.to_owned()),
        ];
        own.into_iter().chain(more).collect()
    }
}

/// A webhook call in progress. It is recorded on drop, so a call that outlasts its request is counted too.
pub struct CallTimer<'a> {
    all: &'a Webhooks,
    pub call: Call<'a>,
    began: Instant,
    rejected: bool,
    code: u16,
}

impl CallTimer<'_> {
    /// Records the result, with its HTTP status (0 for an internal error).
    pub fn end(mut self, rejected: bool, code: u16) {
        self.rejected = rejected;
        self.code = code;
    }
}

impl Drop for CallTimer<'_> {
    fn drop(&mut self) {
        let rejected = ("rejected", self.rejected.to_string());
        let code = ("code", self.code.min(HIGHEST_CODE).to_string());
        let took = self.began.elapsed().as_secs_f64();
        self.all.durations.get_or_create(&self.call.labels([rejected.clone()])).observe(took);
        self.all.requests.get_or_create(&self.call.labels([code, rejected])).inc();
    }
}

/// The metrics of webhook calls.
pub struct Webhooks {
    durations: Durations,
    requests: Family<Labels, Counter>,
    rejections: Family<Labels, Counter>,
    failed_open: Family<Labels, Counter>,
    excluded: Family<Labels, Counter>,
}

impl Webhooks {
    pub(super) fn register(registry: &mut Registry) -> Self {
        let this = Self {
            durations: Durations::new_with_constructor(histogram),
            requests: Family::default(),
            rejections: Family::default(),
            failed_open: Family::default(),
            excluded: Family::default(),
        };
        registry.register(
            "apiserver_admission_webhook_admission_duration_seconds",
            "Duration of admission webhook calls in seconds",
            this.durations.clone(),
        );
        registry.register(
            "apiserver_admission_webhook_request",
            "Number of admission webhook requests, by result",
            this.requests.clone(),
        );
        registry.register(
            "apiserver_admission_match_condition_exclusions",
            "Number of requests that match conditions excluded from a webhook",
            this.excluded.clone(),
        );
        this
    }

    /// Writes the counters whose upstream names lack `_total`, which the registry would add.
    pub(crate) fn write(&self, out: &mut String) {
        for (name, help, family) in [
            (
                "apiserver_admission_webhook_rejection_count",
                "Number of requests rejected because of an admission webhook.",
                &self.rejections,
            ),
            (
                "apiserver_admission_webhook_fail_open_count",
                "Number of admission webhook calls that failed open.",
                &self.failed_open,
            ),
        ] {
            let mut registry = Registry::default();
            registry.register(name, help, family.clone());
            let mut text = String::new();
            if prometheus_client::encoding::text::encode(&mut text, &registry).is_ok() {
                for line in text.lines().filter(|line| *line != "# EOF") {
                    out.push_str(&line.replacen(&format!("{name}_total"), name, 1));
                    out.push('\n');
                }
            }
        }
    }

    /// Starts recording a call. If it never ends, it counts as failed, and as rejected unless it `may_fail`.
    pub fn calling<'a>(&'a self, call: Call<'a>, may_fail: bool) -> CallTimer<'a> {
        CallTimer { all: self, call, began: Instant::now(), rejected: !may_fail, code: 503 }
    }

    /// Records that a webhook caused a request to be rejected. `error` is `calling_webhook_error`,
    /// `apiserver_internal_error` or `no_error`.
    pub fn rejected(&self, call: Call<'_>, error: &'static str, code: u16) {
        let code = ("rejection_code", code.min(HIGHEST_CODE).to_string());
        self.rejections.get_or_create(&call.labels([("error_type", error.to_owned()), code])).inc();
    }

    /// Records that a webhook failed open.
    pub fn failed_open(&self, call: Call<'_>) {
        let labels = vec![("name", call.name.to_owned()), ("type", call.step.to_owned())];
        self.failed_open.get_or_create(&labels).inc();
    }

    /// Records that a webhook's match conditions excluded a request.
    pub fn excluded(&self, call: Call<'_>) {
        self.excluded.get_or_create(&call.labels([("kind", "webhook".to_owned())])).inc();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names() {
        let mut registry = Registry::default();
        let webhooks = Webhooks::register(&mut registry);
        let call = Call { name: "w", step: "admit", operation: "CREATE" };
        webhooks.calling(call, true).end(true, 9999);
        webhooks.rejected(call, "no_error", 403);
        webhooks.failed_open(call);
        let mut text = String::new();
        prometheus_client::encoding::text::encode(&mut text, &registry).unwrap();
        webhooks.write(&mut text);
        for line in [
            "apiserver_admission_webhook_request_total{name=\"w\",type=\"admit\",operation=\"CREATE\",code=\"600\",rejected=\"true\"} 1",
            "apiserver_admission_webhook_rejection_count{name=\"w\",type=\"admit\",operation=\"CREATE\",error_type=\"no_error\",rejection_code=\"403\"} 1",
            "apiserver_admission_webhook_fail_open_count{name=\"w\",type=\"admit\"} 1",
            "apiserver_admission_webhook_admission_duration_seconds_count{name=\"w\",type=\"admit\",operation=\"CREATE\",rejected=\"true\"} 1",
        ] {
            assert!(text.lines().any(|it| it == line), "{line}\n{text}");
        }
    }
}
