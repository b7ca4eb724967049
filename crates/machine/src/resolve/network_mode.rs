//! Which changes of `--pod-network` a start may make.

use std::net::IpAddr;

use anyhow::{Result, bail, ensure};
use settings::ip::dual_stack::NodeIps;
use settings::options::{NodeOptions, PodNetworkMode};
use settings::{Directory, Settings};

use crate::cgroups::has_cgroups;

/// Whether the change replaces the CNI plugin. Only the plugin that has connected a pod can disconnect it.
pub fn replaces_plugin(from: PodNetworkMode, to: PodNetworkMode) -> bool {
    (from == PodNetworkMode::None) != (to == PodNetworkMode::None)
}

/// Puts a worker into the mode that it has learned, and refuses the settings that cannot work.
pub fn resolve(directory: &Directory, kept: Option<&Settings>, mut settings: Settings) -> Result<Settings> {
    if let Some(kept) = kept {
        let is_possible = |to| !replaces_plugin(kept.pod_network(), to) || !has_cgroups(kept);
        if let Some(next) = settings.next_pod_network.take_if(|next| is_possible(*next)) {
            settings.control_plane.pod_network = Some(next);
        }
        if !is_possible(settings.pod_network()) {
            bail!(
                "--pod-network cannot change from {} to {} while pods may run: run `corten down{}` first, which \
                 keeps the cluster's data",
                kept.pod_network(),
                settings.pod_network(),
                directory.as_flag()
            );
        }
    }
    check_external_ips(&settings.node).map(|()| settings)
}

pub(super) fn check_external_ips(node: &NodeOptions) -> Result<()> {
    for address in node.node_external_ip.into_iter().flat_map(NodeIps::iter) {
        ensure!(
            is_reachable(address),
            "--node-external-ip {address}: give the address at which other networks reach this machine"
        );
    }
    Ok(())
}

/// Whether other machines could reach this one at such an address.
pub(super) fn is_reachable(address: IpAddr) -> bool {
    let is_link_local = match address {
        IpAddr::V4(address) => address.is_link_local() || address.is_broadcast(),
        IpAddr::V6(address) => address.is_unicast_link_local(),
    };
    !(address.is_unspecified() || address.is_loopback() || address.is_multicast() || is_link_local)
}
