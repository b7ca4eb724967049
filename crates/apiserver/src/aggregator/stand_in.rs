//! Forwards API requests to a peer, the stand-in, while this server's store cannot serve them. The owner of the
//! store decides when, with [`ApiServer::set_stand_in`].
//!
//! **Invariant.** Nothing about a forwarded request is decided from this server's store, which is stale. This
//! server vouches only for a client certificate or an in-process identity. The stand-in checks tokens and
//! impersonation, authorizes, and writes the audit log.

use std::{sync::Arc, time::Duration};

use apimachinery::status::Status;
use http::{HeaderMap, HeaderValue, Request, Response, header};
use tokio_util::sync::CancellationToken;

use super::documents::{self, DocumentRequest};
use super::forward::{identify, passed_on};
use crate::apiservices::stand_in::Route;
use crate::body::{Body, until_cancelled};
use crate::connection::Address;
use crate::request::{Peer, RequestInfo, UserInfo};
use crate::response;
use crate::state::ApiServer;

/// Marks a forwarded request, which is not forwarded again. Any client can set it, so it must not lead to the
/// stale store either.
const FORWARDED: &str = "x-corten-forwarded";
/// Longer than the peer's own check of its store.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
const MOVED: &str = "another API server has taken over this server's requests";

/// Marks a request of an in-process client that a stand-in may serve.
#[derive(Clone, Copy)]
pub(crate) struct MayBeForwarded;

impl ApiServer {
    /// The peer that serves this server's API requests now.
    pub fn stand_in(&self) -> Option<Address> {
        self.stand_in.as_ref()?.route.load().address.clone()
    }

    /// With `None`, this server serves them itself. A change breaks the watches, so that clients resume them
    /// where events arrive.
    pub fn set_stand_in(&self, address: Option<Address>) {
        let Some(stand_in) = self.stand_in.as_ref().filter(|_| self.stand_in() != address) else { return };
        // A forwarded watch would hold up a shutdown. Local ones have their own, graceful end.
        let ended = if address.is_some() { self.shutdown.child_token() } else { CancellationToken::new() };
        stand_in.route.swap(Arc::new(Route { address, ended })).ended.cancel();
    }

    /// Whether the API server at `address` could stand in.
    pub async fn is_peer_ready(&self, address: &Address) -> bool {
        let Some(stand_in) = &self.stand_in else { return false };
        let there = stand_in.connections.load().as_front_proxy.clone();
        let user = UserInfo::new("system:apiserver", &["system:authenticated"]);
        let request = DocumentRequest { path: "/readyz", accept: "", tag: "", longest: 0 };
        let response = documents::fetch_document_at(&there, address, &user, request, PROBE_TIMEOUT).await;
        response.is_ok_and(|response| response.code == 200)
    }
}

/// The current route; `None` for a request that this server always serves. Health checks, metrics and tunnels are
/// about this server, and its leader elections must fail with its store.
pub(crate) fn route(
    server: &ApiServer,
    peer: &Peer,
    info: &RequestInfo,
    request: &Request<Body>,
) -> Option<Arc<Route>> {
    let stand_in = server.stand_in.as_ref()?;
    let is_api = matches!(info.path.split('/').nth(1), Some("api" | "apis" | "openapi"))
        || [crate::history::PATH, crate::usage::PATH].contains(&&*info.path);
    let may_be_forwarded = match peer {
        Peer::Identity(_) => request.extensions().get::<MayBeForwarded>().is_some(),
        Peer::Tls { .. } | Peer::Plain => true,
    };
    (is_api && may_be_forwarded).then(|| stand_in.route.load_full())
}

/// `user` is the one that the connection has proved, if any.
pub(crate) async fn forward(
    server: &Arc<ApiServer>,
    address: &Address,
    user: Option<&UserInfo>,
    info: &RequestInfo,
    request: Request<Body>,
) -> Response<Body> {
    let Some(stand_in) = &server.stand_in else { return response::not_found() };
    if request.headers().contains_key(FORWARDED) {
        return response::text(503, "this API server's store cannot serve, so it stands in for no other");
    }
    let (connections, mut credentials) = (stand_in.connections.load_full(), HeaderMap::new());
    for (name, value) in request.headers() {
        let has_token = [header::AUTHORIZATION, header::SEC_WEBSOCKET_PROTOCOL].contains(name);
        if has_token || name.as_str().starts_with("impersonate-") {
            credentials.append(name, value.clone());
        }
    }
    credentials.insert(FORWARDED, HeaderValue::from_static("true"));
    if let Some(Err(error)) = user.map(|user| identify(&mut credentials, user)) {
        return response::text(500, &error.to_string());
    }
    let there = if user.is_some() { &connections.as_front_proxy } else { &connections.plain };
    let response = passed_on(server, there, address, credentials, info, request).await;
    response.unwrap_or_else(|(code, why)| response::text(code, &why))
}

/// Breaks a response when `route` ends. A watch would stay silent otherwise.
pub(crate) async fn until_moved(
    route: Option<&Route>,
    reply: impl Future<Output = Result<Response<Body>, Status>>,
) -> Result<Response<Body>, Status> {
    let Some(route) = route else { return reply.await };
    let reply = route.ended.run_until_cancelled(reply).await;
    let response = reply.ok_or_else(|| Status::service_unavailable(MOVED))??;
    if !response.status().is_success() {
        return Ok(response);
    }
    Ok(response.map(|content| until_cancelled(content, route.ended.clone(), MOVED)))
}
