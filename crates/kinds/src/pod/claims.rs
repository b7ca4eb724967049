//! Which ResourceClaims a pod uses (upstream's `dynamic-resource-allocation/resourceclaim`).

use api::core::v1::PodResourceClaim;
use api::dynamic_resources::v1::ResourceClaim;

use super::AnyPod;

/// The claim that an entry of `spec.resourceClaims` resolves to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Name<'a> {
    /// An existing claim, which several pods may share.
    Shared(&'a str),
    /// A claim created from a template for this pod alone. Check its ownership with [`is_for`].
    Own(&'a str),
    /// The status says that no claim is needed.
    Unneeded,
    /// The claim has not yet been created from its template.
    Absent,
    /// The entry names neither a claim nor a template.
    Unsupported,
}

/// The name of the claim behind an entry.
pub fn name<'a>(pod: &'a impl AnyPod, claim: &'a PodResourceClaim) -> Name<'a> {
    if let Some(name) = &claim.resource_claim_name {
        return Name::Shared(name);
    }
    if claim.resource_claim_template_name.is_none() {
        return Name::Unsupported;
    }
    match pod.own_claims().iter().find(|status| status.name == claim.name) {
        None => Name::Absent,
        Some(status) => status.resource_claim_name.as_deref().map_or(Name::Unneeded, Name::Own),
    }
}

/// The entries of `spec.resourceClaims`.
pub fn entries(pod: &impl AnyPod) -> &[PodResourceClaim] {
    pod.claim_entries().unwrap_or_default()
}

/// The known names of all claims that the pod uses, including the one that the scheduler created for its
/// extended resources.
pub fn names(pod: &impl AnyPod) -> Vec<String> {
    let mut names: Vec<String> = entries(pod)
        .iter()
        .filter_map(|claim| match name(pod, claim) {
            Name::Shared(name) | Name::Own(name) => Some(name.to_owned()),
            _ => None,
        })
        .collect();
    names.extend(pod.extended_claim().map(str::to_owned));
    names
}

/// Whether the claim was created for this pod.
pub fn is_for(pod: &impl AnyPod, claim: &ResourceClaim) -> bool {
    let owners = claim.metadata.owner_references.iter().flatten();
    let mut controllers = owners.filter(|owner| owner.controller == Some(true));
    claim.metadata.namespace == pod.meta().namespace
        && controllers.next().is_some_and(|owner| Some(&owner.uid) == pod.meta().uid.as_ref())
}

/// The claim is reserved for this pod.
pub fn is_reserved_for(pod: &impl AnyPod, claim: &ResourceClaim) -> bool {
    let reserved = claim.status.iter().flat_map(|status| status.reserved_for.iter().flatten());
    reserved.into_iter().any(|consumer| Some(&consumer.uid) == pod.meta().uid.as_ref())
}

#[cfg(test)]
mod tests {
    use super::*;
    use api::core::v1::Pod;
    use tree::{Value, json};

    #[test]
    fn names_of_claims() {
        let check = |entry: Value, status: Value, expect: Name<'_>| {
            let pod: Pod = tree::from_value(json!({"metadata": {},
                "spec": {"containers": [], "resourceClaims": [entry]}, "status": {"resourceClaimStatuses": status}}))
            .unwrap();
            assert_eq!(name(&pod, &entries(&pod)[0]), expect);
        };
        check(json!({"name": "x", "resourceClaimName": "c"}), json!([]), Name::Shared("c"));
        let template = || json!({"name": "x", "resourceClaimTemplateName": "t"});
        check(template(), json!([]), Name::Absent);
        check(template(), json!([{"name": "y", "resourceClaimName": "c"}]), Name::Absent);
        check(template(), json!([{"name": "x", "resourceClaimName": "c"}]), Name::Own("c"));
        check(template(), json!([{"name": "x"}]), Name::Unneeded);
        check(json!({"name": "x"}), json!([]), Name::Unsupported);
    }
}
