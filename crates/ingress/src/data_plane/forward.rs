//! Sends a request to an endpoint. It tries another if the request was not sent, or can safely be sent
//! twice, so a pod that stops before the table knows it costs no request.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use futures::FutureExt as _;
use http::header::{self, HeaderMap, HeaderValue};
use http::request::Parts;
use http::uri::{Authority, PathAndQuery, Scheme};
use http::{Request, Response, StatusCode, Uri, Version};
use http_body::Body as _;
use hyper::body::Incoming;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;

use super::body::{Content, RequestBody, Upload};
use super::connection::Connection;
use super::filters::Effects;
use super::pool::{Destination, Lease};
use super::rate_limit::Slot;
use super::request::{Exchange, Target};
use super::{State, canary, headers, health, request_id, tunnel};
use crate::model::{Backend, CookieAffinity, Endpoint, Protocol, Route, ServicePort, Timeouts};

pub const MAX_ATTEMPTS: usize = 3;
/// A body of this many bytes fits into a socket's receive buffer, together with its headers.
const SMALL_BODY: u64 = 16 << 10;

/// An evenly distributed number. All routes share one counter, which is scrambled, or two routes that are asked
/// in turn would each keep to half of their endpoints.
pub fn draw(state: &State) -> u64 {
    let turn = (state.turn.fetch_add(1, Relaxed) as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    (turn ^ (turn >> 31)).wrapping_mul(0xbf58_476d_1ce4_e5b9) >> 32
}

/// A backend by weight. `None` if there is none, or the choice falls on an invalid one.
pub fn choose_backend<'a>(state: &State, route: &'a Route) -> Option<(&'a ServicePort, &'a Backend)> {
    backend_at(route, draw(state))
}

/// The same, for a number that the caller has drawn.
pub fn backend_at(route: &Route, number: u64) -> Option<(&ServicePort, &Backend)> {
    let mut rest =
        number.checked_rem(route.backends.iter().map(|backend| u64::from(backend.weight)).sum())?;
    for backend in &route.backends {
        match rest.checked_sub(backend.weight.into()) {
            Some(left) => rest = left,
            None => return Some((backend.target.as_ref()?, backend)),
        }
    }
    None
}

/// The endpoint with the ID `sticky`, or else an arbitrary one, that is not among those that have `failed` for
/// this request. One that has failed for others is chosen only if no other is left.
pub fn choose_endpoint(
    state: &Arc<State>,
    target: &ServicePort,
    sticky: Option<&[u8]>,
    failed: &[SocketAddr],
) -> Option<Endpoint> {
    let endpoints = state.routing.table().endpoints(target).filter(|_| failed.len() < MAX_ATTEMPTS)?;
    if failed.is_empty() && state.health.is_all_healthy() {
        return pick(state, endpoints.iter(), sticky);
    }
    let untried = Vec::from_iter(endpoints.iter().filter(|endpoint| !failed.contains(&endpoint.address)));
    let healthy = health::healthy(state, &untried);
    let usable = if healthy.is_empty() { untried } else { healthy };
    pick(state, usable.iter().copied(), sticky)
}

fn pick<'a>(
    state: &State,
    mut endpoints: impl ExactSizeIterator<Item = &'a Endpoint> + Clone,
    sticky: Option<&[u8]>,
) -> Option<Endpoint> {
    let index = (draw(state) as usize).checked_rem(endpoints.len())?;
    let same = sticky.and_then(|id| endpoints.clone().find(|endpoint| endpoint.id.as_bytes() == id));
    same.or_else(|| endpoints.nth(index)).cloned()
}

/// The canary, if it takes the request, or else a backend by weight.
pub fn choose_backend_for<'a>(
    state: &State,
    route: &'a Route,
    effects: &'a Effects,
    headers: &HeaderMap,
    sticky: Option<&[u8]>,
) -> Option<(&'a ServicePort, &'a Backend)> {
    match effects.canary.as_ref().filter(|it| canary::takes_request(state, it, route, headers, sticky)) {
        Some(canary) => Some((canary.backend.target.as_ref()?, &canary.backend)),
        None => choose_backend(state, route),
    }
}

/// Where a request goes, and how.
pub struct Delivery<'a> {
    pub service: &'a ServicePort,
    pub backend: &'a Backend,
    pub timeouts: Timeouts,
    /// For `Host`.
    pub authority: Authority,
    /// The ID of the endpoint to prefer.
    pub sticky: Option<&'a [u8]>,
    /// The protocol that the client asks for.
    pub upgrade: Option<&'a HeaderValue>,
    pub max_body: Option<u64>,
}

/// It is usually the `Host` among the `headers`, which needs no copy.
fn as_header(authority: &Authority, headers: &HeaderMap) -> Result<HeaderValue, StatusCode> {
    match headers.get(header::HOST) {
        Some(host) if host == authority.as_str() => Ok(host.clone()),
        _ => HeaderValue::from_str(authority.as_str()).map_err(|_| StatusCode::BAD_REQUEST),
    }
}

pub async fn forward(
    exchange: &mut Exchange,
    route: &Route,
    mut head: Parts,
    body: Incoming,
    target: &Target,
    effects: &Effects,
) -> Result<Response<Content>, StatusCode> {
    let connection = &exchange.connection;
    let upgrade = headers::upgrade(&head.headers).zip(head.extensions.remove::<OnUpgrade>());
    let sticky =
        route.affinity.as_ref().and_then(|it| headers::cookie(&head.headers, &it.name)).map(<[u8]>::to_vec);
    let (service, backend) =
        choose_backend_for(&connection.state, route, effects, &head.headers, sticky.as_deref())
            .ok_or(route.invalid_backend)?;
    let authority = target.authority.clone().unwrap_or_else(|| Authority::from_static("localhost"));
    let host = as_header(&authority, &head.headers)?;
    headers::prepare_request(&mut head.headers, &exchange.origin, &host);
    head.headers.insert(request_id::HEADER, exchange.request_id.clone());
    effects.change_request(&mut head.headers);
    let delivery = Delivery {
        service,
        backend,
        timeouts: route.timeouts,
        authority: effects.host.clone().unwrap_or(authority),
        sticky: sticky.as_deref(),
        upgrade: upgrade.as_ref().map(|(protocol, _)| protocol),
        max_body: effects.max_body,
    };
    let body = (!body.is_end_stream()).then_some(body);
    let (response, lease, endpoint) =
        send(connection, &delivery, &head, body, &mut exchange.endpoint).await?;
    let mut response =
        client_response(response, lease, upgrade, connection, &mut exchange.slot, route.timeouts)?;
    effects.change_backend_response(response.headers_mut());
    if let Some(affinity) =
        route.affinity.as_ref().filter(|_| sticky.as_deref() != Some(endpoint.id.as_bytes()))
    {
        set_affinity_cookie(response.headers_mut(), affinity, &endpoint, exchange.origin.is_https);
    }
    Ok(response)
}

/// Tries endpoints until one responds. `last_tried` is set even if the future is dropped.
pub async fn send(
    connection: &Arc<Connection>,
    delivery: &Delivery<'_>,
    head: &Parts,
    body: Option<Incoming>,
    last_tried: &mut Option<SocketAddr>,
) -> Result<(Response<Incoming>, Lease, Endpoint), StatusCode> {
    let Delivery { service, backend, timeouts, sticky, upgrade, .. } = *delivery;
    let (state, tls) = (&connection.state, backend.tls.as_ref());
    let upload = Arc::new(Upload::new(body.is_none()));
    let is_repeatable = body.is_none() && head.method.is_idempotent();
    let mut body = body.map_or(RequestBody::Empty, |body| {
        let allowance = delivery.max_body.unwrap_or(u64::MAX);
        RequestBody::Stream { body, allowance, upload: upload.clone(), connection: connection.clone() }
    });
    let is_large = upgrade.is_some() || body.size_hint().upper().is_none_or(|size| size > SMALL_BODY);
    let (mut failed, mut status) = (Vec::new(), StatusCode::SERVICE_UNAVAILABLE);
    let mut may_reconnect = true;
    while let Some(endpoint) = choose_endpoint(state, service, sticky, &failed) {
        // Only HTTP/1.1 has upgrades, and a server for HTTP/2 usually speaks both.
        let of_service =
            Protocol { http2: endpoint.protocol.http2 && upgrade.is_none(), ..endpoint.protocol };
        let protocol = backend.protocol.unwrap_or(of_service);
        let destination = Destination {
            address: endpoint.address,
            protocol,
            tls: tls.map(|tls| tls.id),
            // HTTP/2 has flow control of its own, so its servers always read.
            may_fill_window: is_large && !protocol.http2,
        };
        (*last_tried, status) = (Some(endpoint.address), StatusCode::BAD_GATEWAY);
        let mut lease = match Lease::acquire(state, &endpoint, destination, tls, timeouts.connect).await {
            Ok(lease) => lease,
            Err(error) => {
                tracing::debug!("connecting to {} for {}: {error}", endpoint.address, service.service);
                failed.push(endpoint.address);
                continue;
            }
        };
        let mut request = backend_request(head, body, protocol, &delivery.authority)?;
        if let Some(protocol) = upgrade.filter(|_| !protocol.http2) {
            headers::set_upgrade(request.headers_mut(), protocol.clone());
        }
        upload.activity.touch();
        let Timeouts { send, read, .. } = timeouts;
        let timeout = || if upload.is_complete.load(Relaxed) { read } else { send };
        let pending = health::PendingRequest::new(state, &endpoint);
        let result = tokio::select! {
            biased;
            result = lease.send(request) => result,
            () = upload.activity.stalled(send.min(read), timeout) => return Err(StatusCode::GATEWAY_TIMEOUT),
        };
        pending.complete();
        let error = match result {
            Ok(response) => {
                state.health.record_success(&endpoint);
                return Ok((response, lease, endpoint));
            }
            Err(_) if upload.is_too_large.load(Relaxed) => return Err(StatusCode::PAYLOAD_TOO_LARGE),
            Err(_) if upload.has_failed.load(Relaxed) => return Err(StatusCode::BAD_REQUEST),
            Err(error) => error,
        };
        tracing::debug!("sending a request to {} for {}: {}", endpoint.address, service.service, error.cause);
        state.pool.forget(destination);
        let is_unreachable = error.is_unreachable();
        if is_unreachable {
            state.health.record_unreachable(&endpoint);
        } else if !lease.is_reused {
            state.health.record_failure(&endpoint);
        }
        // A backend may close an idle connection at any time, and still take a new one.
        if is_unreachable || !(lease.is_reused && std::mem::take(&mut may_reconnect)) {
            failed.push(endpoint.address);
        }
        body = match error.unsent {
            Some(body) => *body,
            None if is_repeatable => RequestBody::Empty,
            None => break,
        };
    }
    Err(status)
}

fn backend_request(
    head: &Parts,
    body: RequestBody,
    protocol: Protocol,
    authority: &Authority,
) -> Result<Request<RequestBody>, StatusCode> {
    let (mut uri, mut headers) = (http::uri::Parts::default(), head.headers.clone());
    uri.path_and_query = Some(head.uri.path_and_query().cloned().unwrap_or(PathAndQuery::from_static("/")));
    if protocol.http2 {
        uri.scheme = Some(if protocol.tls { Scheme::HTTPS } else { Scheme::HTTP });
        uri.authority = Some(authority.clone());
        headers.remove(header::HOST);
    } else {
        headers.insert(header::HOST, as_header(authority, &head.headers)?);
    }
    if !protocol.http2 && body.size_hint().exact().is_none() {
        // Otherwise hyper would send a GET without its body.
        headers.insert(header::TRANSFER_ENCODING, HeaderValue::from_static("chunked"));
    }
    let mut request = Request::new(body);
    *request.method_mut() = head.method.clone();
    *request.uri_mut() = Uri::from_parts(uri).map_err(|_| StatusCode::BAD_REQUEST)?;
    *request.version_mut() = if protocol.http2 { Version::HTTP_2 } else { Version::HTTP_11 };
    *request.headers_mut() = headers;
    Ok(request)
}

fn client_response(
    mut response: Response<Incoming>,
    lease: Lease,
    upgrade: Option<(HeaderValue, OnUpgrade)>,
    connection: &Arc<Connection>,
    slot: &mut Option<Slot>,
    timeouts: Timeouts,
) -> Result<Response<Content>, StatusCode> {
    let protocol = response.headers().get(header::UPGRADE).cloned();
    headers::remove_hop_by_hop(response.headers_mut());
    *response.version_mut() = Version::HTTP_11;
    if response.status() == StatusCode::SWITCHING_PROTOCOLS {
        let ((_, client), protocol) = upgrade.zip(protocol).ok_or(StatusCode::BAD_GATEWAY)?;
        headers::set_upgrade(response.headers_mut(), protocol);
        let (backend, connection) = (hyper::upgrade::on(&mut response), connection.clone());
        connection.usage().is_tunnel.store(true, Relaxed);
        let slot = slot.take();
        let relay = async move {
            let _slot = slot;
            if let (Ok(client), Ok(backend)) = (client.await, backend.await) {
                let (client, backend) = (Box::new(TokioIo::new(client)), Box::new(TokioIo::new(backend)));
                tunnel::run(connection.usage(), client, backend, timeouts).await;
            }
        };
        tokio::spawn(relay.boxed());
    }
    Ok(response.map(|body| Content::Backend { body, _lease: lease }))
}

fn set_affinity_cookie(
    headers: &mut HeaderMap,
    affinity: &CookieAffinity,
    endpoint: &Endpoint,
    is_tls: bool,
) {
    let CookieAffinity { name, attributes } = affinity;
    let secure = if is_tls && !attributes.ends_with("; Secure") { "; Secure" } else { "" };
    if let Ok(cookie) =
        HeaderValue::try_from(format!("{name}={}{attributes}{secure}", endpoint.id).into_bytes())
    {
        headers.append(header::SET_COOKIE, cookie);
    }
}
