//! The HTTP and HTTPS transport. Requests share HTTP/2 connections, with a fallback to HTTP/1.1.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use http::uri::{PathAndQuery, Scheme};
use http::{HeaderMap, HeaderValue, Request, Response, Uri, header};
use http_body_util::{BodyExt, Full};
use http_plumbing::client::{
    Dials, Failure, Http1, IdleConnections, Pool, PooledBody, RETRIES, Sender, StreamSlot,
};
use hyper::client::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use rustls::client::ResolvesClientCert;
use tokio::time::Instant;
use tokio_rustls::TlsConnector;

use super::proxy::{Link, Proxy};
use super::{Body, Dial, Transport, TransportError, Wire, tls};
use crate::kubeconfig::{Access, Stamp};
use crate::plugin::ExecCredentials;

/// client-go's dial timeout.
const DIAL_TIMEOUT: Duration = Duration::from_secs(30);
const DIAL_TIMEOUT_MESSAGE: &str = "no response within 30 s";
/// The timeout for response headers. An API server times out after one minute, so waiting much longer is
/// pointless.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(120);
/// How often a request checks the token and certificate files for changes. A short-lived certificate is renewed only
/// seconds before it expires.
const RELOAD_INTERVAL: Duration = Duration::from_secs(1);
/// The maximum number of idle HTTP/1.1 connections.
const MAX_IDLE_CONNECTIONS: usize = 16;
/// A stream's window is Go's.
const API_WINDOWS: Windows = Windows { stream: 4 << 20, connection: 16 << 20 };
/// One download reaches 1.3 Gbit/s with a round trip of 100 ms.
const DOWNLOAD_WINDOWS: Windows = Windows { stream: 16 << 20, connection: 32 << 20 };

/// HTTP/2's receive windows, in bytes. A server sends at most one window per round trip, and a slow reader
/// makes the client buffer that much.
#[derive(Clone, Copy)]
struct Windows {
    stream: u32,
    connection: u32,
}

/// A transport to one server. Connections are opened on demand and shared. They are replaced when they break,
/// or when a certificate changes in its file or from a plugin.
pub struct HttpTransport {
    inner: Arc<Inner>,
}

struct Inner {
    access: Access,
    scheme: Scheme,
    host: String,
    port: u16,
    authority: String,
    prefix: String,
    proxy: Option<Proxy>,
    custom_dialer: Option<Dial>,
    windows: Windows,
    state: Mutex<State>,
    /// Locked while dialing, so that concurrent requests share one connection.
    dialing: tokio::sync::Mutex<()>,
    dials: Dials,
}

struct State {
    tls: Option<TlsConnector>,
    /// The certificate in `tls`, if it is a plugin's.
    shown: Option<Arc<dyn ResolvesClientCert>>,
    bearer: Option<HeaderValue>,
    stamps: Vec<Stamp>,
    looked: Instant,
    shared: Pool<Full<Bytes>>,
    idle: IdleConnections<(), Http1<Full<Bytes>>>,
}

impl State {
    /// New requests use new connections. Streams on the old ones run to completion.
    fn connect_anew(&mut self, tls: TlsConnector) {
        if self.tls.is_some() {
            self.tls = Some(tls);
            self.shared = Pool::default();
            self.idle.forget(&());
        }
    }
}

type Connection = http_plumbing::client::Connection<Full<Bytes>>;

impl HttpTransport {
    /// Reads certificates and token; connects at the first request.
    pub fn new(access: Access) -> Result<HttpTransport, TransportError> {
        HttpTransport::through(access, None)
    }

    /// As [`HttpTransport::new`], with an optional custom dialer, which overrides the configured proxy.
    pub fn through(access: Access, custom_dialer: Option<Dial>) -> Result<HttpTransport, TransportError> {
        HttpTransport::with_windows(access, custom_dialer, API_WINDOWS)
    }

    /// As [`HttpTransport::new`], for large responses from a distant server, such as layers and backups.
    pub fn for_downloads(access: Access) -> Result<HttpTransport, TransportError> {
        HttpTransport::with_windows(access, None, DOWNLOAD_WINDOWS)
    }

    fn with_windows(
        access: Access,
        custom_dialer: Option<Dial>,
        windows: Windows,
    ) -> Result<HttpTransport, TransportError> {
        let server: Uri = access
            .server
            .parse()
            .map_err(|error| TransportError::config("reading the server's URL", error))?;
        let invalid = |what: &str| TransportError::config("reading the server's URL", what.to_owned());
        let scheme = server.scheme().cloned().ok_or_else(|| invalid("it has no scheme"))?;
        let host = server.host().ok_or_else(|| invalid("it has no host"))?;
        let port = server.port_u16().unwrap_or(if scheme == Scheme::HTTPS { 443 } else { 80 });
        let has_proxy = custom_dialer.is_none() && !access.proxy_url.is_empty();
        let proxy = has_proxy.then(|| Proxy::parse(&access.proxy_url)).transpose();
        let inner = Inner {
            proxy: proxy.map_err(|error| TransportError::config("reading the proxy's URL", error))?,
            host: host.trim_start_matches('[').trim_end_matches(']').to_owned(),
            custom_dialer,
            windows,
            port,
            authority: server.authority().map(ToString::to_string).unwrap_or_default(),
            prefix: server.path().trim_end_matches('/').to_owned(),
            state: Mutex::new(State {
                tls: if scheme == Scheme::HTTPS { Some(connector(&access, None)?) } else { None },
                shown: None,
                bearer: access.bearer()?,
                stamps: access.stamps(),
                looked: Instant::now(),
                shared: Pool::default(),
                idle: IdleConnections::new(MAX_IDLE_CONNECTIONS),
            }),
            scheme,
            access,
            dialing: tokio::sync::Mutex::new(()),
            dials: Dials::default(),
        };
        Ok(HttpTransport { inner: Arc::new(inner) })
    }

    /// Sends a request with an `Upgrade` header on an HTTP/1.1 connection of its own, with the same proxy and
    /// credentials as any other. After a 101 response, `hyper::upgrade::on` yields the connection.
    pub async fn send_upgrade(&self, mut request: Request<Bytes>) -> Result<Response<Body>, TransportError> {
        let inner = &self.inner;
        let issued = inner.authorize(request.headers_mut()).await?;
        let dialed = tokio::time::timeout(DIAL_TIMEOUT, inner.dial_for_upgrade()).await;
        let stream = dialed.unwrap_or_else(|_| Err(DIAL_TIMEOUT_MESSAGE.into())).map_err(|source| {
            TransportError::Connect { address: format!("{}:{}", inner.host, inner.port), source }
        })?;
        let (mut sender, connection) =
            http1::handshake(TokioIo::new(stream)).await.map_err(TransportError::exchange)?;
        tasks::spawn(connection.with_upgrades());
        let sending = sender.send_request(inner.address(&request, false, None));
        let response = tokio::time::timeout(RESPONSE_TIMEOUT, sending)
            .await
            .map_err(|_| TransportError::exchange("no response within 120 s"))?
            .map_err(TransportError::exchange)?;
        if let Some(issued) = &issued {
            issued.record_status(response.status());
        }
        Ok(response.map(|body| body.map_err(super::BoxError::from).boxed_unsync()))
    }
}

impl Transport for HttpTransport {
    fn send(&self, request: Request<Bytes>) -> BoxFuture<'static, Result<Response<Body>, TransportError>> {
        let inner = self.inner.clone();
        Box::pin(async move { inner.send(request).await })
    }
}

fn connector(
    access: &Access,
    shown: Option<&Arc<dyn ResolvesClientCert>>,
) -> Result<TlsConnector, TransportError> {
    let mut config = tls::client_config(access)?;
    if let Some(shown) = shown {
        config.client_auth_cert_resolver = Arc::clone(shown);
    }
    Ok(TlsConnector::from(Arc::new(config)))
}

impl Inner {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(|poisoned| poisoned.into_inner())
    }

    async fn send(self: Arc<Self>, mut request: Request<Bytes>) -> Result<Response<Body>, TransportError> {
        let issued = self.authorize(request.headers_mut()).await?;
        let mut retried = false;
        let mut retries = 0..RETRIES;
        loop {
            let ready = self.ready();
            let was_open = ready.is_some();
            let connection = match ready {
                Some(connection) => connection,
                None => self.connect().await?,
            };
            let result = tokio::time::timeout(RESPONSE_TIMEOUT, self.exchange(connection, &request)).await;
            match result.map_err(|_| TransportError::exchange("no response within 120 s"))? {
                // The connection was closed before the request was sent, so a retry is safe. A server that
                // stops leaves many such connections in the pool, and each fails once.
                Err(failure) if failure.unsent.is_some() && (was_open || !retried) => retried |= !was_open,
                Err(failure) if failure.is_refused() && retries.next().is_some() => {}
                Err(failure) => return Err(TransportError::exchange(failure.error)),
                Ok(response) => {
                    if let Some(issued) = &issued {
                        issued.record_status(response.status());
                    }
                    return Ok(response);
                }
            }
        }
    }

    /// Brings the credentials up to date. Returns a plugin's, which must be told the response's status.
    async fn authorize(
        &self,
        headers: &mut HeaderMap,
    ) -> Result<Option<Arc<ExecCredentials>>, TransportError> {
        self.reload_credentials();
        let issued = match &self.access.plugin {
            Some(plugin) if !headers.contains_key(header::AUTHORIZATION) => Some(plugin.credentials().await?),
            _ => None,
        };
        if let Some(issued) = &issued {
            issued.authorize(headers);
            self.show(issued.identity())?;
        }
        Ok(issued)
    }

    /// Makes new connections present this plugin certificate, or none.
    fn show(&self, identity: Option<&Arc<dyn ResolvesClientCert>>) -> Result<(), TransportError> {
        let address = |one: &Arc<dyn ResolvesClientCert>| Arc::as_ptr(one).cast::<()>();
        let mut state = self.state();
        if state.shown.as_ref().map(address) != identity.map(address) {
            state.connect_anew(connector(&self.access, identity)?);
            state.shown = identity.cloned();
        }
        Ok(())
    }

    /// Reloads the credential files if they have changed. On a read error the old credentials stay: a file
    /// that is being replaced will be complete at the next check.
    fn reload_credentials(&self) {
        let mut state = self.state();
        if state.looked.elapsed() < RELOAD_INTERVAL {
            return;
        }
        state.looked = Instant::now();
        let stamps = self.access.stamps();
        if stamps == state.stamps {
            return;
        }
        match (self.access.bearer(), connector(&self.access, state.shown.as_ref())) {
            (Ok(bearer), Ok(tls)) => {
                state.bearer = bearer;
                state.stamps = stamps;
                state.connect_anew(tls);
            }
            (Err(error), _) | (_, Err(error)) => {
                tracing::warn!(%error, "cannot reload the credentials; keeping the old ones");
            }
        }
    }

    fn ready(&self) -> Option<Connection> {
        let mut state = self.state();
        if let Some(seat) = state.shared.reserve() {
            return Some(Connection::Http2(seat));
        }
        state.idle.take(&(), |sender| sender.is_ready()).map(Connection::Http1)
    }

    async fn connect(self: &Arc<Self>) -> Result<Connection, TransportError> {
        // The timeout includes waiting for the dial lock. Otherwise the hundredth request would wait for a
        // hundred attempts.
        let made = tokio::time::timeout(DIAL_TIMEOUT, self.dial_in_turn()).await;
        let fail =
            |source| TransportError::Connect { address: format!("{}:{}", self.host, self.port), source };
        match made {
            Ok(Ok(connection)) => Ok(connection),
            Ok(Err(source)) => Err(fail(source)),
            Err(_) => Err(fail(DIAL_TIMEOUT_MESSAGE.into())),
        }
    }

    async fn dial_in_turn(self: &Arc<Self>) -> Result<Connection, super::BoxError> {
        let _turn = self.dialing.lock().await;
        if let Some(ready) = self.ready() {
            return Ok(ready);
        }
        let (dialer, keeper) = (Arc::clone(self), Arc::clone(self));
        let dial = async move {
            tokio::time::timeout(DIAL_TIMEOUT, dialer.dial())
                .await
                .unwrap_or_else(|_| Err(DIAL_TIMEOUT_MESSAGE.into()))
        };
        // An HTTP/2 connection is already in the pool.
        let keep = move |late: Connection| {
            if let Connection::Http1(sender) = late {
                keeper.state().idle.put((), sender);
            }
        };
        self.dials.make(dial, keep).await
    }

    /// The proxy, if it forwards plain HTTP requests, which need no tunnel.
    fn reader(&self) -> Option<&Proxy> {
        self.proxy.as_ref().filter(|proxy| proxy.speaks_http() && self.scheme != Scheme::HTTPS)
    }

    /// Connects to the server, or to the `reader` proxy.
    async fn link(&self, reader: Option<&Proxy>) -> Result<Link, super::BoxError> {
        // Boxed, so that the proxy handshake does not enlarge every request's future.
        Ok(match (&self.custom_dialer, &self.proxy) {
            (Some(custom_dialer), _) => Link::Right(custom_dialer(self.host.clone(), self.port).await?),
            (None, None) => Link::Left(linux::tcp::connect(&self.host, self.port).await?),
            (None, Some(proxy)) if reader.is_some() => Box::pin(proxy.connect(&self.access)).await?,
            (None, Some(proxy)) => Box::pin(proxy.tunnel(&self.access, &self.host, self.port)).await?,
        })
    }

    /// Always tunnels through a proxy, because one that reads requests drops the `Upgrade` header.
    async fn dial_for_upgrade(&self) -> Result<Box<dyn Wire>, super::BoxError> {
        let stream = self.link(None).await?;
        let tls = self.state().tls.clone();
        let Some(tls) = tls else { return Ok(Box::new(stream)) };
        let mut config = rustls::ClientConfig::clone(tls.config());
        config.alpn_protocols = vec![b"http/1.1".to_vec()];
        let name = tls::server_name(&self.access, &self.host)?;
        Ok(Box::new(TlsConnector::from(Arc::new(config)).connect(name, stream).await?))
    }

    async fn dial(&self) -> Result<Connection, super::BoxError> {
        let stream = self.link(self.reader()).await?;
        let tls = self.state().tls.clone();
        let Some(tls) = tls else {
            return http1_connection(Box::new(stream)).await;
        };
        let stream = tls.connect(tls::server_name(&self.access, &self.host)?, stream).await?;
        if stream.get_ref().1.alpn_protocol() != Some(b"h2") {
            return http1_connection(Box::new(stream)).await;
        }
        let opening = StreamSlot::<Full<Bytes>>::open(TokioIo::new(stream), |builder| {
            builder
                .timer(TokioTimer::new())
                .keep_alive_interval(Duration::from_secs(30))
                .keep_alive_timeout(Duration::from_secs(15))
                // hyper also considers a connection idle if it accepts no new requests and has one watch
                // left.
                .keep_alive_while_idle(true)
                .initial_stream_window_size(self.windows.stream)
                .initial_connection_window_size(self.windows.connection);
        });
        let new = opening.await?;
        Ok(Connection::Http2(self.state().shared.insert(new)))
    }

    async fn exchange(
        self: &Arc<Self>,
        connection: Connection,
        request: &Request<Bytes>,
    ) -> Result<Response<Body>, Failure<Full<Bytes>>> {
        let request = self.address(request, matches!(connection, Connection::Http2(_)), self.reader());
        match connection {
            Connection::Http2(seat) => {
                let response = seat.send(request).await.inspect_err(|failure| {
                    // The retry must not use the same connection.
                    if failure.is_refused() {
                        self.state().shared.forget(&seat);
                    }
                })?;
                Ok(response.map(|body| seat.hold_for(body).boxed_unsync()))
            }
            Connection::Http1(sender) => {
                sender.ready().await;
                let response = sender.send(request).await?;
                let inner = self.clone();
                let release = move || inner.state().idle.put((), sender);
                Ok(response.map(|body| PooledBody::new(body, release).boxed_unsync()))
            }
        }
    }

    /// Completes a request with the server address, path prefix, token and impersonation headers.
    fn address(
        &self,
        request: &Request<Bytes>,
        absolute: bool,
        reader: Option<&Proxy>,
    ) -> Request<Full<Bytes>> {
        let mut parts = request.clone().into_parts();
        let path = parts.0.uri.path_and_query().map_or("/", PathAndQuery::as_str);
        let path = format!("{}{path}", self.prefix);
        if let Some(credentials) = reader.and_then(|proxy| proxy.authorization.clone()) {
            parts.0.headers.insert(header::PROXY_AUTHORIZATION, credentials);
        }
        let uri = if absolute || reader.is_some() {
            Uri::builder()
                .scheme(self.scheme.clone())
                .authority(self.authority.as_str())
                .path_and_query(path)
                .build()
        } else {
            Uri::builder().path_and_query(path).build()
        };
        if let Ok(uri) = uri {
            parts.0.uri = uri;
        }
        if !absolute && let Ok(host) = HeaderValue::from_str(&self.authority) {
            parts.0.headers.insert(header::HOST, host);
        }
        if !parts.0.headers.contains_key(header::AUTHORIZATION)
            && let Some(bearer) = self.state().bearer.clone()
        {
            parts.0.headers.insert(header::AUTHORIZATION, bearer);
        }
        self.access.impersonate(&mut parts.0.headers);
        Request::from_parts(parts.0, Full::new(parts.1))
    }
}

/// The stream is boxed, because hyper's client is compiled again for each type of stream.
async fn http1_connection(stream: Box<dyn Wire>) -> Result<Connection, super::BoxError> {
    let (sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
    Ok(Connection::Http1(Sender::spawn(sender, connection)))
}
