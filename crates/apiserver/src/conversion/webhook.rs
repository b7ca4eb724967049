//! Conversion of webhook configurations from `admissionregistration.k8s.io/v1beta1`, whose defaults differ
//! from those of `v1`. A stored webhook may predate the defaulted fields.

use tree::{Value, json};

/// Applies the `v1beta1` defaults to a stored configuration. A webhook without `admissionReviewVersions`
/// could not be called.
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
