//! The gRPC channel: one connection that all calls share. When it breaks, the next call reconnects, possibly
//! to another member.

use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use clock::Backoff;
use futures::future::BoxFuture;
use http::uri::{Authority, Scheme};
use http::{HeaderValue, Request, Response, Uri};
use http_body_util::{BodyExt as _, Full};
use http_plumbing::client::{Http2, Sender};
use hyper::body::Incoming;
use hyper::client::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use rustls::pki_types::ServerName;
use tokio::net::UnixStream;
use tokio_rustls::TlsConnector;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::{Code, Status};

use super::endpoint::{Address, Endpoint};
use super::{Config, Error};
use crate::boxed_stream::BoxedStream;
use crate::proto::etcdserverpb::AuthenticateRequest;
use crate::proto::etcdserverpb::auth_client::AuthClient;
use crate::sync::Mutex;

type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// The back-off after all endpoints have failed.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(25), Duration::from_secs(2));
/// Servers close connections that ping more often than this.
const MIN_KEEP_ALIVE: Duration = Duration::from_secs(10);
/// HTTP/2 flow-control windows, per stream and per connection.
const STREAM_WINDOW: u32 = 4 << 20;
const WINDOW: u32 = 16 << 20;
/// The calls with streaming requests, which cannot be buffered for a retry.
const STREAMING_CALLS: [&str; 2] = ["/etcdserverpb.Watch/Watch", "/etcdserverpb.Lease/LeaseKeepAlive"];
/// The server's errors for an expired token, a token that predates a change of users or roles, and a missing
/// token.
const STALE_TOKEN_ERRORS: [&str; 3] = [
    "etcdserver: invalid auth token",
    "etcdserver: revision of auth store is old",
    "etcdserver: user name is empty",
];

/// The transport of the generated clients. Clones share the connection.
///
/// A call waits until a member is reachable, or until its caller gives up. It is sent twice only if its token
/// was rejected.
#[derive(Clone)]
pub struct Channel {
    inner: Arc<Inner>,
    /// Set for the call that fetches the token.
    without_token: bool,
}

struct Inner {
    config: Config,
    endpoints: Vec<Endpoint>,
    state: Mutex<State>,
    /// Held while connecting or fetching a token, so that concurrent calls share the result.
    dialing: tokio::sync::Mutex<()>,
    authenticating: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct State {
    /// The endpoint to try first.
    next: usize,
    live: Option<Connection>,
    /// The number of connections opened so far.
    made: u64,
    /// Why the last attempt to connect failed.
    failure: Option<String>,
    token: Token,
}

#[derive(Default, Clone)]
enum Token {
    #[default]
    Unknown,
    /// The cluster requires no token.
    None,
    Is(HeaderValue),
}

#[derive(Clone)]
struct Connection {
    number: u64,
    sender: Http2<Body>,
    scheme: Scheme,
    authority: Authority,
}

impl Channel {
    pub(super) fn new(config: Config) -> Result<Channel, Error> {
        let parse = |text: &String| {
            let text = text.trim();
            Endpoint::parse(text).map_err(|what| Error::Config(format!("endpoint {text:?}: {what}")))
        };
        let endpoints = config.endpoints.iter().map(parse).collect::<Result<Vec<_>, _>>()?;
        if endpoints.is_empty() {
            return Err(Error::Config("at least one endpoint is required".into()));
        }
        if endpoints.iter().any(|endpoint| endpoint.tls.unwrap_or(config.tls.is_set())) {
            // Report bad certificate files early.
            config.tls.client_config()?;
        }
        let inner = Inner {
            config,
            endpoints,
            state: Mutex::default(),
            dialing: tokio::sync::Mutex::default(),
            authenticating: tokio::sync::Mutex::default(),
        };
        Ok(Channel { inner: Arc::new(inner), without_token: false })
    }

    /// The error of the last attempt to connect, or `None` if it succeeded.
    pub(super) fn failure(&self) -> Option<String> {
        self.inner.state.lock().failure.clone()
    }

    pub(super) fn connections(&self) -> u64 {
        self.inner.state.lock().made
    }

    /// Switches later calls to the next endpoint, if there are several.
    pub(super) fn leave(&self) {
        let number = self.inner.state.lock().live.as_ref().map(|live| live.number);
        if let Some(number) = number {
            self.inner.leave(number);
        }
    }

    /// The token for the configured user, if the cluster requires one.
    pub(super) async fn token(&self) -> Result<Option<HeaderValue>, Status> {
        let Some((name, password)) = &self.inner.config.user else { return Ok(None) };
        let known = || match self.inner.state.lock().token.clone() {
            Token::Unknown => None,
            Token::None => Some(None),
            Token::Is(token) => Some(Some(token)),
        };
        if let Some(token) = known() {
            return Ok(token);
        }
        let _guard = self.inner.authenticating.lock().await;
        if let Some(token) = known() {
            return Ok(token);
        }
        let channel = Channel { inner: Arc::clone(&self.inner), without_token: true };
        let request = AuthenticateRequest { name: name.clone(), password: password.clone() };
        let token = match AuthClient::new(channel).authenticate(request).await {
            Ok(result) => {
                let token = HeaderValue::try_from(result.into_inner().token)
                    .map_err(|_| Status::internal("the member's auth token is not a valid header value"))?;
                Some(token)
            }
            Err(status) if status.message() == "etcdserver: authentication is not enabled" => None,
            Err(status) => return Err(status),
        };
        self.inner.state.lock().token = token.clone().map_or(Token::None, Token::Is);
        Ok(token)
    }

    /// Drops the token if this error message calls for a new one. Returns true if a retry is worthwhile.
    pub(super) fn forget_stale_token(&self, refusal: &str) -> bool {
        let stale =
            self.inner.config.user.is_some() && STALE_TOKEN_ERRORS.iter().any(|text| refusal.ends_with(text));
        if stale {
            self.inner.state.lock().token = Token::Unknown;
        }
        stale
    }

    /// Sends a request, and retries with a new token if the old one is rejected. A rejected request had no
    /// effect.
    async fn send_renewing(self, request: Request<Body>) -> Result<Response<Incoming>, Status> {
        if self.without_token
            || self.inner.config.user.is_none()
            || STREAMING_CALLS.contains(&request.uri().path())
        {
            return self.send(request).await;
        }
        let (parts, body) = request.into_parts();
        let message = body.collect().await?.to_bytes();
        let first = Request::from_parts(parts.clone(), Body::new(Full::new(message.clone())));
        let response = self.send(first).await?;
        let refusal = Status::from_header_map(response.headers());
        if refusal.is_some_and(|refusal| self.forget_stale_token(refusal.message())) {
            return self.send(Request::from_parts(parts, Body::new(Full::new(message)))).await;
        }
        Ok(response)
    }

    async fn send(&self, mut request: Request<Body>) -> Result<Response<Incoming>, Status> {
        if !self.without_token
            && let Some(token) = self.token().await?
        {
            request.headers_mut().insert("token", token);
        }
        loop {
            let live = self.inner.connection().await;
            address(&mut request, &live)?;
            match live.sender.send(request).await {
                Ok(response) => {
                    self.look_at(&response, live.number);
                    return Ok(response);
                }
                // The connection was already closed, and the request was not sent.
                Err(failure) => match failure.unsent {
                    Some(unsent) => {
                        self.inner.forget(live.number);
                        request = *unsent;
                    }
                    None => return Err(Status::unavailable(chain(&*failure.error))),
                },
            }
        }
    }

    /// Inspects an error response, which may mean that the next call should be sent differently.
    fn look_at(&self, response: &Response<Incoming>, number: u64) {
        let code = response.headers().get("grpc-status").map(|status| Code::from_bytes(status.as_bytes()));
        match code {
            Some(Code::Unavailable) => self.inner.leave(number),
            Some(Code::Unauthenticated) => self.inner.state.lock().token = Token::Unknown,
            _ => {}
        }
    }
}

impl Service<Request<Body>> for Channel {
    type Response = Response<Incoming>;
    type Error = Status;
    type Future = BoxFuture<'static, Result<Response<Incoming>, Status>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Status>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        Box::pin(self.clone().send_renewing(request))
    }
}

/// HTTP/2 needs the full URI, but the generated clients supply only the path.
fn address(request: &mut Request<Body>, live: &Connection) -> Result<(), Status> {
    let mut parts = request.uri().clone().into_parts();
    parts.scheme = Some(live.scheme.clone());
    parts.authority = Some(live.authority.clone());
    *request.uri_mut() = Uri::from_parts(parts).map_err(|error| Status::internal(error.to_string()))?;
    Ok(())
}

impl Inner {
    /// Switches later calls to the next endpoint. The connection's open streams continue.
    fn leave(&self, number: u64) {
        let mut state = self.state.lock();
        if self.endpoints.len() > 1 && state.live.as_ref().is_some_and(|live| live.number == number) {
            state.live = None;
            state.next = (state.next + 1) % self.endpoints.len();
        }
    }

    fn forget(&self, number: u64) {
        let mut state = self.state.lock();
        if state.live.as_ref().is_some_and(|live| live.number == number) {
            state.live = None;
        }
    }

    fn live(&self) -> Option<Connection> {
        self.state.lock().live.clone().filter(|live| !live.sender.is_closed())
    }

    async fn connection(&self) -> Connection {
        if let Some(live) = self.live() {
            return live;
        }
        let _guard = self.dialing.lock().await;
        if let Some(live) = self.live() {
            return live;
        }
        let mut backoff = BACKOFF;
        loop {
            for _ in &self.endpoints {
                let next = self.state.lock().next;
                let Some(endpoint) = self.endpoints.get(next) else { continue };
                let made = tokio::time::timeout(self.config.connect_timeout, self.dial(endpoint)).await;
                let mut state = self.state.lock();
                let failure = match made {
                    Ok(Ok((sender, scheme, authority))) => {
                        state.made += 1;
                        state.failure = None;
                        let live = Connection { number: state.made, sender, scheme, authority };
                        state.live = Some(live.clone());
                        return live;
                    }
                    Ok(Err(error)) => chain(&*error),
                    Err(_) => "timed out".to_owned(),
                };
                state.failure = Some(format!("connecting to {}: {failure}", endpoint.authority()));
                state.next = (next + 1) % self.endpoints.len();
            }
            tokio::time::sleep(backoff.next_without_jitter()).await;
        }
    }

    async fn dial(&self, endpoint: &Endpoint) -> Result<(Http2<Body>, Scheme, Authority), BoxError> {
        let stream: BoxedStream = match &endpoint.address {
            Address::Tcp { host, port } => Box::new(linux::tcp::connect(host, *port).await?),
            Address::Unix(path) => Box::new(UnixStream::connect(path).await?),
        };
        let authority = endpoint.authority().parse()?;
        if !endpoint.tls.unwrap_or(self.config.tls.is_set()) {
            return Ok((self.handshake(stream).await?, Scheme::HTTP, authority));
        }
        let tls = &self.config.tls;
        let name = tls.server_name.as_deref().unwrap_or(endpoint.server_name());
        let name = ServerName::try_from(name.to_owned())?;
        let stream = TlsConnector::from(Arc::new(tls.client_config()?)).connect(name, stream).await?;
        Ok((self.handshake(Box::new(stream)).await?, Scheme::HTTPS, authority))
    }

    async fn handshake(&self, stream: BoxedStream) -> Result<Http2<Body>, BoxError> {
        let (sender, connection) = http2::Builder::new(TokioExecutor::new())
            .timer(TokioTimer::new())
            .keep_alive_interval(self.config.keep_alive.max(MIN_KEEP_ALIVE))
            .keep_alive_timeout(self.config.keep_alive_timeout)
            .initial_stream_window_size(STREAM_WINDOW)
            .initial_connection_window_size(WINDOW)
            .handshake(TokioIo::new(stream))
            .await?;
        Ok(Sender::spawn(sender, async move {
            if let Err(error) = connection.await {
                tracing::debug!(error = chain(&error), "connection to etcd closed");
            }
        }))
    }
}

/// An error with its causes on one line.
fn chain(error: &(dyn std::error::Error + 'static)) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        let more = error.to_string();
        if !text.contains(&more) {
            text = format!("{text}: {more}");
        }
        cause = error.source();
    }
    text
}
