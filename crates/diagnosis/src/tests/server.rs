//! An API server that serves a recorded state; see testdata/record.

use std::sync::{Arc, Mutex};

use apimachinery::clock::Clock;
use apimachinery::labels::Selector;
use apimachinery::percent;
use bytes::Bytes;
use client::{ApiResource, Body, Client, Gvr, Transport, TransportError, full_body};
use futures::future::BoxFuture;
use jiff::Timestamp;
use tree::{Value, json};

use crate::fields::Fields;
use crate::report::ObjectRef;
use crate::{Error, Report, Scope};

#[derive(Clone)]
pub struct Recorded {
    pub now: Timestamp,
    pub objects: Vec<Value>,
    /// The resources that get 403; `log` for logs, and `proxy` for a kubelet's summary.
    pub forbidden: Vec<&'static str>,
    /// `None` on a cluster that records no usage.
    pub trends: Option<Vec<Value>>,
    pub requests: Arc<Mutex<Vec<String>>>,
}

fn plural(object: &Value) -> String {
    match object.kind().to_lowercase() {
        kind if kind.ends_with('s') => kind + "es",
        kind => kind.replace("policy", "policie") + "s",
    }
}

impl Recorded {
    pub fn broken() -> Recorded {
        let empty = Recorded {
            now: Timestamp::UNIX_EPOCH,
            objects: Vec::new(),
            forbidden: Vec::new(),
            trends: None,
            requests: Arc::default(),
        };
        empty.with_recording(include_str!("../../testdata/broken.jsonl"))
    }

    pub fn drained() -> Recorded {
        Recorded::broken().with_recording(include_str!("../../testdata/drained.jsonl"))
    }

    fn with_recording(mut self, lines: &str) -> Recorded {
        let mut values = lines.lines().map(|line| line.parse::<Value>().unwrap());
        self.now = values.next().unwrap().as_str().unwrap().parse().unwrap();
        values.fold(self, Recorded::with)
    }

    /// Adds or replaces an object.
    pub fn with(mut self, object: Value) -> Recorded {
        self.objects.retain(|other| {
            other.name() != object.name() || ObjectRef::from(other) != ObjectRef::from(&object)
        });
        self.objects.push(object);
        self
    }

    /// The first object whose `NAMESPACE KIND/NAME` is this, or starts with this if it ends with a hyphen.
    pub fn object(&mut self, needle: &str) -> &mut Value {
        let matches = |object: &&mut Value| {
            let name = format!("{} {}", object.namespace(), ObjectRef::from(&**object));
            name.trim() == needle || needle.ends_with('-') && name.trim().starts_with(needle)
        };
        self.objects.iter_mut().find(matches).unwrap_or_else(|| panic!("there is no {needle}"))
    }

    pub fn diagnose(&self, scope: Scope) -> Result<Report, Error> {
        let server = Arc::new(self.clone());
        let run = crate::gather::run(Client::new(server.clone(), "test"), scope, server);
        tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap().block_on(run)
    }

    pub fn why(&mut self, object: &str) -> Report {
        let object = self.object(object).clone();
        let (group, version) = object.text("apiVersion").split_once('/').unwrap_or(("", "v1"));
        let resource = ApiResource {
            gvr: Gvr::new(group.to_owned(), version.to_owned(), plural(&object)),
            kind: object.kind().to_owned(),
            namespaced: !object.namespace().is_empty(),
            verbs: Vec::new(),
            subresources: Vec::new(),
            preferred: true,
        };
        let (namespace, name) = (object.namespace().to_owned(), object.name().to_owned());
        self.diagnose(Scope::Object { resource, namespace, name }).unwrap()
    }

    fn respond(&self, uri: &http::Uri) -> (u16, String) {
        let parameter = |name: &str| {
            let mut pairs =
                uri.query().unwrap_or_default().split('&').filter_map(|pair| pair.split_once('='));
            pairs
                .find(|(key, _)| *key == name)
                .map(|(_, value)| percent::decode(value, false))
                .unwrap_or_default()
        };
        let segments: Vec<&str> = uri.path().split('/').skip(1).collect();
        let rest = match segments.as_slice() {
            ["api"] => return (200, json!({"versions": ["v1"]}).to_string()),
            ["corten", "v1", "usage"] => {
                let Some(trends) = self.trends.clone() else { return (403, String::new()) };
                let start = (self.now - jiff::SignedDuration::from_hours(24)).to_string();
                let list = json!({"start": start, "stepSeconds": 300, "trends": trends, "isComplete": true});
                return (200, list.to_string());
            }
            ["apis"] => return (200, "{}".to_owned()),
            ["api", "v1"] => {
                let resource =
                    json!({"name": "configmaps", "kind": "ConfigMap", "namespaced": true, "verbs": []});
                return (200, json!({"resources": [resource]}).to_string());
            }
            ["api", _, rest @ ..] | ["apis", _, _, rest @ ..] => rest,
            _ => panic!("{uri}"),
        };
        let (namespace, rest) = match rest {
            ["namespaces", namespace, rest @ ..] if !rest.is_empty() => (*namespace, rest),
            _ => ("", rest),
        };
        if self.forbidden.contains(rest.get(2).unwrap_or(&rest[0])) {
            return (403, String::new());
        }
        let selector = Selector::parse(&parameter("labelSelector")).unwrap();
        let mut objects = self.objects.iter().filter(|object| {
            plural(object) == rest[0]
                && ["", object.namespace()].contains(&namespace)
                && selector.matches_object(object)
        });
        let Some(name) = rest.get(1) else {
            let (start, limit) =
                (parameter("continue").parse().unwrap_or(0), parameter("limit").parse().unwrap());
            let items: Vec<Value> = objects.skip(start).take(limit).cloned().collect();
            let next = (items.len() == limit).then(|| (start + limit).to_string());
            return (200, json!({"metadata": {"continue": next}, "items": items}).to_string());
        };
        match objects.find(|object| object.name() == *name) {
            Some(pod) if rest.len() == 3 => (200, pod.text("log").to_owned()),
            Some(node) if rest.len() == 5 => (200, node.at("summary").to_string()),
            Some(object) => (200, object.to_string()),
            None => (404, String::new()),
        }
    }
}

impl Transport for Recorded {
    fn send(
        &self,
        request: http::Request<Bytes>,
    ) -> BoxFuture<'static, Result<http::Response<Body>, TransportError>> {
        assert_eq!(request.method(), "GET");
        self.requests.lock().unwrap().push(request.uri().to_string());
        // The server's reads do not count.
        let (reads, (code, body)) = (super::FIELD_READS.get(), self.respond(request.uri()));
        super::FIELD_READS.set(reads);
        Box::pin(async move { Ok(http::Response::builder().status(code).body(full_body(body)).unwrap()) })
    }
}

impl Clock for Recorded {
    fn now(&self) -> Timestamp {
        self.now
    }
}
