//! Tests of the history through the whole server, on simulated disks.

use std::sync::atomic::{AtomicI64, AtomicU8, Ordering};

use apimachinery::{clock::Entropy, status::Status};
use etcd::disk::{Faults, SimDisk};
use http::Method;
use jiff::Timestamp;
use tree::{Value, json};

use super::*;
use crate::encryption::{self, Encryption};
use crate::request::UserInfo;
use crate::state::ApiServer;

const MAPS: &str = "/api/v1/namespaces/a/configmaps";
const START: i64 = 1_700_000_000;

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
    store: etcd::Store,
    disk: Arc<SimDisk>,
    clock: Arc<ManualClock>,
    encryption: Option<Arc<Encryption>>,
    server: Option<Arc<ApiServer>>,
}

fn new_store(cluster_id: u64) -> etcd::Store {
    open_store(etcd::Config { cluster_id, ..etcd::Config::default() }, Arc::new(SimDisk::new()))
}

/// Its clock runs fast, so that it is never busy.
#[allow(clippy::disallowed_methods, reason = "a test gives the writer its thread")]
fn open_store(config: etcd::Config, disk: Arc<SimDisk>) -> etcd::Store {
    let (store, writer) = etcd::Store::open(config, disk).unwrap();
    let (start, speed) = (std::time::Instant::now(), if store.defers_renewals() { 100_000 } else { 0 });
    std::thread::spawn(move || writer.run(move || start.elapsed() * speed));
    store
}

impl Fixture {
    /// The history begins after the namespace `a` is created.
    async fn new() -> Self {
        let (disk, clock) = (Arc::new(SimDisk::new()), Arc::new(ManualClock(START.into())));
        let mut fixture = Self { store: new_store(1), disk, clock, encryption: None, server: None };
        fixture.restart();
        fixture.post("/api/v1/namespaces", json!({"metadata": {"name": "a"}})).await;
        fixture.history().catch_up().await.unwrap();
        fixture
    }

    fn restart(&mut self) {
        let config = crate::server::Config {
            history: Some(Config {
                disk: self.disk.clone(),
                retention: Duration::from_secs(3600),
                max_bytes: 1 << 20,
            }),
            encryption: self.encryption.clone(),
            ..crate::server::Config::new(Default::default())
        };
        let server =
            ApiServer::build(config, self.store.clone(), self.clock.clone(), Arc::new(Counter(1.into())));
        server.ready.store(true, Ordering::Release);
        self.server = Some(server);
    }

    /// Encrypts ConfigMaps with the first of these keys.
    async fn restart_with_keys(&mut self, cipher: &str, names: &[&str]) {
        let keys = names.iter().map(|name| json!({"name": *name, "secret": "MDEyMzQ1Njc4OWFiY2RlZg=="}));
        let keys = json!({"keys": keys.collect::<Vec<_>>()});
        let rule = json!({"resources": ["configmaps"], "providers": [Value::from_iter([(cipher, keys)])]});
        let file = json!({"apiVersion": "apiserver.config.k8s.io/v1", "kind": "EncryptionConfiguration", "resources": [rule]});
        let config =
            encryption::Config { text: Some(file.to_string()), reread: None, prefix: "/registry".into() };
        let started = Encryption::start(config, &self.store, self.clock.clone(), Arc::new(Counter(1.into())));
        self.encryption = Some(started.await.unwrap());
        self.restart();
    }

    fn history(&self) -> &History {
        self.server.as_ref().unwrap().history.as_ref().unwrap()
    }

    async fn send(&self, method: Method, path: &str, body: Option<&Value>) -> Value {
        self.server.as_ref().unwrap().call(UserInfo::loopback(), method, path, body).await.unwrap()
    }

    async fn post(&self, path: &str, object: Value) {
        self.send(Method::POST, path, Some(&object)).await;
    }

    async fn patch(&self, path: &str, patch: Value) {
        self.send(Method::PATCH, path, Some(&patch)).await;
    }

    async fn create_map(&self, name: &str) {
        self.post(MAPS, json!({"metadata": {"name": name}, "data": {"word": "swordfish"}})).await;
    }

    async fn query_as(&self, user: UserInfo, query: &str) -> Result<Value, Status> {
        self.server.as_ref().unwrap().call(user, Method::GET, &format!("{PATH}?{query}"), None).await
    }

    async fn query(&self, query: &str) -> Value {
        self.query_as(UserInfo::loopback(), query).await.unwrap()
    }

    fn files(&self) -> Vec<Vec<u8>> {
        let names = log::list(&*self.disk).unwrap();
        names.into_iter().map(|name| log::read(&*self.disk, name).unwrap()).collect()
    }

    fn files_contain(&self, word: &str) -> bool {
        memchr::memmem::find(&self.files().concat(), word.as_bytes()).is_some()
    }

    /// Makes one object of each encoding, and changes it.
    async fn change_each_encoding(&self) {
        let version = json!({"name": "v1", "served": true, "storage": true, "subresources": {"status": {}},
            "schema": {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}}});
        let names =
            json!({"plural": "widgets", "singular": "widget", "kind": "Widget", "listKind": "WidgetList"});
        let definitions = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
        let spec =
            json!({"group": "example.com", "scope": "Namespaced", "names": names, "versions": [version]});
        self.post(definitions, json!({"metadata": {"name": "widgets.example.com"}, "spec": spec})).await;
        let conditions = ["NamesAccepted", "Established"].map(|name| json!({"type": name, "status": "True"}));
        let status = json!({"status": {"acceptedNames": names, "conditions": conditions}});
        self.patch(&format!("{definitions}/widgets.example.com/status"), status).await;

        let widget = json!({"apiVersion": "example.com/v1", "kind": "Widget", "metadata": {"name": "x"},
            "spec": {"minAvailable": 1}});
        let budget = json!({"metadata": {"name": "x"}, "spec": {"minAvailable": 1}});
        for (path, object) in [
            ("/apis/example.com/v1/namespaces/a/widgets", widget),
            ("/apis/policy/v1/namespaces/a/poddisruptionbudgets", budget),
        ] {
            self.post(&format!("{path}?fieldManager=creator"), object).await;
            self.patch(&format!("{path}/x/status"), json!({"status": {"expectedPods": 3}})).await;
            self.patch(&format!("{path}/x?fieldManager=editor"), json!({"spec": {"minAvailable": 2}})).await;
            self.send(Method::DELETE, &format!("{path}/x"), None).await;
        }
    }

    async fn check_each_encoding(&self) {
        for (query, kind) in [
            ("group=example.com&resource=widgets", "Widget"),
            ("group=policy&resource=poddisruptionbudgets", "PodDisruptionBudget"),
        ] {
            let page = self.query(&format!("{query}&namespace=a&name=x")).await;
            assert_eq!(column(&page, "action"), ["deleted", "updated", "created"], "{page}");
            assert_eq!(column(&page, "manager"), ["", "editor", "creator"], "{page}");
            assert_eq!(column(&page, "kind"), [kind; 3]);
            let [deleted, updated, created] = [0, 1, 2].map(|index| &page["items"][index]);
            assert_eq!(updated["after"]["spec"]["minAvailable"], 2);
            assert_eq!((&deleted["before"], &updated["before"]), (&updated["after"], &created["after"]));
            assert!(
                updated["after"]["status"].is_null()
                    && updated["after"]["metadata"]["managedFields"].is_null()
            );
        }
    }
}

impl Drop for Fixture {
    fn drop(&mut self) {
        self.store.stop();
    }
}

fn column<'a>(page: &'a Value, name: &str) -> Vec<&'a str> {
    page["items"].as_array().unwrap().iter().map(|item| item[name].as_str().unwrap()).collect()
}

#[tokio::test]
async fn changes_are_recorded_without_status_and_leases() {
    let fixture = Fixture::new().await;
    fixture.change_each_encoding().await;
    fixture
        .post("/apis/coordination.k8s.io/v1/namespaces/a/leases", json!({"metadata": {"name": "x"}}))
        .await;
    fixture.check_each_encoding().await;

    let all = fixture.query("").await;
    assert_eq!(column(&all, "revision").len(), 7, "{all}");
    let (mut paged, mut token) = (Vec::new(), String::new());
    loop {
        let page = fixture.query(&format!("limit=2&continue={token}")).await;
        paged.extend(column(&page, "revision").into_iter().map(str::to_owned));
        token = page["continue"].as_str().unwrap().to_owned();
        if token.is_empty() {
            break;
        }
    }
    assert_eq!(paged, column(&all, "revision"));
    for query in ["limit=0", "continue=x", "sinceSeconds=-1", "name=x"] {
        assert_eq!(fixture.query_as(UserInfo::loopback(), query).await.unwrap_err().code, 400, "{query}");
    }
}

/// The sample is the file of [`Fixture::change_each_encoding`]. Never replace it: add one for a new format.
#[tokio::test]
async fn the_first_format_is_still_read() {
    let mut fixture = Fixture::new().await;
    fixture.change_each_encoding().await;
    let name = log::list(&*fixture.disk).unwrap()[0].file();
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/data/history-v1.seg");
    fixture.disk.create(&name).unwrap().write_at(0, &std::fs::read(path).unwrap()).unwrap();
    // The store can no longer supply these changes.
    fixture.store.compact(fixture.store.revision()).await.unwrap();
    fixture.restart();
    fixture.check_each_encoding().await;
}

#[tokio::test]
async fn the_values_of_secrets_reach_no_file() {
    let fixture = Fixture::new().await;
    let path = "/api/v1/namespaces/a/secrets";
    let annotations =
        json!({"kubectl.kubernetes.io/last-applied-configuration": "swordfish", "copy": "swordfish"});
    let metadata = json!({"name": "x", "annotations": annotations});
    fixture
        .post(path, json!({"metadata": metadata, "stringData": {"a": "swordfish", "b": "swordfish"}}))
        .await;
    fixture.patch(&format!("{path}/x"), json!({"stringData": {"b": "swordfish2"}})).await;
    let page = fixture.query("resource=secrets").await;
    assert_eq!(page["items"][0]["before"]["data"], json!({"a": "(hidden)", "b": "(hidden)"}));
    assert_eq!(page["items"][0]["after"]["data"], json!({"a": "(hidden)", "b": "(hidden, changed)"}));
    for word in ["swordfish", "c3dvcmRmaXNo", "last-applied"] {
        assert!(!fixture.files_contain(word), "{word}");
    }
}

#[tokio::test]
async fn what_is_encrypted_at_rest_is_encrypted_here() {
    for cipher in ["aesgcm", "aescbc"] {
        let mut fixture = Fixture::new().await;
        fixture.restart_with_keys(cipher, &["one"]).await;
        fixture.create_map("x").await;
        fixture.send(Method::DELETE, &format!("{MAPS}/x"), None).await;
        let page = fixture.query("").await;
        assert_eq!(page["items"][0]["before"]["data"]["word"], "swordfish");
        assert_eq!(page["items"][1]["after"]["data"]["word"], "swordfish");
        assert!(!fixture.files_contain("swordfish"));

        fixture.encryption = None;
        fixture.restart();
        assert!(column(&fixture.query("").await, "error")[0].contains("it is encrypted by"));
    }
}

#[tokio::test]
async fn earlier_changes_follow_the_encryption_configuration() {
    let mut fixture = Fixture::new().await;
    fixture.create_map("plain").await;
    fixture.history().finish().await.unwrap();
    assert!(fixture.files_contain("swordfish"));
    // Encryption is turned on, a new key comes first, and the old one is removed.
    for (step, keys) in [&["old"][..], &["new", "old"], &["new"]].into_iter().enumerate() {
        fixture.restart_with_keys("aesgcm", keys).await;
        fixture.create_map(&format!("before-{step}")).await;
        fixture.history().catch_up().await.unwrap();
        fixture.history().reseal(&mut None).await.unwrap();
        assert!(!fixture.files_contain("swordfish"));
        fixture.create_map(&format!("after-{step}")).await;
        let page = fixture.query("resource=configmaps").await;
        let words: Vec<_> = page["items"]
            .as_array()
            .unwrap()
            .iter()
            .map(|item| item["after"]["data"]["word"].as_str())
            .collect();
        assert_eq!((words, &page["warnings"]), (vec![Some("swordfish"); 3 + 2 * step], &json!([])), "{page}");
    }
}

#[tokio::test]
async fn values_are_only_for_users_who_may_change_the_object() {
    let fixture = Fixture::new().await;
    let owner = json!({"apiVersion": "v1", "kind": "Pod", "name": "p", "uid": "u", "controller": true});
    for name in ["x", "y"] {
        let metadata = json!({"name": name, "ownerReferences": [owner]});
        fixture.post(MAPS, json!({"metadata": metadata, "data": {"swordfish": "swordfish"}})).await;
        fixture.patch(&format!("{MAPS}/{name}"), json!({"data": {"swordfish": "swordfish2"}})).await;
        fixture.send(Method::DELETE, &format!("{MAPS}/{name}"), None).await;
    }
    let rbac = "/apis/rbac.authorization.k8s.io/v1/namespaces/a";
    for (user, verb, resource, names, expect) in [
        ("viewer", "get", "configmaps", vec![], vec![]),
        ("creator", "create", "configmaps", vec![], vec![]),
        ("deleter", "delete", "configmaps", vec![], vec![]),
        ("of-a-subresource", "update", "configmaps/status", vec![], vec![]),
        ("of-another-kind", "update", "pods", vec![], vec![]),
        ("of-one", "update", "configmaps", vec!["x"], vec!["x"]),
        ("updater", "update", "configmaps", vec![], vec!["x", "y"]),
        ("patcher", "patch", "configmaps", vec![], vec!["x", "y"]),
    ] {
        let watch = json!({"apiGroups": [""], "resources": ["configmaps"], "verbs": ["watch"]});
        let rule =
            json!({"apiGroups": [""], "resources": [resource], "verbs": [verb], "resourceNames": names});
        let role = json!({"metadata": {"name": user}, "rules": [watch, rule]});
        fixture.post(&format!("{rbac}/roles"), role).await;
        let binding = json!({"metadata": {"name": user}, "roleRef": {"kind": "Role", "name": user},
            "subjects": [{"kind": "User", "name": user}]});
        fixture.post(&format!("{rbac}/rolebindings"), binding).await;
        for (query, count) in [("", 6), ("resource=configmaps&namespace=a&name=y", 3)] {
            let page = fixture.query_as(UserInfo::new(user, &[]), query).await.unwrap();
            assert_eq!(column(&page, "kind"), vec!["ConfigMap"; count], "{user} {query}");
            for item in page["items"].as_array().unwrap().iter() {
                let is_shown = expect.contains(&item["name"].as_str().unwrap());
                assert_eq!(item.to_string().contains("swordfish"), is_shown, "{user} {item}");
                assert!(item["error"].is_null() == is_shown && item["controlled"] == true, "{user} {item}");
            }
        }
    }
}

#[tokio::test]
async fn a_user_sees_what_they_may_watch_in_todays_namespace() {
    let fixture = Fixture::new().await;
    let rbac = "/apis/rbac.authorization.k8s.io/v1/namespaces/a";
    for (user, verb, names) in
        [("all", "watch", vec![]), ("one", "watch", vec!["x"]), ("none", "get", vec![])]
    {
        let rule =
            json!({"apiGroups": [""], "resources": ["configmaps"], "verbs": [verb], "resourceNames": names});
        fixture.post(&format!("{rbac}/roles"), json!({"metadata": {"name": user}, "rules": [rule]})).await;
        let binding = json!({"metadata": {"name": user}, "roleRef": {"kind": "Role", "name": user},
            "subjects": [{"kind": "User", "name": user}]});
        fixture.post(&format!("{rbac}/rolebindings"), binding).await;
    }
    fixture.create_map("x").await;
    fixture.create_map("y").await;
    fixture.post("/api/v1/namespaces", json!({"metadata": {"name": "b"}})).await;
    fixture.post("/api/v1/namespaces/b/configmaps", json!({"metadata": {"name": "x"}})).await;
    for (user, query, expect) in [
        ("all", "", Ok(vec!["y", "x"])),
        ("all", "resource=configmaps", Ok(vec!["y", "x"])),
        ("all", "resource=configmaps&namespace=b", Err(403)),
        ("all", "resource=namespaces&namespace=a", Err(403)),
        ("one", "", Ok(vec!["x"])),
        ("one", "resource=configmaps&namespace=a&name=x", Ok(vec!["x"])),
        ("one", "resource=configmaps&namespace=a&name=y", Err(403)),
        ("none", "", Ok(vec![])),
        ("system:anonymous", "", Err(403)),
    ] {
        let page = fixture.query_as(UserInfo::new(user, &[]), query).await;
        let names = page.as_ref().map(|page| column(page, "name")).map_err(|status| status.code);
        assert_eq!(names, expect, "{user} {query}");
    }

    fixture.store.delete(etcd::KeyRange::key("/registry/namespaces/a")).await.unwrap();
    assert_eq!(column(&fixture.query("resource=configmaps&namespace=a").await, "name"), ["y", "x"]);
    fixture.post("/api/v1/namespaces", json!({"metadata": {"name": "a"}})).await;
    fixture.create_map("z").await;
    // The fixture has kept the namespace's roles, so these users are tenants of the new one.
    for (user, expect) in [("all", vec!["z"]), ("one", vec![])] {
        let page = fixture.query_as(UserInfo::new(user, &[]), "namespace=a").await.unwrap();
        assert_eq!(column(&page, "name"), expect, "{user}");
    }
    let page = fixture.query("resource=configmaps&namespace=a").await;
    assert_eq!(column(&page, "name"), ["z", "y", "x"]);
    assert_eq!(page["items"][1]["after"]["data"]["word"], "swordfish");

    // A viewer of all namespaces who edits the new one sees no value of the old one.
    let rule = |verb: &str| json!([{"apiGroups": [""], "resources": ["configmaps"], "verbs": [verb]}]);
    for (path, kind, verb) in [
        (format!("{rbac}/role"), "Role", "update"),
        (rbac.replace("namespaces/a", "clusterrole"), "ClusterRole", "watch"),
    ] {
        fixture.post(&format!("{path}s"), json!({"metadata": {"name": "mixed"}, "rules": rule(verb)})).await;
        let binding = json!({"metadata": {"name": "mixed"}, "roleRef": {"kind": kind, "name": "mixed"},
            "subjects": [{"kind": "User", "name": "mixed"}]});
        fixture.post(&format!("{path}bindings"), binding).await;
    }
    let page = fixture.query_as(UserInfo::new("mixed", &[]), "namespace=a").await.unwrap();
    assert_eq!(column(&page, "name"), ["z", "y", "x"]);
    assert!(page["items"][0]["after"].is_object() && page["items"][1]["after"].is_null(), "{page}");
}

#[tokio::test]
async fn a_torn_tail_and_a_full_disk_lose_nothing_until_a_compaction() {
    let mut fixture = Fixture::new().await;
    fixture.create_map("torn").await;
    fixture.history().finish().await.unwrap();
    let file = fixture.disk.open(&log::list(&*fixture.disk).unwrap()[0].file()).unwrap();
    file.truncate(file.size().unwrap() - 60).unwrap();
    fixture.restart();
    assert_eq!(column(&fixture.query("").await, "name"), ["torn"]);

    fixture.disk.set_faults(Faults { capacity: Some(1), ..Faults::default() });
    fixture.create_map("full").await;
    let page = fixture.query("").await;
    assert!(
        column(&page, "name") == ["torn"] && page["warnings"].to_string().contains("recording fails"),
        "{page}"
    );
    fixture.disk.set_faults(Faults::default());
    let page = fixture.query("").await;
    assert_eq!((column(&page, "name"), &page["warnings"]), (vec!["full", "torn"], &json!([])));

    fixture.create_map("lost").await;
    fixture.create_map("lost-too").await;
    fixture.store.compact(fixture.store.revision()).await.unwrap();
    fixture.restart();
    fixture.create_map("later").await;
    let page = fixture.query("").await;
    assert_eq!(column(&page, "name"), ["later", "full", "torn"]);
    assert!(page["warnings"].to_string().contains("are missing: nothing was recording"), "{page}");
}

#[tokio::test]
async fn renewals_cause_no_write_and_a_crash_that_loses_them_leaves_no_gap() {
    let config = etcd::Config { cluster_id: 1, ..etcd::Config::default() }.deferring_renewals(true);
    let (store_disk, mut fixture) = (Arc::new(SimDisk::new()), Fixture::new().await);
    (fixture.store, fixture.disk) =
        (open_store(config.clone(), store_disk.clone()), Arc::new(SimDisk::new()));
    fixture.restart();
    fixture.post("/api/v1/namespaces", json!({"metadata": {"name": "a"}})).await;
    fixture.history().catch_up().await.unwrap();
    fixture.create_map("before").await;
    fixture
        .post("/apis/coordination.k8s.io/v1/namespaces/a/leases", json!({"metadata": {"name": "x"}}))
        .await;
    let mut sizes = std::collections::BTreeSet::new();
    for _ in 0..20 {
        let lease = fixture.store.get(b"/registry/leases/a/x").unwrap();
        fixture
            .store
            .renew(lease.key.clone(), lease.value.clone(), lease.mod_revision)
            .await
            .unwrap()
            .unwrap();
        fixture.history().finish().await.unwrap();
        sizes.insert(fixture.files().concat().len());
    }
    // The store logs the first renewal, with a reservation for the others.
    assert_eq!(sizes.len(), 1, "{sizes:?}");

    let after_power_cut = Arc::new(store_disk.fork(1));
    after_power_cut.crash();
    fixture.store = open_store(config, after_power_cut);
    fixture.restart();
    fixture.create_map("after").await;
    let page = fixture.query("").await;
    assert_eq!((column(&page, "name"), &page["warnings"]), (vec!["after", "before"], &json!([])));
}

#[tokio::test]
async fn a_change_that_only_a_restored_state_has_leaves_a_gap() {
    let mut fixture = Fixture::new().await;
    fixture.create_map("unrecorded").await;
    let disk = Arc::new(SimDisk::new());
    etcd::restore(&*disk, fixture.store.backup()).unwrap();
    fixture.store = open_store(etcd::Config { cluster_id: 1, ..etcd::Config::default() }, disk);
    fixture.restart();
    fixture.create_map("later").await;
    let page = fixture.query("").await;
    assert!(page["warnings"].to_string().contains("are missing"), "{page}");
}

#[tokio::test]
async fn a_query_reads_only_the_files_that_can_match() {
    let mut reads = Vec::new();
    for files in [1, 6] {
        let mut fixture = Fixture::new().await;
        fixture.create_map("first").await;
        // Each of these fills a file.
        for number in 0..=files {
            let data = json!({"text": "x".repeat(130 << 10)});
            fixture.post(MAPS, json!({"metadata": {"name": format!("m{number}")}, "data": data})).await;
            fixture.history().catch_up().await.unwrap();
        }
        fixture.history().checkpoint().await.unwrap();
        let before = fixture.disk.reads();
        assert_eq!(
            column(&fixture.query("resource=configmaps&namespace=a&name=first").await, "name"),
            ["first"]
        );
        reads.push(fixture.disk.reads() - before);
        fixture.restart();
        for query in
            ["resource=configmaps&name=m1&limit=1", "resource=secrets", "namespace=b", "namespace=a&limit=1"]
        {
            fixture.history().summaries.lock().clear();
            let scanned = fixture.query(query).await;
            assert_eq!(fixture.query(query).await, scanned, "{query}");
        }
    }
    assert_eq!(reads, [2, 2]);
}

#[tokio::test]
async fn age_and_size_are_bounded() {
    let fixture = Fixture::new().await;
    for number in 0..30 {
        let data = json!({"k": "x".repeat(100 << 10)});
        fixture.post(MAPS, json!({"metadata": {"name": format!("n{number}")}, "data": data})).await;
        fixture.history().catch_up().await.unwrap();
        assert!(fixture.files().concat().len() <= 1 << 20);
    }
    assert!((7..=10).contains(&column(&fixture.query("").await, "name").len()));

    fixture.clock.0.store(START + 3601, Ordering::Relaxed);
    assert!(column(&fixture.query("").await, "name").is_empty());
    fixture.clock.0.store(START + 4100, Ordering::Relaxed);
    fixture.history().finish().await.unwrap();
    assert!(fixture.files().is_empty());
    fixture.patch(&format!("{MAPS}/n0"), json!({"data": null})).await;
    assert!(fixture.query("").await["items"][0]["before"]["data"]["k"].is_string());
}

#[tokio::test]
async fn another_store_starts_again_and_a_newer_format_is_left_alone() {
    // A restore changes the ID; a directory that was copied back has a lower revision.
    for cluster_id in [2, 1] {
        let mut fixture = Fixture::new().await;
        fixture.create_map("x").await;
        fixture.history().finish().await.unwrap();
        std::mem::replace(&mut fixture.store, new_store(cluster_id)).stop();
        for _ in 1..cluster_id * cluster_id {
            fixture.store.put(etcd::Put::new("other", "")).await.unwrap();
        }
        fixture.restart();
        assert!(column(&fixture.query("").await, "name").is_empty() && !fixture.files_contain("swordfish"));

        let name = log::list(&*fixture.disk).unwrap()[0].file();
        fixture.disk.open(&name).unwrap().write_at(8, &[2]).unwrap();
        let files = fixture.files();
        fixture.restart();
        assert!(fixture.query("").await["warnings"].to_string().contains("needs a newer Corten"));
        assert_eq!(fixture.files(), files);
    }
}
