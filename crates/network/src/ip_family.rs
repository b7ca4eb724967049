//! The two IP families, with their names in Kubernetes and in nftables.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum IpFamily {
    V4,
    V6,
}

impl IpFamily {
    pub const ALL: [IpFamily; 2] = [IpFamily::V4, IpFamily::V6];

    pub fn of(address: IpAddr) -> IpFamily {
        if address.is_ipv4() { IpFamily::V4 } else { IpFamily::V6 }
    }

    pub fn has(self, address: IpAddr) -> bool {
        self == IpFamily::of(address)
    }

    /// As in a Service's `ipFamilies`.
    pub fn name(self) -> &'static str {
        match self {
            IpFamily::V4 => "IPv4",
            IpFamily::V6 => "IPv6",
        }
    }

    /// As in nftables' `ip6 saddr`.
    pub fn keyword(self) -> &'static str {
        match self {
            IpFamily::V4 => "ip",
            IpFamily::V6 => "ip6",
        }
    }

    /// The reverse of [`to_number`].
    pub fn address(self, number: u128) -> IpAddr {
        match self {
            IpFamily::V4 => Ipv4Addr::from(number as u32).into(),
            IpFamily::V6 => Ipv6Addr::from(number).into(),
        }
    }
}

pub fn to_number(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(address) => u32::from(address).into(),
        IpAddr::V6(address) => address.into(),
    }
}
