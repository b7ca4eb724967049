//! Tests of the recorder and the endpoint through the whole server, with a given clock and given kubelets.

use std::sync::atomic::{AtomicI64, AtomicU8, Ordering};

use apimachinery::{clock::Entropy, status::Status};
use etcd::disk::SimDisk;
use futures::FutureExt as _;
use http::Method;
use jiff::Timestamp;
use tree::json;

use super::*;
use crate::request::UserInfo;
use crate::state::ApiServer;

const START: i64 = 1_700_006_400;
const PODS: &str = "/api/v1/namespaces/a/pods";
const WEB: &str = "group=apps&resource=deployments&namespace=a&name=web";

struct ManualClock(AtomicI64);

impl Clock for ManualClock {
    fn now(&self) -> Timestamp {
        Timestamp::from_second(self.0.load(Ordering::Relaxed)).unwrap()
    }
}

struct Counter(AtomicU8);

impl Entropy for Counter {
    fn fill(&self, bytes: &mut [u8]) {
        bytes.fill(self.0.fetch_add(1, Ordering::Relaxed));
    }
}

struct Fixture {
    server: Arc<ApiServer>,
    clock: Arc<ManualClock>,
    replica_set: Value,
}

fn owned_by(name: &str, owner: &Value) -> Value {
    let reference = json!({"apiVersion": "apps/v1", "kind": owner["kind"], "name": owner["metadata"]["name"],
        "uid": owner["metadata"]["uid"], "controller": true});
    json!({"name": name, "ownerReferences": [reference]})
}

impl Fixture {
    /// The nodes `fast` and `hung`, and the Deployment `a/web` with a ReplicaSet.
    #[allow(clippy::disallowed_methods, reason = "a test gives the writer its thread")]
    async fn new() -> Self {
        let (store, writer) = etcd::Store::open(etcd::Config::default(), Arc::new(SimDisk::new())).unwrap();
        std::thread::spawn(move || writer.run(|| Duration::ZERO));
        let usage = Config {
            disk: Arc::new(SimDisk::new()),
            retention: Duration::from_secs(86_400),
            interval: INTERVAL,
        };
        let config =
            crate::server::Config { usage: Some(usage), ..crate::server::Config::new(Default::default()) };
        let clock = Arc::new(ManualClock(START.into()));
        let server = ApiServer::build(config, store, clock.clone(), Arc::new(Counter(1.into())));
        server.ready.store(true, Ordering::Release);
        let mut fixture = Self { server, clock, replica_set: Value::Null };
        fixture.post("/api/v1/namespaces", json!({"metadata": {"name": "a"}})).await;
        fixture.post("/api/v1/namespaces/a/serviceaccounts", json!({"metadata": {"name": "default"}})).await;
        for name in ["fast", "hung"] {
            let status = json!({"conditions": [{"type": "Ready", "status": "True"}]});
            fixture.post("/api/v1/nodes", json!({"metadata": {"name": name}, "status": status})).await;
        }
        let template = json!({"metadata": {"labels": {"a": "b"}}, "spec": {"containers": [{"name": "app", "image": "i"}]}});
        let spec = json!({"selector": {"matchLabels": {"a": "b"}}, "template": template});
        let workload = |metadata: Value| json!({"metadata": metadata, "spec": spec.clone()});
        let web =
            fixture.post("/apis/apps/v1/namespaces/a/deployments", workload(json!({"name": "web"}))).await;
        fixture.replica_set =
            fixture.post("/apis/apps/v1/namespaces/a/replicasets", workload(owned_by("web-1", &web))).await;
        fixture
    }

    async fn send(&self, method: Method, path: &str, body: Option<&Value>) -> Value {
        self.server.call(UserInfo::loopback(), method, path, body).await.unwrap()
    }

    async fn post(&self, path: &str, object: Value) -> Value {
        self.send(Method::POST, path, Some(&object)).await
    }

    async fn create_pod(&self, name: &str, node: &str) -> Value {
        let container = json!({"name": "app", "image": "i", "resources": {"limits": {"memory": "1Mi"}}});
        let spec = json!({"nodeName": node, "terminationGracePeriodSeconds": 0, "containers": [container]});
        self.post(PODS, json!({"metadata": owned_by(name, &self.replica_set), "spec": spec})).await;
        self.send(
            Method::PATCH,
            &format!("{PODS}/{name}/status"),
            Some(&json!({"status": {"phase": "Running"}})),
        )
        .await
    }

    async fn recorder(&self) -> Recorder<'_> {
        Recorder::load(self.server.usage.as_ref().unwrap(), &|error| assert!(error.is_none(), "{error:?}"))
            .await
    }

    /// The node `fast` reports 1 MiB for each of the pods.
    async fn pass_minutes(&self, recorder: &mut Recorder<'_>, minutes: usize, pods: &[&Value]) {
        tokio::time::pause();
        for _ in 0..minutes {
            let began = tokio::time::Instant::now();
            self.clock.0.fetch_add(60, Ordering::Relaxed);
            let now = self.clock.now().to_string();
            let usage = json!({"name": "app", "startTime": now.as_str(),
                "cpu": {"time": now.as_str(), "usageCoreNanoSeconds": 1},
                "memory": {"workingSetBytes": 1 << 20, "rssBytes": 1 << 20}});
            let pods = pods
                .iter()
                .map(|pod| json!({"podRef": {"uid": pod["metadata"]["uid"]}, "containers": [usage.clone()]}));
            let summary =
                Bytes::from(json!({"node": usage.clone(), "pods": Vec::from_iter(pods)}).to_string());
            let fetch = |node: &Value| match node["metadata"]["name"] == "fast" {
                true => std::future::ready(Ok(summary.clone())).boxed(),
                false => std::future::pending().boxed(),
            };
            recorder.record(&fetch).await;
            tokio::time::sleep_until(began + INTERVAL).await;
        }
        tokio::time::resume();
    }

    async fn query_as(&self, user: UserInfo, query: &str) -> Result<Value, Status> {
        self.server.call(user, Method::GET, &format!("{PATH}?{query}"), None).await
    }

    /// The values of the last hour, without gaps.
    async fn line(&self, query: &str, name: &str) -> Vec<f64> {
        let response =
            self.query_as(UserInfo::loopback(), &format!("{query}&sinceSeconds=3600")).await.unwrap();
        objects::items(&response["lines"][name]).iter().filter_map(Value::as_f64).collect()
    }

    async fn mebibytes(&self, query: &str) -> Vec<f64> {
        self.line(query, "memoryBytes").await.iter().map(|bytes| bytes / 1_048_576.0).collect()
    }
}

impl Drop for Fixture {
    fn drop(&mut self) {
        self.server.storage.store().stop();
    }
}

#[tokio::test]
async fn a_workload_outlives_its_pods_a_hung_node_and_a_restart() {
    let fixture = Fixture::new().await;
    let (first, second) = (fixture.create_pod("p", "fast").await, fixture.create_pod("q", "fast").await);
    let mut recorder = fixture.recorder().await;
    fixture.pass_minutes(&mut recorder, 3, &[&first, &second]).await;
    for name in ["p", "q"] {
        fixture.send(Method::DELETE, &format!("{PODS}/{name}"), None).await;
    }
    let (successor, _) = (fixture.create_pod("p", "fast").await, fixture.create_pod("r", "hung").await);
    fixture.pass_minutes(&mut recorder, 1, &[&successor]).await;
    for query in [WEB, "resource=pods&namespace=a&namespace=gone", "resource=namespaces&name=a"] {
        assert_eq!(fixture.mebibytes(query).await, [2.0, 2.0, 1.0], "{query}");
        assert_eq!(fixture.line(query, "partial").await, [0.0, 0.0, 1.0], "{query}");
    }
    assert_eq!(fixture.mebibytes("resource=pods&namespace=a&name=p").await, [1.0]);
    assert_eq!(fixture.line("resource=nodes", "partial").await, [1.0; 3]);
    assert!(fixture.mebibytes("resource=nodes&name=hung").await.is_empty());

    let revision = fixture.server.storage.store().revision();
    recorder.save().await;
    drop(fixture.recorder().await);
    assert_eq!(fixture.mebibytes(WEB).await, [2.0; 3]);
    assert_eq!(fixture.server.storage.store().revision(), revision);
}

#[tokio::test]
async fn a_clock_that_is_briefly_in_the_past_loses_nothing() {
    let fixture = Fixture::new().await;
    let mut recorder = fixture.recorder().await;
    fixture.pass_minutes(&mut recorder, 4, &[]).await;
    for (minutes, expected) in [(3, 3), (12, 0)] {
        let now = fixture.clock.0.swap(1_000_020, Ordering::Relaxed);
        fixture.pass_minutes(&mut recorder, minutes, &[]).await;
        fixture.clock.0.store(now, Ordering::Relaxed);
        assert_eq!(fixture.mebibytes("resource=nodes").await.len(), expected, "{minutes}");
    }
}

#[tokio::test]
async fn a_user_sees_only_what_rbac_allows() {
    let fixture = Fixture::new().await;
    let pod = fixture.create_pod("p", "fast").await;
    fixture.pass_minutes(&mut fixture.recorder().await, 2, &[&pod]).await;
    let rbac = "/apis/rbac.authorization.k8s.io/v1/namespaces/a";
    for (user, verbs, resources) in [
        ("all", json!(["get", "list"]), "*"),
        ("apps", json!(["get"]), "deployments"),
        ("pod", json!(["get"]), "pods"),
    ] {
        let rule = json!({"apiGroups": ["*"], "resources": [resources], "verbs": verbs});
        fixture.post(&format!("{rbac}/roles"), json!({"metadata": {"name": user}, "rules": [rule]})).await;
        let binding = json!({"metadata": {"name": user}, "subjects": [{"kind": "User", "name": user}],
            "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "Role", "name": user}});
        fixture.post(&format!("{rbac}/rolebindings"), binding).await;
    }
    for (user, query, code) in [
        ("all", WEB, 200),
        ("all", "resource=pods&namespace=a", 200),
        ("all", "resource=pods&namespace=a&namespace=b", 403),
        ("all", "resource=namespaces&name=b&namespace=a", 403),
        ("all", "resource=nodes&namespace=a", 403),
        ("all", "resource=nodes&name=fast&namespace=a", 403),
        ("apps", WEB, 403),
        ("pod", "resource=pods&namespace=a&name=p", 200),
        ("pod", "resource=pods&namespace=a", 403),
        ("system:anonymous", "view=trends", 403),
        ("all", "resource=pods", 400),
        ("all", "resource=pods&name=p", 400),
        ("all", "resource=secrets&namespace=a&name=s", 400),
        ("all", "resource=pods&namespace=a&sinceSeconds=-1", 400),
        ("all", "view=other", 400),
    ] {
        let response = fixture.query_as(UserInfo::new(user, &[]), query).await;
        assert_eq!(response.map_or_else(|status| status.code, |_| 200), code, "{user} {query}");
    }
    for (user, count) in [("all", 1), ("pod", 0)] {
        let response = fixture.query_as(UserInfo::new(user, &[]), "view=trends").await.unwrap();
        assert_eq!(objects::items(&response["trends"]).len(), count, "{user}");
    }
}
