//! Holds every Service's ports, and finds the part of them that an update must plan.
//!
//! Two Services have a rule in common only if they have the same [`Claim`]. So the rules of the changed
//! Services and all that are connected to them in that way differ, before and after, exactly as the whole rulesets do.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use super::{Protocol, ServicePort};

/// `NAMESPACE/NAME`.
pub type ServiceKey = Arc<str>;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Claim {
    /// A cluster IP, or an address that is bound to an interface.
    Address(IpAddr),
    /// Many Services have the node's IP, each with other ports.
    Frontend(IpAddr, Protocol, u16),
    LocalEndpoint(IpAddr),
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
    binds_external_addresses: bool,
}

/// The ports of the changed Services and of those connected to them.
pub struct Change<'a> {
    pub old: Vec<&'a ServicePort>,
    pub new: Vec<&'a ServicePort>,
}

fn claims(ports: &[ServicePort], binds_external_addresses: bool) -> impl Iterator<Item = Claim> {
    ports.iter().flat_map(move |port| {
        let addresses = || port.listed_ips().chain(&port.unlisted_ips).copied();
        let frontends = addresses().map(|address| Claim::Frontend(address, port.protocol, port.port));
        let whole =
            addresses().filter(move |address| binds_external_addresses || *address == port.cluster_ip);
        let local = port.endpoints.iter().filter(|it| it.local).map(|it| Claim::LocalEndpoint(it.address));
        let node_port = (port.node_port != 0).then_some(Claim::NodePort(port.node_port));
        frontends.chain(whole.map(Claim::Address)).chain(local).chain(node_port)
    })
}

impl Cache {
    /// `binds_external_addresses` says whether the mode keeps each external address on an interface, as IPVS can.
    pub fn new(binds_external_addresses: bool) -> Cache {
        Cache { binds_external_addresses, ..Cache::default() }
    }

    /// A deleted Service has no ports.
    pub fn set(&mut self, key: ServiceKey, ports: Vec<ServicePort>) {
        if self.get(&key) == ports {
            return;
        }
        let old = self.services.remove(&key).unwrap_or_default();
        for claim in claims(&old, self.binds_external_addresses) {
            self.claims.remove(&(claim, key.clone()));
        }
        self.claims.extend(claims(&ports, self.binds_external_addresses).map(|claim| (claim, key.clone())));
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
        let claims = |ports| claims(ports, self.binds_external_addresses);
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
    use crate::nftables::Layout;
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
        port.affinity = (bit(11) && bit(12)).then_some(60);
        if bit(9) && bit(10) { Vec::new() } else { vec![port] }
    }

    #[test]
    fn a_partial_plan_changes_the_same_rules_as_a_whole_one() {
        compare_partial_plans(true);
        compare_partial_plans(false);
    }

    fn compare_partial_plans(binds_external_addresses: bool) {
        let (mut config, node) = (Config::new("here"), Node::default());
        config.ipvs.binds_external_addresses = binds_external_addresses;
        let scope = Scope { config: &config, node: &node, ipv4: true };
        let machine = BTreeSet::from([IpAddr::from([192, 0, 2, 2])]);
        let difference = |old: &[&ServicePort], new: &[&ServicePort]| {
            let [old, new] = [old, new].map(|ports| routes(scope, ports.iter().copied()));
            let nft = |routes| nftables::plan_services(Layout::SharedMaps, &[(scope, routes)]);
            let chains = |routes| iptables::plan(scope, routes, None);
            let servers = |routes| ipvs::plan(scope, &machine, routes);
            (
                iptables::diff(&chains(&old), &chains(&new)),
                ipvs::diff(&servers(&old), &servers(&new)),
                nftables::ruleset::diff(&nft(old.clone()), &nft(new.clone())),
            )
        };
        let (mut cache, mut random, mut planned, mut all) =
            (Cache::new(binds_external_addresses), 1u32, 0, 0);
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

    #[test]
    fn services_that_share_only_the_node_ip_are_planned_apart() {
        let planned = |count: u16| {
            let mut cache = Cache::default();
            let service = |number: u16, host: u8| {
                let [high, low] = number.to_be_bytes();
                let mut port = port(&format!("s{number}"), [10, 96, high, low].into());
                (port.port, port.load_balancer_ips) = (1000 + number, vec![[192, 0, 2, 2].into()]);
                port.endpoints.push(endpoint([10, 244, 4, host].into(), false));
                vec![port]
            };
            (0..count).for_each(|number| cache.set(format!("n/s{number}").into(), service(number, 1)));
            cache.commit();
            cache.set("n/s0".into(), service(0, 2));
            cache.change().new.len()
        };
        assert_eq!([planned(30), planned(300)], [1, 1]);
    }
}
