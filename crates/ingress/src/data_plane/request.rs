//! The path of one request: validation, routing, filters, forwarding, and the record of it.

use std::borrow::Cow;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use http::header::{self, HeaderMap, HeaderValue};
use http::uri::Authority;
use http::{Method, Request, Response, StatusCode, Uri, Version};
use http_body::Body as _;
use hyper::body::Incoming;
use percent_encoding::percent_decode_str;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Instant;

use super::body::{Content, ResponseBody};
use super::connection::Connection;
use super::origin::Origin;
use super::rate_limit::Slot;
use super::{filters, forward};
use crate::lock;
use crate::model::{ACME_CHALLENGES, RequestView, Route, TlsAction};

/// nginx's status for a client that left before its response.
const CLIENT_CLOSED: u16 = 499;
/// ingress-nginx's default.
const HSTS: &str = "max-age=31536000; includeSubDomains";

/// A request in progress. It is counted and logged when dropped, which is when its response has ended.
pub struct Exchange {
    pub connection: Arc<Connection>,
    pub origin: Origin,
    pub route: Option<Arc<Route>>,
    pub endpoint: Option<SocketAddr>,
    pub bytes_sent: u64,
    pub request_id: HeaderValue,
    pub method: Method,
    /// Its share of the client's limit for the Ingress.
    pub slot: Option<Slot>,
    begin: Instant,
    uri: Uri,
    version: Version,
    host: String,
    status: u16,
    permit: Option<OwnedSemaphorePermit>,
}

impl Drop for Exchange {
    fn drop(&mut self) {
        self.connection.end_request();
        let (state, seconds) = (&self.connection.state, self.begin.elapsed().as_secs_f64());
        let source = self.route.as_ref().map(|route| &route.source);
        state.routing.metrics.observe(source, self.status, seconds, self.bytes_sent);
        if let Some(log) = &state.config.access_log {
            let line = serde_json::json!({
                "time": state.config.clock.now().to_string(),
                "client": self.origin.client,
                "method": self.method.as_str(),
                "host": self.host,
                // Without the query, which often has tokens in it.
                "path": self.uri.path(),
                "protocol": format!("{:?}", self.version),
                "status": self.status,
                "bytes": self.bytes_sent,
                "seconds": seconds,
                "route": source.map(ToString::to_string),
                "endpoint": self.endpoint,
                "requestId": String::from_utf8_lossy(self.request_id.as_bytes()),
            });
            log(&format!("{line}\n"));
        }
    }
}

/// What a valid request asks for.
pub struct Target {
    /// As the client sent it, perhaps with a port. An HTTP/1.0 client may send none.
    pub authority: Option<Authority>,
    /// Decoded, and without repeated slashes: what routes match.
    pub path: Vec<u8>,
}

/// A response of the proxy's own.
pub fn respond(status: StatusCode) -> Response<Content> {
    let text = format!("{status}\n");
    let mut response = Response::new(Content::Own((status != StatusCode::NO_CONTENT).then(|| text.into())));
    *response.status_mut() = status;
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("text/plain"));
    response
}

pub async fn handle(connection: Arc<Connection>, request: Request<Incoming>) -> Response<ResponseBody> {
    let trusted = &connection.state.config.front_proxies.forwarded_headers;
    let mut exchange = Exchange {
        origin: connection.origin.of_request(request.headers(), trusted),
        permit: connection.begin_request(),
        request_id: connection.state.request_ids.for_request(request.headers()),
        connection,
        route: None,
        endpoint: None,
        bytes_sent: 0,
        slot: None,
        begin: Instant::now(),
        method: request.method().clone(),
        uri: request.uri().clone(),
        version: request.version(),
        host: String::new(),
        status: CLIENT_CLOSED,
    };
    let response = match validate(&request, &exchange.connection) {
        Ok(target) => route(&mut exchange, request, target).await,
        Err(status) => {
            let mut response = respond(status);
            if request.version() < Version::HTTP_2 {
                response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
            }
            response
        }
    };
    exchange.status = response.status().as_u16();
    response.map(|content| ResponseBody::new(content, exchange))
}

async fn route(exchange: &mut Exchange, request: Request<Incoming>, target: Target) -> Response<Content> {
    let connection = exchange.connection.clone();
    exchange.host =
        target.authority.as_ref().map_or("", Authority::host).trim_end_matches('.').to_ascii_lowercase();
    if exchange.permit.is_none() {
        return respond(StatusCode::SERVICE_UNAVAILABLE);
    }
    if let Some(response) = acme_response(&connection, &target.path) {
        return Response::new(Content::Own(Some(response.into())));
    }
    let (method, headers, query) =
        (request.method(), request.headers(), request.uri().query().unwrap_or_default());
    let view = RequestView { path: &target.path, method, headers, query };
    let found = connection.state.routing.table().route(connection.port, &exchange.host, &view);
    let is_for_stream = || {
        let action = connection.state.routing.table().tls_action(connection.port, &exchange.host);
        matches!(action, TlsAction::PassThrough(_) | TlsAction::Terminate(_))
    };
    if connection.port.is_tls()
        && found.as_ref().map_or_else(is_for_stream, |(host, _)| host.passthrough.is_some())
    {
        // The client has reused a connection to another host. This status makes it open a new one.
        return respond(StatusCode::MISDIRECTED_REQUEST);
    }
    let Some((host, route)) = &found else { return respond(StatusCode::NOT_FOUND) };
    exchange.route = Some(route.clone());
    let timeouts = route.timeouts;
    connection
        .allow_silence(timeouts.connect * forward::MAX_ATTEMPTS as u32 + timeouts.read.max(timeouts.send));

    let ((mut head, body), mut effects) = (request.into_parts(), filters::Effects::default());
    let routed = filters::RoutedRequest {
        exchange,
        host,
        route,
        host_name: &exchange.host,
        target: &target,
        uri: &exchange.uri,
        body_size: body.size_hint().lower(),
        is_subrequest: false,
    };
    let mut response = match filters::apply(&routed, &mut head, &mut effects).await {
        Some(response) => response,
        None => {
            exchange.slot = effects.slot.take();
            forward::forward(exchange, route, head, body, &target, &effects).await.unwrap_or_else(respond)
        }
    };
    if connection.state.config.hsts && host.has_tls && exchange.origin.is_https {
        response
            .headers_mut()
            .entry(header::STRICT_TRANSPORT_SECURITY)
            .or_insert(HeaderValue::from_static(HSTS));
    }
    effects.change_response(response.status(), response.headers_mut());
    response
}

fn acme_response(connection: &Connection, path: &[u8]) -> Option<String> {
    let token = str::from_utf8(path.strip_prefix(ACME_CHALLENGES.as_bytes())?).ok()?;
    lock(&connection.state.routing.challenges).get(token).cloned()
}

fn validate(request: &Request<Incoming>, connection: &Connection) -> Result<Target, StatusCode> {
    if request.method() == Method::CONNECT {
        return Err(StatusCode::METHOD_NOT_ALLOWED);
    }
    let headers = request.headers();
    if let Some(coding) = single(headers, header::TRANSFER_ENCODING)?
        && (!coding.as_bytes().eq_ignore_ascii_case(b"chunked")
            || connection.has_ambiguous_framing.load(Ordering::Relaxed))
    {
        return Err(StatusCode::BAD_REQUEST);
    }
    let host = single(headers, header::HOST)?.map(|host| Authority::try_from(host.as_bytes()));
    let authority = match (request.uri().authority(), host.transpose().map_err(|_| StatusCode::BAD_REQUEST)?)
    {
        (Some(authority), Some(host)) if *authority != host => return Err(StatusCode::BAD_REQUEST),
        (None, None) if request.version() != Version::HTTP_10 => return Err(StatusCode::BAD_REQUEST),
        (authority, host) => host.or_else(|| authority.cloned()),
    };
    if authority.as_ref().is_some_and(|authority| authority.as_str().contains('@')) {
        return Err(StatusCode::BAD_REQUEST);
    }
    Ok(Target { authority, path: normalize(request.uri().path()).ok_or(StatusCode::BAD_REQUEST)? })
}

fn single(headers: &HeaderMap, name: header::HeaderName) -> Result<Option<&HeaderValue>, StatusCode> {
    let mut values = headers.get_all(name).into_iter();
    let first = values.next();
    if values.next().is_some() { Err(StatusCode::BAD_REQUEST) } else { Ok(first) }
}

/// `None` for a path with `.` or `..` segments. Backends resolve those in different ways, some also after a
/// backslash or before a semicolon, so the request could leave the route whose filters it has passed.
pub fn normalize(path: &str) -> Option<Vec<u8>> {
    let mut path = Cow::from(percent_decode_str(path)).into_owned();
    path.dedup_by(|second, first| *first == b'/' && *second == b'/');
    let is_dots = |segment: &[u8]| matches!(segment, [b'.'] | [b'.', b'.'] | [b'.', b'.', b';', ..]);
    let has_dots = path.split(|byte| matches!(byte, b'/' | b'\\')).any(is_dots);
    (path.starts_with(b"/") && !has_dots && !path.contains(&0)).then_some(path)
}
