//! Helper methods for CIDRs that [`IpNet`] lacks. Host bits may be set, as in an interface's address.

use std::net::IpAddr;

use ipnet::IpNet;

pub trait IpNetExt {
    fn is_ipv4(&self) -> bool;
    fn overlaps(&self, other: &Self) -> bool;
    /// The `n`th address, where 0 is the network address. `None` beyond the last.
    fn nth(&self, n: u64) -> Option<IpAddr>;
}

impl IpNetExt for IpNet {
    fn is_ipv4(&self) -> bool {
        self.addr().is_ipv4()
    }

    fn overlaps(&self, other: &IpNet) -> bool {
        self.contains(other) || other.contains(self)
    }

    fn nth(&self, n: u64) -> Option<IpAddr> {
        let address = match self.network() {
            IpAddr::V4(a) => IpAddr::V4(u32::from(a).checked_add(u32::try_from(n).ok()?)?.into()),
            IpAddr::V6(a) => IpAddr::V6(u128::from(a).checked_add(u128::from(n))?.into()),
        };
        self.contains(&address).then_some(address)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn p(text: &str) -> IpNet {
        text.parse().unwrap()
    }

    #[test]
    fn addresses_and_overlaps() {
        assert_eq!(p("10.96.0.0/29").nth(7).unwrap().to_string(), "10.96.0.7");
        assert_eq!(p("10.96.0.0/29").nth(8), None);
        assert!(
            p("10.0.0.0/8").overlaps(&p("10.244.0.0/16")) && !p("10.0.0.0/16").overlaps(&p("10.1.0.0/16"))
        );
    }
}
