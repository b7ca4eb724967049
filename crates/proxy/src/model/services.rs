//! Converts Services and EndpointSlices into Service ports with their endpoints.

use api::core::v1::{Service, ServicePort as ApiPort, ServiceSpec};
use api::discovery::v1::{Endpoint as ApiEndpoint, EndpointSlice};
use api::labels::{HEADLESS, SERVICE_NAME};
use linux::netlink::IpNet;
use network::Protocol;
use ordered::CollectOrdered;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

/// Services with this label belong to another proxy (KEP-2447 and the well-known labels page).
const LABEL_PROXY_NAME: &str = "service.kubernetes.io/service-proxy-name";

/// A traffic policy: whether endpoints on other nodes may be used.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Policy {
    #[default]
    Cluster,
    Local,
}

impl Policy {
    fn parse(name: Option<&str>) -> Self {
        if name == Some("Local") { Policy::Local } else { Policy::Cluster }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Endpoint {
    pub address: IpAddr,
    pub port: u16,
    /// On this node.
    pub local: bool,
    pub ready: bool,
    /// Terminating but still serving: used when no endpoint is ready (KEP-1669).
    pub draining: bool,
    /// The zones that should use it; empty when there is no hint.
    pub for_zones: Vec<String>,
    /// The nodes that should use it, likewise.
    pub for_nodes: Vec<String>,
}

/// One port of a Service in one IP family, with all its endpoints, usable or not.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServicePort {
    pub namespace: String,
    pub service: String,
    pub protocol: Protocol,
    pub port: u16,
    /// 0 when it has none.
    pub node_port: u16,
    /// The `healthCheckNodePort`: the same for all ports of a Service, 0 when it has none.
    pub health_check_port: u16,
    pub cluster_ip: IpAddr,
    pub external_ips: Vec<IpAddr>,
    pub load_balancer_ips: Vec<IpAddr>,
    /// Addresses of this machine that act as further load balancer IPs, unless another Service lists them.
    pub unlisted_ips: Vec<IpAddr>,
    /// The sources that may use the load balancer IPs; empty allows all.
    pub load_balancer_sources: Vec<IpNet>,
    pub internal: Policy,
    pub external: Policy,
    /// The timeout of `sessionAffinity: ClientIP`, in seconds since a client's last connection; `None`
    /// without affinity.
    pub affinity: Option<u32>,
    /// Sorted, without duplicates.
    pub endpoints: Vec<Endpoint>,
}

impl ServicePort {
    /// Whether it has a node port, external IP or load balancer IP.
    pub fn externally_accessible(&self) -> bool {
        self.node_port != 0 || !self.external_ips.is_empty() || !self.load_balancer_ips.is_empty()
    }

    /// The cluster IP, the external IPs and the load balancer IPs.
    pub fn listed_ips(&self) -> impl Iterator<Item = &IpAddr> {
        [&self.cluster_ip].into_iter().chain(&self.external_ips).chain(&self.load_balancer_ips)
    }

    pub fn uses_cluster(&self) -> bool {
        self.internal == Policy::Cluster || self.externally_accessible()
    }

    pub fn uses_local(&self) -> bool {
        self.internal == Policy::Local || (self.externally_accessible() && self.external == Policy::Local)
    }

    /// The endpoints that a policy may use: the ready ones, or else the draining ones.
    pub fn usable(&self, policy: Policy) -> Vec<&Endpoint> {
        let pick = |ready: bool| -> Vec<&Endpoint> {
            let predicate = |e: &&Endpoint| if ready { e.ready } else { e.draining };
            self.endpoints.iter().filter(|e| policy == Policy::Cluster || e.local).filter(predicate).collect()
        };
        let ready = pick(true);
        if ready.is_empty() { pick(false) } else { ready }
    }
}

/// The Service ports for a proxy on `node`, ordered by namespace, name, family and port. Skips headless and
/// ExternalName Services, those of other proxies, and addresses or ports that do not parse.
pub fn observe(services: &[Arc<Service>], slices: &[Arc<EndpointSlice>], node: &str) -> Vec<ServicePort> {
    let mut by_service: BTreeMap<(&str, &str), Vec<&EndpointSlice>> = BTreeMap::new();
    for slice in slices {
        let labels = slice.metadata.labels.as_ref();
        if let (Some(namespace), Some(name)) =
            (slice.metadata.namespace.as_deref(), labels.and_then(|l| l.get(SERVICE_NAME)))
            && labels.is_none_or(|l| !l.contains_key(LABEL_PROXY_NAME) && !l.contains_key(HEADLESS))
        {
            by_service.entry((namespace, name)).or_default().push(slice);
        }
    }
    let mut ports = Vec::new();
    for service in services {
        let name = service.metadata.name.as_deref().unwrap_or_default();
        let namespace = service.metadata.namespace.as_deref().unwrap_or_default();
        let slices = by_service.get(&(namespace, name)).map(Vec::as_slice).unwrap_or_default();
        add_service(service, namespace, name, slices, node, &mut ports);
    }
    ports.sort_by(|a, b| key(a).cmp(&key(b)));
    ports
}

pub fn key(p: &ServicePort) -> (&str, &str, bool, Protocol, u16) {
    (&p.namespace, &p.service, p.cluster_ip.is_ipv6(), p.protocol, p.port)
}

/// Each pair of a port and an address is an element of a map, and neither list has a limit.
const MAX_PORT_ADDRESS_PAIRS: usize = 100_000;

fn add_service(
    service: &Service,
    namespace: &str,
    name: &str,
    slices: &[&EndpointSlice],
    node: &str,
    out: &mut Vec<ServicePort>,
) {
    let Some(spec) = &service.spec else { return };
    let other_proxy = service.metadata.labels.as_ref().is_some_and(|l| l.contains_key(LABEL_PROXY_NAME));
    if other_proxy || spec.type_.as_deref() == Some("ExternalName") || !is_plain(namespace) || !is_plain(name)
    {
        return;
    }
    let outside =
        spec.external_ips.iter().chain(&spec.load_balancer_source_ranges).map(Vec::len).sum::<usize>();
    if outside * spec.ports.as_ref().map_or(0, Vec::len) > MAX_PORT_ADDRESS_PAIRS {
        tracing::warn!(
            namespace,
            name,
            "skipping a Service: its number of ports times its external IPs and source ranges exceeds \
             {MAX_PORT_ADDRESS_PAIRS}"
        );
        return;
    }
    let first = spec.cluster_ip.iter().cloned();
    let listed = spec.cluster_ips.clone().filter(|ips| !ips.is_empty());
    let cluster_ips = listed.unwrap_or_else(|| first.collect());
    // "None" and "" do not parse as addresses, so headless Services have no cluster IP.
    for cluster_ip in cluster_ips.iter().filter_map(|ip| ip.parse::<IpAddr>().ok()) {
        let same_family = |ip: &IpAddr| ip.is_ipv4() == cluster_ip.is_ipv4();
        let external_ips: Vec<IpAddr> =
            spec.external_ips.iter().flatten().filter_map(|ip| ip.parse().ok()).filter(same_family).collect();
        for port in spec.ports.iter().flatten() {
            let (Some(protocol), Ok(number)) =
                (Protocol::parse(port.protocol.as_deref()), u16::try_from(port.port))
            else {
                continue;
            };
            if number == 0 {
                continue;
            }
            out.push(ServicePort {
                namespace: namespace.to_owned(),
                service: name.to_owned(),
                protocol,
                port: number,
                node_port: port.node_port.and_then(|p| u16::try_from(p).ok()).unwrap_or(0),
                health_check_port: spec
                    .health_check_node_port
                    .and_then(|p| u16::try_from(p).ok())
                    .unwrap_or(0),
                cluster_ip,
                external_ips: external_ips.clone(),
                load_balancer_ips: load_balancer_ips(service).into_iter().filter(same_family).collect(),
                unlisted_ips: Vec::new(),
                load_balancer_sources: spec
                    .load_balancer_source_ranges
                    .iter()
                    .flatten()
                    .filter_map(|r| source_range(r.trim()))
                    .filter(|r| same_family(&r.addr()))
                    .map(|r| r.trunc())
                    .collect(),
                internal: Policy::parse(spec.internal_traffic_policy.as_deref()),
                external: Policy::parse(spec.external_traffic_policy.as_deref()),
                affinity: affinity(spec),
                endpoints: endpoints(port, protocol, cluster_ip, slices, node),
            });
        }
    }
}

/// Services from before strict validation may have leading zeros, which are ignored. Skipping such a CIDR
/// could leave the list empty, which would allow all sources.
fn source_range(text: &str) -> Option<IpNet> {
    apimachinery::ip::Cidr::parse(text)?.canonical().parse().ok()
}

/// The affinity timeout. The API server normally fills it in; the fallback is its default.
fn affinity(spec: &ServiceSpec) -> Option<u32> {
    let config = spec.session_affinity_config.as_ref().and_then(|config| config.client_ip.as_ref());
    let seconds = config.and_then(|config| config.timeout_seconds).and_then(|s| u32::try_from(s).ok());
    (spec.session_affinity.as_deref() == Some("ClientIP")).then(|| seconds.unwrap_or(10_800).max(1))
}

/// Names are inserted into the syntax of nft and iptables, so they must not contain any character that could end a token.
fn is_plain(name: &str) -> bool {
    name.starts_with(|first: char| first != '-')
        && name.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-' || b == b'.')
}

/// The load balancer IPs whose `ipMode` is not `Proxy` (KEP-1860).
fn load_balancer_ips(service: &Service) -> Vec<IpAddr> {
    let ingress = service
        .status
        .as_ref()
        .and_then(|s| s.load_balancer.as_ref())
        .and_then(|l| l.ingress.as_deref())
        .unwrap_or_default();
    ingress
        .iter()
        .filter(|i| i.ip_mode.as_deref() != Some("Proxy"))
        .filter_map(|i| i.ip.as_deref()?.parse().ok())
        .collect()
}

fn endpoints(
    port: &ApiPort,
    protocol: Protocol,
    cluster_ip: IpAddr,
    slices: &[&EndpointSlice],
    node: &str,
) -> Vec<Endpoint> {
    let family = if cluster_ip.is_ipv4() { "IPv4" } else { "IPv6" };
    let name = port.name.as_deref().unwrap_or_default();
    let mut found: BTreeMap<(IpAddr, u16), Endpoint> = BTreeMap::new();
    for slice in slices.iter().filter(|s| s.address_type == family) {
        let numbers: BTreeSet<u16> = slice
            .ports
            .iter()
            .flatten()
            .filter(|p| p.name.as_deref().unwrap_or_default() == name)
            .filter(|p| Protocol::parse(p.protocol.as_deref()) == Some(protocol))
            .filter_map(|p| u16::try_from(p.port?).ok().filter(|n| *n != 0))
            .collect_set();
        for endpoint in slice.endpoints.iter().flatten() {
            // All addresses of one endpoint are equivalent, so only the first is used.
            let Some(address) = endpoint.addresses.first().and_then(|a| a.parse::<IpAddr>().ok()) else {
                continue;
            };
            if address.is_ipv4() != cluster_ip.is_ipv4() {
                continue;
            }
            for &number in &numbers {
                let new = condition(endpoint, address, number, node);
                // While a slice is being split the same endpoint may be in two: ready in either is ready.
                match found.get(&(address, number)) {
                    Some(old) if old.ready || !new.ready => {}
                    _ => {
                        found.insert((address, number), new);
                    }
                }
            }
        }
    }
    found.into_values().collect()
}

/// Unset `ready` and `serving` conditions count as true, and an unset `terminating` as false.
fn condition(endpoint: &ApiEndpoint, address: IpAddr, port: u16, node: &str) -> Endpoint {
    let conditions = endpoint.conditions.as_ref();
    let ready = conditions.and_then(|c| c.ready).unwrap_or(true);
    let serving = conditions.and_then(|c| c.serving).unwrap_or(ready);
    let terminating = conditions.and_then(|c| c.terminating).unwrap_or(false);
    let hints = endpoint.hints.as_ref();
    let zones = hints.and_then(|h| h.for_zones.as_deref()).unwrap_or_default();
    let nodes = hints.and_then(|h| h.for_nodes.as_deref()).unwrap_or_default();
    Endpoint {
        address,
        port,
        local: endpoint.node_name.as_deref() == Some(node),
        ready,
        draining: serving && terminating,
        for_zones: zones.iter().map(|zone| zone.name.clone()).collect(),
        for_nodes: nodes.iter().map(|node| node.name.clone()).collect(),
    }
}
