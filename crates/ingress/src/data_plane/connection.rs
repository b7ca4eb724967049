//! Accepts clients, serves HTTP/1 and HTTP/2 on their connections, and closes those that make no progress.

use std::convert::Infallible;
use std::net::IpAddr;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use client::Wire;
use http::{HeaderValue, StatusCode, Version, header};
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use rustls::ServerConfig;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, oneshot};
use tokio_util::task::AbortOnDropHandle;

use super::client_certificate::ClientChain;
use super::client_stream::ClientStream;
use super::clients::{Admission, Usage};
use super::origin::{self, Origin};
use super::socket::Socket;
use super::{State, request, tcp, tls_front};
use crate::lock;
use crate::model::{ListenPort, PortProtocol};

/// Of a request's line and headers, in bytes.
const MAX_HEADER_SIZE: u32 = 64 << 10;
const MAX_STREAMS: u32 = 100;
/// What an HTTP/2 client may send ahead, in bytes.
const STREAM_WINDOW: u32 = 256 << 10;
const CONNECTION_WINDOW: u32 = 512 << 10;
/// How long a stalled connection has to take its last response or GOAWAY.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a connection stays open in a drain. Closing it at once would fail a request that is on its way. Within
/// this time, a busy HTTP/1 client gets a response that says `Connection: close`.
const DRAIN_GRACE: Duration = Duration::from_secs(5);
/// The pause after a failed accept, such as for lack of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// A client's connection. Its requests and tunnels hold it, and with it its share of the limit.
pub struct Connection {
    pub state: Arc<State>,
    pub origin: Origin,
    pub port: ListenPort,
    pub has_ambiguous_framing: AtomicBool,
    pub client_chain: OnceLock<ClientChain>,
    /// The longest timeout of the requests in progress.
    allowed_silence: Mutex<Duration>,
    admission: Admission,
}

impl Connection {
    /// `None` if the peer owes a header of the PROXY protocol, and sends none.
    async fn open(
        state: Arc<State>,
        stream: &mut TcpStream,
        peer: IpAddr,
        port: ListenPort,
        mut admission: Admission,
    ) -> Option<Arc<Connection>> {
        let mut origin = Origin::new(peer, port.is_tls(), port.number);
        if origin::contains(&state.config.front_proxies.proxy_protocol, peer) {
            let reading =
                tokio::time::timeout(state.config.limits.client_timeout, origin.behind_balancer(stream));
            let Ok(Some(named)) = reading.await else {
                tracing::debug!("{peer} has sent no valid header of the PROXY protocol");
                return None;
            };
            admission.move_to(named.client);
            origin = named;
        }
        Some(Arc::new(Connection {
            state,
            origin,
            port,
            has_ambiguous_framing: AtomicBool::new(false),
            client_chain: OnceLock::new(),
            allowed_silence: Mutex::default(),
            admission,
        }))
    }

    pub fn usage(&self) -> &Arc<Usage> {
        &self.admission.usage
    }

    /// Returns the request's share of the limit, if it gets one. It must be ended in any case.
    pub fn begin_request(&self) -> Option<OwnedSemaphorePermit> {
        let is_allowed = self.admission.begin_request();
        is_allowed.then(|| self.state.requests.clone().try_acquire_owned().ok()).flatten()
    }

    /// Lets a request in progress be silent for this long.
    pub fn allow_silence(&self, timeout: Duration) {
        let mut allowed = lock(&self.allowed_silence);
        *allowed = timeout.max(*allowed);
    }

    pub fn end_request(&self) {
        let mut allowed = lock(&self.allowed_silence);
        if self.admission.end_request() {
            *allowed = Duration::ZERO;
        }
    }

    async fn stalled(&self) {
        let timeout = self.state.config.limits.client_timeout;
        self.usage().activity.stalled(timeout, || timeout.max(*lock(&self.allowed_silence))).await;
    }
}

pub async fn accept(
    state: Arc<State>,
    socket: TcpListener,
    port: ListenPort,
    tls: Option<Arc<ServerConfig>>,
) {
    loop {
        let (mut stream, peer) = match socket.accept().await {
            Ok((stream, peer)) => (stream, peer.ip().to_canonical()),
            Err(error) => {
                tracing::debug!("accepting a connection on port {}: {error}", port.number);
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        let Some(admission) = state.clients.admit(peer).await else { continue };
        let (shed, state, tls) = (admission.usage.shed.clone(), state.clone(), tls.clone());
        tokio::spawn(async move {
            let serving = async move {
                if let Some(connection) = Connection::open(state, &mut stream, peer, port, admission).await {
                    serve(connection, stream, tls).await;
                }
            };
            tokio::select! {
                biased;
                () = serving => {}
                () = shed.cancelled() => {}
            }
        });
    }
}

async fn serve(connection: Arc<Connection>, stream: TcpStream, tls: Option<Arc<ServerConfig>>) {
    let _ = stream.set_nodelay(true);
    if connection.port.protocol == PortProtocol::Tcp {
        return Box::pin(tcp::serve(&connection, stream)).await;
    }
    let stream: Box<dyn Wire> = if let Some(tls) = tls {
        let Some(stream) = Box::pin(tls_front::accept(&connection, stream, tls)).await else { return };
        Box::new(stream)
    } else {
        Box::new(Socket(stream))
    };
    // In a task of its own, or each of its wake-ups would also poll all that can end the connection.
    let (close, closing) = oneshot::channel();
    let mut serving = AbortOnDropHandle::new(tokio::spawn(serve_http(connection.clone(), stream, closing)));
    // A token of its own, since all that wait on one token share its lock.
    let stop = connection.state.stop.child_token();
    let drain = async {
        stop.cancelled().await;
        tokio::time::sleep(DRAIN_GRACE).await;
    };
    let is_stalled = tokio::select! {
        biased;
        _ = &mut serving => return,
        () = connection.stalled() => true,
        () = drain => false,
    };
    let _ = close.send(());
    if is_stalled {
        let _ = tokio::time::timeout(CLOSE_TIMEOUT, serving).await;
        return;
    }
    tokio::select! {
        _ = serving => {}
        () = connection.stalled() => {}
    }
}

/// After `closing`, it only finishes the requests in progress.
async fn serve_http(connection: Arc<Connection>, stream: Box<dyn Wire>, closing: oneshot::Receiver<()>) {
    let mut builder = auto::Builder::new(TokioExecutor::new());
    builder
        .http1()
        .max_buf_size(MAX_HEADER_SIZE as usize)
        .max_headers(super::MAX_HEADERS)
        .header_read_timeout(None);
    builder
        .http2()
        .max_header_list_size(MAX_HEADER_SIZE)
        .max_concurrent_streams(MAX_STREAMS)
        .max_send_buf_size(MAX_HEADER_SIZE as usize)
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW);
    let shared = connection.clone();
    let service = service_fn(move |request: http::Request<_>| {
        let (connection, is_http1) = (shared.clone(), request.version() < Version::HTTP_2);
        async move {
            let mut response = request::handle(connection.clone(), request).await;
            let is_last = is_http1 && connection.state.is_draining.load(Ordering::Relaxed);
            if is_last && response.status() != StatusCode::SWITCHING_PROTOCOLS {
                response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
            }
            Ok::<_, Infallible>(response)
        }
    });
    let stream = TokioIo::new(ClientStream::new(stream, connection));
    let mut serving = pin!(builder.serve_connection_with_upgrades(stream, service));
    tokio::select! {
        biased;
        _ = &mut serving => return,
        _ = closing => serving.as_mut().graceful_shutdown(),
    }
    let _ = serving.await;
}
