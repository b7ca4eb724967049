//! Decides which of the machine's addresses is the node IP.

use std::net::{IpAddr, Ipv4Addr};

use super::interfaces::LocalAddress;

/// What every guest gets from the user-mode NAT of VirtualBox and QEMU, of Lima, and of slirp4netns.
const NAT_GUEST_ADDRESSES: [Ipv4Addr; 3] =
    [Ipv4Addr::new(10, 0, 2, 15), Ipv4Addr::new(192, 168, 5, 15), Ipv4Addr::new(10, 0, 2, 100)];

/// Whether the other machines of a cluster probably have this address too.
pub fn is_nat_guest(address: IpAddr) -> bool {
    NAT_GUEST_ADDRESSES.iter().any(|guest| *guest == address)
}

/// Returns `kept` while the machine still has it, else the address of the default route, else the first one
/// that other machines could reach. A NAT guest's address is chosen only if the machine is on no other network.
pub fn choose(kept: Option<IpAddr>, all: &[LocalAddress], default_interface: Option<&str>) -> Option<IpAddr> {
    let usable = || all.iter().filter(|own| own.is_usable());
    let chosen = (all.iter().find(|own| Some(own.address()) == kept))
        .or_else(|| usable().find(|own| Some(own.interface.as_str()) == default_interface))
        .or_else(|| usable().find(|own| !own.is_virtual()))?;
    let other = usable().find(|own| !own.is_virtual() && !own.is_single() && !is_nat_guest(own.address()));
    Some(other.filter(|_| is_nat_guest(chosen.address())).unwrap_or(chosen).address())
}

#[derive(Clone, Copy)]
pub struct AddressState<'a> {
    pub address: IpAddr,
    /// The interface that had it when it was last seen.
    pub interface: Option<&'a str>,
    /// Whether the machine has ever had it. One that the user gave may be a NAT gateway's.
    pub was_local: bool,
    pub is_given: bool,
    /// The address that the user gave, if `address` has replaced it.
    pub replaced: Option<IpAddr>,
    /// For a machine without a network.
    pub fallback: IpAddr,
    pub has_other_machines: bool,
    /// The process has restarted itself, rather than a user starting it. Then only the default route counts;
    /// otherwise a Wi-Fi outage could leave the node on a tunnel's address permanently.
    pub is_automatic: bool,
}

/// The new node IP, if it must change.
pub fn next(
    state: AddressState,
    mut all: Vec<LocalAddress>,
    default_interface: Option<&str>,
) -> Option<IpAddr> {
    let AddressState { address: old, fallback, .. } = state;
    // An address of another family can only come from the flag.
    if old.is_ipv4() != fallback.is_ipv4() {
        return None;
    }
    if state.is_given || (state.has_other_machines && old != fallback) {
        return successor(state, &all);
    }
    let is_default = |own: &LocalAddress| Some(own.interface.as_str()) == default_interface;
    if state.is_automatic && !all.iter().any(|own| is_default(own) && is_nat_guest(own.address())) {
        all.retain(|own| own.address() == old || is_default(own));
    }
    let new = choose((old != fallback).then_some(old), &all, default_interface);
    Some(new.unwrap_or(fallback)).filter(|new| *new != old)
}

/// The address that has taken the place of a lost one: on its network, or else on its interface. Any other may be
/// on a network that the other machines do not reach, while the right one has yet to come up.
fn successor(state: AddressState, all: &[LocalAddress]) -> Option<IpAddr> {
    let has = |address: &IpAddr| all.iter().any(|own| own.address() == *address);
    if let Some(given) = state.replaced.filter(has) {
        return Some(given);
    }
    if has(&state.address) || !state.was_local {
        return None;
    }
    let rank = |own: &LocalAddress| {
        (
            own.network.contains(&state.address),
            !own.is_single(),
            Some(own.interface.as_str()) == state.interface,
        )
    };
    let candidates = all.iter().filter(|own| own.is_usable() && (rank(own).0 || rank(own).2));
    candidates.min_by_key(|own| std::cmp::Reverse(rank(own))).map(LocalAddress::address)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `INTERFACE=ADDRESS/PREFIX`, with spaces between them.
    fn machine(text: &str) -> Vec<LocalAddress> {
        let parse = |word: &str| {
            let (interface, network) = word.split_once('=').unwrap();
            let is_up = interface != "down";
            LocalAddress { interface: interface.into(), network: network.parse().unwrap(), is_up }
        };
        text.split_whitespace().map(parse).collect()
    }

    #[test]
    fn which_address() {
        let bridge = network::cni::names(std::path::Path::new("/d")).bridge;
        let mixed = &*format!("{bridge}=10.0.0.1/24 down=10.0.0.2/24 eth0=10.0.0.3/24 br-lan=10.0.0.4/24");
        let vagrant = "eth0=10.0.2.15/24 docker0=172.17.0.1/16 eth1=192.168.56.4/24";
        for (all, kept, default_interface, expect) in [
            (mixed, "", None, "10.0.0.3"),
            (mixed, "", Some("br-lan"), "10.0.0.4"),
            (mixed, "10.0.0.2", Some("eth0"), "10.0.0.2"),
            (mixed, "10.0.0.9", None, "10.0.0.3"),
            ("docker0=172.17.0.1/16 down=10.0.0.2/24", "10.0.0.9", None, ""),
            (vagrant, "", Some("eth0"), "192.168.56.4"),
            (vagrant, "10.0.2.15", Some("eth0"), "192.168.56.4"),
            ("eth0=10.0.2.15/24 docker0=172.17.0.1/16 tunl0=10.244.0.1/32", "", Some("eth0"), "10.0.2.15"),
        ] {
            let chosen = choose(kept.parse().ok(), &machine(all), default_interface);
            assert_eq!(chosen, expect.parse().ok(), "{all} {kept} {default_interface:?}");
        }
    }

    #[test]
    fn when_a_node_moves() {
        let ip = |text: &str| text.parse::<IpAddr>().unwrap();
        let lone = AddressState {
            address: ip("10.0.0.9"),
            interface: Some("eth1"),
            was_local: true,
            is_given: false,
            replaced: None,
            fallback: ip("10.244.0.1"),
            has_other_machines: false,
            is_automatic: false,
        };
        let running = AddressState { is_automatic: true, ..lone };
        let joined = AddressState { has_other_machines: true, ..lone };
        let given = AddressState { is_given: true, ..lone };
        let (tunnel, vagrant) = ("tun0=10.8.0.2/24", "eth0=10.0.2.15/24 eth1=192.168.56.4/24");
        for (row, (state, all, default_interface, expect)) in [
            (lone, tunnel, None, "10.8.0.2"),
            (running, tunnel, None, "10.244.0.1"),
            (running, tunnel, Some("tun0"), "10.8.0.2"),
            (AddressState { address: ip("10.8.0.2"), ..running }, tunnel, None, ""),
            (AddressState { address: ip("10.0.2.15"), ..running }, vagrant, Some("eth0"), "192.168.56.4"),
            (AddressState { address: ip("10.0.2.15"), ..joined }, vagrant, Some("eth0"), ""),
            (AddressState { address: ip("10.244.0.1"), ..joined }, tunnel, None, "10.8.0.2"),
            (joined, "eth1=10.0.0.5/24 eth1=10.0.0.9/24", None, ""),
            (joined, "eth0=10.0.2.15/24", Some("eth0"), ""),
            (joined, "eth1=169.254.3.3/16", None, ""),
            (joined, vagrant, Some("eth0"), "192.168.56.4"),
            (joined, "renamed=10.0.0.5/24", None, "10.0.0.5"),
            (joined, "eth1=10.0.0.100/32 eth1=10.7.0.5/24", None, "10.7.0.5"),
            (joined, "eth1=10.7.0.5/24 eth1=10.0.0.5/24", None, "10.0.0.5"),
            (given, tunnel, Some("tun0"), ""),
            (given, "eth1=10.0.0.5/24", None, "10.0.0.5"),
            (AddressState { was_local: false, ..given }, "eth1=10.0.0.5/24", None, ""),
            (
                AddressState { replaced: Some(ip("10.0.0.5")), ..given },
                "eth1=10.0.0.9/24 eth1=10.0.0.5/24",
                None,
                "10.0.0.5",
            ),
        ]
        .into_iter()
        .enumerate()
        {
            assert_eq!(next(state, machine(all), default_interface), expect.parse().ok(), "row {row}");
        }
    }
}
