//! Connects a node's saved state to its kubelet and its pod network.

use std::time::Duration;

use api::core::v1::{Node, Service};
use api::discovery::v1::EndpointSlice;
use client::SharedInformers;
use kubelet::Kubelet;
use machine::configs::network::cni_config;
use network::cni::AddressRequest;
use node_link::saved_state::SavedState;
use settings::{Directory, Settings};
use tasks::Tasks;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Call it before the kubelet runs.
pub fn start(
    directory: &Directory,
    settings: &Settings,
    state: SavedState,
    kubelet: &Kubelet,
    tasks: &Tasks,
) {
    let config = cni_config(directory, settings);
    // The user's CNI plugin chooses addresses by itself.
    let cidrs = if settings.has_own_pod_network() { settings.ranges.pods.networks() } else { Vec::new() };
    kubelet
        .restore_pods(state.pods(), Box::new(move |ips| Box::new(AddressRequest::new(&config, &cidrs, ips))));
    state.start(kubelet.is_shutting_down(), tasks);
    kubelet.add_network_gate(Box::new(move |pod, ips| {
        Box::pin(std::future::ready(state.check_addresses(pod.uid.as_deref().unwrap_or_default(), &ips)))
    }));
}

/// Waits until the informers have no saved objects, which lack a resourceVersion. A list replaces them all.
pub async fn until_replaced(informers: &SharedInformers) {
    let services = informers.get::<Service>();
    let (slices, nodes) = (informers.get::<EndpointSlice>(), informers.get::<Node>());
    while services.store().list().iter().any(|it| it.metadata.resource_version.is_none())
        || slices.store().list().iter().any(|it| it.metadata.resource_version.is_none())
        || nodes.store().list().iter().any(|it| it.metadata.resource_version.is_none())
    {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
