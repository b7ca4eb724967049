//! Keeps a node's plan up to date. A change on another node touches only the elements with its addresses.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use client::{Key, Object as _, key_of};

use super::Config;
use super::endpoints::{Claim, Cluster, gateways};
use super::members::{MemberChanges, Members};
use super::objects::{Namespace, Node, Pod};
use super::plan::{Plan, plan};

/// What has changed since the last update. Note an object as it was, and as it is.
#[derive(Default)]
pub struct Changes {
    /// Whether the chains must be planned again, as after a change of a policy.
    pub needs_plan: bool,
    addresses: BTreeSet<IpAddr>,
    pods: BTreeSet<Key>,
    namespaces: BTreeSet<String>,
}

impl Changes {
    pub fn note_pod(&mut self, node_name: &str, pod: &Pod) {
        self.needs_plan |= pod.is_on_node(node_name);
        self.addresses.extend(pod.addresses());
        self.pods.insert(key_of(pod));
    }

    pub fn note_namespace(&mut self, _: &str, namespace: &Namespace) {
        self.needs_plan = true;
        self.namespaces.insert(namespace.name().to_owned());
    }

    pub fn note_node(&mut self, node_name: &str, node: &Node) {
        self.needs_plan |= node.name() == node_name;
        self.addresses.extend(gateways(node));
    }
}

pub struct Tracker {
    cluster: Cluster,
    /// `None` before the first update.
    plan: Option<Plan>,
    /// Those of the cluster when the plan was made.
    local_addresses: BTreeSet<IpAddr>,
    members: Members,
}

pub struct Update<'a> {
    pub plan: &'a Plan,
    pub members: &'a Members,
    pub member_changes: MemberChanges,
}

impl Tracker {
    pub fn new(cluster: Cluster) -> Tracker {
        Tracker { cluster, plan: None, local_addresses: BTreeSet::new(), members: Members::default() }
    }

    pub fn members(&self) -> &Members {
        &self.members
    }

    /// Another `config` needs [`Changes::needs_plan`].
    pub fn update(
        &mut self,
        config: &Config,
        claims: BTreeMap<IpAddr, Claim>,
        changes: Changes,
    ) -> Update<'_> {
        let Changes { needs_plan, mut addresses, pods, namespaces } = changes;
        let has_other_claims = self.cluster.set_claims(claims);
        let cluster = &self.cluster;
        self.plan
            .take_if(|_| needs_plan || has_other_claims || pods.iter().any(|pod| cluster.has_claim(pod)));
        let plan = self.plan.get_or_insert_with(|| {
            addresses.append(&mut self.local_addresses);
            self.local_addresses = cluster.local_addresses();
            addresses.extend(&self.local_addresses);
            plan(config, cluster)
        });
        if self.members.is_empty() {
            // Each set is new, and finds its own members.
            addresses.clone_from(&self.local_addresses);
        } else {
            addresses.extend(namespaces.iter().flat_map(|namespace| cluster.addresses_in(namespace)));
        }
        let member_changes = self.members.update(cluster, &plan.memberships, &addresses);
        Update { plan, members: &self.members, member_changes }
    }
}

#[cfg(test)]
pub(super) mod tests;
