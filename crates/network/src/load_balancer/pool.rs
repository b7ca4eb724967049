//! The addresses of `--load-balancer-pool`.

use std::net::IpAddr;
use std::ops::RangeInclusive;

use linux::netlink::IpNet;

use crate::ip_family::{IpFamily, to_number};

const SPECIAL: [&str; 7] =
    ["0.0.0.0/8", "127.0.0.0/8", "169.254.0.0/16", "224.0.0.0/3", "::/16", "fe80::/10", "ff00::/8"];

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Pool {
    /// Both ends of each have the same family.
    ranges: Vec<RangeInclusive<IpAddr>>,
}

impl Pool {
    /// Each entry is an address, `FROM-TO` or a CIDR. None may overlap the `reserved` CIDRs.
    pub fn parse(entries: &[String], reserved: &[IpNet]) -> Result<Pool, String> {
        let mut pool = Pool::default();
        for entry in entries.iter().map(|entry| entry.trim()).filter(|entry| !entry.is_empty()) {
            let range = range(entry).ok_or_else(|| {
                format!(
                    "{entry:?}: give an IP address, a CIDR, or a range such as 192.168.1.240-192.168.1.250"
                )
            })?;
            // All of IPv4 sorts before IPv6.
            let overlaps =
                |cidr: &&IpNet| cidr.network() <= *range.end() && *range.start() <= cidr.broadcast();
            let special = Vec::from_iter(SPECIAL.into_iter().filter_map(|cidr| cidr.parse().ok()));
            if let Some(cidr) = reserved.iter().chain(&special).find(overlaps) {
                return Err(format!("{entry} overlaps {cidr}: give unused addresses of the nodes' network"));
            }
            if usable_addresses(&range).next().is_none() {
                return Err(format!(
                    "{entry}: addresses that end in .0 or .255, or begin a /64, are not used"
                ));
            }
            pool.ranges.push(range);
        }
        Ok(pool)
    }

    pub fn is_empty(&self) -> bool {
        self.ranges.is_empty()
    }

    pub fn has_family(&self, is_ipv4: bool) -> bool {
        self.ranges.iter().any(|range| range.start().is_ipv4() == is_ipv4)
    }

    pub(super) fn contains(&self, address: IpAddr) -> bool {
        is_usable(address) && self.ranges.iter().any(|range| range.contains(&address))
    }

    pub(super) fn addresses(&self, family: IpFamily) -> impl Iterator<Item = IpAddr> {
        self.ranges.iter().filter(move |range| family.has(*range.start())).flat_map(usable_addresses)
    }
}

fn usable_addresses(range: &RangeInclusive<IpAddr>) -> impl Iterator<Item = IpAddr> {
    let (family, numbers) =
        (IpFamily::of(*range.start()), to_number(*range.start())..=to_number(*range.end()));
    numbers.map(move |number| family.address(number)).filter(|address| is_usable(*address))
}

/// On most networks, the others are the network's own address, its broadcast address, or its routers' anycast
/// address.
fn is_usable(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(address) => !matches!(address.octets()[3], 0 | 255),
        IpAddr::V6(address) => address.segments()[4..] != [0; 4],
    }
}

fn range(entry: &str) -> Option<RangeInclusive<IpAddr>> {
    if let Ok(cidr) = entry.parse::<IpNet>() {
        // `192.168.1.240/24` is a slip that would hand out the whole network.
        return (cidr.addr() == cidr.network()).then(|| cidr.network()..=cidr.broadcast());
    }
    let (first, last) = entry.split_once('-').unwrap_or((entry, entry));
    let (first, last): (IpAddr, IpAddr) = (first.trim().parse().ok()?, last.trim().parse().ok()?);
    (first.is_ipv4() == last.is_ipv4() && first <= last).then_some(first..=last)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries() {
        for (text, expect) in [
            ("", ""),
            ("192.0.2.7", "192.0.2.7"),
            (
                "192.0.2.7 - 192.0.2.8,192.0.2.252/30",
                "192.0.2.7 192.0.2.8 192.0.2.252 192.0.2.253 192.0.2.254",
            ),
            ("192.0.2.8-192.0.2.7", "give an IP address"),
            ("192.0.2.7-9", "give an IP address"),
            ("192.0.2.240/24", "give an IP address"),
            ("2001:db8::/126,192.0.2.7", "192.0.2.7 2001:db8::1 2001:db8::2 2001:db8::3"),
            ("192.0.2.7-2001:db8::1", "give an IP address"),
            ("fe80::7", "overlaps fe80::/10"),
            ("192.0.2.255", "are not used"),
            ("10.243.255.1-10.244.0.1", "overlaps 10.244.0.0/16"),
            ("127.0.0.5", "overlaps 127.0.0.0/8"),
        ] {
            let entries = Vec::from_iter(text.split(',').map(str::to_owned));
            match Pool::parse(&entries, &["10.244.0.0/16".parse().unwrap()]) {
                Ok(pool) => {
                    let all = IpFamily::ALL.into_iter().flat_map(|family| pool.addresses(family));
                    assert_eq!(Vec::from_iter(all.map(|it| it.to_string())).join(" "), expect)
                }
                Err(error) => assert!(!expect.is_empty() && error.contains(expect), "{text}: {error}"),
            }
        }
    }
}
