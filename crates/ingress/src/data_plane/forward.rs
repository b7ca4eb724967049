//! Sends a request to an endpoint. It tries another if the request was not sent, or can safely be sent
//! twice, so a pod that stops before the table knows it costs no request.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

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
use super::request::{Exchange, Target};
use super::{State, headers, health, request_id, tunnel};
use crate::model::{Backend, CookieAffinity, Endpoint, Protocol, Route, ServicePort, Timeouts};

pub const MAX_ATTEMPTS: usize = 3;
/// A body of this many bytes fits into a socket's receive buffer, together with its headers.
const SMALL_BODY: u64 = 16 << 10;

/// An evenly distributed number. All routes share one counter, which is scrambled, or two routes that are asked
/// in turn would each keep to half of their endpoints.
fn draw(state: &State) -> u64 {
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

pub async fn forward(
    exchange: &mut Exchange,
    route: &Route,
    request: Request<Incoming>,
    target: &Target,
    effects: &Effects,
) -> Result<Response<Content>, StatusCode> {
    let connection = exchange.connection.clone();
    let state = &connection.state;
    let (service, backend) = choose_backend(state, route).ok_or(route.invalid_backend)?;
    let tls = backend.tls.as_ref();
    let (mut head, body) = request.into_parts();
    let upgrade = headers::upgrade(&head.headers).zip(head.extensions.remove::<OnUpgrade>());
    let sticky =
        route.affinity.as_ref().and_then(|it| headers::cookie(&head.headers, &it.name)).map(<[u8]>::to_vec);
    let authority = target.authority.clone().unwrap_or_else(|| Authority::from_static("localhost"));
    let as_header = |it: &Authority| HeaderValue::from_str(it.as_str()).map_err(|_| StatusCode::BAD_REQUEST);
    headers::prepare_request(&mut head.headers, &exchange.origin, &as_header(&authority)?);
    head.headers.insert(request_id::HEADER, exchange.request_id.clone());
    if let Some(changes) = &effects.request_headers {
        changes.apply(&mut head.headers);
    }
    let authority = effects.host.clone().unwrap_or(authority);
    head.headers.insert(header::HOST, as_header(&authority)?);

    let upload = Arc::new(Upload::new(body.is_end_stream()));
    let is_repeatable = body.is_end_stream() && head.method.is_idempotent();
    let is_large = upgrade.is_some() || body.size_hint().upper().is_none_or(|size| size > SMALL_BODY);
    let mut body = if body.is_end_stream() {
        RequestBody::Empty
    } else {
        let allowance = effects.max_body.unwrap_or(u64::MAX);
        RequestBody::Stream { body, allowance, upload: upload.clone(), connection: connection.clone() }
    };
    let (mut failed, mut status) = (Vec::new(), StatusCode::SERVICE_UNAVAILABLE);
    let mut may_reconnect = true;
    while let Some(endpoint) = choose_endpoint(state, service, sticky.as_deref(), &failed) {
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
        (exchange.endpoint, status) = (Some(endpoint.address), StatusCode::BAD_GATEWAY);
        let mut lease = match Lease::acquire(state, &endpoint, destination, tls, route.timeouts.connect).await
        {
            Ok(lease) => lease,
            Err(error) => {
                tracing::debug!("connecting to {} for {}: {error}", endpoint.address, route.source);
                failed.push(endpoint.address);
                continue;
            }
        };
        let mut request = backend_request(&head, body, protocol, &authority)?;
        if let Some((protocol, _)) = upgrade.as_ref().filter(|_| !protocol.http2) {
            headers::set_upgrade(request.headers_mut(), protocol.clone());
        }
        upload.activity.touch();
        let Timeouts { send, read, .. } = route.timeouts;
        let timeout = || if upload.is_complete.load(Relaxed) { read } else { send };
        let result = tokio::select! {
            biased;
            result = lease.send(request) => result,
            () = upload.activity.stalled(send.min(read), timeout) => return Err(StatusCode::GATEWAY_TIMEOUT),
        };
        let error = match result {
            Ok(response) => {
                state.health.record_success(&endpoint);
                let mut response = client_response(response, lease, upgrade, &connection, route.timeouts)?;
                if let Some(affinity) =
                    route.affinity.as_ref().filter(|_| sticky.as_deref() != Some(endpoint.id.as_bytes()))
                {
                    set_affinity_cookie(
                        response.headers_mut(),
                        affinity,
                        &endpoint,
                        exchange.origin.is_https,
                    );
                }
                return Ok(response);
            }
            Err(_) if upload.is_too_large.load(Relaxed) => return Err(StatusCode::PAYLOAD_TOO_LARGE),
            Err(_) if upload.has_failed.load(Relaxed) => return Err(StatusCode::BAD_REQUEST),
            Err(error) => error,
        };
        tracing::debug!("sending a request to {} for {}: {}", endpoint.address, route.source, error.cause);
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
    } else if body.size_hint().exact().is_none() {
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
        tokio::spawn(async move {
            if let (Ok(client), Ok(backend)) = (client.await, backend.await) {
                let (client, backend) = (Box::new(TokioIo::new(client)), Box::new(TokioIo::new(backend)));
                tunnel::run(connection.usage(), client, backend, timeouts).await;
            }
        });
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
    if let Ok(cookie) = HeaderValue::try_from(format!("{name}={}{attributes}{secure}", endpoint.id)) {
        headers.append(header::SET_COOKIE, cookie);
    }
}
