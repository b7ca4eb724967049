//! Allocates the addresses of nodes, pods and load balancers. The objects' statuses are the only record of them.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;

/// The CIDRs of hollow nodes. Each list has one for each IP family, the primary family first.
#[derive(Clone, Debug)]
pub struct Network {
    pub pods: Vec<IpNet>,
    pub nodes: Vec<IpNet>,
    pub load_balancers: Vec<IpNet>,
}

impl Network {
    /// Nodes and load balancers get addresses that are reserved for benchmarks (RFC 2544 and RFC 5180).
    pub fn with_pod_cidrs(pods: Vec<IpNet>) -> Network {
        let of = |index: u8, pods: &IpNet| match pods {
            IpNet::V4(_) => IpNet::new_assert(Ipv4Addr::new(198, 18 + index, 0, 0).into(), 16),
            IpNet::V6(_) => {
                IpNet::new_assert(Ipv6Addr::new(0x2001, 2, 0, index.into(), 0, 0, 0, 0).into(), 64)
            }
        };
        let [nodes, load_balancers] = [0, 1].map(|index| pods.iter().map(|cidr| of(index, cidr)).collect());
        Network { pods, nodes, load_balancers }
    }
}

#[derive(Default)]
pub(crate) struct AddressPool {
    /// By the object's UID.
    held: BTreeMap<String, Vec<IpAddr>>,
    /// Clients may write any address into a status, so one can have several holders.
    holders: BTreeMap<IpAddr, usize>,
    /// The keys of `holders`, so that a search skips any number of them in one step.
    taken: Ranges,
    /// Where the next search in each CIDR starts, so that a released address is not reused at once.
    cursors: BTreeMap<IpNet, u128>,
}

impl AddressPool {
    /// Records the addresses in an object's status. Without any, it keeps what it was allocated.
    pub fn observe(&mut self, uid: &str, addresses: Vec<IpAddr>) {
        if !addresses.is_empty() {
            self.release(uid);
            for address in &addresses {
                *self.holders.entry(*address).or_default() += 1;
                self.taken.insert(number(*address));
            }
            self.held.insert(uid.to_owned(), addresses);
        }
    }

    pub fn release(&mut self, uid: &str) {
        for address in self.held.remove(uid).unwrap_or_default() {
            match self.holders.remove(&address) {
                Some(count) if count > 1 => drop(self.holders.insert(address, count - 1)),
                _ => self.taken.remove(number(address)),
            }
        }
    }

    /// The object's addresses. If it has none, it gets one in each of `cidrs`, within a `preferred` part of it while
    /// that has any left. `None` if a CIDR is full.
    pub fn allocate(&mut self, uid: &str, cidrs: &[IpNet], preferred: &[IpNet]) -> Option<Vec<IpAddr>> {
        if let Some(held) = self.held.get(uid) {
            return Some(held.clone());
        }
        let mut one = |cidr: &IpNet| {
            let parts = preferred.iter().filter(|part| cidr.contains(*part));
            parts.chain([cidr]).find_map(|part| self.next_free(*part))
        };
        let addresses: Vec<IpAddr> = cidrs.iter().map(&mut one).collect::<Option<_>>()?;
        self.observe(uid, addresses.clone());
        Some(addresses)
    }

    fn next_free(&mut self, cidr: IpNet) -> Option<IpAddr> {
        let size = 1u128 << (cidr.max_prefix_len() - cidr.prefix_len()).min(64);
        // The first two are the network's and its gateway's, and the last is for broadcasts.
        let (first, count) = if size < 4 { (0, size) } else { (2, size - 3) };
        let (base, cursor) = (number(cidr.network()) + first, self.cursors.entry(cidr).or_default());
        let free_from = |index: u128| {
            let free = self.taken.first_missing_from(base.checked_add(index)?)? - base;
            (free < count).then_some(free)
        };
        let free = free_from(*cursor).or_else(|| free_from(0))?;
        *cursor = free + 1;
        Some(match cidr {
            IpNet::V4(_) => Ipv4Addr::from_bits((base + free) as u32).into(),
            IpNet::V6(_) => Ipv6Addr::from_bits(base + free).into(),
        })
    }
}

/// An IPv4 address has the number of its IPv4-mapped form.
fn number(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(address) => address.to_ipv6_mapped().to_bits(),
        IpAddr::V6(address) => address.to_bits(),
    }
}

/// A set of numbers, as the first and the last of each range. No two ranges touch.
#[derive(Default)]
struct Ranges(BTreeMap<u128, u128>);

impl Ranges {
    fn containing(&self, number: u128) -> Option<(u128, u128)> {
        let (first, last) = self.0.range(..=number).next_back()?;
        (number <= *last).then_some((*first, *last))
    }

    fn first_missing_from(&self, number: u128) -> Option<u128> {
        self.containing(number).map_or(Some(number), |(_, last)| last.checked_add(1))
    }

    fn insert(&mut self, number: u128) {
        if self.containing(number).is_none() {
            let before = number.checked_sub(1).and_then(|previous| self.containing(previous));
            let last = number.checked_add(1).and_then(|next| self.0.remove(&next));
            self.0.insert(before.map_or(number, |(first, _)| first), last.unwrap_or(number));
        }
    }

    fn remove(&mut self, number: u128) {
        let Some((first, last)) = self.containing(number) else { return };
        self.0.remove(&first);
        self.0.extend((first < number).then(|| (first, number - 1)));
        self.0.extend((number < last).then(|| (number + 1, last)));
    }
}

pub(crate) fn parse_all<'a>(texts: impl Iterator<Item = &'a String>) -> Vec<IpAddr> {
    texts.filter_map(|text| text.parse().ok()).collect()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..Default::default() })]
        #[test]
        fn ranges_agree_with_a_plain_set(changes in prop::collection::vec((any::<bool>(), 0..24_u128), 0..60)) {
            // Half of the numbers are the largest that there are.
            let numbers: Vec<u128> = (0..24_u128).map(|index| index.wrapping_sub(12)).collect();
            let (mut ranges, mut plain) = (Ranges::default(), BTreeSet::new());
            for (is_insert, index) in changes {
                let number = numbers[index as usize];
                if is_insert {
                    ranges.insert(number);
                    plain.insert(number);
                } else {
                    ranges.remove(number);
                    plain.remove(&number);
                }
                for from in &numbers {
                    let expected = (*from..=u128::MAX).find(|number| !plain.contains(number));
                    prop_assert_eq!(ranges.first_missing_from(*from), expected);
                }
            }
        }
    }

    #[test]
    fn a_full_cidr_of_any_size_is_one_range_to_skip() {
        for (cidr, size) in [("10.0.0.0/24", 253), ("10.0.0.0/20", 4093)] {
            let mut pool = AddressPool::default();
            let given = (0..).take_while(|uid| !allocate(&mut pool, &uid.to_string(), cidr, "").is_empty());
            assert_eq!((given.count(), pool.taken.0.len()), (size, 1));
        }
    }

    fn cidrs(text: &str) -> Vec<IpNet> {
        text.split_whitespace().map(|cidr| cidr.parse().unwrap()).collect()
    }

    fn allocate(pool: &mut AddressPool, uid: &str, all: &str, preferred: &str) -> String {
        let addresses = pool.allocate(uid, &cidrs(all), &cidrs(preferred)).unwrap_or_default();
        addresses.iter().map(IpAddr::to_string).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn no_address_is_given_twice() {
        let mut pool = AddressPool::default();
        pool.observe("restored", vec![[10, 0, 0, 2].into()]);
        let given =
            ["a", "a", "b", "c", "d", "e"].map(|uid| allocate(&mut pool, uid, "10.0.0.0/29", "10.0.0.4/30"));
        assert_eq!(given, ["10.0.0.6", "10.0.0.6", "10.0.0.3", "10.0.0.4", "10.0.0.5", ""]);
        pool.release("c");
        assert_eq!(allocate(&mut pool, "e", "10.0.0.0/29", ""), "10.0.0.4");
    }

    #[test]
    fn each_family_gives_one_address() {
        let mut pool = AddressPool::default();
        let both = allocate(&mut pool, "a", "fd00::/56 10.0.0.0/16", "10.0.7.0/24 fd00:0:0:7::/64");
        assert_eq!(both, "fd00:0:0:7::2 10.0.7.2");
        assert_eq!(allocate(&mut pool, "b", "192.0.2.9/32", "10.0.7.0/24"), "192.0.2.9");
    }
}
