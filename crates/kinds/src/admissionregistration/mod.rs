//! Strategies for webhook configurations and admission policies.
//!
//! Policies and match conditions contain CEL expressions, whose environment is in [`expression`]. The API
//! server checks whether the user may read the parameter kind or object that a policy names.

pub mod expression;
mod parts;
mod policy;
pub mod type_checking;
mod webhook;

use apimachinery::field::{Error, ErrorList, Path};
use tree::Value;

use crate::check::{items, text};
use crate::meta::{keep_for_status_update, texts};
use crate::strategy::{GENERIC, Strategy, WriteContext};

/// The end of the names that are reserved for objects loaded from files.
pub const STATIC_SUFFIX: &str = ".static.k8s.io";

/// The resources that admission by webhook or policy never sees, because that could lock everyone out.
pub const EXCLUDED_RESOURCES: [(&str, &str); 6] = [
    ("authentication.k8s.io", "selfsubjectreviews"),
    ("authentication.k8s.io", "tokenreviews"),
    ("authorization.k8s.io", "localsubjectaccessreviews"),
    ("authorization.k8s.io", "selfsubjectaccessreviews"),
    ("authorization.k8s.io", "selfsubjectrulesreviews"),
    ("authorization.k8s.io", "subjectaccessreviews"),
];

pub fn strategy(kind: &str) -> Option<&'static Strategy> {
    const COMMON: Strategy = Strategy {
        qualified_finalizers: false,
        generation: true,
        allow_unconditional_update: false,
        warnings: |new, _, _| {
            reserved_name(new).map(|why| format!("metadata.name: {why}")).into_iter().collect()
        },
        validate_gated,
        ..GENERIC
    };
    const VALIDATING_WEBHOOKS: Strategy = Strategy {
        validate: |object, errors| webhook::configuration(object, None, false, errors),
        warnings_gated: excluded_resource_warnings,
        validate_update: |new, old, _, errors| webhook::configuration(new, Some(old), false, errors),
        ..COMMON
    };
    const MUTATING_WEBHOOKS: Strategy = Strategy {
        validate: |object, errors| webhook::configuration(object, None, true, errors),
        warnings_gated: excluded_resource_warnings,
        validate_update: |new, old, _, errors| webhook::configuration(new, Some(old), true, errors),
        ..COMMON
    };
    const VALIDATING_POLICY: Strategy = Strategy {
        prepare_for_update: keep_for_status_update,
        validate: |object, errors| policy::validating(object, None, errors),
        validate_update: validating_update,
        ..COMMON
    };
    const MUTATING_POLICY: Strategy = Strategy {
        validate: |object, errors| policy::mutating(object, None, errors),
        validate_update: |new, old, _, errors| policy::mutating(new, Some(old), errors),
        ..COMMON
    };
    const VALIDATING_BINDING: Strategy = Strategy {
        validate: policy::validating_binding,
        validate_update: |new, _, _, errors| policy::validating_binding(new, errors),
        ..COMMON
    };
    const MUTATING_BINDING: Strategy = Strategy {
        validate: policy::mutating_binding,
        validate_update: |new, _, _, errors| policy::mutating_binding(new, errors),
        ..COMMON
    };
    Some(match kind {
        "ValidatingWebhookConfiguration" => &VALIDATING_WEBHOOKS,
        "MutatingWebhookConfiguration" => &MUTATING_WEBHOOKS,
        "ValidatingAdmissionPolicy" => &VALIDATING_POLICY,
        "MutatingAdmissionPolicy" => &MUTATING_POLICY,
        "ValidatingAdmissionPolicyBinding" => &VALIDATING_BINDING,
        "MutatingAdmissionPolicyBinding" => &MUTATING_BINDING,
        _ => return None,
    })
}

fn validating_update(new: &Value, old: &Value, subresource: &str, errors: &mut ErrorList) {
    match subresource {
        "status" => policy::status(&new["status"], errors),
        _ => policy::validating(new, Some(old), errors),
    }
}

/// Why the object's name is reserved, if it is.
fn reserved_name(object: &Value) -> Option<String> {
    text(&object["metadata"], "name").ends_with(STATIC_SUFFIX).then(|| {
        format!(
            "names ending with {STATIC_SUFFIX:?} are reserved for static manifest-based configurations and cannot be \
             managed via the API"
        )
    })
}

/// An existing object with a reserved name only causes a warning.
fn validate_gated(object: &Value, write: WriteContext<'_>, errors: &mut ErrorList) {
    if write.old.is_none()
        && let Some(why) = reserved_name(object)
        && write.gates.enabled("ManifestBasedAdmissionControlConfig")
    {
        errors.push(Error::invalid(&Path::new("metadata.name"), text(&object["metadata"], "name"), why));
    }
}

/// Warns about webhook rules that name an excluded resource without a wildcard.
fn excluded_resource_warnings(configuration: &Value, write: WriteContext<'_>) -> Vec<String> {
    let mut warnings = Vec::new();
    if !write.gates.enabled("ExcludeAdmissionWebhookVirtualResources") {
        return warnings;
    }
    for (hook, webhook) in items(configuration, "webhooks").iter().enumerate() {
        for (index, rule) in items(webhook, "rules").iter().enumerate() {
            let has = |list: &str, name: &str| texts(rule, list).any(|own| own == name);
            if has("apiGroups", "*") || has("resources", "*") {
                continue;
            }
            for (group, resource) in EXCLUDED_RESOURCES {
                if has("apiGroups", group) && has("resources", resource) {
                    warnings.push(format!(
                        "webhooks[{hook}].rules[{index}]: {resource}.{group} is excluded from admission webhooks; \
                         this rule will have no effect"
                    ));
                }
            }
        }
    }
    warnings
}
