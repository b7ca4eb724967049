//! Holds every Service's ports, and finds the part of them that an update must plan.
//!
//! Two Services have a rule in common only if they share an address or a node port. So the rules of the changed
//! Services and all that are connected to them in that way differ, before and after, exactly as the whole rulesets do.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use super::ServicePort;

/// `NAMESPACE/NAME`.
pub type ServiceKey = Arc<str>;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Claim {
    /// Of a frontend, or of an endpoint on this node.
    Address(IpAddr),
    NodePort(u16),
}

#[derive(Default)]
pub struct Cache {
    services: BTreeMap<ServiceKey, Box<[ServicePort]>>,
    claims: BTreeSet<(Claim, ServiceKey)>,
    /// The ports of the changed Services as of the last [`Cache::commit`].
    committed: BTreeMap<ServiceKey, Box<[ServicePort]>>,
    port_count: usize,
    endpoint_count: usize,
}

/// The ports of the changed Services and of those connected to them.
pub struct Change<'a> {
    pub old: Vec<&'a ServicePort>,
    pub new: Vec<&'a ServicePort>,
}

fn claims(ports: &[ServicePort]) -> impl Iterator<Item = Claim> {
    ports.iter().flat_map(|port| {
        let local = port.endpoints.iter().filter(|it| it.local).map(|it| &it.address);
        let addresses = port.listed_ips().chain(&port.unlisted_ips);
        let node_port = (port.node_port != 0).then_some(Claim::NodePort(port.node_port));
        addresses.chain(local).copied().map(Claim::Address).chain(node_port)
    })
}

impl Cache {
    /// A deleted Service has no ports.
    pub fn set(&mut self, key: ServiceKey, ports: Vec<ServicePort>) {
        if self.get(&key) == ports {
            return;
        }
        let old = self.services.remove(&key).unwrap_or_default();
        for claim in claims(&old) {
            self.claims.remove(&(claim, key.clone()));
        }
        self.claims.extend(claims(&ports).map(|claim| (claim, key.clone())));
        let endpoints = |ports: &[ServicePort]| ports.iter().map(|port| port.endpoints.len()).sum::<usize>();
        self.port_count = self.port_count + ports.len() - old.len();
        self.endpoint_count = self.endpoint_count + endpoints(&ports) - endpoints(&old);
        if !ports.is_empty() {
            self.services.insert(key.clone(), ports.into());
        }
        self.committed.entry(key).or_insert(old);
    }

    pub fn get(&self, key: &str) -> &[ServicePort] {
        self.services.get(key).map_or(&[], |ports| ports)
    }

    pub fn ports(&self) -> impl Iterator<Item = &ServicePort> {
        self.services.values().flatten()
    }

    /// The numbers of ports and of endpoints.
    pub fn counts(&self) -> (usize, usize) {
        (self.port_count, self.endpoint_count)
    }

    /// What has changed since the last [`Cache::commit`].
    pub fn change(&self) -> Change<'_> {
        let changed = self.committed.iter().flat_map(|(key, old)| claims(old).chain(claims(self.get(key))));
        let (mut pending, mut visited) = (Vec::from_iter(changed), BTreeSet::new());
        let (mut keys, first) = (BTreeSet::from_iter(self.committed.keys()), ServiceKey::default());
        while let Some(claim) = pending.pop() {
            if visited.insert(claim) {
                let holders = self.claims.range((claim, first.clone())..).take_while(|(it, _)| *it == claim);
                pending.extend(
                    holders.filter(|(_, key)| keys.insert(key)).flat_map(|(_, key)| claims(self.get(key))),
                );
            }
        }
        let old = keys.iter().flat_map(|key| self.committed.get(*key).map_or(self.get(key), |ports| ports));
        Change { old: old.collect(), new: keys.iter().flat_map(|key| self.get(key)).collect() }
    }

    pub fn commit(&mut self) {
        self.committed.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::{Node, Scope, routes};
    use crate::testing::{endpoint, port};
    use crate::{Config, Policy, iptables, ipvs, nftables};

    /// Few addresses, so that Services often share them.
    fn variant(name: u8, bits: u32) -> Vec<ServicePort> {
        let bit = |number: u32| bits >> number & 1 == 1;
        let mut port = port(&format!("s{name}"), [10, 96, 0, name].into());
        port.port = 80 + u16::from(bit(0));
        port.external_ips.extend(bit(1).then_some(IpAddr::from([203, 0, 113, u8::from(bit(2))])));
        port.node_port = if bit(3) { 30_000 + u16::from(bit(4)) } else { 0 };
        port.external = if bit(5) { Policy::Local } else { Policy::Cluster };
        port.endpoints.extend(bit(6).then(|| endpoint([10, 244, 3, u8::from(bit(7))].into(), true)));
        port.endpoints.extend(bit(8).then(|| endpoint([10, 244, 4, 2].into(), false)));
        if bit(9) && bit(10) { Vec::new() } else { vec![port] }
    }

    #[test]
    fn a_partial_plan_changes_the_same_rules_as_a_whole_one() {
        let (config, node) = (Config::new("here"), Node::default());
        let scope = Scope { config: &config, node: &node, ipv4: true };
        let machine = BTreeSet::from([IpAddr::from([192, 0, 2, 2])]);
        let difference = |old: &[&ServicePort], new: &[&ServicePort]| {
            let [old, new] = [old, new].map(|ports| routes(scope, ports.iter().copied()));
            let nft = |routes| nftables::plan_routes(&[(scope, routes)]);
            let chains = |routes| iptables::plan(scope, routes, None);
            let servers = |routes| ipvs::plan(scope, &machine, routes);
            (
                iptables::diff(&chains(&old), &chains(&new)),
                ipvs::diff(&servers(&old), &servers(&new)),
                nftables::ruleset::diff(&nft(old.clone()), &nft(new.clone())),
            )
        };
        let (mut cache, mut random, mut planned, mut all) = (Cache::default(), 1u32, 0, 0);
        for _ in 0..300 {
            let before = Vec::from_iter(cache.ports().cloned());
            for _ in 0..2 {
                random = random.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
                let name = (random >> 29) as u8;
                cache.set(format!("n/s{name}").into(), variant(name, random >> 16));
            }
            let Change { old, new } = cache.change();
            let whole = difference(&Vec::from_iter(&before), &Vec::from_iter(cache.ports()));
            assert_eq!(difference(&old, &new), whole);
            assert_eq!(cache.counts().0, cache.ports().count());
            (planned, all) = (planned + new.len(), all + cache.counts().0);
            cache.commit();
        }
        assert!(planned < all, "{planned}");
    }
}
