//! What is particular to listeners with the protocols TLS, TCP and UDP, and to their routes.
//!
//! Such routes have no matches, so one route gets all traffic of a port or server name: the oldest.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::Planner;
use super::conditions::Problem;
use super::listeners::ListenerState;
use super::objects::{Gateway, Kind, Listener, Metadata};
use crate::model::{PortProtocol, Route, TlsRoute};
use crate::translate::Warning;

/// Why traffic could not be assigned to one listener of a Gateway. None of those concerned may be served.
pub fn conflict(gateway: &Gateway, listener: &Listener) -> Option<Problem> {
    let (protocol, port) = (listener.port_protocol()?, listener.transport_port());
    let mut others =
        gateway.spec.listeners.iter().filter(|it| it.name != listener.name && it.transport_port() == port);
    others.find_map(|other| {
        let has_hosts = matches!(protocol, PortProtocol::Http | PortProtocol::Tls);
        if other.port_protocol()? != protocol || !has_hosts {
            let message = format!("the listener {} has port {port} too", other.name);
            return Some(Problem::new("ProtocolConflict", message));
        }
        (other.hostname == listener.hostname && other.protocol != listener.protocol).then(|| {
            Problem::new("HostnameConflict", format!("the listener {} has the same host name", other.name))
        })
    })
}

impl Planner<'_> {
    /// Adds a route to a listener that is served. Call it from the oldest route on.
    pub(super) fn add_stream_route(
        &mut self,
        kind: Kind,
        metadata: &Metadata,
        route: &Arc<Route>,
        state: &ListenerState<'_>,
        hosts: BTreeSet<&str>,
    ) {
        let (listener, table) = (state.listener, &mut self.plan.table);
        for host in hosts {
            let winner = match listener.port_protocol() {
                Some(PortProtocol::Tcp) => &*table.tcp.entry(listener.port).or_insert_with(|| route.clone()),
                Some(PortProtocol::Udp) => &*table.udp.entry(listener.port).or_insert_with(|| route.clone()),
                _ => {
                    let merged = table.tls.entry(listener.port).or_default().entry(listener.hostname.clone());
                    let new = || TlsRoute {
                        route: route.clone(),
                        certificates: state.certificates.clone(),
                        created: metadata.created(),
                    };
                    &merged.or_default().hosts.entry(host.to_owned()).or_insert_with(new).route
                }
            };
            if winner.source != route.source {
                let of_host = if host.is_empty() { String::new() } else { format!(" for {host}") };
                let port = listener.transport_port();
                let message = format!("an older {} gets all traffic{of_host} on port {port}", kind.name);
                self.plan.warnings.push((kind.reference(metadata), Warning::new("RouteConflict", message)));
            }
        }
    }
}
