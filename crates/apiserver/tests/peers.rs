//! Tests of the peer proxy: two servers share a store, only one serves LeaseCandidates, and the other proxies
//! to it.

use std::sync::Arc;
use std::time::Duration;

use api::feature_gates::Gates;
use apiserver::apiservices::peers::GATE;
use apiserver::authentication::request_header::{Names, Verifier};
use apiserver::body::body;
use apiserver::connection::Address;
use apiserver::request::Peer;
use apiserver::request::UserInfo;
use apiserver::runtime_config::ServedResources;
use apiserver::server::{ApiServer, Config, serve, tls};
use http::Request;
use http_body_util::BodyExt as _;
use rustls::sign::SingleCertAndKey;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;
use tree::{Value, json};

use crate::access::config;
use crate::aggregator::Signer;
use crate::world::World;

const CANDIDATES: &str = "/apis/coordination.k8s.io/v1beta1/namespaces/default/leasecandidates";
const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases";
const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
const AGGREGATED: &str = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList";

/// The CA of both servers and of their peer connections.
struct Cluster {
    authority: Signer,
    front_proxy: Signer,
}

impl Cluster {
    fn new() -> Self {
        Self { authority: Signer::new(), front_proxy: Signer::new() }
    }

    fn config(&self) -> Config {
        let mut config = config(true);
        let identity = SingleCertAndKey::from(self.front_proxy.sign("front-proxy-client", &[]));
        config.aggregator.identity = Some(Arc::new(identity));
        config.peers.authority = Some(self.authority.pem.clone());
        let names = Names {
            username: vec!["X-Remote-User".into()],
            group: vec!["X-Remote-Group".into()],
            ..Names::default()
        };
        config.authentication.request_header =
            Some(Verifier::new(names, Vec::new(), self.front_proxy.pem.as_bytes()).unwrap());
        config
    }

    /// The server that does not serve LeaseCandidates.
    async fn first(&self) -> World {
        let world = World::with(self.config());
        Box::pin(apiserver::bootstrap::run(&world.server)).await.unwrap();
        world
    }

    /// The server that does. Returns once the first has discovered it.
    async fn second(&self, world: &World) -> Arc<ApiServer> {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut config = self.config();
        config.hostname = "second".into();
        config.served = ServedResources::parse("coordination.k8s.io/v1beta1=true", &config.gates).unwrap();
        let port = listener.local_addr().unwrap().port();
        config.peers.advertise = Some(Address { host: "127.0.0.1".into(), port });
        let server = world.another(config);
        let shown = SingleCertAndKey::from(self.authority.sign("second", &["kubernetes.default.svc"]));
        let acceptor = tls::Acceptor::new(Arc::new(shown), &tls::HandshakeOptions::default()).unwrap();
        tokio::spawn(serve(server.clone(), listener, acceptor, CancellationToken::new()));
        Box::pin(apiserver::bootstrap::run(&server)).await.unwrap();
        until(world, 200).await;
        server
    }
}

/// Waits until the first server returns this code for the candidates.
async fn until(world: &World, code: u16) {
    let begin = tokio::time::Instant::now();
    while begin.elapsed() < crate::world::POLL_TIMEOUT {
        if world.get(CANDIDATES).await.code == code {
            return;
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    panic!("not {code}: {}", world.get(CANDIDATES).await.text);
}

async fn discovery(world: &World, accept: &str) -> String {
    world.send("GET", "/apis", &[("accept", accept)], Vec::new()).await.text
}

async fn lease_of(world: &World, host: &str) -> Value {
    let leases = world.get(&format!("{LEASES}?labelSelector=kubernetes.io/hostname%3D{host}")).await.ok();
    leases["items"][0].clone()
}

#[tokio::test]
async fn what_only_a_peer_serves() {
    let cluster = Cluster::new();
    let world = cluster.first().await;
    assert_eq!(world.get(CANDIDATES).await.code, 404);
    let second = Box::pin(cluster.second(&world)).await;

    assert!(discovery(&world, AGGREGATED).await.contains("leasecandidates"));
    let own = discovery(&world, &format!("{AGGREGATED};profile=nopeer")).await;
    assert!(own.contains("\"leases\"") && !own.contains("leasecandidates"));
    assert_eq!(world.get("/apis/coordination.k8s.io/v1beta1").await.code, 404);

    let mut events = world.watch(&format!("{CANDIDATES}?watch=1")).await;
    let spec = json!({"leaseName": "l", "binaryVersion": "1.36.0", "emulationVersion": "1.36.0",
        "strategy": "OldestEmulationVersion"});
    world.post(CANDIDATES, json!({"metadata": {"name": "a"}, "spec": spec})).await.ok();
    assert_eq!(events.brief().await, ("ADDED".to_owned(), "a".to_owned()));

    let again = [("x-kubernetes-peer-proxied", "true")];
    assert_eq!(world.send("GET", CANDIDATES, &again, Vec::new()).await.code, 404);
    // The client's identity headers are not forwarded: this forged user has no permissions.
    let forged = [("x-remote-user", "nobody")];
    assert_eq!(world.send("GET", CANDIDATES, &forged, Vec::new()).await.code, 200);

    // Simulate a crash: the address expires, and the Lease stays.
    second.begin_shutdown();
    world.store.delete(etcd::KeyRange::prefix("/registry/peerserverleases/")).await.unwrap();
    assert_eq!(world.get(CANDIDATES).await.code, 503);
    // The request is denied locally; otherwise it would get 503 too.
    let request = Request::get(CANDIDATES).header("authorization", "Bearer jane-token");
    assert_eq!(world.server.handle(Peer::Plain, request.body(body("")).unwrap()).await.status(), 403);

    Box::pin(apiserver::bootstrap::leave(&second)).await.unwrap();
    until(&world, 404).await;
    assert!(!discovery(&world, AGGREGATED).await.contains("leasecandidates"));
}

#[tokio::test]
async fn a_stand_in_serves_the_api_and_decides_who_may_use_it() {
    const MAPS: &str = "/api/v1/namespaces/default/configmaps";
    let cluster = Cluster::new();
    // Each has a store of its own, which shows who has served a request.
    let healthy = cluster.first().await;
    let stand_in_authority = Some(cluster.authority.pem.clone());
    let failing = World::with(Config { stand_in_authority, ..cluster.config() });
    Box::pin(apiserver::bootstrap::run(&failing.server)).await.unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = Address { host: "127.0.0.1".into(), port: listener.local_addr().unwrap().port() };
    let shown = SingleCertAndKey::from(cluster.authority.sign("healthy", &["kubernetes.default.svc"]));
    let acceptor = tls::Acceptor::new(Arc::new(shown), &tls::HandshakeOptions::default()).unwrap();
    tokio::spawn(serve(healthy.server.clone(), listener, acceptor, CancellationToken::new()));
    healthy.post(MAPS, json!({"metadata": {"name": "there"}})).await.ok();

    let server = &failing.server;
    let send = async |path: &str, headers: &[(&str, &str)]| {
        let request =
            headers.iter().fold(Request::get(path), |request, (name, value)| request.header(*name, *value));
        server.handle(Peer::Plain, request.body(body("")).unwrap()).await
    };
    let has_map = async |client: &client::Client| {
        client.get::<api::core::v1::ConfigMap>("default", "there").await.is_ok()
    };
    let node = server.client_with_failover(UserInfo::loopback(), "node");
    let elector = server.client(UserInfo::loopback(), "elector");
    let watch = async || {
        let request = Request::get("/api/v1/namespaces/default/secrets?watch=1").body(bytes::Bytes::new());
        node.raw(request.unwrap()).await.unwrap().into_body()
    };
    let local_watch = watch().await;
    assert!(server.is_peer_ready(&address).await && !has_map(&node).await);

    server.set_stand_in(Some(address));
    assert!(local_watch.collect().await.is_err());
    assert!(has_map(&node).await && !has_map(&elector).await);
    let (jane, there) = (("authorization", "Bearer jane-token"), format!("{MAPS}/there"));
    assert_eq!(send(&there, &[jane]).await.status(), 403);
    let subjects = json!([{"kind": "User", "name": "jane"}]);
    let role = json!({"kind": "ClusterRole", "name": "system:kube-controller-manager"});
    let binding = json!({"metadata": {"name": "jane"}, "subjects": subjects, "roleRef": role});
    healthy.post("/apis/rbac.authorization.k8s.io/v1/clusterrolebindings", binding).await.ok();
    for (headers, code) in [
        (&[jane][..], 200),
        (&[jane, ("impersonate-user", "root")], 403),
        (&[jane, ("x-corten-forwarded", "true")], 503),
        (&[("authorization", "Bearer unknown")], 401),
        (&[("x-remote-user", "jane")], 403),
    ] {
        assert_eq!(send(&there, headers).await.status(), code, "{headers:?}");
    }
    let forwarded_watch = watch().await;
    healthy.server.begin_shutdown();
    assert_eq!(send("/readyz", &[]).await.status(), 200);

    server.set_stand_in(None);
    assert!(forwarded_watch.collect().await.is_err() && !has_map(&node).await);
}

#[tokio::test]
async fn a_server_knows_its_peers_when_it_is_ready() {
    let cluster = Cluster::new();
    let world = cluster.first().await;
    Box::pin(cluster.second(&world)).await;
    let third = world.another(Config { hostname: "third".into(), ..cluster.config() });
    Box::pin(apiserver::bootstrap::run(&third)).await.unwrap();
    let request = Request::get(CANDIDATES).body(body("")).unwrap();
    assert_eq!(third.handle(Peer::Identity(UserInfo::loopback().into()), request).await.status(), 200);
}

#[tokio::test]
async fn a_server_leaves_the_lease_to_the_next_on_its_host() {
    let world = World::with(config(true));
    let next = world.another(config(true));
    for server in [&world.server, &next] {
        Box::pin(apiserver::bootstrap::run(server)).await.unwrap();
    }
    for (server, is_gone) in [(&world.server, false), (&next, true)] {
        Box::pin(apiserver::bootstrap::leave(server)).await.unwrap();
        assert_eq!(lease_of(&world, "localhost").await.is_null(), is_gone);
    }
}

#[tokio::test]
async fn a_peer_does_not_keep_a_custom_kind_alive() {
    let cluster = Cluster::new();
    let world = cluster.first().await;
    let version = json!({"name": "v1", "served": true, "storage": true,
        "schema": {"openAPIV3Schema": {"type": "object"}}});
    let definition = json!({"metadata": {"name": "widgets.example.com"}, "spec": {"group": "example.com",
        "scope": "Cluster", "names": {"plural": "widgets", "kind": "Widget"}, "versions": [version]}});
    world.post(DEFINITIONS, definition).await.ok();
    crate::bootstrap::until(&world, "/apis/example.com/v1", |_| true).await;
    Box::pin(cluster.second(&world)).await;
    world.delete(&format!("{DEFINITIONS}/widgets.example.com")).await.ok();
    crate::bootstrap::until(&world, DEFINITIONS, |list| list["items"][0].is_null()).await;
    assert!(!discovery(&world, AGGREGATED).await.contains("widgets"));
}

#[tokio::test]
async fn a_server_says_where_it_is_unless_the_gate_is_off() {
    for on in [true, false] {
        let mut config = config(true);
        config.gates = Gates::parse(&format!("{GATE}={on}")).unwrap();
        let world = World::with(config);
        Box::pin(apiserver::bootstrap::run(&world.server)).await.unwrap();
        let lease = lease_of(&world, "localhost").await;
        let address = lease["metadata"]["annotations"]["kubernetes.io/peer-advertise-address"].as_str();
        assert_eq!(address, on.then_some("192.0.2.7:6443"));
        let key = format!("/registry/peerserverleases/{}", lease["metadata"]["name"].as_str().unwrap());
        // Both addresses share one store lease, so only one must be renewed.
        let both = world.store.get(b"/registry/masterleases/192.0.2.7").unwrap().lease;
        assert_eq!(world.store.get(key.as_bytes()).map(|kv| kv.lease), on.then_some(both));
    }
}
