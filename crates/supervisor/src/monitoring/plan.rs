//! Which metrics endpoints a node offers, and which of them something asks for. Pure.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use api::core::v1::Node;
use api::discovery::v1::EndpointSlice;
use controllers::built_in_components::Component;
use machine::configs::monitoring::MonitoringConfig;

pub type Port = (Component, IpAddr);

/// Where Services find the components: on the pod bridge, which pods reach without being masqueraded. `None` until
/// the node has a pod CIDR.
pub fn address(config: &MonitoringConfig, node: Option<&Node>) -> Option<IpAddr> {
    if !config.has_bridge {
        return config.node_ips.first().copied();
    }
    network::cni::gateway(&node?.spec.as_ref()?.pod_cidr.as_ref()?.parse::<linux::netlink::IpNet>().ok()?)
}

/// The value of the Node's annotation.
pub fn annotation(config: &MonitoringConfig, address: IpAddr) -> String {
    let endpoints =
        config.components.iter().map(|it| std::net::SocketAddr::new(address, it.port()).to_string());
    Vec::from_iter(endpoints).join(",")
}

/// The components whose ports a slice has.
pub fn components_of(slice: &EndpointSlice) -> impl Iterator<Item = Component> {
    let has =
        move |it: &Component| slice.ports.iter().flatten().any(|port| port.port == Some(it.port().into()));
    Component::ALL.into_iter().filter(has)
}

/// The ports of this node that the slices list. That includes Endpoints that a user has written with node IPs.
pub fn listed(
    config: &MonitoringConfig,
    address: Option<IpAddr>,
    slices: &[Arc<EndpointSlice>],
) -> BTreeSet<Port> {
    let mut ports = BTreeSet::new();
    for slice in slices {
        for component in components_of(slice).filter(|it| config.components.contains(it)) {
            // A pod on the host's network opens its port itself.
            let endpoints = slice.endpoints.iter().flatten().filter(|endpoint| {
                endpoint.target_ref.as_ref().is_none_or(|target| target.kind.as_deref() != Some("Pod"))
            });
            let ips = endpoints.flat_map(|endpoint| &endpoint.addresses).filter_map(|ip| ip.parse().ok());
            let own = ips.filter(|ip: &IpAddr| Some(*ip) == address || config.node_ips.contains(ip));
            ports.extend(own.map(|ip| (component, ip)));
        }
    }
    ports
}

/// The components with a port on the node IP that scrapers without a token are sent to.
pub fn masqueraded(config: &MonitoringConfig, listed: &BTreeSet<Port>) -> Vec<Component> {
    let is_masqueraded = |(component, ip): &&Port| {
        config.is_node && component.is_scraped_without_token() && config.node_ips.contains(ip)
    };
    listed.iter().filter(is_masqueraded).map(|(component, _)| *component).collect()
}

pub fn has_address(node: &Node, address: IpAddr) -> bool {
    let mut all = node.status.iter().flat_map(|status| status.addresses.iter().flatten());
    all.any(|it| it.address.parse() == Ok(address))
}

#[cfg(test)]
mod tests {
    use tree::{Value, json};

    use super::*;

    #[test]
    fn a_port_opens_where_a_slice_lists_this_node() {
        let ip = |text: &str| text.parse::<IpAddr>().unwrap();
        let mut config = MonitoringConfig {
            components: vec![Component::Dns, Component::Proxy],
            node_ips: vec![ip("192.0.2.1")],
            is_node: true,
            has_bridge: true,
            pod_cidr: "10.244.0.0/16".parse().unwrap(),
            is_replicated: false,
            always_open: Vec::new(),
        };
        let node = tree::from_value(json!({"spec": {"podCIDR": "10.244.3.0/24"}})).unwrap();
        let bridge = address(&config, Some(&node));
        assert_eq!(annotation(&config, bridge.unwrap()), "10.244.3.1:9153,10.244.3.1:10249");
        let slice = |port: i32, endpoint: Value| {
            let slice = json!({"addressType": "IPv4", "ports": [{"port": port}], "endpoints": [endpoint]});
            Arc::new(tree::from_value(slice).unwrap())
        };
        let slices = [
            slice(9153, json!({"addresses": ["10.244.3.1"]})),
            slice(10249, json!({"addresses": ["192.0.2.1"]})),
            slice(10249, json!({"addresses": ["10.244.4.1"]})),
            slice(2381, json!({"addresses": ["10.244.3.1"]})),
            slice(9153, json!({"addresses": ["192.0.2.1"], "targetRef": {"kind": "Pod"}})),
        ];
        let expect = [(Component::Dns, ip("10.244.3.1")), (Component::Proxy, ip("192.0.2.1"))];
        assert_eq!(listed(&config, bridge, &slices), expect.into());
        let mut ports = listed(&config, bridge, &slices);
        ports.insert((Component::Scheduler, ip("192.0.2.1")));
        assert_eq!(masqueraded(&config, &ports), [Component::Proxy]);
        config.has_bridge = false;
        assert_eq!(address(&config, Some(&node)), Some(ip("192.0.2.1")));
    }
}
