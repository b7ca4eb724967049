//! Validation and warnings on create and update: the checks that all kinds share, followed by the kind's own.

use std::{collections::BTreeSet, sync::Arc};

use api::feature_gates::Gates;
use apimachinery::{field::ErrorList, schema::Resource};
use kinds::strategy::WriteContext;
use ordered::CollectOrdered;
use tree::Value;

use super::validate_meta;
use crate::state::{ApiServer, scope::Warnings};
use crate::storage::CachedWarnings;
use crate::strategy::{for_rules, of};
use crate::{crd, meta};

/// Validates a new object.
pub fn validate_create(resource: &Resource, server: &ApiServer, object: &Value) -> ErrorList {
    let strategy = of(resource);
    let mut errors = ErrorList::new();
    validate_meta::validate(resource, object, strategy.name, &mut errors);
    if let Some(custom) = crd::of(resource) {
        custom.validate(object, &server.metrics.rules, &mut errors);
    }
    strategy.check(&for_rules(resource, object), WriteContext::create(&server.gates), &mut errors);
    errors
}

/// Validates an update. For `passed`, see [`ErrorList::unless_passed`].
pub fn validate_update(
    (resource, subresource): (&Resource, &str),
    server: &ApiServer,
    new: &Value,
    old: &Value,
    passed: Option<Value>,
    warnings: &Warnings,
) -> ErrorList {
    let strategy = of(resource);
    let mut errors = ErrorList::new();
    errors.passed = passed;
    // The name was validated on create, under the rules of that time.
    validate_meta::validate(resource, new, |_, _| Vec::new(), &mut errors);
    validate_meta::validate_update(new, old, &mut errors);
    if let Some(custom) = crd::of(resource) {
        let tolerated = custom.validate_update(new, old, subresource, &server.metrics.rules, &mut errors);
        tolerated.into_iter().for_each(|warning| warnings.add(warning));
    }
    let (new, old) = (for_rules(resource, new), for_rules(resource, old));
    strategy.check(&new, WriteContext::update(&old, subresource, &server.gates), &mut errors);
    errors
}

/// Collects the warnings for a new object.
pub fn warnings_of_create(
    resource: &Resource,
    subresource: &str,
    gates: &Gates,
    object: &Value,
    all: &Warnings,
) {
    if crd::of(resource).is_some() {
        finalizers(object, None, all);
    }
    let (strategy, object) = (of(resource), for_rules(resource, object));
    let gated = (strategy.warnings_gated)(&object, WriteContext::create(gates));
    for warning in (strategy.warnings)(&object, None, subresource).into_iter().chain(gated) {
        all.add(warning);
    }
}

/// Collects the warnings for an update, reusing those of an `earlier` one if their input is unchanged. The
/// result is `earlier` for the next call.
pub fn warnings_of_update(
    (resource, subresource): (&Resource, &str),
    gates: &Gates,
    new: &Value,
    old: &Value,
    earlier: Option<Arc<CachedWarnings>>,
    all: &Warnings,
) -> Option<Arc<CachedWarnings>> {
    if crd::of(resource).is_some() {
        finalizers(new, Some(old), all);
    }
    let strategy = of(resource);
    let (new, old) = (for_rules(resource, new), for_rules(resource, old));
    for warning in (strategy.warnings_gated)(&new, WriteContext::update(&old, subresource, gates)) {
        all.add(warning);
    }
    let texts = || (strategy.warnings)(&new, Some(&*old), subresource);
    let Some(part) = (strategy.warned_of)(&new, &old, subresource) else {
        texts().into_iter().for_each(|text| all.add(text));
        return None;
    };
    let earlier = earlier.filter(|earlier| earlier.of == *part);
    debug_assert!(
        earlier.iter().all(|earlier| earlier.texts == texts()),
        "the warnings depend on more than the cached part"
    );
    let warned = earlier.unwrap_or_else(|| Arc::new(CachedWarnings { of: part.clone(), texts: texts() }));
    warned.texts.iter().for_each(|text| all.add(text.as_str()));
    Some(warned)
}

/// Warns about finalizers without a domain, which custom resources allow.
fn finalizers(new: &Value, old: Option<&Value>, warnings: &Warnings) {
    let before: BTreeSet<&str> = old.into_iter().flat_map(meta::finalizers).collect_set();
    for finalizer in meta::finalizers(new).into_iter().filter(|finalizer| !before.contains(finalizer)) {
        let standard =
            matches!(finalizer, "kubernetes") || [meta::FOREGROUND, meta::ORPHAN].contains(&finalizer);
        if !finalizer.contains('/') && !standard {
            let path = if finalizer.contains('.') { " including a path (/)" } else { "" };
            warnings.add(format!(
                "metadata.finalizers: {finalizer:?}: prefer a domain-qualified finalizer name{path} to avoid accidental \
                 conflicts with other finalizer writers"
            ));
        }
    }
}
