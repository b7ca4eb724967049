//! Validation of custom objects: schema, list types and embedded resources (upstream's
//! `registry/customresource/{strategy,validator}.go`). The registry validates the metadata.

use apiextensions::{
    expressions::{Rules, is_blocking, unchecked},
    structural::{
        lists, metadata,
        validate::{self, OldValue},
    },
};
use apimachinery::field::{ErrorList, Path};
use kinds::object_meta::validate_embedded;
use prometheus_client::metrics::histogram::Histogram;
use tokio::time::Instant;
use tree::Value;

use super::{CompiledVersion, CustomResource};

impl CustomResource {
    /// Validates a new object, except for its metadata. `times` records the duration of the CEL rules.
    pub fn validate(&self, object: &Value, times: &Histogram, errors: &mut ErrorList) {
        let compiled = self.compiled();
        let schema = &compiled.structural;
        errors.extend(validate::validate(object, schema, None, &Path::NIL));
        if let Some(paths) = &compiled.scale {
            paths.faults(object, true, errors);
        }
        self.inside(object, errors);
        lists::check(object, schema, &Path::NIL, errors);
        let _ = self.rules(object, None, times, errors);
    }

    /// Validates an update of the object or its status. Returns warnings for the client.
    pub fn validate_update(
        &self,
        new: &Value,
        old: &Value,
        subresource: &str,
        times: &Histogram,
        errors: &mut ErrorList,
    ) -> Vec<String> {
        let compiled = self.compiled();
        let schema = &compiled.structural;
        let is_status = subresource == "status";
        if is_status {
            if let (Some(status), Some(schema)) = (new.get("status"), schema.field("status")) {
                let path = Path::new("status");
                errors.extend(validate::validate(
                    status,
                    schema,
                    old.get("status").map(OldValue::Part),
                    &path,
                ));
            }
        } else {
            errors.extend(validate::validate(new, schema, Some(OldValue::Object(old)), &Path::NIL));
        }
        if let Some(paths) = &compiled.scale {
            paths.faults(new, !is_status, errors);
        }
        if !is_status {
            self.inside(new, errors);
        }
        let mut before = ErrorList::new();
        lists::check(old, schema, &Path::NIL, &mut before);
        if before.is_empty() {
            lists::check(new, schema, &Path::NIL, errors);
        }
        self.rules(new, Some(old), times, errors)
    }

    /// Validates embedded resources.
    fn inside(&self, object: &Value, errors: &mut ErrorList) {
        let schema = &self.compiled().structural;
        if schema.any(&|node| node.embedded) {
            let mut copy = object.clone();
            metadata::validate(&mut copy, schema, &Path::NIL, &validate_embedded, errors);
        }
    }

    /// Runs `x-kubernetes-validations`, unless earlier errors make their results unreliable. Returns the
    /// ratcheted errors: those in unchanged fields.
    fn rules(
        &self,
        object: &Value,
        old: Option<&Value>,
        times: &Histogram,
        errors: &mut ErrorList,
    ) -> Vec<String> {
        let CompiledVersion { structural, rules, .. } = self.compiled();
        if rules.is_empty() {
            return Vec::new();
        }
        if is_blocking(errors) {
            errors.push(unchecked());
            return Vec::new();
        }
        let (mut budget, began) = (Rules::BUDGET, Instant::now());
        let findings = rules.validate(structural, object, old, &Path::NIL, &mut budget);
        times.observe(began.elapsed().as_secs_f64());
        errors.extend(findings.errors);
        findings.warnings
    }
}
