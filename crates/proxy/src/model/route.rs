//! Decides which addresses lead to a Service port, and which of its endpoints get new connections.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use super::{Endpoint, Policy, Scope, ServicePort, topology};

/// One port of a Service in one IP family.
#[derive(Clone, Debug)]
pub struct Route<'a> {
    pub port: &'a ServicePort,
    /// The cluster IP comes first.
    pub frontends: Vec<Frontend>,
    /// The targets under the `Cluster` policy; empty if nothing uses it.
    pub cluster: Vec<SocketAddr>,
    /// The same for `Local`.
    pub local: Vec<SocketAddr>,
    /// Whether any node has a usable endpoint. A frontend without targets drops connections if so, and rejects
    /// them otherwise.
    pub has_endpoints: bool,
    /// Pods on this node that may be sent their own connections, which must then be masqueraded.
    pub hairpin: Vec<IpAddr>,
    /// As [`ServicePort::affinity`].
    pub affinity: Option<u32>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FrontendKind {
    ClusterIp,
    ExternalIp,
    LoadBalancerIp,
    NodePort,
}

/// A destination that clients connect to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Frontend {
    pub kind: FrontendKind,
    /// `None` for a node port.
    pub address: Option<IpAddr>,
    pub port: u16,
    pub policy: Policy,
}

impl Route<'_> {
    pub fn targets(&self, policy: Policy) -> &[SocketAddr] {
        if policy == Policy::Local { &self.local } else { &self.cluster }
    }

    /// `NAMESPACE/NAME/PROTOCOL/PORT`, which is unique within a family.
    pub fn name(&self) -> String {
        let port = self.port;
        format!("{}/{}/{}/{}", port.namespace, port.service, port.protocol, port.port)
    }
}

/// The routes of one family. Several Services may have the same external address and port: it leads to the
/// first that has endpoints. Unlisted addresses come last.
pub fn routes<'a>(scope: Scope<'_>, ports: impl IntoIterator<Item = &'a ServicePort>) -> Vec<Route<'a>> {
    let ports = ports.into_iter().filter(|port| scope.has(&port.cluster_ip));
    let mut routes = Vec::from_iter(ports.map(|port| route(scope, port)));
    let mut taken = BTreeSet::new();
    for has_endpoints in [true, false] {
        for route in routes.iter_mut().filter(|route| route.has_endpoints == has_endpoints) {
            let protocol = route.port.protocol;
            route.frontends.retain(|frontend| taken.insert((frontend.address, protocol, frontend.port)));
        }
    }
    for route in &mut routes {
        let port = route.port;
        let is_free = |address: &&IpAddr| taken.insert((Some(**address), port.protocol, port.port));
        route.frontends.extend(port.unlisted_ips.iter().filter(is_free).map(|address| Frontend {
            kind: FrontendKind::LoadBalancerIp,
            address: Some(*address),
            port: port.port,
            policy: port.external,
        }));
    }
    routes
}

fn route<'a>(scope: Scope<'_>, port: &'a ServicePort) -> Route<'a> {
    let usable = port.usable(Policy::Cluster);
    let has_endpoints = !usable.is_empty();
    let cluster = if port.uses_cluster() { usable } else { Vec::new() };
    let cluster = topology::preferred(cluster, &scope.config.node_name, &scope.node.zone);
    let local = if port.uses_local() { port.usable(Policy::Local) } else { Vec::new() };
    let hairpin = cluster.iter().chain(&local).filter(|it| it.local && scope.is_pod(&it.address));
    let targets = |all: &[&Endpoint]| all.iter().map(|it| SocketAddr::new(it.address, it.port)).collect();

    let at =
        |kind, address: &IpAddr, policy| Frontend { kind, address: Some(*address), port: port.port, policy };
    let mut frontends = vec![at(FrontendKind::ClusterIp, &port.cluster_ip, port.internal)];
    // Before the external IPs, so that an address in both lists keeps its source ranges.
    frontends
        .extend(port.load_balancer_ips.iter().map(|ip| at(FrontendKind::LoadBalancerIp, ip, port.external)));
    frontends.extend(port.external_ips.iter().map(|ip| at(FrontendKind::ExternalIp, ip, port.external)));
    if port.node_port != 0 {
        let kind = FrontendKind::NodePort;
        frontends.push(Frontend { kind, address: None, port: port.node_port, policy: port.external });
    }
    Route {
        port,
        frontends,
        hairpin: hairpin.map(|endpoint| endpoint.address).collect(),
        cluster: targets(&cluster),
        local: targets(&local),
        has_endpoints,
        affinity: port.affinity,
    }
}
