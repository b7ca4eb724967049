//! Refuses the combinations of k3s's settings that cannot work.

use std::net::IpAddr;

use anyhow::{Context, Result, bail, ensure};
use components::datastore::mirror_config;
use settings::error_list::ErrorList;
use settings::ip::ranges::{Cidrs, Range, Ranges};
use settings::k3s_keys::{ONLY_ETCD, is_other_database};
use settings::options::PodNetworkMode;
use settings::{Directory, Role, Settings};

use super::network_mode::is_reachable;
use super::up_flags::Flags;
use crate::{cgroups, encryption_file, node_address};

pub(super) fn validate(
    directory: &Directory,
    kept: Option<&Settings>,
    settings: &Settings,
    flags: &Flags,
) -> Result<()> {
    let mut errors = ErrorList::default();
    errors.keep(check_bind_address(kept, settings));
    errors.keep(check_interface(settings));
    errors.keep(check_advertised_address(settings));
    errors.keep(check_agent(directory, kept, settings, flags));
    errors.keep(check_store(directory, settings));
    if let Some(file) = &settings.encryption_provider_config
        && kept.is_none_or(|kept| kept.encryption_provider_config.is_none())
    {
        errors.keep(encryption_file::check_has_generated_key(directory, file));
    }
    errors.keep(check_disabled_features(settings, flags));
    errors.keep(check_external_ip(settings, flags));
    errors.finish()
}

/// Pods, the API server and other machines all connect to the node IP.
fn check_bind_address(kept: Option<&Settings>, settings: &Settings) -> Result<()> {
    let Some(address) = settings.node.k3s.single_bind_address() else { return Ok(()) };
    ensure!(
        is_reachable(address),
        "--bind-address {address}: pods could not reach the API server; give an address of this machine on a \
         network, or remove it and close the port in your firewall"
    );
    let node_ip = settings.replaced_address.unwrap_or(settings.advertise_address);
    ensure!(
        address == node_ip,
        "--bind-address {address}: other machines connect to the node IP {node_ip}; give both the same address, or \
         remove one of them"
    );
    // One that has worked may come up later in the boot.
    let is_new = kept.is_none_or(|kept| kept.node.k3s.bind_address != Some(address));
    ensure!(
        !is_new || !linux::tcp::is_foreign(address),
        "--bind-address {address}: this machine does not have that address"
    );
    if settings.role() != Role::Server {
        return Ok(());
    }
    if let Some(vip) = settings.control_plane.vip {
        bail!("--bind-address: the API server would not listen on --vip {vip}; remove one of them");
    }
    let advertised = settings.api_server_address();
    ensure!(
        advertised == settings.advertise_address || linux::tcp::is_foreign(advertised),
        "--bind-address {address}: the API server would not listen on {advertised}, which it advertises; set \
         --advertise-address {address}"
    );
    Ok(())
}

fn check_interface(settings: &Settings) -> Result<()> {
    let Some(name) = settings.node.k3s.interface() else { return Ok(()) };
    let (node_ip, addresses) = (settings.advertise_address, node_address::of_interface(name));
    // A VPN's interface may come up later in the boot.
    if addresses.contains(&node_ip) || settings.address_interface.as_deref() == Some(name) {
        return Ok(());
    }
    let first = addresses.first().with_context(|| {
        format!("--flannel-iface {name}: this machine has no such interface that is up and has an address")
    })?;
    bail!(
        "--flannel-iface {name}: nodes reach each other at their node IPs, and {node_ip} is not on that interface; \
         set --node-ip {first}, or remove one of them"
    )
}

fn check_advertised_address(settings: &Settings) -> Result<()> {
    let Some(address) = settings.own_server.api_server_address else { return Ok(()) };
    ensure!(
        is_reachable(address),
        "--advertise-address {address}: give the address at which pods and other machines reach this server"
    );
    let services = settings.ranges.services.primary;
    ensure!(
        address.is_ipv4() == services.address.is_ipv4(),
        "--advertise-address {address}: give an address of the same IP family as the Service CIDR {services}"
    );
    Ok(())
}

fn check_agent(
    directory: &Directory,
    kept: Option<&Settings>,
    settings: &Settings,
    flags: &Flags,
) -> Result<()> {
    if !settings.is_agentless() {
        return Ok(());
    }
    ensure!(
        !kept.is_some_and(|kept| kept.runs_pods() && cgroups::has_cgroups(kept)),
        "--disable-agent: nothing would look after this node's pods; run `corten down{}` first, which keeps the \
         cluster's data",
        directory.as_flag()
    );
    if let Some(mode @ ("cluster" | "pod")) = flags.sources.value_without_effect("egress-selector-mode") {
        bail!(
            "--egress-selector-mode {mode}: a server with --disable-agent cannot reach pods, such as those of \
             webhooks; replace --disable-agent by --node-taint CriticalAddonsOnly=true:NoExecute"
        );
    }
    Ok(())
}

fn check_store(directory: &Directory, settings: &Settings) -> Result<()> {
    let Some(etcd) = settings.etcd.as_ref().and_then(mirror_config) else { return Ok(()) };
    // Not quoted: such a URL has a password.
    ensure!(
        !etcd.client.endpoints.iter().any(|url| is_other_database(url)),
        "--datastore-endpoint: {ONLY_ETCD}"
    );
    ensure!(
        !encryption_file::needs_key(directory, settings),
        "--secrets-encryption: servers with an external etcd cannot share a new key; give each of them the same \
         --encryption-provider-config"
    );
    Ok(())
}

fn check_disabled_features(settings: &Settings, flags: &Flags) -> Result<()> {
    let disabled = settings.control_plane.k3s.disabled_features();
    match flags.node.enable.iter().find(|feature| disabled.contains(feature)) {
        Some(feature) => {
            bail!("--enable {feature}: it is off on all nodes; give the servers --disable-{feature}=false")
        }
        None => Ok(()),
    }
}

fn check_external_ip(settings: &Settings, flags: &Flags) -> Result<()> {
    let is_given = flags.sources.value_without_effect("flannel-external-ip") == Some("true");
    ensure!(
        !is_given || matches!(settings.pod_network(), PodNetworkMode::Wireguard | PodNetworkMode::None),
        "--flannel-external-ip: only WireGuard uses the nodes' external IPs; set --flannel-backend wireguard-native"
    );
    Ok(())
}

/// k3s's default Service CIDR, for a file that relies on it for its `cluster-dns`.
pub(super) fn implied_service_cidr(flags: &Flags, pods: Option<Cidrs>) -> Option<Cidrs> {
    let of_k3s = Range { address: IpAddr::from([10, 43, 0, 0]), prefix: 16 };
    let is_ipv4_only = pods.is_none_or(|pods| pods.of_family(false).is_none());
    flags.cluster_dns.filter(|dns| is_ipv4_only && of_k3s.contains(dns.primary)).map(|_| of_k3s.into())
}

/// The address of `--cluster-dns` in the primary IP family, which is the only one that the Service has.
pub(super) fn requested_dns(flags: &Flags, ranges: Ranges) -> Option<IpAddr> {
    flags.cluster_dns.map(|dns| dns.of_family(ranges.is_primarily_ipv4()).unwrap_or(dns.primary))
}
