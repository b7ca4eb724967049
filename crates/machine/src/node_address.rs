//! Chooses the node IP when `--node-ip` is not set, and detects when it must change: a laptop changes
//! networks, and a server may boot before it has an address. No component follows such a change, so `up`
//! re-executes itself.

use std::net::{IpAddr, Ipv6Addr};
use std::time::Duration;

use linux::netlink::RouteWatch;
use nix::net::if_::InterfaceFlags;

use crate::data_dir::Directory;
use crate::ip::ranges::Ranges;
use crate::ip::routing;
use crate::settings::{Role, Settings};

/// How long an address may be absent, as during a DHCP renewal, before the node IP changes.
const SETTLE_TIME: Duration = Duration::from_secs(5);

/// The name prefixes of interfaces that lead to containers and virtual machines.
const VIRTUAL_INTERFACE_PREFIXES: [&str; 10] =
    ["lo", "docker", "cni", "crt", "cvx", "cwg", "br-", "veth", "virbr", "flannel"];

struct LocalAddress {
    interface: String,
    address: IpAddr,
    is_up: bool,
}

fn is_reachable(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(address) => !address.is_loopback() && !address.is_link_local(),
        IpAddr::V6(address) => !address.is_loopback() && !address.is_unicast_link_local(),
    }
}

/// Parses a line of `/proc/net/if_inet6`, which unlike `getifaddrs` tells the addresses that will not last.
fn parse_ipv6_address(line: &str) -> Option<LocalAddress> {
    /// `IFA_F_TEMPORARY`, `IFA_F_DADFAILED` and `IFA_F_DEPRECATED`.
    const SHORT_LIVED: u128 = 0x01 | 0x08 | 0x20;
    let fields: Vec<&str> = line.split_whitespace().collect();
    let number = |index: usize| u128::from_str_radix(fields.get(index)?, 16).ok();
    let (address, interface) = (Ipv6Addr::from(number(0)?).into(), fields.get(5)?.to_string());
    // The kernel removes the IPv6 addresses of an interface that goes down.
    (number(4)? & SHORT_LIVED == 0).then_some(LocalAddress { interface, address, is_up: true })
}

fn all(is_ipv4: bool) -> Option<Vec<LocalAddress>> {
    if !is_ipv4 {
        let text = std::fs::read_to_string("/proc/net/if_inet6").ok()?;
        return Some(text.lines().filter_map(parse_ipv6_address).collect());
    }
    let own = |it: nix::ifaddrs::InterfaceAddress| {
        let (address, is_up) =
            (it.address?.as_sockaddr_in()?.ip().into(), it.flags.contains(InterfaceFlags::IFF_UP));
        Some(LocalAddress { interface: it.interface_name, address, is_up })
    };
    Some(nix::ifaddrs::getifaddrs().ok()?.filter_map(own).collect())
}

/// Returns `kept` while the machine still has it, else the address of the default route, else the first one
/// that other machines could reach.
fn choose(kept: Option<IpAddr>, all: &[LocalAddress], default_interface: Option<&str>) -> Option<IpAddr> {
    let usable = || all.iter().filter(|own| own.is_up && is_reachable(own.address));
    let chosen = (all.iter().find(|own| Some(own.address) == kept))
        .or_else(|| usable().find(|own| Some(own.interface.as_str()) == default_interface))
        .or_else(|| {
            usable()
                .find(|own| !VIRTUAL_INTERFACE_PREFIXES.iter().any(|start| own.interface.starts_with(start)))
        });
    chosen.map(|own| own.address)
}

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
    let (table, candidates) = (routing::table(), all(is_ipv4)?);
    let sibling = all(!is_ipv4).into_iter().flatten().find(|own| Some(own.address) == sibling);
    let shared = sibling
        .map(|own| own.interface)
        .filter(|name| candidates.iter().any(|own| own.interface == *name && is_reachable(own.address)));
    choose(kept, &candidates, shared.as_deref().or(table.default_interface(is_ipv4)))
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
    // Joined nodes know only this address. An address of another family can only come from the flag.
    if is_given || old.is_ipv4() != fallback.is_ipv4() || (old != fallback && has_invited) {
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
        is_given: kept.address_given || kept.is_replicated(),
        has_invited: directory.has_invited(),
        is_automatic,
    };
    let is_ipv4 = kept.ranges.is_primarily_ipv4();
    plan(standing, all(is_ipv4)?, routing::table().default_interface(is_ipv4))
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
    if settings.role() == Role::Worker || settings.etcd.is_some() {
        return std::future::pending().await;
    }
    let next = || next(directory, settings, true);
    loop {
        // Every address change also changes a route.
        if let Ok(watch) = RouteWatch::open(!settings.ranges.is_primarily_ipv4())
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
    fn an_ipv6_address_must_be_stable_and_routable() {
        let lines = [
            "fe800000000000000000000000000001 02 40 20 80     eth0",
            "20010db8000000000000000000000002 02 40 00 01     eth0",
            "20010db8000000000000000000000003 02 40 00 20     eth0",
            "20010db8000000000000000000000004 02 40 00 00     eth0",
        ];
        let all = Vec::from_iter(lines.into_iter().filter_map(parse_ipv6_address));
        assert_eq!(choose(None, &all, Some("eth0")), "2001:db8::4".parse().ok());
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
