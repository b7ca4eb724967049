//! The configuration of the Service proxy, the firewall rules, the routes and the pod bridge.

use std::net::IpAddr;
use std::path::PathBuf;

use network::status::{Failure, Part};
use network::{cni, firewall, routes};
use settings::ip::ranges::Ranges;
use settings::options::{Feature, PodNetworkMode};
use settings::problems::Problem;
use settings::{Directory, Settings};

use crate::test_node::goes_without_bridge_netfilter;

pub const HOST_RESOLV_CONF: &str = "/etc/resolv.conf";

pub fn problem(part: Part, Failure { is_error, message, remedy }: &Failure) -> Problem {
    if part == Part::BridgeNetfilter && goes_without_bridge_netfilter() {
        let message = "the host has not loaded br_netfilter, so a Service's pods see the node's IP instead of the \
                       client's, and pods that a NetworkPolicy selects do not run";
        return Problem::warning(
            part.name(),
            message,
            "sudo modprobe br_netfilter, then create the cluster again",
        );
    }
    match is_error {
        true => Problem::error(part.name(), message, remedy),
        false => Problem::warning(part.name(), message, remedy),
    }
}

pub fn proxy_config(directory: &Directory, settings: &Settings) -> proxy::Config {
    let names = cni::names(&directory.root);
    // With the proxy disabled, the rules still masquerade pods, protect loopback and route to the built-in
    // DNS.
    let all_services = settings.is_enabled(Feature::KubeProxy);
    proxy::Config {
        table: names.table,
        all_services,
        loopback_node_ports: all_services && settings.has_own_pod_network(),
        cluster_cidrs: settings.ranges.pods.networks(),
        service_cidrs: settings.ranges.services.networks().into_iter().filter(|_| all_services).collect(),
        bridge: settings.has_own_pod_network().then_some(names.bridge),
        reserved_addresses: Vec::from_iter(settings.control_plane.vip.map(Into::into)),
        masquerade_pods: settings.has_own_pod_network(),
        masquerade_all: goes_without_bridge_netfilter(),
        foreign_interfaces: Some(names.all_bridges.to_owned()),
        ..proxy::Config::new(&settings.node_name)
    }
}

pub fn firewall_config(directory: &Directory, ranges: Ranges) -> firewall::Config {
    firewall::Config {
        bridge: cni::names(&directory.root).bridge,
        cluster_cidrs: ranges.pods.networks(),
        service_cidrs: ranges.services.networks(),
        own_services: vec![ranges.api_server_address(), ranges.dns_address()],
        nodes: None,
    }
}

/// `None` under `--pod-network none`, where another plugin's routes look like ours.
pub fn routes_config(directory: &Directory, settings: &Settings) -> Option<routes::Config> {
    let mode = routes_mode(settings.pod_network())?;
    Some(routes::Config {
        node_name: settings.node_name.clone(),
        node_ip: settings.advertise_address,
        cluster_cidrs: settings.ranges.pods.networks(),
        mode,
        bridge: cni::names(&directory.root).bridge,
    })
}

pub fn routes_mode(mode: PodNetworkMode) -> Option<routes::Mode> {
    match mode {
        PodNetworkMode::Auto => Some(routes::Mode::Auto),
        PodNetworkMode::Routes => Some(routes::Mode::Routes),
        PodNetworkMode::Vxlan => Some(routes::Mode::Vxlan),
        PodNetworkMode::Wireguard => Some(routes::Mode::WireGuard),
        PodNetworkMode::None => None,
    }
}

pub fn cni_config(directory: &Directory, settings: &Settings) -> cni::Config {
    let names = cni::names(&directory.root);
    cni::Config {
        network: names.table,
        bridge: names.bridge,
        // They come from the Node.
        pod_cidrs: Vec::new(),
        service_cidrs: settings.ranges.services.networks(),
        conf_dir: directory.cni(),
        state_dir: directory.root.join("ipam"),
        mtu: None,
    }
}

/// The pod bridge and the DNS server on it.
pub struct PodNetworkConfig {
    pub node_name: String,
    pub node_ip: IpAddr,
    pub ranges: Ranges,
    pub cluster_domain: String,
    pub resolv_conf: PathBuf,
    pub has_dns: bool,
    /// Where a worker saves the DNS records.
    /// `None` under `--pod-network none`.
    pub routes: Option<routes::Config>,
    pub cni: cni::Config,
    pub firewall: firewall::Config,
}

impl PodNetworkConfig {
    pub fn of(directory: &Directory, settings: &Settings) -> PodNetworkConfig {
        PodNetworkConfig {
            node_name: settings.node_name.clone(),
            node_ip: settings.advertise_address,
            ranges: settings.ranges,
            cluster_domain: settings.cluster_domain.clone(),
            resolv_conf: settings.node.resolv_conf.clone().unwrap_or_else(|| HOST_RESOLV_CONF.into()),
            has_dns: settings.is_enabled(Feature::Dns),
            routes: routes_config(directory, settings),
            cni: cni_config(directory, settings),
            firewall: firewall_config(directory, settings.ranges),
        }
    }
}
