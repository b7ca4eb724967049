//! Metrics of CRD conversion webhooks, under upstream's names
//! (`apiextensions-apiserver/pkg/apiserver/conversion/metrics.go`).

use std::time::Duration;

use prometheus_client::metrics::{counter::Counter, family::Family, histogram::Histogram};
use prometheus_client::registry::Registry;

use super::{Durations, Labels, Series};

/// Upstream's buckets for request durations, in seconds.
const REQUEST: [f64; 15] =
    [0.005, 0.01, 0.02, 0.05, 0.1, 0.2, 0.5, 1.0, 2.0, 5.0, 10.0, 20.0, 30.0, 45.0, 60.0];

fn request() -> Histogram {
    Histogram::new(REQUEST)
}

/// Exponential buckets that start at 1 ms and double.
fn conversion() -> Histogram {
    Histogram::new(std::iter::successors(Some(0.001), |last| Some(last * 2.0)).take(15))
}

/// Why a conversion failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failure {
    /// The call failed.
    Call,
    /// The response is not a ConversionReview, or reports a failure.
    Malformed,
    /// The response has too few or too many objects.
    Partial,
    /// The response has no objects.
    Nothing,
    /// An object in the response does not match the one that was sent.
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
    /// By CRD and versions.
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
            "Duration of conversion webhook calls in seconds, by CRD and versions",
            this.conversions.family(),
        );
        registry.register(
            "apiserver_conversion_webhook_request",
            "Number of conversion webhook requests, by result",
            this.requests.clone(),
        );
        registry.register(
            "apiserver_conversion_webhook_duration_seconds",
            "Duration of conversion webhook requests in seconds",
            this.durations.clone(),
        );
        this
    }

    pub(super) fn retain(&self, stays: &dyn Fn(&Labels) -> bool) {
        self.conversions.retain(stays);
    }

    /// Records one webhook call for a CRD.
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
