//! In-process API clients, for the components that share a process with the API server.

use std::sync::Arc;

use apiserver::request::UserInfo;
use apiserver::server::ApiServer;
use bytes::Bytes;
use client::{Body, Client, Transport, TransportError};
use futures::future::BoxFuture;
use http::{Request, Response, header};
use tokio::sync::watch;

pub const ADMIN: &str = "system:admin";
pub const ADMIN_GROUPS: [&str; 1] = ["system:masters"];

/// A client of the server in this process, as this user. It fails while this server's store does, so work that
/// needs a leader Lease moves to another server.
pub fn client(server: &Arc<ApiServer>, user: &str, groups: &[&str], agent: &str) -> Client {
    server.client(authenticated(user, groups), agent)
}

/// The same for the parts of the node, which must go on: another server then serves it.
pub fn node_client(server: &Arc<ApiServer>, user: &str, groups: &[&str], agent: &str) -> Client {
    server.client_with_failover(authenticated(user, groups), agent)
}

/// The transport of a [`node_client`] whose server may not have started. Requests wait for it.
pub struct Deferred {
    server: watch::Receiver<Option<Arc<ApiServer>>>,
    user: UserInfo,
}

impl Deferred {
    pub fn new(server: watch::Receiver<Option<Arc<ApiServer>>>, user: &str, groups: &[&str]) -> Deferred {
        Deferred { server, user: authenticated(user, groups) }
    }
}

impl Transport for Deferred {
    fn send(&self, request: Request<Bytes>) -> BoxFuture<'static, Result<Response<Body>, TransportError>> {
        let (mut server, user) = (self.server.clone(), self.user.clone());
        Box::pin(async move {
            let server = server.wait_for(Option::is_some).await.ok().and_then(|server| server.clone());
            let server =
                server.ok_or_else(|| TransportError::Exchange { source: "it did not start".into() })?;
            let agent = request.headers().get(header::USER_AGENT).and_then(|agent| agent.to_str().ok());
            let client = server.client_with_failover(user, agent.unwrap_or_default());
            client.raw(request).await.map_err(|error| TransportError::Exchange { source: error.into() })
        })
    }
}

fn authenticated(user: &str, groups: &[&str]) -> UserInfo {
    UserInfo::new(user, &[groups, &["system:authenticated"]].concat())
}
