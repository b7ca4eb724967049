//! The way to the API server within one process: through its whole chain, under a typed identity.

use std::sync::Arc;

use apiserver::request::UserInfo;
use apiserver::server::{ApiServer, Peer, body};
use bytes::Bytes;
use client::{Body, Client, Transport, TransportError};
use futures::FutureExt as _;
use futures::future::BoxFuture;

/// Requests of one component. Authentication takes the identity as given; authorization, admission and
/// everything behind them treat it as anybody.
pub struct InProcess {
    server: Arc<ApiServer>,
    user: Arc<UserInfo>,
}

impl Transport for InProcess {
    fn send(
        &self,
        request: http::Request<Bytes>,
    ) -> BoxFuture<'static, Result<http::Response<Body>, TransportError>> {
        self.server.handle(Peer::Identity(self.user.clone()), request.map(body)).map(Ok).boxed()
    }
}

/// A client of the server in this process, as this user.
pub fn client(server: &Arc<ApiServer>, user: &str, groups: &[&str], agent: &str) -> Client {
    let mut all = groups.to_vec();
    all.push("system:authenticated");
    let transport = InProcess { server: server.clone(), user: UserInfo::new(user, &all).into() };
    Client::new(Arc::new(transport), agent)
}
