//! The peer that serves this server's requests while its store cannot, and the connections to it.
//! `aggregator::stand_in` forwards the requests.

use std::sync::Arc;

use arc_swap::ArcSwap;
use rustls::client::ResolvesClientCert;
use tokio_util::sync::CancellationToken;

use super::peers::connections;
use crate::connection::{Address, EgressRoute, Server};

pub struct StandIn {
    identity: Option<Arc<dyn ResolvesClientCert>>,
    pub(crate) connections: ArcSwap<Connections>,
    pub(crate) route: ArcSwap<Route>,
}

pub(crate) struct Connections {
    /// With the front proxy's certificate, for users whom this server names.
    pub as_front_proxy: Arc<Server>,
    /// Without a certificate, for clients that the peer authenticates itself.
    pub plain: Arc<Server>,
}

/// Where requests are served.
#[derive(Default)]
pub(crate) struct Route {
    /// `None` stands for this server.
    pub address: Option<Address>,
    /// Cancelled when another route replaces this one.
    pub ended: CancellationToken,
}

impl Connections {
    /// The store's members reach each other directly, and so do their API servers.
    fn new(authority: &str, identity: Option<Arc<dyn ResolvesClientCert>>) -> Arc<Self> {
        let [as_front_proxy, plain] =
            [identity, None].map(|identity| connections(&EgressRoute::Direct, authority, identity));
        Arc::new(Self { as_front_proxy, plain })
    }
}

impl StandIn {
    /// `authority` is the peers' CA in PEM, and `identity` the front proxy's certificate.
    pub(crate) fn new(authority: &str, identity: Option<Arc<dyn ResolvesClientCert>>) -> Self {
        let connections = ArcSwap::new(Connections::new(authority, identity.clone()));
        Self { identity, connections, route: ArcSwap::default() }
    }

    /// Replaces the CA that verifies peers.
    pub fn trust(&self, authority: &str) {
        self.connections.store(Connections::new(authority, self.identity.clone()));
    }
}
