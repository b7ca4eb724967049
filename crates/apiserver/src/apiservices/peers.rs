//! The peer API servers: their connections, and the resources that each serves. `aggregator::peers` discovers
//! them and proxies to them.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use rustls::client::ResolvesClientCert;
use tree::List;

use crate::connection::{Address, EgressRoute, Server, trust::Trust};

pub const GATE: &str = "UnknownVersionInteroperabilityProxy";

/// The name in every API server's certificate, whatever its address.
const NAME: &str = "kubernetes.default.svc";

/// The configuration of the peer proxy.
#[derive(Clone, Debug, Default)]
pub struct Config {
    /// `--peer-ca-file`, PEM. Without it, peers can reach this server, but it does not contact them.
    pub authority: Option<String>,
    /// `--peer-advertise-ip` and `--peer-advertise-port`: the address for peers, if it differs from that for
    /// clients.
    pub advertise: Option<Address>,
}

/// The transport to the peers, and the resources that they serve.
pub struct Peers {
    way: EgressRoute,
    identity: Option<Arc<dyn ResolvesClientCert>>,
    connections: Mutex<Arc<Server>>,
    /// By the name of its Lease, a peer's built-in groups in the aggregated form; the core group too.
    served: Mutex<BTreeMap<String, List>>,
}

pub(super) fn connections(
    way: &EgressRoute,
    authority: &str,
    identity: Option<Arc<dyn ResolvesClientCert>>,
) -> Arc<Server> {
    let trust = Trust { authorities: authority.as_bytes(), skip_verification: false, identity };
    Arc::new(Server::new(way.clone(), NAME.to_owned(), &trust, true))
}

impl Peers {
    /// `None` if the peer proxy is disabled.
    pub(crate) fn new(
        config: &Config,
        way: &EgressRoute,
        identity: Option<&Arc<dyn ResolvesClientCert>>,
    ) -> Option<Self> {
        let authority = config.authority.as_deref()?;
        let (way, identity) = (way.clone(), identity.cloned());
        let connections = Mutex::new(connections(&way, authority, identity.clone()));
        Some(Self { way, identity, connections, served: Mutex::default() })
    }

    /// Replaces the CA that verifies peers.
    pub fn trust(&self, authority: &str) {
        *self.connections() = connections(&self.way, authority, self.identity.clone());
    }

    pub(crate) fn connections(&self) -> MutexGuard<'_, Arc<Server>> {
        self.connections.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn served(&self) -> MutexGuard<'_, BTreeMap<String, List>> {
        self.served.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
