//! Chooses the addresses of each Service. Pure.
//!
//! Services keep what they have. What is free goes to the oldest Service that asks for it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use api::core::v1::{LoadBalancerIngress, LoadBalancerStatus, Node, PortStatus, Service, ServiceStatus};
use api::discovery::v1::EndpointSlice;
use api::meta::v1::{Condition, Time};
use client::{Key, Object as _, key_of};
use ordered::{CollectOrdered, StableSort};

use super::request::{AddressRequest, sharing_key};
use super::{CLASS, CONDITION, NODE_ADDRESSES, POOL_ADDRESS, Pool, REQUESTED_NODE_ADDRESSES, own_condition};
use crate::ip_family::IpFamily;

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
    NodeAddresses(Vec<IpAddr>),
    /// One for each IP family, with the names of the nodes that can serve it.
    PoolAddresses(Vec<(IpAddr, Vec<String>)>),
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

pub fn ingress(service: &Service) -> &[LoadBalancerIngress] {
    let status = service.status.as_ref().and_then(|status| status.load_balancer.as_ref());
    status.and_then(|status| status.ingress.as_deref()).unwrap_or_default()
}

fn addresses(service: &Service) -> impl Iterator<Item = IpAddr> {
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

pub fn ports(service: &Service, number: fn(&api::core::v1::ServicePort) -> Option<i32>) -> Vec<Port> {
    let all = service.spec.iter().flat_map(|spec| spec.ports.iter().flatten());
    all.filter_map(|port| Some((port.protocol.clone().unwrap_or_else(|| "TCP".into()), number(port)?)))
        .collect()
}

/// Why two Services cannot have one address, by MetalLB's rules.
fn sharing_obstacle(one: &Service, other: &Service) -> Option<&'static str> {
    let (own_ports, other_ports) = (ports(one, |port| Some(port.port)), ports(other, |port| Some(port.port)));
    let [own_pods, other_pods] =
        [one, other].map(|it| (it.namespace(), it.spec.as_ref().and_then(|spec| spec.selector.as_ref())));
    if sharing_key(one).is_none() || sharing_key(one) != sharing_key(other) {
        Some("to share it, give both the same annotation metallb.io/allow-shared-ip")
    } else if own_ports.iter().any(|port| other_ports.contains(port)) {
        Some("to share it, give them different ports")
    } else if (is_local(one) || is_local(other)) && own_pods != other_pods {
        Some("to share it with externalTrafficPolicy Local, both must select the same pods")
    } else {
        None
    }
}

fn addresses_of_type(node: &Node, type_: &'static str) -> impl Iterator<Item = IpAddr> {
    let all = node.status.iter().flat_map(|status| status.addresses.iter().flatten());
    all.filter(move |address| address.type_ == type_).filter_map(|address| address.address.parse().ok())
}

pub fn internal_addresses(node: &Node) -> impl Iterator<Item = IpAddr> {
    addresses_of_type(node, "InternalIP")
}

/// The external ones come first: where a node has one, that is how clients reach it.
fn node_addresses(node: &Node) -> impl Iterator<Item = IpAddr> {
    addresses_of_type(node, "ExternalIP").chain(internal_addresses(node))
}

/// The Service's families for which there are addresses. `lack` says what is missing for another.
fn served_families(
    service: &Service,
    is_available: impl Fn(IpFamily) -> bool,
    lack: &str,
) -> Result<Vec<IpFamily>, Decision> {
    let spec = service.spec.as_ref();
    let requested = match spec.and_then(|spec| spec.ip_families.as_ref()) {
        Some(names) => {
            names.iter().filter_map(|name| IpFamily::ALL.into_iter().find(|it| it.name() == name)).collect()
        }
        None => vec![IpFamily::V4],
    };
    let (served, missing): (Vec<IpFamily>, Vec<IpFamily>) =
        requested.into_iter().partition(|it| is_available(*it));
    let needs_all = spec.is_some_and(|spec| spec.ip_family_policy.as_deref() == Some("RequireDualStack"));
    match missing.first().filter(|_| needs_all || served.is_empty()) {
        Some(family) => Err(pending("UnsupportedFamily", format!("{lack} {} address", family.name()))),
        None => Ok(served),
    }
}

fn is_ready(node: &Node) -> bool {
    let mut conditions = node.status.iter().flat_map(|status| status.conditions.iter().flatten());
    conditions.any(|condition| condition.type_ == "Ready" && condition.status == "True")
}

/// All that a plan reads of a node.
pub fn node_facts(node: &Node) -> impl PartialEq + '_ {
    (is_ready(node), is_excluded(node), node.status.as_ref().map(|status| &status.addresses))
}

fn is_excluded(node: &Node) -> bool {
    node.metadata.labels.as_ref().is_some_and(|labels| labels.contains_key(EXCLUDED))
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
    ours.stable_sort_by_key(|service| service.metadata.creation_timestamp.as_ref().map(|time| time.0));
    let mut decisions = Vec::new();
    if let Some(pool) = pool.filter(|_| !ours.is_empty()) {
        let mut planner = Planner::new(pool, snapshot, &others);
        for &service in &ours {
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
    /// The addresses of nodes, and of Services that are not ours.
    foreign_addresses: BTreeSet<IpAddr>,
    /// Our Services that have each address of the pool.
    owners: BTreeMap<IpAddr, Vec<&'a Service>>,
    /// The addresses that our Services ask for. Others get them last.
    requested: BTreeSet<IpAddr>,
}

impl<'a> Planner<'a> {
    fn new(pool: &'a Pool, snapshot: &'a Snapshot, others: &[&Arc<Service>]) -> Planner<'a> {
        let of_nodes = ordered::btree_set(snapshot.nodes.iter().flat_map(|node| node_addresses(node)));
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
            ports: taken.into_iter().map(|port| (port, Key::default())).collect_map(),
            foreign_addresses: in_use.collect_set(),
            owners: BTreeMap::new(),
            requested: BTreeSet::new(),
        }
    }

    /// Reserves what a Service has, and still wants.
    fn keep(&mut self, service: &'a Service) {
        let service_ports = ports(service, |port| Some(port.port));
        let held = ingress(service).iter().flat_map(|entry| entry.ports.iter().flatten());
        for port in
            held.map(|port| (port.protocol.clone(), port.port)).filter(|port| service_ports.contains(port))
        {
            self.ports.entry(port).or_insert_with(|| key_of(service));
        }
        let request = AddressRequest::of(service).unwrap_or_default();
        self.requested.extend(&request.addresses);
        for address in addresses(service) {
            let is_desired = request.address(IpFamily::of(address)).is_none_or(|it| it == address);
            if is_desired && self.pool.contains(address) && self.conflict(service, address).is_none() {
                self.assign(service, address);
            }
        }
    }

    fn owners(&self, address: IpAddr) -> &[&'a Service] {
        self.owners.get(&address).map_or(&[], Vec::as_slice)
    }

    fn has(&self, service: &Service, address: IpAddr) -> bool {
        self.owners(address).iter().any(|owner| std::ptr::eq(*owner, service))
    }

    fn assign(&mut self, service: &'a Service, address: IpAddr) {
        if !self.has(service, address) {
            self.owners.entry(address).or_default().push(service);
        }
    }

    /// Why a Service cannot have an address of the pool.
    fn conflict(&self, service: &Service, address: IpAddr) -> Option<String> {
        if self.foreign_addresses.contains(&address) {
            return Some("belongs to a node, or to a Service of another load balancer".to_owned());
        }
        let mut others = self.owners(address).iter().filter(|owner| !std::ptr::eq(**owner, service));
        let remedy = others.find_map(|other| sharing_obstacle(service, other))?;
        Some(format!("belongs to another Service; {remedy}"))
    }

    fn decide(&mut self, service: &'a Service) -> Decision {
        let decision = match AddressRequest::of(service) {
            Ok(request) if self.pool.is_empty() => self.on_nodes(service, &request),
            Ok(request) => self.on_pool(service, &request),
            Err(message) => Err(pending("InvalidAddress", message)),
        };
        decision.unwrap_or_else(|pending| pending)
    }

    /// The nodes that should get a Service's traffic. If none is ready, or has an endpoint, all stay listed, so
    /// that the addresses do not come and go.
    fn nodes(&self, service: &Service, family: IpFamily) -> Vec<(&'a Node, IpAddr)> {
        let included = self.snapshot.nodes.iter().map(Arc::as_ref).filter(|node| !is_excluded(node));
        let mut nodes = Vec::from_iter(
            included.filter_map(|node| Some((node, node_addresses(node).find(|it| family.has(*it))?))),
        );
        prefer(&mut nodes, |(node, _)| is_ready(node));
        if is_local(service)
            && let Some(names) = self.endpoint_nodes.get(&(service.namespace(), service.name()))
        {
            prefer(&mut nodes, |(node, _)| names.contains(node.name()));
        }
        nodes
    }

    fn on_nodes(&mut self, service: &Service, request: &AddressRequest<'_>) -> Result<Decision, Decision> {
        let all = Vec::from_iter(self.snapshot.nodes.iter().flat_map(|node| node_addresses(node)));
        let families =
            served_families(service, |family| all.iter().any(|it| family.has(*it)), "no node has an")?;
        let nodes = families.iter().flat_map(|family| self.nodes(service, *family));
        let mut addresses = Vec::from_iter(nodes.map(|(_, address)| address));
        let is_valid = |address: &IpAddr| all.contains(address) && families.contains(&IpFamily::of(*address));
        if let Some(address) = request.addresses.iter().find(|address| !is_valid(address)) {
            let message = format!(
                "{} {address} is no node's IP in the Service's ipFamilies; other addresses need --load-balancer-pool",
                request.source
            );
            return Err(pending("InvalidAddress", message));
        }
        if !request.addresses.is_empty() {
            addresses.clone_from(&request.addresses);
        }
        if addresses.is_empty() {
            return Err(pending("NoNodes", format!("no node has an IP and lacks the label {EXCLUDED}")));
        }
        let (key, service_ports) = (key_of(service), ports(service, |port| Some(port.port)));
        let own_node_ports = ports(service, |port| port.node_port);
        for port in service_ports.iter().filter(|port| !own_node_ports.contains(port)) {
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
            return Err(pending(
                "PortConflict",
                format!("port {number}/{protocol} of the nodes is used by {user}; {remedy}"),
            ));
        }
        self.ports.extend(service_ports.into_iter().map(|port| (port, key.clone())));
        addresses.stable_sort_by_key(|address| (families.iter().position(|it| it.has(*address)), *address));
        addresses.dedup();
        Ok(Decision::NodeAddresses(addresses))
    }

    fn on_pool(&mut self, service: &'a Service, request: &AddressRequest<'_>) -> Result<Decision, Decision> {
        let (pool, source) = (self.pool, request.source);
        let families = served_families(
            service,
            |it| pool.addresses(it).next().is_some(),
            "--load-balancer-pool has no",
        )?;
        for &address in &request.addresses {
            if !pool.contains(address) || !families.contains(&IpFamily::of(address)) {
                let message =
                    format!("{source} {address} is not in --load-balancer-pool and the Service's ipFamilies");
                return Err(pending("InvalidAddress", message));
            }
            if let Some(conflict) = self.conflict(service, address) {
                return Err(pending("AddressConflict", format!("{source} {address} {conflict}")));
            }
        }
        let mut chosen = Vec::new();
        for family in families {
            let Some(address) = request.address(family).or_else(|| self.choose_address(service, family))
            else {
                let message = format!("every {} address of --load-balancer-pool is in use", family.name());
                return Err(pending("PoolExhausted", message));
            };
            let nodes = self.nodes(service, family);
            chosen.push((address, nodes.iter().map(|(node, _)| node.name().to_owned()).collect()));
        }
        for (address, _) in &chosen {
            self.assign(service, *address);
        }
        Ok(Decision::PoolAddresses(chosen))
    }

    /// The address that a Service has, or else one that it can share, or else a free one.
    fn choose_address(&self, service: &Service, family: IpFamily) -> Option<IpAddr> {
        let own = addresses(service).filter(|address| self.has(service, *address));
        let shared = self.owners.keys().copied().filter(|address| self.conflict(service, *address).is_none());
        let is_free = |address: &IpAddr| {
            !self.owners.contains_key(address) && !self.foreign_addresses.contains(address)
        };
        let free = || self.pool.addresses(family).filter(is_free);
        let unrequested = free().filter(|address| !self.requested.contains(address));
        own.chain(shared).chain(unrequested).chain(free()).find(|address| family.has(*address))
    }
}

/// The nodes that can serve each pool address. For a shared one, those that suit all its Services, if any does.
pub fn candidates(decisions: &[(Arc<Service>, Decision)]) -> BTreeMap<IpAddr, Vec<String>> {
    let mut candidates = BTreeMap::<IpAddr, Vec<String>>::new();
    for (_, decision) in decisions {
        let Decision::PoolAddresses(all) = decision else { continue };
        for (address, nodes) in all {
            candidates
                .entry(*address)
                .and_modify(|common| prefer(common, |node| nodes.contains(node)))
                .or_insert_with(|| nodes.clone());
        }
    }
    candidates
}

pub fn service_name(slice: &EndpointSlice) -> Option<&str> {
    slice.metadata.labels.as_ref()?.get(api::labels::SERVICE_NAME).map(String::as_str)
}

/// The status that a decision leads to.
pub fn status(service: &Service, decision: &Decision, now: Time) -> ServiceStatus {
    let mut status = service.status.clone().unwrap_or_default();
    let mut conditions = status.conditions.take().unwrap_or_default();
    conditions.retain(|condition| condition.type_ != CONDITION);
    let entry = |address: &IpAddr, ports: Option<Vec<PortStatus>>| LoadBalancerIngress {
        ip: Some(address.to_string()),
        ip_mode: Some("VIP".into()),
        hostname: None,
        ports,
    };
    let (entries, reason, problem) = match decision {
        Decision::NodeAddresses(addresses) => {
            let is_requested = AddressRequest::of(service).is_ok_and(|it| !it.addresses.is_empty());
            // They record which ports of the nodes the Service has.
            let held = ports(service, |port| Some(port.port)).into_iter();
            let held =
                Vec::from_iter(held.map(|(protocol, port)| PortStatus { protocol, port, error: None }));
            (
                addresses.iter().map(|address| entry(address, Some(held.clone()))).collect(),
                if is_requested { REQUESTED_NODE_ADDRESSES } else { NODE_ADDRESSES },
                None,
            )
        }
        Decision::PoolAddresses(all) => {
            (all.iter().map(|(address, _)| entry(address, None)).collect(), POOL_ADDRESS, None)
        }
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
