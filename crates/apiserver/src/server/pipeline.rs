//! The request pipeline: parse, authenticate, impersonate, flow control, authorize, dispatch. It corresponds
//! to upstream's handler chain (`DefaultBuildHandlerChain`).

use std::{net::IpAddr, sync::Arc, time::Duration};

use apimachinery::{field, status::Status};
use futures::future::BoxFuture;
use http::{HeaderMap, HeaderValue, Request, Response, header};
use tokio::time::{Instant, timeout, timeout_at};
use tree::Value;

use super::{conduct::Stranger, metrics_endpoint, request_metrics};
use crate::authentication::{self, Remark, Sender};
use crate::body::Body;
use crate::proxy::backend;
use crate::request::{Peer, Query, RequestInfo, UserInfo};
use crate::state::ApiServer;
use crate::{
    aggregator, apart, audit, authorization, browser_headers, discovery, flowcontrol, handlers, health,
    metrics, metrics_api, negotiation, openapi, response, storage, zpages,
};

/// How long token authentication waits for the store to catch up with other servers' writes.
const CATCHING_UP: Duration = Duration::from_secs(10);
/// Size limit for an error response to an unauthenticated client. Errors quote the request, and stay in
/// memory without a seat until they are read.
const MOST_TOLD: u64 = 16 << 10;
/// Limit on headers per request, enough for a front proxy to name a thousand groups. In HTTP/2 a header can
/// take one byte to send, and far more to store.
pub(super) const MAX_HEADERS: usize = 2048;

/// A request's source address, audit ID and deadline.
struct Arrived<'a> {
    address: Option<IpAddr>,
    audit_id: &'a HeaderValue,
    /// `None` for long-running requests.
    patience: Option<Duration>,
    deadline: Option<Instant>,
}

impl ApiServer {
    /// Handles one request. Every error becomes a response.
    ///
    /// The future is boxed for speed, and so that it is compiled only once, in this crate
    /// (docs/decisions/0009-size.md).
    #[inline(never)]
    pub fn handle(
        self: &Arc<Self>,
        peer: Peer,
        request: Request<Body>,
    ) -> BoxFuture<'static, Response<Body>> {
        let server = self.clone();
        Box::pin(async move { server.respond(peer, request).await })
    }

    async fn respond(self: &Arc<Self>, peer: Peer, request: Request<Body>) -> Response<Body> {
        if request.headers().len() > MAX_HEADERS {
            return to_a_stranger(response::text(431, "Request Header Fields Too Large"));
        }
        let audit_id = self.audit_ids.of(request.headers());
        let origin = self.settings.headers.origin(request.headers());
        if browser_headers::Extra::is_preflight(origin.as_ref(), request.method()) {
            let mut response = response::text(204, "");
            response.headers_mut().clear();
            self.settings.headers.add(origin, response.headers_mut());
            return to_a_stranger(response);
        }
        let query = Query::parse(request.uri().query());
        let output = negotiation::for_error(request.headers(), &query);
        let mut response = match RequestInfo::new(request.method(), request.uri(), &query) {
            Ok(info) if let Some(late) = self.ending.refusal(&peer, &info) => to_a_stranger(late),
            Ok(info) => {
                let mut measured = request_metrics::start(self, &info, &query, request.headers());
                let (answer, waited) = {
                    let answer =
                        std::pin::pin!(self.answer(peer, &mut measured, &query, request, output, &audit_id));
                    metrics::with_waits(answer).await
                };
                let response = answer.unwrap_or_else(|status| response::status(&status, output));
                request_metrics::finish(measured, waited, response)
            }
            // Upstream's `InternalError`, which comes before content negotiation.
            Err(why) => {
                let path = field::quote(request.uri().path());
                to_a_stranger(response::text(
                    500,
                    &format!("Internal Server Error: {path}: failed to create RequestInfo: {why}"),
                ))
            }
        };
        let no_cache = HeaderValue::from_static("no-cache, private");
        response.headers_mut().entry(header::CACHE_CONTROL).or_insert(no_cache);
        response.headers_mut().insert(audit::ids::HEADER, audit_id);
        self.settings.headers.add(origin, response.headers_mut());
        response
    }

    async fn answer(
        self: &Arc<Self>,
        peer: Peer,
        measured: &mut request_metrics::Measured<'_>,
        query: &Query,
        mut request: Request<Body>,
        output: negotiation::Output,
        audit_id: &HeaderValue,
    ) -> Result<Response<Body>, Status> {
        let (began, info) = (Instant::now(), measured.info);
        let patience = (!info.is_long_running()).then(|| patience(query, self.settings.request_timeout));
        let address = match &peer {
            Peer::Tls { address, .. } => Some(address.ip()),
            Peer::Identity(_) | Peer::Plain => None,
        };
        let (arrived, Sender { user: sender, remarks, .. }) = match patience.transpose() {
            Ok(patience) => {
                let deadline = patience.and_then(|patience| began.checked_add(patience));
                let sender = std::pin::pin!(self.authenticate(&peer, info, request.headers()));
                let sender = until(deadline, sender).await;
                (Arrived { address, audit_id, patience, deadline }, sender.unwrap_or_else(Sender::from))
            }
            Err(status) => (Arrived { address, audit_id, patience: None, deadline: None }, status.into()),
        };
        if sender.is_ok() {
            measured.let_in();
        }
        let is_stranger = sender.as_ref().map_or(true, |user| user.name == authentication::ANONYMOUS);
        let trail = self.auditor.as_ref().and_then(|auditor| {
            let (audit_id, user) = (audit_id.to_str().unwrap_or_default(), sender.as_deref().ok());
            let is_opaque = info.path.starts_with("/openapi/")
                || self.aggregator.elsewhere(self.storage.store(), &info.path).is_some();
            auditor.begin(&audit::Arrival { audit_id, info, address, user, is_opaque }, &request, &self.clock)
        });
        if let Some(trail) = &trail {
            remarks.iter().filter_map(Remark::annotation).for_each(|(key, value)| trail.annotate(key, value));
            request = apart(|| trail.received(request, info.has_object())).await?;
        }
        let is_unknown = sender.is_err();
        let answer = self.serve(sender, info, query, request, output, &arrived).await;
        let mut response = answer.unwrap_or_else(|status| response::status(&status, output));
        if is_unknown {
            response = not_let_in(response);
        }
        if is_stranger {
            response = to_a_stranger(response);
        }
        for warning in remarks.iter().filter_map(Remark::warning) {
            response::add_warnings(response.headers_mut(), &[warning.to_owned()]);
        }
        let Some(trail) = trail else { return Ok(response) };
        metrics::latencies(began.elapsed()).into_iter().for_each(|(key, value)| trail.annotate(key, value));
        Ok(apart(|| trail.answered(response, info)).await)
    }

    async fn serve(
        self: &Arc<Self>,
        sender: Result<Arc<UserInfo>, Status>,
        info: &RequestInfo,
        query: &Query,
        request: Request<Body>,
        output: negotiation::Output,
        arrived: &Arrived<'_>,
    ) -> Result<Response<Body>, Status> {
        let user = match self.act_as(sender?, info, &request) {
            Ok(user) => user,
            Err(status) => return Ok(refusal(&status, output)),
        };
        let context =
            flowcontrol::Context { storage: &self.storage, catalog: &self.catalog, clock: &*self.clock };
        let admitted = match self.flow.admit(&context, &user, info, query, arrived.patience).await {
            Ok(admitted) => admitted,
            Err((admitted, _)) => return Ok(terminated(flowcontrol::refused(&admitted))),
        };
        let _in_flight = request_metrics::in_flight(self, info);
        // Pinned in place: each move would copy the future, and need its size again.
        let answer = std::pin::pin!(self.dispatch(&user, info, query, request, arrived));
        let answer = until(arrived.deadline, answer).await;
        let answer = answer.unwrap_or_else(|late| Ok(terminated(response::status(&late, output))));
        let mut response = answer.unwrap_or_else(|status| response::status(&status, output));
        admitted.mark(response.headers_mut());
        admitted.leave_after(&mut response, arrived.deadline);
        Ok(response)
    }

    async fn dispatch(
        self: &Arc<Self>,
        user: &Arc<UserInfo>,
        info: &RequestInfo,
        query: &Query,
        mut request: Request<Body>,
        arrived: &Arrived<'_>,
    ) -> Result<Response<Body>, Status> {
        // Other servers may write to the same store, and what a client saw there must be visible here. A read
        // with a resourceVersion is served from local state, or waits for that version.
        let names_version = query.get("resourceVersion").is_some_and(|version| !version.is_empty());
        if info.is_resource_request && !(names_version && info.reads()) {
            self.storage.store().linearizable().await.map_err(|e| storage::store_error(&e))?;
        }
        let attributes = authorization::Attributes::from(info);
        let decision = self.authorizer.ask(user, &attributes).await;
        let trail = request.extensions().get::<audit::Trail>();
        if let (false, Some(why)) = (decision.is_allowed(), decision.reason().failure()) {
            trail.inspect(|trail| trail.annotate("authorization.k8s.io/reason", "internal error"));
            self.metrics.authorized(false);
            let path = field::quote(request.uri().path());
            return Ok(not_let_in(response::text(500, &format!("Internal Server Error: {path}: {why}"))));
        }
        if let Some(trail) = trail {
            let said = if decision.is_allowed() { "allow" } else { "forbid" };
            trail.annotate("authorization.k8s.io/decision", said);
            trail.annotate("authorization.k8s.io/reason", decision.reason().to_string());
        }
        if let Err(status) = self.check(user, &attributes, &decision) {
            return Ok(refusal(&status, negotiation::for_error(request.headers(), query)));
        }
        // A filter in front, like that of `kubectl proxy`, would not recognize these as the paths that they
        // resolve to.
        if info.path.starts_with("//") || info.path.starts_with("/apis//") {
            return Ok(response::not_found());
        }
        let store = self.storage.store();
        // Look it up again: the lookup for audit came before queuing, and before the store caught up.
        let elsewhere = self.aggregator.elsewhere(store, &info.path);
        if let Some(service) = elsewhere.or_else(|| self.aggregator.document_elsewhere(store, &info.path)) {
            self.hand_over(request.headers_mut(), arrived);
            return Ok(apart(|| aggregator::forward(self, &service, user, info, query, request)).await);
        }
        if metrics_api::serves(self, &info.path) {
            return apart(|| metrics_api::handle(self, info, query, request)).await;
        }
        if info.is_resource_request {
            let Some(resource) = handlers::find(self, info) else {
                return apart(|| self.not_served(user, info, query, request, arrived)).await;
            };
            if info.is_long_running() && !info.subresource.is_empty() {
                self.sign_over(request.headers_mut(), arrived);
            }
            return handlers::resource(self, &resource, user, info, query, request, arrived.deadline).await;
        }
        let _turn = if info.path.starts_with("/openapi/") { Some(self.openapi.turn().await) } else { None };
        let special = apart(|| health::handle(self, info, query))
            .await
            .or_else(|| metrics_endpoint::handle(self, info, query, &request))
            .or_else(|| discovery::handle(self, info, query, &request))
            .or_else(|| openapi::handle(self, info, query, &request))
            .or_else(|| zpages::handle(self, info, query, request.headers()))
            .or_else(|| flowcontrol::handle(&self.flow, &*self.clock, info, query));
        match special {
            Some(answer) => Ok(answer),
            // Upstream would have tried its routes for this path.
            None if self.has_routes(&info.path) => Err(response::no_route()),
            None => Ok(response::not_found()),
        }
    }

    /// Handles a resource that this server does not serve, but a peer may.
    async fn not_served(
        self: &Arc<Self>,
        user: &UserInfo,
        info: &RequestInfo,
        query: &Query,
        mut request: Request<Body>,
        arrived: &Arrived<'_>,
    ) -> Result<Response<Body>, Status> {
        let Some(peers) = &self.peers else { return handlers::unknown(self, info) };
        let found = peers.locate(self, info, request.headers())?;
        let Some(address) = found else { return handlers::unknown(self, info) };
        self.hand_over(request.headers_mut(), arrived);
        Ok(peers.forward(self, &address, user, info, query, request).await)
    }

    /// Like [`Self::sign_over`], for another API server, which also gets the audit ID.
    fn hand_over(&self, headers: &mut HeaderMap, arrived: &Arrived<'_>) {
        self.sign_over(headers, arrived);
        headers.insert(audit::ids::HEADER, arrived.audit_id.clone());
    }

    /// Prepares headers for forwarding: removes front-proxy and hop-by-hop headers, and adds the client to
    /// `X-Forwarded-For`.
    fn sign_over(&self, headers: &mut HeaderMap, arrived: &Arrived<'_>) {
        const WAY: &str = "x-forwarded-for";
        self.authenticator.request_header().inspect(|proxies| proxies.strip(headers));
        if !backend::is_upgrade(headers) {
            backend::remove_named(headers);
        }
        let Some(address) = arrived.address.map(|address| address.to_canonical().to_string()) else { return };
        let way: Vec<&[u8]> =
            headers.get_all(WAY).iter().map(HeaderValue::as_bytes).chain([address.as_bytes()]).collect();
        if let Ok(way) = HeaderValue::try_from(way.join(&b", "[..])) {
            headers.insert(WAY, way);
        }
    }

    /// Whether upstream would look for a route below this path.
    fn has_routes(&self, path: &str) -> bool {
        let parts: Vec<&str> = path.split('/').skip(1).collect();
        match parts.as_slice() {
            ["api" | "version", ..] => true,
            ["apis", group, ..] => self.served.iter().any(|r| *r.group == **group),
            _ => false,
        }
    }

    async fn authenticate(self: &Arc<Self>, peer: &Peer, info: &RequestInfo, headers: &HeaderMap) -> Sender {
        let now = self.clock.now();
        let store = self.storage.store();
        let seen = store.revision();
        let catch_up = move || async move {
            // If the store does not respond, use the local state.
            let _ = apart(|| timeout(CATCHING_UP, store.linearizable())).await;
            store.revision() != seen
        };
        let lookup = self.lookup();
        let found = self.authenticator.identify(peer, headers, &info.path, &lookup, catch_up, now).await;
        self.metrics.authenticated(found.user.as_deref().ok(), found.offers_nothing);
        found
    }

    /// Applies the impersonation headers, and returns the effective user.
    fn act_as(
        self: &Arc<Self>,
        sender: Arc<UserInfo>,
        info: &RequestInfo,
        request: &Request<Body>,
    ) -> Result<Arc<UserInfo>, Status> {
        let attributes = authorization::Attributes::from(info);
        let may = |user: &UserInfo, wanted: &authorization::Attributes<'_>| {
            self.authorize(user, wanted).map_err(Box::new)
        };
        let taken =
            authentication::impersonation::impersonate(&sender, request.headers(), &attributes, &may)?;
        let Some(taken) = taken else { return Ok(sender) };
        if let Some(trail) = request.extensions().get::<audit::Trail>() {
            trail.impersonated(&taken);
        }
        Ok(Arc::new(taken.user))
    }

    /// Sends a JSON request through the whole pipeline, for the server itself and for tests.
    ///
    /// # Errors
    /// The Status of an error response.
    pub async fn call(
        self: &Arc<Self>,
        user: UserInfo,
        method: http::Method,
        path: &str,
        body: Option<&Value>,
    ) -> Result<Value, Status> {
        let content_type =
            if method == http::Method::PATCH { "application/merge-patch+json" } else { "application/json" };
        self.call_with(user, method, path, content_type, body).await
    }

    /// Like [`Self::call`], with the given content type.
    pub(crate) async fn call_with(
        self: &Arc<Self>,
        user: UserInfo,
        method: http::Method,
        path: &str,
        content_type: &'static str,
        body: Option<&Value>,
    ) -> Result<Value, Status> {
        let bytes = body.map(|b| serde_json::to_vec(b).unwrap_or_default()).unwrap_or_default();
        let request = Request::builder()
            .method(method)
            .uri(path)
            .header(header::CONTENT_TYPE, content_type)
            .header(header::USER_AGENT, apimachinery::version::API_SERVER_AGENT)
            .body(crate::body::body(bytes))
            .map_err(Status::internal)?;
        let response = self.handle(Peer::Identity(user.into()), request).await;
        let code = response.status();
        let bytes = response::read(response.into_body(), usize::MAX).await?;
        // serde's parser allows less nesting than an object may have.
        let (value, _) = apimachinery::codec::json::parse(&bytes)
            .map_err(|e| Status::internal(format_args!("failed to decode the response from {path}: {e}")))?;
        if code.is_success() {
            return Ok(value);
        }
        Err(tree::from_value(value).unwrap_or_else(Status::internal))
    }
}

/// The response for a denied request. It quotes the request, so a browser must not sniff it as HTML.
fn refusal(why: &Status, output: negotiation::Output) -> Response<Body> {
    let mut answer = response::status(why, output);
    answer.headers_mut().insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    not_let_in(answer)
}

fn not_let_in(mut answer: Response<Body>) -> Response<Body> {
    answer.extensions_mut().insert(request_metrics::NotLetIn);
    answer
}

/// Marks a response as unauthenticated, and caps the size of an error. Responses sent before authentication
/// are marked too, or one such request would make its connection count as authenticated.
fn to_a_stranger(mut answer: Response<Body>) -> Response<Body> {
    let code = answer.status();
    if code.as_u16() >= 400 && http_body::Body::size_hint(answer.body()).lower() > MOST_TOLD {
        let marks = std::mem::take(answer.extensions_mut());
        answer = response::text(code.as_u16(), code.canonical_reason().unwrap_or_default());
        *answer.extensions_mut() = marks;
    }
    answer.extensions_mut().insert(Stranger);
    answer
}

fn terminated(mut answer: Response<Body>) -> Response<Body> {
    answer.extensions_mut().insert(request_metrics::Terminated);
    answer
}

/// Runs `work`, and returns 504 at the deadline.
async fn until<T>(deadline: Option<Instant>, work: impl Future<Output = T>) -> Result<T, Status> {
    let Some(deadline) = deadline else { return Ok(work.await) };
    let why = "request did not complete within the requested timeout - context deadline exceeded";
    timeout_at(deadline, work).await.map_err(|_| Status::timeout(why, 0))
}

/// The request's timeout: `?timeout=`, capped by the server's limit.
fn patience(query: &Query, most: Duration) -> Result<Duration, Status> {
    let Some(text) = query.get("timeout").filter(|text| !text.is_empty()) else { return Ok(most) };
    let bad = |why: &dyn std::fmt::Display| {
        Status::bad_request(format!("invalid timeout specified in the request URL - {why}"))
    };
    let asked = apimachinery::time::parse_duration(text)
        .map_err(|_| bad(&format_args!("time: invalid duration {}", field::quote(text))))?;
    match u64::try_from(asked) {
        Ok(0) => Ok(most),
        Ok(nanoseconds) => Ok(Duration::from_nanos(nanoseconds).min(most)),
        // Upstream accepts a negative timeout.
        Err(_) => Ok(most),
    }
}
