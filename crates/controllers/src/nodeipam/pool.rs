//! Allocates equally sized subnets from the cluster CIDRs (upstream's `CidrSet`).

use std::collections::HashSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// The most bits that number a pool's subnets. Upstream has the same limit for IPv6, and none for IPv4.
const MAX_IPV4_BITS: u32 = 20;
const MAX_IPV6_BITS: u32 = 16;

/// One pool per address family.
#[derive(Debug)]
pub(crate) struct Pools {
    pools: Vec<Pool>,
}

/// A CIDR, the size of its subnets, and which of them are allocated.
#[derive(Debug)]
struct Pool {
    /// First address, as a number of `width` bits.
    base: u128,
    /// 32 or 128.
    width: u32,
    prefix: u32,
    part: u32,
    taken: HashSet<u64>,
    /// Where the next search starts, so that a released subnet is not reused at once.
    next: u64,
    figures: PoolStats,
}

/// The metrics of one pool.
#[derive(Clone, Debug, Default)]
pub(crate) struct PoolStats {
    pub(super) range: String,
    /// The total and the allocated number of subnets.
    pub(super) parts: u64,
    pub(super) taken: usize,
    pub(super) allocations: u64,
    pub(super) releases: u64,
    /// How many allocated subnets the last search skipped.
    pub(super) tries: u64,
}

impl Pools {
    /// Parses comma-separated CIDRs. `masks` are the prefix lengths of a node's subnet, for IPv4 and for
    /// IPv6.
    pub(crate) fn parse(ranges: &str, masks: [u8; 2]) -> Result<Pools, String> {
        let pools =
            ranges.split(',').map(|range| Pool::parse(range.trim(), masks)).collect::<Result<Vec<_>, _>>()?;
        if pools.len() > 2 || (pools.len() == 2 && pools[0].width == pools[1].width) {
            return Err(format!("cluster CIDR {ranges:?} has more than one CIDR of the same IP family"));
        }
        Ok(Pools { pools })
    }

    /// Allocates one subnet from each pool. `None` if a pool is exhausted.
    pub(crate) fn take(&mut self) -> Option<Vec<String>> {
        let free: Vec<u64> = self.pools.iter().map(Pool::free).collect::<Option<_>>()?;
        Some(self.pools.iter_mut().zip(free).map(|(pool, index)| pool.take(index)).collect())
    }

    /// Whether [`Pools::take`] would succeed.
    pub(super) fn has_free(&self) -> bool {
        !self.pools.iter().any(Pool::is_full)
    }

    /// The metrics of each pool.
    pub(super) fn stats(&self) -> Vec<PoolStats> {
        let of =
            |pool: &Pool| PoolStats { parts: pool.parts(), taken: pool.taken.len(), ..pool.figures.clone() };
        self.pools.iter().map(of).collect()
    }

    /// Marks a subnet as allocated. A subnet outside the pools is ignored.
    pub(crate) fn occupy(&mut self, part: &str) {
        for pool in &mut self.pools {
            for index in pool.indexes(part) {
                pool.figures.allocations += u64::from(pool.taken.insert(index));
            }
        }
    }

    /// Marks a subnet as free.
    pub(crate) fn release(&mut self, part: &str) {
        for pool in &mut self.pools {
            for index in pool.indexes(part) {
                pool.figures.releases += u64::from(pool.taken.remove(&index));
            }
        }
    }
}

fn parse(range: &str) -> Option<(u128, u32, u32)> {
    let (address, prefix) = range.split_once('/')?;
    let prefix: u32 = prefix.parse().ok()?;
    let (number, width) = match address.parse::<IpAddr>().ok()? {
        IpAddr::V4(v4) => (u128::from(u32::from(v4)), 32),
        IpAddr::V6(v6) => (u128::from(v6), 128),
    };
    (prefix <= width).then_some((number, width, prefix))
}

impl Pool {
    fn parse(range: &str, [v4, v6]: [u8; 2]) -> Result<Pool, String> {
        let (number, width, prefix) =
            parse(range).ok_or_else(|| format!("cluster CIDR {range:?} is not a valid CIDR"))?;
        let part = u32::from(if width == 32 { v4 } else { v6 });
        if part < prefix
            || part > width
            || part - prefix > if width == 32 { MAX_IPV4_BITS } else { MAX_IPV6_BITS }
        {
            return Err(format!("node CIDR mask size /{part} does not fit cluster CIDR {range:?}"));
        }
        let host = width - prefix;
        let base = if host == 128 { 0 } else { number >> host << host };
        let figures = PoolStats { range: range.to_owned(), ..PoolStats::default() };
        Ok(Pool { base, width, prefix, part, taken: HashSet::new(), next: 0, figures })
    }

    fn parts(&self) -> u64 {
        1 << (self.part - self.prefix)
    }

    fn is_full(&self) -> bool {
        self.taken.len() as u64 == self.parts()
    }

    fn free(&self) -> Option<u64> {
        let parts = self.parts();
        if self.is_full() {
            return None;
        }
        (0..parts).map(|offset| (self.next + offset) % parts).find(|index| !self.taken.contains(index))
    }

    fn take(&mut self, index: u64) -> String {
        self.taken.insert(index);
        self.figures.allocations += 1;
        self.figures.tries = (index + self.parts() - self.next) % self.parts();
        self.next = (index + 1) % self.parts();
        let number = self.base + (u128::from(index) << (self.width - self.part));
        let address = match u32::try_from(number) {
            Ok(v4) if self.width == 32 => IpAddr::V4(Ipv4Addr::from(v4)),
            _ => IpAddr::V6(Ipv6Addr::from(number)),
        };
        format!("{address}/{}", self.part)
    }

    /// The indexes of the subnets that overlap a CIDR.
    fn indexes(&self, range: &str) -> std::ops::RangeInclusive<u64> {
        #[expect(clippy::reversed_empty_ranges, reason = "the range is empty on purpose")]
        let none = 1..=0;
        let Some((first, width, prefix)) = parse(range) else { return none };
        if width != self.width {
            return none;
        }
        let host = self.width - self.part;
        let size = |bits: u32| if bits >= 128 { u128::MAX } else { (1u128 << bits) - 1 };
        let last = first | size(width - prefix);
        let (start, end) = (self.base, self.base | size(self.width - self.prefix));
        if last < start || first > end {
            return none;
        }
        let index = |address: u128| u64::try_from((address - self.base) >> host).unwrap_or(u64::MAX);
        index(first.max(start))..=index(last.min(end))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Cases from upstream's `TestAllocateOrOccupyCIDRSuccess` and `TestReleaseCIDRSuccess`.
    #[test]
    fn taking_and_releasing() {
        let mut pools = Pools::parse("10.244.0.0/22", [24, 64]).unwrap();
        let take = |pools: &mut Pools| pools.take().map(|parts| parts.join(" "));
        assert_eq!(take(&mut pools).as_deref(), Some("10.244.0.0/24"));
        pools.occupy("10.244.1.0/24");
        assert_eq!(take(&mut pools).as_deref(), Some("10.244.2.0/24"));
        pools.release("10.244.0.0/24");
        pools.release("192.168.0.0/24");
        assert_eq!(take(&mut pools).as_deref(), Some("10.244.3.0/24"));
        assert_eq!(take(&mut pools).as_deref(), Some("10.244.0.0/24"));
        assert_eq!(take(&mut pools), None);
        pools.release("10.244.0.0/23");
        assert_eq!(take(&mut pools).as_deref(), Some("10.244.1.0/24"));
    }

    #[test]
    fn two_families() {
        let mut pools = Pools::parse("10.244.0.0/16, fd00:10::/56", [24, 64]).unwrap();
        pools.occupy("fd00:10::/64");
        assert_eq!(pools.take().unwrap(), ["10.244.0.0/24", "fd00:10:0:1::/64"]);
    }

    #[test]
    fn bad_ranges() {
        for bad in [
            "",
            "10.0.0.0",
            "10.0.0.0/33",
            "10.0.0.0/25",
            "10.0.0.0/3",
            "fd00::/47",
            "10.0.0.0/16,10.1.0.0/16",
        ] {
            assert!(Pools::parse(bad, [24, 64]).is_err(), "{bad}");
        }
    }

    #[test]
    fn an_ipv4_cidr_can_have_a_hundred_thousand_nodes() {
        let mut pools = Pools::parse("10.0.0.0/8", [25, 64]).unwrap();
        assert_eq!(std::iter::from_fn(|| pools.take()).count(), 131_072);
    }
}
