//! Lists the addresses of this machine.

use std::net::{IpAddr, Ipv6Addr};

use ipnet::IpNet;
use nix::net::if_::InterfaceFlags;

/// The name prefixes of interfaces that lead to containers and virtual machines, or hold Services' addresses.
const VIRTUAL_INTERFACE_PREFIXES: [&str; 15] = [
    "lo", "docker", "cni", "crt", "cvx", "cwg", "br-", "veth", "virbr", "flannel", "kube-", "ipvs", "lxcbr",
    "lxdbr", "podman",
];

#[derive(Clone, Debug)]
pub struct LocalAddress {
    pub interface: String,
    /// The address, with the prefix length of its network.
    pub network: IpNet,
    pub is_up: bool,
}

impl LocalAddress {
    pub fn address(&self) -> IpAddr {
        self.network.addr()
    }

    /// Whether other machines could connect to it.
    pub fn is_usable(&self) -> bool {
        self.is_up
            && match self.address() {
                IpAddr::V4(address) => !address.is_loopback() && !address.is_link_local(),
                IpAddr::V6(address) => !address.is_loopback() && !address.is_unicast_link_local(),
            }
    }

    pub fn is_virtual(&self) -> bool {
        VIRTUAL_INTERFACE_PREFIXES.iter().any(|start| self.interface.starts_with(start))
    }

    /// A /32 or /128, as virtual IPs and the ends of overlays are.
    pub fn is_single(&self) -> bool {
        self.network.prefix_len() == self.network.max_prefix_len()
    }
}

/// Parses a line of `/proc/net/if_inet6`, which unlike `getifaddrs` tells the addresses that will not last.
fn parse_ipv6_address(line: &str) -> Option<LocalAddress> {
    /// `IFA_F_TEMPORARY`, `IFA_F_DADFAILED` and `IFA_F_DEPRECATED`.
    const SHORT_LIVED: u128 = 0x01 | 0x08 | 0x20;
    let fields: Vec<&str> = line.split_whitespace().collect();
    let number = |index: usize| u128::from_str_radix(fields.get(index)?, 16).ok();
    let network = IpNet::new(Ipv6Addr::from(number(0)?).into(), u8::try_from(number(2)?).ok()?).ok()?;
    let interface = fields.get(5)?.to_string();
    // The kernel removes the IPv6 addresses of an interface that goes down.
    (number(4)? & SHORT_LIVED == 0).then_some(LocalAddress { interface, network, is_up: true })
}

/// `None` if they cannot be read.
pub fn list(is_ipv4: bool) -> Option<Vec<LocalAddress>> {
    if !is_ipv4 {
        let text = std::fs::read_to_string("/proc/net/if_inet6").ok()?;
        return Some(text.lines().filter_map(parse_ipv6_address).collect());
    }
    let own = |it: nix::ifaddrs::InterfaceAddress| {
        let (address, mask) = (it.address?.as_sockaddr_in()?.ip(), it.netmask?.as_sockaddr_in()?.ip());
        let network = IpNet::with_netmask(address.into(), mask.into()).ok()?;
        let is_up = it.flags.contains(InterfaceFlags::IFF_UP);
        Some(LocalAddress { interface: it.interface_name, network, is_up })
    };
    Some(nix::ifaddrs::getifaddrs().ok()?.filter_map(own).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_ipv6_address_must_be_stable_and_routable() {
        let lines = [
            "fe800000000000000000000000000001 02 40 20 80     eth0",
            "20010db8000000000000000000000002 02 40 00 01     eth0",
            "20010db8000000000000000000000003 02 40 00 20     eth0",
            "20010db8000000000000000000000004 02 40 00 00     eth0",
        ];
        let usable = lines.into_iter().filter_map(parse_ipv6_address).filter(LocalAddress::is_usable);
        assert_eq!(Vec::from_iter(usable.map(|own| own.network.to_string())), ["2001:db8::4/64"]);
    }
}
