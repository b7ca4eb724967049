//! TCPRoutes and TLSRoutes.

use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use client::Key;
use ingress::data_plane::Limits;
use ingress::model::{ListenPort, PortProtocol, TableUpdate};
use ingress::translate::References;
use ingress::translate::gateway::{self, objects};
use rustls::pki_types::PrivateKeyDer;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;

use crate::harness::{Backend, HOST, LIMITS, Proxy, assert_has, exchange, read, read_until};

const GET: &str = "GET / HTTP/1.1\r\nhost: x.test\r\nconnection: close\r\n\r\n";
const PASSTHROUGH: &str = "port: 443, protocol: TLS, tls: {mode: Passthrough}";
const TERMINATE: &str = "port: 443, protocol: TLS, tls: {mode: Terminate, certificateRefs: [{name: tls}]}";
pub const WEB: &str = "rules: [{backendRefs: [{name: web, port: 80}]}]";

/// Serves a Gateway with one listener, and one route with these further fields. The Services `web` and `other`
/// have port 80 for TCP and UDP, and the Secret `tls` is for `gateway.test`. `backend_ca` makes a BackendTLSPolicy.
pub fn set_gateway(
    proxy: &Proxy,
    listener: &str,
    kind: objects::Kind,
    route: &str,
    backend_ca: Option<&str>,
) {
    let (references, metadata) = (References::default(), "metadata: {namespace: 'n', name: g}");
    for name in ["web", "other"] {
        let ports = "[{name: t, port: 80}, {name: u, port: 80, protocol: UDP}]";
        references
            .services
            .put(read(&format!("metadata: {{namespace: 'n', name: {name}}}, spec: {{ports: {ports}}}")));
    }
    let own = rcgen::generate_simple_self_signed(["gateway.test".to_owned()]).unwrap();
    let [chain, key] = [own.cert.pem(), own.signing_key.serialize_pem()]
        .map(|pem| base64::prelude::BASE64_STANDARD.encode(pem));
    references.secrets.put(read(&format!(
        "metadata: {{namespace: 'n', name: tls}}, data: {{tls.crt: '{chain}', tls.key: '{key}'}}"
    )));
    let mut objects = objects::Objects {
        classes: vec![read(&format!(
            "metadata: {{name: c}}, spec: {{controllerName: {}}}",
            gateway::CONTROLLER
        ))],
        gateways: vec![read(&format!(
            "{metadata}, spec: {{gatewayClassName: c, listeners: [{{name: l, {listener}}}]}}"
        ))],
        routes: vec![(kind, read(&format!("{metadata}, spec: {{parentRefs: [{{name: g}}], {route}}}")))],
        ..Default::default()
    };
    if let Some(pem) = backend_ca {
        let validation = format!("{{caCertificateRefs: [{{name: g}}], hostname: {HOST}}}");
        let policy = format!("{metadata}, spec: {{targetRefs: [{{name: web}}], validation: {validation}}}");
        objects.tls_policies.push((objects::TLS_POLICY, read(&policy)));
        objects
            .config_maps
            .insert(Key::new("n", "g"), read(&format!("{metadata}, data: {{ca.crt: {pem:?}}}")));
    }
    let context = gateway::Context {
        references: &references,
        addresses: &[proxy.http.ip()],
        ingress_ports: [80, 443],
        shared_hosts: &[],
        port_failures: &Default::default(),
        now: "",
    };
    proxy.publish(TableUpdate {
        gateways: Some(gateway::plan(&objects, &context).table),
        ..Default::default()
    });
}

/// Serves port 5000 on a socket, until the token is cancelled.
pub fn listen(proxy: &Proxy, protocol: PortProtocol, socket: impl Into<OwnedFd>) -> CancellationToken {
    proxy
        .running
        .listen(ListenPort { number: 5000, protocol, has_ingresses: false }, socket.into())
        .unwrap()
        .disarm()
}

/// With a TCPRoute to `web`. Also returns its address.
fn tcp_proxy(limits: Limits) -> (Proxy, SocketAddr) {
    let (proxy, socket) = (Proxy::start(limits), std::net::TcpListener::bind("127.0.0.1:0").unwrap());
    let address = socket.local_addr().unwrap();
    listen(&proxy, PortProtocol::Tcp, socket);
    set_gateway(&proxy, "port: 5000, protocol: TCP", objects::TCP_ROUTE, WEB, None);
    (proxy, address)
}

async fn listener_for(proxy: &Proxy) -> TcpListener {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    proxy.set_endpoints("web", &[listener.local_addr().unwrap()]);
    listener
}

/// Also returns its certificate, which is its own CA.
async fn tls_backend() -> (Backend, rcgen::Certificate) {
    let own = rcgen::generate_simple_self_signed([HOST.to_owned()]).unwrap();
    let key = PrivateKeyDer::Pkcs8(own.signing_key.serialize_der().into());
    let builder = tls::HandshakeOptions::default().server().unwrap().with_no_client_auth();
    let config = builder.with_single_cert(vec![own.cert.der().clone()], key).unwrap();
    (Backend::with_tls(Some(TlsAcceptor::from(Arc::new(config)))).await, own.cert)
}

#[tokio::test]
async fn a_server_may_speak_first_and_either_side_may_close_its_half() {
    let client_timeout = Duration::from_millis(20);
    let (proxy, address) = tcp_proxy(Limits { client_timeout, ..LIMITS });
    let listener = listener_for(&proxy).await;
    for does_client_close_first in [true, false] {
        let mut client = TcpStream::connect(address).await.unwrap();
        let (mut backend, _) = listener.accept().await.unwrap();
        backend.write_all(b"ready").await.unwrap();
        read_until(&mut client, "ready").await;
        // HTTP's timeout does not apply.
        tokio::time::sleep(5 * client_timeout).await;
        let (mut first, mut second) =
            if does_client_close_first { (client, backend) } else { (backend, client) };
        first.write_all(b"last").await.unwrap();
        first.shutdown().await.unwrap();
        assert_eq!(exchange(&mut second, "").await, "last");
        let large = "x".repeat(1 << 20);
        let send = async {
            second.write_all(large.as_bytes()).await.unwrap();
            second.shutdown().await.unwrap();
        };
        assert_eq!(tokio::join!(send, exchange(first, "")).1.len(), large.len());
    }
}

#[tokio::test]
async fn a_connection_goes_to_another_endpoint_and_is_closed_if_there_is_none() {
    let ((proxy, address), backend) = (tcp_proxy(LIMITS), Backend::start().await);
    let closed = TcpSocket::new_v4().unwrap();
    closed.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let closed = closed.local_addr().unwrap();
    let send = async || exchange(TcpStream::connect(address).await.unwrap(), GET).await;
    proxy.set_endpoints("web", &[closed, address, backend.address]);
    for _ in 0..20 {
        assert_has(&send().await, &["200 OK", "!x-forwarded-for"]);
    }
    for endpoints in [&[closed][..], &[address], &[]] {
        proxy.set_endpoints("web", endpoints);
        assert_eq!(send().await, "");
    }
}

#[tokio::test]
async fn a_tls_route_passes_its_names_through_and_closes_others() {
    let (proxy, (backend, certificate)) = (Proxy::start(LIMITS), tls_backend().await);
    proxy.set_endpoints("web", &[backend.address]);
    // A policy must not put the client's TLS into a second one.
    let route = format!("hostnames: ['*.test'], {WEB}");
    set_gateway(&proxy, PASSTHROUGH, objects::TLS_ROUTE, &route, Some(&certificate.pem()));
    let stream = proxy.connect_tls("http/1.1").await;
    assert_eq!(stream.get_ref().1.peer_certificates().unwrap()[0], *certificate.der());
    assert_has(&exchange(stream, GET).await, &["200 OK", "!x-forwarded-for"]);

    set_gateway(&proxy, PASSTHROUGH, objects::TLS_ROUTE, &format!("hostnames: [other.test], {WEB}"), None);
    let stream = TcpStream::connect(proxy.https).await.unwrap();
    assert!(Proxy::try_tls(stream, "http/1.1").await.is_err());
}

#[tokio::test]
async fn a_request_for_the_host_of_a_tls_route_is_sent_to_a_new_connection() {
    let mut proxy = Proxy::start(LIMITS);
    proxy.set_ingress(&[], "/");
    set_gateway(&proxy, PASSTHROUGH, objects::TLS_ROUTE, &format!("hostnames: [other.test], {WEB}"), None);
    let response = exchange(proxy.connect_tls("http/1.1").await, &GET.replace(HOST, "other.test")).await;
    assert_has(&response, &["421"]);
}

#[tokio::test]
async fn terminated_tls_reaches_the_backend_in_plain_text_or_as_its_policy_says() {
    let (proxy, route) = (Proxy::start(LIMITS), format!("hostnames: [{HOST}], {WEB}"));
    let listener = listener_for(&proxy).await;
    set_gateway(&proxy, TERMINATE, objects::TLS_ROUTE, &route, None);
    let mut client = proxy.connect_tls("mqtt").await;
    let served = &client.get_ref().1.peer_certificates().unwrap()[0];
    assert_has(&String::from_utf8_lossy(served), &["gateway.test"]);
    client.write_all(b"plain").await.unwrap();
    client.shutdown().await.unwrap();
    let (mut backend, mut text) = (listener.accept().await.unwrap().0, String::new());
    backend.read_to_string(&mut text).await.unwrap();
    assert_eq!(text, "plain");
    backend.write_all(b"reply").await.unwrap();
    read_until(&mut client, "reply").await;

    let ((backend, certificate), (_, other)) = (tls_backend().await, tls_backend().await);
    proxy.set_endpoints("web", &[backend.address]);
    for (ca, expect) in [(certificate, "200 OK"), (other, "!HTTP")] {
        set_gateway(&proxy, TERMINATE, objects::TLS_ROUTE, &route, Some(&ca.pem()));
        assert_has(&exchange(proxy.connect_tls("mqtt").await, GET).await, &[expect]);
    }
}
