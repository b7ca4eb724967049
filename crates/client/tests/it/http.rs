use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use client::{Access, Client, HttpTransport, Secret, Transport as _};
use futures::future::join_all;
use http::{Request, Response};
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::WebPkiClientVerifier;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tree::{Value, json};

use crate::frames::{INTERNAL_ERROR, REFUSED_STREAM, goaway, reset, say_only};

pub struct Authority {
    issuer: rcgen::Issuer<'static, rcgen::KeyPair>,
    pub pem: String,
}

impl Authority {
    pub fn new() -> Authority {
        let key = rcgen::KeyPair::generate().unwrap();
        let mut params = rcgen::CertificateParams::new(Vec::new()).unwrap();
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        let pem = params.self_signed(&key).unwrap().pem();
        Authority { issuer: rcgen::Issuer::new(params, key), pem }
    }

    pub fn issue(&self, name: &str) -> (String, String) {
        let key = rcgen::KeyPair::generate().unwrap();
        let mut params = rcgen::CertificateParams::new(vec![name.to_owned()]).unwrap();
        params.distinguished_name.push(rcgen::DnType::CommonName, name);
        (params.signed_by(&key, &self.issuer).unwrap().pem(), key.serialize_pem())
    }
}

/// Echoes every request, with the number of connections so far. `/refused` returns 401.
async fn echo(
    request: Request<Incoming>,
    client: String,
    connections: usize,
) -> Result<Response<Full<Bytes>>, Infallible> {
    let version = format!("{:?}", request.version());
    let uri = request.uri().path_and_query().unwrap().to_string();
    let header =
        |name: &str| request.headers().get(name).map(|v| v.to_str().unwrap().to_owned()).unwrap_or_default();
    let (token, agent) = (header("authorization"), header("user-agent"));
    let mut others = Vec::new();
    for (name, value) in request.headers() {
        if let Some(name) = name.as_str().strip_prefix("impersonate-") {
            others.push(format!("{name}={}", value.to_str().unwrap()));
        }
    }
    others.sort();
    let size = request.into_body().collect().await.unwrap().to_bytes().len();
    let body = json!({"version": version, "uri": uri, "token": token, "agent": agent, "size": size,
        "client": client, "connections": connections, "as": others.join(" ")});
    let code: u16 = if uri == "/refused" { 401 } else { 200 };
    Ok(Response::builder().status(code).body(Full::new(Bytes::from(body.to_string()))).unwrap())
}

pub async fn serve(tls: Option<Arc<rustls::ServerConfig>>) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let count = Arc::new(AtomicUsize::new(0));
    tokio::spawn(async move {
        loop {
            let Ok((stream, _)) = listener.accept().await else { return };
            let connections = count.fetch_add(1, Ordering::SeqCst) + 1;
            let tls = tls.clone();
            tokio::spawn(async move {
                let builder = hyper_util::server::conn::auto::Builder::new(TokioExecutor::new());
                let Some(tls) = tls else {
                    let service = service_fn(|request| echo(request, String::new(), connections));
                    let _ = builder.serve_connection(TokioIo::new(stream), service).await;
                    return;
                };
                let Ok(stream) = tokio_rustls::TlsAcceptor::from(tls).accept(stream).await else { return };
                let certificates = stream.get_ref().1.peer_certificates();
                let client = certificates.map(|c| format!("{} bytes", c[0].len())).unwrap_or_default();
                let service = service_fn(|request| echo(request, client.clone(), connections));
                let _ = builder.serve_connection(TokioIo::new(stream), service).await;
            });
        }
    });
    address
}

pub fn server_config(authority: &Authority, alpn: &[&str]) -> Arc<rustls::ServerConfig> {
    let provider = Arc::new(tls::provider());
    let (certificate, key) = authority.issue("localhost");
    let mut roots = rustls::RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(authority.pem.as_bytes()).unwrap()).unwrap();
    let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider.clone())
        .allow_unauthenticated()
        .build()
        .unwrap();
    let mut config = rustls::ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_client_cert_verifier(verifier)
        .with_single_cert(
            vec![CertificateDer::from_pem_slice(certificate.as_bytes()).unwrap()],
            PrivateKeyDer::from_pem_slice(key.as_bytes()).unwrap(),
        )
        .unwrap();
    config.alpn_protocols = alpn.iter().map(|name| name.as_bytes().to_vec()).collect();
    Arc::new(config)
}

pub fn client(access: Access) -> Client {
    Client::new(Arc::new(HttpTransport::new(access).unwrap()), "corten-test/1")
}

fn inline(text: &str) -> Option<Secret> {
    Some(Secret::Inline(text.as_bytes().to_vec()))
}

#[tokio::test]
async fn http2_over_tls_with_a_client_certificate_shares_one_connection() {
    let authority = Authority::new();
    let address = serve(Some(server_config(&authority, &["h2", "http/1.1"]))).await;
    let (certificate, key) = authority.issue("me");
    let client = client(Access {
        server: format!("https://{address}/prefix/"),
        tls_server_name: "localhost".into(),
        certificate_authority: inline(&authority.pem),
        client_certificate: inline(&certificate),
        client_key: inline(&key),
        ..Access::default()
    });
    let responses = join_all((0..50).map(|i| {
        let client = client.clone();
        async move { client.get_path::<Value>(&format!("/x?i={i}")).await.unwrap() }
    }))
    .await;
    for (i, response) in responses.iter().enumerate() {
        assert_eq!(response["uri"], format!("/prefix/x?i={i}"));
        assert_eq!(response["version"], "HTTP/2.0");
        assert_eq!(response["connections"], 1);
        assert_eq!(response["agent"], "corten-test/1");
        assert!(response["client"].as_str().unwrap().ends_with("bytes"), "no client certificate came");
    }
}

#[tokio::test]
async fn a_kubeconfig_says_as_whom_to_act() {
    let address = serve(None).await;
    let user = json!({"as": "bob", "as-uid": "1", "as-groups": ["a", "b"], "as-user-extra": {"x.org/k%": ["v", "w"]}});
    let text = json!({"clusters": [{"cluster": {"server": format!("http://{address}")}}], "users": [{"user": user}]});
    let access = Access::from_kubeconfig_text(&text.to_string(), "".as_ref(), None).unwrap();
    let response: Value = client(access).get_path("/x").await.unwrap();
    assert_eq!(response["as"], "extra-x.org%2fk%25=v extra-x.org%2fk%25=w group=a group=b uid=1 user=bob");
}

fn access_to(listener: &TcpListener, authority: &Authority) -> Access {
    Access {
        server: format!("https://{}", listener.local_addr().unwrap()),
        tls_server_name: "localhost".into(),
        certificate_authority: inline(&authority.pem),
        ..Access::default()
    }
}

#[tokio::test]
async fn watches_get_more_connections_where_a_server_allows_few_streams() {
    type PendingBody = StreamBody<futures::stream::Pending<Result<Frame<Bytes>, Infallible>>>;
    async fn watch(_: Request<Incoming>) -> Result<Response<PendingBody>, Infallible> {
        Ok(Response::new(StreamBody::new(futures::stream::pending())))
    }
    let authority = Authority::new();
    let acceptor = tokio_rustls::TlsAcceptor::from(server_config(&authority, &["h2"]));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let client = client(access_to(&listener, &authority));
    let connections = Arc::new(AtomicUsize::new(0));
    let count = connections.clone();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            count.fetch_add(1, Ordering::SeqCst);
            let stream = TokioIo::new(acceptor.accept(stream).await.unwrap());
            let mut builder = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
            builder.max_concurrent_streams(2);
            tokio::spawn(builder.serve_connection(stream, service_fn(watch)));
        }
    });
    let mut watches = Vec::new();
    // First all at once, before the server has sent its stream limit; then while responses are in progress.
    for (more, expect) in [(7, 4), (1, 4), (1, 5)] {
        let pending = (0..more).map(|_| client.raw(Request::get("/").body(Bytes::new()).unwrap()));
        watches.extend(join_all(pending).await);
        assert!(watches.iter().all(Result::is_ok));
        assert_eq!(connections.load(Ordering::SeqCst), expect);
    }
}

#[tokio::test]
async fn what_was_turned_away_unread_is_sent_again() {
    let authority = Authority::new();
    for (mut frames, succeeds, tries) in [
        (vec![goaway(0), reset(REFUSED_STREAM)], true, 3),
        (vec![goaway(0); 20], false, 11),
        // The server may have acted on these.
        (vec![goaway(1)], false, 1),
        (vec![reset(INTERNAL_ERROR)], false, 1),
    ] {
        let acceptor = tokio_rustls::TlsAcceptor::from(server_config(&authority, &["h2"]));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let access = access_to(&listener, &authority);
        let connections = Arc::new(AtomicUsize::new(0));
        let count = connections.clone();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                count.fetch_add(1, Ordering::SeqCst);
                let stream = acceptor.accept(stream).await.unwrap();
                if let Some(frame) = frames.pop() {
                    tokio::spawn(say_only(stream, frame, true));
                    continue;
                }
                let builder = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
                let service = service_fn(|request: Request<Incoming>| echo(request, String::new(), 0));
                tokio::spawn(builder.serve_connection(TokioIo::new(stream), service));
            }
        });
        let transport = HttpTransport::new(access).unwrap();
        let response = transport.send(Request::post("/x").body(Bytes::from_static(b"{}")).unwrap()).await;
        assert_eq!((response.is_ok(), connections.load(Ordering::SeqCst)), (succeeds, tries));
    }
}

#[tokio::test]
async fn a_server_that_never_responds_is_given_up() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let client =
        client(Access { server: format!("http://{}", listener.local_addr().unwrap()), ..Access::default() });
    let pending = tokio::spawn(async move { client.get_path::<Value>("/x").await });
    let (stream, _) = listener.accept().await.unwrap();
    stream.readable().await.unwrap();
    tokio::time::pause();
    let error = format!("{:?}", pending.await.unwrap().unwrap_err());
    assert!(error.contains("no response within 120 s"), "{error}");
}

#[tokio::test]
async fn http1_with_a_token_reuses_connections() {
    let authority = Authority::new();
    for tls in [None, Some(server_config(&authority, &["http/1.1"]))] {
        let scheme = if tls.is_some() { "https" } else { "http" };
        let address = serve(tls).await;
        let client = client(Access {
            server: format!("{scheme}://{address}"),
            tls_server_name: "localhost".into(),
            certificate_authority: inline(&authority.pem),
            token: inline("abc\n"),
            ..Access::default()
        });
        for _ in 0..3 {
            let response: Value = client.get_path("/x").await.unwrap();
            assert_eq!(response["version"], "HTTP/1.1");
            assert_eq!(response["token"], "Bearer abc");
            assert_eq!(response["connections"], 1);
        }
    }
}

#[tokio::test]
async fn a_server_of_another_ca_is_not_trusted() {
    let (theirs, ours) = (Authority::new(), Authority::new());
    let address = serve(Some(server_config(&theirs, &["h2"]))).await;
    let access = |authority: &Authority, insecure| Access {
        server: format!("https://localhost:{}", address.port()),
        certificate_authority: inline(&authority.pem),
        insecure_skip_tls_verify: insecure,
        ..Access::default()
    };
    assert!(client(access(&theirs, false)).get_path::<Value>("/").await.is_ok());
    let error = client(access(&ours, false)).get_path::<Value>("/").await.unwrap_err();
    assert!(error.chain().contains("invalid peer certificate"), "{}", error.chain());
    assert!(client(access(&ours, true)).get_path::<Value>("/").await.is_ok());
}

#[tokio::test]
async fn a_rotated_certificate_and_a_lost_connection_lead_to_a_new_connection() {
    let authority = Authority::new();
    let address = serve(Some(server_config(&authority, &["h2"]))).await;
    let directory = tempfile::tempdir().unwrap();
    let token = directory.path().join("token");
    std::fs::write(&token, "one").unwrap();
    let client = client(Access {
        server: format!("https://{address}"),
        tls_server_name: "localhost".into(),
        certificate_authority: inline(&authority.pem),
        token: Some(Secret::File(token.clone())),
        ..Access::default()
    });
    let first: Value = client.get_path("/").await.unwrap();
    assert_eq!((&first["token"], &first["connections"]), (&json!("Bearer one"), &json!(1)));
    std::fs::write(&token, "another").unwrap();
    tokio::time::pause();
    tokio::time::advance(std::time::Duration::from_secs(11)).await;
    tokio::time::resume();
    let second: Value = client.get_path("/").await.unwrap();
    assert_eq!((&second["token"], &second["connections"]), (&json!("Bearer another"), &json!(2)));
}

#[tokio::test]
async fn a_connection_that_came_too_late_for_its_request_serves_the_next() {
    let authority = Authority::new();
    for protocol in ["h2", "http/1.1"] {
        let server = serve(Some(server_config(&authority, &[protocol]))).await;
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = client(access_to(&listener, &authority));
        // The request is cancelled before the handshake.
        let mut near = tokio::select! {
            accepted = listener.accept() => accepted.unwrap().0,
            result = client.get_path::<Value>("/") => panic!("{result:?}"),
        };
        let mut far = TcpStream::connect(server).await.unwrap();
        tokio::spawn(async move { tokio::io::copy_bidirectional(&mut near, &mut far).await });
        // No other connection gets through.
        tokio::spawn(async move { while listener.accept().await.is_ok() {} });
        let asking = async {
            while client.get_path::<Value>("/").await.is_err() {
                tokio::time::sleep(std::time::Duration::from_millis(10)).await;
            }
        };
        tokio::time::timeout(std::time::Duration::from_secs(30), asking).await.expect(protocol);
    }
}

#[tokio::test]
async fn a_connection_that_has_died_while_idle_is_not_used() {
    let authority = Authority::new();
    let server = serve(Some(server_config(&authority, &["h2"]))).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let client = client(access_to(&listener, &authority));
    // Each connection forwards one request, and then stays open and silent.
    let mut silent = Vec::new();
    for expect in [1, 2] {
        let relay = async {
            let (near, _) = listener.accept().await.unwrap();
            silent.push((near, tokio::net::TcpStream::connect(server).await.unwrap()));
            let (near, far) = silent.last_mut().unwrap();
            tokio::io::copy_bidirectional(near, far).await
        };
        tokio::select! {
            result = client.get_path::<Value>("/") => assert_eq!(result.unwrap()["connections"], expect),
            ended = relay => panic!("{ended:?}"),
        }
        tokio::time::pause();
        tokio::time::sleep(std::time::Duration::from_secs(120)).await;
        tokio::time::resume();
    }
}

#[tokio::test(start_paused = true)]
async fn requests_that_get_no_connection_fail_together() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let client =
        client(Access { server: format!("https://{}", listener.local_addr().unwrap()), ..Access::default() });
    let all = join_all((0..10).map(|_| client.get_path::<Value>("/")));
    let responses = tokio::time::timeout(std::time::Duration::from_secs(100), all).await.unwrap();
    assert!(responses.iter().all(Result::is_err));
}

/// A proxy for one connection.
async fn proxy_that<F>(serve: impl FnOnce(TcpStream) -> F + Send + 'static) -> SocketAddr
where
    F: Future<Output = ()> + Send + 'static,
{
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        let (near, _) = listener.accept().await.unwrap();
        serve(near).await;
    });
    address
}

async fn proxy(to: SocketAddr) -> SocketAddr {
    proxy_that(move |near| pass_on(near, to)).await
}

/// Tunnels to `to` if the client requests `api.invalid` with the password.
async fn pass_on<S: AsyncRead + AsyncWrite + Unpin>(mut near: S, to: SocketAddr) {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        head.push(char::from(near.read_u8().await.unwrap()));
    }
    if !head.contains("uthorization: Basic dTpw\r\n") {
        near.write_all(b"HTTP/1.1 407 Who is there\r\n\r\n").await.unwrap();
        return;
    }
    let mut far = TcpStream::connect(to).await.unwrap();
    if head.starts_with("CONNECT api.invalid:443 ") {
        near.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await.unwrap();
        near.flush().await.unwrap();
    } else {
        assert!(head.starts_with("GET http://api.invalid/x "), "{head}");
        far.write_all(head.as_bytes()).await.unwrap();
    }
    let _ = tokio::io::copy_bidirectional(&mut near, &mut far).await;
}

/// The same over SOCKS 5.
async fn pass_on_by_socks(mut near: TcpStream, port: u16, to: SocketAddr) {
    let mut request = b"\x05\x01\x00\x03\x0bapi.invalid".to_vec();
    request.extend(port.to_be_bytes());
    for (expect, response) in [
        (vec![5, 1, 2], vec![5, 2]),
        (vec![1, 1, b'u', 1, b'p'], vec![1, 0]),
        (request, vec![5, 0, 0, 1, 127, 0, 0, 1, 4, 56]),
    ] {
        let mut received = vec![0; expect.len()];
        near.read_exact(&mut received).await.unwrap();
        assert_eq!(received, expect);
        near.write_all(&response).await.unwrap();
    }
    let mut far = TcpStream::connect(to).await.unwrap();
    let _ = tokio::io::copy_bidirectional(&mut near, &mut far).await;
}

#[tokio::test]
async fn a_proxy_may_speak_tls_or_socks() {
    let authority = Authority::new();
    let (secure, plain) = (serve(Some(server_config(&authority, &["h2"]))).await, serve(None).await);
    for (scheme, port, to, version) in [("https", 443, secure, "HTTP/2.0"), ("http", 80, plain, "HTTP/1.1")] {
        let acceptor = tokio_rustls::TlsAcceptor::from(server_config(&authority, &["h2", "http/1.1"]));
        let tls = proxy_that(move |near| async move {
            let near = acceptor.accept(near).await.unwrap();
            assert!(near.get_ref().1.alpn_protocol() != Some(b"h2"));
            pass_on(near, to).await;
        })
        .await;
        let socks = proxy_that(move |near| pass_on_by_socks(near, port, to)).await;
        // The certificate has no IP address: the proxy is also verified against `tls_server_name`.
        for proxy_url in [format!("https://u:p@{tls}"), format!("socks5://u:p@{socks}")] {
            let through = client(Access {
                server: format!("{scheme}://api.invalid"),
                tls_server_name: "localhost".into(),
                certificate_authority: inline(&authority.pem),
                proxy_url,
                ..Access::default()
            });
            assert_eq!(through.get_path::<Value>("/x").await.unwrap()["version"], version);
        }
    }
}

#[tokio::test]
async fn requests_go_through_a_proxy() {
    let authority = Authority::new();
    let (secure, plain) = (serve(Some(server_config(&authority, &["h2"]))).await, serve(None).await);
    let through = |scheme: &str, user: &str, proxy: SocketAddr| {
        client(Access {
            server: format!("{scheme}://api.invalid"),
            tls_server_name: "localhost".into(),
            certificate_authority: inline(&authority.pem),
            proxy_url: format!("http://{user}{proxy}"),
            ..Access::default()
        })
    };
    for (scheme, to, version) in [("https", secure, "HTTP/2.0"), ("http", plain, "HTTP/1.1")] {
        let response = through(scheme, "u:p@", proxy(to).await).get_path::<Value>("/x").await.unwrap();
        assert_eq!(response["version"], version);
    }
    let error = through("https", "", proxy(secure).await).get_path::<Value>("/x").await.unwrap_err();
    assert!(format!("{error:?}").contains("407 Who is there"), "{error:?}");
}
