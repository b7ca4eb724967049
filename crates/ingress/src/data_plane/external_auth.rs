//! Asks an authentication server about a request, as nginx's `auth_request` does. Only a 2xx lets it pass.

use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use http::request::Parts;
use http::uri::Authority;
use http::{Request, Response, StatusCode, Uri};
use http_body_util::{BodyExt as _, Limited};
use hyper::body::Incoming;
use percent_encoding::{AsciiSet, CONTROLS, percent_encode};
use tokio::time::Instant;

use super::body::Content;
use super::expiring_map::ExpiringMap;
use super::filters::{self, Effects, RoutedRequest, redirect_to};
use super::forward::{self, Delivery};
use super::pool::Lease;
use super::request::{Target, normalize, respond};
use super::{auth_cache, headers, request_id, variables};
use crate::lock;
use crate::model::{AuthCaching, Backend, ExternalAuth, Piece, RequestView, Timeouts, sha256};

/// What a variable's value may have, and a URL may not.
const NOT_IN_URL: &AsciiSet = &CONTROLS.add(b' ').add(b'"').add(b'#').add(b'<').add(b'>').add(b'`');
/// The server's body is read only so that the connection can be used again.
const MAX_BODY_SIZE: usize = 64 << 10;
const BODY_TIMEOUT: Duration = Duration::from_millis(100);
const MAX_CACHE_ENTRIES: usize = 4096;
/// Of the headers of one entry, in bytes.
const MAX_ENTRY_SIZE: usize = 8 << 10;

/// What matters of the server's response.
struct Verdict {
    status: StatusCode,
    /// For the backend, or else for the client.
    headers: Vec<(HeaderName, HeaderValue)>,
    cookies: Vec<HeaderValue>,
}

pub struct AuthCache(Mutex<ExpiringMap<[u8; 32], Arc<Verdict>>>);

impl Default for AuthCache {
    fn default() -> AuthCache {
        AuthCache(Mutex::new(ExpiringMap::new(MAX_CACHE_ENTRIES)))
    }
}

impl AuthCache {
    pub fn remove_expired(&self) {
        lock(&self.0).remove_expired(Instant::now());
    }
}

/// Returns a refusal, unless the server allows the request. It is boxed because it runs filters in turn.
pub fn check<'a>(
    auth: &'a ExternalAuth,
    request: &'a RoutedRequest<'_>,
    headers: &'a HeaderMap,
    effects: &'a mut Effects,
) -> Pin<Box<dyn Future<Output = Option<Response<Content>>> + Send + 'a>> {
    Box::pin(async move {
        let verdict = match find_verdict(auth, request, headers, effects).await {
            Ok(verdict) => verdict,
            Err(cause) => {
                tracing::debug!("authenticating a request for {}: {cause}", request.route.source);
                return Some(respond(StatusCode::INTERNAL_SERVER_ERROR));
            }
        };
        effects.cookies.clone_from(&verdict.cookies);
        effects.always_sets_cookies = auth.always_sets_cookies;
        match (verdict.status, &auth.sign_in) {
            (status, _) if status.is_success() => {
                effects.added_headers.extend(verdict.headers.iter().cloned());
                None
            }
            (StatusCode::UNAUTHORIZED, Some(page)) => {
                Some(redirect_to(StatusCode::FOUND, variables::header_value(page, request, headers)))
            }
            (status @ (StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN), _) => {
                let mut response = respond(status);
                response.headers_mut().extend(verdict.headers.iter().cloned());
                Some(response)
            }
            (status, _) => {
                tracing::debug!(
                    "the authentication server of {} responds with {status}",
                    request.route.source
                );
                Some(respond(StatusCode::INTERNAL_SERVER_ERROR))
            }
        }
    })
}

async fn find_verdict(
    auth: &ExternalAuth,
    request: &RoutedRequest<'_>,
    headers: &HeaderMap,
    effects: &Effects,
) -> Result<Arc<Verdict>, &'static str> {
    if request.is_subrequest {
        return Err("the route of an auth-url has an auth-url itself");
    }
    let connection = &request.exchange.connection;
    let cache = &connection.state.auth_cache.0;
    let (authority, head) = subrequest(auth, request, headers, effects).ok_or("the URL is not valid")?;
    let caching = auth.cache.as_ref().and_then(|it| Some((it, cache_key(it, request, headers, &head.uri)?)));
    if let Some(verdict) = caching.and_then(|(_, key)| lock(cache).get(&key, Instant::now()).cloned()) {
        return Ok(verdict);
    }
    let response = match &auth.backend {
        Some(backend) => send(request, backend, request.route.timeouts, authority, &head).await?,
        None => send_to_own_host(request, authority, head).await?,
    };
    connection.usage().activity.touch();
    let (response, content) = response.into_parts();
    if let Content::Backend { body, _lease } = content {
        let _ = tokio::time::timeout(BODY_TIMEOUT, discard(body, _lease)).await;
    }
    let verdict = Arc::new(read_verdict(auth, response.status, &response.headers));
    if let Some((caching, key)) = caching
        && let Some(duration) =
            cache_duration(caching, &verdict, &response.headers, connection.state.config.clock.now())
    {
        lock(cache).insert(key, verdict.clone(), Instant::now() + duration);
    }
    Ok(verdict)
}

async fn discard(body: Incoming, _lease: Lease) {
    let mut body = Limited::new(body, MAX_BODY_SIZE);
    while let Some(Ok(_)) = body.frame().await {}
}

/// It has the client's headers, and no body.
fn subrequest(
    auth: &ExternalAuth,
    request: &RoutedRequest<'_>,
    client_headers: &HeaderMap,
    effects: &Effects,
) -> Option<(Authority, Parts)> {
    let expand = |template| variables::expand(template, request, client_headers);
    let authority = Authority::try_from(&expand(&auth.host)[..]).ok()?;
    let (mut head, ()) = Request::new(()).into_parts();
    head.method = auth.method.clone();
    head.uri = percent_encode(&expand(&auth.path), NOT_IN_URL).to_string().parse().ok()?;
    head.headers = client_headers.clone();

    let (headers, origin) = (&mut head.headers, &request.exchange.origin);
    let host = request.target.authority.as_ref().unwrap_or(&authority);
    headers::prepare_request(headers, origin, &HeaderValue::from_str(host.as_str()).ok()?);
    headers.remove(header::CONTENT_LENGTH);
    for (name, template) in &auth.request_headers {
        headers::remove_lookalikes(headers, std::slice::from_ref(name));
        match variables::header_value(template, request, client_headers) {
            value if value.is_empty() => headers.remove(name),
            value => headers.insert(name, value),
        };
    }
    // The server may be another namespace's, so the Ingress has no say in these.
    headers.insert("x-forwarded-for", origin.client_header.clone());
    headers.insert("x-real-ip", origin.client_header.clone());
    headers.insert(request_id::HEADER, request.exchange.request_id.clone());
    headers.extend(effects.added_headers.iter().cloned());
    Some((authority, head))
}

async fn send(
    request: &RoutedRequest<'_>,
    backend: &Backend,
    timeouts: Timeouts,
    authority: Authority,
    head: &Parts,
) -> Result<Response<Content>, &'static str> {
    let service = backend.target.as_ref().ok_or("the server's backend is invalid")?;
    let delivery =
        Delivery { service, backend, timeouts, authority, sticky: None, upgrade: None, max_body: None };
    let result = forward::send(&request.exchange.connection, &delivery, head, None, &mut None).await;
    let (response, lease, _) = result.map_err(|_| "the server does not respond")?;
    Ok(response.map(|body| Content::Backend { body, _lease: lease }))
}

/// Takes the route that the client's own request for the URL would take, with its protections.
async fn send_to_own_host(
    request: &RoutedRequest<'_>,
    authority: Authority,
    mut head: Parts,
) -> Result<Response<Content>, &'static str> {
    let (connection, uri) = (&request.exchange.connection, head.uri.clone());
    let path = normalize(uri.path()).ok_or("the URL's path is not valid")?;
    let target = Target { authority: Some(authority.clone()), path };
    let query = uri.query().unwrap_or_default();
    let view = RequestView { path: &target.path, method: &head.method, headers: &head.headers, query };
    let found = connection.state.routing.table().route(connection.port, authority.host(), &view);
    let (host, route) = found.ok_or("no route has the URL")?;
    let routed = RoutedRequest {
        exchange: request.exchange,
        host: &host,
        route: &route,
        host_name: authority.host(),
        target: &target,
        uri: &uri,
        body_size: 0,
        is_subrequest: true,
    };
    let mut effects = Effects::default();
    if let Some(response) = filters::apply(&routed, &mut head, &mut effects).await {
        return Some(response).filter(|it| !it.status().is_success()).ok_or("the URL's route has responded");
    }
    let chosen = forward::choose_backend_for(&connection.state, &route, &effects, &head.headers, None);
    let (_, backend) = chosen.ok_or("the URL's route has no backend")?;
    effects.change_request(&mut head.headers);
    let authority = effects.host.clone().unwrap_or_else(|| authority.clone());
    send(request, backend, route.timeouts, authority, &head).await
}

fn read_verdict(auth: &ExternalAuth, status: StatusCode, headers: &HeaderMap) -> Verdict {
    // A copy, since a value keeps the connection's whole buffer alive.
    let values = |name: &HeaderName| {
        let all = headers.get_all(name).into_iter().filter(|value| !value.is_empty());
        Vec::from_iter(all.filter_map(|value| HeaderValue::from_bytes(value.as_bytes()).ok()))
    };
    let challenge = [header::WWW_AUTHENTICATE];
    let names = if status.is_success() { &auth.response_headers[..] } else { &challenge[..] };
    let pairs = names.iter().flat_map(|name| values(name).into_iter().map(|value| (name.clone(), value)));
    Verdict { status, headers: pairs.collect(), cookies: values(&header::SET_COOKIE) }
}

/// `None` if the request has none of the key's variables: one user's verdict would then be everyone's.
fn cache_key(
    caching: &AuthCaching,
    request: &RoutedRequest<'_>,
    headers: &HeaderMap,
    url: &Uri,
) -> Option<[u8; 32]> {
    let variables = caching.key.0.iter().filter(|piece| !matches!(piece, Piece::Text(_)));
    let values =
        Vec::from_iter(variables.map(|it| variables::value(it, request, headers).unwrap_or_default()));
    let path = request.condition()?.path.identity();
    let parts = (caching.scope, request.host_name, path, url, &values);
    values.iter().any(|value| !value.is_empty()).then(|| sha256(format!("{parts:?}").as_bytes()))
}

fn cache_duration(
    caching: &AuthCaching,
    verdict: &Verdict,
    headers: &HeaderMap,
    now: jiff::Timestamp,
) -> Option<Duration> {
    let size: usize = verdict.headers.iter().map(|(name, value)| name.as_str().len() + value.len()).sum();
    let applies = |status: &Option<u16>| status.is_none_or(|it| verdict.status == it);
    let (_, longest) =
        caching.durations.iter().find(|(status, _)| size <= MAX_ENTRY_SIZE && applies(status))?;
    auth_cache::lifetime(headers, &caching.key, *longest, now)
}
