//! The request pipeline: parse, authenticate, impersonate, flow control, authorize, dispatch. It corresponds
//! to upstream's handler chain (`DefaultBuildHandlerChain`).

use std::{net::IpAddr, sync::Arc, time::Duration};

use apimachinery::{field, status::Status};
use futures::future::BoxFuture;
use http::{HeaderMap, HeaderValue, Request, Response, header};
use tokio::time::{Instant, timeout, timeout_at};
use tracing::Instrument as _;
use tree::Value;

use super::{
    chaos_endpoint, cluster_endpoint, metrics_endpoint, rapid_reset::UnauthenticatedClient, request_metrics,
    rollout_endpoint,
};
use crate::aggregator::stand_in;
use crate::authentication::revocation::{REVOKED, RevocationSignal};
use crate::authentication::{self, AuthenticationResult, Remark, expired_node};
use crate::body::{Body, until_cancelled};
use crate::connection::Address;
use crate::network_peer::{self, PeerView};
use crate::proxy::{backend, node_feed, node_tunnel};
use crate::request::{Peer, Query, RequestInfo, UserInfo};
use crate::state::chaos::{Chaos, ClientUnderTest, is_under_test};
use crate::state::{ApiServer, JoinHandler, RolloutHandler};
use crate::{
    aggregator, audit, authorization, boxed_future, browser_headers, discovery, flowcontrol, handlers,
    health, history, metrics, metrics_api, negotiation, openapi, response, storage, zpages,
};

/// How long token authentication waits for the store to catch up with other servers' writes.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(10);
/// Size limit for an error response to an unauthenticated client. Errors quote the request, and stay in
/// memory without a seat until they are read.
const MAX_UNAUTHENTICATED_ERROR_BYTES: u64 = 16 << 10;
/// Limit on headers per request, enough for a front proxy to name a thousand groups. In HTTP/2 a header can
/// take one byte to send, and far more to store.
pub(super) const MAX_HEADERS: usize = 2048;

/// A request's source address, audit ID and deadline.
struct Arrival<'a> {
    address: Option<IpAddr>,
    audit_id: &'a HeaderValue,
    /// `None` for long-running requests.
    time_limit: Option<Duration>,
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
            return limit_unauthenticated(response::text(431, "Request Header Fields Too Large"));
        }
        if let Some(handler) = &self.settings.join_handler
            && request.method() == http::Method::POST
            && request.uri().path() == JoinHandler::PATH
        {
            let client = if let Peer::Tls { address, .. } = &peer { Some(address.ip()) } else { None };
            return limit_unauthenticated(boxed_future(|| join(handler, client, request.into_body())).await);
        }
        let audit_id = self.audit_ids.of(request.headers());
        let origin = self.settings.headers.origin(request.headers());
        if browser_headers::BrowserHeaders::is_preflight(origin.as_ref(), request.method()) {
            let mut response = response::text(204, "");
            response.headers_mut().clear();
            self.settings.headers.add(origin, response.headers_mut());
            return limit_unauthenticated(response);
        }
        let query = Query::parse(request.uri().query());
        let output = negotiation::for_error(request.headers(), &query);
        let info = RequestInfo::new(request.method(), request.uri(), &query);
        let mut response = match info.map(|info| cluster_endpoint::classify(self, info)) {
            Ok(info) if let Some(late) = self.ending.refusal(&peer, &info) => limit_unauthenticated(late),
            Ok(info)
                if info.path == RolloutHandler::PATH
                    && let Some(handler) = &self.settings.rollout_handler =>
            {
                boxed_future(|| rollout_endpoint::serve(self, handler, &peer, &info, request)).await
            }
            Ok(info) => {
                let route = stand_in::route(self, &peer, &info, &request);
                let mut measured = request_metrics::start(self, &info, &query, request.headers());
                // The path as it was sent: a decoded one could contain a line break.
                let span = tracing::error_span!("request", verb = %info.verb, path = %request.uri().path());
                let (reply, waited) = {
                    let reply = std::pin::pin!(async {
                        match route.as_ref().and_then(|route| route.address.as_ref()) {
                            Some(to) => {
                                boxed_future(|| self.pass_on(to, peer, &info, request, &audit_id)).await
                            }
                            None => {
                                self.process(peer, &mut measured, &query, request, output, &audit_id).await
                            }
                        }
                    });
                    let watched = route.as_deref().filter(|_| info.verb == "watch");
                    metrics::with_waits(std::pin::pin!(stand_in::until_moved(watched, reply)))
                        .instrument(span)
                        .await
                };
                let response = reply.unwrap_or_else(|status| response::status(&status, output));
                request_metrics::finish(measured, waited, response)
            }
            // Upstream's `InternalError`, which comes before content negotiation.
            Err(why) => {
                let path = field::quote(request.uri().path());
                limit_unauthenticated(response::text(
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

    /// Has the stand-in at `to` serve a request.
    async fn pass_on(
        self: &Arc<Self>,
        to: &Address,
        peer: Peer,
        info: &RequestInfo,
        mut request: Request<Body>,
        audit_id: &HeaderValue,
    ) -> Result<Response<Body>, Status> {
        // After a certificate that is not valid here, a token can still be.
        let user = self.authenticator.by_peer(&peer, request.headers(), self.clock.now()).unwrap_or_default();
        let arrived = Arrival { address: source_address(&peer), audit_id, time_limit: None, deadline: None };
        self.prepare_for_api_server(request.headers_mut(), &arrived);
        let has_token = request.headers().contains_key(header::AUTHORIZATION);
        let deadline = (!info.is_long_running()).then(|| Instant::now() + self.settings.request_timeout);
        let response = until(deadline, stand_in::forward(self, to, user.as_deref(), info, request)).await?;
        let is_unauthenticated =
            user.is_none() && (!has_token || response.status() == http::StatusCode::UNAUTHORIZED);
        Ok(if is_unauthenticated { limit_unauthenticated(response) } else { response })
    }

    async fn process(
        self: &Arc<Self>,
        peer: Peer,
        measured: &mut request_metrics::RequestMeasurement<'_>,
        query: &Query,
        mut request: Request<Body>,
        output: negotiation::Output,
        audit_id: &HeaderValue,
    ) -> Result<Response<Body>, Status> {
        let (began, info) = (Instant::now(), measured.info);
        let time_limit =
            (!info.is_long_running()).then(|| request_timeout(query, self.settings.request_timeout));
        let address = source_address(&peer);
        let (arrived, AuthenticationResult { user: sender, remarks, .. }) = match time_limit.transpose() {
            Ok(time_limit) => {
                let deadline = time_limit.and_then(|time_limit| began.checked_add(time_limit));
                let sender = std::pin::pin!(self.authenticate(&peer, info, request.headers()));
                let sender = until(deadline, sender).await;
                (
                    Arrival { address, audit_id, time_limit, deadline },
                    sender.unwrap_or_else(AuthenticationResult::from),
                )
            }
            Err(status) => (Arrival { address, audit_id, time_limit: None, deadline: None }, status.into()),
        };
        if sender.is_ok() {
            measured.mark_authenticated();
        }
        let is_unauthenticated = sender.as_ref().map_or(true, |user| user.name == authentication::ANONYMOUS);
        let trail = self.auditor.as_ref().and_then(|auditor| {
            let (audit_id, user) = (audit_id.to_str().unwrap_or_default(), sender.as_deref().ok());
            let is_opaque = info.path.starts_with("/openapi/")
                || cluster_endpoint::handler(self, info).is_some()
                || self.aggregator.remote_service(self.storage.store(), &info.path).is_some();
            auditor.begin(&audit::Arrival { audit_id, info, address, user, is_opaque }, &request, &self.clock)
        });
        if let Some(trail) = &trail {
            remarks.iter().filter_map(Remark::annotation).for_each(|(key, value)| trail.annotate(key, value));
            request = boxed_future(|| trail.received(request, info.has_object())).await?;
        }
        let is_unknown = sender.is_err();
        let result = self.serve(sender, info, query, request, output, &arrived).await;
        let mut response = result.unwrap_or_else(|status| response::status(&status, output));
        if is_unknown {
            response = mark_auth_failure(response);
        }
        if is_unauthenticated {
            response = limit_unauthenticated(response);
        }
        for warning in remarks.iter().filter_map(Remark::warning) {
            response::add_warnings(response.headers_mut(), &[warning.to_owned()]);
        }
        let Some(trail) = trail else { return Ok(response) };
        metrics::latencies(began.elapsed()).into_iter().for_each(|(key, value)| trail.annotate(key, value));
        Ok(boxed_future(|| trail.record_response(response, info)).await)
    }

    async fn serve(
        self: &Arc<Self>,
        sender: Result<Arc<UserInfo>, Status>,
        info: &RequestInfo,
        query: &Query,
        mut request: Request<Body>,
        output: negotiation::Output,
        arrived: &Arrival<'_>,
    ) -> Result<Response<Body>, Status> {
        let sender = sender?;
        let user = match self.act_as(sender.clone(), info, &request) {
            Ok(user) => user,
            Err(status) => return Ok(refusal(&status, output)),
        };
        let method = request.method().clone();
        let context =
            flowcontrol::Context { storage: &self.storage, catalog: &self.catalog, clock: &*self.clock };
        let admitted =
            match self.flow.admit(&context, &user, (&method, info), query, arrived.time_limit).await {
                Ok(admitted) => admitted,
                Err((admitted, _)) => return Ok(terminated(flowcontrol::refused(&admitted))),
            };
        let _in_flight = request_metrics::in_flight(self, info);
        let revoked = self.subscribe_to_revocation(&sender, info, &mut request);
        // Pinned in place: each move would copy the future, and need its size again.
        let dispatched = std::pin::pin!(self.dispatch(&sender, &user, info, query, request, arrived));
        let dispatched = until(arrived.deadline, etcd::urgently(admitted.is_heartbeat(), dispatched)).await;
        let dispatched = dispatched.unwrap_or_else(|late| Ok(terminated(response::status(&late, output))));
        let mut response = dispatched.unwrap_or_else(|status| response::status(&status, output));
        if let Some(revoked) = revoked.filter(|_| info.is_long_running() && response.status().is_success()) {
            response = response.map(|content| until_cancelled(content, revoked.0, REVOKED));
        }
        admitted.mark(&mut response);
        admitted.release_after(&mut response, arrived.deadline);
        Ok(response)
    }

    /// For a request that may stream. An upgraded connection takes the signal from the request's extensions.
    fn subscribe_to_revocation(
        &self,
        sender: &Arc<UserInfo>,
        info: &RequestInfo,
        request: &mut Request<Body>,
    ) -> Option<RevocationSignal> {
        let may_stream = || info.is_long_running() || backend::is_upgrade(request.headers());
        let signal = self.revocations.as_ref().filter(|_| may_stream())?.subscribe(sender)?;
        request.extensions_mut().insert(signal.clone());
        Some(signal)
    }

    /// `user` is the `sender`, or the one that it impersonates.
    async fn dispatch(
        self: &Arc<Self>,
        sender: &UserInfo,
        user: &Arc<UserInfo>,
        info: &RequestInfo,
        query: &Query,
        mut request: Request<Body>,
        arrived: &Arrival<'_>,
    ) -> Result<Response<Body>, Status> {
        // Other servers may write to the same store, and what a client saw there must be visible here. A read
        // with a resourceVersion is served from local state, or waits for that version.
        let names_version = query.get("resourceVersion").is_some_and(|version| !version.is_empty());
        if info.is_resource_request && !(names_version && info.reads()) {
            self.storage.store().linearizable().await.map_err(|e| storage::store_error(&e))?;
        }
        // Again: the request may have been queued, and the store has caught up only now.
        if let Some(revocations) = &self.revocations {
            revocations.check(sender)?;
        }
        // It authorizes each record, so the path needs no role.
        if let Some(history) =
            self.history.as_ref().filter(|_| info.path == history::PATH && info.verb == "get")
        {
            let caller = history::Caller::new(user, &self.authorizer);
            return boxed_future(|| history.serve(caller, &self.catalog, query)).await;
        }
        if let Some(usage) =
            self.usage.as_ref().filter(|_| info.path == crate::usage::PATH && info.verb == "get")
        {
            return boxed_future(|| usage.serve(history::Caller::new(user, &self.authorizer), query)).await;
        }
        if let Some(feed) = self.settings.node_feed.as_ref().filter(|_| info.path == node_feed::PATH) {
            return feed.serve(user, request.headers(), self.storage.store().clone(), self.shutdown.clone());
        }
        if let Some(check) =
            self.settings.scraper_check.as_ref().filter(|_| info.path == crate::proxy::scraper_check::PATH)
        {
            let is_node = crate::proxy::node_tunnel::calling_node(user, request.headers()).is_some();
            return boxed_future(|| check.serve(is_node, query)).await;
        }
        let attributes = authorization::Attributes::from(info);
        let mut decision = self.authorizer.ask(user, &attributes).await;
        if !decision.is_allowed()
            && let Some(view) = PeerView::of(user, info, query)
        {
            let of_peers =
                authorization::Attributes { subresource: network_peer::SUBRESOURCE, ..info.into() };
            let for_peers = boxed_future(|| self.authorizer.ask(user, &of_peers)).await;
            if for_peers.is_allowed() {
                decision = for_peers;
                request.extensions_mut().insert(view);
                request.headers_mut().insert(header::ACCEPT, HeaderValue::from_static("application/json"));
            }
        }
        let trail = request.extensions().get::<audit::Trail>();
        if let (false, Some(why)) = (decision.is_allowed(), decision.reason().failure()) {
            trail.inspect(|trail| trail.annotate("authorization.k8s.io/reason", "internal error"));
            self.metrics.authorized(false);
            let path = field::quote(request.uri().path());
            return Ok(mark_auth_failure(response::text(
                500,
                &format!("Internal Server Error: {path}: {why}"),
            )));
        }
        if let Some(trail) = trail {
            let verdict = if decision.is_allowed() { "allow" } else { "forbid" };
            trail.annotate("authorization.k8s.io/decision", verdict);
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
        if let Some(handler) = cluster_endpoint::handler(self, info) {
            return boxed_future(|| cluster_endpoint::serve(self, handler, user, info, query, request)).await;
        }
        let store = self.storage.store();
        // Look it up again: the lookup for audit came before queuing, and before the store caught up.
        let elsewhere = self.aggregator.remote_service(store, &info.path);
        if let Some(service) =
            elsewhere.or_else(|| self.aggregator.remote_document_service(store, &info.path))
        {
            self.prepare_for_api_server(request.headers_mut(), arrived);
            return Ok(boxed_future(|| aggregator::forward(self, &service, user, info, query, request)).await);
        }
        if let Some(version) = metrics_api::version_of(self, &info.path) {
            return boxed_future(|| metrics_api::handle(self, version, info, query, request)).await;
        }
        if info.is_resource_request {
            let Some(resource) = handlers::find(self, info) else {
                return boxed_future(|| self.not_served(user, info, query, request, arrived)).await;
            };
            if info.is_long_running() && !info.subresource.is_empty() {
                self.prepare_for_forwarding(request.headers_mut(), arrived);
            }
            if self.chaos.is_some() && arrived.address.is_some() {
                mark_if_under_test(sender, &mut request);
            }
            return handlers::resource(self, &resource, user, info, query, request, arrived.deadline).await;
        }
        if let Some(tunnels) = self.tunnels.as_ref().filter(|_| info.path == node_tunnel::PATH) {
            return tunnels.accept(
                user,
                self.settings.advertise.map(Into::into),
                request,
                self.shutdown.clone(),
            );
        }
        if let Some(chaos) = self.chaos.as_ref().filter(|_| info.path == Chaos::PATH) {
            return boxed_future(|| chaos_endpoint::serve(chaos, request)).await;
        }
        let _turn = if info.path.starts_with("/openapi/") { Some(self.openapi.turn().await) } else { None };
        let special = boxed_future(|| health::handle(self, info, query))
            .await
            .or_else(|| metrics_endpoint::handle(self, info, query, &request))
            .or_else(|| discovery::handle(self, info, query, &request))
            .or_else(|| openapi::handle(self, info, query, &request))
            .or_else(|| zpages::handle(self, info, query, request.headers()))
            .or_else(|| flowcontrol::handle(&self.flow, &*self.clock, info, query));
        match special {
            Some(response) => Ok(response),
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
        arrived: &Arrival<'_>,
    ) -> Result<Response<Body>, Status> {
        let Some(peers) = &self.peers else { return handlers::unknown(self, info) };
        let found = peers.locate(self, info, request.headers())?;
        let Some(address) = found else { return handlers::unknown(self, info) };
        self.prepare_for_api_server(request.headers_mut(), arrived);
        Ok(peers.forward(self, &address, user, info, query, request).await)
    }

    /// Like [`Self::prepare_for_forwarding`], for another API server, which also gets the audit ID.
    fn prepare_for_api_server(&self, headers: &mut HeaderMap, arrived: &Arrival<'_>) {
        self.prepare_for_forwarding(headers, arrived);
        headers.insert(audit::ids::HEADER, arrived.audit_id.clone());
    }

    /// Prepares headers for forwarding: removes front-proxy and hop-by-hop headers, and adds the client to
    /// `X-Forwarded-For`.
    fn prepare_for_forwarding(&self, headers: &mut HeaderMap, arrived: &Arrival<'_>) {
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

    pub(super) async fn authenticate(
        self: &Arc<Self>,
        peer: &Peer,
        info: &RequestInfo,
        headers: &HeaderMap,
    ) -> AuthenticationResult {
        let now = self.clock.now();
        let store = self.storage.store();
        let seen = store.revision();
        let catch_up = move || async move {
            // If the store does not respond, use the local state.
            let _ = boxed_future(|| timeout(CATCH_UP_TIMEOUT, store.linearizable())).await;
            store.revision() != seen
        };
        let lookup = self.lookup();
        let mut found = self.authenticator.identify(peer, headers, &info.path, &lookup, catch_up, now).await;
        if let Some(revocations) = &self.revocations {
            if found.user.is_err()
                && expired_node::is_for_renewal(info)
                && let Some(expired) = self.authenticator.expired_node(peer, now)
            {
                catch_up().await;
                found.user = expired.admit(&self.storage);
            }
            found.user = found.user.and_then(|user| revocations.check(&user).map(|()| user));
        }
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
        // These use the impersonated user's other permissions, which one for this request alone must not open.
        let beyond_request = || match &*info.path {
            history::PATH | crate::usage::PATH => Some("the history and the usage"),
            _ => cluster_endpoint::handler(self, info).map(|_| "the cluster's commands"),
        };
        let may = |user: &UserInfo, checked: &authorization::Attributes<'_>| {
            if checked.verb.starts_with("impersonate-on:")
                && let Some(what) = beyond_request()
            {
                let why = format!("constrained impersonation does not extend to {what}");
                return Err(Box::new(authorization::forbidden(user, checked, &why.into())));
            }
            self.authorize(user, checked).map_err(Box::new)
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
            .method(&method)
            .uri(path)
            .header(header::CONTENT_TYPE, content_type)
            .header(header::USER_AGENT, apimachinery::version::API_SERVER_AGENT)
            .body(crate::body::body(bytes))
            .map_err(Status::internal)?;
        let response = self.handle(Peer::Identity(user.into()), request).await;
        let code = response.status();
        self.metrics.loopback.count(&method, code);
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

fn source_address(peer: &Peer) -> Option<IpAddr> {
    match peer {
        Peer::Tls { address, .. } => Some(address.ip()),
        Peer::Identity(_) | Peer::Plain => None,
    }
}

fn mark_if_under_test(sender: &UserInfo, request: &mut Request<Body>) {
    let user_agent = request.headers().get(header::USER_AGENT).and_then(|agent| agent.to_str().ok());
    if is_under_test(&sender.name, user_agent.unwrap_or_default()) {
        request.extensions_mut().insert(ClientUnderTest);
    }
}

/// The response for a denied request. It quotes the request, so a browser must not sniff it as HTML.
fn refusal(why: &Status, output: negotiation::Output) -> Response<Body> {
    let mut response = response::status(why, output);
    response.headers_mut().insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    mark_auth_failure(response)
}

fn mark_auth_failure(mut response: Response<Body>) -> Response<Body> {
    response.extensions_mut().insert(request_metrics::AuthFailure);
    response
}

/// Marks a response as unauthenticated, and caps the size of an error. Responses sent before authentication
/// are marked too, or one such request would make its connection count as authenticated.
pub(super) fn limit_unauthenticated(mut response: Response<Body>) -> Response<Body> {
    let code = response.status();
    if code.as_u16() >= 400
        && http_body::Body::size_hint(response.body()).lower() > MAX_UNAUTHENTICATED_ERROR_BYTES
    {
        let marks = std::mem::take(response.extensions_mut());
        response = response::text(code.as_u16(), code.canonical_reason().unwrap_or_default());
        *response.extensions_mut() = marks;
    }
    response.extensions_mut().insert(UnauthenticatedClient);
    response
}

async fn join(handler: &JoinHandler, client: Option<std::net::IpAddr>, body: Body) -> Response<Body> {
    const MAX_BYTES: usize = 4 << 10;
    const READ_TIMEOUT: Duration = Duration::from_secs(10);
    let (code, text) = match timeout(READ_TIMEOUT, response::read(body, MAX_BYTES)).await {
        Ok(Ok(body)) => handler.0(client, body).await,
        Ok(Err(status)) => (status.code, status.message),
        Err(_) => (408, "the request's body did not arrive".to_owned()),
    };
    response::text(code, &text)
}

fn terminated(mut response: Response<Body>) -> Response<Body> {
    response.extensions_mut().insert(request_metrics::TerminatedRequest);
    response
}

/// Runs `work`, and returns 504 at the deadline.
async fn until<T>(deadline: Option<Instant>, work: impl Future<Output = T>) -> Result<T, Status> {
    let Some(deadline) = deadline else { return Ok(work.await) };
    let why = "request did not complete within the requested timeout - context deadline exceeded";
    timeout_at(deadline, work).await.map_err(|_| Status::timeout(why, 0))
}

/// The request's timeout: `?timeout=`, capped by the server's limit.
fn request_timeout(query: &Query, most: Duration) -> Result<Duration, Status> {
    let Some(text) = query.get("timeout").filter(|text| !text.is_empty()) else { return Ok(most) };
    let bad = |why: &dyn std::fmt::Display| {
        Status::bad_request(format!("invalid timeout specified in the request URL - {why}"))
    };
    let requested = apimachinery::time::parse_duration(text)
        .map_err(|_| bad(&format_args!("time: invalid duration {}", field::quote(text))))?;
    match u64::try_from(requested) {
        Ok(0) => Ok(most),
        Ok(nanoseconds) => Ok(Duration::from_nanos(nanoseconds).min(most)),
        // Upstream accepts a negative timeout.
        Err(_) => Ok(most),
    }
}
