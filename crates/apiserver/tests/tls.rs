//! Tests over real connections: TLS, HTTP/1.1 and HTTP/2, and proxying to a kubelet.

use std::{convert::Infallible, net::SocketAddr, sync::Arc, time::Duration};

use apiserver::server::{serve_all, tls};
use bytes::Bytes;
use http::{Request, Response, StatusCode, header};
use http_body_util::{BodyExt, Full};
use hyper::{body::Incoming, service::service_fn};
use hyper_util::rt::{TokioExecutor, TokioIo};
use rcgen::{CertificateParams, CertifiedIssuer, KeyPair};
use rustls::{
    ClientConfig, RootCertStore, ServerConfig,
    pki_types::{CertificateDer, PrivateKeyDer, ServerName},
    sign::{CertifiedKey, SingleCertAndKey},
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    task::JoinHandle,
    time::timeout,
};
use tokio_rustls::{TlsAcceptor, TlsConnector, client::TlsStream};
use tokio_util::sync::CancellationToken;
use tree::{Value, json};

use crate::{access, world::World};
use apiserver::connection::trust;

pub struct Authority {
    pub issuer: CertifiedIssuer<'static, KeyPair>,
}

impl Authority {
    pub fn new() -> Self {
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        Self { issuer: CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap() }
    }

    pub fn pem(&self) -> String {
        self.issuer.pem()
    }

    pub fn certificate(&self) -> (Vec<CertificateDer<'static>>, PrivateKeyDer<'static>) {
        let key = KeyPair::generate().unwrap();
        let params = CertificateParams::new(vec!["127.0.0.1".into()]).unwrap();
        let certificate = params.signed_by(&key, &self.issuer).unwrap();
        (vec![certificate.der().clone()], PrivateKeyDer::try_from(key.serialize_der()).unwrap())
    }

    pub fn client(&self, alpn: &[&str]) -> ClientConfig {
        let mut roots = RootCertStore::empty();
        roots.add(self.issuer.der().clone()).unwrap();
        let mut config = ClientConfig::builder_with_provider(trust::provider())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(roots)
            .with_no_client_auth();
        config.alpn_protocols = alpn.iter().map(|p| p.as_bytes().to_vec()).collect();
        config
    }
}

pub async fn connect(authority: &Authority, address: SocketAddr, alpn: &str) -> TlsStream<TcpStream> {
    let stream = TcpStream::connect(address).await.unwrap();
    let name = ServerName::try_from("127.0.0.1").unwrap();
    TlsConnector::from(Arc::new(authority.client(&[alpn]))).connect(name, stream).await.unwrap()
}

pub fn request(method: &str, path: &str) -> http::request::Builder {
    Request::builder()
        .method(method)
        .uri(format!("https://127.0.0.1{path}"))
        .header(header::AUTHORIZATION, "Bearer root-token")
}

/// A kubelet that logs one line, echoes exec input, and rejects attach.
async fn kubelet(authority: &Authority) -> SocketAddr {
    let (chain, key) = authority.certificate();
    let config = ServerConfig::builder_with_provider(trust::provider())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(chain, key)
        .unwrap();
    let acceptor = TlsAcceptor::from(Arc::new(config));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let acceptor = acceptor.clone();
            tokio::spawn(async move {
                let Ok(stream) = acceptor.accept(stream).await else { return };
                let service = service_fn(|mut request: Request<Incoming>| async move {
                    assert!(
                        ![header::AUTHORIZATION, header::COOKIE]
                            .iter()
                            .any(|name| request.headers().contains_key(name))
                    );
                    let path = request.uri().path_and_query().unwrap().to_string();
                    let text = |code: u16, text: &str| {
                        Response::builder()
                            .status(code)
                            .header(header::SET_COOKIE, "a=c")
                            .body(Full::new(Bytes::from(text.to_owned())))
                            .unwrap()
                    };
                    let response = match path.as_str() {
                        "/containerLogs/default/p/c" => text(200, "one line\n"),
                        "/exec/default/p/c?input=1&output=1&command=sh" => {
                            let upgrade = hyper::upgrade::on(&mut request);
                            tokio::spawn(async move {
                                let mut both = TokioIo::new(upgrade.await.unwrap());
                                let mut received = [0; 5];
                                both.read_exact(&mut received).await.unwrap();
                                received.reverse();
                                both.write_all(&received).await.unwrap();
                            });
                            let mut response = text(101, "");
                            response.headers_mut().insert(header::CONNECTION, "Upgrade".parse().unwrap());
                            response.headers_mut().insert(header::UPGRADE, "SPDY/3.1".parse().unwrap());
                            response
                        }
                        other => text(403, &format!("not {other}")),
                    };
                    Ok::<_, Infallible>(response)
                });
                let _ = hyper::server::conn::http1::Builder::new()
                    .serve_connection(TokioIo::new(stream), service)
                    .with_upgrades()
                    .await;
            });
        }
    });
    address
}

async fn prepare(w: &World, kubelet: SocketAddr) {
    let node = json!({"metadata": {"name": "n1"}, "status": {
        "addresses": [{"type": "InternalIP", "address": "127.0.0.1"}],
        "daemonEndpoints": {"kubeletEndpoint": {"Port": kubelet.port()}},
    }});
    w.post("/api/v1/nodes", node).await.ok();
    w.post("/api/v1/namespaces", json!({"metadata": {"name": "default"}})).await;
    let pods = "/api/v1/namespaces/default/pods";
    w.post("/api/v1/namespaces/default/serviceaccounts", json!({"metadata": {"name": "default"}})).await;
    let pod = json!({"metadata": {"name": "p"}, "spec": {"containers": [{"name": "c", "image": "i"}]}});
    w.post(pods, pod).await.ok();
    let binding = json!({"metadata": {"name": "p"}, "target": {"name": "n1"}});
    w.post(&format!("{pods}/p/binding"), binding).await.ok();
}

pub async fn listen(
    w: &World,
    authority: &Authority,
    shutdown: &CancellationToken,
) -> (SocketAddr, JoinHandle<()>) {
    listen_on(None, w, authority, shutdown).await
}

pub async fn listen_on(
    accept_runtime: Option<tokio::runtime::Handle>,
    w: &World,
    authority: &Authority,
    shutdown: &CancellationToken,
) -> (SocketAddr, JoinHandle<()>) {
    let (chain, key) = authority.certificate();
    let key = rustls::crypto::ring::sign::any_supported_type(&key).unwrap();
    let resolver = Arc::new(SingleCertAndKey::from(CertifiedKey::new(chain, key)));
    let acceptor = tls::Acceptor::new(resolver, &tls::HandshakeOptions::default()).unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    (
        listener.local_addr().unwrap(),
        tokio::spawn(serve_all(w.server.clone(), vec![listener], acceptor, accept_runtime, shutdown.clone())),
    )
}

#[tokio::test]
async fn unauthenticated_clients_keep_no_connection() {
    let (authority, shutdown) = (Authority::new(), CancellationToken::new());
    let w = World::with(access::config(false));
    let (address, _) = listen(&w, &authority, &shutdown).await;
    for (path, code) in
        [("/api", StatusCode::UNAUTHORIZED), ("/api/v1/watch", StatusCode::INTERNAL_SERVER_ERROR)]
    {
        let stream = TokioIo::new(connect(&authority, address, "h2").await);
        let (mut sender, connection) =
            hyper::client::conn::http2::handshake(TokioExecutor::new(), stream).await.unwrap();
        let connection = tokio::spawn(connection);
        let nobody = Request::get(format!("https://127.0.0.1{path}")).body(Full::<Bytes>::default()).unwrap();
        assert_eq!(sender.send_request(nobody).await.unwrap().status(), code);
        timeout(Duration::from_secs(20), connection).await.unwrap().unwrap().unwrap();
    }

    // Nor does a client that sends nothing.
    let mut silent = connect(&authority, address, "http/1.1").await;
    tokio::time::pause();
    let _ = timeout(Duration::from_secs(3600), silent.read_u8()).await.unwrap();
}

#[tokio::test]
async fn many_headers_but_not_any_number() {
    let (authority, shutdown) = (Authority::new(), CancellationToken::new());
    let w = World::with(access::config(false));
    let (address, _) = listen(&w, &authority, &shutdown).await;
    let stream = TokioIo::new(connect(&authority, address, "http/1.1").await);
    let (mut sender, connection) = hyper::client::conn::http1::handshake(stream).await.unwrap();
    tokio::spawn(connection);
    let many = (0..1000).fold(request("GET", "/version"), |request, _| request.header("a", "b"));
    let response = sender.send_request(many.body(Full::<Bytes>::default()).unwrap()).await.unwrap();
    assert_eq!(response.status(), 200);
    assert_eq!(w.send("GET", "/version", &vec![("a", "b"); 3000], Vec::new()).await.code, 431);
}

/// Load balancers expect an idle connection to last a minute.
#[tokio::test]
async fn an_idle_connection_of_http_1_lasts_ninety_seconds() {
    let (authority, shutdown) = (Authority::new(), CancellationToken::new());
    let w = World::with(access::config(false));
    let (address, _) = listen(&w, &authority, &shutdown).await;
    let stream = TokioIo::new(connect(&authority, address, "http/1.1").await);
    let (mut sender, connection) = hyper::client::conn::http1::handshake(stream).await.unwrap();
    let connection = tokio::spawn(connection);
    for idle in [65, 65, 95] {
        let review_request = request("GET", "/version").body(Full::<Bytes>::default()).unwrap();
        sender.send_request(review_request).await.unwrap().collect().await.unwrap();
        tokio::time::pause();
        tokio::time::sleep(Duration::from_secs(idle)).await;
        tokio::time::resume();
    }
    let _ = timeout(Duration::from_secs(20), connection).await.unwrap();
}

/// Raw HTTP/2, because hyper's client neither pings on demand nor exposes a GOAWAY.
struct Frames(TlsStream<TcpStream>);

impl Frames {
    const HEADERS: u8 = 1;
    const RESET: u8 = 3;
    const SETTINGS: u8 = 4;
    const PING: u8 = 6;
    const GOAWAY: u8 = 7;
    const WINDOW_UPDATE: u8 = 8;
    const ACK: u8 = 1;
    /// The flags END_HEADERS and END_STREAM.
    const WHOLE: u8 = 5;

    fn frame(kind: u8, flags: u8, stream: u8, payload: &[u8]) -> Vec<u8> {
        let head = [0, 0, u8::try_from(payload.len()).unwrap(), kind, flags, 0, 0, 0, stream];
        [&head[..], payload].concat()
    }

    /// Ignores write errors; the reader notices a closed connection.
    async fn send_frame(&mut self, kind: u8, flags: u8, stream: u8, payload: &[u8]) {
        let _ = self.0.write_all(&Self::frame(kind, flags, stream, payload)).await;
        let _ = self.0.flush().await;
    }

    /// The type and payload of the next frame; `None` at the end. The server's pings and settings are
    /// acknowledged and skipped.
    async fn hear(&mut self) -> Option<(u8, Vec<u8>)> {
        loop {
            let mut head = [0; 9];
            let read = timeout(Duration::from_secs(20), self.0.read_exact(&mut head)).await;
            read.expect("a frame or the end").ok()?;
            let mut payload = vec![0; u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize];
            self.0.read_exact(&mut payload).await.ok()?;
            match (head[3], head[4]) {
                (Self::PING, 0) => self.send_frame(Self::PING, Self::ACK, 0, &payload).await,
                (Self::SETTINGS, 0) => self.send_frame(Self::SETTINGS, Self::ACK, 0, &[]).await,
                (kind, _) => return Some((kind, payload)),
            }
        }
    }

    /// The payload of a GOAWAY, if one arrives within this many virtual seconds. Time advances in steps with
    /// a ping between them, because auto-advance would outrun the socket.
    async fn goaway_within(&mut self, seconds: u64) -> Option<Vec<u8>> {
        for _ in 0..seconds / 5 {
            tokio::time::pause();
            tokio::time::advance(Duration::from_secs(5)).await;
            tokio::time::resume();
            self.send_frame(Self::PING, 0, 0, &[0; 8]).await;
            loop {
                match self.hear().await.expect("no end without a GOAWAY") {
                    (Self::GOAWAY, payload) => return Some(payload),
                    (Self::PING, _) => break,
                    _ => {}
                }
            }
        }
        None
    }
}

/// The headers of a watch.
fn watch() -> Vec<u8> {
    let mut watch: Vec<u8> = Vec::new();
    for (name, value) in [
        (":method", "GET"),
        (":scheme", "https"),
        (":authority", "127.0.0.1"),
        (":path", "/api/v1/namespaces?watch=true"),
        ("authorization", "Bearer root-token"),
    ] {
        // HPACK: a literal name and value, each after its length.
        watch.push(0);
        for text in [name, value] {
            watch.push(u8::try_from(text.len()).unwrap());
            watch.extend_from_slice(text.as_bytes());
        }
    }
    watch
}

/// A connection with a watch as its stream 1.
async fn watching(authority: &Authority, address: SocketAddr) -> Frames {
    let mut stream = connect(authority, address, "h2").await;
    stream.get_ref().0.set_nodelay(true).unwrap();
    stream.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").await.unwrap();
    let mut frames = Frames(stream);
    frames.send_frame(Frames::SETTINGS, 0, 0, &[]).await;
    frames.send_frame(Frames::HEADERS, Frames::WHOLE, 1, &watch()).await;
    while frames.hear().await.unwrap().0 != Frames::HEADERS {}
    frames
}

#[tokio::test]
async fn a_client_that_is_minutes_behind_stays() {
    let (authority, shutdown) = (Authority::new(), CancellationToken::new());
    let w = World::with(access::config(false));
    let (address, _) = listen(&w, &authority, &shutdown).await;
    let mut frames = watching(&authority, address).await;
    tokio::time::pause();
    tokio::time::sleep(Duration::from_secs(300)).await;
    tokio::time::resume();
    assert_eq!(frames.goaway_within(5).await, None);
}

#[tokio::test]
async fn unread_bodies_cannot_use_up_the_window_of_their_connection() {
    let (authority, shutdown) = (Authority::new(), CancellationToken::new());
    let w = World::with(access::config(false));
    let (address, _) = listen(&w, &authority, &shutdown).await;
    let mut frames = Frames(connect(&authority, address, "h2").await);
    frames.0.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").await.unwrap();
    frames.send_frame(Frames::SETTINGS, 0, 0, &[]).await;
    let number = |bytes: &[u8]| u64::from(u32::from_be_bytes(bytes.try_into().unwrap()));
    let mut head = [0; 9];
    frames.0.read_exact(&mut head).await.unwrap();
    let mut settings = vec![0; head[2].into()];
    frames.0.read_exact(&mut settings).await.unwrap();
    let [streams, window] =
        [3, 4].map(|id| number(&settings.chunks(6).find(|one| one[1] == id).unwrap()[2..]));
    let more = loop {
        if let (Frames::WINDOW_UPDATE, more) = frames.hear().await.unwrap() {
            break number(&more);
        }
    };
    assert!(65_535 + more >= streams * window);
}

#[tokio::test]
async fn who_is_known_may_take_many_requests_back_at_once() {
    let (authority, shutdown) = (Authority::new(), CancellationToken::new());
    let w = World::with(access::config(false));
    let (address, _) = listen(&w, &authority, &shutdown).await;
    let mut frames = watching(&authority, address).await;
    let mut all = Vec::new();
    for stream in (3..200).step_by(2) {
        all.extend(Frames::frame(Frames::HEADERS, Frames::WHOLE, stream, &watch()));
        all.extend(Frames::frame(Frames::RESET, 0, stream, &[0, 0, 0, 8]));
    }
    all.extend(Frames::frame(Frames::HEADERS, Frames::WHOLE, 201, &watch()));
    frames.0.write_all(&all).await.unwrap();
    frames.0.flush().await.unwrap();
    loop {
        let (kind, _) = frames.hear().await.expect("the connection stays");
        assert_ne!(kind, Frames::GOAWAY);
        if kind == Frames::HEADERS {
            break;
        }
    }
}

#[tokio::test]
async fn a_connection_without_streams_gets_goaway() {
    let (authority, shutdown) = (Authority::new(), CancellationToken::new());
    let w = World::with(access::config(false));
    let (address, _) = listen(&w, &authority, &shutdown).await;
    let mut frames = watching(&authority, address).await;
    assert_eq!(frames.goaway_within(200).await, None, "a watch is open, however quiet");

    // CANCEL.
    frames.send_frame(Frames::RESET, 0, 1, &[0, 0, 0, 8]).await;
    assert_eq!(frames.goaway_within(60).await, None, "the client may have more to ask");
    // A graceful GOAWAY: requests in flight would still be served, and there is no error.
    assert_eq!(frames.goaway_within(200).await, Some(vec![0x7f, 0xff, 0xff, 0xff, 0, 0, 0, 0]));
    while frames.hear().await.is_some() {}
}

#[tokio::test]
async fn logs_of_an_unverified_kubelet() {
    let mut config = access::config(false);
    config.kubelet_tls = Arc::new(Authority::new().client(&[]));
    let w = World::with(config);
    prepare(&w, kubelet(&Authority::new()).await).await;
    let log = "/api/v1/namespaces/default/pods/p/log";
    let response = w
        .send("GET", &format!("{log}?insecureSkipTLSVerifyBackend=true"), &[("cookie", "a=b")], Vec::new())
        .await;
    assert_eq!((&*response.text, response.headers.get("set-cookie")), ("one line\n", None));
    assert_eq!(response.headers["content-type"], "text/plain");
    assert_eq!(w.get(log).await.code, 500);
}

#[tokio::test]
async fn the_wire() {
    let authority = Authority::new();
    let mut config = access::config(false);
    config.kubelet_tls = Arc::new(authority.client(&[]));
    let w = World::with(config);
    prepare(&w, kubelet(&authority).await).await;

    let shutdown = CancellationToken::new();
    let (address, serving) = listen(&w, &authority, &shutdown).await;

    // HTTP/2: many requests and a watch on one connection.
    let stream = connect(&authority, address, "h2").await;
    let (mut sender, connection) =
        hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await.unwrap();
    let h2 = tokio::spawn(connection);
    let pod = "/api/v1/namespaces/default/pods/p";
    let response =
        sender.send_request(request("GET", pod).body(Full::<Bytes>::default()).unwrap()).await.unwrap();
    assert_eq!(response.status(), 200);
    let body: Value =
        serde_json::from_slice(&response.into_body().collect().await.unwrap().to_bytes()).unwrap();
    assert_eq!(body["spec"]["nodeName"], "n1");
    let path = "/api/v1/namespaces/default/configmaps?watch=true";
    let response = sender.send_request(request("GET", path).body(Full::default()).unwrap()).await.unwrap();
    let mut watch = response.into_body();
    w.post("/api/v1/namespaces/default/configmaps", json!({"metadata": {"name": "a"}})).await.ok();
    let frame = watch.frame().await.unwrap().unwrap().into_data().unwrap();
    assert!(frame.starts_with(b"{\"type\":\"ADDED\""));

    // The response to HEAD has a length and no body.
    let head =
        sender.send_request(request("HEAD", "/livez/ping").body(Full::default()).unwrap()).await.unwrap();
    assert_eq!((head.status(), &head.headers()[header::CONTENT_LENGTH]), (StatusCode::OK, &2.into()));
    assert_eq!(head.into_body().collect().await.unwrap().to_bytes(), "");

    // A plain HTTP client gets an explanation.
    let (mut plain, mut patched) = (TcpStream::connect(address).await.unwrap(), String::new());
    plain.write_all(b"GET / HTTP/1.1\r\nHost: a\r\n\r\n").await.unwrap();
    plain.read_to_string(&mut patched).await.unwrap();
    assert!(patched.starts_with("HTTP/1.0 400 ") && patched.ends_with("to an HTTPS server.\n"), "{patched}");
    drop(plain);
    let counted = async {
        while !w.get("/metrics").await.text.contains("\napiserver_tls_handshake_errors_total 1\n") {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(Duration::from_secs(60), counted).await.unwrap();

    // HTTP/1.1: logs, and a tunnel to the kubelet.
    let open = || async {
        let stream = connect(&authority, address, "http/1.1").await;
        let (sender, connection) =
            hyper::client::conn::http1::handshake::<_, Full<Bytes>>(TokioIo::new(stream)).await.unwrap();
        tokio::spawn(connection.with_upgrades());
        sender
    };
    let mut sender = open().await;
    let logs = request("GET", &format!("{pod}/log")).body(Full::default()).unwrap();
    let logs = sender.send_request(logs).await.unwrap();
    assert_eq!(logs.status(), 200);
    assert_eq!(logs.into_body().collect().await.unwrap().to_bytes(), "one line\n");
    let exec = |command: &str| {
        request("POST", &format!("{pod}/{command}"))
            .header(header::CONNECTION, "Upgrade")
            .header(header::UPGRADE, "SPDY/3.1")
            .body(Full::default())
            .unwrap()
    };
    let response = open().await.send_request(exec("exec?command=sh&stdin=true&stdout=true")).await.unwrap();
    assert_eq!(response.status(), StatusCode::SWITCHING_PROTOCOLS);
    assert_eq!(response.headers()[header::UPGRADE], "SPDY/3.1");
    let mut tunnel = TokioIo::new(hyper::upgrade::on(response).await.unwrap());
    tunnel.write_all(b"abcde").await.unwrap();
    let mut received = [0; 5];
    tunnel.read_exact(&mut received).await.unwrap();
    assert_eq!(&received, b"edcba");
    let refused = open().await.send_request(exec("attach?stdin=true")).await.unwrap();
    assert_eq!(refused.status(), StatusCode::FORBIDDEN);

    // On shutdown, the watch and the server both end cleanly.
    shutdown.cancel();
    while let Some(frame) = watch.frame().await {
        assert_eq!(frame.unwrap().into_data().unwrap(), "", "nothing but the end");
    }
    serving.await.unwrap();
    h2.await.unwrap().unwrap();
}
