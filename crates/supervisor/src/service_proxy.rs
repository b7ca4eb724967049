//! Sets up the Service proxy, and serves its endpoints.

use std::net::SocketAddr;

use anyhow::{Context, Result};
use components::proxy::in_process::ProxySetup;
use components::proxy::{health as pages, in_process as proxy_args};
use machine::configs::{component_options, configure};
use process::world::World;
use settings::options::Feature;
use settings::problems::{Problem, Problems};
use settings::{Directory, Settings};
use tasks::Tasks;

/// Applies `--kube-proxy-arg` to the proxy's default configuration, and to the kernel's conntrack settings.
pub async fn proxy(directory: &Directory, settings: &Settings, default: proxy::Config) -> Result<ProxySetup> {
    let mut setup = configure(directory, &proxy_args::COMPONENT, || {
        proxy_args::setup(&component_options::proxy(settings), default)
    })?;
    let bit = setup.config.masquerade_bit;
    anyhow::ensure!(
        !settings.is_enabled(Feature::NetworkPolicy) || network::policy::MARK_BITS & (1 << bit) == 0,
        "--kube-proxy-arg: NetworkPolicy uses bit {bit} of the packet mark; choose another masquerade bit"
    );
    // The table's size is the whole kernel's, unlike its timeouts.
    if machine::test_node::is_guest_of_kernel() {
        setup.conntrack.max_per_core = Some(0);
    }
    setup.conntrack.apply().await.context("--kube-proxy-arg: setting up conntrack")?;
    Ok(setup)
}

/// Serves the proxy's health endpoints and metrics, by default on the loopback address. A default port may be
/// another cluster's; one that the user has asked for and that cannot be used is a problem.
pub async fn serve_proxy_endpoints(
    directory: &Directory,
    setup: &ProxySetup,
    proxy: pages::ProxyMetrics,
    world: &World,
    tasks: &Tasks,
) {
    let endpoints = [
        ("healthz-bind-address", setup.health, pages::HEALTH),
        ("metrics-bind-address", setup.metrics, pages::METRICS),
    ];
    let loopback = |default: SocketAddr| SocketAddr::from(([127, 0, 0, 1], default.port()));
    let addresses = endpoints.map(|(_, given, default)| given.unwrap_or(loopback(default)));
    let results = pages::start_where_free(addresses, proxy, world.clock.clone(), tasks).await;
    for ((flag, given, _), error) in endpoints.into_iter().zip(results) {
        if let Some(error) = error.filter(|_| given.is_some()) {
            let remedy = "free the port, or choose another address";
            let problem = Problem::error(format!("--kube-proxy-arg {flag}"), format!("{error:#}"), remedy);
            Problems::of(directory).report(&problem);
        }
    }
}
