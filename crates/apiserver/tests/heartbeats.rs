//! Heartbeats wait for no other work, and only APF's classification makes a request one.

use std::net::SocketAddr;
use std::sync::Arc;

use apiserver::authentication::{self, token_file};
use apiserver::server::Config;
use bytes::Bytes;
use futures::StreamExt as _;
use http::{Request, header};
use http_body_util::{BodyExt as _, Full};
use hyper::client::conn::http2::{SendRequest, handshake};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tree::json;

use crate::tls::{Authority, connect, listen_on};
use crate::world::World;

const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases";

type Connection = SendRequest<Full<Bytes>>;
type PendingResponse = JoinHandle<http::Response<hyper::body::Incoming>>;

/// A server whose ordinary runtime runs only within [`Server::run`]. At other times its queue is endless.
struct Server {
    ordinary: Runtime,
    _urgent_and_accept: [Runtime; 2],
    clients: Runtime,
    authority: Arc<Authority>,
    address: SocketAddr,
    world: World,
}

impl Server {
    fn start() -> Server {
        Server::with(true)
    }

    fn with(has_urgent_runtime: bool) -> Server {
        let threaded = || Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let ordinary = Builder::new_current_thread().enable_all().build().unwrap();
        let (urgent, accept, clients, authority) =
            (threaded(), threaded(), threaded(), Arc::new(Authority::new()));
        let tokens = "node,system:node:a,1,system:nodes\njane,jane,2,dev";
        let token_file = Some(token_file::Tokens::parse(tokens).unwrap());
        let mut config = Config::new(authentication::Config { token_file, ..Default::default() });
        config.authorization = vec![apiserver::authorization::Mode::AlwaysAllow.into()];
        if has_urgent_runtime {
            config.tasks.insert(tasks::Tasks::default()).set_urgent_runtime(urgent.handle().clone());
        }
        let (world, address) = ordinary.block_on(async {
            let world = World::with(config);
            apiserver::bootstrap::run(&world.server).await.unwrap();
            world.post(LEASES, json!({"metadata": {"name": "a"}})).await.ok();
            world.post("/api/v1/nodes", json!({"metadata": {"name": "a"}})).await.ok();
            let (address, _) =
                listen_on(Some(accept.handle().clone()), &world, &authority, &CancellationToken::new()).await;
            // Lets the listener start.
            tokio::task::yield_now().await;
            (world, address)
        });
        Server { ordinary, _urgent_and_accept: [urgent, accept], clients, authority, address, world }
    }

    fn run<T>(&self, task: JoinHandle<T>) -> T {
        self.ordinary.block_on(task).unwrap()
    }

    /// A failure shows as a hang.
    fn while_busy<T>(&self, task: JoinHandle<T>) -> T {
        self.clients.block_on(task).unwrap()
    }

    fn connect(&self) -> Connection {
        let (authority, address) = (self.authority.clone(), self.address);
        self.while_busy(self.clients.spawn(async move {
            let stream = TokioIo::new(connect(&authority, address, "h2").await);
            let (sender, connection) = handshake(TokioExecutor::new(), stream).await.unwrap();
            tokio::spawn(connection);
            sender
        }))
    }

    fn send(&self, connection: &Connection, token: &str, line: &str, body: String) -> PendingResponse {
        let (method, path) = line.split_once(' ').unwrap();
        let request = Request::builder()
            .method(method)
            .uri(format!("https://127.0.0.1{path}"))
            .header(header::AUTHORIZATION, format!("Bearer {token}"))
            .header(header::CONTENT_TYPE, "application/merge-patch+json");
        let response = connection.clone().send_request(request.body(Full::new(body.into())).unwrap());
        self.clients.spawn(async move { response.await.unwrap() })
    }

    fn renew(&self, connection: &Connection, token: &str, number: u32) -> PendingResponse {
        let patch = json!({"spec": {"leaseTransitions": number}});
        self.send(connection, token, &format!("PATCH {LEASES}/a"), patch.to_string())
    }

    fn stored_number(&self) -> tree::Value {
        self.ordinary.block_on(self.world.get(&format!("{LEASES}/a"))).ok()["spec"]["leaseTransitions"]
            .clone()
    }
}

#[test]
fn heartbeats_wait_for_no_ordinary_task() {
    let server = Server::start();
    let node = server.connect();
    let watch = server.run(server.send(&node, "node", &format!("GET {LEASES}?watch=1"), String::new()));
    assert_eq!(server.run(server.renew(&node, "node", 1)).status(), 200);

    let list = server.send(&node, "node", "GET /api/v1/pods", String::new());
    for number in 2..=20 {
        assert_eq!(server.while_busy(server.renew(&node, "node", number)).status(), 200);
    }
    let status = json!({"status": {"phase": "Running"}}).to_string();
    assert_eq!(
        server.while_busy(server.send(&node, "node", "PATCH /api/v1/nodes/a/status", status)).status(),
        200
    );
    assert!(!list.is_finished());

    // The connection's other streams have lost nothing.
    assert_eq!(server.run(list).status(), 200);
    server.run(server.clients.spawn(async move {
        let (mut chunks, mut text) = (watch.into_body().into_data_stream(), String::new());
        while text.matches("MODIFIED").count() < 20 {
            text += &String::from_utf8_lossy(&chunks.next().await.unwrap().unwrap());
        }
    }));
}

/// As after a restart, when the controllers fill their caches and all nodes open their watches.
#[test]
fn the_first_heartbeat_of_a_new_connection_waits_for_no_ordinary_task() {
    let server = Server::start();
    let (renews_first, watches_first) = (server.connect(), server.connect());
    assert_eq!(server.while_busy(server.renew(&renews_first, "node", 1)).status(), 200);
    let watch = server.send(&watches_first, "node", &format!("GET {LEASES}?watch=1"), String::new());
    assert_eq!(server.while_busy(server.renew(&watches_first, "node", 2)).status(), 200);

    let others = ["jane", "invalid"].map(|token| server.renew(&server.connect(), token, 100));
    for number in 3..=20 {
        assert_eq!(server.while_busy(server.renew(&server.connect(), "node", number)).status(), 200);
    }
    assert!(!watch.is_finished() && others.iter().all(|request| !request.is_finished()));
    assert_eq!(server.run(watch).status(), 200);
    assert_eq!(others.map(|request| server.run(request).status().as_u16()), [200, 401]);
}

/// As in a simulated cluster.
#[test]
fn without_an_urgent_runtime_heartbeats_are_ordinary_requests() {
    let server = Server::with(false);
    let node = server.connect();
    for number in 1..=3 {
        assert_eq!(server.run(server.renew(&node, "node", number)).status(), 200);
    }
}

#[test]
fn a_large_body_is_not_parsed_on_the_urgent_runtime() {
    let server = Server::start();
    let node = server.connect();
    assert_eq!(server.run(server.renew(&node, "node", 1)).status(), 200);
    let patch = json!({"metadata": {"annotations": {"a": "x".repeat(100 << 10)}}}).to_string();
    let large = server.send(&node, "node", "PATCH /api/v1/nodes/a/status", patch);
    for number in 2..=20 {
        assert_eq!(server.while_busy(server.renew(&node, "node", number)).status(), 200);
    }
    assert!(!large.is_finished());
    assert_eq!(server.run(large).status(), 200);
}

#[test]
fn an_ordinary_user_cannot_send_a_heartbeat() {
    let server = Server::start();
    let (node, shared, own) = (server.connect(), server.connect(), server.connect());
    for (connection, token) in [(&node, "node"), (&shared, "node"), (&shared, "jane"), (&own, "jane")] {
        assert_eq!(server.run(server.renew(connection, token, 1)).status(), 200);
    }
    let waiting = [&shared, &own].map(|connection| server.renew(connection, "jane", 100));
    for number in 2..=20 {
        assert_eq!(server.while_busy(server.renew(&node, "node", number)).status(), 200);
    }
    assert!(waiting.iter().all(|request| !request.is_finished()));
    for request in waiting {
        assert_eq!(server.run(request).status(), 200);
    }
    assert_eq!(server.stored_number(), 100);
}
