//! A running proxy, backends for it, and clients.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use api::Read as _;
use base64::Engine as _;
use bytes::Bytes;
use client::{Key, Wire};
use http::{Request, Response};
use http_body_util::combinators::BoxBody;
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use ingress::data_plane::{Config, DataPlane, Limits, Routing};
use ingress::model::{Endpoint, ListenPort, Port, PortProtocol, Protocol, ServicePort, TableUpdate};
use ingress::translate::gateway::{self, objects};
use ingress::translate::{Changes, Planner, References};
use rustls::pki_types::ServerName;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::task::JoinSet;
use tokio_rustls::client::TlsStream;

pub const HOST: &str = "x.test";
pub const LIMITS: Limits = Limits { connections: 100, client_timeout: Duration::from_secs(60) };

pub struct Proxy {
    pub http: SocketAddr,
    pub https: SocketAddr,
    pub routing: Arc<Routing>,
    pub log: Arc<Mutex<String>>,
    /// Whether [`Proxy::set_ingress`] names the Secret `tls`.
    pub has_tls: bool,
    planner: Planner,
    references: References,
    pub running: DataPlane,
}

pub fn read<T: api::Read>(yaml: &str) -> Arc<T> {
    let (value, _) = apimachinery::codec::yaml::parse(format!("{{{yaml}}}").as_bytes()).unwrap();
    Arc::new(T::read(&value.to_string()).unwrap())
}

impl Proxy {
    pub fn start(limits: Limits) -> Proxy {
        Proxy::configured(limits, |_| {})
    }

    pub fn configured(limits: Limits, change: impl FnOnce(&mut Config)) -> Proxy {
        let (routing, log) = (Arc::<Routing>::default(), Arc::<Mutex<String>>::default());
        let lines = log.clone();
        let mut config = Config {
            threads: 1,
            limits,
            https_port: 443,
            front_proxies: Default::default(),
            hsts: false,
            priority: None,
            source_addresses: tokio::sync::watch::channel(Vec::new()).1,
            access_log: Some(Arc::new(move |line| lines.lock().unwrap().push_str(line))),
            clock: Arc::new(linux::time::SystemClock),
        };
        change(&mut config);
        let running = DataPlane::start(config, routing.clone(), &tasks::Tasks::default()).unwrap();
        let [http, https] = [(80, PortProtocol::Http), (443, PortProtocol::Tls)].map(|(number, protocol)| {
            let socket = TcpSocket::new_v4().unwrap();
            socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
            let socket = socket.listen(1024).unwrap().into_std().unwrap();
            let address = socket.local_addr().unwrap();
            running
                .listen(ListenPort { number, protocol, has_ingresses: true }, socket.into())
                .unwrap()
                .disarm();
            address
        });
        Proxy {
            http,
            https,
            routing,
            log,
            has_tls: false,
            planner: Planner::default(),
            references: References::default(),
            running,
        }
    }

    /// With an Ingress for [`HOST`] that leads to the Service `web`, and that to `backend`.
    pub fn with(annotations: &[(&str, &str)], path: &str, backend: SocketAddr) -> Proxy {
        let mut proxy = Proxy::start(LIMITS);
        proxy.set_ingress(annotations, path);
        proxy.set_endpoints("web", &[backend]);
        proxy
    }

    /// The annotations are ingress-nginx's.
    pub fn set_ingress(&mut self, annotations: &[(&str, &str)], path: &str) {
        self.add_ingress("i", annotations, [HOST, path, "web"]);
    }

    pub fn add_ingress(
        &mut self,
        name: &str,
        annotations: &[(&str, &str)],
        [host, path, service]: [&str; 3],
    ) {
        let pairs =
            annotations.iter().map(|(name, value)| format!("nginx.ingress.kubernetes.io/{name}: '{value}'"));
        let path = format!(
            "{{path: '{path}', pathType: Prefix, backend: {{service: {{name: {service}, port: {{number: 80}}}}}}}}"
        );
        let tls = if self.has_tls { "{secretName: tls}" } else { "" };
        let ingress = read(&format!(
            "metadata: {{namespace: 'n', name: {name}, annotations: {{{}}}}}, \
             spec: {{tls: [{tls}], rules: [{{host: '{host}', http: {{paths: [{path}]}}}}]}}",
            Vec::from_iter(pairs).join(", ")
        ));
        self.apply(Changes {
            ingresses: [(Key::new("n", name), Some(ingress))].into(),
            ..Changes::default()
        });
    }

    /// `data` is in YAML.
    pub fn set_config_map(&mut self, name: &str, data: &str) {
        let map = format!("metadata: {{namespace: 'n', name: {name}}}, data: {{{data}}}");
        self.references.config_maps.put(read(&map));
        self.apply(Changes { config_maps: [Key::new("n", name)].into(), ..Changes::default() });
    }

    pub fn set_secret(&mut self, name: &str, data: &[(&str, &str)]) {
        let data = data
            .iter()
            .map(|(key, text)| format!("{key}: '{}'", base64::prelude::BASE64_STANDARD.encode(text)));
        let secret = format!(
            "metadata: {{namespace: 'n', name: {name}}}, data: {{{}}}",
            Vec::from_iter(data).join(", ")
        );
        self.references.secrets.put(read(&secret));
        self.apply(Changes { secrets: [Key::new("n", name)].into(), ..Changes::default() });
    }

    /// Serializes the update, as for another process.
    pub fn publish(&self, update: TableUpdate) {
        let changes = update.encode();
        let (update, errors) =
            TableUpdate::decode(changes.iter().map(|(key, value)| (&**key, value.as_deref())));
        assert!(errors.is_empty(), "{errors:?}");
        self.routing.apply(update);
    }

    /// Leaves the endpoints as they are, since the translation would refuse those on loopback.
    fn apply(&mut self, changes: Changes) {
        let update = self.planner.plan(changes, &self.references).update;
        self.publish(TableUpdate { endpoints: Vec::new(), ..update });
    }

    /// Serves an HTTPRoute with these rules, which may use the Services `web` and `other`.
    pub fn set_route(&self, rules: &str) {
        self.set_route_with(rules, objects::Objects::default());
    }

    /// With a BackendTLSPolicy for `web` that trusts the CA in `pem`, and has these further fields of `validation`.
    pub fn set_tls_policy(&self, pem: &str, validation: &str) {
        let metadata = "metadata: {namespace: 'n', name: ca}";
        let policy = read(&format!(
            "{metadata}, spec: {{targetRefs: [{{name: web}}], \
             validation: {{caCertificateRefs: [{{name: ca}}], {validation}}}}}"
        ));
        let objects = objects::Objects {
            tls_policies: vec![(objects::TLS_POLICY, policy)],
            config_maps: [(Key::new("n", "ca"), read(&format!("{metadata}, data: {{ca.crt: {pem:?}}}")))]
                .into(),
            ..Default::default()
        };
        self.set_route_with("{backendRefs: [{name: web, port: 80}]}", objects);
    }

    fn set_route_with(&self, rules: &str, others: objects::Objects) {
        for name in ["web", "other"] {
            let service = format!(
                "{{\"metadata\": {{\"namespace\": \"n\", \"name\": \"{name}\"}}, \"spec\": {{\"ports\": [{{\"port\": 80}}]}}}}"
            );
            self.references.services.put(Arc::new(api::core::v1::Service::read(&service).unwrap()));
        }
        let metadata = "metadata: {namespace: 'n', name: g}";
        let objects = objects::Objects {
            classes: vec![read(&format!(
                "metadata: {{name: c}}, spec: {{controllerName: {}}}",
                gateway::CONTROLLER
            ))],
            gateways: vec![read(&format!(
                "{metadata}, spec: {{gatewayClassName: c, listeners: [{{name: l, port: 80, protocol: HTTP}}]}}"
            ))],
            routes: vec![(
                objects::HTTP_ROUTE,
                read(&format!("{metadata}, spec: {{parentRefs: [{{name: g}}], rules: [{rules}]}}")),
            )],
            ..others
        };
        let context = gateway::Context {
            references: &self.references,
            addresses: &[self.http.ip()],
            ingress_ports: [80, 443],
            shared_hosts: &[],
            port_failures: &Default::default(),
            now: "",
        };
        self.publish(TableUpdate {
            gateways: Some(gateway::plan(&objects, &context).table),
            ..Default::default()
        });
    }

    pub fn set_endpoints(&self, service: &str, addresses: &[SocketAddr]) {
        self.set_endpoints_with(service, addresses, Protocol::default());
    }

    pub fn set_endpoints_with(&self, service: &str, addresses: &[SocketAddr], protocol: Protocol) {
        let target = ServicePort { service: Key::new("n", service), port: Port::Number(80) };
        let endpoints = addresses.iter().map(|address| Endpoint {
            address: *address,
            id: address.port().to_string(),
            protocol,
        });
        self.publish(TableUpdate {
            endpoints: vec![(target, Some(endpoints.collect()))],
            ..Default::default()
        });
    }

    /// Sends bytes, and returns all that comes back until the proxy closes the connection.
    pub async fn raw(&self, request: &str) -> String {
        exchange(TcpStream::connect(self.http).await.unwrap(), request).await
    }

    /// `line` is a method and a path. Each of the `headers` ends with its line break.
    pub async fn send(&self, line: &str, headers: &str) -> String {
        self.raw(&format!("{line} HTTP/1.1\r\nhost: {HOST}\r\nconnection: close\r\n{headers}\r\n")).await
    }

    pub async fn connect_tls(&self, protocol: &str) -> TlsStream<TcpStream> {
        Proxy::start_tls(TcpStream::connect(self.https).await.unwrap(), protocol).await
    }

    pub async fn start_tls(stream: TcpStream, protocol: &str) -> TlsStream<TcpStream> {
        Proxy::try_tls(stream, protocol).await.unwrap()
    }

    pub async fn try_tls(stream: TcpStream, protocol: &str) -> std::io::Result<TlsStream<TcpStream>> {
        let mut config = tls_client().with_no_client_auth();
        config.alpn_protocols = vec![protocol.into()];
        let name = ServerName::try_from(HOST).unwrap();
        tokio_rustls::TlsConnector::from(Arc::new(config)).connect(name, stream).await
    }
}

/// It trusts every server.
pub fn tls_client() -> rustls::ConfigBuilder<rustls::ClientConfig, rustls::client::WantsClientCert> {
    let builder = rustls::ClientConfig::builder_with_provider(Arc::new(tls::provider()));
    let verifier = Arc::new(tls::InsecureServerVerifier { algorithms: tls::algorithms() });
    builder
        .with_safe_default_protocol_versions()
        .unwrap()
        .dangerous()
        .with_custom_certificate_verifier(verifier)
}

/// Connects from 127.0.0.`client`.
pub async fn connect_from(client: u8, to: SocketAddr) -> TcpStream {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, client], 0).into()).unwrap();
    socket.connect(to).await.unwrap()
}

pub async fn exchange(mut stream: impl Wire, request: &str) -> String {
    let mut response = Vec::new();
    // The proxy may refuse a request before it has read all of it.
    let _ = stream.write_all(request.as_bytes()).await;
    let _ = stream.read_to_end(&mut response).await;
    String::from_utf8_lossy(&response).into_owned()
}

/// Reads until what has arrived contains `end`.
pub async fn read_until(stream: &mut impl Wire, end: &str) -> String {
    let mut text = String::new();
    while !text.contains(end) {
        text.push(stream.read_u8().await.unwrap_or_else(|error| panic!("{error} after {text:?}")).into());
    }
    text
}

/// A word with `!` before it must be absent.
#[track_caller]
pub fn assert_has(text: &str, words: &[&str]) {
    for word in words {
        let is_right =
            word.strip_prefix('!').map_or_else(|| text.contains(word), |word| !text.contains(word));
        assert!(is_right, "{word:?} in {text}");
    }
}

/// A server for HTTP/1 and HTTP/2. Dropping it closes its port and its connections.
pub struct Backend {
    pub address: SocketAddr,
    task: tokio::task::JoinHandle<()>,
}

impl Backend {
    /// It responds with the request as text, and repeats trailers. A header `echo-NAME` comes back as `NAME`.
    pub async fn start() -> Backend {
        Backend::with_tls(None).await
    }

    pub async fn with_tls(tls: Option<tokio_rustls::TlsAcceptor>) -> Backend {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let task = tokio::spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((stream, _)) = listener.accept().await {
                let tls = tls.clone();
                connections.spawn(async move {
                    let stream: Box<dyn Wire> = match tls {
                        Some(tls) => match tls.accept(stream).await {
                            Ok(stream) => Box::new(stream),
                            Err(_) => return,
                        },
                        None => Box::new(stream),
                    };
                    let service = service_fn(|request| echo(request, address.port()));
                    let _ = auto::Builder::new(TokioExecutor::new())
                        .serve_connection(TokioIo::new(stream), service)
                        .await;
                });
            }
        });
        Backend { address, task }
    }
}

impl Drop for Backend {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn echo(request: Request<Incoming>, port: u16) -> hyper::Result<Response<BoxBody<Bytes, Infallible>>> {
    let (head, body) = request.into_parts();
    let mut text = format!("backend {port}: {} {} {:?}\n", head.method, head.uri, head.version);
    text.extend(
        head.headers
            .iter()
            .map(|(name, value)| format!("> {name}: {}\n", String::from_utf8_lossy(value.as_bytes()))),
    );
    let body = body.collect().await?;
    let trailers = body.trailers().cloned();
    text += &String::from_utf8_lossy(&body.to_bytes());
    let body = match trailers {
        Some(trailers) => Full::from(text).with_trailers(std::future::ready(Some(Ok(trailers)))).boxed(),
        None => Full::from(text).boxed(),
    };
    let mut response = Response::builder().header("keep-alive", "timeout=5").header("x-backend", "yes");
    for (name, value) in &head.headers {
        if let Some(name) = name.as_str().strip_prefix("echo-") {
            response = response.header(name, value);
        }
    }
    Ok(response.body(body).unwrap())
}
