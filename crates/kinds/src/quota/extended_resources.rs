//! Charges devices of a class that provides an extended resource as that resource, whether a pod requests
//! them by count or through a claim. Otherwise a claim could bypass `requests.example.com/gpu` (KEP-5004,
//! "Resource Quota").

use api::dynamic_resources::v1::ResourceClaim;
use jiff::Timestamp;
use tree::Value;

use super::{Amounts, Object, claims, pods, subtract};

/// The annotation on the claim that the scheduler creates for a pod's extended resource requests.
const FOR_A_POD: &str = "resource.kubernetes.io/extended-resource-claim";

/// The name and uid of the pod that a claim says it was created for.
pub fn paying_pod(claim: &ResourceClaim) -> Option<(&str, &str)> {
    claim.metadata.annotations.as_ref()?.get(FOR_A_POD).filter(|value| *value == "true")?;
    let owner =
        claim.metadata.owner_references.as_ref()?.iter().find(|owner| owner.controller == Some(true))?;
    (owner.kind == "Pod" && owner.api_version == "v1").then_some((&owner.name, &owner.uid))
}

/// Charges the claims among `objects`, which are of one namespace, for the extended resources of these
/// DeviceClasses. Usage that is already charged to a [`paying_pod`] among them is not counted again, for one
/// of its claims.
pub fn charge_extended<'c>(
    objects: &mut [Object<'_>],
    classes: impl Iterator<Item = &'c Value> + Clone,
    now: Timestamp,
) {
    let of = |object: &Object<'_>| match object {
        Object::ResourceClaim(claim, _) => {
            subtract(&requested(claim, classes.clone()), &paid(claim, objects, now).unwrap_or_default())
        }
        _ => Amounts::new(),
    };
    let all: Vec<Amounts> = objects.iter().map(of).collect();
    for (object, amounts) in objects.iter_mut().zip(all) {
        if let Object::ResourceClaim(_, extended) = object {
            *extended = amounts;
        }
    }
}

fn requested<'c>(claim: &ResourceClaim, classes: impl Iterator<Item = &'c Value>) -> Amounts {
    let devices = claims::device_usage(claim);
    let of = |class: &Value| {
        let (name, resource) =
            (class["metadata"]["name"].as_str()?, class["spec"]["extendedResourceName"].as_str()?);
        let count = devices.get(&format!("{name}{}", claims::DEVICE_CLASS))?;
        let names = [format!("{}{name}", pods::DEVICE_CLASS), resource.to_owned()];
        Some(ordered::btree_map(names.map(|name| (format!("{}{name}", pods::REQUESTS), count.clone()))))
    };
    let mut all = Amounts::new();
    classes.filter_map(of).for_each(|amounts| super::add(&mut all, &amounts));
    all
}

/// The usage of the claim's pod, if this is the one claim that the pod pays for: the one in its status, or
/// else its oldest.
fn paid(claim: &ResourceClaim, objects: &[Object<'_>], now: Timestamp) -> Option<Amounts> {
    let owner = paying_pod(claim)?;
    let pod = objects.iter().find_map(|object| match object {
        Object::Pod(pod) if pod.metadata.name.as_deref().zip(pod.metadata.uid.as_deref()) == Some(owner) => {
            Some(pod)
        }
        _ => None,
    })?;
    let age = |of: &ResourceClaim| {
        (of.metadata.creation_timestamp.as_ref().map(|at| at.0), of.metadata.name.clone())
    };
    let comes_first = |object: &Object<'_>| matches!(object, Object::ResourceClaim(other, _) if paying_pod(other) == Some(owner) && age(other) < age(claim));
    let is_the_one =
        match pod.status.as_ref().and_then(|status| status.extended_resource_claim_status.as_ref()) {
            Some(named) => claim.metadata.name.as_ref() == Some(&named.resource_claim_name),
            None => !objects.iter().any(comes_first),
        };
    is_the_one.then(|| pods::usage(pod, now))
}

#[cfg(test)]
mod tests {
    use tree::json;

    use super::*;

    #[test]
    fn a_pod_pays_for_one_claim() {
        let classes =
            [json!({"metadata": {"name": "gpu"}, "spec": {"extendedResourceName": "example.com/gpu"}})];
        let claim = |name: &str, class: &str, uid: &str| {
            let owner =
                json!({"apiVersion": "v1", "kind": "Pod", "name": "p", "uid": uid, "controller": true});
            let request = json!({"name": "r", "exactly": {"deviceClassName": class, "allocationMode": "ExactCount", "count": 3}});
            let claim = json!({"metadata": {"name": name, "annotations": {FOR_A_POD: "true"}, "ownerReferences": [owner]},
                "spec": {"devices": {"requests": [request]}}});
            Object::read("resource.k8s.io", "resourceclaims", &claim).unwrap()
        };
        let named = json!({"extendedResourceClaimStatus": {"resourceClaimName": "b", "requestMappings": []}});
        for (status, expect) in [(json!({}), ["2", "1", "3", "3", ""]), (named, ["2", "3", "1", "3", ""])] {
            let pod = json!({"metadata": {"name": "p", "uid": "u"}, "status": status, "spec": {"containers": [
                {"name": "c", "resources": {"requests": {"example.com/gpu": "2"}}}]}});
            let pod = Object::read("", "pods", &pod).unwrap();
            let mut all = [
                pod,
                claim("a", "gpu", "u"),
                claim("b", "gpu", "u"),
                claim("c", "gpu", "x"),
                claim("d", "nic", "u"),
            ];
            charge_extended(&mut all, classes.iter(), Timestamp::UNIX_EPOCH);
            let used = |object: &Object<'_>| {
                let usage = object.usage(Timestamp::UNIX_EPOCH);
                usage
                    .get("requests.example.com/gpu")
                    .map(|count| count.canonical().to_string())
                    .unwrap_or_default()
            };
            assert_eq!(all.each_ref().map(used), expect);
        }
    }
}
