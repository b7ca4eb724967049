//! The configuration of the built-in pod network as a pod, for the nodes that have joined with kubeadm.

use serde::{Deserialize, Serialize};
use settings::Settings;
use settings::ip::ranges::Ranges;
use settings::options::{Feature, PodNetworkMode};

/// The node's directory for address leases, the WireGuard key and the last configuration. The names of its
/// interfaces and tables derive from it.
pub const STATE_DIR: &str = components::kubelet::network_gate::STATE_DIR;
pub const CNI_DIR: &str = "/etc/cni/net.d";

/// The servers write it into the DaemonSet as JSON. A node may have another release, so fields are only ever
/// added, and with a default.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct NetworkPodConfig {
    pub mode: PodNetworkMode,
    pub ranges: Ranges,
    pub cluster_domain: String,
    pub has_dns: bool,
    pub has_network_policy: bool,
}

impl NetworkPodConfig {
    /// `None` under `--pod-network none`.
    pub fn of(settings: &Settings) -> Option<NetworkPodConfig> {
        settings.has_own_pod_network().then(|| NetworkPodConfig {
            mode: settings.pod_network(),
            ranges: settings.ranges,
            cluster_domain: settings.cluster_domain.clone(),
            has_dns: settings.is_enabled(Feature::Dns),
            has_network_policy: settings.is_enabled(Feature::NetworkPolicy),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_format_is_read_and_so_is_a_later_one() {
        let first = r#"{"mode":"vxlan","ranges":{"pods":"10.42.0.0/16","services":"10.43.0.0/16"},"clusterDomain":"c.local","hasDns":true,"hasNetworkPolicy":false}"#;
        for text in [first.to_owned(), first.replacen('{', r#"{"later":1,"#, 1)] {
            let config: NetworkPodConfig = serde_json::from_str(&text).unwrap();
            assert_eq!(serde_json::to_string(&config).unwrap(), first);
        }
    }
}
