//! Connects a worker's saved state to its kubelet and its pod network.

use kubelet::Kubelet;
use machine::configs::network::cni_config;
use machine::{Directory, Settings};
use membership::saved_state::SavedState;
use network::cni::AddressRequest;
use tasks::Tasks;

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
