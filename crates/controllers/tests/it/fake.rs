//! A small in-memory API server, with enough of the real behaviour to run controllers together.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use client::{Body, Client, Transport, TransportError};
use futures::future::BoxFuture;
use http_body_util::{BodyExt, StreamBody};
use tokio::sync::mpsc;
use tree::{List, Value, json};

/// Group, version, plural, kind, namespaced.
const KINDS: &[(&str, &str, &str, &str, bool)] = &[
    ("", "v1", "namespaces", "Namespace", false),
    ("", "v1", "nodes", "Node", false),
    ("", "v1", "pods", "Pod", true),
    ("", "v1", "services", "Service", true),
    ("", "v1", "endpoints", "Endpoints", true),
    ("", "v1", "events", "Event", true),
    ("", "v1", "configmaps", "ConfigMap", true),
    ("", "v1", "serviceaccounts", "ServiceAccount", true),
    ("", "v1", "replicationcontrollers", "ReplicationController", true),
    ("", "v1", "resourcequotas", "ResourceQuota", true),
    ("", "v1", "persistentvolumeclaims", "PersistentVolumeClaim", true),
    ("", "v1", "persistentvolumes", "PersistentVolume", false),
    ("", "v1", "secrets", "Secret", true),
    ("admissionregistration.k8s.io", "v1", "validatingadmissionpolicies", "ValidatingAdmissionPolicy", false),
    ("apiextensions.k8s.io", "v1", "customresourcedefinitions", "CustomResourceDefinition", false),
    ("authorization.k8s.io", "v1", REVIEWS, "SubjectAccessReview", false),
    ("certificates.k8s.io", "v1", "certificatesigningrequests", "CertificateSigningRequest", false),
    ("certificates.k8s.io", "v1", "clustertrustbundles", "ClusterTrustBundle", false),
    ("certificates.k8s.io", "v1", "podcertificaterequests", "PodCertificateRequest", true),
    ("storagemigration.k8s.io", "v1", "storageversionmigrations", "StorageVersionMigration", false),
    ("resource.k8s.io", "v1", "devicetaintrules", "DeviceTaintRule", false),
    ("networking.k8s.io", "v1", "servicecidrs", "ServiceCIDR", false),
    ("networking.k8s.io", "v1", "ipaddresses", "IPAddress", false),
    ("apps", "v1", "deployments", "Deployment", true),
    ("apps", "v1", "replicasets", "ReplicaSet", true),
    ("apps", "v1", "statefulsets", "StatefulSet", true),
    ("apps", "v1", "daemonsets", "DaemonSet", true),
    ("apps", "v1", "controllerrevisions", "ControllerRevision", true),
    ("batch", "v1", "jobs", "Job", true),
    ("batch", "v1", "cronjobs", "CronJob", true),
    ("autoscaling", "v2", "horizontalpodautoscalers", "HorizontalPodAutoscaler", true),
    ("coordination.k8s.io", "v1", "leases", "Lease", true),
    ("discovery.k8s.io", "v1", "endpointslices", "EndpointSlice", true),
    ("internal.apiserver.k8s.io", "v1alpha1", "storageversions", "StorageVersion", false),
    ("policy", "v1", "poddisruptionbudgets", "PodDisruptionBudget", true),
    ("scheduling.k8s.io", "v1beta1", "podgroups", "PodGroup", true),
    ("scheduling.k8s.io", "v1beta1", "workloads", "Workload", true),
    ("storage.k8s.io", "v1", "storageclasses", "StorageClass", false),
    ("storage.k8s.io", "v1", "volumeattachments", "VolumeAttachment", false),
    ("storage.k8s.io", "v1", "volumeattributesclasses", "VolumeAttributesClass", false),
    ("storage.k8s.io", "v1", "csidrivers", "CSIDriver", false),
    ("rbac.authorization.k8s.io", "v1", "clusterroles", "ClusterRole", false),
    ("resource.k8s.io", "v1", "resourceclaims", "ResourceClaim", true),
    ("resource.k8s.io", "v1", "deviceclasses", "DeviceClass", false),
    ("example.com", "v1", "widgets", "Widget", true),
    ("resource.k8s.io", "v1", "resourceclaims", "ResourceClaim", true),
    ("resource.k8s.io", "v1", "resourceclaimtemplates", "ResourceClaimTemplate", true),
    ("resource.k8s.io", "v1", "resourceslices", "ResourceSlice", false),
];
const REVIEWS: &str = "subjectaccessreviews";

#[derive(Clone, Default)]
pub struct FakeServer {
    inner: Arc<Mutex<ServerState>>,
}

#[derive(Default)]
struct ServerState {
    revision: u64,
    /// By plural, namespace, name.
    objects: BTreeMap<(String, String, String), Value>,
    watchers: Vec<(String, String, mpsc::UnboundedSender<Bytes>)>,
    /// The watch events so far: revision, plural, namespace, line.
    history: Vec<(u64, String, String, Bytes)>,
    pub log: Vec<String>,
    /// The subresources that each user may create.
    allowed: Vec<(String, String)>,
    /// Kinds that are not served now, by plural.
    hidden: Vec<String>,
    refused: usize,
    /// The requests other than watches, plus the objects in lists.
    load: u64,
    clashes: usize,
    /// Kinds whose watches deliver no events, by plural.
    muted: Vec<String>,
    /// Paths whose responses take half a minute.
    slow: Vec<String>,
    /// Paths whose requests are applied but return an error.
    spoiled: Vec<String>,
    /// Paths whose requests are not applied, with the response's code.
    rejected: BTreeMap<String, Failure>,
    /// The next request with a continue token gets a 410.
    expires_token: bool,
    /// The most objects in one response, by plural.
    longest_list: BTreeMap<String, usize>,
    /// `example.com` has a version v2 beside v1, and prefers it.
    newer: bool,
    /// Responses of aggregated API servers, by path.
    served: BTreeMap<String, Value>,
    /// The current and the peak number of concurrent requests to aggregated API servers.
    asking: (usize, usize),
}

#[derive(Clone)]
struct Failure(u16, &'static str, String);

type ApiResult = Result<Value, Failure>;

impl FakeServer {
    pub fn client(&self) -> Client {
        Client::new(Arc::new(self.clone()), "test")
    }

    pub fn put(&self, plural: &str, object: Value) {
        let namespace = object["metadata"]["namespace"].as_str().unwrap_or_default().to_owned();
        let made = self.inner.lock().unwrap().create(plural, &namespace, object);
        assert!(made.is_ok(), "object is there already");
    }

    pub fn get(&self, plural: &str, namespace: &str, name: &str) -> Option<Value> {
        self.inner.lock().unwrap().objects.get(&(plural.into(), namespace.into(), name.into())).cloned()
    }

    pub fn list(&self, plural: &str) -> List {
        let inner = self.inner.lock().unwrap();
        inner.objects.iter().filter(|(key, _)| key.0 == plural).map(|(_, value)| value.clone()).collect()
    }

    pub fn edit(&self, plural: &str, namespace: &str, name: &str, edit: impl FnOnce(&mut Value)) {
        let mut inner = self.inner.lock().unwrap();
        let key = (plural.to_owned(), namespace.to_owned(), name.to_owned());
        let mut value = inner.objects[&key].clone();
        edit(&mut value);
        inner.store(key, value);
    }

    pub fn delete(&self, plural: &str, namespace: &str, name: &str, options: Value) {
        assert!(self.inner.lock().unwrap().delete(plural, namespace, name, &options).is_ok());
    }

    /// Makes SubjectAccessReviews allow a user to create a subresource.
    pub fn allow(&self, user: &str, subresource: &str) {
        self.inner.lock().unwrap().allowed.push((user.into(), subresource.into()));
    }

    /// Starts or stops serving a kind.
    pub fn serve(&self, plural: &str, serve: bool) {
        let mut inner = self.inner.lock().unwrap();
        inner.hidden.retain(|hidden| hidden != plural);
        if !serve {
            inner.hidden.push(plural.into());
            inner.watchers.retain(|(watched, ..)| watched != plural);
        }
    }

    /// Stops watch events for a kind, so that its informers lag.
    pub fn mute(&self, plural: &str) {
        self.inner.lock().unwrap().muted.push(plural.into());
    }

    /// Resumes watch events, starting with the next change.
    pub fn unmute(&self) {
        self.inner.lock().unwrap().muted.clear();
    }

    /// Delays the responses for a path by half a minute.
    pub fn delay(&self, path: &str) {
        self.inner.lock().unwrap().slow.push(path.into());
    }

    /// Makes requests for a path take effect but return an error.
    pub fn spoil(&self, path: &str) {
        self.inner.lock().unwrap().spoiled.push(path.into());
    }

    /// Makes requests for a path fail with this code and take no effect, or work again.
    pub fn reject(&self, path: &str, code: Option<u16>) {
        let rejected = &mut self.inner.lock().unwrap().rejected;
        match code {
            Some(code) => rejected.insert(path.into(), Failure(code, "", "rejected".into())),
            None => rejected.remove(path),
        };
    }

    /// Like [`FakeServer::reject`], with a status that is about another object, as admission gives it.
    pub fn reject_for(&self, path: &str, (code, reason): (u16, &'static str), plural: &str, name: &str) {
        let failure = Failure(code, reason, format!("{plural} {name:?}"));
        self.inner.lock().unwrap().rejected.insert(path.into(), failure);
    }

    pub fn expire_continue_token(&self) {
        self.inner.lock().unwrap().expires_token = true;
    }

    /// The most objects of a kind in one response.
    pub fn longest_list(&self, plural: &str) -> usize {
        self.inner.lock().unwrap().longest_list[plural]
    }

    /// Starts or stops serving `example.com/v2` as the preferred version, next to v1.
    pub fn serve_newer(&self, serve: bool) {
        self.inner.lock().unwrap().newer = serve;
    }

    /// The number of requests that failed because their kind was not served.
    pub fn refused(&self) -> usize {
        self.inner.lock().unwrap().refused
    }

    /// The number of creations that failed because the name was taken.
    pub fn clashes(&self) -> usize {
        self.inner.lock().unwrap().clashes
    }

    /// Sets the response for a path, as an aggregated API server would serve it.
    pub fn set_response(&self, path: &str, response: Value) {
        self.inner.lock().unwrap().served.insert(path.to_owned(), response);
    }

    /// The peak number of concurrent requests to aggregated API servers.
    pub fn peak_requests(&self) -> usize {
        self.inner.lock().unwrap().asking.1
    }

    /// The number of requests other than watches, plus that of the listed objects.
    pub fn load(&self) -> u64 {
        self.inner.lock().unwrap().load
    }

    /// The number of open watches of a kind.
    pub fn watches(&self, plural: &str) -> usize {
        let inner = self.inner.lock().unwrap();
        inner.watchers.iter().filter(|(watched, _, sender)| watched == plural && !sender.is_closed()).count()
    }

    /// How many writes there were.
    pub fn written(&self) -> usize {
        self.inner.lock().unwrap().log.len()
    }

    /// Every write, `VERB plural/name`.
    pub fn log(&self) -> Vec<String> {
        self.inner.lock().unwrap().log.clone()
    }
}

impl ServerState {
    fn emit(&mut self, plural: &str, kind: &str, object: &Value) {
        if self.muted.iter().any(|muted| muted == plural) {
            return;
        }
        let namespace = object["metadata"]["namespace"].as_str().unwrap_or_default().to_owned();
        let line = Bytes::from(format!("{}\n", json!({"type": kind, "object": object})));
        self.watchers.retain(|(p, ns, sender)| {
            p != plural || !(ns.is_empty() || *ns == namespace) || sender.send(line.clone()).is_ok()
        });
        self.history.push((self.revision, plural.to_owned(), namespace, line));
    }

    /// Returns the object's new state, or its last state if it was deleted.
    fn store(&mut self, key: (String, String, String), mut object: Value) -> Value {
        self.revision += 1;
        object["metadata"]["resourceVersion"] = json!(self.revision.to_string());
        let before = self.objects.get(&key).cloned();
        if let Some(before) = &before {
            let generation = before["metadata"]["generation"].as_i64().unwrap_or(1);
            let changed = before["spec"] != object["spec"];
            object["metadata"]["generation"] = json!(generation + i64::from(changed));
            let done = !object["metadata"]["deletionTimestamp"].is_null()
                && object["metadata"]["finalizers"].as_array().is_none_or(List::is_empty)
                && object["spec"]["finalizers"].as_array().is_none_or(List::is_empty);
            if done {
                self.objects.remove(&key);
                self.emit(&key.0, "DELETED", &object);
                return object;
            }
        }
        self.objects.insert(key.clone(), object.clone());
        let kind = if before.is_some() { "MODIFIED" } else { "ADDED" };
        self.emit(&key.0, kind, &object);
        object
    }

    fn is_terminating(&self, namespace: &str) -> bool {
        let found = self.objects.get(&("namespaces".into(), String::new(), namespace.into()));
        found.is_some_and(|found| !found["metadata"]["deletionTimestamp"].is_null())
    }

    fn create(&mut self, plural: &str, namespace: &str, mut object: Value) -> ApiResult {
        let meta = &mut object["metadata"];
        if let Some(prefix) = meta["generateName"].as_str().filter(|_| meta["name"].is_null()) {
            meta["name"] = json!(format!("{prefix:.58}{}", self.revision + 1));
        }
        let name = meta["name"].as_str().unwrap().to_owned();
        let key = (plural.to_owned(), namespace.to_owned(), name.clone());
        if self.objects.contains_key(&key) {
            self.clashes += 1;
            return Err(Failure(409, "AlreadyExists", format!("{plural} {name:?} already exists")));
        }
        meta["uid"] = json!(format!("uid-{}", self.revision + 1));
        meta["generation"] = json!(1);
        meta["creationTimestamp"] = json!("2023-11-14T22:13:20Z");
        if plural == "namespaces" {
            object["spec"]["finalizers"] = json!(["kubernetes"]);
            object["status"]["phase"] = json!("Active");
        }
        if plural == "pods" && object["status"]["phase"].is_null() {
            object["status"]["phase"] = json!("Pending");
        }
        self.log.push(format!("create {plural}/{name}"));
        Ok(self.store(key, object))
    }

    fn update(&mut self, key: (String, String, String), subresource: &str, mut object: Value) -> ApiResult {
        let Some(before) = self.objects.get(&key).cloned() else { return Err(missing(&key)) };
        let version = &object["metadata"]["resourceVersion"];
        if !version.is_null() && *version != before["metadata"]["resourceVersion"] {
            return Err(Failure(409, "Conflict", "the object has been modified".into()));
        }
        match subresource {
            "status" | "approval" => object["spec"] = before["spec"].clone(),
            "finalize" => object["status"] = before["status"].clone(),
            _ => object["status"] = before["status"].clone(),
        }
        for field in ["uid", "creationTimestamp", "deletionTimestamp"] {
            if !before["metadata"][field].is_null() {
                object["metadata"][field] = before["metadata"][field].clone();
            }
        }
        self.log.push(format!("update {}/{} {subresource}", key.0, key.2).trim().to_owned());
        Ok(self.store(key, object))
    }

    fn patch(
        &mut self,
        key: (String, String, String),
        subresource: &str,
        strategic: bool,
        patch: &Value,
    ) -> ApiResult {
        let Some(mut object) = self.objects.get(&key).cloned() else { return Err(missing(&key)) };
        for field in ["uid", "resourceVersion"] {
            let expected = &patch["metadata"][field];
            if !expected.is_null() && *expected != object["metadata"][field] {
                return Err(Failure(409, "Conflict", format!("{} {:?}: {field} differs", key.0, key.2)));
            }
        }
        merge(&mut object, patch, strategic);
        self.log.push(format!("patch {}/{} {subresource}", key.0, key.2).trim().to_owned());
        Ok(self.store(key, object))
    }

    fn delete(&mut self, plural: &str, namespace: &str, name: &str, options: &Value) -> ApiResult {
        let key = (plural.to_owned(), namespace.to_owned(), name.to_owned());
        let Some(mut object) = self.objects.get(&key).cloned() else { return Err(missing(&key)) };
        let uid = &options["preconditions"]["uid"];
        if !uid.is_null() && *uid != object["metadata"]["uid"] {
            return Err(Failure(409, "Conflict", "uid differs".into()));
        }
        self.log.push(format!("delete {plural}/{name}"));
        let known = object["metadata"]["finalizers"].as_array().cloned().unwrap_or_default();
        let mut finalizers: Vec<Value> = known.into();
        match options["propagationPolicy"].as_str() {
            Some("Foreground") => finalizers.push(json!("foregroundDeletion")),
            Some("Orphan") => finalizers.push(json!("orphan")),
            _ => {}
        }
        finalizers.dedup();
        object["metadata"]["finalizers"] = json!(finalizers);
        object["metadata"]["deletionTimestamp"] = json!("2023-11-14T22:13:21Z");
        self.store(key, object);
        Ok(json!({"kind": "Status", "status": "Success"}))
    }

    fn handle(
        &mut self,
        request: &http::Request<Bytes>,
    ) -> Result<Result<Value, mpsc::UnboundedReceiver<Bytes>>, Failure> {
        let path = request.uri().path();
        let query = request.uri().query().unwrap_or_default();
        self.load += u64::from(!query.contains("watch=true"));
        if let Some(failure) = self.rejected.get(path) {
            return Err(failure.clone());
        }
        let parameter =
            |name: &str| query.split('&').find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='));
        if parameter("continue").is_some() && std::mem::take(&mut self.expires_token) {
            return Err(Failure(410, "Expired", "the continue token is too old".into()));
        }
        if let Some(response) = self.served.get(path) {
            return Ok(Ok(response.clone()));
        }
        if path == "/api" || path == "/apis" {
            return Ok(Ok(discovery(path == "/api", &self.hidden, self.newer)));
        }
        let mut parts: Vec<&str> = path.trim_matches('/').split('/').collect();
        let root = if parts[0] == "api" { 2 } else { 3 };
        if parts.len() <= root {
            return Err(Failure(404, "NotFound", "the server could not find the requested resource".into()));
        }
        parts.drain(..root);
        let mut namespace = "";
        if parts[0] == "namespaces" && parts.len() > 2 && !matches!(parts[2], "status" | "finalize") {
            namespace = parts[1];
            parts.drain(..2);
        }
        let plural = parts[0];
        if self.hidden.iter().any(|hidden| hidden == plural) {
            self.refused += 1;
        }
        if !served(plural, &self.hidden) {
            return Err(Failure(404, "NotFound", "the server could not find the requested resource".into()));
        }
        let body: Value = serde_json::from_slice(request.body()).unwrap_or_default();
        let key = |name: &str| (plural.to_owned(), namespace.to_owned(), name.to_owned());
        match (request.method().as_str(), parts.get(1), parts.get(2).copied().unwrap_or_default()) {
            ("GET", None, _) if query.contains("sendInitialEvents") => {
                Err(Failure(422, "Invalid", "no watch here begins with what is there".into()))
            }
            ("GET", None, _) if query.contains("watch=true") => {
                let (sender, receiver) = mpsc::unbounded_channel();
                let from: u64 = parameter("resourceVersion").unwrap().parse().unwrap();
                for (revision, p, ns, line) in &self.history {
                    if *revision > from && p == plural && (namespace.is_empty() || ns == namespace) {
                        sender.send(line.clone()).unwrap();
                    }
                }
                self.watchers.retain(|(.., sender)| !sender.is_closed());
                self.watchers.push((plural.to_owned(), namespace.to_owned(), sender));
                Ok(Err(receiver))
            }
            ("GET", None, _) => {
                let mut items = Vec::new();
                for ((p, ns, _), object) in &self.objects {
                    if p == plural && (namespace.is_empty() || ns == namespace) {
                        items.push(object.clone());
                    }
                }
                // The token is the uid of the next page's first object.
                let is_next = |item: &Value| item["metadata"]["uid"].as_str() == parameter("continue");
                items.drain(..items.iter().position(is_next).unwrap_or_default());
                let limit = parameter("limit").map_or(usize::MAX, |limit| limit.parse().unwrap());
                let later = items.split_off(limit.min(items.len()));
                let metadata = json!({"resourceVersion": self.revision.to_string(), "remainingItemCount": later.len(),
                    "continue": later.first().map(|item| item["metadata"]["uid"].clone())});
                self.load += items.len() as u64;
                let longest = self.longest_list.entry(plural.into()).or_default();
                *longest = items.len().max(*longest);
                Ok(Ok(json!({"metadata": metadata, "items": items})))
            }
            ("GET", Some(name), "scale") if SCALED.contains(&plural) => {
                self.objects.get(&key(name)).map(scale).map(Ok).ok_or_else(|| missing(&key(name)))
            }
            ("PUT", Some(name), "scale") => {
                let mut object = self.objects.get(&key(name)).cloned().ok_or_else(|| missing(&key(name)))?;
                object["spec"]["replicas"] = body["spec"]["replicas"].clone();
                object["metadata"]["resourceVersion"] = body["metadata"]["resourceVersion"].clone();
                self.update(key(name), "", object).map(Ok)
            }
            ("GET", Some(name), "scale") => Err(missing(&key(name))),
            ("GET", Some(name), _) => {
                self.objects.get(&key(name)).cloned().map(Ok).ok_or_else(|| missing(&key(name)))
            }
            ("POST", None, _) if plural == REVIEWS => {
                let (user, review_request) =
                    (&body["spec"]["user"], &body["spec"]["resourceAttributes"]["subresource"]);
                let allowed = self.allowed.iter().any(|(who, what)| user == who && review_request == what);
                Ok(Ok(json!({"metadata": {}, "spec": {}, "status": {"allowed": allowed}})))
            }
            ("POST", None, _) if plural == "pods" && self.is_terminating(namespace) => {
                Err(Failure(403, "Forbidden", "the namespace is being terminated".into()))
            }
            ("POST", None, _) => self.create(plural, namespace, body).map(Ok),
            ("PUT", Some(name), subresource) => self.update(key(name), subresource, body).map(Ok),
            ("PATCH", Some(name), subresource) => {
                let kind = request.headers()["content-type"].to_str().unwrap();
                self.patch(key(name), subresource, kind.contains("strategic"), &body).map(Ok)
            }
            ("DELETE", Some(name), _) => self.delete(plural, namespace, name, &body).map(Ok),
            ("DELETE", None, _) => {
                let keys = self.objects.keys().filter(|key| key.0 == plural && key.1 == namespace);
                for key in keys.cloned().collect::<Vec<_>>() {
                    self.delete(plural, namespace, &key.2, &body)?;
                }
                Ok(Ok(json!({"kind": "Status"})))
            }
            other => panic!("{other:?}"),
        }
    }
}

/// Kinds with the subresource `scale`.
const SCALED: [&str; 4] = ["deployments", "replicasets", "statefulsets", "replicationcontrollers"];

fn scale(object: &Value) -> Value {
    let labels = object["spec"]["selector"]["matchLabels"].as_object().into_iter().flatten();
    let selector: Vec<_> = labels.map(|(key, value)| format!("{key}={}", value.as_str().unwrap())).collect();
    let there = object["status"]["replicas"].as_i64().unwrap_or_default();
    json!({"metadata": object["metadata"], "spec": {"replicas": object["spec"]["replicas"]},
        "status": {"replicas": there, "selector": selector.join(",")}})
}

fn missing(key: &(String, String, String)) -> Failure {
    Failure(404, "NotFound", format!("{} {:?} not found", key.0, key.2))
}

fn merge(target: &mut Value, patch: &Value, strategic: bool) {
    let Value::Object(fields) = patch else {
        *target = patch.clone();
        return;
    };
    if !target.is_object() {
        *target = json!({});
    }
    for (name, change) in fields {
        if let Some(list) = name.strip_prefix("$deleteFromPrimitiveList/") {
            let gone = change.as_array().unwrap();
            if let Some(items) = target[list].as_array_mut() {
                items.retain(|item| !gone.contains(item));
            }
            continue;
        }
        let entry = &mut target[name];
        let key = match name.as_str() {
            "conditions" => "type",
            "ownerReferences" => "uid",
            "finalizers" if strategic => {
                let list = entry.as_array().into_iter().chain(change.as_array()).flatten().cloned();
                let unique: std::collections::BTreeSet<String> =
                    list.map(|item| item.as_str().unwrap().to_owned()).collect();
                *entry = json!(unique);
                continue;
            }
            _ => "",
        };
        match change {
            Value::Null => {
                target.as_object_mut().unwrap().remove(name);
            }
            Value::Array(items) if strategic && !key.is_empty() => {
                let mut list = entry.as_array().cloned().unwrap_or_default();
                for item in items {
                    list.retain(|old| old[key] != item[key]);
                    if item["$patch"] != "delete" {
                        list.push(item.clone());
                    }
                }
                *entry = json!(list);
            }
            change => merge(entry, change, strategic),
        }
    }
}

fn served(plural: &str, hidden: &[String]) -> bool {
    KINDS.iter().any(|kind| kind.2 == plural) && !hidden.iter().any(|hidden| hidden == plural)
}

fn discovery(core: bool, hidden: &[String], newer: bool) -> Value {
    let verbs = json!(["create", "delete", "deletecollection", "get", "list", "patch", "update", "watch"]);
    let groups: std::collections::BTreeSet<&str> =
        KINDS.iter().map(|k| k.0).filter(|g| g.is_empty() == core).collect();
    let items: List = groups
        .into_iter()
        .map(|group| {
            let resources: List = KINDS
                .iter()
                .filter(|kind| kind.0 == group && served(kind.2, hidden))
                .map(|kind| {
                    let subresources: Vec<_> = SCALED
                        .iter()
                        .filter(|s| **s == kind.2)
                        .map(|_| json!({"subresource": "scale"}))
                        .collect();
                    json!({"resource": kind.2, "responseKind": {"kind": kind.3}, "verbs": verbs,
                        "subresources": subresources,
                        "scope": if kind.4 { "Namespaced" } else { "Cluster" }})
                })
                .collect();
            let versions = if newer && group == "example.com" { &["v2", "v1"][..] } else { &["v1"] };
            let versions = versions.iter().map(|version| json!({"version": version, "resources": resources}));
            json!({"metadata": {"name": group}, "versions": versions.collect::<Vec<_>>()})
        })
        .collect();
    json!({"kind": "APIGroupDiscoveryList", "items": items})
}

impl Transport for FakeServer {
    fn send(
        &self,
        request: http::Request<Bytes>,
    ) -> BoxFuture<'static, Result<http::Response<Body>, TransportError>> {
        let mut response = self.inner.lock().unwrap().handle(&request);
        if self.inner.lock().unwrap().spoiled.iter().any(|path| path == request.uri().path()) {
            response = Err(Failure(500, "InternalError", "something went wrong".into()));
        }
        let passed_on = self.inner.lock().unwrap().served.contains_key(request.uri().path());
        let slow = self.inner.lock().unwrap().slow.iter().any(|path| path == request.uri().path());
        let inner = self.inner.clone();
        Box::pin(async move {
            if slow {
                tokio::time::sleep(std::time::Duration::from_secs(30)).await;
            }
            if passed_on {
                {
                    let mut inner = inner.lock().unwrap();
                    let (now, most) = inner.asking;
                    inner.asking = (now + 1, most.max(now + 1));
                }
                tokio::task::yield_now().await;
                inner.lock().unwrap().asking.0 -= 1;
            }
            let (code, body) = match response {
                Ok(Ok(value)) => (200, client::full_body(value.to_string())),
                Ok(Err(receiver)) => {
                    let stream = futures::stream::unfold(receiver, |mut receiver| async move {
                        let bytes = receiver.recv().await?;
                        Some((Ok(http_body::Frame::data(bytes)), receiver))
                    });
                    (200, StreamBody::new(stream).boxed_unsync())
                }
                Err(Failure(code, reason, message)) => {
                    // A failure that is about an object begins with its resource, and quotes its name.
                    let kind = message.split_once(" \"").map(|(plural, _)| plural);
                    let name = message.split('"').nth(1).unwrap_or_default().to_owned();
                    let causes = (code == 403).then(|| json!([{"reason": "NamespaceTerminating"}]));
                    let status = json!({"kind": "Status", "code": code, "reason": reason, "message": message,
                        "details": {"kind": kind.unwrap_or_default(), "name": name, "causes": causes.unwrap_or(json!([]))}});
                    (code, client::full_body(status.to_string()))
                }
            };
            Ok(http::Response::builder().status(code).body(body).unwrap())
        })
    }
}
