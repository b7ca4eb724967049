//! Finds the conntrack entries to delete after a change. For UDP, they are flows to a Service whose target is not a
//! serving endpoint. As upstream, and as with TCP, a client keeps an endpoint that is closed to new clients only by a
//! policy, a hint or its termination.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;

use linux::conntrack::Flow;

use crate::model::{Policy, Protocol, ServicePort, key};

/// Service frontends by address and port. A node port has the unspecified address of its family.
pub(super) struct StaleFlows(BTreeMap<SocketAddr, Frontend>);

#[derive(Default)]
struct Frontend {
    has_changed: bool,
    /// The serving endpoints of each Service that has this frontend and any endpoints. Several Services may
    /// share an external IP.
    serving: Vec<Arc<BTreeSet<SocketAddr>>>,
}

impl StaleFlows {
    /// The stale flows after a change from `old` to `new`; `None` if there can be none. If the rules were
    /// `replaced`, the previous state is unknown: a flow that began without rules leads nowhere, and each of
    /// its packets keeps it alive.
    pub(super) fn plan(old: &[ServicePort], new: &[ServicePort], replaced: bool) -> Option<StaleFlows> {
        let [old, new] = [old, new].map(|ports| {
            BTreeMap::from_iter(ports.iter().filter(|p| p.protocol == Protocol::Udp).map(|p| (key(p), p)))
        });
        let mut all = BTreeMap::<SocketAddr, Frontend>::new();
        let is_spared =
            |key| !replaced && old.get(key).zip(new.get(key)).is_some_and(|(a, b)| strands_none(a, b));
        for (_, port) in old.iter().chain(&new).filter(|(key, _)| !is_spared(*key)) {
            frontends(port).for_each(|at| all.entry(at).or_default().has_changed = true);
        }
        if all.is_empty() {
            return None;
        }
        for port in new.values() {
            let serving = Arc::new(serving(port));
            if !serving.is_empty() {
                frontends(port).for_each(|at| all.entry(at).or_default().serving.push(serving.clone()));
            }
        }
        Some(StaleFlows(all))
    }

    /// `machine` has the machine's addresses. An untranslated flow to any other address is unrelated to our
    /// node port of the same number.
    pub(super) fn contains(&self, Flow { destination, target, .. }: Flow, machine: &[IpAddr]) -> bool {
        let address = destination.ip();
        let is_here = || target != destination || address.is_loopback() || machine.contains(&address);
        let of_node = self.0.get(&node_port(address, destination.port())).filter(|_| is_here());
        // As in the rules: the first that has endpoints.
        let entrance =
            self.0.get(&destination).into_iter().chain(of_node).min_by_key(|it| it.serving.is_empty());
        entrance.filter(|it| it.has_changed).is_some_and(|it| match it.serving.as_slice() {
            // An untranslated flow may belong to another program, and has no better target.
            [] => target != destination,
            serving => !serving.iter().any(|endpoints| endpoints.contains(&target)),
        })
    }
}

/// The TCP endpoints that no longer serve. A connection that still waits for one of them must start anew.
pub(super) fn lost_tcp_endpoints(old: &[&ServicePort], new: &[&ServicePort]) -> BTreeSet<SocketAddr> {
    let [old, new] = [old, new].map(|ports| {
        BTreeSet::from_iter(ports.iter().filter(|p| p.protocol == Protocol::Tcp).flat_map(|p| serving(p)))
    });
    &old - &new
}

/// Whether a change makes no flow stale, as with a new hint or an additional endpoint. That saves a scan of
/// the machine's whole conntrack table.
fn strands_none(old: &ServicePort, new: &ServicePort) -> bool {
    let shut =
        |p: &ServicePort| [Policy::Cluster, p.internal, p.external].map(|policy| p.usable(policy).is_empty());
    old == new
        || (frontends(old).eq(frontends(new))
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

fn frontends(port: &ServicePort) -> impl Iterator<Item = SocketAddr> {
    let addresses = port.listed_ips().chain(&port.unlisted_ips);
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
