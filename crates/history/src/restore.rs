//! Decides what an undo writes: the earlier state, with the fields that the cluster owns left as they are.

use tree::{List, Value};

use crate::{remove, remove_if_empty};

const METADATA: [&str; 8] = [
    "creationTimestamp",
    "deletionGracePeriodSeconds",
    "deletionTimestamp",
    "finalizers",
    "generation",
    "managedFields",
    "resourceVersion",
    "uid",
];

const BOUND_BY_CONTROLLER: &str = "pv.kubernetes.io/bound-by-controller";
const ANNOTATIONS: [&str; 11] = [
    crate::namespace::UNDO_IN_PROGRESS,
    "control-plane.alpha.kubernetes.io/leader",
    "deployment.kubernetes.io/revision",
    "deprecated.daemonset.template.generation",
    "node.alpha.kubernetes.io/ttl",
    "pv.kubernetes.io/bind-completed",
    BOUND_BY_CONTROLLER,
    "volume.beta.kubernetes.io/storage-provisioner",
    "volume.kubernetes.io/selected-node",
    "volume.kubernetes.io/storage-provisioner",
    "volumes.kubernetes.io/controller-managed-attach-detach",
];

const SERVICE_ADDRESSES: [&str; 3] = ["clusterIP", "clusterIPs", "healthCheckNodePort"];
const JOB_LABELS: [&str; 2] = ["batch.kubernetes.io/controller-uid", "controller-uid"];

fn type_of(object: &Value) -> (&str, &str) {
    (object["apiVersion"].as_str().unwrap_or_default(), object["kind"].as_str().unwrap_or_default())
}

/// The object that replaces `live`.
pub fn updated(earlier: &Value, live: &Value) -> Value {
    let mut object = earlier.clone();
    keep(&mut object, live, "", &["status"]);
    keep(&mut object, live, "/metadata", &METADATA);
    keep(&mut object, live, "/metadata", &["ownerReferences"]);
    if object["metadata"].is_object() && object["metadata"]["annotations"].is_null() {
        object["metadata"]["annotations"] = tree::Map::new().into();
    }
    keep(&mut object, live, "/metadata/annotations", &ANNOTATIONS);
    remove_if_empty(&mut object, "annotations");
    match type_of(earlier) {
        ("v1", "Pod") => keep(&mut object, live, "/spec", &["nodeName", "ephemeralContainers"]),
        ("v1", "Namespace") => keep(&mut object, live, "", &["spec"]),
        ("v1", "PersistentVolume") => keep(&mut object, live, "/spec", &["claimRef"]),
        ("v1", "PersistentVolumeClaim") => keep(&mut object, live, "/spec", &["volumeName"]),
        ("v1", "Node") => {
            keep(&mut object, live, "/spec", &["podCIDR", "podCIDRs", "providerID"]);
            keep_condition_taints(&mut object, live);
        }
        ("v1", "Service")
            if earlier["spec"]["type"] != "ExternalName" && live["spec"]["type"] != "ExternalName" =>
        {
            keep(&mut object, live, "/spec", &["clusterIP", "clusterIPs", "ipFamilies", "ipFamilyPolicy"]);
            if !earlier["spec"]["healthCheckNodePort"].is_null() {
                keep(&mut object, live, "/spec", &["healthCheckNodePort"]);
            }
        }
        _ => {}
    }
    object
}

/// The object that is created in place of a deleted one.
pub fn recreated(earlier: &Value) -> Value {
    let mut object = earlier.clone();
    remove(&mut object, "/metadata", &METADATA);
    remove(&mut object, "/metadata/annotations", &ANNOTATIONS);
    remove_if_empty(&mut object, "annotations");
    match type_of(earlier) {
        ("v1", "Pod") => remove(&mut object, "/spec", &["nodeName", "ephemeralContainers"]),
        ("v1", "Namespace") => remove(&mut object, "", &["spec"]),
        ("v1", "Node") => remove(&mut object, "/spec", &["podCIDR", "podCIDRs"]),
        // It stays reserved for a claim of that name. With the old uid, it would be reclaimed at once.
        ("v1", "PersistentVolume") => remove(&mut object, "/spec/claimRef", &["resourceVersion", "uid"]),
        ("v1", "PersistentVolumeClaim")
            if !earlier["metadata"]["annotations"][BOUND_BY_CONTROLLER].is_null() =>
        {
            remove(&mut object, "/spec", &["volumeName"]);
        }
        ("batch/v1", "Job") if earlier["spec"]["manualSelector"].as_bool() != Some(true) => {
            remove(&mut object, "/spec", &["selector"]);
            remove(&mut object, "/metadata/labels", &JOB_LABELS);
            remove(&mut object, "/spec/template/metadata/labels", &JOB_LABELS);
        }
        _ => {}
    }
    object
}

/// For a Service whose old IPs or node ports are taken: the same one, asking for new ones.
pub fn without_addresses(service: &Value) -> Option<Value> {
    if type_of(service) != ("v1", "Service") || service["spec"]["clusterIP"] == "None" {
        return None;
    }
    let mut object = service.clone();
    remove(&mut object, "/spec", &SERVICE_ADDRESSES);
    for port in object.pointer_mut("/spec/ports").and_then(Value::as_array_mut).into_iter().flatten() {
        remove(port, "", &["nodePort"]);
    }
    (object != *service).then_some(object)
}

/// What the user should know before `object` is written.
pub fn warnings(object: &Value, is_deleted: bool) -> Vec<String> {
    let mut warnings = Vec::new();
    for owner in object["metadata"]["ownerReferences"].as_array().into_iter().flat_map(|owners| owners.iter())
    {
        let text = |name: &str| owner[name].as_str().unwrap_or_default();
        let name = format!("{} {}", text("kind"), text("name"));
        if is_deleted {
            warnings.push(format!(
                "{name} owned it, and may have replaced it. Without an owner, it is deleted again"
            ));
        } else if owner["controller"].as_bool() == Some(true) {
            warnings.push(format!("{name} controls it, and may revert this; undo the change there instead"));
        }
    }
    let consequence = match type_of(object) {
        ("v1", "Namespace") => {
            "this brings back only the namespace; a cluster administrator's undo of its deletion adds its objects"
        }
        ("v1", "PersistentVolume" | "PersistentVolumeClaim") => {
            "this restores the object, not the volume's data"
        }
        ("v1", "Service") if without_addresses(object).is_some() => {
            "it gets new IPs and node ports if one of its old ones is taken"
        }
        ("batch/v1", "Job") => "the Job runs again",
        ("apps/v1", "StatefulSet") if !object["spec"]["volumeClaimTemplates"][0].is_null() => {
            "a pod whose claim is gone starts on an empty volume"
        }
        _ => return warnings,
    };
    warnings.extend(is_deleted.then(|| consequence.to_owned()));
    warnings
}

/// Gives these fields of the object at `parent` their live values.
fn keep(object: &mut Value, live: &Value, parent: &str, names: &[&str]) {
    let Some(fields) = object.pointer_mut(parent).and_then(Value::as_object_mut) else { return };
    for name in names {
        match live.pointer(parent).and_then(|fields| fields.get(*name)) {
            Some(value) => fields.insert((*name).into(), value.clone()),
            None => fields.remove(*name),
        };
    }
}

/// The node controller derives these taints from the node's conditions and from `unschedulable`.
fn keep_condition_taints(node: &mut Value, live: &Value) {
    let taints = |node: &Value, of_controller: bool| -> Vec<Value> {
        let is_derived = |taint: &Value| {
            let key = taint["key"].as_str().unwrap_or_default();
            key.starts_with("node.kubernetes.io/") && key != "node.kubernetes.io/out-of-service"
        };
        let all = node["spec"]["taints"].as_array().into_iter().flat_map(|taints| taints.iter());
        all.filter(|taint| is_derived(taint) == of_controller).cloned().collect()
    };
    if taints(node, false) == taints(live, false) {
        return keep(node, live, "/spec", &["taints"]);
    }
    let all: List = taints(node, false).into_iter().chain(taints(live, true)).collect();
    match all.is_empty() {
        true => remove(node, "/spec", &["taints"]),
        false => node["spec"]["taints"] = all.into(),
    }
}

#[cfg(test)]
mod tests {
    use tree::json;

    use super::*;

    fn object(kind: &str, spec: Value) -> Value {
        let api_version = match kind {
            "Job" => "batch/v1",
            "StatefulSet" => "apps/v1",
            _ => "v1",
        };
        json!({"apiVersion": api_version, "kind": kind, "metadata": {"name": "a"}, "spec": spec})
    }

    #[test]
    fn an_update_keeps_what_the_cluster_owns() {
        let (own, derived) = (json!({"key": "mine"}), json!({"key": "node.kubernetes.io/not-ready"}));
        for (kind, earlier, live, expect) in [
            ("Pod", json!({"a": 1}), json!({"a": 2, "nodeName": "n"}), json!({"a": 1, "nodeName": "n"})),
            (
                "Service",
                json!({"clusterIP": "1", "a": 1}),
                json!({"clusterIP": "2"}),
                json!({"clusterIP": "2", "a": 1}),
            ),
            (
                "Service",
                json!({"type": "ExternalName"}),
                json!({"clusterIP": "2"}),
                json!({"type": "ExternalName"}),
            ),
            (
                "Node",
                json!({"taints": [own]}),
                json!({"taints": [derived]}),
                json!({"taints": [own, derived]}),
            ),
            ("Node", json!({"taints": [derived]}), json!({"taints": [own]}), json!({})),
        ] {
            let (mut earlier, mut live, mut expect) =
                (object(kind, earlier), object(kind, live), object(kind, expect));
            earlier["metadata"] = json!({"uid": "old", "deletionTimestamp": "then", "labels": {"a": "b"}});
            live["metadata"] = json!({"uid": "new", "resourceVersion": "7", "finalizers": ["f"],
                "annotations": {"deployment.kubernetes.io/revision": "2", "added": "x"}});
            expect["metadata"] = json!({"uid": "new", "resourceVersion": "7", "finalizers": ["f"],
                "annotations": {"deployment.kubernetes.io/revision": "2"}, "labels": {"a": "b"}});
            (live["status"], expect["status"]) = (json!({"ready": true}), json!({"ready": true}));
            assert_eq!(updated(&earlier, &live), expect);
        }
    }

    #[test]
    fn a_new_object_has_nothing_of_the_old_identity() {
        let template = |labels: Value| json!({"metadata": {"labels": labels}});
        for (kind, earlier, expect, warning_count) in [
            ("Pod", json!({"a": 1, "nodeName": "n"}), json!({"a": 1}), 0),
            ("PersistentVolumeClaim", json!({"volumeName": "v"}), json!({"volumeName": "v"}), 1),
            (
                "PersistentVolume",
                json!({"claimRef": {"name": "c", "uid": "u"}}),
                json!({"claimRef": {"name": "c"}}),
                1,
            ),
            ("StatefulSet", json!({}), json!({}), 0),
            ("StatefulSet", json!({"volumeClaimTemplates": [{}]}), json!({"volumeClaimTemplates": [{}]}), 1),
            ("Service", json!({"clusterIP": "None"}), json!({"clusterIP": "None"}), 0),
            ("Service", json!({"clusterIP": "1"}), json!({"clusterIP": "1"}), 1),
            (
                "Job",
                json!({"selector": {}, "template": template(json!({"controller-uid": "u", "a": "b"}))}),
                json!({"template": template(json!({"a": "b"}))}),
                1,
            ),
        ] {
            let mut earlier = object(kind, earlier);
            earlier["metadata"] =
                json!({"name": "a", "uid": "u", "deletionTimestamp": "then", "finalizers": ["f"]});
            assert_eq!(recreated(&earlier), object(kind, expect));
            assert_eq!(warnings(&earlier, true).len(), warning_count, "{earlier}");
            assert!(warnings(&earlier, false).is_empty());
        }
    }
}
