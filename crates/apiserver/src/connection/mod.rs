//! Connections to other servers: extension servers, webhooks, kubelets, what is proxied.
//!
//! A [`Server`] keeps its connections: HTTP/2 where it is spoken, as many as its requests need; else HTTP/1.1 with a few
//! that wait for the next request. [`once`] sends one request on a connection of its own. [`wire`] is the way there, [`trust`] who
//! is believed there. Faults are told in the words of Go's client, which are what users look for.

pub mod egress;
mod konnectivity;
mod socket;
pub mod trust;
pub mod wire;

use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use http::{Request, Response, Uri, header};
use http_body::{Body as _, Frame, SizeHint};
use http_body_util::BodyExt as _;
use http_plumbing::client::{Dials, Http1, Pool, RETRIES, Seat, is_turned_away};
use hyper::body::Incoming;
use hyper::client::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use rustls::ClientConfig;
use rustls::sign::CertifiedKey;
use tokio::time::{Instant, timeout};

pub(crate) use self::socket::{abstract_socket, grpc, unary};
use self::trust::Trust;
pub use self::wire::{Address, Way};
use crate::server::{Body, BoxError, body};

/// After so long without a sign of life a connection is asked for one, and given up so much later.
const SILENCE: Duration = Duration::from_secs(30);
const PATIENCE: Duration = Duration::from_secs(15);
/// Go's: HTTP/1.1 connections kept for later; and for how long, as are those of HTTP/2 to an address that is asked no more.
const KEPT: usize = 25;
const KEPT_FOR: Duration = Duration::from_secs(90);
/// For one's turn to open a connection of HTTP/2, and for its server's first word.
const OPENING: Duration = Duration::from_secs(30);
/// Go's. It has room for the windows of all streams, so that answers which nobody reads hold up no others.
const CONNECTION_WINDOW: u32 = 1 << 30;
/// Go's too.
const STREAM_WINDOW: u32 = 4 << 20;
const H2: &[u8] = b"h2";
const H1: &[u8] = b"http/1.1";

/// Finds out where a server is, when a new connection is needed.
pub type Locate<'a> = &'a (dyn Fn() -> Result<Address, String> + Send + Sync);

/// A server, what to trust there, and the connections that are open to it.
pub struct Server {
    way: Way,
    /// `Err`: why there is no speaking to it.
    tls: Result<Arc<ClientConfig>, String>,
    /// In its certificate.
    name: String,
    open: Mutex<Open>,
    /// Held while a further connection of HTTP/2 is made, so that requests that come at once share it.
    turn: tokio::sync::Mutex<()>,
    dials: Dials,
}

#[derive(Default)]
struct Open {
    /// With when they were last asked for.
    newer: Vec<(Address, Pool<Body>, Instant)>,
    older: Vec<(Address, Http1<Body>, Instant)>,
    /// Whom we were when they were opened.
    shown: Option<Arc<CertifiedKey>>,
}

impl Open {
    /// A Service's endpoints take turns, and come and go: those to an address that nobody has asked for in a while are let go.
    fn newer_to(&mut self, to: &Address) -> &mut Pool<Body> {
        let now = Instant::now();
        self.newer.retain(|(address, _, asked)| address == to || now - *asked < KEPT_FOR);
        let at = self.newer.iter().position(|(address, ..)| address == to).unwrap_or(self.newer.len());
        if at == self.newer.len() {
            self.newer.push((to.clone(), Pool::default(), now));
        }
        let (_, pool, asked) = &mut self.newer[at];
        *asked = now;
        pool
    }
}

enum Sender {
    Newer(Seat<Body>),
    Older(Http1<Body>),
}

/// The request, if nothing of it was sent, and why.
type Failure = (Option<Request<Body>>, String);

impl Server {
    /// `name` must be in its certificate. With `newer` it is offered HTTP/2.
    pub fn new(way: Way, name: String, trust: &Trust<'_>, newer: bool) -> Self {
        let protocols = if newer { &[H2, H1][..] } else { &[H1] };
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

    /// Why there is no speaking to it.
    pub fn fault(&self) -> Option<&str> {
        self.tls.as_ref().err().map(String::as_str)
    }

    fn open(&self) -> MutexGuard<'_, Open> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sends a request whose target is a path, and gives the answer when its headers are there. Connections are known by
    /// `to`, which is also the request's host if it names none; `locate` says where that is. One without a body is sent
    /// again if the server has turned it away, or if it only reads and a kept connection of HTTP/1.1 fails; of a body nothing is kept.
    ///
    /// # Errors
    /// What the transport says.
    pub async fn send(
        self: &Arc<Self>,
        to: &Address,
        locate: Locate<'_>,
        mut request: Request<Body>,
    ) -> Result<Response<Body>, String> {
        let mut retries = 0..RETRIES;
        loop {
            let (sender, was_open) = match self.take(to) {
                Some(sender) => (sender, true),
                None => (self.connect_in_turn(to, locate).await?, false),
            };
            let is_newer = matches!(sender, Sender::Newer(_));
            // HTTP/1.1 has no way to say that a request came too late. Each such failure uses up a kept connection.
            let repeats = was_open && !is_newer && request.method().is_safe();
            let copy = ((is_newer || repeats) && request.body().is_end_stream()).then(|| bodiless(&request));
            request = match (self.send_on(sender, to, request).await, copy) {
                (Ok(answer), _) => return Ok(answer),
                // One that is open may have been closed at the other end in this moment, and a new one may begin with a
                // GOAWAY: then the request comes back.
                (Err((Some(back), _)), _) if was_open || (is_newer && retries.next().is_some()) => back,
                (Err(_), Some(copy)) if repeats => copy,
                (Err((_, why)), Some(copy)) if is_turned_away(&why) && retries.next().is_some() => copy,
                (Err((_, why)), _) => return Err(why),
            };
        }
    }

    /// Sends a request that asks for another protocol, on a connection of its own.
    ///
    /// # Errors
    /// What the transport says.
    pub async fn upgrade(&self, to: &Address, request: Request<Body>) -> Result<Response<Incoming>, String> {
        let mut tls = ClientConfig::clone(self.tls.as_ref().map_err(Clone::clone)?);
        tls.alpn_protocols = vec![H1.to_vec()];
        once(&self.way, to, Some((Arc::new(tls), &self.name)), request).await
    }

    fn take(&self, to: &Address) -> Option<Sender> {
        // Connections of a certificate that has been replaced are not used again.
        let shown = self.tls.as_ref().ok().and_then(|tls| tls.client_auth_cert_resolver.resolve(&[], &[]));
        let mut open = self.open();
        let same = match (&open.shown, &shown) {
            (Some(before), Some(now)) => Arc::ptr_eq(before, now),
            (before, now) => before.is_none() && now.is_none(),
        };
        if !same {
            *open = Open { shown, ..Open::default() };
        }
        if let Some(seat) = open.newer_to(to).seat() {
            return Some(Sender::Newer(seat));
        }
        open.older.retain(|(_, sender, since)| !sender.is_closed() && since.elapsed() < KEPT_FOR);
        let at = open.older.iter().rposition(|(address, ..)| address == to)?;
        Some(Sender::Older(open.older.remove(at).1))
    }

    async fn send_on(
        self: &Arc<Self>,
        sender: Sender,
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
        let newer = matches!(sender, Sender::Newer(..));
        let uri = match newer {
            true => format!("https://{}{path}", host.to_str().unwrap_or_default()),
            false => path,
        };
        match uri.parse::<Uri>() {
            Ok(uri) => *request.uri_mut() = uri,
            Err(error) => return Err((None, format!("parse {uri:?}: {error}"))),
        }
        // What comes back keeps its host.
        let again = |request: Option<Request<Body>>| {
            request.map(|mut request| {
                request.headers_mut().insert(header::HOST, host.clone());
                request
            })
        };
        match sender {
            Sender::Newer(seat) => {
                let answer = seat.send(request).await.map_err(|failure| {
                    self.open().newer_to(to).forget(&seat);
                    let (request, why) = failed(failure);
                    (again(request), why)
                })?;
                let seated = move |error: hyper::Error| {
                    let _held = &seat;
                    BoxError::from(error)
                };
                Ok(answer.map(|content| content.map_err(seated).boxed_unsync()))
            }
            Sender::Older(sender) => {
                request.headers_mut().insert(header::HOST, host.clone());
                sender.ready().await;
                let answer = sender.send(request).await.map_err(failed)?;
                Ok(answer.map(|content| {
                    let mut kept = Kept { content, then: Some((self.clone(), to.clone(), sender)) };
                    if kept.content.is_end_stream() {
                        kept.rest();
                    }
                    kept.boxed_unsync()
                }))
            }
        }
    }

    /// Without a connection of HTTP/2 nobody waits for another: the server may speak none, or not be there.
    async fn connect_in_turn(self: &Arc<Self>, to: &Address, locate: Locate<'_>) -> Result<Sender, String> {
        let is_first = self.open().newer_to(to).is_empty();
        let _turn = match is_first {
            true => None,
            false => {
                let turn = timeout(OPENING, self.turn.lock()).await.map_err(|_| "dial tcp: i/o timeout")?;
                if let Some(sender) = self.take(to) {
                    return Ok(sender);
                }
                Some(turn)
            }
        };
        let (dialer, known_as, at) = (Arc::clone(self), to.clone(), locate()?);
        let dial = async move { dialer.connect(&known_as, &at).await };
        let (keeper, to) = (Arc::clone(self), to.clone());
        // One of HTTP/2 is in the pool already.
        let keep = move |late: Sender| {
            if let Sender::Older(sender) = late {
                keeper.rest(to, sender);
            }
        };
        self.dials.make(dial, keep).await
    }

    /// The connection waits for the next request.
    fn rest(&self, to: Address, sender: Http1<Body>) {
        let mut open = self.open();
        if open.older.len() < KEPT {
            open.older.push((to, sender, Instant::now()));
        }
    }

    async fn connect(&self, to: &Address, at: &Address) -> Result<Sender, String> {
        let tls = self.tls.as_ref().map_err(Clone::clone)?;
        let stream = self.way.connect(at).await?;
        let stream = wire::secure(stream, tls.clone(), &self.name).await?;
        let newer = stream.get_ref().1.alpn_protocol() == Some(H2);
        let stream = TokioIo::new(stream);
        if newer {
            let opening = Seat::<Body>::open(stream, |builder| {
                builder.timer(TokioTimer::new()).keep_alive_interval(SILENCE).keep_alive_timeout(PATIENCE);
                // Else spare ones would be found dead one after the other.
                builder.keep_alive_while_idle(true);
                builder
                    .initial_connection_window_size(CONNECTION_WINDOW)
                    .initial_stream_window_size(STREAM_WINDOW);
            });
            let opened = timeout(OPENING, opening).await.map_err(|_| "http2: client connection lost")?;
            let new = opened.map_err(|e| why(&e))?;
            return Ok(Sender::Newer(self.open().newer_to(to).keep(new)));
        }
        let (sender, connection) = http1::handshake(stream).await.map_err(|e| why(&e))?;
        Ok(Sender::Older(Http1::spawn(sender, async move { ended(connection.await) })))
    }
}

/// One request on a connection of its own, which may switch protocols. `tls`: with the name that must be in the server's
/// certificate; none: in the clear.
///
/// # Errors
/// What the transport says.
pub async fn once(
    way: &Way,
    to: &Address,
    tls: Option<(Arc<ClientConfig>, &str)>,
    request: Request<Body>,
) -> Result<Response<Incoming>, String> {
    once_on(way.connect(to).await?, tls, request).await
}

/// [`once`] on a connection that is there.
pub(crate) async fn once_on(
    mut stream: wire::Stream,
    tls: Option<(Arc<ClientConfig>, &str)>,
    request: Request<Body>,
) -> Result<Response<Incoming>, String> {
    if let Some((tls, name)) = tls {
        stream = Box::new(wire::secure(stream, tls, name).await?);
    }
    let (sender, connection) = http1::handshake(TokioIo::new(stream)).await.map_err(|e| why(&e))?;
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
        None => (None, why(&*failure.error)),
    }
}

fn ended(how: hyper::Result<()>) {
    if let Err(error) = how {
        tracing::debug!(%error, "a connection to another server ended");
    }
}

/// An answer on a connection that serves one request at a time: when all of it has been read, the connection waits for
/// the next request.
struct Kept {
    content: Incoming,
    then: Option<(Arc<Server>, Address, Http1<Body>)>,
}

impl Kept {
    fn rest(&mut self) {
        if let Some((server, to, sender)) = self.then.take() {
            server.rest(to, sender);
        }
    }
}

impl http_body::Body for Kept {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let polled = Pin::new(&mut self.content).poll_frame(context);
        match &polled {
            Poll::Ready(Some(Err(_))) => self.then = None,
            // One in chunks does not know its end before.
            Poll::Ready(None) => self.rest(),
            Poll::Ready(_) if self.content.is_end_stream() => self.rest(),
            _ => {}
        }
        polled.map_err(Into::into)
    }

    fn is_end_stream(&self) -> bool {
        self.content.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.content.size_hint()
    }
}

/// What [`why`] says of a connection that was closed without a word.
pub(crate) const CUT_OFF: &str = "unexpected EOF";

/// In Go's words, as far as there are any.
pub fn why(error: &(dyn std::error::Error + 'static)) -> String {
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
    // The text of rustls for a server that has died sends people to its manual.
    match cause.downcast_ref::<std::io::Error>().map(std::io::Error::kind) {
        Some(std::io::ErrorKind::UnexpectedEof) => CUT_OFF.to_owned(),
        _ => cause.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Error, ErrorKind};

    use super::{Address, KEPT_FOR, Open, why};

    #[tokio::test(start_paused = true)]
    async fn an_address_that_is_asked_no_more_is_let_go() {
        let mut open = Open::default();
        for (port, expect) in [(1, vec![1]), (2, vec![1, 2]), (2, vec![2]), (1, vec![2, 1])] {
            open.newer_to(&Address { host: "h".into(), port });
            let kept: Vec<u16> = open.newer.iter().map(|(address, ..)| address.port).collect();
            assert_eq!(kept, expect);
            tokio::time::advance(KEPT_FOR * 2 / 3).await;
        }
    }

    #[test]
    fn an_end_without_a_word() {
        assert_eq!(why(&Error::new(ErrorKind::UnexpectedEof, "see the manual")), "unexpected EOF");
        assert_eq!(why(&Error::other("no")), "no");
    }
}
