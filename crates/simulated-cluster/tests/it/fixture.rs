//! A cluster in a temporary directory, and a blocking client for it.

use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use client::{Access, Client, HttpTransport, Secret};
use http_body_util::BodyExt as _;
use simulated_cluster::{Config, Node, SimulatedCluster};
use tempfile::TempDir;
use tokio::runtime::Runtime;
use tree::{Value, json};

pub const PODS: &str = "/api/v1/namespaces/default/pods";
pub const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";
pub const EVENTS: &str = "/api/v1/namespaces/default/events";
pub const HOUR: Duration = Duration::from_secs(3600);

pub struct Fixture {
    pub cluster: SimulatedCluster,
    pub runtime: Runtime,
    pub client: Client,
    server: String,
    config: Config,
    directory: TempDir,
}

impl Fixture {
    pub fn start(nodes: usize) -> Fixture {
        Fixture::with(nodes, None, |_| {})
    }

    pub fn with(nodes: usize, from: Option<&Path>, change: impl FnOnce(&mut Config)) -> Fixture {
        let directory = tempfile::tempdir().unwrap();
        let mut config = Config {
            directory: directory.path().join("cluster"),
            nodes: (0..nodes)
                .map(|index| Node { name: format!("node-{index}"), ..Node::default() })
                .collect(),
            pod_cidr: "10.244.0.0/16".into(),
            service_cidr: "10.96.0.0/16".into(),
            api_server_args: Vec::new(),
            controller_args: Vec::new(),
            scheduler_args: Vec::new(),
        };
        change(&mut config);
        Fixture::open(config, directory, from)
    }

    fn open(config: Config, directory: TempDir, from: Option<&Path>) -> Fixture {
        linux::disk::skip_syncs();
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let server = format!("https://{}", listener.local_addr().unwrap());
        let cluster = SimulatedCluster::start(config.clone(), listener, from).unwrap();
        let client = connect(&cluster, &server, None);
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        Fixture { cluster, runtime, client, server, config, directory }
    }

    pub fn restart(self) -> Fixture {
        self.cluster.stop();
        Fixture::open(self.config, self.directory, None)
    }

    /// Takes the cluster's current credentials, or else the token.
    pub fn reconnect(&mut self, token: Option<&str>) {
        self.client = connect(&self.cluster, &self.server, token);
    }

    pub fn snapshot(&self) -> PathBuf {
        let path = self.directory.path().join("snapshot");
        self.cluster.snapshot(&path).unwrap();
        path
    }

    /// The response's code and body.
    pub fn send(&self, method: &str, path: &str, body: &Value) -> (u16, Value) {
        let kind = if method == "PATCH" { "application/merge-patch+json" } else { "application/json" };
        let request = http::Request::builder().method(method).uri(path).header("content-type", kind);
        let body = if body.is_null() { String::new() } else { body.to_string() };
        self.runtime.block_on(async {
            let response = self.client.raw(request.body(body.into()).unwrap()).await.unwrap();
            let code = response.status().as_u16();
            let bytes = response.into_body().collect().await.unwrap().to_bytes();
            // As upstream, a path that is not served yet gets no Status. A new CRD's path is one.
            if code == 404 && bytes.starts_with(b"404 ") {
                return (code, Value::Null);
            }
            (code, serde_json::from_slice(&bytes).unwrap())
        })
    }

    pub fn must(&self, method: &str, path: &str, body: Value) -> Value {
        let (code, response) = self.send(method, path, &body);
        assert!(code < 300, "{method} {path}: {response}");
        response
    }

    /// The object, or the Status of the failure.
    pub fn get(&self, path: &str) -> Value {
        self.send("GET", path, &Value::Null).1
    }

    pub fn wait(&self, path: &str, holds: impl Fn(&Value) -> bool) -> Value {
        eventually(|| Some(self.get(path)).filter(&holds), || self.get(path).to_string())
    }

    pub fn wait_until_gone(&self, path: &str) {
        self.wait(path, |status| status["reason"] == "NotFound");
    }

    /// Creates a pod with these annotations and further fields of its spec, and returns its path.
    pub fn pod(&self, name: &str, annotations: Value, mut spec: Value) -> String {
        spec["containers"] = containers();
        self.must(
            "POST",
            PODS,
            json!({"metadata": {"name": name, "annotations": annotations}, "spec": spec}),
        );
        format!("{PODS}/{name}")
    }

    pub fn simulate(&self, path: &str, value: Option<&str>) {
        self.must("PATCH", path, json!({"metadata": {"annotations": {"corten.dev/simulate": value}}}));
    }
}

fn connect(cluster: &SimulatedCluster, server: &str, token: Option<&str>) -> Client {
    let (credentials, inline) = (cluster.credentials(), |text: &str| Secret::Inline(text.into()));
    let access = Access {
        server: server.into(),
        certificate_authority: Some(inline(&credentials.ca)),
        client_certificate: token.is_none().then(|| inline(&credentials.certificate)),
        client_key: token.is_none().then(|| inline(&credentials.key)),
        token: token.map(inline),
        ..Access::default()
    };
    Client::new(Arc::new(HttpTransport::new(access).unwrap()), "test")
}

pub fn eventually<T>(mut attempt: impl FnMut() -> Option<T>, describe: impl Fn() -> String) -> T {
    let begun = Instant::now();
    loop {
        if let Some(result) = attempt() {
            return result;
        }
        assert!(begun.elapsed() < Duration::from_secs(60), "timed out: {}", describe());
        std::thread::sleep(Duration::from_millis(10));
    }
}

pub fn containers() -> Value {
    json!([{"name": "c", "image": "any"}])
}

pub fn items(list: &Value) -> Vec<Value> {
    list["items"].as_array().into_iter().flatten().cloned().collect()
}

pub fn condition<'a>(object: &'a Value, kind: &str) -> &'a str {
    let mut all = object["status"]["conditions"].as_array().into_iter().flatten();
    all.find(|it| it["type"] == kind).and_then(|it| it["status"].as_str()).unwrap_or_default()
}

pub fn is_ready(object: &Value) -> bool {
    condition(object, "Ready") == "True"
}

pub fn restarts(pod: &Value) -> i64 {
    pod["status"]["containerStatuses"][0]["restartCount"].as_i64().unwrap_or_default()
}
