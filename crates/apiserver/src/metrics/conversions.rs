//! Conversions of custom objects by webhooks, under upstream's names
//! (`apiextensions-apiserver/pkg/apiserver/conversion/metrics.go`).

use std::time::Duration;

use prometheus_client::metrics::{counter::Counter, family::Family, histogram::Histogram};
use prometheus_client::registry::Registry;

use super::{Durations, Labels, Series};

/// Upstream's buckets of one request, in seconds.
const REQUEST: [f64; 15] =
    [0.005, 0.01, 0.02, 0.05, 0.1, 0.2, 0.5, 1.0, 2.0, 5.0, 10.0, 20.0, 30.0, 45.0, 60.0];

fn request() -> Histogram {
    Histogram::new(REQUEST)
}

/// From a millisecond on, each twice the one before.
fn conversion() -> Histogram {
    Histogram::new(std::iter::successors(Some(0.001), |last| Some(last * 2.0)).take(15))
}

/// Why a webhook's answer was of no use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failure {
    /// There was none.
    Call,
    /// It is no review, or says no.
    Malformed,
    /// It has too few or too many objects.
    Partial,
    /// It has none.
    Nothing,
    /// It has an object that is not what was sent.
    Invalid,
}

impl Failure {
    fn name(self) -> &'static str {
        match self {
            Failure::Call => "conversion_webhook_call_failure",
            Failure::Malformed => "conversion_webhook_malformed_response_failure",
            Failure::Partial => "conversion_webhook_partial_response_failure",
            Failure::Nothing => "conversion_webhook_no_objects_returned_failure",
            Failure::Invalid => "conversion_webhook_invalid_converted_object_failure",
        }
    }
}

pub struct Conversions {
    /// By definition and versions.
    conversions: Series<Histogram>,
    requests: Family<Labels, Counter>,
    durations: Durations,
}

impl Conversions {
    pub(super) fn register(registry: &mut Registry) -> Self {
        let this = Self {
            conversions: Series::new(conversion),
            requests: Family::default(),
            durations: Durations::new_with_constructor(request),
        };
        registry.register(
            "apiserver_crd_conversion_webhook_duration_seconds",
            "How long a webhook took to convert, by definition and versions",
            this.conversions.family(),
        );
        registry.register(
            "apiserver_conversion_webhook_request",
            "Requests to conversion webhooks, by how they ended",
            this.requests.clone(),
        );
        registry.register(
            "apiserver_conversion_webhook_duration_seconds",
            "How long they took",
            this.durations.clone(),
        );
        this
    }

    pub(super) fn retain(&self, stays: &dyn Fn(&Labels) -> bool) {
        self.conversions.retain(stays);
    }

    /// A webhook was asked for objects of a definition.
    pub fn observe(
        &self,
        definition: &str,
        versions: (&str, &str),
        took: Duration,
        failure: Option<Failure>,
    ) {
        let (took, good) = (took.as_secs_f64(), failure.is_none());
        let labels = vec![
            ("crd_name", definition.to_owned()),
            ("from_version", versions.0.to_owned()),
            ("to_version", versions.1.to_owned()),
            ("succeeded", good.to_string()),
        ];
        self.conversions.of(&labels).observe(took);
        let result = ("result", if good { "success" } else { "failure" }.to_owned());
        let kind = ("failure_type", failure.map_or("", Failure::name).to_owned());
        let labels = vec![result, kind];
        self.requests.get_or_create(&labels).inc();
        self.durations.get_or_create(&labels).observe(took);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names() {
        let mut registry = Registry::default();
        let conversions = Conversions::register(&mut registry);
        conversions.observe("foos.g", ("v1", "v2"), Duration::from_millis(3), None);
        conversions.observe("foos.g", ("v1", "v2"), Duration::from_millis(3), Some(Failure::Partial));
        let mut text = String::new();
        prometheus_client::encoding::text::encode(&mut text, &registry).unwrap();
        for line in [
            "apiserver_crd_conversion_webhook_duration_seconds_count{crd_name=\"foos.g\",from_version=\"v1\",to_version=\"v2\",succeeded=\"true\"} 1",
            "apiserver_conversion_webhook_request_total{result=\"success\",failure_type=\"\"} 1",
            "apiserver_conversion_webhook_request_total{result=\"failure\",failure_type=\"conversion_webhook_partial_response_failure\"} 1",
            "apiserver_conversion_webhook_duration_seconds_count{result=\"success\",failure_type=\"\"} 1",
        ] {
            assert!(text.lines().any(|it| it == line), "{line}\n{text}");
        }
    }
}
