//! Tests of what feature gates add beyond the resources that `--runtime-config` serves.

use api::feature_gates::Gates;
use apiserver::runtime_config::ServedResources;
use apiserver::server::Config;
use tree::{Value, json};

use crate::bootstrap::until;
use crate::hooks::{Hooks, Reply};
use crate::world::World;

fn config(gates: &str, versions: &str) -> Config {
    let mut config = crate::access::config(true);
    config.gates = Gates::parse(gates).unwrap();
    config.served = ServedResources::parse(versions, &config.gates).unwrap();
    config
}

pub async fn cluster(gates: &str, versions: &str) -> World {
    let world = World::with(config(gates, versions));
    apiserver::bootstrap::run(&world.server).await.unwrap();
    world
}

async fn may_list(world: &World, user: &str, group: &str, resource: &str) -> bool {
    let review = json!({"spec": {"user": user,
        "resourceAttributes": {"verb": "list", "group": group, "resource": resource}}});
    let response = world.post("/apis/authorization.k8s.io/v1/subjectaccessreviews", review).await.ok();
    response["status"]["allowed"] == true
}

#[tokio::test]
async fn roles_for_taint_rules_and_pool_statuses() {
    for on in [false, true] {
        let world = cluster(&format!("DRADeviceTaintRules={on},DRAResourcePoolStatus={on}"), "").await;
        for (user, resource) in [
            ("system:kube-scheduler", "devicetaintrules"),
            ("system:serviceaccount:kube-system:device-taint-eviction-controller", "devicetaintrules"),
            (
                "system:serviceaccount:kube-system:resourcepoolstatusrequest-controller",
                "resourcepoolstatusrequests",
            ),
        ] {
            assert_eq!(may_list(&world, user, "resource.k8s.io", resource).await, on, "{user}");
        }
    }
}

#[tokio::test]
async fn a_server_says_in_which_versions_it_writes_before_it_does() {
    let settings = || config("StorageVersionAPI=true", "api/all=true");
    let world = World::with(settings());
    let namespace = json!({"metadata": {"name": "n"}});
    assert_eq!(world.post("/api/v1/namespaces", namespace.clone()).await.code, 503);
    world.get("/api/v1/namespaces").await.ok();
    apiserver::bootstrap::run(&world.server).await.unwrap();
    world.post("/api/v1/namespaces", namespace).await.ok();
    assert_eq!(world.get("/readyz/poststarthook/built-in-resources-storage-version-updater").await.code, 200);
    let collector = "system:serviceaccount:kube-system:storage-version-garbage-collector";
    assert!(may_list(&world, collector, "internal.apiserver.k8s.io", "storageversions").await);

    let other = world.another(Config { hostname: "vm".into(), ..settings() });
    apiserver::bootstrap::run(&other).await.unwrap();
    let version =
        world.get("/apis/internal.apiserver.k8s.io/v1alpha1/storageversions/apps.deployments").await.ok();
    assert_eq!(version["status"]["commonEncodingVersion"], "apps/v1");
    assert_eq!(
        version["status"]["storageVersions"][1]["apiServerID"],
        "apiserver-wlv32tlttr4jl3gtroqexyxapa"
    );
    other.stop();
}

/// A candidate for the Lease `l`, renewed at the test clock's time.
fn candidate(name: &str, version: &str) -> Value {
    json!({"metadata": {"name": name}, "spec": {"leaseName": "l", "strategy": "OldestEmulationVersion",
        "binaryVersion": version, "emulationVersion": version, "renewTime": "2023-11-14T22:13:20.000000Z"}})
}

#[tokio::test]
async fn a_lease_goes_to_the_oldest_candidate() {
    const CANDIDATES: &str = "/apis/coordination.k8s.io/v1beta1/namespaces/default/leasecandidates";
    const LEASE: &str = "/apis/coordination.k8s.io/v1/namespaces/default/leases/l";
    let world = cluster("CoordinatedLeaderElection=true", "coordination.k8s.io/v1beta1").await;
    world.post(CANDIDATES, candidate("new", "1.36.0")).await.ok();
    until(&world, LEASE, |lease| lease["spec"]["holderIdentity"] == "new").await;
    world.post(CANDIDATES, candidate("old", "1.35.0")).await.ok();
    until(&world, LEASE, |lease| lease["spec"]["preferredHolder"] == "old").await;

    // The holder steps down. Both candidates are pinged, and respond.
    world.advance(6);
    for name in ["new", "old"] {
        let path = format!("{CANDIDATES}/{name}");
        until(&world, &path, |candidate| candidate["spec"]["pingTime"].is_string()).await;
        world.patch("merge", &path, json!({"spec": {"renewTime": "2023-11-14T22:13:26.000000Z"}})).await.ok();
    }
    until(&world, LEASE, |lease| {
        lease["spec"]["holderIdentity"] == "old" && lease["spec"]["preferredHolder"].is_null()
    })
    .await;
    world
        .get("/apis/coordination.k8s.io/v1/namespaces/kube-system/leases/leader-election-controller")
        .await
        .ok();
    world.server.stop();
}

#[tokio::test]
async fn an_election_does_not_wait_for_another_namespace() {
    let hooks = Hooks::new(|_, _| Reply::Hang).await;
    let world = cluster("CoordinatedLeaderElection=true", "coordination.k8s.io/v1beta1").await;
    let hook = json!({"name": "w.example.com", "clientConfig": hooks.url("w"), "sideEffects": "None",
        "rules": [{"operations": ["*"], "apiGroups": ["*"], "apiVersions": ["*"], "resources": ["leases"]}],
        "namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": "default"}},
        "timeoutSeconds": 30, "admissionReviewVersions": ["v1"]});
    let configurations = "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations";
    world.post(configurations, json!({"metadata": {"name": "w"}, "webhooks": [hook]})).await.ok();
    for namespace in ["default", "kube-system"] {
        let path = format!("/apis/coordination.k8s.io/v1beta1/namespaces/{namespace}/leasecandidates");
        world.post(&path, candidate("a", "1.36.0")).await.ok();
    }
    let lease = "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases/l";
    until(&world, lease, |lease| lease["spec"]["holderIdentity"] == "a").await;
    world.server.stop();
}
