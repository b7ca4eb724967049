//! The server's end of the tunnels through which it reaches kubelets that accept no inbound connection.
//!
//! A node upgrades a request for [`PATH`] to [`PROTOCOL`]. On that connection the roles are reversed: this server
//! is an HTTP/2 client, and each `CONNECT` stream is one connection to the node's kubelet. A stream names no
//! destination, and carries the same TLS session as a direct connection would.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use apimachinery::status::Status;
use bytes::Bytes;
use exposition::Samples;
use http::{HeaderMap, HeaderValue, Request, Response, StatusCode, header};
use http_body_util::Empty;
use hyper::client::conn::http2::{Builder, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use tokio_util::sync::CancellationToken;

use crate::body::{Body, BoxError, body};
use crate::connection::wire::Stream;
use crate::request::UserInfo;
use crate::upgrade::Upgrade;

pub const PATH: &str = "/corten/v1/tunnel";
pub const PROTOCOL: &str = "corten-tunnel/1";
/// Behind a load balancer, a node names the `IP:port` of the server that it wants. The others respond with 421.
pub const SERVER_HEADER: &str = "corten-server";
/// How much of one stream is sent per round trip, and buffered for a slow reader. It is Go's default.
pub const STREAM_WINDOW: u32 = 4 << 20;
/// Covers the windows of all streams, so that a stalled one blocks no other.
pub const CONNECTION_WINDOW: u32 = 1 << 30;
pub const PING_TIMEOUT: Duration = Duration::from_secs(20);
/// The node pings more often. These pings only free the tunnel of a node that has vanished.
const PING_INTERVAL: Duration = Duration::from_secs(120);

/// One node's tunnel. Cheap to clone.
#[derive(Clone)]
pub struct Tunnel {
    id: u64,
    sender: SendRequest<Empty<Bytes>>,
}

impl Tunnel {
    /// Opens a connection to the node's kubelet.
    pub(super) async fn connect(&self) -> Result<Stream, BoxError> {
        let request = Request::connect("kubelet:0").body(Empty::new())?;
        let response = self.sender.clone().send_request(request).await?;
        if !response.status().is_success() {
            return Err(format!("the node responds with {}", response.status()).into());
        }
        Ok(Box::new(TokioIo::new(hyper::upgrade::on(response).await?)))
    }
}

/// The open tunnels, by node name. A node's new tunnel replaces its old one, whose streams may finish.
#[derive(Default)]
pub struct Tunnels {
    open: Mutex<BTreeMap<String, Tunnel>>,
    next_id: AtomicU64,
}

impl Tunnels {
    fn open(&self) -> MutexGuard<'_, BTreeMap<String, Tunnel>> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn of(&self, node: &str) -> Option<Tunnel> {
        self.open().get(node).cloned()
    }

    /// Handles an authorized request for [`PATH`]. `own` is this server's advertised address.
    pub(crate) fn accept(
        self: &Arc<Self>,
        user: &UserInfo,
        own: Option<SocketAddr>,
        mut request: Request<Body>,
        shutdown: CancellationToken,
    ) -> Result<Response<Body>, Status> {
        let node = registering_node(user, request.headers(), own)?.to_owned();
        let (tunnels, upgrade) = (self.clone(), Upgrade::of(request.extensions_mut()));
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        tasks::spawn(async move {
            if let Some(Err(error)) = shutdown.run_until_cancelled(tunnels.hold(&node, id, upgrade)).await {
                tracing::debug!(node, %error, "a node's tunnel broke");
            }
            let mut open = tunnels.open();
            if open.get(&node).is_some_and(|tunnel| tunnel.id == id) {
                open.remove(&node);
            }
        });
        let mut response = Response::new(body(Bytes::new()));
        *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
        response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("Upgrade"));
        response.headers_mut().insert(header::UPGRADE, HeaderValue::from_static(PROTOCOL));
        Ok(response)
    }

    /// Registers the tunnel, and returns when it is closed or replaced.
    async fn hold(&self, node: &str, id: u64, upgrade: Upgrade) -> Result<(), BoxError> {
        let mut builder = Builder::new(TokioExecutor::new());
        builder
            .timer(TokioTimer::new())
            .keep_alive_interval(PING_INTERVAL)
            .keep_alive_timeout(PING_TIMEOUT)
            .keep_alive_while_idle(true)
            .initial_stream_window_size(STREAM_WINDOW)
            .initial_connection_window_size(CONNECTION_WINDOW);
        let io = TokioIo::new(upgrade.connection().await?);
        let (sender, connection) = builder.handshake(io).await?;
        self.open().insert(node.to_owned(), Tunnel { id, sender });
        Ok(connection.await?)
    }

    pub(crate) fn write_metrics(&self, out: &mut String) {
        let mut family =
            Samples::gauge(out, "corten_node_tunnel", "1 for each node with a tunnel to this server.");
        self.open().keys().for_each(|node| family.sample(&[("node", node)], 1));
    }
}

/// The node that has sent a request itself, without impersonation.
pub(crate) fn calling_node<'a>(user: &'a UserInfo, headers: &HeaderMap) -> Option<&'a str> {
    let is_impersonated = headers.keys().any(|name| name.as_str().starts_with("impersonate-"));
    crate::authorization::node::identity(user).filter(|name| !name.is_empty() && !is_impersonated)
}

/// The node whose tunnel this request opens. Its name comes from the credentials alone.
fn registering_node<'a>(
    user: &'a UserInfo,
    headers: &HeaderMap,
    own: Option<SocketAddr>,
) -> Result<&'a str, Status> {
    let node = calling_node(user, headers);
    let node =
        node.ok_or_else(|| Status::failure(403, "Forbidden", "only a node itself can open its tunnel"))?;
    if !super::backend::is_upgrade(headers)
        || headers.get(header::UPGRADE).is_none_or(|name| name != PROTOCOL)
    {
        return Err(Status::bad_request(format!("a tunnel needs an HTTP/1.1 upgrade to {PROTOCOL}")));
    }
    let is_own = |expected: &HeaderValue| own.is_some_and(|own| *expected == own.to_string());
    if !headers.get(SERVER_HEADER).is_none_or(is_own) {
        return Err(Status::failure(421, "", "this is another API server"));
    }
    Ok(node)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_node_registers_and_only_with_the_server_that_it_wants() {
        for (name, group, extra, expected) in [
            ("system:node:a", "system:nodes", None, Ok("a")),
            ("system:node:a", "system:nodes", Some((SERVER_HEADER, "10.0.0.1:6443")), Ok("a")),
            ("system:node:a", "system:nodes", Some((SERVER_HEADER, "10.0.0.2:6443")), Err(421)),
            ("system:node:a", "system:nodes", Some(("upgrade", "websocket")), Err(400)),
            ("system:node:a", "system:nodes", Some(("impersonate-user", "system:node:a")), Err(403)),
            ("system:node:a", "other", None, Err(403)),
            ("system:node:", "system:nodes", None, Err(403)),
            ("admin", "system:masters", None, Err(403)),
        ] {
            let (user, mut headers) = (UserInfo::new(name, &[group]), HeaderMap::new());
            for (name, value) in [("connection", "Upgrade"), ("upgrade", PROTOCOL)].into_iter().chain(extra) {
                headers.insert(name, HeaderValue::from_static(value));
            }
            let node = registering_node(&user, &headers, "10.0.0.1:6443".parse().ok());
            assert_eq!(node.map_err(|status| status.code), expected, "{name} {group} {extra:?}");
        }
    }
}
