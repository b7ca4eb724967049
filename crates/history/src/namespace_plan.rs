//! Decides which objects of a backup or of the history are created again in a running cluster, in what order, and with what fields.
//! Pure. As in Velero, an object loses its identity and its status, and what a controller derives is left to that.

use std::collections::BTreeMap;

use ordered::StableSort;
use tree::{Value, json};

/// The ID of the backup, on each object that a restore has created.
pub const RESTORED_FROM: &str = "corten.dev/restored-from";

/// What pods need comes before what creates pods. Custom resources come last, so an operator finds its children.
const FIRST_KINDS: [&str; 12] = [
    "Namespace",
    "ServiceAccount",
    "Secret",
    "ConfigMap",
    "PersistentVolumeClaim",
    "Role",
    "RoleBinding",
    "NetworkPolicy",
    "Service",
    "Pod",
    // These must neither change nor refuse what is restored as it was, but apply to the pods that controllers create.
    "LimitRange",
    "ResourceQuota",
];
const TRANSIENT_KINDS: [&str; 2] = ["Event", "Lease"];
/// Their controller creates them again.
const DERIVED_KINDS: [&str; 4] = ["ReplicaSet", "ControllerRevision", "EndpointSlice", "Job"];
const BINDING_ANNOTATIONS: [&str; 5] = [
    "pv.kubernetes.io/bind-completed",
    "pv.kubernetes.io/bound-by-controller",
    "volume.kubernetes.io/selected-node",
    "volume.kubernetes.io/storage-provisioner",
    "volume.beta.kubernetes.io/storage-provisioner",
];

pub fn text<'a>(object: &'a Value, pointer: &str) -> &'a str {
    object.pointer(pointer).and_then(Value::as_str).unwrap_or_default()
}

pub fn name(object: &Value) -> &str {
    text(object, "/metadata/name")
}

pub fn items<'a>(object: &'a Value, pointer: &str) -> impl Iterator<Item = &'a Value> + use<'a> {
    object.pointer(pointer).and_then(Value::as_array).into_iter().flatten()
}

fn is_built_in_group(api_version: &str) -> bool {
    let group = api_version.rsplit_once('/').map_or("", |(group, _)| group);
    !group.contains('.') || group.ends_with(".k8s.io")
}

/// Empty for a custom resource, whatever it calls itself.
pub fn built_in_kind(object: &Value) -> &str {
    if is_built_in_group(text(object, "/apiVersion")) { text(object, "/kind") } else { "" }
}

/// How a restore names a built-in object: `Secret/password`.
pub fn key(object: &Value) -> String {
    format!("{}/{}", built_in_kind(object), name(object))
}

pub fn remove(object: &mut Value, pointer: &str, fields: &[&str]) {
    if let Some(parent) = object.pointer_mut(pointer).and_then(Value::as_object_mut) {
        fields.iter().for_each(|field| drop(parent.remove(*field)));
    }
}

fn owners(object: &Value) -> impl Iterator<Item = &Value> {
    items(object, "/metadata/ownerReferences")
}

fn controller(object: &Value) -> Option<&Value> {
    owners(object).find(|owner| owner["controller"] == true)
}

fn has_finished(object: &Value) -> bool {
    matches!(text(object, "/status/phase"), "Succeeded" | "Failed")
        || items(object, "/status/conditions")
            .any(|it| matches!(text(it, "/type"), "Complete" | "Failed") && text(it, "/status") == "True")
}

fn is_restored_pod(pod: &Value) -> bool {
    controller(pod).is_none() && !has_finished(pod)
}

fn is_restored(object: &Value, all: &[&Value], by_uid: &BTreeMap<&str, &Value>) -> bool {
    let (controller, find) = (controller(object), |owner: &Value| by_uid.get(text(owner, "/uid")).copied());
    let has_built_in_controller =
        controller.is_some_and(|owner| is_built_in_group(text(owner, "/apiVersion")));
    // A paused Deployment creates no ReplicaSet.
    let is_paused = |owner: &Value| built_in_kind(owner) == "Deployment" && owner["spec"]["paused"] == true;
    // What a pod owns goes with it. A leader's lock without an owner would never be released.
    let is_left_pod =
        |owner: &Value| built_in_kind(owner) == "Pod" && !find(owner).is_some_and(is_restored_pod);
    let goes_with_pods = owners(object).next().is_some() && owners(object).all(is_left_pod);
    let has_selector = |other: &&Value| {
        built_in_kind(other) == "Service"
            && name(other) == name(object)
            && other["spec"]["selector"].is_object()
    };
    object["metadata"]["deletionTimestamp"].is_null()
        && match built_in_kind(object) {
            "Pod" => is_restored_pod(object),
            "Job" if has_finished(object) => false,
            "ReplicaSet" if controller.and_then(find).is_some_and(is_paused) => true,
            "Endpoints" => !all.iter().any(has_selector),
            // A pod gets those of its templates anew. Any other claim is kept for its data.
            "PersistentVolumeClaim" | "ResourceClaim" => {
                controller.is_none_or(|owner| text(owner, "/kind") != "Pod")
            }
            _ if goes_with_pods => false,
            "ConfigMap" => name(object) != "kube-root-ca.crt",
            kind if DERIVED_KINDS.contains(&kind) => !has_built_in_controller,
            kind => !TRANSIENT_KINDS.contains(&kind),
        }
}

/// Whether a quota limits a kind that is restored after [`FIRST_KINDS`], and so could refuse such an object.
fn counts_later_kinds(quota: &Value) -> bool {
    const EARLIER: [&str; 5] = ["configmaps", "persistentvolumeclaims", "pods", "secrets", "services"];
    let is_later = |resource: &str| match resource.strip_prefix("count/") {
        Some(counted) => !EARLIER.contains(&counted),
        None => resource == "replicationcontrollers" || resource.contains("resource.k8s.io/"),
    };
    quota["spec"]["hard"]
        .as_object()
        .is_some_and(|hard| hard.keys().any(|resource| is_later(resource.as_str())))
}

/// Why an object that [`select`] returns must not be created.
pub fn refusal(object: &Value) -> Option<&'static str> {
    let source = match built_in_kind(object) {
        "VolumeSnapshot" => "/spec/source/persistentVolumeClaimName",
        "VolumeGroupSnapshot" => "/spec/source/selector",
        _ => return None,
    };
    object.pointer(source).map(|_| "creating it would take a new snapshot under the old name")
}

/// The namespace and its objects, in the order of their creation.
pub fn select<'a>(all: &'a [Value], namespace: &str) -> Vec<&'a Value> {
    let is_inside = |object: &&Value| match built_in_kind(object) {
        "Namespace" => name(object) == namespace,
        _ => text(object, "/metadata/namespace") == namespace,
    };
    let inside = Vec::from_iter(all.iter().filter(is_inside));
    let by_uid = ordered::btree_map(inside.iter().map(|object| (text(object, "/metadata/uid"), *object)));
    let mut selected =
        Vec::from_iter(inside.iter().copied().filter(|object| is_restored(object, &inside, &by_uid)));
    selected.stable_sort_by_key(|object| match built_in_kind(object) {
        "ResourceQuota" if counts_later_kinds(object) => FIRST_KINDS.len() + 2,
        "" => FIRST_KINDS.len() + 1,
        kind => FIRST_KINDS.iter().position(|first| *first == kind).unwrap_or(FIRST_KINDS.len()),
    });
    selected
}

/// The object to create. It has no owners yet, since theirs will be new UIDs.
pub fn fresh(object: &Value, backup: &str) -> Value {
    let mut new = object.clone();
    let identity =
        ["uid", "resourceVersion", "generation", "creationTimestamp", "selfLink", "ownerReferences"];
    remove(&mut new, "/metadata", &identity);
    remove(&mut new, "", &["status"]);
    // Server-side apply goes on as before, but for the status.
    let managers = items(object, "/metadata/managedFields").filter(|it| text(it, "/subresource").is_empty());
    new["metadata"]["managedFields"] = managers.cloned().collect();
    new["metadata"]["annotations"][RESTORED_FROM] = json!(backup);
    match built_in_kind(object) {
        "Pod" => remove(&mut new, "/spec", &["nodeName", "ephemeralContainers"]),
        "PersistentVolumeClaim" => remove(&mut new, "/metadata/annotations", &BINDING_ANNOTATIONS),
        "PersistentVolume" => remove(&mut new, "/spec/claimRef", &["uid", "resourceVersion"]),
        "Secret" if text(object, "/type") == "kubernetes.io/service-account-token" => {
            remove(&mut new, "/metadata/annotations", &["kubernetes.io/service-account.uid"]);
            remove(&mut new, "/data", &["token", "ca.crt"]);
        }
        "Job" if object["spec"]["manualSelector"] != true => {
            remove(&mut new, "/spec", &["selector"]);
            for labels in ["/metadata/labels", "/spec/template/metadata/labels"] {
                remove(&mut new, labels, &["controller-uid", "batch.kubernetes.io/controller-uid"]);
            }
        }
        _ => {}
    }
    new
}

/// What to try if a Service is refused: without its cluster IPs, and then without its node ports too.
pub fn without_allocations(service: &Value) -> [Value; 2] {
    let mut without_ips = service.clone();
    if text(service, "/spec/clusterIP") != "None" {
        remove(&mut without_ips, "/spec", &["clusterIP", "clusterIPs"]);
    }
    let mut without_ports = without_ips.clone();
    remove(&mut without_ports, "/spec", &["healthCheckNodePort"]);
    for index in 0..items(service, "/spec/ports").count() {
        remove(&mut without_ports, &format!("/spec/ports/{index}"), &["nodePort"]);
    }
    [without_ips, without_ports]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn object(api_version: &str, kind: &str, name: &str, controller: Option<(&str, &str)>) -> Value {
        let mut object =
            json!({"apiVersion": api_version, "kind": kind, "metadata": {"namespace": "n", "name": name}});
        if let Some((api_version, kind)) = controller {
            object["metadata"]["ownerReferences"] =
                json!([{"apiVersion": api_version, "kind": kind, "controller": true}]);
        }
        object
    }

    fn with(mut object: Value, field: &str, value: Value) -> Value {
        object[field] = value;
        object
    }

    #[test]
    fn what_controllers_derive_is_left_out_and_data_comes_first() {
        let operator = Some(("db.example.com/v1", "Database"));
        let done = json!({"conditions": [{"type": "Complete", "status": "True"}]});
        let quota = |name, resource: &str| {
            with(object("v1", "ResourceQuota", name, None), "spec", json!({"hard": {(resource): "1"}}))
        };
        let all = [
            quota("deployments", "count/deployments.apps"),
            quota("memory", "limits.memory"),
            object("db.example.com/v1", "Event", "custom", None),
            object("apps/v1", "Deployment", "web", None),
            object("v1", "LimitRange", "limits", None),
            object("apps/v1", "ReplicaSet", "derived", Some(("apps/v1", "Deployment"))),
            object("batch/v1", "Job", "migration", operator),
            with(object("batch/v1", "Job", "done", None), "status", done),
            object("v1", "Pod", "derived", operator),
            object("v1", "Pod", "bare", None),
            with(object("v1", "Service", "selects", None), "spec", json!({"selector": {"a": "b"}})),
            object("v1", "Endpoints", "selects", None),
            object("v1", "Endpoints", "by-hand", None),
            object("v1", "PersistentVolumeClaim", "data", operator),
            object("v1", "PersistentVolumeClaim", "ephemeral", Some(("v1", "Pod"))),
            object("v1", "Secret", "password", operator),
            object("v1", "Event", "event", None),
            with(object("v1", "Secret", "", None), "metadata", json!({"namespace": "m", "name": "other"})),
            with(object("v1", "Namespace", "", None), "metadata", json!({"name": "n"})),
        ];
        let names = Vec::from_iter(select(&all, "n").into_iter().map(name)).join(" ");
        assert_eq!(
            names,
            "n password data selects bare limits memory web migration by-hand custom deployments"
        );
    }

    #[test]
    fn what_a_pod_owns_goes_with_it_and_a_paused_deployment_keeps_its_replica_sets() {
        let identified = |mut object: Value| {
            object["metadata"]["uid"] = object["metadata"]["name"].clone();
            object
        };
        let owned = |(api_version, kind): (&str, &str), called: &str, owner: &Value, is_controller: bool| {
            let mut object = identified(object(api_version, kind, called, None));
            object["metadata"]["ownerReferences"] = json!([{"apiVersion": owner["apiVersion"],
                "kind": owner["kind"], "uid": name(owner), "controller": is_controller}]);
            object
        };
        let paused = identified(with(
            object("apps/v1", "Deployment", "paused", None),
            "spec",
            json!({"paused": true}),
        ));
        let replicas = owned(("apps/v1", "ReplicaSet"), "replicas", &paused, true);
        let leader = owned(("v1", "Pod"), "leader", &replicas, true);
        let bare = identified(object("v1", "Pod", "bare", None));
        let all = [
            owned(("v1", "ConfigMap"), "lock", &leader, false),
            owned(("v1", "PersistentVolumeClaim"), "data", &leader, false),
            owned(("v1", "ConfigMap"), "settings", &bare, true),
            owned(("resource.k8s.io/v1", "ResourceClaim"), "gpu", &bare, true),
            paused,
            replicas,
            leader,
            bare,
        ];
        let names = Vec::from_iter(select(&all, "n").into_iter().map(name)).join(" ");
        assert_eq!(names, "settings data bare paused replicas");
    }

    #[test]
    fn an_object_loses_what_the_old_cluster_state_gave_it() {
        let labels = json!({"app": "a", "batch.kubernetes.io/controller-uid": "1"});
        let spec = json!({"selector": {}, "template": {"metadata": {"labels": labels}}});
        let mut job = with(object("batch/v1", "Job", "a", Some(("v1", "X"))), "spec", spec);
        (job["metadata"]["uid"], job["status"]) = (json!("1"), json!({"active": 1}));
        let metadata =
            json!({"namespace": "n", "name": "a", "annotations": {RESTORED_FROM: "id"}, "managedFields": []});
        let expected = json!({"apiVersion": "batch/v1", "kind": "Job", "metadata": metadata,
            "spec": {"template": {"metadata": {"labels": {"app": "a"}}}}});
        assert_eq!(fresh(&job, "id"), expected);

        for (ip, kept) in [("10.96.0.9", ""), ("None", "None")] {
            let [first, second] =
                without_allocations(&json!({"spec": {"clusterIP": ip, "ports": [{"nodePort": 1}]}}));
            assert_eq!((text(&first, "/spec/clusterIP"), text(&second, "/spec/clusterIP")), (kept, kept));
            assert!(
                first.pointer("/spec/ports/0/nodePort").is_some()
                    && second.pointer("/spec/ports/0/nodePort").is_none()
            );
        }
    }
}
