//! The node's network: Service proxy, routes to other nodes, firewall rules, bridge and DNS.

use anyhow::{Context, Result};
use client::{Client, SharedInformers};
use linux::netlink::Prefix;
use network::{cni, firewall, proxy, routes};

use super::World;
use super::node::Parts;
use super::pod_network::PodNetwork;
use crate::cluster::Directory;
use crate::cluster::directory::Settings;
use crate::components::{kube_proxy_checks, kube_proxy_pages};

/// Opens the pods' way through iptables, and keeps it open from now on.
pub async fn open_firewall(directory: &Directory, settings: &Settings, parts: &Parts) {
    let passage = firewall::keep(firewall_config(directory, settings)).await;
    parts.tracker.spawn(parts.shutdown.clone().run_until_cancelled_owned(passage));
}

/// Starts the network. `client` is the proxy's; `admin` exists only on the machine of the control plane.
pub async fn start(
    directory: &Directory,
    settings: &Settings,
    client: Client,
    admin: Option<Client>,
    sandboxes: kubelet::Sandboxes,
    world: &World,
    parts: &Parts,
) -> Result<()> {
    let informers = SharedInformers::new(client.clone(), world.entropy.clone());
    let proxy = proxy::Proxy::build(proxy_config(directory, settings), &informers, world.entropy.clone());
    let services = proxy.handle();
    kube_proxy_checks::start(proxy.handle(), client.clone(), &settings.node_name, world, &parts.shutdown);
    // Nobody has asked for a port to the outside, and there is no flag to shut it.
    let ports = [kube_proxy_pages::HEALTH, kube_proxy_pages::METRICS]
        .map(|at| std::net::SocketAddr::from(([127, 0, 0, 1], at.port())));
    kube_proxy_pages::start_where_free(ports, proxy.handle(), world.clock.clone(), &parts.shutdown).await;
    parts.tracker.spawn(proxy.run(parts.shutdown.clone()));
    parts.tracker.spawn(routes::run(routes_config(settings), informers.clone(), parts.shutdown.clone()));
    let network = PodNetwork {
        directory: directory.clone(),
        settings: settings.clone(),
        services,
        admin,
        sandboxes,
        informers,
        world: world.clone(),
        shutdown: parts.shutdown.clone(),
    };
    parts.spawn_vital("setting up the pod network", network.run());
    Ok(())
}

pub fn prefix(range: crate::cluster::ranges::Range) -> Option<Prefix> {
    range.to_string().parse().ok()
}

pub fn proxy_config(directory: &Directory, settings: &Settings) -> proxy::Config {
    let names = cni::names(&directory.root);
    proxy::Config {
        table: names.table,
        cluster_cidrs: prefix(settings.ranges.pods).into_iter().collect(),
        service_cidrs: prefix(settings.ranges.services).into_iter().collect(),
        bridge: Some(names.bridge),
        foreign_interfaces: Some(names.all_bridges.to_owned()),
        ..proxy::Config::new(&settings.node_name)
    }
}

fn firewall_config(directory: &Directory, settings: &Settings) -> firewall::Config {
    let ranges = &settings.ranges;
    firewall::Config {
        bridge: cni::names(&directory.root).bridge,
        cluster_cidrs: prefix(ranges.pods).into_iter().collect(),
        own_services: vec![ranges.api_server_address(), ranges.dns_address()],
    }
}

pub fn routes_config(settings: &Settings) -> routes::Config {
    routes::Config {
        node_name: settings.node_name.clone(),
        cluster_cidrs: prefix(settings.ranges.pods).into_iter().collect(),
    }
}

pub fn cni_config(directory: &Directory, settings: &Settings) -> cni::Config {
    let names = cni::names(&directory.root);
    cni::Config {
        network: names.table,
        bridge: names.bridge,
        // The Node has them.
        pod_cidrs: Vec::new(),
        service_cidrs: prefix(settings.ranges.services).into_iter().collect(),
        conf_dir: directory.cni(),
        state_dir: directory.root.join("ipam"),
        mtu: None,
    }
}

/// Removes the rules, the bridge and the routes. The pods are gone by now.
pub async fn remove(directory: &Directory, settings: &Settings) -> Result<()> {
    let pod_network = cni_config(directory, settings);
    proxy::cleanup(&proxy_config(directory, settings))
        .await
        .context("removing the cluster's network rules")?;
    cni::cleanup(&pod_network).await.context("removing the pod network")?;
    firewall::cleanup(&pod_network.bridge).await.context("closing the way through the firewall")?;
    routes::cleanup(&routes_config(settings)).await.context("removing the routes to other nodes")?;
    Ok(())
}
