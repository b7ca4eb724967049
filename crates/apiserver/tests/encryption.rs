//! Tests of encryption at rest through the whole server: stored formats, key rotation, a KMS plugin, and
//! unreadable objects.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use apimachinery::clock::Entropy;
use apiserver::authentication;
use apiserver::encryption::{self, Encryption};
use apiserver::server::Config;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use prost::Message;
use tokio::net::UnixListener;
use tree::{Value, json};

use crate::world::World;

const SECRETS: &str = "/api/v1/namespaces/default/secrets";
const A: &str = "/api/v1/namespaces/default/secrets/a";
const MAPS: &str = "/api/v1/namespaces/default/configmaps";

/// Ensures that no two servers of a test generate the same seed.
struct Counter;

impl Entropy for Counter {
    fn fill(&self, bytes: &mut [u8]) {
        static NEXT: AtomicU64 = AtomicU64::new(1);
        let next = NEXT.fetch_add(1, Ordering::Relaxed).to_le_bytes();
        bytes.iter_mut().zip(next.into_iter().cycle()).for_each(|(byte, next)| *byte = next);
    }
}

fn key(name: &str) -> Value {
    json!({"aesgcm": {"keys": [{"name": name, "secret": STANDARD.encode(format!("{name:16}"))}]}})
}

fn text(resources: &str, providers: &[Value]) -> String {
    let rule = json!({"resources": [resources], "providers": providers});
    json!({"apiVersion": "apiserver.config.k8s.io/v1", "kind": "EncryptionConfiguration", "resources": [rule]}).to_string()
}

fn plain() -> Config {
    Config::new(authentication::Config::default())
}

/// A server's encryption, and its file.
struct EncryptionFixture {
    encryption: Arc<Encryption>,
    file: Arc<Mutex<String>>,
}

impl EncryptionFixture {
    /// Replaces the world's server.
    async fn start(w: &mut World, text: String, prefix: &str) -> Self {
        let file = Arc::new(Mutex::new(text.clone()));
        let read = file.clone();
        let reread: encryption::ConfigReader = Box::new(move || Ok(read.lock().unwrap().clone()));
        let config = encryption::Config { text: Some(text), reread: Some(reread), prefix: prefix.into() };
        let encryption =
            Encryption::start(config, &w.store, w.clock.clone(), Arc::new(Counter)).await.unwrap();
        w.server = w.another(Config { encryption: Some(encryption.clone()), ..plain() });
        w.server.ready.store(true, Ordering::Release);
        Self { encryption, file }
    }

    async fn change(&self, text: String) {
        *self.file.lock().unwrap() = text;
        self.encryption.tend().await;
    }
}

fn secret(name: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name, "labels": {"a": "b"}},
        "data": {"word": STANDARD.encode("swordfish")}})
}

/// The raw value at a key, as far as it is text.
fn at(w: &World, key: &str) -> String {
    String::from_utf8_lossy(&w.store.get(format!("/registry/{key}").as_bytes()).unwrap().value).into_owned()
}

/// Writes a Secret back unchanged, and returns whether that created a revision.
async fn is_rewritten(w: &World, path: &str) -> bool {
    let before = w.get(path).await.ok();
    w.put(path, before.clone()).await.ok() != before
}

#[tokio::test]
async fn only_the_store_sees_it() {
    let mut w = World::new().await;
    EncryptionFixture::start(&mut w, text("secrets", &[key("one")]), "/registry").await;
    let mut events = w.watch(&format!("{SECRETS}?watch=1&labelSelector=a")).await;
    let made = w.post(SECRETS, secret("a")).await.ok();
    assert_eq!(made["data"], secret("a")["data"]);
    let stored = at(&w, "secrets/default/a");
    assert!(stored.starts_with("k8s:enc:aesgcm:v1:one:") && !stored.contains("swordfish"), "{stored}");
    w.post(MAPS, json!({"metadata": {"name": "a"}, "data": {"word": "swordfish"}})).await.ok();
    assert!(at(&w, "configmaps/default/a").contains("swordfish"));

    assert_eq!(w.get(A).await.ok(), made);
    assert!(!is_rewritten(&w, A).await);
    assert_eq!(w.post(SECRETS, secret("a")).await.fault().1, "AlreadyExists");
    w.patch("merge", A, json!({"metadata": {"labels": null}})).await.ok();
    let version = made["metadata"]["resourceVersion"].as_str().unwrap();
    let then = format!("{SECRETS}?labelSelector=a&resourceVersionMatch=Exact&resourceVersion={version}");
    assert_eq!(w.get(&then).await.ok()["items"][0]["data"], made["data"]);
    for expect in ["ADDED", "DELETED"] {
        let event = events.next().await.unwrap();
        assert_eq!((&event["type"], &event["object"]["data"]), (&json!(expect), &made["data"]));
    }
    w.delete(A).await.ok();
}

/// The storage version migrator relies on this.
#[tokio::test]
async fn an_empty_patch_rewrites_what_has_an_old_key_or_version() {
    let mut w = World::new().await;
    let running = EncryptionFixture::start(&mut w, text("secrets", &[key("one")]), "/registry").await;
    let is_patched = async |path: &str| {
        let version = w.get(path).await.ok()["metadata"]["resourceVersion"].clone();
        let patched = w.patch("merge", path, json!({"metadata": {"resourceVersion": version}})).await.ok();
        patched["metadata"]["resourceVersion"] != version
    };
    w.post(SECRETS, secret("a")).await.ok();
    running.change(text("secrets", &[key("two"), key("one")])).await;
    assert!(is_patched(A).await && !is_patched(A).await);
    assert!(at(&w, "secrets/default/a").starts_with("k8s:enc:aesgcm:v1:two:"));

    let group = "admissionregistration.k8s.io/v1";
    let bindings = format!("/apis/{group}/mutatingadmissionpolicybindings");
    w.post(&bindings, json!({"metadata": {"name": "b"}, "spec": {"policyName": "p"}})).await.ok();
    let stored_at = "/registry/mutatingadmissionpolicybindings/b";
    let current = w.store.get(stored_at.as_bytes()).unwrap().value.clone();
    // The envelope begins with the lengths of its TypeMeta and of the apiVersion.
    let (mut old, end) = (current.to_vec(), 8 + group.len());
    old.splice(end..end, *b"beta1");
    (old[5], old[7]) = (old[5] + 5, old[7] + 5);
    w.store.put(etcd::Put::new(stored_at, old)).await.unwrap();
    let binding = format!("{bindings}/b");
    assert!(is_patched(&binding).await && !is_patched(&binding).await);
    assert_eq!(w.store.get(stored_at.as_bytes()).unwrap().value, current);
}

/// The steps of the page "Encrypting Confidential Data at Rest".
#[tokio::test]
async fn turning_it_on_changing_a_key_and_turning_it_off() {
    let mut w = World::new().await;
    let identity = || json!({"identity": {}});
    let running = EncryptionFixture::start(&mut w, text("secrets", &[identity()]), "/registry").await;
    // A repeated apply, which is served from the cache while it is a no-op.
    let apply = format!("{A}?fieldManager=test");
    let yaml = [("content-type", "application/apply-patch+yaml")];
    for (providers, expect) in [
        (vec![identity(), key("one")], "k8s\0"),
        (vec![key("one"), identity()], "k8s:enc:aesgcm:v1:one:"),
        (vec![key("one"), key("two")], "k8s:enc:aesgcm:v1:one:"),
        (vec![key("two"), key("one")], "k8s:enc:aesgcm:v1:two:"),
        (vec![identity(), key("two")], "k8s\0"),
    ] {
        running.change(text("secrets", &providers)).await;
        for _ in 0..3 {
            w.send("PATCH", &apply, &yaml, secret("a").to_string().into_bytes()).await.ok();
            assert!(at(&w, "secrets/default/a").starts_with(expect), "{expect}");
        }
        assert!(!is_rewritten(&w, A).await, "{expect}");
    }
    running.change("resources: [".into()).await;
    w.get(A).await.ok();
    let metrics = w.get("/metrics").await.text;
    for line in [",status=\"success\"} 5", ",status=\"failure\"} 1"] {
        let name = "apiserver_encryption_config_controller_automatic_reloads_total{apiserver_id_hash=";
        assert!(metrics.lines().any(|it| it.starts_with(name) && it.ends_with(line)), "{line}");
    }
}

#[tokio::test]
async fn what_cannot_be_read_says_why_and_is_not_left_out() {
    let mut w = World::new().await;
    let running = EncryptionFixture::start(&mut w, text("secrets", &[key("one")]), "/registry").await;
    w.post(SECRETS, secret("a")).await.ok();
    let fails = async |w: &World, why: &str| {
        let protobuf = "application/vnd.kubernetes.protobuf";
        let table = "application/json;as=Table;v=v1;g=meta.k8s.io";
        let metadata = "application/vnd.kubernetes.protobuf;as=PartialObjectMetadataList;v=v1;g=meta.k8s.io";
        for path in
            [A, SECRETS, &format!("{SECRETS}?labelSelector=a"), &format!("{SECRETS}?fieldSelector=type%3Dx")]
        {
            for accept in
                ["application/json", protobuf, table].into_iter().chain((path != A).then_some(metadata))
            {
                let response = w.send("GET", path, &[("accept", accept)], Vec::new()).await;
                assert!(
                    response.code == 500 && response.text.contains(why),
                    "{path} {accept}: {}",
                    response.text
                );
            }
        }
        assert_eq!(w.watch(&format!("{SECRETS}?watch=1&labelSelector=a")).await.brief().await.0, "ERROR");
        assert_eq!((w.put(A, secret("a")).await.code, w.delete(A).await.code), (500, 500));
    };

    running.change(text("secrets", &[key("two")])).await;
    fails(&w, "encrypted by k8s:enc:aesgcm:v1:one:, which is not among its providers").await;
    assert_eq!(w.get("/readyz/informer-sync").await.text, "ok");
    let running = EncryptionFixture::start(&mut w, text("secrets", &[key("two")]), "/registry").await;
    assert!(w.get("/readyz/informer-sync").await.text.contains("/registry/secrets/default/a is unreadable"));
    assert!(w.get("/metrics").await.text.contains("corten_storage_unreadable_objects 1\n"));
    w.post(MAPS, json!({"metadata": {"name": "a"}})).await.ok();

    // Objects of kinds that are no longer served may stay as they are.
    for key in ["/registry/podsecuritypolicy/a", "/registry/example.com/widgets/a"] {
        w.store.put(etcd::Put::new(key, "k8s:enc:aescbc:v1:lost:")).await.unwrap();
    }
    running.change(text("secrets", &[key("two"), key("one")])).await;
    w.get(A).await.ok();
    assert_eq!(w.get("/readyz/informer-sync").await.text, "ok");

    w.server = w.another(plain());
    fails(&w, "there is no --encryption-provider-config").await;
}

#[tokio::test]
async fn a_rule_that_cannot_be_read_lets_nothing_through() {
    const GROUP: &str = "/apis/admissionregistration.k8s.io/v1";
    let mut w = World::new().await;
    let with = |name| text("*.admissionregistration.k8s.io", &[key(name)]);
    EncryptionFixture::start(&mut w, with("one"), "/registry").await;
    let rules = |plural: &str| json!([{"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": [plural]}]);
    let policy = json!({"metadata": {"name": "no"}, "spec": {"matchConstraints": {"resourceRules": rules("configmaps")},
        "validations": [{"expression": "false"}]}});
    let binding =
        json!({"metadata": {"name": "no"}, "spec": {"policyName": "no", "validationActions": ["Deny"]}});
    let hook = json!({"metadata": {"name": "no"}, "webhooks": [{"name": "no.example.com", "sideEffects": "None",
        "admissionReviewVersions": ["v1"], "clientConfig": {"url": "https://127.0.0.1:1"}, "rules": rules("secrets")}]});
    w.post(&format!("{GROUP}/validatingadmissionpolicies"), policy).await.ok();
    w.post(&format!("{GROUP}/validatingadmissionpolicybindings"), binding).await.ok();
    w.post(&format!("{GROUP}/validatingwebhookconfigurations"), hook).await.ok();
    let codes = async |w: &World| {
        (w.post(MAPS, json!({"metadata": {"name": "a"}})).await.code, w.post(SECRETS, secret("a")).await.code)
    };
    assert_eq!(codes(&w).await, (422, 500));

    assert!(encryption::is_used(&w.store));
    let missing = encryption::Config { text: None, reread: None, prefix: "/registry".into() };
    let missing = Encryption::start(missing, &w.store, w.clock.clone(), Arc::new(Counter)).await.unwrap();
    w.server = w.another(Config { encryption: Some(missing), ..plain() });
    let (code, _, why) = w.post(SECRETS, secret("a")).await.fault();
    assert!(code == 503 && why.ends_with("there is no --encryption-provider-config"), "{why}");

    let running = EncryptionFixture::start(&mut w, with("two"), "/registry").await;
    assert_eq!(codes(&w).await, (503, 503));
    // Both become readable again without any write.
    running.change(with("one")).await;
    assert_eq!(codes(&w).await, (422, 500));
    w.post("/api/v1/namespaces", json!({"metadata": {"name": "other"}})).await.ok();
}

#[tokio::test]
async fn deleting_an_unreadable_rule_lets_writes_through_again() {
    const RANGES: &str = "/api/v1/namespaces/default/limitranges";
    let mut w = World::new().await;
    EncryptionFixture::start(&mut w, text("limitranges", &[key("one")]), "/registry").await;
    w.post(RANGES, json!({"metadata": {"name": "a"}, "spec": {}})).await.ok();
    let running = EncryptionFixture::start(&mut w, text("limitranges", &[key("two")]), "/registry").await;
    assert_eq!(w.post(SECRETS, secret("a")).await.code, 503);
    w.delete(&format!("{RANGES}/a?ignoreStoreReadErrorWithClusterBreakingPotential=true")).await.ok();
    running.encryption.tend().await;
    w.post(SECRETS, secret("a")).await.ok();
}

/// Any KMS v2 message. The second field is a string; the first and third depend on the method.
#[derive(Clone, PartialEq, Message)]
struct KmsRequest {
    #[prost(bytes = "vec", tag = "1")]
    text: Vec<u8>,
    #[prost(string, tag = "3")]
    key_id: String,
    #[prost(btree_map = "string, bytes", tag = "4")]
    annotations: BTreeMap<String, Vec<u8>>,
}

#[derive(Clone, PartialEq, Message)]
struct KmsResponse {
    #[prost(bytes = "vec", tag = "1")]
    first: Vec<u8>,
    #[prost(string, tag = "2")]
    second: String,
    #[prost(bytes = "vec", tag = "3")]
    third: Vec<u8>,
}

/// A plugin that encrypts by flipping bits, like the one that upstream's server used for `upstream.txt`.
#[derive(Clone)]
struct Plugin {
    /// `None` while it is down.
    key_id: Arc<Mutex<Option<&'static str>>>,
    decrypted: Arc<AtomicU64>,
    directory: Arc<tempfile::TempDir>,
}

impl Plugin {
    fn start() -> Self {
        let directory = Arc::new(tempfile::tempdir().unwrap());
        let listener = UnixListener::bind(directory.path().join("kms")).unwrap();
        let plugin = Self { key_id: Arc::new(Mutex::new(Some("k1"))), decrypted: Arc::default(), directory };
        let own = plugin.clone();
        let methods = move |path: &str, request: &[u8]| {
            own.respond(path, KmsRequest::decode(request).unwrap()).map(|response| response.encode_to_vec())
        };
        crate::plugin::serve(listener, Arc::new(methods));
        plugin
    }

    fn respond(&self, path: &str, request: KmsRequest) -> Option<KmsResponse> {
        let key_id = (*self.key_id.lock().unwrap())?;
        let first = request.text.iter().map(|byte| byte ^ 0x5a).collect();
        Some(match path.strip_prefix("/v2.KeyManagementService/")? {
            "Status" => KmsResponse { first: "v2".into(), second: "ok".into(), third: key_id.into() },
            "Encrypt" => {
                KmsResponse { first, second: key_id.into(), third: b"\n\ra.example.com\x12\x011".into() }
            }
            _ => {
                assert!(request.key_id.starts_with('k') && request.annotations["a.example.com"] == b"1");
                self.decrypted.fetch_add(1, Ordering::Relaxed);
                KmsResponse { first, ..KmsResponse::default() }
            }
        })
    }

    fn set(&self, key_id: Option<&'static str>) {
        *self.key_id.lock().unwrap() = key_id;
    }

    fn text(&self) -> String {
        let endpoint = format!("unix://{}", self.directory.path().join("kms").display());
        let kms =
            json!({"kms": {"apiVersion": "v2", "name": "vault", "endpoint": endpoint, "timeout": "2m"}});
        text("*.", &[kms, json!({"identity": {}})])
    }
}

#[tokio::test]
async fn a_rule_that_comes_during_a_round_is_not_forgotten_by_it() {
    let (mut w, plugin) = (World::new().await, Plugin::start());
    EncryptionFixture::start(&mut w, plugin.text(), "/registry").await;
    w.post(SECRETS, secret("a")).await.ok();
    // The next round must decrypt that Secret's seed, but need not probe the plugin.
    let seen = w.store.get(b"/registry/secrets/default/a").unwrap().value.clone();
    w.delete(A).await.ok();
    let running = EncryptionFixture::start(&mut w, plugin.text(), "/registry").await;
    w.store.put(etcd::Put::new("/registry/secrets/default/a", seen)).await.unwrap();
    assert_eq!(w.get(A).await.code, 500);
    let mut round = std::pin::pin!(running.encryption.tend());
    assert!(futures::poll!(&mut round).is_pending());

    w.store.put(etcd::Put::new("/registry/limitranges/default/a", "k8s:enc:aesgcm:v1:lost:")).await.unwrap();
    assert_eq!(w.get("/api/v1/namespaces/default/limitranges/a").await.code, 500);
    round.await;
    let (encryption, era) = (&running.encryption, running.encryption.era());
    assert!(encryption.check_rules_readable(era).is_err());

    // Nor is a request admitted that skipped the rule and is still in flight when it becomes readable.
    w.store.delete(etcd::KeyRange::key("/registry/limitranges/default/a")).await.unwrap();
    encryption.tend().await;
    encryption.check_rules_readable(encryption.era()).unwrap();
    assert_eq!(encryption.check_rules_readable(era).unwrap_err().code, 503);
}

#[tokio::test]
async fn a_kms_plugin() {
    let (mut w, plugin) = (World::new().await, Plugin::start());
    let event = include_str!("../src/encryption/upstream.txt")
        .lines()
        .find_map(|line| line.strip_prefix("/other/events/default/a "));
    w.store
        .put(etcd::Put::new("/registry/events/default/a", STANDARD.decode(event.unwrap()).unwrap()))
        .await
        .unwrap();
    let running = EncryptionFixture::start(&mut w, plugin.text(), "/other").await;
    assert_eq!(w.get("/api/v1/namespaces/default/events/a").await.ok()["metadata"]["labels"]["of"], "events");
    for name in ["a", "b"] {
        w.post(SECRETS, secret(name)).await.ok();
    }
    let stored = at(&w, "secrets/default/a");
    assert!(stored.starts_with("k8s:enc:kms:v2:vault:") && !stored.contains("swordfish"), "{stored}");
    assert_eq!(w.get("/readyz/kms-providers").await.text, "ok");
    assert_eq!(w.get("/livez/kms-providers").await.code, 404);

    // The plugin's key changes.
    assert!(!is_rewritten(&w, A).await);
    plugin.set(Some("k2"));
    w.advance(21);
    running.encryption.tend().await;
    assert!(is_rewritten(&w, A).await && !is_rewritten(&w, A).await);
    assert_eq!(plugin.decrypted.load(Ordering::Relaxed), 1, "only upstream's seed was not known");

    // The plugin goes down: writes continue for three minutes, and reads indefinitely.
    plugin.set(None);
    w.advance(179);
    running.encryption.tend().await;
    assert!(w.get("/readyz/kms-providers").await.text.contains("the vault is shut"));
    w.post(SECRETS, secret("c")).await.ok();
    w.advance(2);
    let (code, _, why) = w.post(SECRETS, secret("d")).await.fault();
    assert!(code == 500 && why.contains("KMS plugin vault"), "{why}");
    w.get(SECRETS).await.ok();

    // A server that starts meanwhile can read once the plugin is back, with one call for each of the three
    // seeds.
    let running = EncryptionFixture::start(&mut w, plugin.text(), "/other").await;
    assert!(w.get(A).await.fault().2.contains("the vault is shut"));
    plugin.set(Some("k2"));
    running.encryption.tend().await;
    assert_eq!(w.get(SECRETS).await.ok()["items"].as_array().unwrap().len(), 3);
    assert_eq!(plugin.decrypted.load(Ordering::Relaxed), 4);
    w.post(SECRETS, secret("d")).await.ok();

    // A configuration is rejected while its plugin is down.
    let other = Plugin::start();
    other.set(None);
    running.change(other.text()).await;
    w.post(SECRETS, secret("e")).await.ok();
}
