//! Which UDP flows are forgotten after a change: those to a Service that lead to no endpoint which serves. As upstream, and as with
//! TCP, a client stays with one that only a policy, a hint or its termination keeps new clients from.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;

use linux::conntrack::Flow;

use super::services::{Policy, Protocol, ServicePort, key};

/// By address and port; a node port has the unspecified address of its family.
pub(super) struct Stale(BTreeMap<SocketAddr, Entrance>);

#[derive(Default)]
struct Entrance {
    has_changed: bool,
    /// Of each Service that has it and has endpoints: several may name one external address.
    serving: Vec<Arc<BTreeSet<SocketAddr>>>,
}

impl Stale {
    /// After going from `old` to `new`; `None` if no flow can be. If the rules were `replaced`, anything may have been there before:
    /// a flow that began without rules leads nowhere, and each of its packets keeps it alive.
    pub(super) fn plan(old: &[ServicePort], new: &[ServicePort], replaced: bool) -> Option<Stale> {
        let [old, new] = [old, new].map(|ports| {
            BTreeMap::from_iter(ports.iter().filter(|p| p.protocol == Protocol::Udp).map(|p| (key(p), p)))
        });
        let mut all = BTreeMap::<SocketAddr, Entrance>::new();
        let is_spared =
            |key| !replaced && old.get(key).zip(new.get(key)).is_some_and(|(a, b)| strands_none(a, b));
        for (_, port) in old.iter().chain(&new).filter(|(key, _)| !is_spared(*key)) {
            entrances(port).for_each(|at| all.entry(at).or_default().has_changed = true);
        }
        if all.is_empty() {
            return None;
        }
        for port in new.values() {
            let serving = Arc::new(serving(port));
            if !serving.is_empty() {
                entrances(port).for_each(|at| all.entry(at).or_default().serving.push(serving.clone()));
            }
        }
        Some(Stale(all))
    }

    /// `machine`: its addresses. What goes untranslated to any other has nothing to do with our node port of that number.
    pub(super) fn contains(&self, Flow { destination, target }: Flow, machine: &[IpAddr]) -> bool {
        let address = destination.ip();
        let is_here = || target != destination || address.is_loopback() || machine.contains(&address);
        let of_node = self.0.get(&node_port(address, destination.port())).filter(|_| is_here());
        // As in the rules: the first that has endpoints.
        let entrance =
            self.0.get(&destination).into_iter().chain(of_node).min_by_key(|it| it.serving.is_empty());
        entrance.filter(|it| it.has_changed).is_some_and(|it| match it.serving.as_slice() {
            // What was never translated may be somebody else's, and has nowhere better to go.
            [] => target != destination,
            serving => !serving.iter().any(|endpoints| endpoints.contains(&target)),
        })
    }
}

/// As with another hint or one more endpoint. That spares a pass over all flows of the machine.
fn strands_none(old: &ServicePort, new: &ServicePort) -> bool {
    let shut =
        |p: &ServicePort| [Policy::Cluster, p.internal, p.external].map(|policy| p.usable(policy).is_empty());
    old == new
        || (entrances(old).eq(entrances(new))
            && shut(old) == shut(new)
            && serving(old).is_subset(&serving(new)))
}

fn serving(port: &ServicePort) -> BTreeSet<SocketAddr> {
    port.endpoints
        .iter()
        .filter(|e| e.ready || e.draining)
        .map(|e| SocketAddr::new(e.address, e.port))
        .collect()
}

fn entrances(port: &ServicePort) -> impl Iterator<Item = SocketAddr> {
    let addresses =
        std::iter::once(&port.cluster_ip).chain(&port.external_ips).chain(&port.load_balancer_ips);
    let of_node = (port.node_port != 0).then(|| node_port(port.cluster_ip, port.node_port));
    addresses.map(|address| SocketAddr::new(*address, port.port)).chain(of_node)
}

fn node_port(family_of: IpAddr, port: u16) -> SocketAddr {
    if family_of.is_ipv4() {
        (Ipv4Addr::UNSPECIFIED, port).into()
    } else {
        (Ipv6Addr::UNSPECIFIED, port).into()
    }
}
