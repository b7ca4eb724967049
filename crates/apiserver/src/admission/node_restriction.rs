//! The NodeRestriction plugin limits what a kubelet can write: its own Node and Lease, mirror pods, and the
//! status and tokens of pods bound to it (upstream `plugin/pkg/admission/noderestriction`). The node
//! authorizer checks names, and this plugin checks contents.

use std::collections::BTreeSet;

use apimachinery::status::Status;
use kinds::volume_binding::MIGRATED;
use ordered::CollectOrdered;
use tree::{Text, Value};

use super::{AdmissionAttributes, Operation, View, forbidden, has_annotation, items, text};
use crate::authorization::{self, node};

const MIRROR: &str = "kubernetes.io/config.mirror";
const LEASES: &str = "kube-node-lease";

pub fn mutate(view: &View<'_>, a: &AdmissionAttributes<'_>, object: &mut Value) -> Result<(), Status> {
    let Some(node) = node::identity(a.user) else { return Ok(()) };
    let object = &*object;
    let no = |why: String| Err(forbidden(a, object, why));
    if node.is_empty() {
        return no(format!("could not determine node from user {:?}", a.user.name));
    }
    match (a.group, a.resource, a.subresource) {
        ("", "pods", "") => pod(view, a, node, object),
        ("", "pods", "status") => pod_status(a, node, object),
        ("", "pods", "eviction") => {
            if a.operation != Operation::Create {
                return no(format!("unexpected operation {}", a.operation.as_str()));
            }
            let name = if a.name.is_empty() { text(object, "/metadata/name") } else { a.name };
            if name.is_empty() {
                return no("could not determine pod from request data".into());
            }
            match text(&existing_pod(view, a, name)?, "/spec/nodeName") == node {
                true => Ok(()),
                false => no(format!("node {node} can only evict pods with spec.nodeName set to itself")),
            }
        }
        ("", "pods", other) => {
            no(format!("unexpected pod subresource {other:?}, only 'status' and 'eviction' are allowed"))
        }
        ("", "nodes", _) => own_node(a, node, object),
        ("", "persistentvolumeclaims", "status") => claim_status(a, node, object),
        ("", "persistentvolumeclaims", _) => no("may only update PVC status".into()),
        ("", "serviceaccounts", "token") if a.operation == Operation::Create => token(view, a, node, object),
        ("coordination.k8s.io", "leases", _) if a.namespace != LEASES => {
            no(format!("can only access leases in the {LEASES:?} system namespace"))
        }
        ("coordination.k8s.io", "leases", _) if !is_named(a, object, node) => {
            no("can only access node lease with the same name as the requesting node".into())
        }
        ("storage.k8s.io", "csinodes", _) if !is_named(a, object, node) => {
            no("can only access CSINode with the same name as the requesting node".into())
        }
        ("storage.k8s.io", "csinodes", "status") => no("CSIVolumeHealth feature gate is disabled".into()),
        ("resource.k8s.io", "resourceslices", _) => {
            let (verb, slice) = match a.operation {
                Operation::Create => ("create", Some(object)),
                Operation::Delete => ("delete", a.old),
                Operation::Update | Operation::Connect => return Ok(()),
            };
            match slice.is_some_and(|s| text(s, "/spec/nodeName") == node) {
                true => Ok(()),
                false => {
                    no(format!("can only {verb} ResourceSlice with the same NodeName as the requesting node"))
                }
            }
        }
        ("certificates.k8s.io", "certificatesigningrequests", "") if a.operation == Operation::Create => {
            signing_request(a, node, object)
        }
        ("certificates.k8s.io", "podcertificaterequests", "") if a.operation == Operation::Create => {
            pod_certificate_request(view, a, node, object)
        }
        ("certificates.k8s.io", "podcertificaterequests", _) => {
            no("a node can only create PodCertificateRequests".into())
        }
        _ => Ok(()),
    }
}

fn is_named(a: &AdmissionAttributes<'_>, object: &Value, node: &str) -> bool {
    match a.operation {
        Operation::Create => text(object, "/metadata/name") == node,
        _ => a.name == node,
    }
}

fn existing_pod(view: &View<'_>, a: &AdmissionAttributes<'_>, name: &str) -> Result<Value, Status> {
    (view.get)("", "pods", a.namespace, name).ok_or_else(|| Status::not_found("", "pods", name))
}

fn pod(view: &View<'_>, a: &AdmissionAttributes<'_>, node: &str, pod: &Value) -> Result<(), Status> {
    let no = |why: String| Err(forbidden(a, pod, why));
    match a.operation {
        Operation::Create => {}
        Operation::Delete => {
            // A delete of a collection has no name; the authorizer has already denied it.
            return match text(&existing_pod(view, a, a.name)?, "/spec/nodeName") == node {
                true => Ok(()),
                false => no(format!("node {node:?} can only delete pods with spec.nodeName set to itself")),
            };
        }
        operation => {
            let operation = operation.as_str();
            return no(format!(
                "unexpected operation {operation:?}, node {node:?} can only create and delete mirror pods"
            ));
        }
    }
    if !has_annotation(pod, MIRROR) {
        return no(format!(
            "pod does not have {MIRROR:?} annotation, node {node:?} can only create mirror pods"
        ));
    }
    if text(pod, "/spec/nodeName") != node {
        return no(format!("node {node:?} can only create pods with spec.nodeName set to itself"));
    }
    let owners: Vec<&Value> = items(pod, "/metadata/ownerReferences").collect();
    let owner = match owners.as_slice() {
        [owner] => *owner,
        [] => return no(format!("node {node:?} can only create pods with an owner reference set to itself")),
        _ => {
            return no(format!(
                "node {node:?} can only create pods with a single owner reference set to itself"
            ));
        }
    };
    if owner["apiVersion"] != "v1" || owner["kind"] != "Node" || owner["name"] != node {
        return no(format!("node {node:?} can only create pods with an owner reference set to itself"));
    }
    if owner["controller"] != true {
        return no(format!(
            "node {node:?} can only create pods with a controller owner reference set to itself"
        ));
    }
    if owner["blockOwnerDeletion"] == true {
        return no(format!("node {node:?} must not set blockOwnerDeletion on an owner reference"));
    }
    let own = (view.get)("", "nodes", "", node).ok_or_else(|| Status::not_found("", "nodes", node))?;
    let (given, uid) = (text(owner, "/uid"), text(&own, "/metadata/uid"));
    if given != uid {
        return no(format!("node {node} UID mismatch: expected {given} got {uid}"));
    }
    let mut plain = tree::json!({ "spec": pod["spec"] });
    plain["metadata"] = tree::json!({});
    // Omit the pod name: it is not validated yet, and would be copied into each ephemeral volume's claim
    // name.
    let references = node::references(&plain, a.namespace, "");
    let named = references.first().map(|(kind, ..)| match kind {
        node::Kind::Secret => "secrets",
        node::Kind::ConfigMap => "configmaps",
        node::Kind::Claim => "persistentvolumeclaims",
        node::Kind::ServiceAccount => "serviceaccounts",
        node::Kind::ResourceClaim => "resourceclaims",
    });
    let claims = || items(pod, "/spec/resourceClaims").next().map(|_| "resourceclaims");
    match named.or_else(claims).or_else(|| items(pod, "/spec/volumes").find_map(needs_the_api)) {
        Some(what) => no(format!("node {node:?} can not create pods that reference {what}")),
        None => Ok(()),
    }
}

/// The API access that a volume needs implicitly, if any.
fn needs_the_api(volume: &Value) -> Option<&'static str> {
    const SOURCES: [(&str, &str); 5] = [
        ("csi", "csidrivers (via CSI volumes)"),
        ("glusterfs", "endpoints (via glusterFS volumes)"),
        ("serviceAccountToken", "serviceaccounts (via projected volumes)"),
        ("clusterTrustBundle", "clustertrustbundles"),
        ("podCertificate", "podcertificates"),
    ];
    let mut sources = std::iter::once(volume).chain(items(volume, "/projected/sources"));
    sources
        .find_map(|source| SOURCES.into_iter().find(|(key, _)| source[*key].is_object()))
        .map(|(_, what)| what)
}

/// A signer trusts the node, pod and service account in the request, so all of them are verified here
/// (KEP-4317).
fn pod_certificate_request(
    view: &View<'_>,
    a: &AdmissionAttributes<'_>,
    node: &str,
    request: &Value,
) -> Result<(), Status> {
    let no = |why: String| Err(forbidden(a, request, why));
    let spec = |field: &str| request["spec"][field].as_str().unwrap_or_default();
    // A UID mismatch is not a denial: this server may lag behind the one that the kubelet read from, and the
    // kubelet retries.
    let named = |resource: &str, namespace: &str, name: &str, uid: &str| {
        let (name, uid) = (spec(name), spec(uid));
        let found =
            (view.get)("", resource, namespace, name).ok_or_else(|| Status::not_found("", resource, name))?;
        match text(&found, "/metadata/uid") {
            own if own == uid => Ok(found),
            _ => Err(Status::internal(format!("{resource} {name:?} does not have the UID {uid:?}"))),
        }
    };
    if spec("nodeName") != node {
        return no(format!("node {node:?} can only request certificates with spec.nodeName set to itself"));
    }
    named("nodes", "", "nodeName", "nodeUID")?;
    let pod = named("pods", a.namespace, "podName", "podUID")?;
    if text(&pod, "/spec/nodeName") != node {
        return no(format!("pod {:?} is not bound to node {node:?}", spec("podName")));
    }
    if has_annotation(&pod, MIRROR) {
        return no(format!("pod {:?} is a mirror pod", spec("podName")));
    }
    if text(&pod, "/spec/serviceAccountName") != spec("serviceAccountName") {
        return no(format!("pod {:?} does not run as {:?}", spec("podName"), spec("serviceAccountName")));
    }
    named("serviceaccounts", a.namespace, "serviceAccountName", "serviceAccountUID")?;
    let signer = spec("signerName");
    let mut sources = items(&pod, "/spec/volumes").flat_map(|volume| items(volume, "/projected/sources"));
    let question = authorization::Attributes {
        is_resource: true,
        verb: "request-serviceaccounts-podcertificate-signer",
        group: a.group,
        version: a.version,
        resource: &signer.replace('/', ":"),
        namespace: a.namespace,
        name: spec("serviceAccountName"),
        ..authorization::Attributes::default()
    };
    if sources.any(|source| source["podCertificate"]["signerName"] == signer) || (view.may)(&question) {
        return Ok(());
    }
    let pod = format!("{}/{}", a.namespace, spec("podName"));
    no(format!("pod {pod:?} does not mount a podCertificate projected volume for signer {signer:?}"))
}

fn pod_status(a: &AdmissionAttributes<'_>, node: &str, pod: &Value) -> Result<(), Status> {
    let no = |why: String| Err(forbidden(a, pod, why));
    let (Operation::Update, Some(old)) = (a.operation, a.old) else {
        return no(format!("unexpected operation {:?}", a.operation.as_str()));
    };
    if text(old, "/spec/nodeName") != node {
        return no(format!(
            "node {node:?} can only update pod status for pods with spec.nodeName set to itself"
        ));
    }
    if differs(old, pod, "/metadata/labels") {
        return no(format!("node {node:?} cannot update labels through pod status"));
    }
    if differs(old, pod, "/status/resourceClaimStatuses") {
        return no(format!("node {node:?} cannot update resource claim statues"));
    }
    if differs(old, pod, "/status/extendedResourceClaimStatus") {
        return no(format!("node {node:?} cannot update extended resource claim status"));
    }
    if differs(old, pod, "/status/nodeAllocatableResourceClaimStatuses") {
        return no(format!("node {node:?} cannot update node allocatable resource claim statuses"));
    }
    Ok(())
}

/// Whether a field differs. Absent, null and empty are equal.
fn differs(old: &Value, new: &Value, pointer: &str) -> bool {
    fn part<'a>(object: &'a Value, pointer: &str) -> Option<&'a Value> {
        object.pointer(pointer).filter(|v| match v {
            Value::Null => false,
            Value::Array(list) => !list.is_empty(),
            Value::Object(map) => !map.is_empty(),
            _ => true,
        })
    }
    part(old, pointer) != part(new, pointer)
}

fn own_node(a: &AdmissionAttributes<'_>, node: &str, new: &Value) -> Result<(), Status> {
    let no = |why: String| Err(forbidden(a, new, why));
    let name = if a.name.is_empty() { text(new, "/metadata/name") } else { a.name };
    if name != node {
        return no(format!("node {node:?} is not allowed to modify node {name:?}"));
    }
    match a.operation {
        Operation::Create => {
            if new["spec"].get("configSource").is_some_and(|v| !v.is_null()) {
                return no(format!(
                    "node {node:?} is not allowed to create pods with a non-nil configSource"
                ));
            }
            let labels = forbidden_labels(new, &Value::Null);
            if !labels.is_empty() {
                return no(format!("node {node:?} is not allowed to set the following labels: {labels}"));
            }
        }
        Operation::Update => {
            let old = a.old.unwrap_or(&Value::Null);
            if new["spec"]["configSource"].is_object() && differs(old, new, "/spec/configSource") {
                return no(format!(
                    "node {node:?} is not allowed to update configSource to a new non-nil configSource"
                ));
            }
            if differs(old, new, "/spec/taints") {
                return no(format!("node {node:?} is not allowed to modify taints"));
            }
            if differs(old, new, "/metadata/ownerReferences") {
                return no(format!("node {node:?} is not allowed to modify ownerReferences"));
            }
            let labels = forbidden_labels(new, old);
            if !labels.is_empty() {
                return no(format!("is not allowed to modify labels: {labels}"));
            }
        }
        Operation::Delete | Operation::Connect => {}
    }
    Ok(())
}

/// The changed labels that a kubelet may not set.
fn forbidden_labels(new: &Value, old: &Value) -> String {
    let (new, old) = (&new["metadata"]["labels"], &old["metadata"]["labels"]);
    let keys = |v: &Value| v.as_object().map(|m| m.keys().cloned().collect::<Vec<_>>()).unwrap_or_default();
    let all: BTreeSet<Text> = keys(new).into_iter().chain(keys(old)).collect_set();
    let changed = all.into_iter().filter(|k| new.get(k) != old.get(k));
    changed.filter(|k| !is_kubelets(k)).collect::<Vec<_>>().join(", ")
}

fn is_kubelets(label: &str) -> bool {
    let space = label.split_once('/').map_or("", |(space, _)| space);
    let within = |domain: &str| space == domain || space.ends_with(&format!(".{domain}"));
    if within("node-restriction.kubernetes.io") {
        return false;
    }
    if !within("kubernetes.io") && !within("k8s.io") {
        return true;
    }
    within("kubelet.kubernetes.io")
        || within("node.kubernetes.io")
        || matches!(
            label,
            "kubernetes.io/hostname"
                | "topology.kubernetes.io/zone"
                | "topology.kubernetes.io/region"
                | "failure-domain.beta.kubernetes.io/zone"
                | "failure-domain.beta.kubernetes.io/region"
                | "beta.kubernetes.io/instance-type"
                | "kubernetes.io/os"
                | "kubernetes.io/arch"
                | "beta.kubernetes.io/os"
                | "beta.kubernetes.io/arch"
        )
}

fn claim_status(a: &AdmissionAttributes<'_>, node: &str, new: &Value) -> Result<(), Status> {
    let (Operation::Update, Some(old)) = (a.operation, a.old) else {
        return Err(forbidden(a, new, format!("unexpected operation {:?}", a.operation.as_str())));
    };
    // Drop the fields that the kubelet may change after expanding a volume. The rest must be equal.
    let rest = |object: &Value| {
        let mut object = object.clone();
        for (part, fields) in [
            ("metadata", &["resourceVersion", "managedFields"] as &[&str]),
            ("status", &["capacity", "conditions", "allocatedResourceStatuses", "allocatedResources"]),
        ] {
            if let Some(part) = object.get_mut(part).and_then(Value::as_object_mut) {
                fields.iter().for_each(|field| drop(part.remove(*field)));
            }
        }
        object
    };
    if rest(old) == rest(new) {
        return Ok(());
    }
    let why = format!(
        "node {node:?} is not allowed to update fields other than status.quantity and status.conditions"
    );
    Err(forbidden(a, new, why))
}

fn token(view: &View<'_>, a: &AdmissionAttributes<'_>, node: &str, request: &Value) -> Result<(), Status> {
    let no = |why: String| Err(forbidden(a, request, why));
    let bound = &request["spec"]["boundObjectRef"];
    let name = text(bound, "/name");
    if bound["apiVersion"] != "v1" || bound["kind"] != "Pod" || name.is_empty() {
        return no("node requested token not bound to a pod".into());
    }
    let uid = text(bound, "/uid");
    if uid.is_empty() {
        return no("node requested token with a pod binding without a uid".into());
    }
    let pod = existing_pod(view, a, name)?;
    if text(&pod, "/metadata/uid") != uid {
        return no(format!(
            "the UID in the bound object reference ({uid}) does not match the UID in record. The object might have \
             been deleted and then recreated"
        ));
    }
    if text(&pod, "/spec/nodeName") != node {
        return no("node requested token bound to a pod scheduled on a different node".into());
    }
    let audiences: Vec<&str> = items(request, "/spec/audiences").filter_map(Value::as_str).collect();
    let audience = match audiences.as_slice() {
        [] => "",
        [one] => one,
        _ => return no("node may only request 0 or 1 audiences".into()),
    };
    let mut sources = items(&pod, "/spec/volumes").flat_map(|v| items(v, "/projected/sources"));
    if sources.any(|s| s.get("serviceAccountToken").is_some_and(|t| text(t, "/audience") == audience)) {
        return Ok(());
    }
    let mut missing = None;
    for volume in items(&pod, "/spec/volumes") {
        match driver_wants(view, a.namespace, &pod, volume, audience) {
            Ok(true) => return Ok(()),
            Ok(false) => {}
            Err(what) => missing = missing.or(Some(what)),
        }
    }
    if let Some(what) = missing {
        return no(format!("error validating audience {audience:?}: {what}"));
    }
    let question = authorization::Attributes {
        is_resource: true,
        verb: "request-serviceaccounts-token-audience",
        version: "v1",
        resource: audience,
        namespace: a.namespace,
        name: a.name,
        ..authorization::Attributes::default()
    };
    if (view.may)(&question) {
        return Ok(());
    }
    no(format!("{} is not authorized to request tokens for audience {audience:?}", a.user.name))
}

/// Whether the volume's CSI driver requests tokens for this audience. The error names the object that is
/// missing.
fn driver_wants(
    view: &View<'_>,
    namespace: &str,
    pod: &Value,
    volume: &Value,
    audience: &str,
) -> Result<bool, String> {
    // Works for both a pod's volume and a PersistentVolume spec.
    let own_driver = |source: &Value| {
        let migrated = MIGRATED.iter().find(|old| source[old.source].is_object());
        migrated.map_or(text(source, "/csi/driver"), |old| old.driver).to_owned()
    };
    let driver = |claim: &str| -> Result<String, String> {
        let claim = (view.get)("", "persistentvolumeclaims", namespace, claim)
            .ok_or_else(|| format!("persistentvolumeclaim {claim:?} not found"))?;
        let name = text(&claim, "/spec/volumeName");
        let volume = (view.get)("", "persistentvolumes", "", name)
            .ok_or_else(|| format!("persistentvolume {name:?} not found"))?;
        Ok(own_driver(&volume["spec"]))
    };
    let name = if volume.get("ephemeral").is_some() {
        driver(&format!("{}-{}", text(pod, "/metadata/name"), text(volume, "/name")))?
    } else if volume.get("persistentVolumeClaim").is_some() {
        driver(text(volume, "/persistentVolumeClaim/claimName"))?
    } else {
        own_driver(volume)
    };
    if name.is_empty() {
        return Ok(false);
    }
    let found = (view.get)("storage.k8s.io", "csidrivers", "", &name)
        .ok_or_else(|| format!("csidriver.storage.k8s.io {name:?} not found"))?;
    Ok(items(&found, "/spec/tokenRequests").any(|t| text(t, "/audience") == audience))
}

fn signing_request(a: &AdmissionAttributes<'_>, node: &str, request: &Value) -> Result<(), Status> {
    let signer = text(request, "/spec/signerName");
    if !matches!(signer, "kubernetes.io/kubelet-serving" | "kubernetes.io/kube-apiserver-client-kubelet") {
        return Ok(());
    }
    let subject = super::certificates::subject(request)
        .map_err(|why| forbidden(a, request, format!("unable to parse csr: {why}")))?;
    if subject.common_name != format!("system:node:{node}") {
        let why = format!("can only create a node CSR with CN=system:node:{node}");
        return Err(forbidden(a, request, why));
    }
    Ok(())
}
