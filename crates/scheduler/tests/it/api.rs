//! An in-memory API server with what the scheduler uses: lists, watches, bindings, statuses and events.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use client::{Body, Client, Transport, TransportError};
use futures::future::BoxFuture;
use http_body_util::{BodyExt, StreamBody};
use tokio::sync::mpsc;
use tree::{Value, json};

#[derive(Clone, Default)]
pub struct Api {
    inner: Arc<Mutex<ServerState>>,
}

#[derive(Default)]
struct ServerState {
    revision: u64,
    /// By resource and name; all pods are in one namespace.
    objects: BTreeMap<(String, String), Value>,
    watchers: Vec<(String, mpsc::UnboundedSender<Bytes>)>,
    /// `reason about: message`.
    events: Vec<String>,
    /// The error responses for the next bindings, after which bindings succeed.
    refusals: VecDeque<(u16, &'static str)>,
    bindings: usize,
    /// The pod whose status cannot be written.
    unwritable: &'static str,
    silent: Outage,
    /// The delay of the next write to a pod's status.
    delay: Option<Duration>,
    /// The delay of the next write to a claim's status.
    claim_delay: Option<Duration>,
}

/// The simulated outage for bindings and for reads of a pod.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub enum Outage {
    #[default]
    Never,
    /// Requests take effect, but bindings get no response.
    AfterBinding,
    /// No request reaches the server.
    Always,
}

impl ServerState {
    fn put(&mut self, resource: &str, mut object: Value) -> Value {
        self.revision += 1;
        let name = object["metadata"]["name"].as_str().unwrap().to_owned();
        let meta = object["metadata"].as_object_mut().unwrap();
        meta.insert("resourceVersion".into(), self.revision.to_string().into());
        meta.entry("uid").or_insert_with(|| format!("{name}-{}", self.revision).into());
        let before = self.objects.insert((resource.to_owned(), name), object.clone());
        self.notify(resource, if before.is_some() { "MODIFIED" } else { "ADDED" }, &object);
        object
    }

    fn notify(&mut self, resource: &str, kind: &str, object: &Value) {
        let line = Bytes::from(format!("{}\n", json!({"type": kind, "object": object})));
        self.watchers
            .retain(|(subscribed, watcher)| subscribed != resource || watcher.send(line.clone()).is_ok());
    }

    /// Writes to claims: whole ones, and their statuses alone.
    fn claim(&mut self, method: &str, path: &[&str], body: Value) -> Result<Value, (u16, &'static str)> {
        let [name, part @ ..] = path else {
            let mut new = body;
            new["metadata"]["name"] =
                format!("{}1", new["metadata"]["generateName"].as_str().unwrap()).into();
            return Ok(self.put("resourceclaims", new));
        };
        let key = ("resourceclaims".to_owned(), (*name).to_owned());
        let mut claim = self.objects.get(&key).cloned().ok_or((404, "NotFound"))?;
        if method == "GET" {
            return Ok(claim);
        }
        if method == "PATCH" {
            let gone = &body["status"]["reservedFor"][0]["uid"];
            claim["status"]["reservedFor"].as_array_mut().unwrap().retain(|user| user["uid"] != *gone);
            return Ok(self.put("resourceclaims", claim));
        }
        if body["metadata"]["resourceVersion"] != claim["metadata"]["resourceVersion"] {
            return Err((409, "Conflict"));
        }
        match part {
            ["status"] => claim["status"] = body["status"].clone(),
            _ => claim["metadata"] = body["metadata"].clone(),
        }
        Ok(self.put("resourceclaims", claim))
    }

    fn handle(&mut self, request: &http::Request<Bytes>) -> Result<Value, (u16, &'static str)> {
        let body: Value = serde_json::from_slice(request.body()).unwrap_or_default();
        let path: Vec<&str> = request.uri().path().trim_matches('/').split('/').collect();
        match path.as_slice() {
            ["api", "v1", resource] | ["apis", _, _, resource] => {
                let items =
                    self.objects.iter().filter(|((of, _), _)| of == resource).map(|(_, object)| object);
                let items: Vec<&Value> = items.collect();
                Ok(json!({"metadata": {"resourceVersion": self.revision.to_string()}, "items": items}))
            }
            ["api", "v1", "namespaces", _, "pods", name] => {
                let key = ("pods".to_owned(), (*name).to_owned());
                let mut pod = self.objects.get(&key).cloned().ok_or((404, "NotFound"))?;
                if request.method() == "DELETE" {
                    pod["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z".into();
                    pod = self.put("pods", pod);
                }
                Ok(pod)
            }
            ["api", "v1", "namespaces", _, "pods", name, "binding"] => {
                self.bindings += 1;
                if let Some(refusal) = self.refusals.pop_front() {
                    return Err(refusal);
                }
                let key = ("pods".to_owned(), (*name).to_owned());
                let mut pod = self.objects.get(&key).cloned().ok_or((404, "NotFound"))?;
                assert_eq!(pod["metadata"]["uid"], body["metadata"]["uid"]);
                assert_eq!(pod["spec"]["nodeName"], Value::Null, "{name} is bound already");
                pod["spec"]["nodeName"] = body["target"]["name"].clone();
                self.put("pods", pod);
                Ok(json!({"kind": "Status", "status": "Success"}))
            }
            ["api", "v1", "namespaces", _, "pods", name, "status"] => {
                if self.unwritable == *name {
                    return Err((500, "InternalError"));
                }
                let key = ("pods".to_owned(), (*name).to_owned());
                let mut pod = self.objects.get(&key).cloned().ok_or((404, "NotFound"))?;
                let (status, changes) = (&mut pod["status"], body["status"].as_object().unwrap());
                for (name, value) in changes {
                    status[name] = value.clone();
                }
                self.put("pods", pod.clone());
                Ok(pod)
            }
            ["apis", _, _, "namespaces", _, "resourceclaims", rest @ ..] => {
                self.claim(request.method().as_str(), rest, body)
            }
            ["apis", _, _, "namespaces", _, "podgroups", name, "status"] => {
                let key = ("podgroups".to_owned(), (*name).to_owned());
                let mut group = self.objects.get(&key).cloned().ok_or((404, "NotFound"))?;
                group["status"] = body["status"].clone();
                Ok(self.put("podgroups", group))
            }
            ["api", "v1", "persistentvolumes", _] => Ok(self.put("persistentvolumes", body)),
            ["api", "v1", "namespaces", _, "events", ..] => {
                let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
                if body["reason"].is_string() {
                    let about = text(&body["involvedObject"]["name"]);
                    self.events.push(format!(
                        "{} {about}: {}",
                        text(&body["reason"]),
                        text(&body["message"])
                    ));
                }
                Ok(json!({"metadata": {}}))
            }
            other => panic!("{other:?}"),
        }
    }
}

impl Api {
    pub fn client(&self) -> Client {
        Client::new(Arc::new(self.clone()), "test")
    }

    pub fn put(&self, resource: &str, object: Value) {
        self.inner.lock().unwrap().put(resource, object);
    }

    pub fn delete(&self, resource: &str, name: &str) {
        let mut inner = self.inner.lock().unwrap();
        let gone = inner.objects.remove(&(resource.to_owned(), name.to_owned())).unwrap();
        inner.revision += 1;
        inner.notify(resource, "DELETED", &gone);
    }

    pub fn get(&self, resource: &str, name: &str) -> Value {
        self.inner.lock().unwrap().objects[&(resource.to_owned(), name.to_owned())].clone()
    }

    pub fn pod(&self, name: &str) -> Value {
        self.get("pods", name)
    }

    /// Refuses the next binding.
    pub fn refuse(&self, code: u16, reason: &'static str) {
        self.inner.lock().unwrap().refusals.push_back((code, reason));
    }

    /// From now on, status writes fail for this pod only.
    pub fn refuse_status(&self, pod: &'static str) {
        self.inner.lock().unwrap().unwritable = pod;
    }

    /// Delays the next write to a pod's status.
    pub fn delay_status(&self, seconds: u64) {
        self.inner.lock().unwrap().delay = Some(Duration::from_secs(seconds));
    }

    /// Delays the next write to a claim's status. It takes effect even if the caller stops waiting.
    pub fn delay_claim(&self, seconds: u64) {
        self.inner.lock().unwrap().claim_delay = Some(Duration::from_secs(seconds));
    }

    /// Sets the outage from now on.
    pub fn set_outage(&self, silent: Outage) {
        self.inner.lock().unwrap().silent = silent;
    }

    pub fn events(&self) -> Vec<String> {
        self.inner.lock().unwrap().events.clone()
    }

    /// The number of binding requests.
    pub fn is_watched(&self, resource: &str) -> bool {
        self.inner.lock().unwrap().watchers.iter().any(|(watched, _)| watched == resource)
    }

    pub fn bindings(&self) -> usize {
        self.inner.lock().unwrap().bindings
    }
}

impl Transport for Api {
    fn send(
        &self,
        request: http::Request<Bytes>,
    ) -> BoxFuture<'static, Result<http::Response<Body>, TransportError>> {
        let mut inner = self.inner.lock().unwrap();
        let path = request.uri().path();
        let tells = path.contains("/pods/") && path.ends_with("/status");
        if let Some(delay) = inner.delay.take_if(|_| tells) {
            let api = self.clone();
            return Box::pin(async move {
                tokio::time::sleep(delay).await;
                api.send(request).await
            });
        }
        let allocates = path.contains("/resourceclaims/") && path.ends_with("/status");
        if let Some(delay) = inner.claim_delay.take_if(|_| allocates) {
            let api = self.clone();
            let response = tokio::spawn(async move {
                tokio::time::sleep(delay).await;
                api.send(request).await
            });
            return Box::pin(async move { response.await.unwrap() });
        }
        let binds = path.ends_with("/binding");
        let asks = request.method() == "GET" && path.contains("/pods/");
        let lost = match inner.silent {
            Outage::Never => false,
            Outage::AfterBinding => binds && inner.handle(&request).is_ok(),
            Outage::Always => binds || asks,
        };
        if lost {
            let source = "the connection was closed".into();
            return Box::pin(
                async move { Err(TransportError::Connect { address: "api".to_owned(), source }) },
            );
        }
        let query = request.uri().query().unwrap_or_default();
        let response = if query.contains("sendInitialEvents") {
            let status = json!({"kind": "Status", "code": 422, "reason": "Invalid"});
            (422, client::full_body(status.to_string()))
        } else if query.contains("watch=true") {
            let (sender, receiver) = mpsc::unbounded_channel();
            let resource = request.uri().path().rsplit('/').next().unwrap_or_default().to_owned();
            inner.watchers.push((resource, sender));
            let stream = futures::stream::unfold(
                receiver,
                |mut receiver: mpsc::UnboundedReceiver<Bytes>| async move {
                    let bytes = receiver.recv().await?;
                    Some((Ok(http_body::Frame::data(bytes)), receiver))
                },
            );
            (200, StreamBody::new(stream).boxed_unsync())
        } else {
            match inner.handle(&request) {
                Ok(value) => (200, client::full_body(value.to_string())),
                Err((code, reason)) => {
                    let status = json!({"kind": "Status", "code": code, "reason": reason, "message": reason});
                    (code, client::full_body(status.to_string()))
                }
            }
        };
        Box::pin(async move {
            // Yield to other tasks, as a network request would.
            tokio::task::yield_now().await;
            Ok(http::Response::builder().status(response.0).body(response.1).unwrap())
        })
    }
}
