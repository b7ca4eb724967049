//! TLS, HTTP/2, gRPC, WebSocket and streamed bodies.

use std::sync::Arc;

use bytes::Bytes;
use http::{HeaderMap, Request};
use http_body_util::{BodyExt as _, Full};
use hyper_util::rt::{TokioExecutor, TokioIo};
use rustls::pki_types::PrivateKeyDer;
use tokio::io::AsyncWriteExt as _;
use tokio::net::{TcpListener, TcpStream};

use crate::harness::{Backend, HOST, LIMITS, Proxy, assert_has, exchange, read_until};

const GET: &str = "GET / HTTP/1.1\r\nhost: x.test\r\nconnection: close\r\n\r\n";

fn set_certificate(proxy: &mut Proxy) -> Vec<u8> {
    let own = rcgen::generate_simple_self_signed([HOST.to_owned()]).unwrap();
    proxy.set_secret("tls", &[("tls.crt", &own.cert.pem()), ("tls.key", &own.signing_key.serialize_pem())]);
    own.cert.der().to_vec()
}

fn peer(stream: &tokio_rustls::client::TlsStream<TcpStream>) -> Vec<u8> {
    stream.get_ref().1.peer_certificates().unwrap()[0].to_vec()
}

#[tokio::test]
async fn a_new_certificate_drops_no_connection() {
    let backend = Backend::start().await;
    let mut proxy = Proxy::with(&[], "/", backend.address);
    assert_has(&proxy.send("GET /", "").await, &["200 OK"]);
    proxy.has_tls = true;
    proxy.set_ingress(&[], "/");
    assert_has(&proxy.send("GET /a?b", "").await, &["308", "location: https://x.test/a?b"]);
    let first = set_certificate(&mut proxy);
    let old = proxy.connect_tls("http/1.1").await;
    let second = set_certificate(&mut proxy);
    assert_eq!([peer(&old), peer(&proxy.connect_tls("http/1.1").await)], [first, second]);
    assert_has(
        &exchange(old, GET).await,
        &["200 OK", "> x-forwarded-proto: https", "> x-forwarded-port: 443"],
    );

    proxy.publish(ingress::model::TableUpdate {
        challenges: vec![("token".into(), Some("token.key".into()))],
        ..Default::default()
    });
    assert_has(
        &proxy.send("GET /.well-known/acme-challenge/token", "").await,
        &["200 OK", "\r\n\r\ntoken.key"],
    );
}

#[tokio::test]
async fn http2_reaches_both_kinds_of_backend_and_grpc_keeps_its_trailers() {
    let backend = Backend::start().await;
    for (protocol, seen) in [("HTTP", "POST /a.B/C HTTP/1.1"), ("GRPC", "POST http://x.test/a.B/C HTTP/2.0")]
    {
        let proxy = Proxy::with(&[("backend-protocol", protocol)], "/", backend.address);
        let stream = TokioIo::new(proxy.connect_tls("h2").await);
        let (mut sender, connection) =
            hyper::client::conn::http2::handshake(TokioExecutor::new(), stream).await.unwrap();
        tokio::spawn(connection);
        let trailers = HeaderMap::from_iter([("grpc-status".parse().unwrap(), 0.into())]);
        let body =
            Full::<Bytes>::from("message").with_trailers(std::future::ready(Some(Ok(trailers.clone()))));
        let request = Request::post("https://x.test/a.B/C")
            .header("te", "trailers")
            .header("cookie", "a=1")
            .header("cookie", "b=2");
        let response =
            sender.send_request(request.body(body).unwrap()).await.unwrap().collect().await.unwrap();
        assert_eq!(response.trailers(), (protocol == "GRPC").then_some(&trailers));
        assert_has(
            &String::from_utf8_lossy(&response.to_bytes()),
            &[seen, "> te: trailers", "> cookie: a=1; b=2", "message"],
        );
    }
}

#[tokio::test]
async fn a_backend_with_tls_is_reached_by_https_and_by_passthrough() {
    let own = rcgen::generate_simple_self_signed(["backend".to_owned()]).unwrap();
    let key = PrivateKeyDer::Pkcs8(own.signing_key.serialize_der().into());
    let builder = tls::HandshakeOptions::default().server().unwrap().with_no_client_auth();
    let config = builder.with_single_cert(vec![own.cert.der().clone()], key).unwrap();
    let backend = Backend::with_tls(Some(Arc::new(config).into())).await;

    let mut proxy = Proxy::with(&[("backend-protocol", "HTTPS")], "/", backend.address);
    assert_has(&proxy.send("GET /", "").await, &["200 OK", "> x-forwarded-for"]);
    proxy.set_ingress(&[("ssl-passthrough", "true")], "/");
    let stream = proxy.connect_tls("http/1.1").await;
    assert_eq!(peer(&stream), own.cert.der().to_vec());
    assert_has(&exchange(stream, GET).await, &["200 OK", "!x-forwarded-for"]);
    assert_has(&proxy.send("GET /", "").await, &["308"]);
}

#[tokio::test]
async fn a_tls_policy_verifies_the_backend_also_after_a_change() {
    let new_ca = || {
        let mut params = rcgen::CertificateParams::default();
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        params.distinguished_name.push(rcgen::DnType::CommonName, "CA");
        rcgen::CertifiedIssuer::self_signed(params, rcgen::KeyPair::generate().unwrap()).unwrap()
    };
    let (ca, other_ca, key) = (new_ca(), new_ca(), rcgen::KeyPair::generate().unwrap());
    let mut params = rcgen::CertificateParams::new(["web.test".to_owned()]).unwrap();
    params.subject_alt_names.push(rcgen::SanType::URI("spiffe://test/web".try_into().unwrap()));
    let chain = vec![params.signed_by(&key, &ca).unwrap().der().clone()];
    let builder = tls::HandshakeOptions::default().server().unwrap().with_no_client_auth();
    let config = builder.with_single_cert(chain, PrivateKeyDer::Pkcs8(key.serialize_der().into())).unwrap();
    let (backend, plain) = (Backend::with_tls(Some(Arc::new(config).into())).await, Backend::start().await);

    let proxy = Proxy::start(LIMITS);
    proxy.set_endpoints("web", &[backend.address]);
    let by_uri = "hostname: other.test, subjectAltNames: [{type: URI, uri: 'spiffe://test/web'}]";
    for (ca, validation, expect) in [
        (&ca, "hostname: web.test", "200 OK"),
        (&other_ca, "hostname: web.test", "502"),
        (&ca, "hostname: other.test", "502"),
        (&ca, by_uri, "200 OK"),
        (&other_ca, by_uri, "502"),
        (&ca, "hostname: other.test, subjectAltNames: [{type: Hostname, hostname: web.test}]", "200 OK"),
        (&ca, "hostname: web.test, subjectAltNames: [{type: Hostname, hostname: other.test}]", "502"),
    ] {
        proxy.set_tls_policy(&ca.pem(), validation);
        assert_has(&proxy.send("GET /", "").await, &[&format!("HTTP/1.1 {expect}")]);
    }
    proxy.set_tls_policy(&ca.pem(), "hostname: web.test");
    proxy.set_endpoints("web", &[plain.address]);
    assert_has(&proxy.send("GET /", "").await, &["HTTP/1.1 502"]);
}

/// A client that has sent `request` through the proxy, and the backend's end, which has read its head.
async fn connect(request: &str) -> (Proxy, TcpStream, TcpStream, String) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let proxy = Proxy::with(&[], "/", listener.local_addr().unwrap());
    let mut client = TcpStream::connect(proxy.http).await.unwrap();
    client.write_all(request.as_bytes()).await.unwrap();
    let (mut backend, _) = listener.accept().await.unwrap();
    let head = read_until(&mut backend, "\r\n\r\n").await;
    (proxy, client, backend, head)
}

#[tokio::test]
async fn a_websocket_carries_bytes_both_ways() {
    let upgrade = "connection: upgrade\r\nupgrade: websocket\r\n\r\n";
    let (_proxy, mut client, mut backend, head) =
        connect(&format!("GET / HTTP/1.1\r\nhost: x.test\r\n{upgrade}")).await;
    assert_has(&head, &["upgrade: websocket", "connection: upgrade"]);
    backend
        .write_all(format!("HTTP/1.1 101 Switching Protocols\r\n{upgrade}hello").as_bytes())
        .await
        .unwrap();
    assert_has(&read_until(&mut client, "hello").await, &["101", "upgrade: websocket"]);
    client.write_all(b"back").await.unwrap();
    assert_eq!(read_until(&mut backend, "back").await, "back");
}

#[tokio::test]
async fn bodies_are_streamed_in_both_directions() {
    let request = "POST / HTTP/1.1\r\nhost: x.test\r\ntransfer-encoding: chunked\r\n\r\n2\r\nup\r\n";
    let (_proxy, mut client, mut backend, _) = connect(request).await;
    read_until(&mut backend, "up").await;
    backend.write_all(b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n4\r\ndown\r\n").await.unwrap();
    assert_has(&read_until(&mut client, "down").await, &["200 OK"]);
}

#[tokio::test]
async fn a_client_that_uploads_before_it_reads_learns_why_it_was_refused() {
    let backend = Backend::start().await;
    let proxy = Proxy::with(&[("proxy-body-size", "1k")], "/", backend.address);
    let body = vec![b'x'; 20 << 20];
    let sized = format!("content-length: {}\r\n\r\n", body.len());
    let chunked = format!("transfer-encoding: chunked\r\n\r\n{:x}\r\n", body.len());
    for (host, framing, status) in [(HOST, &sized, "413"), (HOST, &chunked, "413"), ("y.test", &sized, "404")]
    {
        let streams: [Box<dyn client::Wire>; 2] = [
            Box::new(TcpStream::connect(proxy.http).await.unwrap()),
            Box::new(proxy.connect_tls("http/1.1").await),
        ];
        for mut stream in streams {
            stream
                .write_all(format!("POST / HTTP/1.1\r\nhost: {host}\r\n{framing}").as_bytes())
                .await
                .unwrap();
            stream.write_all(&body).await.unwrap();
            assert_has(&exchange(stream, "").await, &[status]);
        }
    }
}

#[tokio::test]
async fn targets_need_no_escaping_and_bodies_get_none() {
    let backend = Backend::start().await;
    let proxy = Proxy::with(&[], "/", backend.address);
    let body = "GET /?<\"> HTTP/1.1\r\ncontent-length: 1\r\ntransfer-encoding: chunked\r\n\r\n";
    let first = format!("POST /?a={{\"b\":1}} HTTP/1.1\r\nhost: x.test\r\ncontent-length: {}", body.len());
    let second =
        "POST /<é>?q=load>1 HTTP/1.1\r\nhost: x.test\r\nconnection: close\r\ntransfer-encoding: chunked";
    let response = proxy.raw(&format!("{first}\r\n\r\n{body}{second}\r\n\r\n0\r\n\r\n")).await;
    assert_has(&response, &["POST /?a={%22b%22:1} ", body, "POST /%3Cé%3E?q=load%3E1 "]);
}

#[tokio::test]
async fn hundreds_of_headers_pass_in_both_directions() {
    let lines = |name: &str| String::from_iter((0..300).map(|index| format!("{name}: c{index}=1\r\n")));
    let (_proxy, mut client, mut backend, head) =
        connect(&format!("GET / HTTP/1.1\r\nhost: x.test\r\n{}\r\n", lines("tag"))).await;
    assert_has(&head, &[&lines("tag")]);
    backend.write_all(format!("HTTP/1.1 200 OK\r\n{}\r\n", lines("set-cookie")).as_bytes()).await.unwrap();
    assert_has(&read_until(&mut client, "\r\n\r\n").await, &[&lines("set-cookie")]);
}

#[tokio::test]
async fn the_services_protocol_is_used_unless_the_ingress_names_one() {
    let backend = Backend::start().await;
    let upgrade = "connection: upgrade\r\nupgrade: websocket\r\n";
    for (annotations, headers, expect) in [
        (&[][..], "", "HTTP/2.0\n"),
        (&[], upgrade, "> upgrade: websocket"),
        (&[("backend-protocol", "HTTP")], "", "HTTP/1.1\n"),
    ] {
        let proxy = Proxy::with(annotations, "/", backend.address);
        proxy.set_endpoints_with(
            "web",
            &[backend.address],
            ingress::model::Protocol { http2: true, tls: false },
        );
        assert_has(&proxy.send("GET /", headers).await, &[expect]);
    }
}
