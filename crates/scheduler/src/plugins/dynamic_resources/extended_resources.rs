//! Extended resources that a DeviceClass provides (KEP-5004). On a node without a device plugin for them, the
//! pod gets devices through a claim that the scheduler creates.

use api::core::v1::{Container, ContainerExtendedResourceRequest as Mapping, PodSpec};
use api::dynamic_resources::v1::{
    DeviceClaim, DeviceRequest, ExactDeviceRequest, ResourceClaim, ResourceClaimSpec,
};
use api::meta::v1::{ObjectMeta, OwnerReference};
use apimachinery::quantity::Quantity;
use kinds::pod::resources::is_sidecar;
use ordered::StableSort;

use crate::pod::PodInfo;

/// The annotation on claims that the scheduler creates.
pub(super) const ANNOTATION: &str = "resource.kubernetes.io/extended-resource-claim";

/// The claim's placeholder name until the API server generates one.
pub(super) const UNNAMED: &str = "<extended-resources>";

/// A container with its index among all containers of the pod.
type IndexedContainer<'a> = (usize, &'a Container);

/// Builds the extended resource claim for a pod.
pub(super) fn claim(pod: &PodInfo, requests: Vec<DeviceRequest>) -> ResourceClaim {
    let owner = OwnerReference {
        api_version: "v1".to_owned(),
        kind: "Pod".to_owned(),
        name: pod.name().to_owned(),
        uid: pod.meta.uid.clone().unwrap_or_default(),
        controller: Some(true),
        block_owner_deletion: None,
    };
    ResourceClaim {
        metadata: ObjectMeta {
            name: Some(UNNAMED.to_owned()),
            generate_name: Some(format!("{}-extended-resources-", pod.name())),
            namespace: pod.meta.namespace.clone(),
            // A placeholder until the claim is created. No real claim has a pod's UID.
            uid: pod.meta.uid.clone(),
            owner_references: Some(vec![owner]),
            annotations: Some(ordered::btree_map([(ANNOTATION.to_owned(), "true".to_owned())])),
            ..ObjectMeta::default()
        },
        spec: Some(ResourceClaimSpec {
            devices: Some(DeviceClaim { requests: Some(requests), ..DeviceClaim::default() }),
        }),
        status: None,
    }
}

/// Builds a container's device request. It first reuses the devices of the `before` requests, whose
/// containers run later.
fn request(
    (index, container): IndexedContainer<'_>,
    resource: &str,
    class: &str,
    before: &[&DeviceRequest],
) -> (Option<DeviceRequest>, Vec<Mapping>) {
    let requested = container.resources.as_ref().and_then(|resources| resources.requests.as_ref());
    let amount = requested.and_then(|requested| Quantity::parse(&requested.get(resource)?.0).ok()?.as_i64());
    let Some((requested, amount)) = requested.zip(amount.filter(|amount| *amount != 0)) else {
        return (None, Vec::new());
    };
    let mapping = |request: &str| Mapping {
        container_name: container.name.clone(),
        resource_name: resource.to_owned(),
        request_name: request.to_owned(),
    };
    let (mut has, mut mappings) = (0, Vec::new());
    for other in before {
        has += other.exactly.as_ref().and_then(|exactly| exactly.count).unwrap_or(0);
        mappings.push(mapping(&other.name));
        if has >= amount {
            return (None, mappings);
        }
    }
    let place = requested.keys().position(|name| name == resource).unwrap_or(0);
    let name = format!("container-{index}-request-{place}");
    mappings.push(mapping(&name));
    let exactly = ExactDeviceRequest {
        device_class_name: class.to_owned(),
        allocation_mode: Some("ExactCount".to_owned()),
        count: Some(amount - has),
        ..ExactDeviceRequest::default()
    };
    (Some(DeviceRequest { name, exactly: Some(exactly), first_available: None }), mappings)
}

/// The device requests that replace these resources, each with its class, and their mapping to containers.
pub(super) fn requests(
    spec: &PodSpec,
    resources: &[(Box<str>, Box<str>)],
) -> (Vec<DeviceRequest>, Vec<Mapping>) {
    let first = spec.init_containers.as_deref().unwrap_or_default();
    let all = || first.iter().chain(&spec.containers).enumerate();
    // Init containers run one after another, so they can reuse devices.
    let (passing, staying): (Vec<IndexedContainer<'_>>, Vec<IndexedContainer<'_>>) =
        all().partition(|(index, container)| *index < first.len() && !is_sidecar(container));
    let (mut requests, mut mappings) = (Vec::new(), Vec::new());
    for (resource, class) in resources {
        let mut kept = Vec::new();
        for container in staying.iter().copied() {
            let (requested, mapped) = request(container, resource, class, &[]);
            kept.extend(requested.map(|requested| (container.0, requested)));
            mappings.extend(mapped);
        }
        let (mut most, mut others, mut mapped) = (None::<DeviceRequest>, Vec::new(), Vec::new());
        for container in passing.iter().copied() {
            let later = kept.iter().filter(|(index, _)| *index >= container.0).map(|(_, it)| it);
            let (requested, more) = request(container, resource, class, &later.collect::<Vec<_>>());
            mapped.extend(more);
            let Some(requested) = requested else { continue };
            let count = |it: &DeviceRequest| it.exactly.as_ref().and_then(|exactly| exactly.count);
            let is_more = most.as_ref().is_none_or(|most| count(most) < count(&requested));
            let less = if is_more { most.replace(requested) } else { Some(requested) };
            others.extend(less.map(|less| less.name));
        }
        if let Some(most) = &most {
            let less = mapped.iter_mut().filter(|mapping| others.contains(&mapping.request_name));
            less.for_each(|mapping| mapping.request_name.clone_from(&most.name));
        }
        mappings.extend(mapped);
        requests.extend(most.into_iter().chain(kept.into_iter().map(|(_, requested)| requested)));
    }
    requests.stable_sort_by(|a, b| a.name.cmp(&b.name));
    (requests, mappings)
}

#[cfg(test)]
mod tests {
    use tree::{Value, json};

    use super::*;

    /// `container: amounts …`, `-` before an init container and `+` before a sidecar; then the requests as `index-place
    /// count` and which containers have which.
    fn check(containers: &[&str], expect: &str, mapped: &str) {
        let mut spec = json!({"containers": [], "initContainers": []});
        for line in containers {
            let (name, amounts) = line.split_once(": ").unwrap();
            let (list, more) = match &name[..1] {
                "-" => ("initContainers", json!({})),
                "+" => ("initContainers", json!({"restartPolicy": "Always"})),
                _ => ("containers", json!({})),
            };
            let mut container =
                json!({"name": name.trim_start_matches(['-', '+']), "resources": {"requests": {}}});
            container.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
            for amount in amounts.split(' ') {
                let (resource, amount) = amount.split_once('=').unwrap();
                container["resources"]["requests"][resource] = amount.into();
            }
            spec[list].as_array_mut().unwrap().push(container);
        }
        let spec: PodSpec = tree::from_value::<PodSpec>(Value::take(&mut spec)).unwrap();
        let (requests, mappings) = requests(&spec, &[("a/x".into(), "x".into()), ("a/y".into(), "y".into())]);
        let short = |name: &str| name.replace("container-", "").replace("-request-", "-");
        let shown: Vec<String> = requests
            .iter()
            .map(|it| (short(&it.name), it.exactly.as_ref().unwrap()))
            .map(|(name, it)| format!("{name} {}{}", it.count.unwrap(), it.device_class_name))
            .collect();
        assert_eq!(shown.join(", "), expect, "{containers:?}");
        let shown: Vec<String> =
            mappings.iter().map(|it| format!("{}:{}", it.container_name, short(&it.request_name))).collect();
        assert_eq!(shown.join(" "), mapped, "{containers:?}");
    }

    #[test]
    fn containers_and_their_requests() {
        check(&["a: cpu=1"], "", "");
        check(&["a: a/x=1 cpu=1"], "0-0 1x", "a:0-0");
        check(&["a: a/x=1 a/y=2"], "0-0 1x, 0-1 2y", "a:0-0 a:0-1");
        check(&["a: a/x=1", "b: a/x=2"], "0-0 1x, 1-0 2x", "a:0-0 b:1-0");
        // Init containers reuse the devices of containers that run later.
        check(&["-i: a/x=1", "a: a/x=1"], "1-0 1x", "a:1-0 i:1-0");
        check(&["-i: a/x=3", "a: a/x=1"], "0-0 2x, 1-0 1x", "a:1-0 i:1-0 i:0-0");
        let two = "a:2-0 i:2-0 i:1-0 j:2-0 j:1-0";
        check(&["-i: a/x=2", "-j: a/x=3", "a: a/x=1"], "1-0 2x, 2-0 1x", two);
        // They do not reuse those of a sidecar that is already running.
        check(&["+s: a/x=1", "-i: a/x=1", "a: cpu=1"], "0-0 1x, 1-0 1x", "s:0-0 i:1-0");
    }
}
