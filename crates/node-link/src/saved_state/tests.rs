use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::MetadataExt as _;
use std::sync::Mutex;

use api::core::v1::{ConfigMap, Node, PersistentVolumeClaim, Secret};
use api::discovery::v1::EndpointSlice;
use client::{BoxError, Client, Informer, ListParams, Patch};
use futures::StreamExt as _;
use futures::channel::mpsc;
use http_body_util::{BodyExt as _, StreamBody};
use tree::{Value, json};

use super::collection::{Kind, POLICIES, named, own_node, own_pods};
use super::*;

const SAMPLE: &str = include_str!("saved-state-v1.jsonl");
const SLICES: &str = "/apis/discovery.k8s.io/v1/endpointslices";
const CLAIM: &str = "/api/v1/namespaces/shop/persistentvolumeclaims/data";
/// Longer than any delay but that of the write budget.
const PAUSE: Duration = Duration::from_secs(10);

#[derive(Clone, Debug, Default, serde::Deserialize)]
#[serde(default)]
struct NetworkPolicy {
    metadata: api::meta::v1::ObjectMeta,
}
api::stands_for!(NetworkPolicy, api::networking::v1::NetworkPolicy);

#[derive(Clone, Copy, Default, PartialEq)]
enum Health {
    #[default]
    Streaming,
    /// It has no streaming lists, and sends one object to a page.
    Paging,
    Refusing,
    Silent,
    Unauthorized,
}

#[derive(Default)]
struct Cluster {
    health: Health,
    objects: BTreeMap<String, Vec<Value>>,
    watches: Vec<(String, mpsc::UnboundedSender<String>)>,
}

#[derive(Clone, Default)]
struct FakeServer(Arc<Mutex<Cluster>>);

impl FakeServer {
    fn new() -> FakeServer {
        let server = FakeServer::default();
        let object =
            |name: &str| json!({"metadata": {"namespace": "shop", "name": name, "resourceVersion": "5"}});
        let volumes = json!([{"name": "c", "configMap": {"name": "theme"}}, {"name": "d", "persistentVolumeClaim": {"claimName": "data"}}]);
        let secret = json!([{"name": "s", "secret": {"secretName": "password"}}]);
        server.0.lock().unwrap().objects = BTreeMap::from([
            (own_pods("n"), vec![pod("web", "ReplicaSet", volumes), pod("db", "StatefulSet", secret)]),
            (own_node("n"), vec![json!({"metadata": {"name": "n"}, "spec": {"podCIDR": "10.42.1.0/24"}})]),
            (POLICIES.into(), vec![object("deny")]),
            (SLICES.into(), vec![slice("web")]),
            (CLAIM.into(), vec![object("data")]),
            (named("configmaps", "shop", "theme"), vec![object("theme")]),
            (named("secrets", "shop", "password"), vec![object("password")]),
        ]);
        server
    }

    fn set_health(&self, health: Health) {
        self.0.lock().unwrap().health = health;
    }

    fn send_event(&self, key: &str, kind: &str, object: Value) {
        for (_, watch) in self.0.lock().unwrap().watches.iter().filter(|(watched, _)| watched == key) {
            let _ = watch.unbounded_send(format!("{}\n", json!({"type": kind, "object": object})));
        }
    }
}

impl Transport for FakeServer {
    fn send(&self, request: Request<Bytes>) -> BoxFuture<'static, Reply> {
        let (mut cluster, read) = (self.0.lock().unwrap(), Read::of(&request));
        let key = read.collection.map(|(key, _)| key).unwrap_or_default();
        let objects = cluster.objects.get(&key).cloned().unwrap_or_default();
        let (status, body) = match cluster.health {
            Health::Silent => return Box::pin(std::future::pending()),
            Health::Refusing => {
                return Box::pin(async { Err(TransportError::Exchange { source: "refused".into() }) });
            }
            Health::Unauthorized => (401, client::empty_body()),
            Health::Paging if read.has_initial_events => (400, client::empty_body()),
            _ if read.is_watch => {
                let (sender, events) = mpsc::unbounded();
                if read.has_initial_events {
                    let end = json!({"metadata": {"resourceVersion": "5", "annotations": {"k8s.io/initial-events-end": "true"}}});
                    for (kind, object) in objects.iter().map(|it| ("ADDED", it)).chain([("BOOKMARK", &end)]) {
                        let line = format!("{}\n", json!({"type": kind, "object": object}));
                        // Frames do not end where events do.
                        sender.unbounded_send(line[..9].to_owned()).unwrap();
                        sender.unbounded_send(line[9..].to_owned()).unwrap();
                    }
                }
                cluster.watches.push((key, sender));
                let frames =
                    events.map(|text: String| Ok::<_, BoxError>(hyper::body::Frame::data(Bytes::from(text))));
                (200, StreamBody::new(frames).boxed_unsync())
            }
            _ if key == CLAIM => (200, client::full_body(objects[0].to_string())),
            _ => {
                let index: usize = read.continue_token.parse().unwrap_or(0);
                let next = (index + 1 < objects.len()).then(|| (index + 1).to_string());
                let items = Vec::from_iter(objects.get(index).cloned());
                let page = json!({"metadata": {"resourceVersion": "5", "continue": next}, "items": items});
                (200, client::full_body(page.to_string()))
            }
        };
        Box::pin(std::future::ready(Ok(Response::builder().status(status).body(body).unwrap())))
    }
}

fn pod(name: &str, owner: &str, volumes: Value) -> Value {
    let owner = json!({"apiVersion": "apps/v1", "kind": owner, "name": name, "uid": "o", "controller": true});
    json!({
        "metadata": {"namespace": "shop", "name": name, "uid": name, "resourceVersion": "5", "ownerReferences": [owner]},
        "spec": {"containers": [{"name": "c", "imagePullPolicy": "Always"}], "imagePullSecrets": [{"name": "pull"}], "volumes": volumes},
        "status": {"phase": "Running", "podIP": "10.42.1.5", "podIPs": [{"ip": "10.42.1.5"}], "message": "changes often"},
    })
}

fn slice(name: &str) -> Value {
    let endpoint = |node: &str, uid: &str| json!({"addresses": ["10.42.1.5"], "nodeName": node, "targetRef": {"kind": "Pod", "uid": uid}, "conditions": {"ready": true}});
    let endpoints = [endpoint("n", "web"), endpoint("n", "db"), endpoint("other", "far")];
    json!({"metadata": {"namespace": "shop", "name": name}, "addressType": "IPv4", "endpoints": endpoints})
}

/// One run of a worker's process, with the informers of its parts.
struct Process {
    state: SavedState,
    client: Client,
    tasks: Tasks,
    is_shutting_down: watch::Sender<bool>,
    pods: Informer<Pod>,
    policies: Informer<NetworkPolicy>,
    slices: Informer<EndpointSlice>,
    config_map: Informer<ConfigMap>,
    secret: Informer<Secret>,
}

struct Worker(tempfile::TempDir, FakeServer);

impl Worker {
    fn new() -> Worker {
        Worker(tempfile::tempdir().unwrap(), FakeServer::new())
    }

    fn files(&self) -> Files {
        Files { state: self.0.path().join("state"), contact: self.0.path().join("contact") }
    }

    fn problems(&self) -> Problems {
        Problems::of(&Directory::new(self.0.path()).unwrap())
    }

    fn text(&self) -> String {
        std::fs::read_to_string(self.files().state).unwrap_or_default()
    }

    async fn boot(&self, health: Health) -> Process {
        let _ = std::fs::remove_file(self.files().contact);
        self.start(health).await
    }

    async fn start(&self, health: Health) -> Process {
        fn informer<K: client::Kind>(
            client: &Client,
            namespace: &str,
            fields: &str,
            tasks: &Tasks,
        ) -> Informer<K> {
            let entropy = Arc::new(linux::time::SystemEntropy::new());
            let informer = Informer::new(client.clone(), namespace, ListParams::fields(fields), entropy);
            informer.start(tasks);
            informer
        }
        self.1.set_health(health);
        let state = SavedState::with_files(Arc::new(self.1.clone()), self.files(), self.problems(), "n");
        let (client, tasks) = (Client::new(Arc::new(state.clone()), "test"), Tasks::default());
        let is_shutting_down = watch::Sender::new(false);
        state.start(is_shutting_down.subscribe(), &tasks);
        informer::<Node>(&client, "", "metadata.name=n", &tasks);
        let process = Process {
            pods: informer(&client, "", "spec.nodeName=n", &tasks),
            policies: informer(&client, "", "", &tasks),
            slices: informer(&client, "", "", &tasks),
            config_map: informer(&client, "shop", "metadata.name=theme", &tasks),
            secret: informer(&client, "shop", "metadata.name=password", &tasks),
            state,
            client,
            tasks,
            is_shutting_down,
        };
        sleep(PAUSE).await;
        let _ = timeout(PAUSE, process.client.get::<PersistentVolumeClaim>("shop", "data")).await;
        sleep(PAUSE).await;
        process
    }
}

impl Process {
    async fn stop(self) {
        self.tasks.shutdown().cancel();
        self.tasks.wait().await;
        self.tasks.result().unwrap();
    }

    async fn saved_pods(&self) -> Option<Vec<Pod>> {
        timeout(PAUSE, self.state.pods()).await.ok()
    }

    fn readiness(&self) -> Vec<bool> {
        let endpoints = self.slices.store().list()[0].endpoints.clone().unwrap();
        endpoints.into_iter().map(|it| it.conditions.unwrap().ready.unwrap()).collect()
    }
}

#[tokio::test(start_paused = true)]
async fn a_boot_without_a_server_runs_from_the_saved_state_until_one_is_back() {
    for (up, down) in [(Health::Streaming, Health::Refusing), (Health::Paging, Health::Silent)] {
        let worker = Worker::new();
        worker.boot(up).await.stop().await;
        assert_eq!(worker.text(), SAMPLE);
        assert_eq!(std::fs::metadata(worker.files().state).unwrap().mode() & 0o777, 0o600);

        // Twice: the process may restart before a server is back.
        worker.boot(down).await.stop().await;
        let process = worker.start(down).await;
        let [web] = &process.saved_pods().await.unwrap()[..] else { panic!("not one pod") };
        let spec = web.spec.as_ref().unwrap();
        assert_eq!(spec.containers[0].image_pull_policy.as_deref(), Some("IfNotPresent"));
        assert!(worker.problems().list()[0].message.contains("runs from its saved state"));
        assert!(!process.pods.has_synced() && !process.secret.has_synced());
        assert_eq!((process.policies.store().len(), process.config_map.store().len()), (1, 1));
        process.client.get::<PersistentVolumeClaim>("shop", "data").await.unwrap();
        process.client.get::<Node>("", "n").await.unwrap();

        assert_eq!(process.readiness(), [false, false, true]);
        let ready = json!({"metadata": {"uid": "web"}, "status": {"conditions": [{"type": "Ready", "status": "True"}]}});
        process.client.patch_status::<Pod>("shop", "web", &Patch::Strategic(ready)).await.unwrap_err();
        sleep(PAUSE).await;
        assert_eq!(process.readiness(), [true, false, true]);

        // Longer than an informer lets a watch last.
        sleep(Duration::from_secs(700)).await;
        worker.1.0.lock().unwrap().objects.remove(POLICIES);
        worker.1.set_health(up);
        sleep(PAUSE * 2).await;
        assert_eq!((process.pods.store().len(), process.policies.store().len()), (2, 0));
        assert_eq!(process.readiness(), [true; 3]);
        assert!(worker.problems().list().is_empty() && !worker.text().contains("deny"));
    }
}

#[tokio::test(start_paused = true)]
async fn nothing_is_replayed_after_a_restart_with_a_server_or_from_a_bad_file() {
    let worker = Worker::new();
    worker.boot(Health::Streaming).await.stop().await;
    let check = async |process: Process| {
        assert!(process.saved_pods().await.is_none() && worker.problems().list().is_empty());
        process.stop().await;
    };
    check(worker.start(Health::Refusing).await).await;
    check(worker.boot(Health::Streaming).await).await;
    check(worker.boot(Health::Unauthorized).await).await;
    for bad in
        [SAMPLE.replace("deny", "demy"), SAMPLE.replace(r#""version":1"#, r#""version":2"#), String::new()]
    {
        std::fs::write(worker.files().state, &bad).unwrap();
        check(worker.boot(Health::Refusing).await).await;
        assert_eq!(worker.text(), bad);
    }
    check(worker.boot(Health::Streaming).await).await;
    assert_eq!(worker.text(), SAMPLE);
}

#[tokio::test(start_paused = true)]
async fn only_changes_that_matter_are_written() {
    let worker = Worker::new();
    let process = worker.boot(Health::Streaming).await;
    // Whether the event leads to a write, which replaces the file's hard link.
    let writes = async |key: &str, kind: &str, object: Value| {
        let link = worker.0.path().join("link");
        std::fs::hard_link(worker.files().state, &link).unwrap();
        worker.1.send_event(key, kind, object);
        sleep(PAUSE).await;
        let is_written = std::fs::metadata(&link).unwrap().nlink() == 1;
        std::fs::remove_file(link).unwrap();
        is_written
    };
    let (pods, listed) = (own_pods("n"), worker.1.0.lock().unwrap().objects[&own_pods("n")].clone());
    let [mut web, mut db] = [listed[0].clone(), listed[1].clone()];
    web["status"] = json!({"phase": "Pending", "conditions": [{"type": "Ready", "status": "False"}]});
    assert!(!writes(&pods, "MODIFIED", web).await);
    assert!(!writes(&pods, "ADDED", pod("job", "Job", json!([]))).await);

    let mut count = 0;
    for number in 0..60 {
        count += u32::from(writes(SLICES, "ADDED", slice(&format!("s{number}"))).await);
    }
    assert!((20..25).contains(&count), "{count}");
    sleep(Duration::from_secs(300)).await;
    assert!(worker.text().contains("s59"));

    for (choice, is_saved) in [("true", true), ("false", false)] {
        db["metadata"]["annotations"] = json!({"corten.dev/start-without-server": choice});
        assert!(writes(&pods, "MODIFIED", db.clone()).await);
        assert_eq!(worker.text().contains("/secrets"), is_saved);
    }

    process.is_shutting_down.send_replace(true);
    sleep(PAUSE).await;
    assert!(!writes(&pods, "DELETED", listed[0].clone()).await);
    process.is_shutting_down.send_replace(false);
    sleep(PAUSE).await;
    assert!(!worker.text().contains("theme"));

    assert!(writes(&own_node("n"), "DELETED", json!({"metadata": {"name": "n"}})).await);
    assert!(!worker.files().state.exists());
}

fn collections(all: &[(&str, Value)]) -> Collections {
    let reduce =
        |key: &str, object: &Value| Kind::of(key).unwrap().reduce(object.clone()).into_iter().collect();
    all.iter().map(|(key, object)| ((*key).to_owned(), reduce(key, object))).collect()
}

#[test]
fn by_default_only_pods_that_may_run_twice_start() {
    let (claim, none) = (json!([{"name": "v", "persistentVolumeClaim": {"claimName": "data"}}]), json!([]));
    let secret = json!([{"name": "v", "projected": {"sources": [{"secret": {"name": "s"}}]}}]);
    let token =
        json!([{"name": "v", "projected": {"sources": [{"serviceAccountToken": {"path": "token"}}]}}]);
    let annotated =
        |choice: &str| ("metadata", "annotations", json!({"corten.dev/start-without-server": choice}));
    let plain = ("metadata", "labels", json!({}));
    for (owner, volumes, source, (part, field, value), expect) in [
        ("ReplicaSet", &token, "local", plain.clone(), true),
        ("DaemonSet", &claim, "local", plain.clone(), true),
        ("ReplicaSet", &claim, "nfs", plain.clone(), false),
        ("ReplicaSet", &secret, "local", plain.clone(), false),
        ("ReplicaSet", &secret, "local", annotated("true"), true),
        ("ReplicaSet", &none, "local", annotated("false"), false),
        ("ReplicaSet", &secret, "local", annotated("True"), true),
        ("ReplicaSet", &none, "local", annotated("False"), false),
        ("ReplicaSet", &none, "local", annotated("no"), false),
        ("ReplicaSet", &none, "local", ("status", "phase", json!("Pending")), false),
        ("ReplicaSet", &none, "local", ("status", "phase", json!("Failed")), false),
        (
            "ReplicaSet",
            &none,
            "local",
            ("metadata", "deletionTimestamp", json!("2026-01-01T00:00:00Z")),
            false,
        ),
        ("ReplicaSet", &none, "local", ("metadata", "ownerReferences", json!([])), false),
        ("Job", &none, "local", plain.clone(), false),
        ("StatefulSet", &none, "local", annotated("yes"), false),
        ("StatefulSet", &claim, "nfs", annotated("true"), true),
    ] {
        let (mut pod, mut volume) = (pod("p", owner, volumes.clone()), json!({"metadata": {"name": "v"}}));
        (pod[part][field], volume["spec"][source]) = (value, json!({}));
        let all = collections(&[
            (&own_pods("n"), pod.clone()),
            (CLAIM, json!({"metadata": {"name": "data"}, "spec": {"volumeName": "v"}})),
            ("/api/v1/persistentvolumes/v", volume),
        ]);
        assert_eq!(plan::pods_to_start(&all, "n").len() == 1, expect, "{source} {pod}");
    }
}

#[test]
fn a_pod_starts_with_the_resources_that_it_had() {
    let mut pod = pod("p", "ReplicaSet", json!([]));
    let memory = |amount: &str| json!({"limits": {"memory": amount}});
    pod["spec"]["containers"][0]["resources"] = memory("1Ti");
    pod["status"]["conditions"] = json!([{"type": "PodResizePending", "status": "True"}]);
    pod["status"]["containerStatuses"] = json!([{"name": "c", "resources": memory("1Gi")}]);
    assert_eq!(Kind::OwnPods.reduce(pod).unwrap().1["spec"]["containers"][0]["resources"], memory("1Gi"));
}

#[test]
fn no_pod_gets_the_rights_of_another() {
    let addresses = ["10.42.1.5".parse().unwrap()];
    for (uid, phase, is_refused) in
        [("own", "Running", false), ("other", "Running", true), ("other", "Failed", false)]
    {
        let mut peer = pod(uid, "Job", json!([]));
        peer["status"]["phase"] = json!(phase);
        let all = collections(&[("/api/v1/pods", peer)]);
        assert_eq!(plan::foreign_address(&all, "own", &addresses).is_some(), is_refused, "{uid} {phase}");
        assert_eq!(plan::to_remember(&all, "n"), BTreeSet::new(), "peers are of use only with a policy");
    }
}

#[tokio::test(start_paused = true)]
async fn a_server_replays_only_what_a_boot_finds_and_keeps_its_own_cause() {
    let node = Worker::new();
    let new_state = || SavedState::with_files(Arc::new(node.1.clone()), node.files(), node.problems(), "n");
    assert!(!new_state().replay_now("no majority", "").await, "nothing is saved");
    node.boot(Health::Streaming).await.stop().await;
    assert!(!new_state().replay_now("no majority", "").await, "a restart is no boot");
    assert_eq!(node.problems().list(), []);

    std::fs::remove_file(node.files().contact).unwrap();
    node.1.set_health(Health::Silent);
    let (state, tasks, is_shutting_down) = (new_state(), Tasks::default(), watch::Sender::new(false));
    assert!(state.replay_now("no majority", "").await);
    state.start(is_shutting_down.subscribe(), &tasks);
    assert_eq!(state.pods().await.len(), 1);
    sleep(PAUSE).await;
    assert!(node.problems().list()[0].message.starts_with("no majority, so the node runs"));

    // The state's own transport stays silent.
    let client = Client::new(Arc::new(state.with_servers(Arc::new(FakeServer::new()))), "test");
    assert!(client.list::<ConfigMap>("shop", &ListParams::default()).await.is_err());
    state.go_live();
    client.list::<ConfigMap>("shop", &ListParams::default()).await.unwrap();
    sleep(PAUSE).await;
    assert_eq!(node.problems().list(), []);
}

#[test]
fn of_other_pods_a_server_keeps_only_what_a_worker_may_see() {
    let mut whole = pod("web", "ReplicaSet", json!([]));
    whole["spec"]["containers"] = json!([{"env": [{"value": "password"}], "ports": [{"containerPort": 80}]}]);
    let of_worker = apiserver::network_peer::reduce("Pod", &whole);
    let (_, kept) = Kind::Peers.reduce(whole).unwrap();
    assert!(!kept.to_string().contains("password") && kept.to_string().contains("containerPort"), "{kept}");
    assert_eq!(Kind::Peers.reduce(of_worker).unwrap().1, kept);
}
