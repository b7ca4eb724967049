//! The HTTP server for a component's own endpoints: health checks, which are public, and metrics, which need
//! authorization.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use bytes::Bytes;
use exposition::{from_open_metrics, process};
use futures::future::BoxFuture;
use http::{Method, Request, Response, StatusCode, header};
use http_body_util::Full;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use prometheus_client::encoding::text::encode;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use shedding::{Pool, Share, Stream};
use tasks::Tasks;
use tokio::net::{TcpListener, TcpSocket};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use crate::guard::Guard;

/// The timeout for a client's TLS handshake and request headers.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(10);
const BACKLOG: u32 = 1024;

/// The connections to all health and metrics ports of the process.
pub static CONNECTIONS: LazyLock<Pool> = LazyLock::new(|| Pool::new(Share::HEALTH.capacity()));

/// The response of an endpoint.
pub struct Reply {
    status: StatusCode,
    content_type: &'static str,
    /// The weight that a load balancer should give this node.
    weight: Option<usize>,
    location: Option<http::HeaderValue>,
    body: String,
}

impl Reply {
    pub fn text(body: impl Into<String>) -> Reply {
        Reply {
            status: StatusCode::OK,
            content_type: "text/plain; charset=utf-8",
            weight: None,
            location: None,
            body: body.into(),
        }
    }

    pub fn metrics(body: String) -> Reply {
        Reply { content_type: "text/plain; version=0.0.4; charset=utf-8", ..Reply::text(body) }
    }

    /// 200, or 503 when not `is_healthy`.
    pub fn json(is_healthy: bool, body: impl ToString) -> Reply {
        let status = if is_healthy { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
        Reply { status, content_type: "application/json", ..Reply::text(body.to_string()) }
    }

    /// The response of `/healthz`, which fails while a task waits for its restart.
    pub fn health(tasks: &tasks::Registry) -> Reply {
        let Err(reason) = tasks.health() else { return Reply::text("ok") };
        let body = format!("[-]tasks failed: {reason}\nhealthz check failed\n");
        Reply { status: StatusCode::INTERNAL_SERVER_ERROR, ..Reply::text(body) }
    }

    pub fn with_weight(self, weight: usize) -> Reply {
        Reply { weight: Some(weight), ..self }
    }

    pub fn error(status: StatusCode) -> Reply {
        let body = status.canonical_reason().unwrap_or_default().to_owned();
        Reply { status, ..Reply::text(body) }
    }

    /// Sends the client to `/metrics` at another address, over HTTP.
    pub fn metrics_at(address: SocketAddr) -> Reply {
        Reply {
            location: format!("http://{address}/metrics").parse().ok(),
            ..Reply::error(StatusCode::FOUND)
        }
    }

    pub fn response(self) -> Response<Full<Bytes>> {
        let mut response = Response::new(Full::new(Bytes::from(self.body)));
        *response.status_mut() = self.status;
        let headers = response.headers_mut();
        headers.insert(header::CONTENT_TYPE, http::HeaderValue::from_static(self.content_type));
        headers.insert(header::X_CONTENT_TYPE_OPTIONS, http::HeaderValue::from_static("nosniff"));
        if let Some(location) = self.location {
            headers.insert(header::LOCATION, location);
        }
        if let Some(weight) = self.weight {
            headers.insert("x-load-balancing-endpoint-weight", http::HeaderValue::from(weight));
        }
        response
    }
}

/// Returns the response for a path; `None` means 404.
pub type Handler = Arc<dyn Fn(&str) -> Option<Reply> + Send + Sync>;

/// Returns the TLS configuration for the next connection.
pub type TlsSource = Arc<dyn Fn() -> Arc<rustls::ServerConfig> + Send + Sync>;

/// Presents the certificate and the key that two PEM files have at each handshake.
pub fn tls_of_files(certificate: PathBuf, key: PathBuf) -> Result<TlsSource, rustls::Error> {
    #[derive(Debug)]
    struct PemFiles(PathBuf, PathBuf);
    impl ResolvesServerCert for PemFiles {
        fn resolve(&self, _hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
            let chain = CertificateDer::pem_file_iter(&self.0).ok()?.collect::<Result<_, _>>().ok()?;
            ::tls::pair(chain, &PrivateKeyDer::from_pem_file(&self.1).ok()?).ok().map(Arc::new)
        }
    }
    let builder = ::tls::HandshakeOptions::default().server()?.with_no_client_auth();
    let config = Arc::new(builder.with_cert_resolver(Arc::new(PemFiles(certificate, key))));
    Ok(Arc::new(move || config.clone()))
}

/// What a port speaks.
#[derive(Clone)]
pub enum Scheme {
    Http,
    Https(TlsSource),
    /// Whichever the client begins with.
    Either(TlsSource),
}

/// The client of a request.
pub struct Peer {
    pub address: SocketAddr,
    /// Its certificate chain, not yet verified.
    pub chain: Arc<[Vec<u8>]>,
}

/// Responds to the requests of a port, whose bodies are ignored.
pub type Service = Arc<dyn Fn(Request<()>, Peer) -> BoxFuture<'static, Reply> + Send + Sync>;

/// The endpoints of a component with leader election. `refresh` is called before each scrape, and the text
/// that it returns is appended to the metrics.
pub fn leader_handler(
    name: &'static str,
    leads: Arc<AtomicBool>,
    mut registry: Registry,
    tasks: tasks::Registry,
    refresh: impl Fn() -> String + Send + Sync + 'static,
) -> Handler {
    let leader = Family::<Vec<(&str, &str)>, Gauge>::default();
    registry.register(
        "leader_election_master_status",
        "1 while this process holds the named Lease, else 0",
        leader.clone(),
    );
    Arc::new(move |path| match path {
        "/healthz" => Some(Reply::health(&tasks)),
        "/livez" | "/readyz" => Some(Reply::text("ok")),
        "/metrics" => {
            leader.get_or_create(&vec![("name", name)]).set(leads.load(Ordering::Relaxed).into());
            let more = refresh();
            let mut text = String::new();
            // Writing into a String cannot fail.
            let _ = encode(&mut text, &registry);
            let mut text = from_open_metrics(&text) + &more;
            tasks.write_metrics(&mut text);
            process::write(&mut text);
            Some(Reply::metrics(text))
        }
        _ => None,
    })
}

/// The address could not be bound.
#[derive(Debug, thiserror::Error)]
#[error("listening on {address}")]
pub struct BindError {
    address: SocketAddr,
    source: std::io::Error,
}

/// The settings of a component's HTTPS port.
pub struct SecureConfig {
    pub address: SocketAddr,
    /// Bind with `SO_REUSEPORT`.
    pub permit_port_sharing: bool,
    pub tls: Arc<rustls::ServerConfig>,
    pub guard: Guard,
}

/// Binds the port, and serves HTTPS in the background until shutdown.
pub async fn start_secure(config: SecureConfig, handler: Handler, tasks: &Tasks) -> Result<(), BindError> {
    let listener = bind(config.address, config.permit_port_sharing).await?;
    let SecureConfig { tls, guard, .. } = config;
    let scheme = Scheme::Https(Arc::new(move || tls.clone()));
    tasks.vital("https", serve(listener, scheme, service_of(Some(Arc::new(guard)), handler)));
    Ok(())
}

/// Serves plain HTTP without authentication until shutdown. Port 0 disables it.
pub async fn start_plain(address: SocketAddr, handler: Handler, tasks: &Tasks) -> Result<(), BindError> {
    if address.port() == 0 {
        return Ok(());
    }
    tasks.vital("http", serve(bind(address, false).await?, Scheme::Http, service_of(None, handler)));
    Ok(())
}

/// Serves plain HTTP on a bound listener until the returned handle is dropped.
pub fn serve_plain(listener: TcpListener, handler: Handler, tasks: &Tasks) -> AbortOnDropHandle<()> {
    AbortOnDropHandle::new(tasks.vital("http", serve(listener, Scheme::Http, service_of(None, handler))))
}

async fn bind(address: SocketAddr, shared: bool) -> Result<TcpListener, BindError> {
    let bound = if shared { bind_shared(address) } else { TcpListener::bind(address).await };
    bound.map_err(|source| BindError { address, source })
}

fn bind_shared(address: SocketAddr) -> std::io::Result<TcpListener> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    socket.set_reuseaddr(true)?;
    socket.set_reuseport(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

/// Never returns. Dropping the future closes the listener and its connections.
pub async fn serve(listener: TcpListener, scheme: Scheme, service: Service) {
    let closing = CancellationToken::new();
    let _guard = closing.drop_guard_ref();
    loop {
        let stream = CONNECTIONS.accept(&listener).await;
        let serve = stream.usage().until_shed(connection(stream, scheme.clone(), service.clone()));
        tokio::spawn(closing.clone().run_until_cancelled_owned(serve));
    }
}

/// Whether the client begins with a TLS handshake.
async fn begins_tls(stream: &Stream) -> bool {
    const HANDSHAKE: u8 = 0x16;
    let mut first = [0];
    let _ = tokio::time::timeout(CLIENT_TIMEOUT, stream.socket().peek(&mut first)).await;
    first == [HANDSHAKE]
}

async fn connection(stream: Stream, scheme: Scheme, respond: Service) {
    let tls = match scheme {
        Scheme::Http => None,
        Scheme::Https(tls) => Some(tls()),
        Scheme::Either(tls) => begins_tls(&stream).await.then(|| tls()),
    };
    let (usage, address) = (stream.usage(), stream.peer());
    let service = |chain: Arc<[Vec<u8>]>| {
        service_fn(move |request: Request<hyper::body::Incoming>| {
            let (head, in_use) = (http_plumbing::server::Head::of(&request), usage.request());
            let reply = respond(request.map(drop), Peer { address, chain: chain.clone() });
            async move {
                let reply = reply.await;
                Ok::<_, std::convert::Infallible>(in_use.until_sent(head.fit(reply.response())))
            }
        })
    };
    let Some(config) = tls else {
        // No keep-alive, so that one timeout covers both a slow request and a slow read of the response.
        let served = http1::Builder::new()
            .keep_alive(false)
            .serve_connection(TokioIo::new(stream), service(Arc::new([])));
        if let Ok(Err(error)) = tokio::time::timeout(CLIENT_TIMEOUT, served).await {
            tracing::debug!("serving a health or metrics connection: {error}");
        }
        return;
    };
    let Ok(Ok(stream)) = tokio::time::timeout(CLIENT_TIMEOUT, ::tls::accept(&config, stream)).await else {
        return;
    };
    let sent = stream.get_ref().1.peer_certificates().unwrap_or_default();
    let chain = sent.iter().map(|certificate| certificate.to_vec()).collect();
    let mut server = auto::Builder::new(TokioExecutor::new());
    server.http1().timer(TokioTimer::new()).header_read_timeout(CLIENT_TIMEOUT);
    let ended = server.serve_connection(TokioIo::new(stream), service(chain)).await;
    if let Err(error) = ended {
        tracing::debug!("serving a health or metrics connection: {error}");
    }
}

fn service_of(guard: Option<Arc<Guard>>, handler: Handler) -> Service {
    Arc::new(move |request, peer| {
        let (guard, handler) = (guard.clone(), handler.clone());
        Box::pin(async move { respond(&request, &peer.chain, guard, &handler).await })
    })
}

async fn respond<B>(
    request: &Request<B>,
    chain: &Arc<[Vec<u8>]>,
    guard: Option<Arc<Guard>>,
    handler: &Handler,
) -> Reply {
    // Unauthenticated ports accept any method, as upstream's do: some load balancers probe with OPTIONS.
    if guard.is_some() && !matches!(*request.method(), Method::GET | Method::HEAD) {
        return Reply::error(StatusCode::METHOD_NOT_ALLOWED);
    }
    if let Some(guard) = guard
        && let Err(status) = guard.check(request, chain).await
    {
        return Reply::error(status);
    }
    handler(request.uri().path()).unwrap_or_else(|| Reply::error(StatusCode::NOT_FOUND))
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpStream;

    use super::*;

    /// The raw response to a request such as `GET /`.
    async fn ask(mut stream: TcpStream, request: &str) -> std::io::Result<String> {
        stream.write_all(format!("{request} HTTP/1.1\r\nHost: x\r\n\r\n").as_bytes()).await?;
        let mut response = String::new();
        stream.read_to_string(&mut response).await?;
        Ok(response)
    }

    fn ok() -> Service {
        service_of(None, Arc::new(|_: &str| Some(Reply::text("ok"))))
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_that_says_nothing_is_dropped() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let _silent = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let stream = Pool::new(1).accept(&listener).await;
        tokio::time::timeout(CLIENT_TIMEOUT * 100, connection(stream, Scheme::Http, ok())).await.unwrap();
    }

    #[tokio::test]
    async fn the_oldest_connection_gives_way() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(serve(listener, Scheme::Http, ok()));
        let mut silent = Vec::new();
        for _ in 0..CONNECTIONS.capacity() {
            silent.push(TcpStream::connect(address).await.unwrap());
        }
        let response = ask(TcpStream::connect(address).await.unwrap(), "OPTIONS /").await.unwrap();
        assert!(response.starts_with("HTTP/1.1 200"), "{response}");
        assert_eq!(ask(silent.remove(0), "GET /").await.unwrap_or_default(), "");
        assert!(ask(silent.pop().unwrap(), "GET /").await.unwrap().ends_with("ok"));
    }
}
