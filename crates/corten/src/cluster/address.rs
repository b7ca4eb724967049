//! Chooses the node IP when `--node-ip` is not set, and detects when it must change: a laptop changes
//! networks, and a server may boot before it has an address. No component follows such a change, so `up`
//! re-executes itself.

use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use linux::netlink::RouteWatch;
use nix::net::if_::InterfaceFlags;

use super::directory::Settings;
use super::ranges::Ranges;
use super::{Directory, routing};

/// How long an address may be absent, as during a DHCP renewal, before the node IP changes.
const SETTLE_TIME: Duration = Duration::from_secs(5);

/// The name prefixes of interfaces that lead to containers and virtual machines.
const VIRTUAL_INTERFACE_PREFIXES: [&str; 8] =
    ["lo", "docker", "cni", "crt", "br-", "veth", "virbr", "flannel"];

struct LocalAddress {
    interface: String,
    address: Ipv4Addr,
    is_up: bool,
}

fn all() -> Option<Vec<LocalAddress>> {
    let own = |it: nix::ifaddrs::InterfaceAddress| {
        let (address, is_up) =
            (it.address?.as_sockaddr_in()?.ip(), it.flags.contains(InterfaceFlags::IFF_UP));
        Some(LocalAddress { interface: it.interface_name, address, is_up })
    };
    Some(nix::ifaddrs::getifaddrs().ok()?.filter_map(own).collect())
}

/// Returns `kept` while the machine still has it, else the address of the default route, else the first one
/// that other machines could reach.
fn choose(kept: Option<IpAddr>, all: &[LocalAddress], default_interface: Option<&str>) -> Option<IpAddr> {
    let usable =
        || all.iter().filter(|own| own.is_up && !own.address.is_loopback() && !own.address.is_link_local());
    let chosen = (all.iter().find(|own| Some(own.address.into()) == kept))
        .or_else(|| usable().find(|own| Some(own.interface.as_str()) == default_interface))
        .or_else(|| {
            usable()
                .find(|own| !VIRTUAL_INTERFACE_PREFIXES.iter().any(|start| own.interface.starts_with(start)))
        });
    chosen.map(|own| own.address.into())
}

/// The fallback for a machine without a network: the address of the pod bridge.
fn fallback(ranges: Ranges) -> IpAddr {
    ranges.pods.nth(1).into()
}

/// The node IP for a new cluster.
pub fn first(ranges: Ranges) -> IpAddr {
    choose(None, &all().unwrap_or_default(), routing::table().default_interface.as_deref())
        .unwrap_or(fallback(ranges))
}

#[derive(Clone, Copy)]
struct AddressState {
    address: IpAddr,
    fallback: IpAddr,
    is_given: bool,
    has_invited: bool,
    /// The process has restarted itself, rather than a user starting it. Then only the default route counts;
    /// otherwise a Wi-Fi outage could leave the node on a tunnel's address permanently.
    is_automatic: bool,
}

fn plan(
    standing: AddressState,
    mut all: Vec<LocalAddress>,
    default_interface: Option<&str>,
) -> Option<IpAddr> {
    let AddressState { address: old, fallback, is_given, has_invited, is_automatic } = standing;
    // Joined nodes know only this address. An IPv6 address can only come from the flag.
    if is_given || old.is_ipv6() || (old != fallback && has_invited) {
        return None;
    }
    all.retain(|own| {
        !is_automatic || own.address == old || Some(own.interface.as_str()) == default_interface
    });
    let new = choose((old != fallback).then_some(old), &all, default_interface);
    Some(new.unwrap_or(fallback)).filter(|new| *new != old)
}

/// The new node IP, if it must change. `is_automatic` means that no user has started the cluster just now.
pub fn next(directory: &Directory, kept: &Settings, is_automatic: bool) -> Option<IpAddr> {
    let standing = AddressState {
        address: kept.advertise_address,
        fallback: fallback(kept.ranges),
        is_given: kept.address_given || kept.replication.is_some(),
        has_invited: directory.has_invited(),
        is_automatic,
    };
    plan(standing, all()?, routing::table().default_interface.as_deref())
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

/// Waits until the node IP of a running cluster must change, and returns the new one.
pub async fn moved(directory: &Directory, settings: &Settings) -> IpAddr {
    // A joined node, or a cluster with an external etcd, could not restart while the network is down.
    if settings.server.is_some() || settings.etcd.is_some() {
        return std::future::pending().await;
    }
    let next = || next(directory, settings, true);
    loop {
        // Every address change also changes a route.
        if let Ok(watch) = RouteWatch::open(false)
            && next().is_none()
        {
            watch.changed().await;
            continue;
        }
        tokio::time::sleep(SETTLE_TIME).await;
        if let Some(new) = next() {
            return new;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn which_address() {
        let bridge = network::cni::names(std::path::Path::new("/d")).bridge;
        let own = |(name, n): (&str, u8)| LocalAddress {
            interface: name.into(),
            address: [10, 0, 0, n].into(),
            is_up: name != "down",
        };
        let all = [(&*bridge, 1), ("down", 2), ("eth0", 3), ("br-lan", 4)].map(own);
        let ip = |n: u8| IpAddr::from([10, 0, 0, n]);
        for (kept, default_interface, expect) in
            [(None, None, 3), (None, Some("br-lan"), 4), (Some(2), Some("eth0"), 2), (Some(9), None, 3)]
        {
            assert_eq!(
                choose(kept.map(ip), &all, default_interface),
                Some(ip(expect)),
                "{kept:?} {default_interface:?}"
            );
        }
        assert_eq!(choose(Some(ip(9)), &all[..2], None), None);
    }

    #[test]
    fn when_a_cluster_moves() {
        let ip = |n: u8| IpAddr::from([10, 0, 0, n]);
        let gone = AddressState {
            address: ip(9),
            fallback: ip(1),
            is_given: false,
            has_invited: false,
            is_automatic: false,
        };
        let check = |standing, default_interface, expect: Option<u8>| {
            let all =
                vec![LocalAddress { interface: "tun0".into(), address: [10, 0, 0, 2].into(), is_up: true }];
            assert_eq!(plan(standing, all, default_interface), expect.map(ip));
        };
        check(gone, None, Some(2));
        check(AddressState { is_automatic: true, ..gone }, None, Some(1));
        check(AddressState { is_automatic: true, ..gone }, Some("tun0"), Some(2));
        check(AddressState { is_automatic: true, address: ip(2), ..gone }, None, None);
        check(AddressState { is_given: true, ..gone }, None, None);
        check(AddressState { has_invited: true, ..gone }, None, None);
        check(AddressState { has_invited: true, address: ip(1), ..gone }, None, Some(2));
    }
}
