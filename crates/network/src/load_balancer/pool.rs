//! The addresses of `--load-balancer-pool`.

use std::net::Ipv4Addr;
use std::ops::RangeInclusive;

use linux::netlink::IpNet;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Pool {
    ranges: Vec<RangeInclusive<Ipv4Addr>>,
}

impl Pool {
    /// Each entry is an address, `FROM-TO` or a CIDR. None may overlap the `reserved` CIDRs.
    pub fn parse(entries: &[String], reserved: &[IpNet]) -> Result<Pool, String> {
        let mut pool = Pool::default();
        for entry in entries.iter().map(|entry| entry.trim()).filter(|entry| !entry.is_empty()) {
            let range = range(entry).ok_or_else(|| {
                format!(
                    "{entry:?}: give an IPv4 address, a CIDR, or a range such as 192.168.1.240-192.168.1.250"
                )
            })?;
            let overlaps = |cidr: &&IpNet| match cidr {
                IpNet::V4(cidr) => cidr.network() <= *range.end() && *range.start() <= cidr.broadcast(),
                IpNet::V6(_) => false,
            };
            let special = ["0.0.0.0/8", "127.0.0.0/8", "169.254.0.0/16", "224.0.0.0/3"];
            let special = Vec::from_iter(special.into_iter().filter_map(|cidr| cidr.parse().ok()));
            if let Some(cidr) = reserved.iter().chain(&special).find(overlaps) {
                return Err(format!("{entry} overlaps {cidr}: give unused addresses of the nodes' network"));
            }
            if !range.clone().any(is_usable) {
                return Err(format!("{entry}: addresses that end in .0 or .255 are not used"));
            }
            pool.ranges.push(range);
        }
        Ok(pool)
    }

    pub fn is_empty(&self) -> bool {
        self.ranges.is_empty()
    }

    pub(super) fn contains(&self, address: Ipv4Addr) -> bool {
        is_usable(address) && self.ranges.iter().any(|range| range.contains(&address))
    }

    pub(super) fn addresses(&self) -> impl Iterator<Item = Ipv4Addr> {
        self.ranges.iter().cloned().flatten().filter(|address| is_usable(*address))
    }
}

/// The others are the network's own and its broadcast address on most networks.
fn is_usable(address: Ipv4Addr) -> bool {
    !matches!(address.octets()[3], 0 | 255)
}

fn range(entry: &str) -> Option<RangeInclusive<Ipv4Addr>> {
    if let Ok(IpNet::V4(cidr)) = entry.parse() {
        // `192.168.1.240/24` is a slip that would hand out the whole network.
        return (cidr.addr() == cidr.network()).then(|| cidr.network()..=cidr.broadcast());
    }
    let (first, last) = entry.split_once('-').unwrap_or((entry, entry));
    Some(first.trim().parse().ok()?..=last.trim().parse().ok()?).filter(|range| !range.is_empty())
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
            ("192.0.2.8-192.0.2.7", "give an IPv4 address"),
            ("192.0.2.7-9", "give an IPv4 address"),
            ("192.0.2.240/24", "give an IPv4 address"),
            ("2001:db8::/120", "give an IPv4 address"),
            ("192.0.2.255", "are not used"),
            ("10.243.255.1-10.244.0.1", "overlaps 10.244.0.0/16"),
            ("127.0.0.5", "overlaps 127.0.0.0/8"),
        ] {
            let entries = Vec::from_iter(text.split(',').map(str::to_owned));
            match Pool::parse(&entries, &["10.244.0.0/16".parse().unwrap()]) {
                Ok(pool) => {
                    assert_eq!(Vec::from_iter(pool.addresses().map(|it| it.to_string())).join(" "), expect)
                }
                Err(error) => assert!(!expect.is_empty() && error.contains(expect), "{text}: {error}"),
            }
        }
    }
}
