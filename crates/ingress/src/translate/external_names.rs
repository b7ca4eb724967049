//! The addresses of ExternalName Services.
//!
//! The owner of a Service chooses its name, and the proxy connects with the Ingress's identity. A name could so
//! lead past another namespace's NetworkPolicy (CVE-2021-25740), or to the ports of the node that serves.
//! Therefore the resolved addresses are checked here, and the proxy gets only those and never resolves a name.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;
use ordered::CollectOrdered;

use super::endpoints::is_allowed;
use crate::model::ServicePort;

/// The metadata services that are not link-local: Alibaba's, AWS's and Google's.
const METADATA: [IpAddr; 3] = [
    IpAddr::V4(Ipv4Addr::new(100, 100, 100, 200)),
    IpAddr::V6(Ipv6Addr::new(0xfd00, 0xec2, 0, 0, 0, 0, 0, 0x254)),
    IpAddr::V6(Ipv6Addr::new(0xfd20, 0xce, 0, 0, 0, 0, 0, 0x254)),
];

/// The result of resolving a name.
pub type Lookup = Result<BTreeSet<IpAddr>, String>;

#[derive(Clone, Debug, Default)]
pub struct ExternalNamePolicy {
    pub is_enabled: bool,
    /// Those of pods and Services, and the server's own addresses.
    pub cluster_cidrs: Vec<IpNet>,
}

#[derive(Default)]
struct Resolution {
    /// They outlast a failed lookup, so that an outage of the DNS is none of the application.
    addresses: BTreeSet<IpAddr>,
    error: Option<String>,
}

#[derive(Default)]
pub struct ExternalNames {
    policy: ExternalNamePolicy,
    /// Those of all nodes that serve the table.
    node_addresses: BTreeSet<IpAddr>,
    users: BTreeMap<ServicePort, String>,
    /// Since the last [`ExternalNames::remove_unused`].
    has_other_users: bool,
    resolutions: BTreeMap<String, Resolution>,
}

impl ExternalNames {
    pub fn new(policy: ExternalNamePolicy) -> ExternalNames {
        ExternalNames { policy, ..ExternalNames::default() }
    }

    /// Those that must be resolved.
    pub fn names(&self) -> BTreeSet<&str> {
        self.users.values().map(String::as_str).collect_set()
    }

    pub fn set_name(&mut self, user: &ServicePort, name: Option<&str>) {
        let name = name.filter(|_| self.policy.is_enabled);
        let old = match name {
            Some(name) => self.users.insert(user.clone(), name.to_owned()),
            None => self.users.remove(user),
        };
        self.has_other_users |= old.as_deref() != name;
    }

    /// Returns the backends that may have changed.
    pub fn set_node_addresses(&mut self, addresses: BTreeSet<IpAddr>) -> Vec<ServicePort> {
        let has_changed = std::mem::replace(&mut self.node_addresses, addresses) != self.node_addresses;
        if has_changed { self.users.keys().cloned().collect() } else { Vec::new() }
    }

    /// Returns the backends that have the name.
    pub fn record(&mut self, name: String, lookup: Lookup) -> Vec<ServicePort> {
        let users: Vec<_> =
            self.users.iter().filter(|(_, own)| **own == name).map(|(user, _)| user.clone()).collect();
        if users.is_empty() {
            return users;
        }
        let resolution = self.resolutions.entry(name).or_default();
        match lookup {
            Ok(addresses) => *resolution = Resolution { addresses, error: None },
            Err(error) => resolution.error = Some(error),
        }
        users
    }

    /// Returns whether the names may have changed since the last call.
    pub fn remove_unused(&mut self) -> bool {
        if self.has_other_users {
            let used = ordered::btree_set(self.users.values());
            self.resolutions.retain(|name, _| used.contains(name));
        }
        std::mem::take(&mut self.has_other_users)
    }

    /// False only if names are not followed at all, or this one has nothing but refused addresses.
    pub fn may_lead_outside(&self, name: &str) -> bool {
        let is_resolved = self.resolutions.get(name).is_some_and(|it| !it.addresses.is_empty());
        self.policy.is_enabled && !(is_resolved && self.addresses(name).0.is_empty())
    }

    /// The usable addresses of a name, and what is wrong with it, as the end of a sentence.
    pub fn addresses(&self, name: &str) -> (Vec<IpAddr>, Option<String>) {
        if !self.policy.is_enabled {
            return (
                Vec::new(),
                Some("which an administrator can allow with --ingress-external-names".into()),
            );
        }
        let Some(Resolution { addresses, error }) = self.resolutions.get(name) else {
            return (Vec::new(), None);
        };
        let is_outside = |address: &IpAddr| {
            let is_in_cluster = self.node_addresses.contains(address)
                || self.policy.cluster_cidrs.iter().any(|cidr| cidr.contains(address));
            is_allowed(*address) && !METADATA.contains(address) && !is_in_cluster
        };
        let (usable, refused): (Vec<_>, Vec<_>) =
            addresses.iter().map(IpAddr::to_canonical).partition(is_outside);
        let kinds = "pods, Services, the Ingress's nodes, loopback, link-local and metadata addresses";
        let refusal =
            refused.first().map(|it| format!("and {name} has the address {it}; refused are {kinds}"));
        let failure = error.as_ref().map(|error| format!("and the server cannot resolve {name}: {error}"));
        (usable, failure.or(refusal))
    }
}
