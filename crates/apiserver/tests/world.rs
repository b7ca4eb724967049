//! The test fixture: a server with its store, a manual clock, and randomness from a counter.

use std::{
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicI64, AtomicU64, Ordering},
    },
    thread::JoinHandle,
};

use apimachinery::clock::{Clock, Entropy};
use apiserver::authentication;
use apiserver::body::{Body, body};
use apiserver::request::Peer;
use apiserver::request::UserInfo;
use apiserver::server::{ApiServer, Config};
use http::{HeaderMap, Request, Response};
use http_body_util::BodyExt;
use jiff::Timestamp;
use tree::{Map, Value, json};

pub struct ManualClock(AtomicI64);

impl Clock for ManualClock {
    fn now(&self) -> Timestamp {
        Timestamp::from_second(self.0.load(Ordering::Relaxed)).unwrap()
    }
}

struct Counter(AtomicU64);

impl Entropy for Counter {
    fn fill(&self, bytes: &mut [u8]) {
        for chunk in bytes.chunks_mut(8) {
            let mut z = self.0.fetch_add(0x9e37_79b9_7f4a_7c15, Ordering::Relaxed);
            z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
            z ^= z >> 27;
            chunk.copy_from_slice(&z.to_le_bytes()[..chunk.len()]);
        }
    }
}

pub struct World {
    pub server: Arc<ApiServer>,
    pub store: etcd::Store,
    pub clock: Arc<ManualClock>,
    writer: Option<JoinHandle<()>>,
    _directory: tempfile::TempDir,
}

/// How long a test polls for an event. It only ends a test that hangs.
pub const POLL_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(120);

/// A response.
pub struct TestResponse {
    pub code: u16,
    pub headers: HeaderMap,
    pub text: String,
}

impl TestResponse {
    pub fn json(&self) -> Value {
        serde_json::from_str(&self.text).unwrap_or_else(|e| panic!("{e}: {}", self.text))
    }

    /// The object of a success.
    pub fn ok(&self) -> Value {
        assert!((200..300).contains(&self.code), "{} {}", self.code, self.text);
        self.json()
    }

    /// Code, reason and message of a failure.
    pub fn fault(&self) -> (u16, String, String) {
        let status = self.json();
        assert_eq!(status["kind"], "Status", "{}", self.text);
        assert_eq!(status["code"].as_u64(), Some(u64::from(self.code)), "{}", self.text);
        let text = |key: &str| status[key].as_str().unwrap_or_default().to_owned();
        (self.code, text("reason"), text("message"))
    }
}

/// A local store for the test, and its thread.
#[allow(clippy::disallowed_methods, reason = "a test is its own binary and gives the writer its thread")]
fn here(directory: &Path) -> (etcd::Store, JoinHandle<()>) {
    let disk = Arc::new(etcd::disk::RealDisk::new(directory));
    let (store, writer) = etcd::Store::open(etcd::Config::default(), disk).unwrap();
    let writer = std::thread::spawn(move || {
        let begin = std::time::Instant::now();
        writer.run(|| begin.elapsed());
    });
    (store, writer)
}

/// A store in an external etcd (`CORTEN_TEST_ETCD_SERVERS=http://127.0.0.1:2379`), with a separate prefix for
/// each test.
#[allow(clippy::disallowed_methods, reason = "a test is its own binary and gives the mirror its thread")]
fn elsewhere(urls: &str, directory: &Path) -> (etcd::Store, JoinHandle<()>) {
    let client = etcd::client::Config {
        endpoints: urls.split(',').map(str::to_owned).collect(),
        ..etcd::client::Config::default()
    };
    let remote_prefix = directory.file_name().unwrap().to_string_lossy().into_owned();
    let config = etcd::mirror::Config { client, prefix: "/registry".into(), remote_prefix, memory: 64 << 20 };
    let (opened, store) = std::sync::mpsc::channel();
    let mirror = std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let (store, mirror) = etcd::mirror::Mirror::open(config).await.unwrap();
            opened.send(store).unwrap();
            mirror.run().await.unwrap();
        });
    });
    (store.recv().unwrap(), mirror)
}

impl World {
    /// A server with two objects that tests need: the namespace `default` and its service account.
    pub async fn new() -> Self {
        let authentication = authentication::Config {
            anonymous: true,
            request_header: None,
            x509: None,
            service_accounts: None,
            token_file: None,
            bootstrap_tokens: false,
            ..authentication::Config::default()
        };
        let mut config = Config::new(authentication);
        config.service_cidrs = vec!["10.96.0.0/24".parse().unwrap()];
        let world = Self::with(config);
        world.post("/api/v1/namespaces", json!({"metadata": {"name": "default"}})).await.ok();
        world
            .post("/api/v1/namespaces/default/serviceaccounts", json!({"metadata": {"name": "default"}}))
            .await
            .ok();
        world
    }

    /// An empty server.
    pub fn with(config: Config) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let (store, writer) = match std::env::var("CORTEN_TEST_ETCD_SERVERS") {
            Ok(urls) => elsewhere(&urls, directory.path()),
            Err(_) => here(directory.path()),
        };
        let clock = Arc::new(ManualClock(AtomicI64::new(1_700_000_000)));
        let server =
            ApiServer::build(config, store.clone(), clock.clone(), Arc::new(Counter(AtomicU64::new(1))));
        Self { server, store, clock, writer: Some(writer), _directory: directory }
    }

    /// Another server on the same store.
    pub fn another(&self, config: Config) -> Arc<ApiServer> {
        self.another_on(self.store.clone(), config)
    }

    /// Another server with the same clock.
    pub fn another_on(&self, store: etcd::Store, config: Config) -> Arc<ApiServer> {
        ApiServer::build(config, store, self.clock.clone(), Arc::new(Counter(AtomicU64::new(2))))
    }

    pub fn advance(&self, seconds: i64) {
        self.clock.0.fetch_add(seconds, Ordering::Relaxed);
    }

    pub async fn raw(
        &self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        bytes: Vec<u8>,
    ) -> Response<Body> {
        let mut request = Request::builder().method(method).uri(path);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let admin = UserInfo::new("admin", &["system:masters", "system:authenticated"]);
        self.server.handle(Peer::Identity(admin.into()), request.body(body(bytes)).unwrap()).await
    }

    pub async fn send(
        &self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        bytes: Vec<u8>,
    ) -> TestResponse {
        let response = self.raw(method, path, headers, bytes).await;
        let (parts, body) = response.into_parts();
        let bytes = body.collect().await.unwrap().to_bytes();
        TestResponse {
            code: parts.status.as_u16(),
            headers: parts.headers,
            text: String::from_utf8_lossy(&bytes).into_owned(),
        }
    }

    pub async fn get(&self, path: &str) -> TestResponse {
        self.send("GET", path, &[], Vec::new()).await
    }

    pub async fn post(&self, path: &str, object: Value) -> TestResponse {
        self.send("POST", path, &[("content-type", "application/json")], object.to_string().into_bytes())
            .await
    }

    pub async fn put(&self, path: &str, object: Value) -> TestResponse {
        self.send("PUT", path, &[("content-type", "application/json")], object.to_string().into_bytes()).await
    }

    pub async fn patch(&self, kind: &str, path: &str, patch: Value) -> TestResponse {
        let content_type = format!("application/{kind}-patch+json");
        self.send("PATCH", path, &[("content-type", &content_type)], patch.to_string().into_bytes()).await
    }

    pub async fn delete(&self, path: &str) -> TestResponse {
        self.send("DELETE", path, &[], Vec::new()).await
    }

    /// Opens a watch.
    pub async fn watch(&self, path: &str) -> Events {
        self.watch_as(path, "application/json").await
    }

    /// Opens a watch whose frames are lines of JSON.
    pub async fn watch_as(&self, path: &str, accept: &str) -> Events {
        let response = self.raw("GET", path, &[("accept", accept)], Vec::new()).await;
        assert_eq!(response.status(), 200);
        Events { body: response.into_body(), rest: String::new() }
    }
}

impl Drop for World {
    fn drop(&mut self) {
        self.store.stop();
        if let Some(writer) = self.writer.take() {
            let _ = writer.join();
        }
    }
}

/// The frames of a watch.
pub struct Events {
    body: Body,
    rest: String,
}

impl Events {
    /// The next frame; `None` at the end. Panics on timeout.
    pub async fn next(&mut self) -> Option<Value> {
        loop {
            if let Some((line, rest)) = self.rest.split_once('\n') {
                let value = serde_json::from_str(line).unwrap();
                self.rest = rest.to_owned();
                return Some(value);
            }
            let frame = tokio::time::timeout(std::time::Duration::from_secs(120), self.body.frame());
            let frame = frame.await.expect("an event")?.unwrap();
            self.rest += std::str::from_utf8(&frame.into_data().unwrap()).unwrap();
        }
    }

    /// Type and name of the next event.
    pub async fn brief(&mut self) -> (String, String) {
        let event = self.next().await.expect("an event");
        let text = |v: &Value| v.as_str().unwrap_or_default().to_owned();
        (text(&event["type"]), text(&event["object"]["metadata"]["name"]))
    }
}

/// The decoded value of a key, with the envelope checked.
pub fn stored(world: &World, key: &str) -> Option<Vec<u8>> {
    let kv = world.store.get(key.as_bytes())?;
    assert!(kv.value.starts_with(b"k8s\0"), "{key} is not in upstream's envelope");
    Some(kv.value.to_vec())
}

pub fn config_map(name: &str, labels: &[(&str, &str)]) -> Value {
    let labels: Map = labels.iter().map(|(k, v)| (k.to_string(), json!(v))).collect();
    json!({"metadata": {"name": name, "labels": labels}, "data": {"k": "v"}})
}
