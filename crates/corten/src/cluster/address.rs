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
const SETTLING: Duration = Duration::from_secs(5);

/// The name prefixes of interfaces that lead to containers and virtual machines.
const INNER: [&str; 8] = ["lo", "docker", "cni", "crt", "br-", "veth", "virbr", "flannel"];

struct Own {
    interface: String,
    address: Ipv4Addr,
    is_up: bool,
}

fn all() -> Option<Vec<Own>> {
    let own = |it: nix::ifaddrs::InterfaceAddress| {
        let (address, is_up) =
            (it.address?.as_sockaddr_in()?.ip(), it.flags.contains(InterfaceFlags::IFF_UP));
        Some(Own { interface: it.interface_name, address, is_up })
    };
    Some(nix::ifaddrs::getifaddrs().ok()?.filter_map(own).collect())
}

/// Returns `kept` while the machine still has it, else the address of the default route, else the first one
/// that other machines could reach.
fn choose(kept: Option<IpAddr>, all: &[Own], way_out: Option<&str>) -> Option<IpAddr> {
    let usable =
        || all.iter().filter(|own| own.is_up && !own.address.is_loopback() && !own.address.is_link_local());
    let chosen = (all.iter().find(|own| Some(own.address.into()) == kept))
        .or_else(|| usable().find(|own| Some(own.interface.as_str()) == way_out))
        .or_else(|| usable().find(|own| !INNER.iter().any(|start| own.interface.starts_with(start))));
    chosen.map(|own| own.address.into())
}

/// The fallback for a machine without a network: the address of the pod bridge.
fn makeshift(ranges: Ranges) -> IpAddr {
    ranges.pods.nth(1).into()
}

/// The node IP for a new cluster.
pub fn first(ranges: Ranges) -> IpAddr {
    choose(None, &all().unwrap_or_default(), routing::table().way_out.as_deref()).unwrap_or(makeshift(ranges))
}

#[derive(Clone, Copy)]
struct Standing {
    address: IpAddr,
    makeshift: IpAddr,
    is_given: bool,
    has_invited: bool,
    /// The process has restarted itself, rather than a user starting it. Then only the default route counts;
    /// otherwise a Wi-Fi outage could leave the node on a tunnel's address permanently.
    unasked: bool,
}

fn plan(standing: Standing, mut all: Vec<Own>, way_out: Option<&str>) -> Option<IpAddr> {
    let Standing { address: old, makeshift, is_given, has_invited, unasked } = standing;
    // Joined nodes know only this address. An IPv6 address can only come from the flag.
    if is_given || old.is_ipv6() || (old != makeshift && has_invited) {
        return None;
    }
    all.retain(|own| !unasked || own.address == old || Some(own.interface.as_str()) == way_out);
    let new = choose((old != makeshift).then_some(old), &all, way_out);
    Some(new.unwrap_or(makeshift)).filter(|new| *new != old)
}

/// The new node IP, if it must change. `unasked` means that no user has started the cluster just now.
pub fn next(directory: &Directory, kept: &Settings, unasked: bool) -> Option<IpAddr> {
    let standing = Standing {
        address: kept.advertise_address,
        makeshift: makeshift(kept.ranges),
        is_given: kept.address_given,
        has_invited: directory.has_invited(),
        unasked,
    };
    plan(standing, all()?, routing::table().way_out.as_deref())
}

/// Whether the node IP is neither on an interface nor the future address of the pod bridge.
pub fn is_missing(settings: &Settings) -> bool {
    settings.advertise_address != makeshift(settings.ranges)
        && linux::tcp::is_foreign(settings.advertise_address)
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
        tokio::time::sleep(SETTLING).await;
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
        let own = |(name, n): (&str, u8)| Own {
            interface: name.into(),
            address: [10, 0, 0, n].into(),
            is_up: name != "down",
        };
        let all = [(&*bridge, 1), ("down", 2), ("eth0", 3), ("br-lan", 4)].map(own);
        let ip = |n: u8| IpAddr::from([10, 0, 0, n]);
        for (kept, way_out, expect) in
            [(None, None, 3), (None, Some("br-lan"), 4), (Some(2), Some("eth0"), 2), (Some(9), None, 3)]
        {
            assert_eq!(choose(kept.map(ip), &all, way_out), Some(ip(expect)), "{kept:?} {way_out:?}");
        }
        assert_eq!(choose(Some(ip(9)), &all[..2], None), None);
    }

    #[test]
    fn when_a_cluster_moves() {
        let ip = |n: u8| IpAddr::from([10, 0, 0, n]);
        let gone = Standing {
            address: ip(9),
            makeshift: ip(1),
            is_given: false,
            has_invited: false,
            unasked: false,
        };
        let check = |standing, way_out, expect: Option<u8>| {
            let all = vec![Own { interface: "tun0".into(), address: [10, 0, 0, 2].into(), is_up: true }];
            assert_eq!(plan(standing, all, way_out), expect.map(ip));
        };
        check(gone, None, Some(2));
        check(Standing { unasked: true, ..gone }, None, Some(1));
        check(Standing { unasked: true, ..gone }, Some("tun0"), Some(2));
        check(Standing { unasked: true, address: ip(2), ..gone }, None, None);
        check(Standing { is_given: true, ..gone }, None, None);
        check(Standing { has_invited: true, ..gone }, None, None);
        check(Standing { has_invited: true, address: ip(1), ..gone }, None, Some(2));
    }
}
