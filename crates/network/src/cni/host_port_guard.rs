//! Restores the host ports of pods on another runtime than the built-in one, after a reload of the firewall, and
//! keeps them off the machine's own resolver.
//!
//! The `portmap` plugin is run again with what the runtime gave it, which libcni keeps in its cache. So this
//! also restores rules that were removed while Corten was stopped.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use apimachinery::clock::Backoff;
use linux::netlink::Netlink;
use linux::nftables::Watch;
use ordered::CollectOrdered;
use tokio::time::{sleep, timeout};
use tree::{Value, json};

use super::host_ports::{DISPATCH, pod_removal, published, resolver_exemptions};
use super::{Config, leases, sweep};
use crate::ip_family::IpFamily;
use crate::{iptables, program};

/// For `iptables-legacy`, of which the kernel sends no notifications.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// Lets a reload finish, and a sandbox that is being removed release its address.
const SETTLE: Duration = Duration::from_millis(500);
const INTERFACE: &str = "eth0";

pub struct HostPortGuard {
    pub config: Config,
    /// Where the plugin is looked for, in this order.
    pub plugin_dirs: Vec<PathBuf>,
    /// libcni's cache.
    pub results_dir: PathBuf,
}

impl HostPortGuard {
    pub fn new(config: Config, plugin_dirs: Vec<PathBuf>) -> HostPortGuard {
        HostPortGuard { config, plugin_dirs, results_dir: sweep::RESULTS.into() }
    }

    /// Runs until it is dropped.
    pub async fn run(self) {
        let mut changes =
            Watch::open(|change| change.affects_built_in_chain("nat") || change.affects("nat", DISPATCH));
        let mut repairs = 0;
        loop {
            let mut is_intact = true;
            for family in IpFamily::ALL {
                match self.restore(family).await {
                    Ok(has_changed) => is_intact &= !has_changed,
                    Err(error) => {
                        tracing::warn!("host ports could not be restored; trying again: {}", error.chain());
                        is_intact = false;
                    }
                }
            }
            if is_intact {
                repairs = 0;
                if timeout(CHECK_INTERVAL, changes.changed()).await.is_err() {
                    continue;
                }
            } else {
                // Check the repair. If each pass finds work, another program is undoing it.
                repairs += 1;
            }
            sleep(Backoff::new(SETTLE, CHECK_INTERVAL).delay(repairs)).await;
            changes.skip_queued();
        }
    }

    /// Call it when a sandbox has got these addresses, before its images are pulled.
    pub async fn spare_resolver(&self, addresses: &[IpAddr]) -> linux::Result<()> {
        let mut leases = leases::read(&self.config).into_iter();
        if leases.any(|(address, id)| {
            address.is_ipv4() && addresses.contains(&address) && self.cached_with_ports(&id).is_some()
        }) {
            self.add_exemptions(&iptables::list(IpFamily::V4, "nat").await?).await?;
        }
        Ok(())
    }

    /// Returns whether any was missing.
    async fn add_exemptions(&self, listing: &str) -> linux::Result<bool> {
        let lines = resolver_exemptions(&self.config.network, listing);
        if lines.is_empty() {
            return Ok(false);
        }
        iptables::apply(IpFamily::V4, "nat", &lines).await.map(|()| true)
    }

    /// Returns whether anything changed.
    async fn restore(&self, family: IpFamily) -> linux::Result<bool> {
        if !self.config.service_cidrs.iter().any(|cidr| family.has(cidr.addr())) {
            return Ok(false);
        }
        // Before the listing: a result is cached only after the plugin has added its rules.
        let sandboxes = self.running_sandboxes(family).await?;
        // The plugin cannot have written to a table that iptables cannot read.
        let Ok(listing) = iptables::list(family, "nat").await else { return Ok(false) };
        // After the listing: an address is leased before the plugin adds its rules.
        let leased: BTreeSet<String> = leases::read(&self.config).into_iter().map(|(_, id)| id).collect_set();
        // A saved ruleset has the rules of deleted pods, which would take the ports of their successors.
        let stale = pod_removal(&self.config.network, &listing, |id| !leased.contains(id));
        let mut result = Ok(!stale.is_empty());
        if !stale.is_empty() {
            result = iptables::apply(family, "nat", &stale).await.and(result);
        }
        let published = published(&self.config.network, &listing);
        for (id, cached) in sandboxes.iter().filter(|(id, _)| !published.contains(id.as_str())) {
            tracing::info!("restoring the host ports of the sandbox {id}");
            let added = self.run_plugin(id, cached).await;
            result = result.and(added).map(|()| true);
        }
        // After a change the listing is outdated, and another pass follows.
        if family == IpFamily::V4 && matches!(result, Ok(false)) {
            return self.add_exemptions(&listing).await;
        }
        result
    }

    /// The cache entry of a sandbox, if it has host ports.
    fn cached_with_ports(&self, id: &str) -> Option<Value> {
        let path = self.results_dir.join(format!("{}-{id}-{INTERFACE}", self.config.network));
        let cached: Value = serde_json::from_slice(&std::fs::read(path).ok()?).ok()?;
        let has_ports = !cached["capabilityArgs"]["portMappings"].as_array()?.is_empty();
        has_ports.then_some(cached)
    }

    /// The ID and the cache entry of each sandbox that has host ports and an address of this family.
    async fn running_sandboxes(&self, family: IpFamily) -> linux::Result<Vec<(String, Value)>> {
        let with_ports = |(_, id): (_, String)| self.cached_with_ports(&id).map(|cached| (id, cached));
        let leases = leases::read(&self.config).into_iter().filter(|(address, _)| family.has(*address));
        let mut sandboxes = Vec::from_iter(leases.filter_map(with_ports));
        if !sandboxes.is_empty() {
            // Leases and the cache outlast a reboot.
            let ports = Netlink::connect()?.veth_ports(&self.config.bridge).await?;
            let is_port = |link: &Value| ports.iter().any(|port| link["name"].as_str() == Some(&port.name));
            sandboxes.retain(|(_, cached)| interfaces(cached).any(is_port));
        }
        Ok(sandboxes)
    }

    async fn run_plugin(&self, id: &str, cached: &Value) -> linux::Result<()> {
        let has_plugin = |directory: &&PathBuf| directory.join("portmap").is_file();
        let directory = self.plugin_dirs.iter().find(has_plugin).ok_or_else(|| {
            let doing = format!("looking for the CNI plugin portmap in {:?}", self.plugin_dirs);
            linux::Error::new(doing, io::Error::from(io::ErrorKind::NotFound))
        })?;
        let input = json!({
            "cniVersion": cached["result"]["cniVersion"].clone(),
            "name": self.config.network,
            "type": "portmap",
            "runtimeConfig": {"portMappings": cached["capabilityArgs"]["portMappings"].clone()},
            "prevResult": cached["result"].clone(),
        });
        let namespace = interfaces(cached).find_map(|link| link["sandbox"].as_str()).unwrap_or_default();
        let mut plugin = linux::program::command(directory.join("portmap"));
        plugin.envs([("CNI_COMMAND", "ADD"), ("CNI_CONTAINERID", id), ("CNI_IFNAME", INTERFACE)]);
        plugin.env("CNI_NETNS", namespace).env("CNI_PATH", directory);
        let output = program::output_of(plugin, &input.to_string()).await;
        output.map(drop).map_err(|error| linux::Error::new(format!("running portmap for {id}"), error))
    }
}

fn interfaces(cached: &Value) -> impl Iterator<Item = &Value> {
    cached["result"]["interfaces"].as_array().into_iter().flatten()
}
