//! The in-process transport: requests pass through the whole pipeline, with a typed identity.

use std::sync::Arc;

use bytes::Bytes;
use client::{Client, Transport, TransportError};
use futures::{FutureExt as _, future::BoxFuture};

use crate::body::{Body, body};
use crate::request::{Peer, UserInfo};
use crate::state::ApiServer;

struct InProcess {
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

impl ApiServer {
    /// A client that needs no connection. Authentication accepts `user` as given; authorization and admission
    /// apply as usual. `agent` is its `User-Agent`.
    pub fn client(self: &Arc<Self>, user: UserInfo, agent: &str) -> Client {
        Client::new(Arc::new(InProcess { server: self.clone(), user: user.into() }), agent)
    }
}
