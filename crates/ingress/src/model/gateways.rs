//! The Gateways' part of the table.

use std::collections::HashMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{Certificate, GatewayListener, Route};

/// Each field is by port, and the listeners then by host name.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct GatewayPorts {
    /// Also those for HTTPS.
    pub http: HashMap<u16, HashMap<String, GatewayListener>>,
    pub tls: HashMap<u16, HashMap<String, TlsListener>>,
    pub tcp: HashMap<u16, Arc<Route>>,
    pub udp: HashMap<u16, Arc<Route>>,
}

impl GatewayPorts {
    pub fn is_empty(&self) -> bool {
        self.http.is_empty() && self.tls.is_empty() && self.tcp.is_empty() && self.udp.is_empty()
    }
}

/// The listeners with the protocol TLS that have one port and host name.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TlsListener {
    /// By the host names of its routes.
    pub hosts: HashMap<String, TlsRoute>,
    pub created: i64,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TlsRoute {
    pub route: Arc<Route>,
    /// Without any, TLS is passed through.
    pub certificates: Vec<Arc<Certificate>>,
    pub created: i64,
}

/// What is done with a TLS connection.
#[derive(Debug)]
pub enum TlsAction {
    ServeHttps,
    PassThrough(Arc<Route>),
    /// The decrypted bytes go to the route's backend.
    Terminate(Arc<Route>),
    Close,
}

/// What only one socket of a machine can have.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TransportPort {
    Tcp(u16),
    Udp(u16),
}

impl TransportPort {
    /// `protocol` is that of a Service's or a container's port. `None` for SCTP.
    pub fn of_api(protocol: Option<&str>, number: i32) -> Option<TransportPort> {
        let number = u16::try_from(number).ok()?;
        match protocol {
            None | Some("TCP") => Some(TransportPort::Tcp(number)),
            Some("UDP") => Some(TransportPort::Udp(number)),
            Some(_) => None,
        }
    }

    pub fn number(self) -> u16 {
        let (TransportPort::Tcp(number) | TransportPort::Udp(number)) = self;
        number
    }
}

impl std::fmt::Display for TransportPort {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            TransportPort::Tcp(number) => write!(f, "{number}"),
            TransportPort::Udp(number) => write!(f, "{number}/udp"),
        }
    }
}
