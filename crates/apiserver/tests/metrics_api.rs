//! Tests of the built-in `metrics.k8s.io` API, with mock kubelets that report usage.

use std::convert::Infallible;
use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};
use std::time::Duration;

use bytes::Bytes;
use http::{Request, Response};
use http_body_util::Full;
use hyper::{body::Incoming, service::service_fn};
use hyper_util::rt::TokioIo;
use rustls::ServerConfig;
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;
use tree::{Value, json};

use crate::{access, tls::Authority, world::World};
use api::feature_gates::Gates;
use apimachinery::version::Release;
use apiserver::{connection::trust, server::Config};
use std::collections::BTreeSet;

const METRICS: &str = "/apis/metrics.k8s.io/v1beta1";

fn used(name: &str, cpu: u64, memory: u64) -> Value {
    json!({"name": name, "cpu": {"time": "2026-01-02T03:04:05Z", "usageNanoCores": cpu},
        "memory": {"time": "2026-01-02T03:04:05Z", "workingSetBytes": memory}})
}

/// A kubelet with two pods, and its request counter.
async fn kubelet(authority: &Authority) -> (u16, Arc<AtomicUsize>) {
    let (chain, key) = authority.certificate();
    let config = ServerConfig::builder_with_provider(trust::provider())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(chain, key)
        .unwrap();
    let acceptor = TlsAcceptor::from(Arc::new(config));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (port, request_count) = (listener.local_addr().unwrap().port(), Arc::new(AtomicUsize::new(0)));
    let count = request_count.clone();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let (acceptor, count) = (acceptor.clone(), count.clone());
            tokio::spawn(async move {
                let stream = acceptor.accept(stream).await.unwrap();
                let service = service_fn(move |request: Request<Incoming>| {
                    let target = request.uri().to_string();
                    assert_eq!(target, "/stats/summary?only_cpu_and_memory=true");
                    count.fetch_add(1, Ordering::Relaxed);
                    let pod = |name: &str| {
                        json!({"podRef": {"name": name, "namespace": "default"},
                            "containers": [used("b", 1_000_000, 2048), used("a", 2_000_000, 1 << 20)]})
                    };
                    let text = json!({"node": used("", 250_000_000, 1 << 30), "pods": [pod("p"), pod("q")]});
                    async move { Ok::<_, Infallible>(Response::new(Full::new(Bytes::from(text.to_string())))) }
                });
                let http = hyper::server::conn::http1::Builder::new();
                let _ = http.serve_connection(TokioIo::new(stream), service).await;
            });
        }
    });
    (port, request_count)
}

fn node(name: &str, port: u16) -> Value {
    json!({"metadata": {"name": name, "labels": {"disk": name}},
        "status": {"addresses": [{"type": "InternalIP", "address": "127.0.0.1"}],
            "daemonEndpoints": {"kubeletEndpoint": {"Port": port}}}})
}

async fn cluster() -> (World, Arc<AtomicUsize>) {
    let authority = Authority::new();
    let (port, request_count) = kubelet(&authority).await;
    let mut config = access::config(true);
    config.kubelet_tls = Arc::new(authority.client(&[]));
    config.metrics_api = true;
    let world = World::with(config);
    apiserver::bootstrap::run(&world.server).await.unwrap();
    world
        .post("/api/v1/namespaces/default/serviceaccounts", json!({"metadata": {"name": "default"}}))
        .await
        .ok();
    let nobody = TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap().port();
    for (name, port) in [("n1", port), ("lost", nobody)] {
        world.post("/api/v1/nodes", node(name, port)).await.ok();
    }
    for (name, node, phase) in
        [("p", "n1", "Running"), ("q", "n1", "Succeeded"), ("r", "lost", "Running"), ("s", "", "Pending")]
    {
        let mut pod = json!({"metadata": {"name": name, "labels": {"app": name}},
            "spec": {"containers": [{"name": "a", "image": "i"}]}});
        if !node.is_empty() {
            pod["spec"]["nodeName"] = node.into();
        }
        world.post("/api/v1/namespaces/default/pods", pod).await.ok();
        let status = json!({"status": {"phase": phase}});
        world.patch("merge", &format!("/api/v1/namespaces/default/pods/{name}/status"), status).await.ok();
    }
    (world, request_count)
}

fn names(list: &Value) -> Vec<&str> {
    list["items"].as_array().unwrap().iter().map(|o| o["metadata"]["name"].as_str().unwrap()).collect()
}

#[tokio::test]
async fn with_nothing_installed() {
    let (world, request_count) = cluster().await;
    let list = world.get(METRICS).await.ok();
    assert_eq!(list["resources"][0]["name"], "nodes");
    assert_eq!(request_count.load(Ordering::Relaxed), 0);

    // A node that does not respond has no metrics, and does not block the others.
    let nodes = world.get(&format!("{METRICS}/nodes")).await.ok();
    assert_eq!((&nodes["kind"], names(&nodes)), (&json!("NodeMetricsList"), vec!["n1"]));
    let node = world.get(&format!("{METRICS}/nodes/n1")).await.ok();
    assert_eq!(node["usage"], json!({"cpu": "250m", "memory": "1Gi"}));
    assert_eq!(
        (&node["kind"], &node["timestamp"], &node["window"]),
        (&json!("NodeMetrics"), &json!("2026-01-02T03:04:05Z"), &json!("10s"))
    );
    assert_eq!(node["metadata"]["labels"], json!({"disk": "n1"}));

    let pods = world.get(&format!("{METRICS}/pods")).await.ok();
    assert_eq!(names(&pods), ["p"]);
    assert_eq!(
        pods["items"][0]["containers"],
        json!([{"name": "a", "usage": {"cpu": "2m", "memory": "1Mi"}},
            {"name": "b", "usage": {"cpu": "1m", "memory": "2Ki"}}])
    );
    for (query, expect) in [
        ("", 1),
        ("?labelSelector=app%3Dp", 1),
        ("?labelSelector=app%3Dq", 0),
        ("?fieldSelector=metadata.name%3Dp", 1),
        ("?fieldSelector=metadata.name!%3Dp", 0),
    ] {
        let list = world.get(&format!("{METRICS}/namespaces/default/pods{query}")).await.ok();
        assert_eq!(names(&list).len(), expect, "{query}");
    }
    let table = "application/json;as=Table;g=meta.k8s.io;v=v1";
    let path = format!("{METRICS}/namespaces/default/pods");
    let table = world.send("GET", &path, &[("accept", table)], Vec::new()).await.ok();
    assert_eq!(table["rows"][0]["cells"], json!(["p", "3m", "1026Ki", "10s"]));
    // All of this caused one kubelet request.
    assert_eq!(request_count.load(Ordering::Relaxed), 1);

    for (path, code, message) in [
        ("/nodes/none", 404, "nodes \"none\" not found"),
        ("/nodes/lost", 404, "nodes.metrics.k8s.io \"lost\" not found"),
        ("/namespaces/default/pods/q", 404, "pods.metrics.k8s.io \"default/q\" not found"),
        ("/namespaces/default/pods/none", 404, "pods \"none\" not found"),
        ("/other", 404, "the server could not find the requested resource"),
        (
            "/nodes?fieldSelector=spec.x%3D1",
            400,
            "\"spec.x\" is not a known field selector: only \"metadata.name\", \"metadata.namespace\"",
        ),
        ("/nodes?labelSelector=%3D%3D", 400, ""),
    ] {
        let response = world.get(&format!("{METRICS}{path}")).await;
        let (got, _, text) = response.fault();
        assert_eq!(got, code, "{path} {text}");
        assert!(text.contains(message), "{path}: {text}");
    }
    assert_eq!(world.delete(&format!("{METRICS}/nodes/n1")).await.code, 405);
}

#[tokio::test]
async fn a_hanging_kubelet_is_detected_without_a_waiting_client() {
    let mut config = access::config(true);
    config.metrics_api = true;
    let world = World::with(config);
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = silent.local_addr().unwrap().port();
    world.post("/api/v1/nodes", node("silent", port)).await.ok();
    tokio::time::pause();
    // With a resourceVersion the request does not wait for the store, which runs in real time.
    let path = format!("{METRICS}/nodes?timeout=3s&resourceVersion=0");
    assert_eq!(world.get(&path).await.code, 504);
    tokio::time::sleep(Duration::from_secs(10)).await;
    assert!(names(&world.get(&path).await.ok()).is_empty());
}

/// An APIService for this version replaces the built-in API until it is deleted.
#[tokio::test]
async fn it_steps_aside() {
    let (world, _) = cluster().await;
    let groups = |list: Value| {
        let groups = list["groups"].as_array().unwrap().clone();
        groups.iter().filter(|group| group["name"] == "metrics.k8s.io").count()
    };
    assert_eq!(groups(world.get("/apis").await.ok()), 1);
    let services = "/apis/apiregistration.k8s.io/v1/apiservices";
    let object = json!({"metadata": {"name": "v1beta1.metrics.k8s.io"}, "spec": {"group": "metrics.k8s.io",
        "version": "v1beta1", "groupPriorityMinimum": 100, "versionPriority": 100, "insecureSkipTLSVerify": true,
        "service": {"namespace": "kube-system", "name": "metrics-server"}}});
    world.post(services, object).await.ok();
    let response = world.get(&format!("{METRICS}/nodes")).await;
    assert_eq!((response.code, response.text.as_str()), (503, "service unavailable\n"));
    assert_eq!(groups(world.get("/apis").await.ok()), 1);
    world.delete(&format!("{services}/v1beta1.metrics.k8s.io")).await.ok();
    assert_eq!(names(&world.get(&format!("{METRICS}/nodes")).await.ok()), ["n1"]);
}

/// The versions in legacy and in aggregated discovery, which must agree.
async fn offered_versions(world: &World) -> Vec<String> {
    let versions = |group: &Value| -> Vec<String> {
        let all = group["versions"].as_array().unwrap().iter();
        all.map(|version| version["version"].as_str().unwrap().to_owned()).collect()
    };
    let group = world.get("/apis/metrics.k8s.io").await.ok();
    assert_eq!(group["preferredVersion"], group["versions"][0]);
    let accept = [("accept", "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList")];
    let aggregated = world.send("GET", "/apis", &accept, Vec::new()).await.ok();
    let mut items = aggregated["items"].as_array().unwrap().iter();
    assert_eq!(
        versions(items.find(|item| item["metadata"]["name"] == "metrics.k8s.io").unwrap()),
        versions(&group)
    );
    versions(&group)
}

#[tokio::test]
async fn both_versions_have_the_same_usage() {
    let (world, _) = cluster().await;
    assert_eq!(offered_versions(&world).await, ["v1", "v1beta1"]);
    let index = world.get("/openapi/v3").await.ok();
    for version in ["v1", "v1beta1"] {
        let api_version = format!("metrics.k8s.io/{version}");
        let get = async |path: &str| world.get(&format!("/apis/{api_version}{path}")).await.ok();
        assert_eq!(get("").await["groupVersion"], api_version);
        assert_eq!(get("/pods").await["apiVersion"], api_version);
        let node = get("/nodes/n1").await;
        assert_eq!(node["apiVersion"], api_version);
        assert_eq!(node["usage"], json!({"cpu": "250m", "memory": "1Gi"}));

        let url =
            index["paths"][format!("apis/{api_version}").as_str()]["serverRelativeURL"].as_str().unwrap();
        let document = world.get(url).await.ok();
        let operation = &document["paths"][format!("/apis/{api_version}/nodes/{{name}}").as_str()]["get"];
        assert_eq!(operation["x-kubernetes-group-version-kind"]["kind"], "NodeMetrics");
        let schemas = &document["components"]["schemas"];
        let described = &schemas[format!("io.k8s.metrics.pkg.apis.metrics.{version}.NodeMetrics").as_str()];
        let fields = |object: &Value| BTreeSet::from_iter(object.as_object().unwrap().keys().cloned());
        assert_eq!(fields(&described["properties"]), fields(&node));
        for reference in document.to_string().split("#/components/schemas/").skip(1) {
            assert!(schemas.get(reference.split('"').next().unwrap()).is_some(), "{reference:.80}");
        }
    }
}

#[tokio::test]
async fn a_metrics_server_for_v1beta1_hides_v1_but_not_the_reverse() {
    let (world, _) = cluster().await;
    let services = "/apis/apiregistration.k8s.io/v1/apiservices";
    for (version, offered, codes) in
        [("v1beta1", &["v1beta1"][..], [404, 503]), ("v1", &["v1", "v1beta1"], [503, 200])]
    {
        let name = format!("{version}.metrics.k8s.io");
        let object = json!({"metadata": {"name": name}, "spec": {"group": "metrics.k8s.io", "version": version,
            "groupPriorityMinimum": 100, "versionPriority": 100, "insecureSkipTLSVerify": true,
            "service": {"namespace": "kube-system", "name": "metrics-server"}}});
        world.post(services, object).await.ok();
        assert_eq!(offered_versions(&world).await, offered);
        for (requested, code) in ["v1", "v1beta1"].into_iter().zip(codes) {
            assert_eq!(
                world.get(&format!("/apis/metrics.k8s.io/{requested}/nodes")).await.code,
                code,
                "{version}"
            );
        }
        assert!(!world.get("/openapi/v3").await.text.contains("apis/metrics.k8s.io/v1?"));
        world.delete(&format!("{services}/{name}")).await.ok();
    }
}

#[tokio::test]
async fn the_previous_release_has_only_v1beta1() {
    let gates = Gates::emulating(Release::OLDEST);
    let world = World::with(Config { metrics_api: true, gates, ..access::config(true) });
    assert_eq!(offered_versions(&world).await, ["v1beta1"]);
    assert_eq!(world.get("/apis/metrics.k8s.io/v1/nodes").await.code, 404);
}

/// Otherwise clients that list everything in discovery, such as backup tools, would fail on it.
#[tokio::test]
async fn a_server_that_cannot_ask_kubelets_does_not_offer_it() {
    let world = World::new().await;
    assert!(!world.get("/apis").await.ok().to_string().contains("metrics.k8s.io"));
    assert_eq!(world.get(&format!("{METRICS}/nodes")).await.code, 404);
}
