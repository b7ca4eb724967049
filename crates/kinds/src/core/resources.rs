//! Classifies and validates resource names and quantities (upstream's `apis/core/helper` and the resource
//! part of `apis/core/validation`).

use apimachinery::field::{Error, ErrorList, Path};
use apimachinery::names;
use apimachinery::quantity::Quantity;
use tree::Value;

use crate::check::{messages, qualified, quantity};

/// The standard quota resources, other than huge pages and names with a domain.
const QUOTA: &[&str] = &[
    "configmaps",
    "cpu",
    "ephemeral-storage",
    "limits.cpu",
    "limits.ephemeral-storage",
    "limits.memory",
    "memory",
    "persistentvolumeclaims",
    "pods",
    "replicationcontrollers",
    "requests.cpu",
    "requests.ephemeral-storage",
    "requests.memory",
    "requests.storage",
    "resourcequotas",
    "secrets",
    "services",
    "services.loadbalancers",
    "services.nodeports",
];

/// The resources that count objects, and so must be integers.
const COUNTED: &[&str] = &[
    "configmaps",
    "persistentvolumeclaims",
    "pods",
    "replicationcontrollers",
    "resourcequotas",
    "secrets",
    "services",
    "services.loadbalancers",
    "services.nodeports",
];

pub fn is_huge_page(name: &str) -> bool {
    name.starts_with("hugepages-")
}

/// A name without a domain, or with Kubernetes' own.
pub fn is_native(name: &str) -> bool {
    !name.contains('/') || name.contains("kubernetes.io/")
}

/// Whether this is an extended resource, such as one from a device plugin.
pub fn is_extended(name: &str) -> bool {
    !is_native(name)
        && !name.starts_with("requests.")
        && names::is_qualified_name(&format!("requests.{name}")).is_empty()
}

/// Whether the limit may exceed the request.
pub fn is_overcommit_allowed(name: &str) -> bool {
    is_native(name) && !is_huge_page(name)
}

fn is_integer(name: &str) -> bool {
    COUNTED.contains(&name) || is_extended(name)
}

/// A name that quotas know.
pub fn is_standard_quota(name: &str) -> bool {
    QUOTA.contains(&name) || is_huge_page(name) || name.starts_with("requests.hugepages-")
}

/// Whether the resource can be set at pod level.
pub fn is_pod_level(name: &str) -> bool {
    matches!(name, "cpu" | "memory") || is_huge_page(name)
}

fn name(name: &str, path: &Path<'_>, errors: &mut ErrorList) {
    let before = errors.found();
    qualified(name, path, errors);
    if errors.found() == before && !name.contains('/') && !is_standard_quota(name) && name != "storage" {
        errors.push(Error::invalid(path, name, "must be a standard resource type or fully qualified"));
    }
}

/// Validates the name of a container resource.
pub fn container_name(resource: &str, path: &Path<'_>, errors: &mut ErrorList) {
    name(resource, path, errors);
    if !resource.contains('/') {
        let standard = ["cpu", "memory", "ephemeral-storage"].contains(&resource) || is_huge_page(resource);
        if !standard {
            errors.push(Error::invalid(path, resource, "must be a standard resource for containers"));
        }
    } else if !is_native(resource) && !is_extended(resource) {
        errors.push(Error::invalid(path, resource, "doesn't follow extended resource name standard"));
    }
}

/// Validates the name of a pod-level resource.
pub fn pod_name(resource: &str, path: &Path<'_>, errors: &mut ErrorList) {
    let before = errors.found();
    name(resource, path, errors);
    if errors.found() == before && !is_pod_level(resource) {
        errors.push(Error::not_supported(path, resource, ["cpu", "hugepages-", "memory"]));
    }
}

/// Validates the name of a quota resource.
pub fn quota_name(resource: &str, path: &Path<'_>, errors: &mut ErrorList) {
    name(resource, path, errors);
    if !resource.contains('/') && !is_standard_quota(resource) {
        errors.push(Error::invalid(path, resource, "must be a standard resource for quota"));
    }
}

/// Validates a resource name in a LimitRange: a container resource for the types Container and Pod, else any
/// resource.
pub fn limit_name(limit: &str, resource: &str, path: &Path<'_>, errors: &mut ErrorList) {
    match limit {
        "Pod" | "Container" => container_name(resource, path, errors),
        _ => name(resource, path, errors),
    }
}

/// Checks that a quantity is not negative, and is an integer where fractions make no sense
/// (`ValidateResourceQuantityValue`).
pub fn amount(resource: &str, value: &Value, path: &Path<'_>, errors: &mut ErrorList) -> Option<Quantity> {
    let amount = quantity(value, path, errors)?;
    if is_integer(resource) && amount.has_fraction() {
        errors.push(Error::invalid(path, amount.canonical(), "must be an integer"));
    }
    Some(amount)
}

/// Checks that a quantity is above zero.
pub fn positive(value: &Value, path: &Path<'_>, errors: &mut ErrorList) {
    if let Ok(amount) = Quantity::from_value(value)
        && amount.sign() <= 0
    {
        errors.push(Error::invalid(path, amount.canonical(), "must be greater than zero"));
    }
}

/// An amount that is not negative when rounded up to a whole one (`validateBasicResource`).
pub fn basic(value: &Value, path: &Path<'_>, errors: &mut ErrorList) {
    if let Ok(amount) = Quantity::from_value(value)
        && amount.value() < 0
    {
        errors.push(Error::invalid(path, amount.value(), "must be a valid resource quantity"));
    }
}

/// Whether an amount of huge pages is a multiple of the size in the name.
pub fn is_divisible(name: &str, amount: &Quantity) -> bool {
    let size = name.strip_prefix("hugepages-").and_then(|size| Quantity::parse(size).ok());
    size.is_some_and(|size| size.sign() > 0 && !size.has_fraction() && amount.value() % size.value() == 0)
}

/// Validates a resource name in a claim's status. The only native resource allowed is storage.
pub fn claim_name(resource: &str, path: &Path<'_>, errors: &mut ErrorList) -> bool {
    let before = errors.found();
    messages(names::is_qualified_name(resource), resource, path, errors);
    if errors.found() == before && is_native(resource) && resource != "storage" {
        errors.push(Error::not_supported(path, resource, ["storage"]));
    }
    errors.found() == before
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_of_resources() {
        type Rule = fn(&str, &Path<'_>, &mut ErrorList);
        let check = |rule: Rule, name: &str, expect: &[&str]| {
            let mut errors = ErrorList::new();
            rule(name, &Path::new("r"), &mut errors);
            let got: Vec<&str> = errors.iter().map(|error| error.detail.as_str()).collect();
            assert_eq!(got, expect, "{name}");
        };
        let neither = [
            "must be a standard resource type or fully qualified",
            "must be a standard resource for containers",
        ];
        for good in ["cpu", "memory", "ephemeral-storage", "hugepages-2Mi", "a.b/c", "kubernetes.io/x"] {
            check(container_name, good, &[]);
        }
        check(container_name, "disk", &neither);
        check(container_name, "pods", &neither[1..]);
        check(container_name, "requests.a.b/c", &["doesn't follow extended resource name standard"]);
        for good in ["cpu", "pods", "requests.hugepages-1Gi", "count/x.y", "services.nodeports", "a.b/c"] {
            check(quota_name, good, &[]);
        }
        check(quota_name, "storage", &["must be a standard resource for quota"]);
        check(pod_name, "memory", &[]);
        check(pod_name, "ephemeral-storage", &["supported values: \"cpu\", \"hugepages-\", \"memory\""]);
    }

    #[test]
    fn a_large_count_is_whole() {
        for (count, faults) in [("9223372036854775807", 0), ("10P", 0), ("1500m", 1)] {
            let mut errors = ErrorList::new();
            amount("pods", &tree::json!(count), &Path::new("r"), &mut errors);
            assert_eq!(errors.iter().count(), faults, "{count}");
        }
    }

    #[test]
    fn huge_pages() {
        for (name, amount, expect) in [
            ("hugepages-2Mi", "4Mi", true),
            ("hugepages-2Mi", "3Mi", false),
            ("hugepages-", "1", false),
            ("hugepages-0", "1", false),
            ("hugepages-1500m", "3", false),
        ] {
            assert_eq!(is_divisible(name, &Quantity::parse(amount).unwrap()), expect, "{name} {amount}");
        }
    }
}
