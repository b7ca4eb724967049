//! The collections of objects that a node saves, and the requests that read them.

use std::collections::BTreeMap;

use apimachinery::percent;
use bytes::Bytes;
use http::{Method, Request, header};
use tree::{List, Value, json};

/// By `NAMESPACE/NAME`.
pub type Objects = BTreeMap<String, Value>;
/// By the path and the selectors with which they are read.
pub type Collections = BTreeMap<String, Objects>;

pub const PEER_PODS: &str = "/api/v1/pods";
pub const SERVICES: &str = "/api/v1/services";
pub const POLICIES: &str = "/apis/networking.k8s.io/v1/networkpolicies";
/// The resourceVersion of a replayed list. No server gives it to a list.
pub const REPLAY_VERSION: &str = "0";

const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";

pub fn own_pods(node_name: &str) -> String {
    format!("/api/v1/pods?fieldSelector=spec.nodeName={node_name}")
}

pub fn own_node(node_name: &str) -> String {
    format!("/api/v1/nodes?fieldSelector=metadata.name={node_name}")
}

/// The watch of one ConfigMap or Secret.
pub fn named(resource: &str, namespace: &str, name: &str) -> String {
    format!("/api/v1/namespaces/{namespace}/{resource}?fieldSelector=metadata.name={name}")
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    OwnPods,
    Policies,
    /// The Pods and Namespaces that policies select.
    Peers,
    Nodes,
    Services,
    EndpointSlices,
    /// Those of the load balancer's addresses.
    Leases,
    /// A ConfigMap or a Secret.
    Named,
    /// An object that is read without a watch: a claim, a volume or a RuntimeClass.
    Single,
}

impl Kind {
    /// `None` for what is not saved.
    pub fn of(key: &str) -> Option<Kind> {
        let (path, selector) = key.split_once('?').unwrap_or((key, ""));
        let is_by = |start: &str| selector.starts_with(start);
        Some(match Vec::from_iter(path.split('/').skip(1))[..] {
            ["api", "v1", "pods"] if is_by("fieldSelector=spec.nodeName=") => Kind::OwnPods,
            ["api", "v1", "pods" | "namespaces"] if selector.is_empty() => Kind::Peers,
            ["api", "v1", "nodes"] => Kind::Nodes,
            ["api", "v1", "services"] => Kind::Services,
            ["apis", "discovery.k8s.io", "v1", "endpointslices"] => Kind::EndpointSlices,
            ["apis", "networking.k8s.io", "v1", "networkpolicies"] => Kind::Policies,
            ["apis", "coordination.k8s.io", "v1", "namespaces", "kube-system", "leases"] => Kind::Leases,
            ["api", "v1", "namespaces", _, "configmaps" | "secrets"]
                if is_by("fieldSelector=metadata.name=") =>
            {
                Kind::Named
            }
            ["api", "v1", "namespaces", _, "persistentvolumeclaims", _]
            | ["api", "v1", "persistentvolumes", _]
            | ["apis", "node.k8s.io", "v1", "runtimeclasses", _] => Kind::Single,
            _ => return None,
        })
    }

    /// Whether it changes with the pods of all nodes.
    pub fn is_cluster_wide(self) -> bool {
        matches!(self, Kind::Peers | Kind::Nodes | Kind::Services | Kind::EndpointSlices)
    }

    /// An object's name, and the object without the fields that change often and that no boot needs.
    pub fn reduce(self, mut object: Value) -> Option<(String, Value)> {
        let namespace = object["metadata"]["namespace"].as_str().unwrap_or_default();
        let name = format!("{namespace}/{}", object["metadata"]["name"].as_str()?);
        let metadata = object.get_mut("metadata")?.as_object_mut()?;
        metadata.remove("resourceVersion");
        metadata.remove("managedFields");
        if self == Kind::EndpointSlices {
            metadata.remove("annotations");
            metadata.remove("generation");
        } else if self != Kind::OwnPods
            && let Some(annotations) = metadata.get_mut("annotations").and_then(Value::as_object_mut)
        {
            annotations.remove(LAST_APPLIED);
        }
        match self {
            Kind::OwnPods => {
                undo_pending_resize(&mut object);
                object["status"] = only(&object["status"], &["phase", "startTime", "podIP", "podIPs"]);
            }
            // A server reads whole pods, whose environment may hold passwords.
            Kind::Peers if !object["spec"]["containers"].is_null() => {
                object = apiserver::network_peer::reduce("Pod", &object);
            }
            Kind::Nodes => {
                let conditions =
                    items(&object["status"]["conditions"]).map(|it| only(it, &["type", "status"]));
                let conditions: List = conditions.collect();
                object["status"] = only(&object["status"], &["addresses", "allocatable"]);
                object["status"]["conditions"] = conditions.into();
            }
            _ => {}
        }
        Some((name, object))
    }
}

pub fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn only(object: &Value, fields: &[&str]) -> Value {
    Value::Object(fields.iter().filter_map(|field| Some((*field, object.get(*field)?.clone()))).collect())
}

/// Gives the containers the resources that they have, and not those that the node has refused.
fn undo_pending_resize(pod: &mut Value) {
    let status = pod["status"].clone();
    if !items(&status["conditions"]).any(|it| it["type"] == "PodResizePending") {
        return;
    }
    for (list, statuses) in
        [("/spec/containers", "containerStatuses"), ("/spec/initContainers", "initContainerStatuses")]
    {
        for container in pod.pointer_mut(list).and_then(Value::as_array_mut).into_iter().flatten() {
            let actual = items(&status[statuses]).find(|it| it["name"] == container["name"]);
            if let Some((actual, container)) = actual.zip(container.as_object_mut()) {
                container.insert("resources".into(), actual.get("resources").cloned().unwrap_or(json!({})));
            }
        }
    }
}

/// What a request reads.
#[derive(Debug, Default)]
pub struct Read {
    /// The key of a collection that is saved.
    pub collection: Option<(String, Kind)>,
    pub is_watch: bool,
    /// A watch that begins with the existing objects.
    pub has_initial_events: bool,
    /// A watch that continues a replayed list.
    pub resumes_replay: bool,
    pub continue_token: String,
}

impl Read {
    pub fn of(request: &Request<Bytes>) -> Read {
        if request.method() != Method::GET {
            return Read::default();
        }
        let parameter = |name: &str| {
            let mut pairs = request.uri().query().unwrap_or_default().split('&');
            pairs
                .find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))
                .map(|it| percent::decode(it, false))
        };
        let mut key = request.uri().path().to_owned();
        for name in ["fieldSelector", "labelSelector"] {
            if let Some(selector) = parameter(name) {
                key = format!("{key}{}{name}={selector}", if key.contains('?') { '&' } else { '?' });
            }
        }
        // A metadata informer gets other objects from the same path.
        let is_whole = request.headers().get(header::ACCEPT).is_some_and(|it| it == "application/json");
        let collection = Kind::of(&key).filter(|_| is_whole).map(|kind| (key, kind));
        let (is_watch, has_initial_events) =
            (parameter("watch").is_some(), parameter("sendInitialEvents").is_some());
        let is_from_replay = parameter("resourceVersion").as_deref() == Some(REPLAY_VERSION);
        Read {
            resumes_replay: collection.is_some() && is_watch && !has_initial_events && is_from_replay,
            collection,
            is_watch,
            has_initial_events,
            continue_token: parameter("continue").unwrap_or_default(),
        }
    }
}
