//! The node's network: Service proxy, routes to other nodes, firewall rules, bridge and DNS.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anyhow::{Context, Result};
use client::{Client, SharedInformers};
use kubelet::Kubelet;
use network::status::{Failure, Part, Results, Status};
use network::{cni, firewall, policy, routes};

use super::node::{Admin, Parts};
use super::pod_network::PodNetwork;
use super::traffic;
use crate::cluster::Directory;
use crate::cluster::directory::Settings;
use crate::cluster::options::{Feature, PodNetworkMode};
use crate::cluster::problems::{Problem, Problems};
use crate::cluster::ranges::Ranges;
use crate::components::proxy::health_check_ports;
use crate::world::World;

pub const HOST_RESOLV_CONF: &str = "/etc/resolv.conf";

/// How long [`settled`] waits.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(20);

/// The network's status reporter. Each failure is one of the cluster's [`Problems`] until it recovers.
pub fn status(directory: &Directory) -> Status {
    // A process runs one node.
    static STATUS: OnceLock<Status> = OnceLock::new();
    let problems = Problems::of(directory);
    let record = move |part: Part, failure: Option<&Failure>| match failure {
        Some(failure) => problems.report(&problem(part, failure)),
        None => problems.clear(part.name()),
    };
    STATUS.get_or_init(|| Status::new(record)).clone()
}

pub fn problem(part: Part, Failure { is_error, message, remedy }: &Failure) -> Problem {
    match is_error {
        true => Problem::error(part.name(), message, remedy),
        false => Problem::warning(part.name(), message, remedy),
    }
}

/// Waits until every part of the network has succeeded or failed once, so that [`Problems`] is complete. Call
/// it when the Node is Ready. A part that takes too long becomes a problem until it has a result.
pub async fn settled(directory: &Directory) {
    let status = status(directory);
    let mut results = status.results();
    let _ =
        tokio::time::timeout(SETTLE_TIMEOUT, results.wait_for(|results| pending(results).is_empty())).await;
    let late = pending(&results.borrow());
    for part in late {
        let message = format!("not set up after {} s", SETTLE_TIMEOUT.as_secs());
        status.report_if_first(part, Failure::warning(message, "wait, and run `corten check`"));
    }
}

/// The parts that a start still waits for.
fn pending(results: &Results) -> Vec<Part> {
    // The DNS works when its Service has rules.
    let has_no_rules = matches!(results.get(&Part::ServiceRules), Some(Some(_)));
    let parts = [Part::Bridge, Part::ServiceRules, Part::NodeRoutes, Part::Dns].into_iter();
    parts.filter(|part| !(results.contains_key(part) || (*part == Part::Dns && has_no_rules))).collect()
}

/// Adds the firewall rules for pod traffic. [`start`] maintains them.
pub async fn open_firewall(directory: &Directory, settings: &Settings) {
    if settings.has_own_pod_network() {
        firewall::open_all(&firewall_config(directory, settings.ranges), &status(directory)).await;
    }
}

/// Keeps pods from sending with other addresses than their own, and keeps their host ports. The built-in
/// runtime does both for the pods that it starts; `other_runtime` is `None` then. Call it before the kubelet runs.
pub async fn guard_pods(
    directory: &Directory,
    settings: &Settings,
    kubelet: &Kubelet,
    other_runtime: Option<cri::Client>,
    parts: &Parts,
) {
    if !settings.has_own_pod_network() {
        return;
    }
    let config = cni_config(directory, settings);
    let guard = Arc::new(cni::SourceGuard::new(config.clone()));
    let failure = guard.filter_running_pods().await.err().map(|error| {
        let message = format!("running pods can send from the addresses of others: {}", error.chain());
        Failure::error(
            message,
            "install the kernel modules sch_ingress and cls_bpf, and run `corten restart`",
        )
    });
    status(directory).report(Part::SourceFilter, failure);
    let Some(runtime) = other_runtime else { return };
    kubelet.add_network_gate(Box::new(move |_, _| {
        let guard = guard.clone();
        Box::pin(async move { guard.filter_new_pods().await.map_err(|error| error.chain()) })
    }));
    let host_ports = async move {
        let plugin_dirs = super::runtime::cni_plugin_directories(&runtime).await;
        cni::HostPortGuard::new(config, plugin_dirs).run().await;
    };
    parts.tracker.spawn(parts.shutdown.clone().run_until_cancelled_owned(host_ports));
}

/// Starts the network. `client` is the proxy's; `admin` exists only on the machine of the control plane.
pub async fn start(
    directory: &Directory,
    settings: &Settings,
    client: Client,
    admin: Option<Admin>,
    (sandboxes, metrics, policies): (kubelet::Sandboxes, kubelet::MetricsSources, Option<policy::Handle>),
    world: &World,
    parts: &Parts,
) -> Result<()> {
    let informers = SharedInformers::new(client.clone(), world.entropy.clone());
    let status = status(directory);
    let setup = super::args::proxy(directory, settings, proxy_config(directory, settings)).await?;
    let proxy = proxy::Proxy::build(setup.config.clone(), &informers, world.entropy.clone())
        .with_status(status.clone());
    let services = proxy.handle();
    // Otherwise these ports are left to the proxy that takes its place.
    if settings.is_enabled(Feature::KubeProxy) {
        health_check_ports::start(
            proxy.handle(),
            client.clone(),
            &settings.node_name,
            world,
            &parts.shutdown,
        );
        super::args::serve_proxy_endpoints(directory, &setup, proxy.handle(), world, &parts.shutdown).await;
    }
    parts.tracker.spawn(proxy.run(parts.shutdown.clone()));
    if let Some(config) = routes_config(directory, settings) {
        // On a server, the proxy may not write to the Node.
        let client =
            admin.as_ref().map_or(&client, |admin| &admin.client).with_user_agent("corten-wireguard");
        let keys =
            routes::KeyEnvironment { client, clock: world.clock.clone(), entropy: world.entropy.clone() };
        parts.tracker.spawn(routes::run(
            config,
            informers.clone(),
            keys,
            status.clone(),
            parts.shutdown.clone(),
        ));
    } else {
        status.report(Part::NodeRoutes, None);
    }
    if let Some(admin) = &admin {
        super::runtime::create_classes(settings, &informers.get(), admin.client.clone(), parts);
    }
    let (gateway_sender, gateways) = tokio::sync::watch::channel(Vec::new());
    let node = traffic::Node { informers: &informers, admin: admin.as_ref(), gateways, metrics };
    traffic::start(directory, settings, node, world, parts)?;
    let network = PodNetwork {
        directory: directory.clone(),
        settings: settings.clone(),
        services,
        admin: admin.map(|admin| admin.client),
        sandboxes,
        policies,
        informers,
        status,
        world: world.clone(),
        shutdown: parts.shutdown.clone(),
    };
    parts.spawn_vital("setting up the pod network", network.run(gateway_sender));
    Ok(())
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
        masquerade_pods: settings.has_own_pod_network(),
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
    let mode = match settings.pod_network() {
        PodNetworkMode::Auto => routes::Mode::Auto,
        PodNetworkMode::Routes => routes::Mode::Routes,
        PodNetworkMode::Vxlan => routes::Mode::Vxlan,
        PodNetworkMode::Wireguard => routes::Mode::WireGuard,
        PodNetworkMode::None => return None,
    };
    Some(routes::Config {
        node_name: settings.node_name.clone(),
        node_ip: settings.advertise_address,
        cluster_cidrs: settings.ranges.pods.networks(),
        mode,
        bridge: cni::names(&directory.root).bridge,
    })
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

/// Removes the rules, the bridge, the host ports and the routes. The pods are gone by now. A step that fails
/// does not keep the others from being tried.
pub async fn remove(directory: &Directory, settings: &Settings) -> Result<()> {
    let rules = proxy::cleanup(&proxy_config(directory, settings)).await;
    let pod_network = cni::cleanup(&cni_config(directory, settings)).await;
    let firewall = firewall::cleanup(&firewall_config(directory, settings.ranges)).await;
    let routes = match routes_config(directory, settings) {
        Some(config) => routes::cleanup(&config).await,
        None => Ok(()),
    };
    let policies = super::network_policy::remove(directory).await;
    rules.context("removing the cluster's network rules")?;
    policies?;
    pod_network.context("removing the pod network")?;
    firewall.context("removing the firewall rules")?;
    routes.context("removing the routes to other nodes")?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_start_waits_for_the_dns_only_if_rules_can_lead_to_it() {
        let mut results = Results::new();
        assert_eq!(pending(&results), [Part::Bridge, Part::ServiceRules, Part::NodeRoutes, Part::Dns]);
        results.extend([(Part::Bridge, None), (Part::NodeRoutes, None), (Part::ServiceRules, None)]);
        assert_eq!(pending(&results), [Part::Dns]);
        results.insert(Part::ServiceRules, Some(Failure::error("refused", "")));
        assert_eq!(pending(&results), []);
    }
}
