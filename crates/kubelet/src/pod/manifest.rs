//! Defaults and validates a static pod, as the API server would.

use std::sync::Arc;

use api::Read;
use api::core::v1::Pod;
use apimachinery::codec::normal_form::normalize;
use apimachinery::field::{self, ErrorList, Path};
use kinds::pod::references::references;
use tree::{Value, json};

/// Converts a manifest to a pod, with the node's name as a suffix. The error lists all validation failures.
pub fn checked(mut pod: Value, node_name: &str) -> Result<Pod, String> {
    let kind = pod.get("kind").and_then(Value::as_str).unwrap_or_default();
    if kind != "Pod" {
        return Err(format!("it is a {kind:?}, not a Pod"));
    }
    // Drop the fields of a manifest that was exported from the API.
    for (parent, name) in [("", "status"), ("/metadata", "managedFields")] {
        if let Some(parent) = pod.pointer_mut(parent).and_then(Value::as_object_mut) {
            parent.remove(name);
        }
    }
    let id = api::object_type("", "v1", "Pod").ok_or("the Pod schema is missing")?;
    normalize(api::schema(), id, &mut pod).map_err(|e| e.to_string())?;
    let name = match text(&pod, "/metadata/name") {
        "" => return Err("it has no name".into()),
        name => format!("{name}-{}", node_name.to_lowercase()),
    };
    pod["metadata"]["name"] = json!(name);
    if text(&pod, "/metadata/namespace").is_empty() {
        pod["metadata"]["namespace"] = json!("default");
    }
    kinds::defaults::apply(id, &mut pod);
    kinds::core::pod::default_pod_level(&mut pod["spec"]);

    let (strategy, mut errors) = (kinds::strategy("", "Pod"), ErrorList::new());
    kinds::object_meta::validate(&pod["metadata"], true, strategy.name, &Path::new("metadata"), &mut errors);
    (strategy.validate)(&pod, &mut errors);
    if let Some(faults) = field::aggregate(&errors) {
        return Err(format!("it is invalid: {faults}"));
    }
    // A node may not create a mirror pod for such a pod, so it would run invisibly.
    if let Some(what) = api_reference(&pod) {
        return Err(format!("a static pod may not refer to API objects, but it has {what}"));
    }
    Pod::read(&pod.to_string()).map_err(|e| e.to_string())
}

/// Without the gate PodLevelResourcesFixKubeletQOSClass, even empty pod-level resources decide the class. Other
/// pods get theirs from the API server.
pub fn with_former_qos_class(mut pod: Arc<Pod>) -> Arc<Pod> {
    let pod_spec = super::spec::spec(&pod);
    if pod_spec.resources.is_some() && !kinds::pod::resources::has_pod_level(pod_spec) {
        Arc::make_mut(&mut pod).status.get_or_insert_default().qos_class = Some("BestEffort".into());
    }
    pod
}

/// What may go wrong because of a static pod's priority.
pub fn priority_warning(pod: &Pod) -> Option<&'static str> {
    let pod_spec = super::spec::spec(pod);
    match (pod_spec.priority, pod_spec.priority_class_name.as_deref().unwrap_or_default()) {
        (None, "") | (Some(2_000_001_000), "system-node-critical") => None,
        (None, _) => Some("the kubelet does not resolve priorityClassName: set priority too"),
        (Some(_), "") => Some("without priorityClassName, the API server may refuse the mirror pod"),
        (Some(_), _) => {
            Some("unless it is system-node-critical, its mirror pod may be preempted to no effect")
        }
    }
}

fn text<'a>(value: &'a Value, pointer: &str) -> &'a str {
    value.pointer(pointer).and_then(Value::as_str).unwrap_or_default()
}

fn items<'a>(value: &'a Value, pointer: &str) -> &'a [Value] {
    value.pointer(pointer).and_then(Value::as_array).map(|list| &list[..]).unwrap_or_default()
}

/// The pod's first reference to an API object (upstream's `HasAPIObjectReference`).
fn api_reference(pod: &Value) -> Option<String> {
    if let Some((kind, name)) = references(pod, text(pod, "/metadata/name")).pop_first() {
        return Some(format!("the {kind:?} {name:?}"));
    }
    // The old name of `serviceAccountName`.
    if !text(pod, "/spec/serviceAccount").is_empty() {
        return Some("a service account".into());
    }
    if !items(pod, "/spec/resourceClaims").is_empty() {
        return Some("resource claims".into());
    }
    let has = |value: &Value, key: &str| value.get(key).is_some_and(|it| !it.is_null());
    let needs_api = |volume: &Value| {
        let projects = items(volume, "/projected/sources").iter().any(|source| !has(source, "downwardAPI"));
        projects || has(volume, "csi") || has(volume, "glusterfs")
    };
    let volume = items(pod, "/spec/volumes").iter().find(|volume| needs_api(volume))?;
    Some(format!("the volume {:?}", text(volume, "/name")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pod::spec;

    fn manifest(key: &str, value: Value) -> Value {
        let mut pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "a"},
            "spec": {"containers": [{"name": "c", "image": "i"}]}, "status": {"phase": "Failed"}});
        pod["spec"][key] = value;
        pod
    }

    #[test]
    fn what_the_api_would_refuse_or_has_to_give_is_refused() {
        let volume = |sort: &str, source: Value| {
            let mut volume = json!({"name": "v"});
            volume[sort] = source;
            json!([volume])
        };
        let projected = |source: Value| volume("projected", json!({"sources": [source]}));
        let from = json!([{"name": "c", "image": "i", "envFrom": [{"configMapRef": {"name": "m"}}]}]);
        for (key, value, expect) in [
            ("volumes", volume("hostPath", json!({"path": "/etc"})), ""),
            ("volumes", volume("projected", json!({"sources": [{"downwardAPI": {}}]})), ""),
            ("containers", json!([]), "spec.containers: Required"),
            ("containers", json!([{"name": "../c", "image": "i"}]), "spec.containers[0].name: Invalid"),
            ("restartPolicy", json!("Sometimes"), "spec.restartPolicy: Unsupported"),
            ("containers", from, "the ConfigMap \"m\""),
            ("serviceAccountName", json!("s"), "the ServiceAccount \"s\""),
            ("serviceAccount", json!("s"), "a service account"),
            ("imagePullSecrets", json!([{"name": "s"}]), "the Secret \"s\""),
            ("resourceClaims", json!([{"name": "r", "resourceClaimTemplateName": "t"}]), "resource claims"),
            ("volumes", volume("persistentVolumeClaim", json!({"claimName": "p"})), "the Claim \"p\""),
            ("volumes", volume("csi", json!({"driver": "a.b"})), "the volume \"v\""),
            (
                "volumes",
                projected(json!({"clusterTrustBundle": {"name": "b", "path": "p"}})),
                "the volume \"v\"",
            ),
        ] {
            let got = checked(manifest(key, value), "n").err().unwrap_or_default();
            assert!(got.contains(expect) && got.is_empty() == expect.is_empty(), "{expect}: {got}");
        }
    }

    #[test]
    fn a_time_that_the_api_takes_is_taken() {
        let mut pod = manifest("hostname", json!("h"));
        pod["metadata"]["creationTimestamp"] = json!("9999-12-31T23:59:59Z");
        assert_eq!(checked(pod, "n").err(), None);
    }

    #[test]
    fn a_priority_needs_its_class() {
        let warns = |(priority, class): (Option<i32>, &str)| {
            let mut pod = manifest("priority", json!(priority));
            pod["spec"]["priorityClassName"] = json!(class);
            priority_warning(&checked(pod, "n").expect("a pod")).is_some()
        };
        let critical = "system-node-critical";
        let all =
            [(None, ""), (Some(2_000_001_000), critical), (None, critical), (Some(1), ""), (Some(1), "a")];
        assert_eq!(all.map(warns), [false, false, true, true, true]);
    }

    #[test]
    fn empty_pod_level_resources_do_not_decide_the_class() {
        for level in [json!({}), json!({"requests": {}}), json!({"limits": {}})] {
            let mut pod = manifest("resources", level);
            pod["spec"]["containers"][0]["resources"] = json!({"limits": {"cpu": "1", "memory": "1Gi"}});
            let pod = Arc::new(checked(pod, "n").expect("a pod"));
            let classes =
                [pod.clone(), with_former_qos_class(pod)].map(|pod| crate::pod::resources::qos_class(&pod));
            assert_eq!(classes, ["Guaranteed", "BestEffort"]);
        }
    }

    #[test]
    fn defaults_are_the_apis() {
        let limited = json!([{"name": "c", "image": "i", "resources": {"limits": {"cpu": 1}}}]);
        let pod = checked(manifest("containers", limited), "n").expect("a pod");
        assert_eq!(spec::spec(&pod).dns_policy.as_deref(), Some("ClusterFirst"));
        assert_eq!(kinds::pod::resources::requests(spec::spec(&pod))["cpu"].value(), 1);
        assert_eq!(spec::status(&pod).phase, None);
    }
}
