//! Chooses the addresses of each Service. Pure.
//!
//! Services keep what they have. What is free goes to the oldest Service that asks for it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::sync::Arc;

use api::core::v1::{LoadBalancerIngress, LoadBalancerStatus, Node, PortStatus, Service, ServiceStatus};
use api::discovery::v1::EndpointSlice;
use api::meta::v1::{Condition, Time};
use client::{Key, Object as _, key_of};

use super::{CLASS, CONDITION, POOL_ADDRESS, Pool, own_condition};

const EXCLUDED: &str = "node.kubernetes.io/exclude-from-external-load-balancers";
/// A cloud's controller adds it before it writes a status.
const CLOUD_FINALIZER: &str = "service.kubernetes.io/load-balancer-cleanup";

/// A protocol in upper case, and a number.
pub type Port = (String, i32);

#[derive(Default)]
pub struct Snapshot {
    pub services: Vec<Arc<Service>>,
    pub slices: Vec<Arc<EndpointSlice>>,
    pub nodes: Vec<Arc<Node>>,
    /// The ports of programs on the control plane's machine.
    pub host_ports: BTreeSet<Port>,
    /// The UIDs of Services whose status another controller keeps clearing.
    pub contested: BTreeSet<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Decision {
    NodeAddresses(Vec<Ipv4Addr>),
    /// With the names of the nodes that can serve it.
    PoolAddress(Ipv4Addr, Vec<String>),
    Pending {
        reason: &'static str,
        message: String,
    },
    /// It is no longer ours: what we have written is removed.
    Release,
}

fn pending(reason: &'static str, message: String) -> Decision {
    Decision::Pending { reason, message }
}

fn ingress(service: &Service) -> &[LoadBalancerIngress] {
    let status = service.status.as_ref().and_then(|status| status.load_balancer.as_ref());
    status.and_then(|status| status.ingress.as_deref()).unwrap_or_default()
}

fn addresses(service: &Service) -> impl Iterator<Item = Ipv4Addr> {
    ingress(service).iter().filter_map(|entry| entry.ip.as_deref()?.parse().ok())
}

pub fn is_load_balancer(service: &Service) -> bool {
    service.spec.as_ref().is_some_and(|spec| spec.type_.as_deref() == Some("LoadBalancer"))
}

pub fn is_local(service: &Service) -> bool {
    service.spec.as_ref().is_some_and(|spec| spec.external_traffic_policy.as_deref() == Some("Local"))
}

/// Whether the addresses in the status are those that our condition lists.
fn has_our_addresses(service: &Service) -> bool {
    let found = ingress(service).iter().map(|entry| entry.ip.as_deref().unwrap_or("a host name"));
    own_condition(service).is_some_and(|it| it.status == "True" && it.message.split(", ").eq(found))
}

/// Whether another controller has changed the addresses that we have written.
pub fn is_overwritten(service: &Service) -> bool {
    is_load_balancer(service)
        && own_condition(service).is_some_and(|condition| condition.status == "True")
        && !has_our_addresses(service)
}

/// Whether the Service asks for a load balancer that no other controller provides.
pub fn is_ours(service: &Service) -> bool {
    let class = service.spec.as_ref().and_then(|spec| spec.load_balancer_class.as_deref());
    is_load_balancer(service)
        && class.is_none_or(|class| class == CLASS)
        && !service.metadata.finalizers.iter().flatten().any(|name| name == CLOUD_FINALIZER)
        && (ingress(service).is_empty() || has_our_addresses(service))
}

fn ports(service: &Service, number: fn(&api::core::v1::ServicePort) -> Option<i32>) -> Vec<Port> {
    let all = service.spec.iter().flat_map(|spec| spec.ports.iter().flatten());
    all.filter_map(|port| Some((port.protocol.clone().unwrap_or_else(|| "TCP".into()), number(port)?)))
        .collect()
}

fn node_address(node: &Node) -> Option<Ipv4Addr> {
    let all = node.status.iter().flat_map(|status| status.addresses.iter().flatten());
    all.filter(|address| address.type_ == "InternalIP").find_map(|address| address.address.parse().ok())
}

fn is_ready(node: &Node) -> bool {
    let mut conditions = node.status.iter().flat_map(|status| status.conditions.iter().flatten());
    conditions.any(|condition| condition.type_ == "Ready" && condition.status == "True")
}

/// Keeps the items that are `preferred`, unless none is.
pub fn prefer<T>(items: &mut Vec<T>, preferred: impl Fn(&T) -> bool) {
    if items.iter().any(&preferred) {
        items.retain(preferred);
    }
}

/// The decisions for our Services, and for those that were ours. Without a `pool` the feature is off.
pub fn plan(pool: Option<&Pool>, snapshot: &Snapshot) -> Vec<(Arc<Service>, Decision)> {
    let is_served = |service: &&Arc<Service>| {
        let is_contested = service.metadata.uid.as_ref().is_some_and(|uid| snapshot.contested.contains(uid));
        pool.is_some() && is_ours(service) && !is_contested
    };
    let (mut ours, others): (Vec<_>, Vec<_>) = snapshot.services.iter().partition(is_served);
    ours.sort_by_key(|service| service.metadata.creation_timestamp.as_ref().map(|time| time.0));
    let mut decisions = Vec::new();
    if let Some(pool) = pool.filter(|_| !ours.is_empty()) {
        let mut planner = Planner::new(pool, snapshot, &others);
        for service in &ours {
            planner.keep(service);
        }
        decisions.extend(ours.into_iter().map(|service| (service.clone(), planner.decide(service))));
    }
    let former = others.into_iter().filter(|service| own_condition(service).is_some());
    decisions.extend(former.map(|service| (service.clone(), Decision::Release)));
    decisions
}

struct Planner<'a> {
    pool: &'a Pool,
    snapshot: &'a Snapshot,
    /// The nodes with a ready endpoint, by the Service's namespace and name.
    endpoint_nodes: BTreeMap<(&'a str, &'a str), BTreeSet<&'a str>>,
    /// The Service that has each port of the nodes. The empty key stands for a Service that is not ours.
    ports: BTreeMap<Port, Key>,
    /// Likewise for addresses, where the empty key may also be a node.
    addresses: BTreeMap<Ipv4Addr, Key>,
}

impl<'a> Planner<'a> {
    fn new(pool: &'a Pool, snapshot: &'a Snapshot, others: &[&Arc<Service>]) -> Planner<'a> {
        let of_nodes = BTreeSet::from_iter(snapshot.nodes.iter().filter_map(|node| node_address(node)));
        let mut taken =
            Vec::from_iter(snapshot.services.iter().flat_map(|it| ports(it, |port| port.node_port)));
        for service in others.iter().filter(|service| addresses(service).any(|it| of_nodes.contains(&it))) {
            taken.extend(ports(service, |port| Some(port.port)));
        }
        let in_use = others.iter().flat_map(|service| addresses(service)).chain(of_nodes);
        let mut endpoint_nodes: BTreeMap<_, BTreeSet<&str>> = BTreeMap::new();
        for slice in &snapshot.slices {
            let Some(name) = service_name(slice) else { continue };
            let all = slice.endpoints.iter().flatten();
            let ready = all.filter(|it| it.conditions.as_ref().and_then(|it| it.ready) != Some(false));
            endpoint_nodes
                .entry((slice.namespace(), name))
                .or_default()
                .extend(ready.filter_map(|it| it.node_name.as_deref()));
        }
        Planner {
            pool,
            snapshot,
            endpoint_nodes,
            ports: taken.into_iter().map(|port| (port, Key::default())).collect(),
            addresses: in_use.map(|address| (address, Key::default())).collect(),
        }
    }

    /// Reserves what a Service has, and still wants.
    fn keep(&mut self, service: &Service) {
        let wanted = ports(service, |port| Some(port.port));
        let held = ingress(service).iter().flat_map(|entry| entry.ports.iter().flatten());
        for port in held.map(|port| (port.protocol.clone(), port.port)).filter(|port| wanted.contains(port)) {
            self.ports.entry(port).or_insert_with(|| key_of(service));
        }
        let is_wanted =
            |address: &Ipv4Addr| requested(service).is_none_or(|text| text == address.to_string());
        if let Some(address) = addresses(service).filter(is_wanted).find(|it| self.pool.contains(*it)) {
            self.addresses.entry(address).or_insert_with(|| key_of(service));
        }
    }

    fn decide(&mut self, service: &Service) -> Decision {
        let families = service.spec.as_ref().and_then(|spec| spec.ip_families.as_ref());
        if families.is_some_and(|all| !all.iter().any(|family| family == "IPv4")) {
            return pending("UnsupportedFamily", "IPv6 load balancers are not supported".into());
        }
        if self.pool.is_empty() { self.on_nodes(service) } else { self.on_pool(service) }
    }

    /// The nodes that should get a Service's traffic. If none is ready, or has an endpoint, all stay listed, so
    /// that the addresses do not come and go.
    fn nodes(&self, service: &Service) -> Vec<(&'a Node, Ipv4Addr)> {
        let is_included =
            |node: &&Node| !node.metadata.labels.as_ref().is_some_and(|it| it.contains_key(EXCLUDED));
        let included = self.snapshot.nodes.iter().map(Arc::as_ref).filter(is_included);
        let mut nodes = Vec::from_iter(included.filter_map(|node| Some((node, node_address(node)?))));
        prefer(&mut nodes, |(node, _)| is_ready(node));
        if is_local(service)
            && let Some(names) = self.endpoint_nodes.get(&(service.namespace(), service.name()))
        {
            prefer(&mut nodes, |(node, _)| names.contains(node.name()));
        }
        nodes
    }

    fn on_nodes(&mut self, service: &Service) -> Decision {
        let mut addresses = Vec::from_iter(self.nodes(service).into_iter().map(|(_, address)| address));
        if let Some(text) = requested(service) {
            let mut all = self.snapshot.nodes.iter().filter_map(|node| node_address(node));
            let Some(address) = all.find(|address| address.to_string() == text) else {
                let message = format!(
                    "loadBalancerIP {text:?} is no node's IP; other addresses need --load-balancer-pool"
                );
                return pending("InvalidAddress", message);
            };
            addresses = vec![address];
        }
        if addresses.is_empty() {
            return pending("NoNodes", format!("no node has an IP and lacks the label {EXCLUDED}"));
        }
        let (key, wanted) = (key_of(service), ports(service, |port| Some(port.port)));
        let own_node_ports = ports(service, |port| port.node_port);
        for port in wanted.iter().filter(|port| !own_node_ports.contains(port)) {
            let user = match self.ports.get(port) {
                Some(owner) if *owner == key => continue,
                Some(_) => "another Service",
                None if self.snapshot.host_ports.contains(port) => {
                    "the built-in Ingress or another program on the server"
                }
                None => continue,
            };
            let (protocol, number) = port;
            let remedy =
                "choose another port, or give Services their own addresses with --load-balancer-pool";
            return pending(
                "PortConflict",
                format!("port {number}/{protocol} of the nodes is used by {user}; {remedy}"),
            );
        }
        self.ports.extend(wanted.into_iter().map(|port| (port, key.clone())));
        addresses.sort_unstable();
        addresses.dedup();
        Decision::NodeAddresses(addresses)
    }

    fn on_pool(&mut self, service: &Service) -> Decision {
        let key = key_of(service);
        let address = if let Some(text) = requested(service) {
            let Some(address) = text.parse().ok().filter(|address| self.pool.contains(*address)) else {
                return pending(
                    "InvalidAddress",
                    format!("loadBalancerIP {text:?} is not in --load-balancer-pool"),
                );
            };
            if self.addresses.get(&address).is_some_and(|owner| *owner != key) {
                return pending(
                    "AddressConflict",
                    format!("loadBalancerIP {text} belongs to another Service or a node"),
                );
            }
            address
        } else {
            let own = addresses(service).find(|address| self.addresses.get(address) == Some(&key));
            let free = || self.pool.addresses().find(|address| !self.addresses.contains_key(address));
            let Some(address) = own.or_else(free) else {
                return pending("PoolExhausted", "every address of --load-balancer-pool is in use".into());
            };
            address
        };
        self.addresses.insert(address, key);
        Decision::PoolAddress(
            address,
            self.nodes(service).iter().map(|(node, _)| node.name().to_owned()).collect(),
        )
    }
}

pub fn service_name(slice: &EndpointSlice) -> Option<&str> {
    slice.metadata.labels.as_ref()?.get("kubernetes.io/service-name").map(String::as_str)
}

fn requested(service: &Service) -> Option<&str> {
    service.spec.as_ref()?.load_balancer_ip.as_deref().filter(|text| !text.is_empty())
}

/// The status that a decision leads to.
pub fn status(service: &Service, decision: &Decision, now: Time) -> ServiceStatus {
    let mut status = service.status.clone().unwrap_or_default();
    let mut conditions = status.conditions.take().unwrap_or_default();
    conditions.retain(|condition| condition.type_ != CONDITION);
    let entry = |address: &Ipv4Addr, ports: Option<Vec<PortStatus>>| LoadBalancerIngress {
        ip: Some(address.to_string()),
        ip_mode: Some("VIP".into()),
        hostname: None,
        ports,
    };
    let (entries, reason, problem) = match decision {
        Decision::NodeAddresses(addresses) => {
            // They record which ports of the nodes the Service has.
            let held = ports(service, |port| Some(port.port)).into_iter();
            let held =
                Vec::from_iter(held.map(|(protocol, port)| PortStatus { protocol, port, error: None }));
            (
                addresses.iter().map(|address| entry(address, Some(held.clone()))).collect(),
                "NodeAddresses",
                None,
            )
        }
        Decision::PoolAddress(address, _) => (vec![entry(address, None)], POOL_ADDRESS, None),
        Decision::Pending { reason, message } => (Vec::new(), *reason, Some(message.clone())),
        Decision::Release if has_our_addresses(service) => (Vec::new(), "", None),
        Decision::Release => (ingress(service).to_vec(), "", None),
    };
    if *decision != Decision::Release {
        let value = if problem.is_none() { "True" } else { "False" };
        let listed = || Vec::from_iter(entries.iter().filter_map(|entry| entry.ip.as_deref())).join(", ");
        let unchanged = own_condition(service).filter(|old| old.status == value);
        conditions.push(Condition {
            type_: CONDITION.into(),
            status: value.into(),
            reason: reason.into(),
            message: problem.unwrap_or_else(listed),
            last_transition_time: unchanged.map_or(now, |old| old.last_transition_time.clone()),
            observed_generation: None,
        });
    }
    let ingress = Some(entries).filter(|all| !all.is_empty());
    ServiceStatus {
        conditions: Some(conditions).filter(|all| !all.is_empty()),
        load_balancer: Some(LoadBalancerStatus { ingress }),
    }
}

#[cfg(test)]
mod tests;
