//! The in-process transport: requests pass through the whole pipeline, with a typed identity.

use std::sync::Arc;

use bytes::Bytes;
use client::{Client, Transport, TransportError};
use futures::{FutureExt as _, future::BoxFuture};

use crate::aggregator::stand_in::MayBeForwarded;
use crate::body::{Body, body};
use crate::request::{Peer, UserInfo};
use crate::state::ApiServer;

struct InProcess {
    server: Arc<ApiServer>,
    user: Arc<UserInfo>,
    may_be_forwarded: bool,
}

impl Transport for InProcess {
    fn send(
        &self,
        mut request: http::Request<Bytes>,
    ) -> BoxFuture<'static, Result<http::Response<Body>, TransportError>> {
        if self.may_be_forwarded {
            request.extensions_mut().insert(MayBeForwarded);
        }
        self.server.handle(Peer::Identity(self.user.clone()), request.map(body)).map(Ok).boxed()
    }
}

impl ApiServer {
    /// A client that needs no connection. Authentication accepts `user` as given; authorization and admission
    /// apply as usual. `agent` is its `User-Agent`.
    pub fn client(self: &Arc<Self>, user: UserInfo, agent: &str) -> Client {
        let transport = InProcess { server: self.clone(), user: user.into(), may_be_forwarded: false };
        Client::new(Arc::new(transport), agent)
    }

    /// Like [`Self::client`], but it is served by the stand-in while there is one, as clients on the network are.
    pub fn client_with_failover(self: &Arc<Self>, user: UserInfo, agent: &str) -> Client {
        let may_be_forwarded = self.stand_in.is_some();
        Client::new(Arc::new(InProcess { server: self.clone(), user: user.into(), may_be_forwarded }), agent)
    }
}
