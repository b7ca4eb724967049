//! The view of Pods and Namespaces that a node needs to enforce NetworkPolicies: labels, addresses and ports.
//!
//! The Node authorizer shows a node only its own pods. A node that may not list or watch them all gets this
//! view instead, if it has that verb on the subresource [`SUBRESOURCE`]. Objects are reduced as they are sent.

use tree::{List, Value, json};

use crate::request::{Query, RequestInfo, UserInfo};

/// It exists only for authorization, and has no path.
pub const SUBRESOURCE: &str = "peers";

const MIRROR: &str = "kubernetes.io/config.mirror";

/// Marks a request whose response has only reduced objects.
#[derive(Clone, Copy)]
pub struct PeerView;

impl PeerView {
    /// Only for requests without selectors, which would reveal the fields that they test.
    pub fn of(user: &UserInfo, info: &RequestInfo, query: &Query) -> Option<PeerView> {
        let is_whole_collection = matches!(&*info.verb, "list" | "watch")
            && info.api_group.is_empty()
            && info.namespace.is_empty()
            && info.parts.len() == 1
            && query.all("fieldSelector").chain(query.all("labelSelector")).all(str::is_empty);
        let is_node = || user.groups.iter().any(|group| group == "system:nodes");
        (is_whole_collection && matches!(&*info.resource, "pods" | "namespaces") && is_node())
            .then_some(PeerView)
    }
}

/// What a node may see of a Pod or a Namespace.
pub fn reduce(kind: &str, object: &Value) -> Value {
    if kind == "Pod" { pod(object) } else { identity(kind, object) }
}

/// An object with those of these fields that are set.
fn only(object: &Value, fields: &[&str]) -> Value {
    let present = fields.iter().filter_map(|field| Some((*field, object.get(*field)?.clone())));
    Value::Object(present.collect())
}

/// The times tell which of two pods with the same address has it now.
fn identity(kind: &str, object: &Value) -> Value {
    let fields =
        ["namespace", "name", "uid", "resourceVersion", "labels", "creationTimestamp", "deletionTimestamp"];
    json!({"kind": kind, "apiVersion": "v1", "metadata": only(&object["metadata"], &fields)})
}

fn pod(object: &Value) -> Value {
    let mut peer = identity("Pod", object);
    // Without its value, which is a hash of the static pod's manifest.
    if object["metadata"]["annotations"].get(MIRROR).is_some() {
        peer["metadata"]["annotations"][MIRROR] = json!("");
    }
    peer["spec"] = only(&object["spec"], &["nodeName", "hostNetwork"]);
    for field in ["containers", "initContainers"] {
        let containers = object["spec"][field].as_array().into_iter().flatten();
        peer["spec"][field] = containers.filter_map(ports).collect::<List>().into();
    }
    peer["status"] = only(&object["status"], &["phase", "podIP", "podIPs"]);
    peer
}

/// The restart policy tells a sidecar from an init container.
fn ports(container: &Value) -> Option<Value> {
    let ports = container["ports"].as_array()?.iter();
    let mut reduced = only(container, &["restartPolicy"]);
    reduced["ports"] =
        ports.map(|port| only(port, &["name", "containerPort", "protocol"])).collect::<List>().into();
    Some(reduced)
}
