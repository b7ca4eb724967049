//! Plans the virtual servers of one IP family, and the steps from one state to another. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use super::sets::{Member, Set};
use crate::model::{Frontend, FrontendKind, Protocol, Route, Scope};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ServerKey {
    pub protocol: Protocol,
    pub address: SocketAddr,
}

impl ServerKey {
    pub fn member(self) -> Member {
        Member {
            set: Set::Servers,
            address: self.address.ip(),
            port: Some((self.protocol, self.address.port())),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    pub scheduler: String,
    /// The timeout of session affinity, in seconds.
    pub persistence: Option<u32>,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub struct State {
    /// With the real servers that get new connections.
    pub servers: BTreeMap<ServerKey, (Settings, BTreeSet<SocketAddr>)>,
    pub members: BTreeSet<Member>,
    /// The addresses of the dummy interface. IPVS sees only packets for the machine itself.
    pub bound: BTreeSet<IpAddr>,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Step {
    AddMember(Member),
    PutServer(ServerKey, Settings),
    AddRealServer(ServerKey, SocketAddr),
    Bind(IpAddr),
    RemoveRealServer(ServerKey, SocketAddr),
    Unbind(IpAddr),
    DeleteServer(ServerKey),
    DeleteMember(Member),
}

/// Whether a frontend gets a virtual server. The others get the rules of the iptables mode.
pub fn balances(scope: Scope<'_>, machine: &BTreeSet<IpAddr>, frontend: &Frontend) -> bool {
    frontend.kind == FrontendKind::ClusterIp
        || scope.config.ipvs.binds_external_addresses
        || frontend.address.is_none_or(|address| machine.contains(&address))
}

/// `machine` has the machine's own addresses.
pub fn plan(scope: Scope<'_>, machine: &BTreeSet<IpAddr>, routes: &[Route<'_>]) -> State {
    let node_ports = scope.node_ports();
    let has_node_ports =
        |it: &IpAddr| scope.has(it) && node_ports.as_ref().is_some_and(|all| all.contains(it));
    let node_addresses = Vec::from_iter(machine.iter().copied().filter(has_node_ports));
    let mut state = State::default();
    for route in routes {
        for frontend in route.frontends.iter().filter(|frontend| balances(scope, machine, frontend)) {
            let addresses =
                if frontend.address.is_some() { frontend.address.as_slice() } else { &node_addresses };
            for &address in addresses {
                let key = ServerKey {
                    protocol: route.port.protocol,
                    address: SocketAddr::new(address, frontend.port),
                };
                let settings =
                    Settings { scheduler: scope.config.ipvs.scheduler.clone(), persistence: route.affinity };
                let server = (settings, route.targets(frontend.policy).iter().copied().collect());
                // As in the other modes, an external address takes precedence over a node port.
                if frontend.address.is_some() || !state.servers.contains_key(&key) {
                    state.servers.insert(key, server);
                }
                state.members.insert(key.member());
                if frontend.kind == FrontendKind::ClusterIp {
                    state.members.insert(Member { set: Set::ClusterIps, address, port: None });
                }
                if !machine.contains(&address) {
                    state.members.insert(Member { set: Set::Bound, address, port: None });
                    state.bound.insert(address);
                }
            }
        }
    }
    state
}

/// IPVS has no transactions. So whatever is new comes first, and an address is bound only while it is served.
pub fn diff(old: &State, new: &State) -> Vec<Step> {
    let mut steps = Vec::from_iter(new.members.difference(&old.members).copied().map(Step::AddMember));
    let none = BTreeSet::new();
    for (key, (settings, targets)) in &new.servers {
        let before = old.servers.get(key);
        if before.is_none_or(|before| before.0 != *settings) {
            steps.push(Step::PutServer(*key, settings.clone()));
        }
        let before = before.map_or(&none, |before| &before.1);
        steps.extend(targets.difference(before).map(|target| Step::AddRealServer(*key, *target)));
        steps.extend(before.difference(targets).map(|target| Step::RemoveRealServer(*key, *target)));
    }
    steps.extend(new.bound.difference(&old.bound).copied().map(Step::Bind));
    steps.extend(old.bound.difference(&new.bound).copied().map(Step::Unbind));
    steps.extend(
        old.servers.keys().filter(|key| !new.servers.contains_key(*key)).copied().map(Step::DeleteServer),
    );
    steps.extend(old.members.difference(&new.members).copied().map(Step::DeleteMember));
    steps
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::{Node, routes};
    use crate::testing::{endpoint, port};
    use crate::{Config, Mode};

    #[test]
    fn virtual_servers_and_bound_addresses() {
        let machine = BTreeSet::from([[127, 0, 0, 1], [192, 0, 2, 2]].map(IpAddr::from));
        let state = |binds_external_addresses, host: u8| {
            let (mut config, node) = (Config { mode: Mode::Ipvs, ..Config::new("here") }, Node::default());
            config.ipvs.binds_external_addresses = binds_external_addresses;
            let scope = Scope { config: &config, node: &node, ipv4: true };
            let mut port = port("web", [10, 96, 0, 9].into());
            (port.node_port, port.external_ips) = (30080, vec![[192, 0, 2, 2].into(), [192, 0, 2, 3].into()]);
            port.endpoints.push(endpoint([10, 244, 4, host].into(), false));
            plan(scope, &machine, &routes(scope, [&port]))
        };
        for (binds, servers, bound) in [
            (false, "10.96.0.9:80 192.0.2.2:80 192.0.2.2:30080", "[10.96.0.9]"),
            (true, "10.96.0.9:80 192.0.2.2:80 192.0.2.2:30080 192.0.2.3:80", "[10.96.0.9, 192.0.2.3]"),
        ] {
            let state = state(binds, 1);
            assert_eq!(
                Vec::from_iter(state.servers.keys().map(|key| key.address.to_string())).join(" "),
                servers
            );
            assert_eq!(format!("{:?}", Vec::from_iter(state.bound)), bound);
        }
        let steps = diff(&state(false, 1), &state(false, 2));
        assert_eq!(steps.len(), 6);
        assert!(matches!(steps[..2], [Step::AddRealServer(..), Step::RemoveRealServer(..)]), "{steps:?}");
    }
}
