//! Gives each pod on the bridge a filter that drops what it sends from other addresses than its own.
//!
//! The built-in runtime adds the filter when it creates the interface. This is for the pods of other runtimes.
//! A port's addresses are read once, normally before the pod has a container that could change them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use linux::inotify::FileWatch;
use linux::netlink::{Netlink, Sources};
use ordered::CollectOrdered;
use tokio::sync::Mutex;

use super::{Config, leases};
use crate::status::{Failure, Part, Status};

/// The pause between a new lease and the next pass. It doubles, since the interface gets its address later.
const FIRST_PAUSE: Duration = Duration::from_millis(10);
const LONGEST_PAUSE: Duration = Duration::from_secs(30);

pub struct SourceGuard {
    config: Config,
    /// The indexes of the ports that have a filter.
    filtered: Mutex<BTreeSet<u32>>,
}

impl SourceGuard {
    pub fn new(config: Config) -> SourceGuard {
        SourceGuard { config, filtered: Mutex::default() }
    }

    /// Filters the ports of new sandboxes. Those that have no address yet are left to a later call.
    pub async fn filter_new_pods(&self) -> linux::Result<()> {
        self.filter(false).await
    }

    /// Filters every port, so one without a leased address can send no IP packet but link-local ones. Call it
    /// only while the cluster is not creating sandboxes.
    pub async fn filter_running_pods(&self) -> linux::Result<()> {
        self.filter(true).await
    }

    /// For a kubelet that does not wait for the filter: adds it as soon as a sandbox has its lease. Runs until it
    /// is dropped.
    pub async fn follow_leases(&self, status: &Status) -> linux::Result<()> {
        let (directory, watch) = (leases::directory(&self.config), FileWatch::open()?);
        let mut pause = FIRST_PAUSE;
        loop {
            std::fs::create_dir_all(&directory)
                .map_err(|error| linux::Error::new(format!("creating {}", directory.display()), error))?;
            watch.add(&directory)?;
            let failure = self.filter_new_pods().await.err().map(|error| {
                let message = format!("pods can send from the addresses of others: {}", error.chain());
                Failure::error(message, "install the kernel modules sch_ingress and cls_bpf")
            });
            status.report(Part::SourceFilter, failure);
            let has_changed = tokio::time::timeout(pause, watch.changed()).await.is_ok();
            pause = if has_changed { FIRST_PAUSE } else { LONGEST_PAUSE.min(pause * 2) };
        }
    }

    async fn filter(&self, includes_unknown: bool) -> linux::Result<()> {
        let (mut filtered, netlink) = (self.filtered.lock().await, Netlink::connect()?);
        let ports = netlink.veth_ports(&self.config.bridge).await?;
        *filtered =
            ports.iter().map(|port| port.index).filter(|index| filtered.contains(index)).collect_set();
        let (mut observed, mut failures) = (BTreeMap::new(), Vec::new());
        for port in ports.iter().filter(|port| !filtered.contains(&port.index)) {
            match port.peer_addresses().await {
                Ok(sources) => _ = observed.insert(port.index, sources),
                Err(error) => failures.push((port.index, error)),
            }
        }
        let leases = if observed.is_empty() { Vec::new() } else { leases::read(&self.config) };
        for (index, sources) in plan(&observed, &leases) {
            if includes_unknown || !sources.addresses.is_empty() {
                match netlink.ensure_source_filter(index, &sources).await {
                    Ok(()) => _ = filtered.insert(index),
                    Err(error) => failures.push((index, error)),
                }
            }
        }
        if failures.is_empty() {
            return Ok(());
        }
        // A pod that was deleted meanwhile needs no filter.
        let left = netlink.veth_ports(&self.config.bridge).await?;
        let failure = failures.into_iter().find(|(index, _)| left.iter().any(|port| port.index == *index));
        failure.map_or(Ok(()), |(_, error)| Err(error))
    }
}

/// What each port may send from: the addresses that are leased to its sandbox. A running pod may have added the
/// address of another sandbox, which then belongs to the port that has no others.
fn plan(observed: &BTreeMap<u32, Sources>, leases: &[(IpAddr, String)]) -> BTreeMap<u32, Sources> {
    let owners: BTreeMap<IpAddr, &str> =
        leases.iter().map(|(address, id)| (*address, id.as_str())).collect_map();
    let mut leased: BTreeMap<&str, Vec<IpAddr>> = BTreeMap::new();
    owners.iter().for_each(|(address, id)| leased.entry(*id).or_default().push(*address));
    let sandboxes = |port: &Sources| -> BTreeSet<&str> {
        port.addresses.iter().filter_map(|address| owners.get(address).copied()).collect_set()
    };
    let certain: BTreeSet<&str> =
        observed.values().map(sandboxes).filter(|ids| ids.len() == 1).flatten().collect_set();
    let allowed = |port: &Sources| {
        let mut ids = sandboxes(port);
        if ids.len() > 1 {
            ids.retain(|id| !certain.contains(id));
        }
        let addresses = ids.first().filter(|_| ids.len() == 1).and_then(|id| leased.get(id));
        Sources { mac: port.mac, addresses: addresses.cloned().unwrap_or_default() }
    };
    observed.iter().map(|(index, port)| (*index, allowed(port))).collect_map()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_gets_the_addresses_of_its_own_lease() {
        let leases = [("10.0.0.2", "a"), ("fd00::2", "a"), ("10.0.0.3", "b"), ("10.0.0.4", "c")];
        let leases = leases.map(|(address, id)| (address.parse().unwrap(), id.to_owned()));
        let ports = |text: &str| -> BTreeMap<u32, Sources> {
            let port = |text: &str| Sources {
                mac: [2; 6],
                addresses: text.split_whitespace().map(|address| address.parse().unwrap()).collect(),
            };
            (0..).zip(text.split('|').map(port)).collect()
        };
        for (observed, expect) in [
            // The plugin has yet to add the second address.
            ("10.0.0.2", "10.0.0.2 fd00::2"),
            ("10.0.0.3 10.0.0.99 fe80::1", "10.0.0.3"),
            ("10.0.0.3 | 10.0.0.3 10.0.0.4", "10.0.0.3 | 10.0.0.4"),
            ("10.0.0.3 10.0.0.4", ""),
            ("10.0.0.99 |", "|"),
        ] {
            assert_eq!(plan(&ports(observed), &leases), ports(expect), "{observed}");
        }
    }
}
