//! Outgoing HTTP connections to extension servers, webhooks, kubelets and proxy targets.
//!
//! A [`Server`] pools its connections: as many HTTP/2 connections as its requests need, or a few idle
//! HTTP/1.1 connections if the server has no HTTP/2. [`send_once`] sends one request on a dedicated
//! connection. [`wire`] dials, and [`trust`] configures TLS. Errors use the wording of Go's client, which is
//! what users search for.
//!
//! All outgoing connections of the API server go through this module.

pub mod egress;
mod konnectivity;
mod socket;
pub mod trust;
pub mod wire;

use std::{
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use bytes::Bytes;
use http::{Request, Response, Uri, header};
use http_body::Body as _;
use http_body_util::BodyExt as _;
use http_plumbing::client::{
    Dials, Http1, IdleConnections, Pool, PooledBody, RETRIES, StreamSlot, is_refused,
};
use hyper::{body::Incoming, client::conn::http1};
use hyper_util::rt::{TokioIo, TokioTimer};
use rustls::{ClientConfig, sign::CertifiedKey};
use tokio::time::{Instant, timeout};

use self::trust::Trust;
use crate::body::{Body, body};

pub(crate) use self::socket::{abstract_socket, grpc, unary};
pub use self::wire::{Address, EgressRoute};

/// A connection is pinged after this much idle time, and closed if no reply comes within the timeout below.
const PING_INTERVAL: Duration = Duration::from_secs(30);
const PING_TIMEOUT: Duration = Duration::from_secs(15);
/// Go's defaults: the number of idle HTTP/1.1 connections, and their idle timeout. The timeout also applies
/// to HTTP/2 connections to an address that is no longer used.
const MAX_IDLE_CONNECTIONS: usize = 25;
const IDLE_TIMEOUT: Duration = Duration::from_secs(90);
/// Timeout for the lock that serializes HTTP/2 dials, and for the server's first frame.
const OPEN_TIMEOUT: Duration = Duration::from_secs(30);
/// Go's default. It covers the windows of all streams, so that an unread response blocks no other.
const CONNECTION_WINDOW: u32 = 1 << 30;
/// Go's default.
const STREAM_WINDOW: u32 = 4 << 20;
const H2: &[u8] = b"h2";
const H1: &[u8] = b"http/1.1";

/// Resolves a server's address when a new connection is needed.
pub type Resolver<'a> = &'a (dyn Fn() -> Result<Address, String> + Send + Sync);

/// A remote server, with its TLS configuration and its connection pool.
pub struct Server {
    way: EgressRoute,
    /// `Err` if the TLS configuration is unusable.
    tls: Result<Arc<ClientConfig>, String>,
    /// The name that its certificate must have.
    name: String,
    open: Mutex<ConnectionPools>,
    /// Held while an additional HTTP/2 connection is dialed, so that concurrent requests share it.
    turn: tokio::sync::Mutex<()>,
    dials: Dials,
}

struct ConnectionPools {
    /// HTTP/2 pools, each with the time of its last use.
    http2: Vec<(Address, Pool<Body>, Instant)>,
    idle: IdleConnections<Address, Http1<Body>>,
    /// The client certificate with which the connections were opened.
    shown: Option<Arc<CertifiedKey>>,
}

impl Default for ConnectionPools {
    fn default() -> Self {
        Self { http2: Vec::new(), idle: IdleConnections::new(MAX_IDLE_CONNECTIONS), shown: None }
    }
}

impl ConnectionPools {
    /// The pool for an address. A Service's endpoints rotate and change, so pools that have been unused for a
    /// while are dropped.
    fn http2_to(&mut self, to: &Address) -> &mut Pool<Body> {
        let now = Instant::now();
        self.http2.retain(|(address, _, last_used)| address == to || now - *last_used < IDLE_TIMEOUT);
        let at = self.http2.iter().position(|(address, ..)| address == to).unwrap_or(self.http2.len());
        if at == self.http2.len() {
            self.http2.push((to.clone(), Pool::default(), now));
        }
        let (_, pool, last_used) = &mut self.http2[at];
        *last_used = now;
        pool
    }
}

type Connection = http_plumbing::client::Connection<Body>;

/// The request, if none of it was sent, and the error.
type Failure = (Option<Request<Body>>, String);

impl Server {
    /// `name` must be in the server's certificate. With `http2`, HTTP/2 is offered.
    pub fn new(way: EgressRoute, name: String, trust: &Trust<'_>, http2: bool) -> Self {
        let protocols = if http2 { &[H2, H1][..] } else { &[H1] };
        let tls = trust.config(protocols).map(Arc::new);
        Self {
            way,
            tls,
            name,
            open: Mutex::default(),
            turn: tokio::sync::Mutex::new(()),
            dials: Dials::default(),
        }
    }

    /// The error, if the TLS configuration is unusable.
    pub fn fault(&self) -> Option<&str> {
        self.tls.as_ref().err().map(String::as_str)
    }

    fn open(&self) -> MutexGuard<'_, ConnectionPools> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sends a request whose URI is a path, and returns once the response headers arrive.
    ///
    /// Connections are pooled by `to`, which is also the default `Host`; `locate` resolves it. A request
    /// without a body is retried if the server refused the stream, or if its method is safe and a pooled
    /// HTTP/1.1 connection failed. Bodies are never buffered for a retry.
    ///
    /// # Errors
    /// The transport's error.
    pub async fn send(
        self: &Arc<Self>,
        to: &Address,
        locate: Resolver<'_>,
        mut request: Request<Body>,
    ) -> Result<Response<Body>, String> {
        let mut retries = 0..RETRIES;
        loop {
            let (sender, was_open) = match self.take(to) {
                Some(sender) => (sender, true),
                None => (self.connect_in_turn(to, locate).await?, false),
            };
            let is_http2 = matches!(sender, Connection::Http2(_));
            // HTTP/1.1 cannot signal that the connection was already closing. Each such failure consumes one
            // pooled connection.
            let repeats = was_open && !is_http2 && request.method().is_safe();
            let copy = ((is_http2 || repeats) && request.body().is_end_stream()).then(|| bodiless(&request));
            request = match (self.send_on(sender, to, request).await, copy) {
                (Ok(response), _) => return Ok(response),
                // The peer may have just closed a pooled connection, and a new one may start with a GOAWAY.
                // Then the request is returned unsent.
                (Err((Some(back), _)), _) if was_open || (is_http2 && retries.next().is_some()) => back,
                (Err(_), Some(copy)) if repeats => copy,
                (Err((_, why)), Some(copy)) if is_refused(&why) && retries.next().is_some() => copy,
                (Err((_, why)), _) => return Err(why),
            };
        }
    }

    /// Sends an upgrade request on a dedicated connection.
    ///
    /// # Errors
    /// The transport's error.
    pub async fn upgrade(&self, to: &Address, request: Request<Body>) -> Result<Response<Incoming>, String> {
        let mut tls = ClientConfig::clone(self.tls.as_ref().map_err(Clone::clone)?);
        tls.alpn_protocols = vec![H1.to_vec()];
        send_once(&self.way, to, Some((Arc::new(tls), &self.name)), request).await
    }

    fn take(&self, to: &Address) -> Option<Connection> {
        // Connections made with a client certificate that has since been rotated are not reused.
        let shown = self.tls.as_ref().ok().and_then(|tls| tls.client_auth_cert_resolver.resolve(&[], &[]));
        let mut open = self.open();
        let same = match (&open.shown, &shown) {
            (Some(before), Some(now)) => Arc::ptr_eq(before, now),
            (before, now) => before.is_none() && now.is_none(),
        };
        if !same {
            *open = ConnectionPools { shown, ..ConnectionPools::default() };
        }
        if let Some(seat) = open.http2_to(to).reserve() {
            return Some(Connection::Http2(seat));
        }
        open.idle.expire(IDLE_TIMEOUT);
        // Waiting for a connection to finish its last request costs less than a TLS handshake.
        open.idle.take(to, |_| true).map(Connection::Http1)
    }

    async fn send_on(
        self: &Arc<Self>,
        sender: Connection,
        to: &Address,
        mut request: Request<Body>,
    ) -> Result<Response<Body>, Failure> {
        let path = request.uri().path_and_query().map_or("/", |path| path.as_str()).to_owned();
        let host = match request.headers_mut().remove(header::HOST) {
            Some(host) => host,
            None => match to.authority().parse() {
                Ok(host) => host,
                Err(error) => return Err((None, format!("{error}"))),
            },
        };
        let http2 = matches!(sender, Connection::Http2(..));
        let uri = match http2 {
            true => format!("https://{}{path}", host.to_str().unwrap_or_default()),
            false => path,
        };
        match uri.parse::<Uri>() {
            Ok(uri) => *request.uri_mut() = uri,
            Err(error) => return Err((None, format!("parse {uri:?}: {error}"))),
        }
        // A request that is returned unsent keeps its `Host`.
        let again = |request: Option<Request<Body>>| {
            request.map(|mut request| {
                request.headers_mut().insert(header::HOST, host.clone());
                request
            })
        };
        match sender {
            Connection::Http2(seat) => {
                let response = seat.send(request).await.map_err(|failure| {
                    self.open().http2_to(to).forget(&seat);
                    let (request, why) = failed(failure);
                    (again(request), why)
                })?;
                Ok(response.map(|content| seat.hold_for(content).boxed_unsync()))
            }
            Connection::Http1(sender) => {
                request.headers_mut().insert(header::HOST, host.clone());
                sender.ready().await;
                let response = sender.send(request).await.map_err(failed)?;
                let (server, to) = (self.clone(), to.clone());
                Ok(response.map(|content| {
                    PooledBody::new(content, move || server.open().idle.put(to, sender)).boxed_unsync()
                }))
            }
        }
    }

    /// Dials are serialized only once an HTTP/2 connection exists. Until then the server may lack HTTP/2, or
    /// be down.
    async fn connect_in_turn(
        self: &Arc<Self>,
        to: &Address,
        locate: Resolver<'_>,
    ) -> Result<Connection, String> {
        let is_first = self.open().http2_to(to).is_empty();
        let _turn = match is_first {
            true => None,
            false => {
                let turn =
                    timeout(OPEN_TIMEOUT, self.turn.lock()).await.map_err(|_| "dial tcp: i/o timeout")?;
                if let Some(sender) = self.take(to) {
                    return Ok(sender);
                }
                Some(turn)
            }
        };
        let (dialer, known_as, at) = (Arc::clone(self), to.clone(), locate()?);
        let dial = async move { dialer.connect(&known_as, &at).await };
        let (keeper, to) = (Arc::clone(self), to.clone());
        // An HTTP/2 connection is already in the pool.
        let keep = move |late: Connection| {
            if let Connection::Http1(sender) = late {
                keeper.open().idle.put(to, sender);
            }
        };
        self.dials.make(dial, keep).await
    }

    async fn connect(&self, to: &Address, at: &Address) -> Result<Connection, String> {
        let tls = self.tls.as_ref().map_err(Clone::clone)?;
        let stream = self.way.connect(at).await?;
        let stream = wire::secure(stream, tls.clone(), &self.name).await?;
        let http2 = stream.get_ref().1.alpn_protocol() == Some(H2);
        if http2 {
            let opening = StreamSlot::<Body>::open(TokioIo::new(stream), |builder| {
                builder
                    .timer(TokioTimer::new())
                    .keep_alive_interval(PING_INTERVAL)
                    .keep_alive_timeout(PING_TIMEOUT);
                // Otherwise dead idle connections would be discovered one request at a time.
                builder.keep_alive_while_idle(true);
                builder
                    .initial_connection_window_size(CONNECTION_WINDOW)
                    .initial_stream_window_size(STREAM_WINDOW);
            });
            let opened = timeout(OPEN_TIMEOUT, opening).await.map_err(|_| "http2: client connection lost")?;
            let new = opened.map_err(|e| go_error_text(&e))?;
            return Ok(Connection::Http2(self.open().http2_to(to).insert(new)));
        }
        // The type that `send_once` has, so that hyper's client is compiled once.
        let stream: wire::Stream = Box::new(stream);
        let (sender, connection) =
            http1::handshake(TokioIo::new(stream)).await.map_err(|e| go_error_text(&e))?;
        Ok(Connection::Http1(Http1::spawn(sender, async move { ended(connection.await) })))
    }
}

/// Sends one request on a dedicated connection, which may be upgraded. `tls` includes the name that the
/// server's certificate must have; `None` means plain text.
///
/// # Errors
/// The transport's error.
pub async fn send_once(
    way: &EgressRoute,
    to: &Address,
    tls: Option<(Arc<ClientConfig>, &str)>,
    request: Request<Body>,
) -> Result<Response<Incoming>, String> {
    send_once_on(way.connect(to).await?, tls, request).await
}

/// Like [`send_once`], on an existing stream.
pub(crate) async fn send_once_on(
    mut stream: wire::Stream,
    tls: Option<(Arc<ClientConfig>, &str)>,
    request: Request<Body>,
) -> Result<Response<Incoming>, String> {
    if let Some((tls, name)) = tls {
        stream = Box::new(wire::secure(stream, tls, name).await?);
    }
    let (sender, connection) = http1::handshake(TokioIo::new(stream)).await.map_err(|e| go_error_text(&e))?;
    let sender = Http1::spawn(sender, async move { ended(connection.with_upgrades().await) });
    sender.send(request).await.map_err(|failure| failed(failure).1)
}

fn bodiless(request: &Request<Body>) -> Request<Body> {
    let mut copy = Request::new(body(Bytes::new()));
    *copy.method_mut() = request.method().clone();
    *copy.uri_mut() = request.uri().clone();
    *copy.headers_mut() = request.headers().clone();
    copy
}

fn failed(failure: http_plumbing::client::Failure<Body>) -> Failure {
    match failure.unsent {
        Some(request) => (Some(*request), "EOF".to_owned()),
        None => (None, go_error_text(&*failure.error)),
    }
}

fn ended(how: hyper::Result<()>) {
    if let Err(error) = how {
        tracing::debug!(%error, "a connection to another server ended");
    }
}

/// The text that [`go_error_text`] returns for a connection that was closed abruptly.
pub(crate) const CUT_OFF: &str = "unexpected EOF";

/// Formats an error in Go's wording, where Go has one.
pub fn go_error_text(error: &(dyn std::error::Error + 'static)) -> String {
    if let Some(error) = error.downcast_ref::<hyper::Error>() {
        if error.is_incomplete_message() || error.is_closed() || error.is_canceled() {
            return "EOF".to_owned();
        }
        if error.is_parse() {
            return "net/http: HTTP/1.x transport connection broken: malformed HTTP response".to_owned();
        }
    }
    let mut cause = error;
    while let Some(inner) = cause.source() {
        cause = inner;
    }
    // rustls's text for a crashed server only points to its manual.
    match cause.downcast_ref::<std::io::Error>().map(std::io::Error::kind) {
        Some(std::io::ErrorKind::UnexpectedEof) => CUT_OFF.to_owned(),
        _ => cause.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Error, ErrorKind};

    use super::{Address, ConnectionPools, IDLE_TIMEOUT, go_error_text};

    #[tokio::test(start_paused = true)]
    async fn an_address_that_is_asked_no_more_is_let_go() {
        let mut open = ConnectionPools::default();
        for (port, expect) in [(1, vec![1]), (2, vec![1, 2]), (2, vec![2]), (1, vec![2, 1])] {
            open.http2_to(&Address { host: "h".into(), port });
            let kept: Vec<u16> = open.http2.iter().map(|(address, ..)| address.port).collect();
            assert_eq!(kept, expect);
            tokio::time::advance(IDLE_TIMEOUT * 2 / 3).await;
        }
    }

    #[test]
    fn an_end_without_a_word() {
        assert_eq!(go_error_text(&Error::new(ErrorKind::UnexpectedEof, "see the manual")), "unexpected EOF");
        assert_eq!(go_error_text(&Error::other("no")), "no");
    }
}
