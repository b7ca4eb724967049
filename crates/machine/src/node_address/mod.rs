//! Chooses the node IP, and detects when it must change: DHCP hands out another address, a laptop changes
//! networks, and a server may boot before it has an address. No component follows such a change, so `up`
//! re-executes itself.

mod interfaces;
mod plan;

use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Result, bail};
use linux::netlink::{Route, RouteWatch};
use ordered::StableSort;
use settings::ip::dual_stack::NodeIps;
use settings::ip::ranges::{Range, Ranges};
use settings::k3s_options::K3sNodeOptions;
use settings::problems::Problem;
use settings::{Directory, Role, Settings};

use crate::ip::routing;
use interfaces::LocalAddress;
use plan::AddressState;

pub use plan::is_nat_guest;

/// How long an address may be absent, as during a DHCP renewal, before the node IP changes.
const SETTLE_TIME: Duration = Duration::from_secs(5);

/// The fallback for a machine without a network: the address of the pod bridge.
fn fallback(ranges: Ranges) -> IpAddr {
    ranges.pods.primary.nth(1)
}

/// The node IP for a new cluster.
pub fn first(ranges: Ranges) -> IpAddr {
    detect(ranges.is_primarily_ipv4(), None, None).unwrap_or(fallback(ranges))
}

/// An address of this machine in one family: `kept` while it exists, else one on the interface of `sibling`, which
/// is the node IP of the other family, else that of the default route.
pub fn detect(is_ipv4: bool, kept: Option<IpAddr>, sibling: Option<IpAddr>) -> Option<IpAddr> {
    let (table, candidates) = (routing::table(), interfaces::list(is_ipv4)?);
    let shared = (sibling.filter(|sibling| sibling.is_ipv4() != is_ipv4).and_then(interface_of))
        .filter(|name| candidates.iter().any(|own| own.interface == *name && own.is_usable()));
    plan::choose(kept, &candidates, shared.as_deref().or(table.default_interface(is_ipv4)))
}

/// The interface that has this address.
pub(crate) fn interface_of(address: IpAddr) -> Option<String> {
    let own = interfaces::list(address.is_ipv4())?.into_iter().find(|own| own.address() == address);
    own.map(|own| own.interface)
}

/// The usable addresses of an interface. A virtual IP comes after the interface's own.
pub(crate) fn of_interface(name: &str) -> Vec<IpAddr> {
    let all = [true, false].into_iter().filter_map(interfaces::list).flatten();
    let mut own = Vec::from_iter(all.filter(|own| own.interface == name && own.is_usable()));
    own.stable_sort_by_key(LocalAddress::is_single);
    own.iter().map(LocalAddress::address).collect()
}

/// The node IP that `--bind-address` or `--flannel-iface` chooses. `present` stays while that interface has it.
pub fn implied(options: &K3sNodeOptions, is_ipv4: bool, present: Option<IpAddr>) -> Option<NodeIps> {
    let on_interface = || {
        let all = of_interface(options.interface()?);
        let first = all.iter().copied().find(|address| address.is_ipv4() == is_ipv4);
        present.filter(|present| all.contains(present)).or(first)
    };
    options.single_bind_address().or_else(on_interface).map(Into::into)
}

/// The addresses that this machine has on networks of other machines.
pub fn of_machine() -> Vec<IpAddr> {
    let all = [true, false].into_iter().filter_map(interfaces::list).flatten();
    all.filter(|own| own.is_usable() && !own.is_virtual()).map(|own| own.address()).collect()
}

/// An address of this machine in a CIDR.
pub fn within(cidr: Range) -> Option<IpAddr> {
    let all = interfaces::list(cidr.address.is_ipv4())?;
    all.iter().filter(|own| own.is_usable()).map(LocalAddress::address).find(|own| cidr.contains(*own))
}

fn was_local(settings: &Settings) -> bool {
    settings.address_interface.is_some() || !settings.address_given || settings.is_replicated()
}

/// The new node IP, if it must change. `is_automatic` means that no user has started the cluster just now.
pub fn next(directory: &Directory, kept: &Settings, is_automatic: bool) -> Option<IpAddr> {
    let state = AddressState {
        address: kept.advertise_address,
        interface: kept.address_interface.as_deref(),
        was_local: was_local(kept),
        is_given: kept.address_given,
        replaced: kept.replaced_address.filter(|_| kept.address_given),
        fallback: fallback(kept.ranges),
        has_other_machines: kept.role() != Role::Server || kept.is_replicated() || directory.has_workers(),
        is_automatic,
    };
    let is_ipv4 = kept.ranges.is_primarily_ipv4();
    let mut all = interfaces::list(is_ipv4)?;
    all.retain(|own: &LocalAddress| Some(own.address()) != kept.control_plane.vip.map(IpAddr::V4));
    plan::next(state, all, routing::table().default_interface(is_ipv4))
}

/// The new address of the other family, if the machine has lost the present one.
fn next_secondary(settings: &Settings) -> Option<IpAddr> {
    let old = settings.secondary_address.filter(|_| !settings.address_given)?;
    detect(old.is_ipv4(), Some(old), Some(settings.advertise_address)).filter(|new| *new != old)
}

/// Whether the node IP is neither on an interface nor the future address of the pod bridge.
pub fn is_missing(settings: &Settings) -> bool {
    settings.advertise_address != fallback(settings.ranges)
        && linux::tcp::is_foreign(settings.advertise_address)
}

/// Whether the node IP is one that other machines cannot connect to.
pub fn is_unreachable(settings: &Settings) -> bool {
    settings.advertise_address == fallback(settings.ranges) || settings.advertise_address.is_loopback()
}

/// The error for a machine that has lost its node IP, and has no address that can be assumed to replace it.
pub fn loss(directory: &Directory, settings: &Settings) -> Option<Problem> {
    if !is_missing(settings) || !was_local(settings) || next(directory, settings, false).is_some() {
        return None;
    }
    let (old, which) = (settings.advertise_address, directory.as_flag());
    let place = settings.address_interface.as_deref().unwrap_or("its interface");
    let new = detect(old.is_ipv4(), None, None).map_or("ADDRESS".to_owned(), |new| new.to_string());
    Some(Problem::error(
        "node IP",
        format!("this machine no longer has {old}, and {place} has no other address"),
        format!(
            "bring up {place}; or move the node to another network: corten restart --node-ip {new}{which}"
        ),
    ))
}

/// The warning for a start whose flags or configuration file name an address that has been replaced.
pub fn outdated_setting(settings: &Settings) -> Option<Problem> {
    let (given, new) = (settings.replaced_address?, settings.advertise_address);
    Some(Problem::warning(
        "node-ip setting",
        format!("this machine no longer has {given}, so the node uses {new}"),
        format!("give it that address back, or set --node-ip {new}"),
    ))
}

/// Refuses to join a node to a cluster whose CIDRs another node on this machine uses. The two would take each
/// other's routes and Service rules.
pub fn refuse_second_node(directory: &Directory, ranges: Ranges) -> Result<()> {
    let (own, table) = (network::cni::names(&directory.root), routing::table());
    if let Some(route) = routing::of_other_cluster(ranges, &own, &table.routes) {
        bail!(
            "this machine already runs a node that uses {} (on the bridge {}), and a second one would cut off its \
             pods: join from another machine or a virtual machine, or stop that node with corten down first; \
             nothing was changed",
            route.range,
            route.interface
        );
    }
    Ok(())
}

/// Waits until a node IP of a running machine must change, and returns the new one.
pub async fn moved(directory: &Directory, settings: &Settings) -> IpAddr {
    // With an external etcd, a server could not start again while the network is down.
    let can_start = |new: &IpAddr| settings.etcd.is_none() || *new != fallback(settings.ranges);
    let next = || next(directory, settings, true).filter(can_start).or_else(|| next_secondary(settings));
    loop {
        // Every address change also changes a route.
        if let Ok(watch) = RouteWatch::open(settings.ranges.has_ipv6())
            && next().is_none()
        {
            watch.changed_except(|route, _| leads_to_other_node(settings.ranges, route)).await;
            continue;
        }
        tokio::time::sleep(SETTLE_TIME).await;
        if let Some(new) = next() {
            return new;
        }
    }
}

/// Each node that joins adds such a route, and reading all routes for each would take quadratic time.
fn leads_to_other_node(ranges: Ranges, route: Route) -> bool {
    route.gateway.is_some() && ranges.pods.iter().any(|pods| pods.network().contains(&route.destination))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn routes_to_other_nodes_cause_no_check_of_the_address() {
        let ranges = settings::ip::ranges::plan(None, None, &[]).unwrap();
        for (destination, gateway, expected) in [
            ("10.244.7.0/24", Some("192.0.2.7"), true),
            ("10.244.0.0/24", None, false),
            ("192.0.2.0/24", None, false),
            ("0.0.0.0/0", Some("192.0.2.1"), false),
        ] {
            let route = Route {
                destination: destination.parse().unwrap(),
                gateway: gateway.map(|gateway| gateway.parse().unwrap()),
                index: None,
                source: None,
                metric: 0,
            };
            assert_eq!(leads_to_other_node(ranges, route), expected, "{destination}");
        }
    }
}
