//! Keeps the elements of the sets that can have endpoints of any node. They are updated address by address.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use api::networking::v1::NetworkPolicyPeer;
use linux::nftables::ElementChanges;
use ordered::StableSort;

use super::endpoints::{Cluster, Endpoint};
use super::objects::NetworkPolicy;
use super::rules::{Direction, Rule, allows_query};
use super::table::Table;
use crate::Protocol;
use crate::ip_family::IpFamily;

/// Which endpoints a set has. A set's name stands for one of these.
#[derive(Clone, Debug)]
pub enum Membership {
    /// The addresses that the `peers` of a policy in `namespace` select.
    Peers { direction: Direction, namespace: String, peers: Vec<NetworkPolicyPeer> },
    /// The address, protocol and number of each port with this name.
    NamedPort { direction: Direction, name: String, protocol: Protocol },
    /// The address and protocol of the queries from other nodes that the `policies` of the `dns` do not allow.
    DeniedQueries { policies: Vec<Arc<NetworkPolicy>>, dns: Endpoint },
}

/// By the name of the set.
pub type Memberships = BTreeMap<String, (IpFamily, Membership)>;

impl Membership {
    /// Together with the local addresses, at least those of all members.
    fn candidates(&self, cluster: &Cluster) -> BTreeSet<IpAddr> {
        match self {
            Membership::Peers { namespace, peers, .. } => {
                peers.iter().flat_map(|peer| cluster.addresses_for_peer(namespace, peer)).collect()
            }
            Membership::NamedPort { direction: Direction::Ingress, .. } => BTreeSet::new(),
            Membership::NamedPort { name, .. } => cluster.addresses_with_port(name),
            Membership::DeniedQueries { .. } => cluster.all_addresses(),
        }
    }

    fn elements(&self, endpoint: &Endpoint) -> Vec<String> {
        let address = endpoint.address;
        match self {
            // As a destination, the Ingress's address would open every port of its node.
            Membership::Peers { direction: Direction::Egress, .. } if !endpoint.is_pod() => Vec::new(),
            Membership::Peers { namespace, peers, .. } => Vec::from_iter(
                Rule { namespace, peers, ports: &[] }.selects(endpoint).then(|| address.to_string()),
            ),
            Membership::NamedPort { direction: Direction::Ingress, .. } if !endpoint.is_local => Vec::new(),
            Membership::NamedPort { name, protocol, .. } => {
                let ports = endpoint.named_ports().into_iter().filter(|it| (it.0, it.1) == (name, *protocol));
                ports.map(|it| format!("{address} . {} . {}", protocol.number(), it.2)).collect()
            }
            Membership::DeniedQueries { .. } if endpoint.is_local || !endpoint.is_pod() => Vec::new(),
            Membership::DeniedQueries { policies, dns } => {
                let is_denied = |protocol: &Protocol| {
                    !policies.iter().any(|it| allows_query(it, Direction::Ingress, endpoint, dns, *protocol))
                };
                let denied = [Protocol::Tcp, Protocol::Udp].into_iter().filter(is_denied);
                denied.map(|protocol| format!("{address} . {}", protocol.number())).collect()
            }
        }
    }
}

/// The elements of each set, by their address.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Members(BTreeMap<String, BTreeMap<IpAddr, Vec<String>>>);

/// The deleted and the added elements of each set that has any.
#[derive(Debug, Default)]
pub struct MemberChanges(BTreeMap<String, (Vec<String>, Vec<String>)>);

impl MemberChanges {
    /// `table` declares the sets.
    pub fn of<'a>(&'a self, table: &'a Table) -> impl Iterator<Item = ElementChanges<'a>> {
        self.0.iter().map(|(set, (deleted, added))| ElementChanges {
            set,
            data_type: table.sets.get(set).map_or("", |it| &it.data_type),
            deleted: deleted.iter().map(String::as_str).collect(),
            added: added.iter().map(|key| (key.as_str(), "")).collect(),
        })
    }
}

impl Members {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Fills the new sets, forgets the former ones, and looks at the `changed` addresses for the others. With a new
    /// set, those must include the local addresses.
    pub fn update(
        &mut self,
        cluster: &Cluster,
        sets: &Memberships,
        changed: &BTreeSet<IpAddr>,
    ) -> MemberChanges {
        self.0.retain(|name, _| sets.contains_key(name));
        let mut changes = MemberChanges::default();
        for (name, set) in sets {
            if !self.0.contains_key(name) {
                self.0.insert(name.clone(), BTreeMap::new());
                for address in set.1.candidates(cluster).difference(changed) {
                    self.refresh(name, set, (*address, &cluster.endpoints_at(*address)), &mut changes);
                }
            }
        }
        for address in changed.iter().filter(|_| !sets.is_empty()) {
            let endpoints = cluster.endpoints_at(*address);
            sets.iter().for_each(|(name, set)| self.refresh(name, set, (*address, &endpoints), &mut changes));
        }
        changes
    }

    fn refresh(
        &mut self,
        name: &str,
        (family, membership): &(IpFamily, Membership),
        (address, endpoints): (IpAddr, &[Endpoint]),
        changes: &mut MemberChanges,
    ) {
        let Some(set) = self.0.get_mut(name).filter(|_| family.has(address)) else { return };
        let mut new = Vec::from_iter(endpoints.iter().flat_map(|endpoint| membership.elements(endpoint)));
        new.stable_sort();
        new.dedup();
        let old = if new.is_empty() { set.remove(&address) } else { set.insert(address, new.clone()) };
        let old = old.unwrap_or_default();
        if old != new {
            let (deleted, added) = changes.0.entry(name.to_owned()).or_default();
            deleted.extend(old.iter().filter(|key| !new.contains(key)).cloned());
            added.extend(new.into_iter().filter(|key| !old.contains(key)));
        }
    }

    /// The whole table, from the planned one.
    pub fn fill(&self, planned: &Table) -> Table {
        let mut table = planned.clone();
        for (name, set) in &mut table.sets {
            let keys = self.0.get(name).into_iter().flat_map(BTreeMap::values).flatten();
            set.elements.extend(keys.map(|key| (key.clone(), String::new())));
        }
        table
    }
}
