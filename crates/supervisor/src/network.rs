//! The node's network: Service proxy, routes to other nodes, firewall rules, bridge and DNS.

use std::sync::Arc;

use anyhow::{Context, Result};
use client::{Client, SharedInformers};
use components::proxy::health::ProxyMetrics;
use components::proxy::health_check_ports;
use kubelet::Kubelet;
use machine::configs::monitoring::MonitoringConfig;
use machine::configs::network::{PodNetworkConfig, cni_config, firewall_config, proxy_config, routes_config};
use network::status::{Failure, Part};
use network::{cni, firewall, policy, routes};
use process::world::World;
use settings::options::Feature;
use settings::problems::Problems;
use settings::{Directory, Settings};
use tasks::Tasks;

use crate::control_plane::Admin;
use crate::network_status::status;
use crate::pod_network::PodNetwork;
use crate::{edge, monitoring};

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
    tasks: &Tasks,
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
    let host_ports = Arc::new(cni::HostPortGuard::new(config.clone(), Vec::new()));
    kubelet.add_network_gate(Box::new(move |_, addresses| {
        let (guard, host_ports) = (guard.clone(), host_ports.clone());
        Box::pin(async move {
            if let Err(error) = host_ports.spare_resolver(&addresses).await {
                tracing::warn!("keeping a host port off the machine's resolver: {}", error.chain());
            }
            guard.filter_new_pods().await.map_err(|error| error.chain())
        })
    }));
    tasks.restarting("host-ports", move |_| {
        let (config, runtime) = (config.clone(), runtime.clone());
        async move {
            let plugin_dirs = crate::runtime::cni_plugin_directories(&runtime).await;
            cni::HostPortGuard::new(config, plugin_dirs).run().await;
        }
    });
}

/// Starts the network. `client` is the proxy's; `admin` exists only on the machine of the control plane.
pub async fn start(
    directory: &Directory,
    settings: &Settings,
    client: Client,
    admin: Option<Admin>,
    (sandboxes, metrics, policies, edge, identity): (
        kubelet::Sandboxes,
        kubelet::MetricsSources,
        Option<policy::Handle>,
        edge::Edge,
        monitoring::NodeIdentity,
    ),
    world: &World,
    tasks: &Tasks,
) -> Result<()> {
    let informers = SharedInformers::new(client.clone(), world.entropy.clone());
    let node_client = admin.as_ref().map_or(&client, |admin| &admin.node_client).clone();
    let status = status(directory);
    let setup = crate::service_proxy::proxy(directory, settings, proxy_config(directory, settings)).await?;
    let proxy = proxy::Proxy::build(setup.config.clone(), &informers, world.entropy.clone())
        .with_status(status.clone())
        .with_clock(world.clock.clone());
    let services = proxy.handle();
    let proxy_metrics = ProxyMetrics { proxy: proxy.handle(), client: client.metrics().cloned() };
    // Otherwise these ports are left to the proxy that takes its place.
    if settings.is_enabled(Feature::KubeProxy) {
        health_check_ports::start(proxy.handle(), client.clone(), &settings.node_name, world, tasks);
        crate::service_proxy::serve_proxy_endpoints(directory, &setup, proxy_metrics.clone(), world, tasks)
            .await;
    }
    let of_node = monitoring::NodeSources {
        proxy: proxy_metrics,
        proxy_port: setup.metrics,
        traffic: edge.traffic.clone(),
    };
    let sources = monitoring::Sources { admin: admin.clone(), node: Some(of_node) };
    monitoring::start(
        MonitoringConfig::of(settings),
        identity,
        sources,
        &informers,
        Problems::of(directory),
        tasks,
    );
    proxy.start(tasks);
    if let Some(config) = routes_config(directory, settings) {
        // On a server, the proxy may not write to the Node.
        let client = node_client.with_user_agent("corten-wireguard");
        let keys = routes::KeyEnvironment {
            client,
            file: directory.wireguard_key(),
            clock: world.clock.clone(),
            entropy: world.entropy.clone(),
        };
        routes::start(config, informers.clone(), keys, status.clone(), tasks);
    } else {
        status.report(Part::NodeRoutes, None);
    }
    if let Some(admin) = &admin {
        crate::runtime::create_classes(settings, &informers.get(), admin.client.clone(), tasks);
    }
    let node = edge::Node { informers: &informers, admin: admin.as_ref(), metrics };
    edge.start_controllers(directory, settings, node, world, tasks)?;
    let network = PodNetwork {
        config: PodNetworkConfig::of(directory, settings),
        services,
        traffic: edge.traffic,
        admin: admin.map(|admin| admin.client),
        node_client,
        sandboxes,
        policies,
        informers,
        status,
        world: world.clone(),
        tasks: tasks.clone(),
    };
    let running = async move { network.run().await.context("setting up the pod network") };
    tasks.graceful().vital("pod-network", running);
    Ok(())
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
    let policies = crate::network_policy::remove(directory).await;
    rules.context("removing the cluster's network rules")?;
    policies?;
    pod_network.context("removing the pod network")?;
    firewall.context("removing the firewall rules")?;
    routes.context("removing the routes to other nodes")?;
    Ok(())
}
