//! `admissionregistration.k8s.io/v1beta1` has other defaults than `v1`, and a webhook may be older than their fields.

use tree::{Value, json};

/// A configuration that is stored in that version, with what its webhooks mean by saying nothing. One without versions of
/// the review could not be called.
pub fn to_v1(configuration: &mut Value) {
    for hook in configuration.get_mut("webhooks").and_then(Value::as_array_mut).into_iter().flatten() {
        for (field, default) in [
            ("admissionReviewVersions", json!(["v1beta1"])),
            ("failurePolicy", json!("Ignore")),
            ("matchPolicy", json!("Exact")),
            ("sideEffects", json!("Unknown")),
            ("timeoutSeconds", json!(30)),
        ] {
            if hook[field].is_null() {
                hook[field] = default;
            }
        }
    }
}
