//! Tests of the aggregation layer, with an HTTPS extension server that requires the front proxy's
//! certificate. The server goes down, comes back, hangs, and returns invalid or oversized responses.

use std::convert::Infallible;
use std::io::Read as _;
use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use apiserver::apiservices;
use apiserver::authentication::request_header::{Names, Verifier};
use apiserver::body::Body;
use apiserver::connection::trust;
use apiserver::connection::{Address, EgressRoute, Server, trust::Trust};
use apiserver::request::Peer;
use apiserver::request::UserInfo;
use apiserver::response;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures::{Stream, StreamExt as _};
use http::{HeaderMap, Request, Response, StatusCode, header};
use http_body::Frame;
use http_body_util::{BodyExt as _, Empty, StreamBody};
use hyper::{body::Incoming, service::service_fn};
use hyper_util::rt::{TokioExecutor, TokioIo};
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::WebPkiClientVerifier;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{RootCertStore, ServerConfig};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;
use tree::{Value, json};

use crate::access;
use crate::frames::{INTERNAL_ERROR, REFUSED_STREAM, goaway, reset, say_only};
use crate::world::{Events, TestResponse, World};

const V1: &str = "/apis/ext.test/v1";
const THINGS: &str = "/apis/ext.test/v1/namespaces/default/things";
const SERVICES: &str = "/apis/apiregistration.k8s.io/v1/apiservices";
const AGGREGATED: &str = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList";

type Content = StreamBody<Pin<Box<dyn Stream<Item = Result<Frame<Bytes>, Infallible>> + Send>>>;

fn text(code: u16, kind: &str, text: impl Into<Bytes>) -> Response<Content> {
    let frame = Ok(Frame::data(text.into()));
    let body: Content = StreamBody::new(Box::pin(futures::stream::iter([frame])));
    Response::builder().status(code).header("content-type", kind).body(body).unwrap()
}

/// Request futures are large and a long test would overflow its stack, so they are boxed.
type BoxedFuture<'a, T> = Pin<Box<dyn Future<Output = T> + 'a>>;

fn boot(world: &World) -> BoxedFuture<'_, ()> {
    Box::pin(async { apiserver::bootstrap::run(&world.server).await.unwrap() })
}

/// The extension server's behaviour.
#[derive(Clone, Copy, PartialEq, Debug)]
enum Mode {
    Good,
    /// Does not serve OpenAPI v3.
    Older,
    /// Returns 503 for discovery.
    Starting,
    /// Returns 503 for everything.
    Down,
    /// Never responds.
    Hangs,
    /// Returns invalid discovery, and a list as its OpenAPI document.
    Lies,
    /// Returns oversized discovery.
    Endless,
}

struct Extension {
    world: World,
    authority: Signer,
    port: u16,
    mode: Arc<Mutex<Mode>>,
    /// The requests that it received: method and target, and the headers.
    seen: Arc<Mutex<Vec<(String, HeaderMap)>>>,
}

/// Signs certificates.
pub struct Signer {
    issuer: Issuer<'static, KeyPair>,
    certificate: CertificateDer<'static>,
    pub pem: String,
}

impl Signer {
    pub fn new() -> Self {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let certificate = params.self_signed(&key).unwrap();
        let (pem, certificate) = (certificate.pem(), certificate.der().clone());
        Self { issuer: Issuer::new(params, key), certificate, pem }
    }

    pub fn sign(&self, common_name: &str, names: &[&str]) -> CertifiedKey {
        let key = KeyPair::generate().unwrap();
        let names: Vec<String> = names.iter().map(|name| name.to_string()).collect();
        let mut params = CertificateParams::new(names).unwrap();
        params.distinguished_name.push(DnType::CommonName, common_name);
        let certificate = params.signed_by(&key, &self.issuer).unwrap();
        let key = PrivateKeyDer::try_from(key.serialize_der()).unwrap();
        let key = rustls::crypto::ring::sign::any_supported_type(&key).unwrap();
        CertifiedKey::new(vec![certificate.der().clone()], key)
    }
}

fn resources() -> Value {
    json!([{"name": "things", "singularName": "thing", "namespaced": true, "kind": "Thing",
        "verbs": ["get", "list", "watch", "create"], "shortNames": ["th"]},
        {"name": "things/exec", "singularName": "", "namespaced": true, "kind": "Thing", "verbs": ["create"]}])
}

fn aggregated() -> Value {
    json!({"kind": "APIGroupDiscoveryList", "apiVersion": "apidiscovery.k8s.io/v2", "items": [
        {"metadata": {"name": "ext.test"}, "versions": [{"version": "v1", "freshness": "Current", "resources": [
            {"resource": "things", "responseKind": {"group": "ext.test", "version": "v1", "kind": "Thing"},
                "scope": "Namespaced", "singularResource": "thing", "verbs": ["list"]}]}]}]})
}

fn specification() -> Value {
    json!({"swagger": "2.0", "paths": {
        (format!("{V1}/things")): {"get": {"responses": {"200": {"schema": {"$ref": "#/definitions/test.ext.Thing"}}}}},
        "/apis/elsewhere/v1/x": {"get": {}}},
        "definitions": {
            "test.ext.Thing": {"type": "object", "properties": {
                "metadata": {"$ref": "#/definitions/io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta"}}},
            "io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta": {"type": "object", "description": "another one"},
            "unused": {"type": "string"}}})
}

async fn respond(mut request: Request<Incoming>, mode: Mode) -> Response<Content> {
    let path = request.uri().path().to_owned();
    let query = request.uri().query().unwrap_or_default().to_owned();
    let header = |name: header::HeaderName| {
        request.headers().get(name).and_then(|v| v.to_str().ok()).unwrap_or_default().to_owned()
    };
    let json = |value: Value| text(200, "application/json", value.to_string());
    match (mode, path.as_str()) {
        (Mode::Down, _) | (Mode::Starting, "/apis") => return text(503, "text/plain", "not now"),
        (Mode::Older, "/openapi/v3") => return text(404, "text/plain", "none of mine"),
        (Mode::Hangs, _) => std::future::pending().await,
        (Mode::Lies, "/apis") => return text(200, AGGREGATED, "{\"items\": 7}"),
        (Mode::Lies, "/openapi/v2" | "/openapi/v3") => return json(json!([1, 2])),
        (Mode::Endless, "/apis") => {
            let piece = Bytes::from(vec![b' '; 1 << 20]);
            let body: Content = StreamBody::new(Box::pin(futures::stream::repeat_with(move || {
                Ok(Frame::data(piece.clone()))
            })));
            return Response::builder().header("content-type", AGGREGATED).body(body).unwrap();
        }
        _ => {}
    }
    match path.as_str() {
        "/apis" if header(header::IF_NONE_MATCH) == "\"tag\"" => text(304, AGGREGATED, ""),
        "/apis" => {
            let mut response = text(200, AGGREGATED, aggregated().to_string());
            response.headers_mut().insert(header::ETAG, "\"tag\"".parse().unwrap());
            response
        }
        V1 => {
            json(json!({"kind": "APIResourceList", "groupVersion": "ext.test/v1", "resources": resources()}))
        }
        "/openapi/v2" => json(specification()),
        "/openapi/v3" => json(json!({"paths": {
            "apis/ext.test/v1": {"serverRelativeURL": "/openapi/v3/apis/ext.test/v1?hash=AB"},
            "apis/apps/v1": {"serverRelativeURL": "/openapi/v3/apis/apps/v1?hash=mine"}}})),
        "/openapi/v3/apis/ext.test/v1" => json(json!({"openapi": "3.0.0", "query": query})),
        THINGS if query.contains("watch") => {
            let events = (0..).map(|n| Ok(Frame::data(Bytes::from(format!("{{\"n\":{n}}}\n")))));
            let slowly = futures::stream::iter(events).then(|event| async {
                tokio::time::sleep(Duration::from_millis(20)).await;
                event
            });
            let body: Content = StreamBody::new(Box::pin(slowly));
            Response::builder().header("content-type", "application/json").body(body).unwrap()
        }
        THINGS if request.method() == "POST" => {
            let body = request.into_body().collect().await.unwrap().to_bytes();
            text(201, "application/json", body)
        }
        path if path.ends_with("/exec") => {
            let upgrade = hyper::upgrade::on(&mut request);
            tokio::spawn(async move {
                let mut both = TokioIo::new(upgrade.await.unwrap());
                let mut received = [0; 5];
                both.read_exact(&mut received).await.unwrap();
                received.reverse();
                both.write_all(&received).await.unwrap();
            });
            let mut response = text(101, "", "");
            *response.body_mut() = StreamBody::new(Box::pin(futures::stream::empty()));
            response.headers_mut().insert(header::CONNECTION, "Upgrade".parse().unwrap());
            response.headers_mut().insert(header::UPGRADE, "echo".parse().unwrap());
            response
        }
        path if path.ends_with("/redirect") => {
            let mut response = text(302, "text/plain", "");
            response.headers_mut().insert(header::LOCATION, "http://192.0.2.1/".parse().unwrap());
            response
        }
        path if path.ends_with("/stall") => {
            let some = futures::stream::iter([Ok(Frame::data(Bytes::from_static(b"some")))]);
            let body: Content = StreamBody::new(Box::pin(some.chain(futures::stream::pending())));
            Response::new(body)
        }
        _ => {
            let mut response = text(404, "text/plain", "none of mine");
            response.headers_mut().insert("access-control-allow-origin", "*".parse().unwrap());
            response
        }
    }
}

impl Extension {
    async fn new() -> Self {
        Box::pin(Self::with(access::config(true))).await
    }

    async fn with(mut config: apiserver::server::Config) -> Self {
        let (authority, front_proxy) = (Signer::new(), Signer::new());
        let identity = SingleCertAndKey::from(front_proxy.sign("front-proxy-client", &[]));
        config.aggregator = apiservices::Config { identity: Some(Arc::new(identity)), ..Default::default() };
        let names = Names {
            group: vec!["X-Groups".into()],
            extra_prefix: vec!["X-More-".into()],
            ..Names::default()
        };
        config.authentication.request_header =
            Some(Verifier::new(names, Vec::new(), front_proxy.pem.as_bytes()).unwrap());
        let world = World::with(config);
        boot(&world).await;

        let mut roots = RootCertStore::empty();
        roots.add(front_proxy.certificate.clone()).unwrap();
        let verifier =
            WebPkiClientVerifier::builder_with_provider(Arc::new(roots), trust::provider()).build();
        let mut server = ServerConfig::builder_with_provider(trust::provider())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_client_cert_verifier(verifier.unwrap())
            .with_cert_resolver(Arc::new(SingleCertAndKey::from(
                authority.sign("ext", &["ext.default.svc"]),
            )));
        server.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        let acceptor = TlsAcceptor::from(Arc::new(server));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let (mode, seen) = (Arc::new(Mutex::new(Mode::Good)), Arc::new(Mutex::new(Vec::new())));
        let (now, log) = (mode.clone(), seen.clone());
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let (acceptor, now, log) = (acceptor.clone(), now.clone(), log.clone());
                tokio::spawn(async move {
                    // Clients without a certificate are rejected.
                    let Ok(stream) = acceptor.accept(stream).await else { return };
                    let service = service_fn(move |request: Request<Incoming>| {
                        let mode = *now.lock().unwrap();
                        let target = request.uri().path_and_query().unwrap();
                        let line = format!("{} {target}", request.method());
                        log.lock().unwrap().push((line, request.headers().clone()));
                        async move { Ok::<_, Infallible>(respond(request, mode).await) }
                    });
                    let builder = hyper_util::server::conn::auto::Builder::new(TokioExecutor::new());
                    let _ = builder.serve_connection_with_upgrades(TokioIo::new(stream), service).await;
                });
            }
        });
        let extension = Self { world, authority, port, mode, seen };
        let service = json!({"metadata": {"name": "ext"},
            "spec": {"type": "ExternalName", "externalName": "localhost"}});
        extension.post("/api/v1/namespaces/default/services", service).await.ok();
        extension
    }

    fn object(&self, name: &str, authority: &str) -> Value {
        let (version, group) = name.split_once('.').unwrap();
        json!({"metadata": {"name": name}, "spec": {"group": group, "version": version,
            "groupPriorityMinimum": 2000, "versionPriority": 20, "caBundle": STANDARD.encode(authority),
            "service": {"namespace": "default", "name": "ext", "port": self.port}}})
    }

    async fn register(&self) {
        self.post(SERVICES, self.object("v1.ext.test", &self.authority.pem)).await.ok();
    }

    /// Waits until the condition of `v1.ext.test` has this reason.
    async fn until(&self, reason: &str) -> Value {
        let path = format!("{SERVICES}?watch=1&fieldSelector=metadata.name%3Dv1.ext.test");
        let mut events: Events = self.watch(&path).await;
        loop {
            let event = events.next().await.unwrap();
            let condition = &event["object"]["status"]["conditions"][0];
            if condition["reason"] == reason {
                return condition.clone();
            }
        }
    }

    /// Switches the mode, and triggers a new check by the API server.
    async fn be(&self, mode: Mode) {
        *self.mode.lock().unwrap() = mode;
        let change = json!({"metadata": {"annotations": {"mode": format!("{mode:?}")}}});
        self.patch("merge", "/api/v1/namespaces/default/services/ext", change).await.ok();
    }

    async fn discovery(&self) -> (Value, Vec<String>) {
        let list = self.send("GET", "/apis", &[("accept", AGGREGATED)], Vec::new()).await.ok();
        let items = list["items"].as_array().unwrap().clone();
        let names = items.iter().map(|item| item["metadata"]["name"].as_str().unwrap().to_owned()).collect();
        let mine = items.into_iter().find(|item| item["metadata"]["name"] == "ext.test");
        (mine.unwrap_or_default(), names)
    }

    fn get<'a>(&'a self, path: &'a str) -> BoxedFuture<'a, TestResponse> {
        Box::pin(self.world.get(path))
    }

    fn post<'a>(&'a self, path: &'a str, object: Value) -> BoxedFuture<'a, TestResponse> {
        Box::pin(self.world.post(path, object))
    }

    fn patch<'a>(&'a self, kind: &'a str, path: &'a str, patch: Value) -> BoxedFuture<'a, TestResponse> {
        Box::pin(self.world.patch(kind, path, patch))
    }

    fn delete<'a>(&'a self, path: &'a str) -> BoxedFuture<'a, TestResponse> {
        Box::pin(self.world.delete(path))
    }

    fn send<'a>(
        &'a self,
        method: &'a str,
        path: &'a str,
        headers: &'a [(&'a str, &'a str)],
        bytes: Vec<u8>,
    ) -> BoxedFuture<'a, TestResponse> {
        Box::pin(self.world.send(method, path, headers, bytes))
    }

    fn raw<'a>(
        &'a self,
        method: &'a str,
        path: &'a str,
        headers: &'a [(&'a str, &'a str)],
        bytes: Vec<u8>,
    ) -> BoxedFuture<'a, Response<Body>> {
        Box::pin(self.world.raw(method, path, headers, bytes))
    }

    fn watch<'a>(&'a self, path: &'a str) -> BoxedFuture<'a, Events> {
        Box::pin(self.world.watch(path))
    }

    fn handle(&self, user: UserInfo, request: Request<Body>) -> BoxedFuture<'_, Response<Body>> {
        Box::pin(self.world.server.handle(Peer::Identity(user.into()), request))
    }

    fn last(&self, beginning: &str) -> HeaderMap {
        let seen = self.seen.lock().unwrap();
        seen.iter().rfind(|(line, _)| line.starts_with(beginning)).unwrap().1.clone()
    }

    /// The number of requests for this path.
    fn request_count(&self, path: &str) -> usize {
        let expected = format!("GET {path}");
        self.seen.lock().unwrap().iter().filter(|(line, _)| *line == expected).count()
    }

    /// One request on a connection of its own.
    async fn connection(&self, request: Request<Empty<Bytes>>) -> Response<Incoming> {
        let (near, far) = tokio::io::duplex(64 << 10);
        let server = self.world.server.clone();
        tokio::spawn(async move {
            let service = service_fn(move |request: Request<Incoming>| {
                let server = server.clone();
                async move {
                    let admin = UserInfo::new("admin", &["system:masters", "system:authenticated"]);
                    let request = request.map(response::incoming);
                    Ok::<_, Infallible>(server.handle(Peer::Identity(admin.into()), request).await)
                }
            });
            let http = hyper::server::conn::http1::Builder::new();
            let _ = http.serve_connection(TokioIo::new(far), service).with_upgrades().await;
        });
        let (mut sender, connection) =
            hyper::client::conn::http1::handshake(TokioIo::new(near)).await.unwrap();
        tokio::spawn(connection.with_upgrades());
        sender.send_request(request).await.unwrap()
    }
}

fn failure(response: &TestResponse) -> (u16, &str) {
    (response.code, response.text.trim_end())
}

#[tokio::test]
async fn an_extension_server() {
    let e = Extension::new().await;
    assert_eq!(e.get(THINGS).await.code, 404);
    e.register().await;
    let condition = e.until("Passed").await;
    assert_eq!((&condition["status"], &condition["message"]), (&json!("True"), &json!("all checks passed")));

    // The user's identity is forwarded, and the client's own identity headers are not.
    let mut user = UserInfo::new("jane", &["dev", "system:authenticated", "system:masters"]);
    user.uid = "u-1".into();
    user.extra.insert("example.com/scopes".into(), vec!["a".into(), "b".into()]);
    let request = Request::post(THINGS)
        .header("authorization", "Bearer secret")
        .header("x-remote-user", "root")
        .header("x-remote-extra-more", "x")
        .header("content-type", "application/json")
        .body(apiserver::body::body("{\"a\":1}"))
        .unwrap();
    let response = e.handle(user, request).await;
    assert_eq!(response.status(), 201);
    assert_eq!(response.into_body().collect().await.unwrap().to_bytes(), "{\"a\":1}");
    let headers = e.last(&format!("POST {THINGS}"));
    let all = |name: &str| headers.get_all(name).iter().map(|v| v.to_str().unwrap()).collect::<Vec<_>>();
    assert_eq!(all("x-remote-user"), ["jane"]);
    assert_eq!(all("x-remote-uid"), ["u-1"]);
    assert_eq!(all("x-remote-group"), ["dev", "system:authenticated", "system:masters"]);
    assert_eq!(all("x-remote-extra-example.com%2fscopes"), ["a", "b"]);
    assert_eq!(all("x-forwarded-uri"), [THINGS]);
    assert!(all("authorization").is_empty() && all("x-remote-extra-more").is_empty());

    // A request is authorized before it is forwarded.
    let before = e.seen.lock().unwrap().len();
    let nobody = UserInfo::new("nobody", &["system:authenticated"]);
    let request = Request::get(THINGS).body(apiserver::body::body("")).unwrap();
    let response = e.handle(nobody, request).await;
    assert_eq!(response.status(), 403);
    let requests = e.seen.lock().unwrap()[before..].iter().filter(|(line, _)| line.contains(THINGS)).count();
    assert_eq!(requests, 0);

    // A watch is streamed, an invalid path is left to the extension server, and a redirect is rejected.
    let mut events = e.watch(&format!("{THINGS}?watch=true")).await;
    for n in 0..3 {
        assert_eq!(events.next().await.unwrap(), json!({ "n": n }));
    }
    drop(events);
    let response = e.get(&format!("{V1}/other")).await;
    assert_eq!(failure(&response), (404, "none of mine"));
    assert!(!response.headers.contains_key("access-control-allow-origin"));
    let refusal = "the backend attempted to redirect this request, which is not permitted";
    assert_eq!(failure(&e.get(&format!("{V1}/redirect")).await), (502, refusal));

    // A protocol upgrade.
    let request = Request::post(format!("{THINGS}/x/exec")).header(header::HOST, "h");
    let request = request.header(header::CONNECTION, "Upgrade").header(header::UPGRADE, "echo");
    let response = e.connection(request.body(Empty::new()).unwrap()).await;
    assert_eq!(
        (response.status(), &response.headers()["upgrade"]),
        (StatusCode::SWITCHING_PROTOCOLS, &"echo".parse().unwrap())
    );
    let mut io = TokioIo::new(hyper::upgrade::on(response).await.unwrap());
    io.write_all(b"hello").await.unwrap();
    let mut received = [0; 5];
    io.read_exact(&mut received).await.unwrap();
    assert_eq!(&received, b"olleh");
    assert_eq!(e.last(&format!("POST {THINGS}/x/exec"))["x-remote-user"], "admin");

    // Discovery in each format lists the group after built-in groups and before custom ones.
    assert_eq!(e.get(V1).await.ok()["resources"], resources());
    let (mine, names) = e.discovery().await;
    assert_eq!((names[0].as_str(), names.len() > 20), ("apiregistration.k8s.io", true));
    assert_eq!(names[names.len() - 1], "ext.test");
    let version = &mine["versions"][0];
    assert_eq!((&version["version"], &version["freshness"]), (&json!("v1"), &json!("Current")));
    assert_eq!(version["resources"][0]["resource"], "things");
    let groups = e.get("/apis").await.ok();
    let groups: Vec<&Value> =
        groups["groups"].as_array().unwrap().iter().map(|group| &group["name"]).collect();
    assert_eq!(groups, names.iter().collect::<Vec<_>>());
    let group = e.get("/apis/ext.test").await.ok();
    assert_eq!(group["preferredVersion"]["groupVersion"], "ext.test/v1");

    // OpenAPI: v3 is indexed here and proxied, and v2 is merged.
    let index = e.get("/openapi/v3").await.ok();
    let url = index["paths"]["apis/ext.test/v1"]["serverRelativeURL"].as_str().unwrap();
    assert_ne!(index["paths"]["apis/apps/v1"]["serverRelativeURL"], "/openapi/v3/apis/apps/v1?hash=mine");
    assert_eq!(e.get(url).await.ok()["query"], "hash=AB");
    assert!(
        !failure(&e.get("/openapi/v3/apis/ext.test/v1/../../../../../apis").await).1.contains("none of mine")
    );
    let older = loop {
        let response = e.send("GET", "/openapi/v2", &[("accept", "application/json")], Vec::new()).await;
        if response.text.contains("test.ext.Thing") {
            break response.ok();
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    };
    assert!(
        older["paths"][format!("{V1}/things")].is_object()
            && older["paths"]["/apis/elsewhere/v1/x"].is_null()
    );
    let definitions = &older["definitions"];
    let other = "#/definitions/io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta_v2";
    assert_eq!(definitions["test.ext.Thing"]["properties"]["metadata"]["$ref"], other);
    assert!(definitions["unused"].is_null() && definitions["io.k8s.api.core.v1.Pod"].is_object());
    let protobuf = "application/com.github.proto-openapi.spec.v2@v1.0+protobuf";
    let forms = [("accept", protobuf), ("accept-encoding", "gzip")];
    let packed = e.raw("GET", "/openapi/v2", &forms, Vec::new()).await;
    let packed = packed.into_body().collect().await.unwrap().to_bytes();
    let mut bytes = Vec::new();
    flate2::read::GzDecoder::new(&*packed).read_to_end(&mut bytes).unwrap();
    assert!(bytes.windows(14).any(|w| w == b"test.ext.Thing"));

    // The server goes down: clients see that, and the group keeps its position. Then it comes back.
    e.be(Mode::Down).await;
    let condition = e.until("FailedDiscoveryCheck").await;
    let message = condition["message"].as_str().unwrap();
    let url = format!("https://localhost:{}{V1}", e.port);
    assert_eq!(message, format!("failing or missing response from {url}: bad status from {url}: 503"));
    assert_eq!(failure(&e.get(THINGS).await), (503, "service unavailable"));
    assert_eq!(failure(&e.get(V1).await), (503, "service unavailable"));
    assert_eq!(e.discovery().await.0["versions"][0]["freshness"], "Stale");
    for line in [
        "aggregator_unavailable_apiservice{name=\"v1.ext.test\"} 1",
        "aggregator_unavailable_apiservice{name=\"v1.apps\"} 0",
        "aggregator_unavailable_apiservice_total{name=\"v1.ext.test\",reason=\"FailedDiscoveryCheck\"} 1",
    ] {
        // The metric is updated after the status is written.
        while !e.get("/metrics").await.text.contains(line) {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }
    e.be(Mode::Good).await;
    e.until("Passed").await;
    assert_eq!(e.get(V1).await.ok()["resources"], resources());

    // Without its Service, and without its APIService.
    e.delete("/api/v1/namespaces/default/services/ext").await.ok();
    let condition = e.until("ServiceNotFound").await;
    assert_eq!(condition["message"], "service/ext in \"default\" is not present");
    e.delete(&format!("{SERVICES}/v1.ext.test")).await.ok();
    assert_eq!(e.get(THINGS).await.code, 404);
    assert_eq!(e.discovery().await.0, Value::Null);
}

/// Its OpenAPI v3 is converted from its v2.
#[tokio::test]
async fn what_goes_on_is_what_was_authorized() {
    let e = Extension::new().await;
    e.register().await;
    e.until("Passed").await;
    let mut request = Request::get(format!("{V1}/o%74her?fieldSelector=a%3Db;%zz"));
    let omitted = ["x-groups", "x-more-scopes", "proxy-authorization"];
    for name in omitted {
        request = request.header(name, "x");
    }
    let request = request.header("authorization", "Bearer root-token").header("x-forwarded-for", "192.0.2.1");
    let peer = Peer::Tls { address: ([192, 0, 2, 2], 1).into(), certificates: [].into() };
    let response = e.world.server.handle(peer, request.body(apiserver::body::body("")).unwrap()).await;
    let headers = e.last(&format!("GET {V1}/other?fieldSelector=a%3Db%3B%25zz"));
    assert!(!omitted.iter().any(|name| headers.contains_key(*name)), "{headers:?}");
    assert_eq!(headers["x-forwarded-for"], "192.0.2.1, 192.0.2.2");
    assert_eq!(headers["audit-id"], response.headers()["audit-id"]);
}

#[tokio::test]
async fn an_older_server() {
    let e = Extension::new().await;
    *e.mode.lock().unwrap() = Mode::Older;
    e.register().await;
    e.until("Passed").await;
    let url = loop {
        let index = e.get("/openapi/v3").await.ok();
        if let Some(url) = index["paths"]["apis/ext.test/v1"]["serverRelativeURL"].as_str() {
            break url.to_owned();
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    };
    let response = e.get(&url).await;
    assert_eq!(response.headers["cache-control"], "public, immutable");
    let document = response.ok();
    assert_eq!(document["openapi"], "3.0.0");
    let metadata = &document["components"]["schemas"]["test.ext.Thing"]["properties"]["metadata"]["$ref"];
    assert_eq!(metadata, "#/components/schemas/io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta");
    assert!(document["paths"][format!("{V1}/things")]["get"].is_object());
    let forms = [("accept", "application/com.github.proto-openapi.spec.v3@v1.0+protobuf")];
    let packed = e.raw("GET", &url, &forms, Vec::new()).await;
    let packed = packed.into_body().collect().await.unwrap().to_bytes();
    assert!(packed.windows(14).any(|w| w == b"test.ext.Thing"));
}

#[tokio::test]
async fn discovery_is_read_until_it_comes_and_again_after_an_absence() {
    let e = Extension::new().await;
    *e.mode.lock().unwrap() = Mode::Starting;
    e.register().await;
    while e.request_count(V1) < 4 {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    assert!(e.request_count("/apis") >= 3);
    e.be(Mode::Good).await;
    while e.discovery().await.0["versions"][0]["freshness"] != "Current" {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }

    e.be(Mode::Down).await;
    e.until("FailedDiscoveryCheck").await;
    let before = e.request_count("/apis");
    e.be(Mode::Good).await;
    e.until("Passed").await;
    assert!(e.request_count("/apis") > before);
}

#[tokio::test]
async fn hostile_servers() {
    let mut config = access::config(true);
    config.request_timeout = Duration::from_secs(3);
    let e = Box::pin(Extension::with(config)).await;
    // With invalid or oversized documents the server stays available, and other APIs are unaffected.
    *e.mode.lock().unwrap() = Mode::Lies;
    e.register().await;
    e.until("Passed").await;
    let (mine, names) = e.discovery().await;
    assert_eq!(mine["versions"], json!([{"version": "v1", "freshness": "Current"}]));
    assert!(names.len() > 20);
    assert!(e.get("/openapi/v3").await.ok()["paths"]["apis/ext.test/v1"].is_null());
    assert!(e.get("/openapi/v2").await.ok()["definitions"]["io.k8s.api.core.v1.Pod"].is_object());
    e.delete(&format!("{SERVICES}/v1.ext.test")).await.ok();

    *e.mode.lock().unwrap() = Mode::Endless;
    e.register().await;
    e.until("Passed").await;
    assert_eq!(e.discovery().await.0["versions"][0]["freshness"], "Stale");
    // A response that stalls midway is aborted.
    let stalled = e.raw("GET", &format!("{V1}/stall"), &[], Vec::new()).await;
    assert_eq!(stalled.status(), 200);
    assert!(stalled.into_body().collect().await.is_err());

    // The server hangs: discovery times out early, and a request at its own timeout.
    *e.mode.lock().unwrap() = Mode::Hangs;
    let response = e.get(THINGS).await;
    assert_eq!((response.code, response.json()["reason"].clone()), (504, json!("Timeout")));
    e.be(Mode::Hangs).await;
    e.until("FailedDiscoveryCheck").await;
    assert_eq!(failure(&e.get(THINGS).await), (503, "service unavailable"));

    // The server's certificate is not signed by the CA in the bundle.
    e.be(Mode::Good).await;
    let untrusted = Signer::new();
    e.delete(&format!("{SERVICES}/v1.ext.test")).await.ok();
    e.post(SERVICES, e.object("v1.ext.test", &untrusted.pem)).await.ok();
    let condition = e.until("FailedDiscoveryCheck").await;
    assert!(condition["message"].as_str().unwrap().contains("tls: "), "{condition}");
    // No certificate at all in the bundle.
    e.delete(&format!("{SERVICES}/v1.ext.test")).await.ok();
    e.post(SERVICES, e.object("v1.ext.test", "nonsense")).await.ok();
    let condition = e.until("FailedDiscoveryCheck").await;
    assert!(
        condition["message"].as_str().unwrap().contains("unable to load root certificates"),
        "{condition}"
    );
}

#[tokio::test]
async fn what_is_served_here_is_registered() {
    let world = access::cluster(true).await;
    let services = world.get(SERVICES).await.ok();
    let names: Vec<&str> = services["items"]
        .as_array()
        .unwrap()
        .iter()
        .map(|o| o["metadata"]["name"].as_str().unwrap())
        .collect();
    assert!(
        names.contains(&"v1.") && names.contains(&"v1.apps") && names.contains(&"v2.autoscaling"),
        "{names:?}"
    );
    assert!(!names.contains(&"v1.apiregistration.k8s.io"));
    let apps = world.get(&format!("{SERVICES}/v1.apps")).await.ok();
    assert_eq!(
        apps["spec"],
        json!({"group": "apps", "version": "v1", "groupPriorityMinimum": 17800, "versionPriority": 15})
    );
    assert_eq!(apps["metadata"]["labels"], json!({"kube-aggregator.kubernetes.io/automanaged": "onstart"}));
    assert_eq!(apps["status"]["conditions"][0]["reason"], "Local");

    // Custom versions are kept for as long as they are served.
    let names = json!({"plural": "things", "kind": "Thing"});
    let version = json!({"name": "v1", "served": true, "storage": true,
        "schema": {"openAPIV3Schema": {"type": "object"}}});
    let definition = json!({"metadata": {"name": "things.c.test"}, "spec": {"group": "c.test", "scope": "Cluster",
        "names": names, "versions": [version]}});
    let definitions = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
    world.post(definitions, definition).await.ok();
    let path = format!("{SERVICES}?watch=1&fieldSelector=metadata.name%3Dv1.c.test");
    let mut events = world.watch(&path).await;
    let added = events.next().await.unwrap()["object"].clone();
    assert_eq!(added["metadata"]["labels"]["kube-aggregator.kubernetes.io/automanaged"], "true");
    let spec = &added["spec"];
    assert_eq!((&spec["groupPriorityMinimum"], &spec["versionPriority"]), (&json!(1000), &json!(100)));
    world.delete(&format!("{SERVICES}/v1.c.test")).await.ok();
    for expect in ["DELETED", "ADDED"] {
        assert_eq!(events.brief().await.0, expect);
    }
    let change = json!({"spec": {"versionPriority": 7}});
    world.patch("merge", &format!("{SERVICES}/v1.c.test"), change).await.ok();
    assert_eq!(events.next().await.unwrap()["object"]["spec"]["versionPriority"], 7);
    assert_eq!(events.next().await.unwrap()["object"]["spec"]["versionPriority"], 100);
    world.delete(&format!("{definitions}/things.c.test")).await.ok();
    assert_eq!(events.brief().await.0, "DELETED");
}

#[tokio::test]
async fn what_connection_names_does_not_go_on() {
    let e = Box::pin(Extension::new()).await;
    e.register().await;
    e.until("Passed").await;
    let headers = [("connection", "X-Hop, x-remote-user, audit-id"), ("x-hop", "1"), ("x-far", "2")];
    Box::pin(e.world.send("GET", THINGS, &headers, Vec::new())).await;
    let seen = e.seen.lock().unwrap();
    let (_, got) = seen.iter().find(|(line, _)| line.ends_with(THINGS)).unwrap();
    let has = ["x-hop", "x-far", "x-remote-user", "audit-id"].map(|name| got.contains_key(name));
    assert_eq!(has, [false, true, true, true]);
}

/// An HTTP/2 server with a stream limit, whose responses never end. It counts its connections. Each of the
/// first connections sends only one of the `frames`.
async fn endless_server(streams: u32, mut frames: Vec<Vec<u8>>) -> (Arc<Server>, Address, Arc<AtomicUsize>) {
    let (acceptor, listener, to) = listening("h2").await;
    async fn endless(request: Request<Incoming>) -> Result<Response<Content>, Infallible> {
        let pieces = if request.uri().path() == "/loud" { usize::MAX } else { 0 };
        let frames = futures::stream::repeat_with(|| Ok(Frame::data(Bytes::from(vec![0; 64 << 10]))));
        let body: Content = StreamBody::new(Box::pin(frames.take(pieces).chain(futures::stream::pending())));
        let requested =
            format!("{} {} {:?}", request.method(), request.uri(), request.headers().get("x-who"));
        Ok(Response::builder().header("x-asked", requested).body(body).unwrap())
    }
    let connections = Arc::new(AtomicUsize::new(0));
    let count = connections.clone();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            count.fetch_add(1, Ordering::SeqCst);
            stream.set_nodelay(true).unwrap();
            let stream = acceptor.accept(stream).await.unwrap();
            if let Some(frame) = frames.pop() {
                tokio::spawn(say_only(stream, frame, false));
                continue;
            }
            let stream = TokioIo::new(stream);
            tokio::spawn(async move {
                let mut builder = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
                builder.max_concurrent_streams(streams);
                let _ = builder.serve_connection(stream, service_fn(endless)).await;
            });
        }
    });
    let trust = Trust { skip_verification: true, ..Trust::default() };
    (Arc::new(Server::new(EgressRoute::Direct, "localhost".into(), &trust, true)), to, connections)
}

async fn listening(protocol: &str) -> (TlsAcceptor, TcpListener, Address) {
    let (chain, key) = crate::tls::Authority::new().certificate();
    let mut config = ServerConfig::builder_with_provider(trust::provider())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(chain, key)
        .unwrap();
    config.alpn_protocols = vec![protocol.into()];
    let acceptor = TlsAcceptor::from(Arc::new(config));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let to = Address { host: "127.0.0.1".into(), port: listener.local_addr().unwrap().port() };
    (acceptor, listener, to)
}

#[tokio::test]
async fn a_read_that_meets_the_end_of_a_kept_connection_is_sent_again() {
    let (acceptor, listener, to) = listening("http/1.1").await;
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let mut stream = acceptor.accept(stream).await.unwrap();
            let mut head = Vec::new();
            while !head.ends_with(b"\r\n\r\n") {
                head.push(stream.read_u8().await.unwrap());
            }
            stream.write_all(b"HTTP/1.1 204 No Content\r\n\r\n").await.unwrap();
            // Close after the second request has been sent.
            let _ = stream.read_u8().await;
        }
    });
    let trust = Trust { skip_verification: true, ..Trust::default() };
    let server = Arc::new(Server::new(EgressRoute::Direct, "localhost".into(), &trust, false));
    for (method, succeeds) in [("GET", true), ("GET", true), ("DELETE", false)] {
        let request = Request::builder().method(method).body(apiserver::body::body("")).unwrap();
        assert_eq!(server.send(&to, &|| Ok(to.clone()), request).await.is_ok(), succeeds, "{method}");
    }
}

#[tokio::test]
async fn a_server_that_allows_few_streams_gets_more_connections() {
    let (server, to, connections) = endless_server(2, Vec::new()).await;
    let locate = || Ok::<_, String>(to.clone());
    let get = || Request::get("/silent").body(apiserver::body::body("")).unwrap();
    let mut watches = Vec::new();
    for (more, expect) in [(1, 1), (8, 5), (1, 5), (1, 6)] {
        let pending = futures::future::join_all((0..more).map(|_| server.send(&to, &locate, get())));
        watches.extend(tokio::time::timeout(Duration::from_secs(60), pending).await.expect("some wait"));
        assert!(watches.iter().all(Result::is_ok));
        assert_eq!(connections.load(Ordering::SeqCst), expect);
    }
}

#[tokio::test]
async fn endpoints_that_take_turns_keep_their_connections() {
    let (server, at, connections) = endless_server(100, Vec::new()).await;
    let locate = || Ok::<_, String>(at.clone());
    for host in ["one", "two", "one", "two"] {
        let to = Address { host: host.into(), port: 443 };
        let request = Request::get("/silent").body(apiserver::body::body("")).unwrap();
        assert!(server.send(&to, &locate, request).await.is_ok());
    }
    assert_eq!(connections.load(Ordering::SeqCst), 2);
}

#[tokio::test]
async fn what_was_turned_away_is_sent_again_if_it_has_no_body() {
    for (frames, content, succeeds, tries) in [
        (vec![goaway(0), reset(REFUSED_STREAM)], "", true, 3),
        (vec![goaway(0); 20], "", false, 11),
        // The server may have acted on this one.
        (vec![reset(INTERNAL_ERROR)], "", false, 1),
        (vec![reset(REFUSED_STREAM)], "{}", false, 1),
    ] {
        let (server, to, connections) = endless_server(100, frames).await;
        let locate = || Ok::<_, String>(to.clone());
        let request = Request::delete("/a?b=c").header(header::HOST, "h").header("x-who", "me");
        let request = request.body(apiserver::body::body(content)).unwrap();
        let response = server.send(&to, &locate, request).await.ok();
        let requested = response.as_ref().map(|response| response.headers()["x-asked"].to_str().unwrap());
        assert_eq!(requested, succeeds.then_some(r#"DELETE https://h/a?b=c Some("me")"#));
        assert_eq!(connections.load(Ordering::SeqCst), tries);
    }
}

/// Unread responses exhaust neither a connection's flow control window nor its stream limit.
#[tokio::test]
async fn unread_responses_block_no_others() {
    let (server, to, _) = endless_server(100, Vec::new()).await;
    let locate = || Ok::<_, String>(to.clone());
    let get = |path: &str| Request::get(path).body(apiserver::body::body("")).unwrap();
    let mut unread = Vec::new();
    for _ in 0..8 {
        unread.push(server.send(&to, &locate, get("/loud")).await.unwrap());
    }
    let read = server.send(&to, &locate, get("/loud")).await.unwrap();
    assert_eq!(response::read(read.into_body(), 16 << 20).await.unwrap_err().code, 413);
    for _ in 0..250 {
        unread.push(server.send(&to, &locate, get("/silent")).await.unwrap());
    }
    assert!(unread.iter().all(|response| response.status() == 200));
}

#[tokio::test]
async fn its_objects_stay_out_of_the_audit_log() {
    let policy =
        "omitStages: [RequestReceived]\nrules: [{level: RequestResponse, resources: [{group: ext.test}]}]";
    let (config, mut entries) =
        crate::audit::audited(access::config(true), policy, apiserver::audit::Mode::Batch);
    let e = Extension::with(config).await;
    e.register().await;
    e.until("Passed").await;
    assert_eq!(e.post(THINGS, json!({"token": "hush"})).await.ok()["token"], "hush");
    let event = crate::audit::next(&mut entries);
    assert_eq!(event["responseStatus"]["code"], 201);
    assert!(!event.to_string().contains("hush"), "{event}");
}

#[tokio::test]
async fn a_change_of_protocols_is_audited_as_such_on_any_path() {
    let policy = "omitStages: [RequestReceived]\nrules: [{level: Metadata, resources: [{group: ext.test}]}]";
    let (config, mut entries) =
        crate::audit::audited(access::config(true), policy, apiserver::audit::Mode::Batch);
    let e = Extension::with(config).await;
    e.register().await;
    e.until("Passed").await;
    // Here `exec` is an object name, not a known long-running subresource.
    let request = Request::post(format!("{THINGS}/exec")).header(header::HOST, "h");
    let request = request.header(header::CONNECTION, "Upgrade").header(header::UPGRADE, "echo");
    let response = e.connection(request.body(Empty::new()).unwrap()).await;
    let mut io = TokioIo::new(hyper::upgrade::on(response).await.unwrap());
    io.write_all(b"hello").await.unwrap();
    io.read_exact(&mut [0; 5]).await.unwrap();
    drop(io);
    let event: Value = serde_json::from_slice(&entries.recv().await.unwrap().event).unwrap();
    assert_eq!(event["responseStatus"]["code"], 101);
}
