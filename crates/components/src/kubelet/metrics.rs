//! Adds to the kubelet's `/metrics` what only the process around it knows: its API requests and the renewal of
//! its certificates.

use client::Client;
use kubelet::{Config, Kubelet};
use process::world::World;
use tasks::Tasks;

use crate::certificates::metrics::RenewalMetrics;

/// Builds a kubelet that has these metrics. `server` is the API server's URL.
pub async fn build_kubelet(
    config: Config,
    client: Client,
    server: &str,
    renewals: RenewalMetrics,
    world: &World,
    tasks: &Tasks,
) -> Result<Kubelet, kubelet::Error> {
    let requests = client::Metrics::default();
    let client = client.with_metrics(&requests, crate::client_metrics::host_of(server));
    let kubelet = Kubelet::build(config, client, world.clock.clone(), world.entropy.clone(), tasks).await?;
    let clock = world.clock.clone();
    kubelet.metrics_sources().add(move || {
        let mut text = crate::client_metrics::requests(&requests);
        renewals.write(&mut text, clock.now());
        Box::pin(std::future::ready(text))
    });
    Ok(kubelet)
}

/// Adds `process_*`. Under `up`, the node adds them.
pub(crate) fn add_process(kubelet: &Kubelet) {
    kubelet.metrics_sources().add(|| {
        let mut text = String::new();
        exposition::process::write(&mut text);
        Box::pin(std::future::ready(text))
    });
}
