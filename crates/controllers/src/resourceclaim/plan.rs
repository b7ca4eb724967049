//! Pure planning for ResourceClaims.

use api::dynamic_resources::v1::{ResourceClaim, ResourceClaimConsumerReference, ResourceClaimTemplate};
use api::meta::v1::{ObjectMeta, OwnerReference};

use crate::cached_pod::Pod;
use crate::context::{name, namespace, uid};
use crate::{owners, pods};

/// The finalizer that keeps an allocated claim until its devices are deallocated.
pub(super) const FINALIZER: &str = "resource.kubernetes.io/delete-protection";
/// The annotation that names the entry of the pod's `spec.resourceClaims` that a claim was created for.
const ENTRY: &str = "resource.kubernetes.io/pod-claim-name";
/// The maximum length of a generated name's prefix, excluding the hyphen and the five random characters.
const MAX_PREFIX_LENGTH: usize = apimachinery::names::BASE_MAX - 1;

/// Whether none of the pod's containers runs or ever will.
pub(super) fn is_done(pod: &Pod) -> bool {
    pods::is_terminal(pod) || (pod.metadata.deletion_timestamp.is_some() && pods::node_name(pod).is_empty())
}

/// The name prefix for a pod's claim. Both parts are truncated so that each stays recognizable.
pub(super) fn prefix(pod: &str, entry: &str) -> String {
    let whole = format!("{pod}-{entry}-");
    if whole.len() <= MAX_PREFIX_LENGTH {
        return whole;
    }
    let part =
        |text: &str| text.get(..text.len() * MAX_PREFIX_LENGTH / whole.len()).unwrap_or(text).to_owned();
    format!("{}-{}", part(pod), part(entry))
}

/// Builds a pod's claim from a template.
pub(super) fn from_template(template: &ResourceClaimTemplate, pod: &Pod, entry: &str) -> ResourceClaim {
    let meta = template.spec.as_ref().and_then(|spec| spec.metadata.clone()).unwrap_or_default();
    let mut annotations = meta.annotations.unwrap_or_default();
    annotations.insert(ENTRY.into(), entry.into());
    ResourceClaim {
        metadata: ObjectMeta {
            generate_name: Some(prefix(name(pod), entry)),
            namespace: Some(namespace(pod).into()),
            annotations: Some(annotations),
            labels: meta.labels,
            owner_references: Some(vec![OwnerReference {
                api_version: "v1".into(),
                kind: "Pod".into(),
                name: name(pod).into(),
                uid: uid(pod).into(),
                controller: Some(true),
                block_owner_deletion: None,
            }]),
            ..ObjectMeta::default()
        },
        spec: template.spec.as_ref().and_then(|spec| spec.spec.clone()),
        status: None,
    }
}

/// Whether the claim was created for this entry of its pod.
pub(super) fn is_for_entry(claim: &ResourceClaim, entry: &str) -> bool {
    claim.metadata.annotations.as_ref().and_then(|all| all.get(ENTRY)).is_some_and(|made| made == entry)
}

/// The name and UID of the pod that a claim was created for.
pub(super) fn owning_pod(claim: &ResourceClaim) -> Option<(&str, &str)> {
    let owner = owners::controller_of(&claim.metadata)?;
    (owner.api_version == "v1" && owner.kind == "Pod").then_some((&*owner.name, &*owner.uid))
}

/// The updated claim when only the `remaining` consumers still use it, or `None` if there is nothing to
/// release. Releasing the last consumer deallocates the devices. A claim that was never used keeps its
/// allocation until it is deleted.
pub(super) fn release(
    claim: &ResourceClaim,
    remaining: Vec<ResourceClaimConsumerReference>,
) -> Option<ResourceClaim> {
    let held = claim.metadata.finalizers.iter().flatten().any(|finalizer| finalizer == FINALIZER);
    let reserved = claim.status.as_ref().and_then(|status| status.reserved_for.as_ref()).map_or(0, Vec::len);
    let fewer = remaining.len() < reserved;
    let leaving = held && claim.metadata.deletion_timestamp.is_some() && remaining.is_empty();
    if !fewer && !leaving {
        return None;
    }
    let mut released = claim.clone();
    if let Some(status) = &mut released.status {
        if held && remaining.is_empty() {
            status.allocation = None;
        }
        if fewer {
            status.reserved_for = (!remaining.is_empty()).then_some(remaining);
        }
    }
    Some(released)
}

/// The metric label for whether a claim requests admin access.
pub(super) fn admin_access(claim: &ResourceClaim) -> &'static str {
    let requests = claim
        .spec
        .iter()
        .flat_map(|spec| &spec.devices)
        .flat_map(|devices| devices.requests.iter().flatten());
    let mut exact = requests.filter_map(|request| request.exactly.as_ref());
    if exact.any(|request| request.admin_access == Some(true)) { "true" } else { "false" }
}

/// The metric labels of a claim.
pub(super) fn labels(claim: &ResourceClaim) -> [(&'static str, &'static str); 3] {
    let allocated = claim.status.as_ref().is_some_and(|status| status.allocation.is_some());
    let annotation = |key: &str| claim.metadata.annotations.as_ref().and_then(|all| all.get(key));
    let source = if annotation("resource.kubernetes.io/extended-resource-claim")
        .is_some_and(|value| value == "true")
    {
        "extended_resource"
    } else if annotation(ENTRY).is_some_and(|value| !value.is_empty()) {
        "resource_claim_template"
    } else {
        ""
    };
    let allocated = if allocated { "true" } else { "false" };
    [("admin_access", admin_access(claim)), ("allocated", allocated), ("source", source)]
}

#[cfg(test)]
mod tests {
    use super::*;
    use tree::{Value, json};

    #[test]
    fn prefixes() {
        let check = |pod: &str, entry: &str, expect: &str| assert_eq!(prefix(pod, entry), expect);
        check("web", "gpu", "web-gpu-");
        let (long, half) = ("p".repeat(63), "p".repeat(52));
        check(&long, "gpu", &format!("{half}-{}", "gp"));
        check(&"p".repeat(52), "gpu", &format!("{}-gpu-", "p".repeat(52)));
    }

    /// Cases from upstream's `TestSyncHandler`.
    #[test]
    fn releases() {
        // Input: finalizer, deleted, allocated, reservations, remaining consumers. Expected: allocated,
        // reservations.
        let check = |held: bool,
                     deleted: bool,
                     allocated: bool,
                     reserved: usize,
                     remain: usize,
                     expect: Option<(bool, usize)>| {
            let consumer = |n| json!({"resource": "pods", "name": format!("p{n}"), "uid": format!("u{n}")});
            let list = |n: usize| (0..n).map(consumer).collect::<tree::List>();
            let claim: ResourceClaim = tree::from_value(json!({
                "metadata": {"finalizers": if held { json!([FINALIZER]) } else { Value::Null },
                    "deletionTimestamp": deleted.then_some("2026-01-01T00:00:00Z")},
                "spec": {},
                "status": {"allocation": allocated.then_some(json!({})), "reservedFor": list(reserved)},
            }))
            .unwrap();
            let remaining = tree::from_value(json!(list(remain))).unwrap();
            let got = release(&claim, remaining).map(|claim| {
                let status = claim.status.unwrap();
                (status.allocation.is_some(), status.reserved_for.map_or(0, |all| all.len()))
            });
            assert_eq!(got, expect, "{held} {deleted} {allocated} {reserved} {remain}");
        };
        check(true, false, true, 2, 2, None);
        check(true, false, true, 2, 1, Some((true, 1)));
        check(true, false, true, 1, 0, Some((false, 0)));
        check(false, false, true, 1, 0, Some((true, 0)));
        check(true, false, true, 0, 0, None);
        check(true, true, true, 0, 0, Some((false, 0)));
        check(true, true, false, 0, 0, Some((false, 0)));
        check(true, true, true, 1, 1, None);
        check(false, true, false, 0, 0, None);
    }

    #[test]
    fn claims_from_templates() {
        let template: ResourceClaimTemplate = tree::from_value(json!({"metadata": {"name": "t"}, "spec": {
            "metadata": {"labels": {"a": "b"}, "annotations": {"c": "d"}},
            "spec": {"devices": {"requests": [{"name": "r", "exactly": {"deviceClassName": "gpu"}}]}}}}))
        .unwrap();
        let pod: Pod =
            tree::from_value(json!({"metadata": {"name": "p", "namespace": "n", "uid": "u"}})).unwrap();
        let claim = from_template(&template, &pod, "gpu");
        assert_eq!(claim.spec, template.spec.unwrap().spec);
        assert_eq!(claim.metadata.labels.as_ref().unwrap()["a"], "b");
        assert_eq!(claim.metadata.annotations.as_ref().unwrap()["c"], "d");
        assert!(is_for_entry(&claim, "gpu") && !is_for_entry(&claim, "other"));
        assert_eq!(owning_pod(&claim), Some(("p", "u")));
    }
}
