//! Opens connections to endpoints, and keeps them for later requests.

use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use client::Wire;
use http::{Request, Response};
use http_plumbing::client::{IdleConnections, Reusable};
use hyper::body::Incoming;
use hyper::client::conn::{TrySendError, http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use nix::sys::socket::{setsockopt, sockopt};
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::{Instant, timeout, timeout_at};
use tokio_rustls::TlsConnector;

use super::body::RequestBody;
use super::socket::Socket;
use super::{BoxError, State, backend_tls};
use crate::lock;
use crate::model::{BackendTls, Endpoint, Protocol};

/// An unused connection is closed after one to two of these.
pub const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// What is read ahead of a slow client, per response, in bytes. It also limits a response's headers.
const READ_AHEAD: u32 = 128 << 10;
/// gRPC servers close connections that ping more often.
const PING_INTERVAL: Duration = Duration::from_secs(300);

/// An endpoint that takes longer to accept a connection is avoided meanwhile. TCP repeats a SYN after this time.
const SLOW_CONNECT: Duration = Duration::from_secs(1);
/// A connection fails if the backend's machine has been silent for this long. The application may be silent
/// for longer, because its kernel replies to keep-alive probes.
const DEAD_PEER_SECONDS: u32 = 10;

/// What a connection can be reused for.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct Destination {
    pub address: SocketAddr,
    pub protocol: Protocol,
    /// [`BackendTls::id`].
    pub tls: Option<[u8; 32]>,
    /// Whether more may be sent than fits into the backend's socket while the application does not read. Linux
    /// takes that for missing acknowledgements, so these connections have no timeout for them.
    pub may_fill_window: bool,
}

enum Sender {
    Http1(http1::SendRequest<RequestBody>),
    /// It stays in the pool, and all requests share it.
    Http2(http2::SendRequest<RequestBody>),
}

impl Sender {
    /// An HTTP/1.1 connection may still be finishing its last request.
    fn is_ready(&self) -> bool {
        match self {
            Sender::Http1(sender) => sender.is_ready(),
            Sender::Http2(_) => true,
        }
    }
}

impl Reusable for Sender {
    fn is_closed(&self) -> bool {
        match self {
            Sender::Http1(sender) => sender.is_closed(),
            Sender::Http2(sender) => sender.is_closed(),
        }
    }

    fn share(&self) -> Option<Sender> {
        match self {
            Sender::Http1(_) => None,
            Sender::Http2(sender) => Some(Sender::Http2(sender.clone())),
        }
    }
}

pub struct Pool {
    idle: Mutex<IdleConnections<Destination, Sender>>,
    /// For HTTP/1.1 and HTTP/2, without verification.
    connectors: [TlsConnector; 2],
}

impl Pool {
    pub fn new(max_idle: usize) -> Result<Pool, String> {
        let connector = |http2| backend_tls::connector(None, http2).map_err(|error| error.to_string());
        let connectors = [connector(false)?, connector(true)?];
        Ok(Pool { idle: Mutex::new(IdleConnections::new(max_idle)), connectors })
    }

    /// Makes later requests use new connections. Requests in progress go on.
    pub fn forget(&self, destination: Destination) {
        lock(&self.idle).forget(&destination);
    }

    pub fn close_idle_connections(&self) {
        lock(&self.idle).expire(IDLE_TIMEOUT);
    }
}

/// The use of a connection for one request.
pub struct Lease {
    state: Arc<State>,
    destination: Destination,
    /// `None` only while it is dropped.
    sender: Option<Sender>,
    pub is_reused: bool,
}

impl Lease {
    pub async fn acquire(
        state: &Arc<State>,
        endpoint: &Endpoint,
        destination: Destination,
        tls: Option<&Arc<BackendTls>>,
        connect_timeout: Duration,
    ) -> Result<Lease, BoxError> {
        let idle = lock(&state.pool.idle).take(&destination, Sender::is_ready);
        let (sender, is_reused) = match idle {
            Some(sender) => (sender, true),
            None => (Box::pin(connect(state, endpoint, destination, tls, connect_timeout)).await?, false),
        };
        Ok(Lease { state: state.clone(), destination, sender: Some(sender), is_reused })
    }

    /// An error has the request in it if none of it was sent.
    pub async fn send(&mut self, request: Request<RequestBody>) -> Result<Response<Incoming>, SendError> {
        let failed = |mut error: TrySendError<Request<RequestBody>>| SendError {
            unsent: error.take_message().map(|request| Box::new(request.into_body())),
            cause: error.into_error().into(),
        };
        match &mut self.sender {
            Some(Sender::Http1(sender)) => sender.try_send_request(request).await.map_err(failed),
            Some(Sender::Http2(sender)) => sender.try_send_request(request).await.map_err(failed),
            None => Err(SendError { unsent: None, cause: "the connection is closed".into() }),
        }
    }
}

pub struct SendError {
    pub unsent: Option<Box<RequestBody>>,
    pub cause: BoxError,
}

impl SendError {
    /// Whether the backend's machine has stopped responding.
    pub fn is_unreachable(&self) -> bool {
        use io::ErrorKind::{HostUnreachable, NetworkUnreachable, TimedOut};
        let first: &(dyn std::error::Error + 'static) = &*self.cause;
        std::iter::successors(Some(first), |error| error.source())
            .filter_map(|error| error.downcast_ref::<io::Error>())
            .any(|error| matches!(error.kind(), TimedOut | HostUnreachable | NetworkUnreachable))
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        // hyper closes a connection whose response was not read to its end, so it is never ready again.
        if let Some(sender @ Sender::Http1(_)) = self.sender.take() {
            lock(&self.state.pool.idle).put(self.destination, sender);
        }
    }
}

/// Connects with the source address and priority by which NetworkPolicy knows the Ingress.
pub async fn connect_socket(state: &State, address: SocketAddr) -> io::Result<TcpStream> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    if let Some(priority) = state.config.priority {
        setsockopt(&socket, sockopt::Priority, &priority)?;
    }
    if let Some(source) = state.config.source_address(address) {
        // Otherwise each connection would take a port from all destinations. Not every kernel has the option.
        let _ = setsockopt(&socket, sockopt::IpBindAddressNoPort, &true);
        socket.bind(SocketAddr::new(source, 0))?;
    }
    socket.connect(address).await
}

/// Connects for a client, and records whether the endpoint is reachable.
pub async fn dial(state: &State, endpoint: &Endpoint, connect_timeout: Duration) -> io::Result<TcpStream> {
    let mut connecting = pin!(timeout(connect_timeout, connect_socket(state, endpoint.address)));
    // The client may leave before the timeout, so the failure is recorded early.
    let result = match timeout(SLOW_CONNECT, &mut connecting).await {
        Ok(result) => result,
        Err(_) => {
            state.health.record_unreachable(endpoint);
            connecting.await
        }
    };
    let result = result.unwrap_or_else(|elapsed| Err(elapsed.into()));
    let stream = result.inspect_err(|_| state.health.record_unreachable(endpoint))?;
    stream.set_nodelay(true)?;
    setsockopt(&stream, sockopt::KeepAlive, &true)?;
    setsockopt(&stream, sockopt::TcpKeepIdle, &(DEAD_PEER_SECONDS / 2))?;
    setsockopt(&stream, sockopt::TcpKeepInterval, &1)?;
    setsockopt(&stream, sockopt::TcpKeepCount, &(DEAD_PEER_SECONDS / 2))?;
    Ok(stream)
}

async fn connect(
    state: &State,
    endpoint: &Endpoint,
    destination: Destination,
    tls: Option<&Arc<BackendTls>>,
    connect_timeout: Duration,
) -> Result<Sender, BoxError> {
    let deadline = Instant::now() + connect_timeout;
    let stream = dial(state, endpoint, connect_timeout).await?;
    if !destination.may_fill_window {
        // Keep-alive probes are not sent while data is unacknowledged.
        setsockopt(&stream, sockopt::TcpUserTimeout, &(DEAD_PEER_SECONDS * 1000))?;
    }
    let result = timeout_at(deadline, handshake(state, Socket(stream), destination, tls)).await;
    result
        .unwrap_or_else(|elapsed| Err(elapsed.into()))
        .inspect_err(|_| state.health.record_failure(endpoint))
}

async fn handshake(
    state: &State,
    stream: Socket,
    destination: Destination,
    tls: Option<&Arc<BackendTls>>,
) -> Result<Sender, BoxError> {
    let Destination { address, protocol, .. } = destination;
    let stream: Box<dyn Wire> = if let Some(policy) = tls {
        let connector = backend_tls::connector(tls, protocol.http2)?;
        Box::new(connector.connect(policy.server_name.clone(), stream).await?)
    } else if protocol.tls {
        let connector = &state.pool.connectors[usize::from(protocol.http2)];
        Box::new(connector.connect(address.ip().into(), stream).await?)
    } else {
        Box::new(stream)
    };
    if protocol.http2 {
        let mut builder = http2::Builder::new(TokioExecutor::new());
        // The window of the connection is so large that slow clients cannot stall the others' streams.
        builder.initial_stream_window_size(READ_AHEAD).initial_connection_window_size(1_u32 << 30);
        builder.max_header_list_size(READ_AHEAD);
        builder.timer(TokioTimer::new()).keep_alive_interval(PING_INTERVAL);
        let (sender, connection) = builder.handshake(TokioIo::new(stream)).await?;
        tokio::spawn(connection);
        lock(&state.pool.idle).put(destination, Sender::Http2(sender.clone()));
        return Ok(Sender::Http2(sender));
    }
    let mut builder = http1::Builder::new();
    builder.max_buf_size(READ_AHEAD as usize).max_headers(super::MAX_HEADERS);
    let (sender, connection) = builder.handshake(TokioIo::new(stream)).await?;
    tokio::spawn(connection.with_upgrades());
    Ok(Sender::Http1(sender))
}
