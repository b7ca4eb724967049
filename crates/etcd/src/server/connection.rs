//! Connection handling: accept, TLS, HTTP/1.1 or HTTP/2, and graceful shutdown.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use http::{Request, Response};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use rustls::pki_types::CertificateDer;
use shedding::{Share, Usage};
use tokio::net::{TcpListener, UnixListener, UnixStream};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use x509_parser::prelude::{FromDer as _, X509Certificate};

use super::Server;
use super::grpc::Body;
use super::pings::PingCoalescer;
use super::url_authority::UrlAuthorityRewriter;
use crate::boxed_stream::BoxedStream;
use http_plumbing::server::{CoalescingStream, ConnectionTask, Pool, StreamExecutor};

/// The timeout for a TLS handshake, and for the headers of an HTTP/1.1 request.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
const MAX_HEADER_BYTES: u32 = 1 << 20;
/// Flow-control windows that fit a request of the usual maximum size, without a round trip every 64 KiB.
const STREAM_WINDOW: u32 = 1 << 20;
const CONNECTION_WINDOW: u32 = 4 << 20;
/// How long calls in flight may run after shutdown starts.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the TLS configuration for the next handshake, so that certificates can be rotated at any time.
pub type Tls = Arc<dyn Fn() -> Arc<rustls::ServerConfig> + Send + Sync>;

/// The client of a connection.
#[derive(Default)]
pub struct Peer {
    /// See [`super::Caller`].
    pub common_name: Option<Arc<str>>,
    /// The client connected to a port that serves only health and metrics.
    pub only_health_and_metrics: bool,
}

impl Peer {
    fn new(certificates: &[CertificateDer<'_>]) -> Self {
        let certificate = certificates.first().and_then(|der| X509Certificate::from_der(der).ok());
        let name = certificate
            .as_ref()
            .and_then(|(_, certificate)| certificate.subject().iter_common_name().last()?.as_str().ok());
        Peer {
            common_name: name.filter(|name| !name.is_empty()).map(Arc::from),
            only_health_and_metrics: false,
        }
    }
}

/// A listener for client connections.
pub enum Listener {
    Tcp(TcpListener),
    /// Any process that can open the socket is trusted. TLS applies only to TCP.
    Unix(UnixListener),
}

impl From<TcpListener> for Listener {
    fn from(listener: TcpListener) -> Self {
        Listener::Tcp(listener)
    }
}

impl From<UnixListener> for Listener {
    fn from(listener: UnixListener) -> Self {
        Listener::Unix(listener)
    }
}

enum Stream {
    Tcp(shedding::Stream),
    Unix(UnixStream),
}

impl Listener {
    async fn accept(&self, pool: &shedding::Pool) -> std::io::Result<Stream> {
        match self {
            Listener::Tcp(listener) => Ok(Stream::Tcp(pool.accept(listener).await)),
            Listener::Unix(listener) => listener.accept().await.map(|(stream, _)| Stream::Unix(stream)),
        }
    }
}

/// A request handler, and the place for its futures.
struct Handler<F> {
    begin: fn(Server, Arc<Peer>, Request<Incoming>) -> F,
    pool: Pool<F>,
    only_health_and_metrics: bool,
}

trait ResponseFuture: Future<Output = Response<Body>> + Send + 'static {}
impl<F: Future<Output = Response<Body>> + Send + 'static> ResponseFuture for F {}

/// Returns a boxed future, so that it is compiled in this crate, optimized for speed
/// (docs/decisions/0009-size.md).
#[inline(never)]
pub fn serve(
    server: Server,
    listener: Listener,
    tls: Option<Tls>,
    only_health_and_metrics: bool,
    shutdown: CancellationToken,
) -> BoxFuture<'static, ()> {
    Box::pin(accept(server, listener, tls, only_health_and_metrics, shutdown))
}

async fn accept(
    server: Server,
    listener: Listener,
    tls: Option<Tls>,
    only_health_and_metrics: bool,
    shutdown: CancellationToken,
) {
    let (connections, pool) = (TaskTracker::new(), shedding::Pool::new(Share::STORE_CLIENTS.capacity()));
    let handler =
        Arc::new(Handler { begin: Server::respond, pool: Pool::default(), only_health_and_metrics });
    loop {
        let accepted = tokio::select! {
            biased;
            () = shutdown.cancelled() => break,
            accepted = listener.accept(&pool) => accepted,
        };
        match accepted {
            Ok(Stream::Tcp(stream)) => {
                let (server, handler, config) =
                    (server.clone(), handler.clone(), tls.as_ref().map(|tls| tls()));
                let usage = stream.usage();
                connections.spawn(usage.until_shed(connection(
                    server,
                    handler,
                    stream,
                    config,
                    shutdown.clone(),
                )));
            }
            Ok(Stream::Unix(stream)) => {
                let (server, handler) = (server.clone(), handler.clone());
                connections.spawn(drive(
                    server,
                    handler,
                    Box::new(stream),
                    Peer::default(),
                    None,
                    shutdown.clone(),
                ));
            }
            Err(error) => {
                // Probably out of file descriptors. Give other connections time to close.
                tracing::warn!(%error, "accepting a connection failed");
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        }
    }
    drop(listener);
    connections.close();
    if timeout(DRAIN_TIMEOUT, connections.wait()).await.is_err() {
        tracing::debug!(connections = connections.len(), "connections still open at the end of the drain");
    }
}

async fn connection<F: ResponseFuture>(
    server: Server,
    handler: Arc<Handler<F>>,
    stream: shedding::Stream,
    tls: Option<Arc<rustls::ServerConfig>>,
    shutdown: CancellationToken,
) {
    let usage = Some(stream.usage());
    let Some(tls) = tls else {
        return drive(server, handler, Box::new(stream), Peer::default(), usage, shutdown).await;
    };
    match timeout(HANDSHAKE_TIMEOUT, tls::accept(&tls, stream)).await {
        Ok(Ok(stream)) => {
            let certificates = stream.get_ref().1.peer_certificates().unwrap_or_default();
            let peer =
                if server.config().common_name_is_user { Peer::new(certificates) } else { Peer::default() };
            drive(server, handler, Box::new(stream), peer, usage, shutdown).await;
        }
        Ok(Err(error)) => tracing::debug!(%error, "TLS handshake"),
        Err(_) => {}
    }
}

/// Serves one connection that the caller has accepted.
pub async fn serve_one(server: Server, stream: BoxedStream, shutdown: CancellationToken) {
    let handler =
        Arc::new(Handler { begin: Server::respond, pool: Pool::default(), only_health_and_metrics: false });
    drive(server, handler, stream, Peer::default(), None, shutdown).await;
}

async fn drive<F: ResponseFuture>(
    server: Server,
    handler: Arc<Handler<F>>,
    stream: BoxedStream,
    peer: Peer,
    usage: Option<Arc<Usage>>,
    shutdown: CancellationToken,
) {
    let stream = UrlAuthorityRewriter::new(stream);
    let (wire, begun) = (CoalescingStream::new(PingCoalescer::new(stream)), StreamExecutor::default());
    let mut builder = auto::Builder::new(begun.clone());
    builder.http1().timer(TokioTimer::new()).header_read_timeout(HANDSHAKE_TIMEOUT);
    builder
        .http2()
        .timer(TokioTimer::new())
        // etcd sends no Date header, and it would be in every gRPC response.
        .auto_date_header(false)
        .max_concurrent_streams(server.config().max_concurrent_streams)
        .max_header_list_size(MAX_HEADER_BYTES)
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .keep_alive_interval(server.config().keep_alive_interval)
        .keep_alive_timeout(server.config().keep_alive_timeout);
    let peer = Arc::new(Peer { only_health_and_metrics: handler.only_health_and_metrics, ..peer });
    let service = service_fn(move |request: http::Request<_>| {
        let response = handler.pool.put((handler.begin)(server.clone(), Arc::clone(&peer), request));
        let in_use = usage.as_ref().map(Usage::request);
        async { Ok::<_, std::convert::Infallible>(shedding::ResponseBody::holding(response.await, in_use)) }
    });
    let connection = builder.serve_connection(TokioIo::new(wire.clone()), service);
    let ended = ConnectionTask::new(connection, wire, begun)
        .until(shutdown.cancelled(), |connection| connection.graceful_shutdown())
        .await;
    if let Err(error) = ended {
        tracing::debug!(%error, "client connection closed");
    }
}
