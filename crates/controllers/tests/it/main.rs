//! Integration tests that run several controllers against an in-memory API server, on virtual time.

mod certificates;
mod claims;
mod failing_pods;
mod fake;
mod garbage;
mod growth;
mod jobs;
mod migrations;
mod nodes;
mod pod_groups;
mod policies;
mod quotas;
mod roles;
mod scaling;
mod storage_versions;
mod tokens;
mod volumes;
mod workloads;

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use api::feature_gates::Gates;
use apimachinery::clock::{Clock, Entropy};
use apimachinery::version::Release;
use controllers::{Config, Controllers, RootCa};
use fake::FakeServer;
use tokio_util::sync::CancellationToken;
use tree::{Value, json};

/// A virtual clock: its start, and the seconds by which it was set forward.
struct VirtualClock(tokio::time::Instant, AtomicI64);

impl Clock for VirtualClock {
    fn now(&self) -> jiff::Timestamp {
        let passed = jiff::SignedDuration::try_from(self.0.elapsed()).unwrap();
        let passed = passed + jiff::SignedDuration::from_secs(self.1.load(Ordering::Relaxed));
        // The clock starts at the creation time of the fake server's objects.
        "2023-11-14T22:13:20Z".parse::<jiff::Timestamp>().unwrap() + passed
    }
}

struct ZeroEntropy;

impl Entropy for ZeroEntropy {
    fn fill(&self, bytes: &mut [u8]) {
        bytes.fill(0);
    }
}

struct World {
    fake: FakeServer,
    clock: Arc<VirtualClock>,
    shutdown: CancellationToken,
    run: tokio::task::JoinHandle<()>,
    metrics: controllers::Metrics,
}

impl World {
    /// Starts all controllers over a cluster with one ready node.
    async fn start() -> World {
        World::with(|_| ()).await
    }

    /// Like `start`, with a changed configuration.
    async fn with(change: impl FnOnce(&mut Config)) -> World {
        World::of(World::cluster(), change).await
    }

    fn cluster() -> FakeServer {
        let fake = FakeServer::default();
        fake.put("namespaces", json!({"metadata": {"name": "n"}}));
        fake.put(
            "nodes",
            json!({"metadata": {"name": "node"}, "spec": {}, "status": {"conditions": [
            {"type": "Ready", "status": "True", "lastHeartbeatTime": "2023-11-14T22:13:20Z"}]}}),
        );
        fake
    }

    /// Starts these controllers on an existing cluster.
    async fn over(fake: FakeServer, controllers: &[&str]) -> World {
        let names = controllers.iter().map(ToString::to_string).collect();
        World::of(fake, |config| config.controllers = names).await
    }

    async fn of(fake: FakeServer, change: impl FnOnce(&mut Config)) -> World {
        World::through(fake.client(), fake, change).await
    }

    /// Starts all controllers, with their metrics.
    async fn measured() -> World {
        let fake = World::cluster();
        World::through(fake.client().with_metrics(&client::Metrics::default(), "fake"), fake, |_| ()).await
    }

    async fn through(client: client::Client, fake: FakeServer, change: impl FnOnce(&mut Config)) -> World {
        let mut config = Config {
            cluster_cidr: "10.244.0.0/16".into(),
            root_ca: RootCa::new("PEM"),
            node_monitor_grace_period: Duration::from_secs(40),
            namespace_deletion_delay: Duration::ZERO,
            ..Config::default()
        };
        change(&mut config);
        let clock = Arc::new(VirtualClock(tokio::time::Instant::now(), AtomicI64::new(0)));
        let controllers = Controllers::build(config, client, clock.clone(), Arc::new(ZeroEntropy)).unwrap();
        let (shutdown, metrics) = (CancellationToken::new(), controllers.metrics());
        let run = tokio::spawn(controllers.run(tasks::Tasks::new(shutdown.clone())));
        let world = World { fake, clock, shutdown, run, metrics };
        world.settle().await;
        world
    }

    /// Acts as the kubelet and the scheduler until nothing changes any more.
    async fn settle(&self) {
        loop {
            let before = self.fake.log().len();
            tokio::time::sleep(Duration::from_secs(2)).await;
            for pod in self.fake.list("pods") {
                let name = pod["metadata"]["name"].as_str().unwrap().to_owned();
                if pod["spec"]["nodeName"].is_null() {
                    let required =
                        "/spec/affinity/nodeAffinity/requiredDuringSchedulingIgnoredDuringExecution";
                    let field = format!("{required}/nodeSelectorTerms/0/matchFields/0/values/0");
                    let node = pod.pointer(&field).cloned().unwrap_or(json!("node"));
                    self.fake.edit("pods", "n", &name, |pod| {
                        pod["spec"]["nodeName"] = node;
                        pod["status"] = json!({"phase": "Running", "podIP": "10.244.0.9",
                            "startTime": "2023-11-14T22:13:20Z",
                            "conditions": [{"type": "Ready", "status": "True",
                                "lastTransitionTime": "2023-11-14T22:13:20Z"}]});
                    });
                }
            }
            if self.fake.log().len() == before {
                return;
            }
        }
    }

    async fn stop(self) {
        self.shutdown.cancel();
        self.run.await.unwrap();
    }

    fn count(&self, plural: &str) -> usize {
        self.fake.list(plural).len()
    }

    fn deployment(&self) -> Value {
        self.fake.get("deployments", "n", "d").unwrap()
    }

    fn condition(&self, kind: &str) -> String {
        let deployment = self.deployment();
        let conditions = deployment["status"]["conditions"].as_array().unwrap();
        let found = conditions.iter().find(|condition| condition["type"] == kind).unwrap();
        format!("{} {}", found["status"].as_str().unwrap(), found["reason"].as_str().unwrap())
    }
}

fn gate(name: &str, is_on: bool) -> Gates {
    Gates::parse(&format!("{name}={is_on}")).unwrap()
}

fn deployment(replicas: i32, image: &str) -> Value {
    json!({"metadata": {"name": "d", "namespace": "n"}, "spec": {"replicas": replicas,
        "progressDeadlineSeconds": 600, "revisionHistoryLimit": 10,
        "selector": {"matchLabels": {"app": "d"}},
        "strategy": {"type": "RollingUpdate", "rollingUpdate": {"maxSurge": "25%", "maxUnavailable": "25%"}},
        "template": {"metadata": {"labels": {"app": "d"}},
            "spec": {"containers": [{"name": "c", "image": image}]}}}})
}

#[tokio::test(start_paused = true)]
async fn namespaces_and_nodes_get_what_is_theirs() {
    let world = World::start().await;
    assert!(world.fake.get("serviceaccounts", "n", "default").is_some());
    assert_eq!(world.fake.get("configmaps", "n", "kube-root-ca.crt").unwrap()["data"]["ca.crt"], "PEM");
    assert_eq!(world.fake.get("nodes", "", "node").unwrap()["spec"]["podCIDR"], "10.244.0.0/24");
    world.fake.delete("serviceaccounts", "n", "default", json!({}));
    world.settle().await;
    assert!(world.fake.get("serviceaccounts", "n", "default").is_some());
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_root_ca_config_map_created_by_another_client_is_corrected() {
    let world = World::over(World::cluster(), &["root-ca-certificate-publisher-controller"]).await;
    let name = "kube-root-ca.crt";
    world.fake.mute("configmaps");
    world.fake.put("namespaces", json!({"metadata": {"name": "m"}}));
    let data = json!({"ca.crt": "OTHER"});
    world.fake.put("configmaps", json!({"metadata": {"name": name, "namespace": "m"}, "data": data}));
    world.settle().await;
    // Only now does the informer get the event.
    world.fake.unmute();
    world.fake.edit("configmaps", "m", name, |_| ());
    world.settle().await;
    assert_eq!(world.fake.get("configmaps", "m", name).unwrap()["data"]["ca.crt"], "PEM");
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_clock_that_is_set_forward_loses_no_node() {
    let world = World::start().await;
    world.clock.1.store(3600, Ordering::Relaxed);
    tokio::time::sleep(Duration::from_secs(10)).await;
    let node = world.fake.get("nodes", "", "node").unwrap();
    assert_eq!(node["status"]["conditions"][0]["status"], "True");
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_deployment_rolls_scales_and_goes() {
    let world = World::start().await;
    world.fake.put(
        "services",
        json!({"metadata": {"name": "s", "namespace": "n"}, "spec": {
        "selector": {"app": "d"}, "clusterIP": "10.0.0.1", "ipFamilies": ["IPv4"],
        "ports": [{"name": "p", "port": 80, "targetPort": 80, "protocol": "TCP"}]}}),
    );
    world.fake.put("deployments", deployment(3, "one"));
    world.settle().await;
    assert_eq!((world.count("replicasets"), world.count("pods")), (1, 3));
    assert_eq!(world.condition("Available"), "True MinimumReplicasAvailable");
    assert_eq!(world.condition("Progressing"), "True NewReplicaSetAvailable");
    assert_eq!(world.deployment()["metadata"]["annotations"]["deployment.kubernetes.io/revision"], "1");
    let slices = world.fake.list("endpointslices");
    assert_eq!((slices.len(), slices[0]["endpoints"].as_array().unwrap().len()), (1, 3));
    assert_eq!(world.count("endpoints"), 1);

    world.fake.edit("deployments", "n", "d", |d| {
        d["spec"]["template"]["spec"]["containers"][0]["image"] = json!("two");
    });
    world.settle().await;
    assert_eq!((world.count("replicasets"), world.count("pods")), (2, 3));
    assert!(world.fake.list("pods").iter().all(|pod| pod["spec"]["containers"][0]["image"] == "two"));
    assert_eq!(world.deployment()["metadata"]["annotations"]["deployment.kubernetes.io/revision"], "2");
    assert_eq!(world.condition("Progressing"), "True NewReplicaSetAvailable");
    let messages: Vec<_> =
        world.fake.list("events").iter().map(|e| e["message"].as_str().unwrap().to_owned()).collect();
    assert!(
        messages.iter().any(|m| m.starts_with("Scaled up replica set d-") && m.ends_with("from 0 to 1")),
        "{messages:?}"
    );

    world.fake.edit("deployments", "n", "d", |d| d["spec"]["replicas"] = json!(5));
    world.settle().await;
    assert_eq!(world.count("pods"), 5);
    let pod = world.fake.list("pods")[0]["metadata"]["name"].as_str().unwrap().to_owned();
    world.fake.delete("pods", "n", &pod, json!({}));
    world.settle().await;
    assert_eq!(world.count("pods"), 5);

    world.fake.delete("deployments", "n", "d", json!({"propagationPolicy": "Foreground"}));
    world.settle().await;
    assert_eq!((world.count("deployments"), world.count("replicasets"), world.count("pods")), (0, 0, 0));
    let log = world.fake.log();
    let place = |text: &str| log.iter().rposition(|line| line.starts_with(text)).unwrap();
    assert!(place("delete pods/") < place("patch deployments/"), "the Deployment goes last: {log:#?}");
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn orphans_stay() {
    let world = World::start().await;
    world.fake.put("deployments", deployment(2, "one"));
    world.settle().await;
    world.fake.delete("deployments", "n", "d", json!({"propagationPolicy": "Orphan"}));
    world.settle().await;
    assert_eq!((world.count("deployments"), world.count("replicasets"), world.count("pods")), (0, 1, 2));
    assert!(world.fake.list("replicasets")[0]["metadata"]["ownerReferences"].is_null());
    // A new Deployment of the same template adopts.
    world.fake.put("deployments", deployment(2, "one"));
    world.settle().await;
    assert_eq!((world.count("replicasets"), world.count("pods")), (1, 2));
    assert_eq!(world.fake.list("replicasets")[0]["metadata"]["ownerReferences"][0]["name"], "d");
    world.fake.delete(
        "replicasets",
        "n",
        world.fake.list("replicasets")[0]["metadata"]["name"].as_str().unwrap(),
        json!({}),
    );
    world.fake.delete("deployments", "n", "d", json!({}));
    world.settle().await;
    assert_eq!((world.count("replicasets"), world.count("pods")), (0, 0));
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_namespace_is_emptied() {
    let world = World::start().await;
    world.fake.put("deployments", deployment(2, "one"));
    world.settle().await;
    world.fake.delete("namespaces", "", "n", json!({}));
    world.settle().await;
    for plural in ["namespaces", "deployments", "replicasets", "pods", "configmaps", "serviceaccounts"] {
        assert_eq!(world.count(plural), 0, "{plural}: {:#?}", world.fake.log());
    }
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn the_last_pod_does_not_cut_the_delay_of_a_namespace_short() {
    let fake = World::cluster();
    fake.put(
        "pods",
        json!({"metadata": {"name": "p", "namespace": "n"}, "spec": {"nodeName": "node", "containers": []}}),
    );
    let world = World::of(fake, |config| config.namespace_deletion_delay = Duration::from_secs(20)).await;
    world.fake.delete("namespaces", "", "n", json!({}));
    world.settle().await;
    world.fake.delete("pods", "n", "p", json!({}));
    world.settle().await;
    assert_eq!(world.count("namespaces"), 1);
    tokio::time::sleep(Duration::from_secs(30)).await;
    assert_eq!(world.count("namespaces"), 0);
    world.stop().await;
}

/// Otherwise the pods would run without their network policies (CVE-2024-7598).
#[tokio::test(start_paused = true)]
async fn nothing_of_a_namespace_goes_before_its_pods() {
    let world = World::start().await;
    world.fake.put("configmaps", json!({"metadata": {"name": "m", "namespace": "n"}}));
    world.fake.put(
        "pods",
        json!({"metadata": {"name": "p", "namespace": "n", "finalizers": ["a.b/c"]},
        "spec": {"nodeName": "node", "containers": []}}),
    );
    world.fake.delete("namespaces", "", "n", json!({}));
    tokio::time::sleep(Duration::from_secs(20)).await;
    assert!(!world.fake.get("pods", "n", "p").unwrap()["metadata"]["deletionTimestamp"].is_null());
    assert!(world.fake.get("configmaps", "n", "m").is_some());
    world.fake.edit("pods", "n", "p", |pod| pod["metadata"]["finalizers"] = json!([]));
    tokio::time::sleep(Duration::from_secs(120)).await;
    assert!(world.fake.get("configmaps", "n", "m").is_none());
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn pods_leave_a_silent_node() {
    let world = World::start().await;
    let node = |name: &str| {
        json!({"metadata": {"name": name}, "spec": {}, "status": {"conditions": [
        {"type": "Ready", "status": "True", "lastHeartbeatTime": "2023-11-14T22:13:20Z"}]}})
    };
    world.fake.put("nodes", node("other"));
    let bears = |seconds: i64| {
        json!({"key": "node.kubernetes.io/unreachable", "operator": "Exists",
        "effect": "NoExecute", "tolerationSeconds": seconds})
    };
    world.fake.put(
        "pods",
        json!({"metadata": {"name": "p", "namespace": "n"},
        "spec": {"nodeName": "node", "tolerations": [bears(300)], "containers": []},
        "status": {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]}}),
    );
    let mut seconds = 0;
    let mut first_taint = None;
    while world.count("pods") > 0 && seconds < 1000 {
        tokio::time::sleep(Duration::from_secs(10)).await;
        seconds += 10;
        world.fake.edit("nodes", "", "other", |node| {
            node["status"]["conditions"][0]["lastHeartbeatTime"] =
                json!(format!("2024-01-01T00:{:02}:{:02}Z", seconds / 60, seconds % 60));
        });
        let taints = world.fake.get("nodes", "", "node").unwrap()["spec"]["taints"].clone();
        if first_taint.is_none()
            && taints.as_array().is_some_and(|t| t.iter().any(|t| t["effect"] == "NoExecute"))
        {
            first_taint = Some(seconds);
        }
    }
    let node = world.fake.get("nodes", "", "node").unwrap();
    assert_eq!(node["status"]["conditions"][0]["reason"], "NodeStatusUnknown");
    assert!((40..=60).contains(&first_taint.unwrap()), "{first_taint:?}");
    assert!((340..=370).contains(&seconds), "{seconds}");
    let other = world.fake.get("nodes", "", "other").unwrap();
    assert!(other["spec"]["taints"].is_null(), "{other}");
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_pod_is_evicted_whether_it_or_the_taint_came_first() {
    let world = World::over(World::cluster(), &["taint-eviction-controller"]).await;
    let put = |name: &str| {
        let spec = json!({"nodeName": "node", "containers": []});
        world.fake.put("pods", json!({"metadata": {"name": name, "namespace": "n"}, "spec": spec}));
    };
    put("early");
    world.settle().await;
    assert_eq!(world.count("pods"), 1);
    let taint = json!([{"key": "k", "effect": "NoExecute"}]);
    world.fake.edit("nodes", "", "node", |node| node["spec"]["taints"] = taint);
    world.settle().await;
    assert_eq!(world.count("pods"), 0);
    put("late");
    world.settle().await;
    assert_eq!(world.count("pods"), 0);
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_second_taint_is_tolerated_from_when_it_comes() {
    let world = World::over(World::cluster(), &["taint-eviction-controller"]).await;
    let bears = |key: &str, seconds: i64| json!({"key": key, "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": seconds});
    let spec =
        json!({"nodeName": "node", "containers": [], "tolerations": [bears("a", 3600), bears("b", 300)]});
    world.fake.put("pods", json!({"metadata": {"name": "p", "namespace": "n"}, "spec": spec}));
    let taint = |key: &str| json!({"key": key, "effect": "NoExecute"});
    world.fake.edit("nodes", "", "node", |node| node["spec"]["taints"] = json!([taint("a")]));
    tokio::time::sleep(Duration::from_secs(1000)).await;
    world.fake.edit("nodes", "", "node", |node| node["spec"]["taints"] = json!([taint("a"), taint("b")]));
    tokio::time::sleep(Duration::from_secs(200)).await;
    assert_eq!(world.count("pods"), 1);
    tokio::time::sleep(Duration::from_secs(200)).await;
    assert_eq!(world.count("pods"), 0);
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_controller_that_is_switched_off_asks_for_no_account() {
    for (is_on, count) in [(false, 0), (true, 2)] {
        let config = Config {
            controllers: vec!["garbagecollector".into(), "storage-version-gc".into()],
            enable_garbage_collector: is_on,
            gates: gate("StorageVersionAPI", is_on),
            ..Config::default()
        };
        let (client, (asks, receiver)) = (World::cluster().client(), std::sync::mpsc::channel());
        let clock = Arc::new(VirtualClock(tokio::time::Instant::now(), AtomicI64::new(0)));
        let controllers = Controllers::build(config, client.clone(), clock, Arc::new(ZeroEntropy)).unwrap();
        let controllers = controllers.with_identities(move |account| {
            asks.send(account).unwrap();
            client.clone()
        });
        let shutdown = CancellationToken::new();
        shutdown.cancel();
        controllers.run(tasks::Tasks::new(shutdown)).await;
        assert_eq!(receiver.try_iter().count(), count);
    }
}

const NEW_IN_1_37: [&str; 4] =
    ["storageversionmigrations", "clustertrustbundles", "podcertificaterequests", "devicetaintrules"];

#[tokio::test(start_paused = true)]
async fn an_emulated_version_watches_none_of_the_newer_kinds() {
    for (gates, watches) in [(Gates::default(), 1), (Gates::emulating(Release::OLDEST), 0)] {
        let world = World::with(|config| {
            (config.gates, config.enable_garbage_collector) = (gates, false);
            config.root_ca = RootCa::new(certificates::CA);
        })
        .await;
        assert_eq!(NEW_IN_1_37.map(|plural| world.fake.watches(plural)), [watches; 4]);
        world.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_server_without_the_newer_kinds_holds_up_no_other_controller() {
    let fake = World::cluster();
    NEW_IN_1_37.iter().for_each(|plural| fake.serve(plural, false));
    let world = World::of(fake, |config| config.root_ca = RootCa::new(certificates::CA)).await;
    world.fake.put("deployments", deployment(2, "one"));
    world.settle().await;
    assert_eq!(world.count("pods"), 2);
    world.stop().await;
}
