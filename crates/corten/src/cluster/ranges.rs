//! Chooses pod and Service CIDRs that nothing else on this machine uses.

use std::net::{IpAddr, Ipv4Addr};

use anyhow::{Context, Result, bail};
use ipnet::Ipv4Net;
use serde::{Deserialize, Serialize};

/// The offset of `kube-dns` in the Service CIDR.
const DNS: u32 = 10;

/// An IPv4 CIDR, such as `10.96.0.0/16`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Range {
    pub address: Ipv4Addr,
    pub prefix: u8,
}

impl Range {
    fn network(self) -> Ipv4Net {
        Ipv4Net::new_assert(self.address, self.prefix.min(32))
    }

    pub fn overlaps(self, other: Range) -> bool {
        self.network().contains(&other.address) || other.network().contains(&self.address)
    }

    /// Whether a route is too broad to be that of a network. VPNs override the default route with `0.0.0.0/1`
    /// and `128.0.0.0/1`.
    pub fn is_part_of_default_route(self) -> bool {
        self.prefix < 8
    }

    /// The address at `offset` from the start.
    pub fn nth(self, offset: u32) -> Ipv4Addr {
        Ipv4Addr::from(u32::from(self.network().network()).wrapping_add(offset))
    }
}

impl std::str::FromStr for Range {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> Result<Range> {
        if text.contains(':') {
            bail!("IPv6 is not supported, nor is dual-stack; give one IPv4 CIDR");
        }
        if text.contains(',') {
            bail!("several CIDRs are not supported; give one IPv4 CIDR");
        }
        let (address, prefix) =
            text.split_once('/').with_context(|| format!("{text} is not a CIDR (a.b.c.d/n)"))?;
        let address = address.parse().with_context(|| format!("{text} is not an IPv4 CIDR"))?;
        let prefix = prefix.parse().ok().filter(|prefix| (8..=30).contains(prefix));
        let prefix = prefix.with_context(|| format!("{text}: the prefix must be between 8 and 30"))?;
        let range = Range { address, prefix };
        if range.nth(0) != address {
            bail!("{text}: the address has bits outside the prefix; did you mean {}/{prefix}?", range.nth(0));
        }
        Ok(range)
    }
}

impl TryFrom<String> for Range {
    type Error = anyhow::Error;
    fn try_from(text: String) -> Result<Range> {
        text.parse()
    }
}

impl From<Range> for String {
    fn from(range: Range) -> String {
        range.to_string()
    }
}

impl std::fmt::Display for Range {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}/{}", self.address, self.prefix)
    }
}

/// The pod and Service CIDRs of a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ranges {
    pub pods: Range,
    pub services: Range,
}

impl Ranges {
    /// The cluster IP of the Service `kubernetes`.
    pub fn api_server_address(self) -> IpAddr {
        IpAddr::V4(self.services.nth(1))
    }

    /// The cluster IP of the Service `kube-dns`.
    pub fn dns_address(self) -> IpAddr {
        IpAddr::V4(self.services.nth(DNS))
    }
}

/// Picks the CIDRs: the requested ones, else upstream's usual ones, else others that overlap nothing in
/// `taken` (this machine's routes). If a VPN routes all private networks, the usual ones are used anyway.
pub fn plan(pods: Option<Range>, services: Option<Range>, taken: &[Range]) -> Result<Ranges> {
    let sixteen = |first: u8, second: u8| Range { address: Ipv4Addr::new(first, second, 0, 0), prefix: 16 };
    let choose = |within_ten: Vec<u8>, other: Option<Range>| {
        // From the top, because Docker takes its networks from the bottom. 172.31.0.0/16 is the default VPC
        // of AWS.
        let outside_ten = (18..=30).rev().map(|second| sixteen(172, second));
        let all = within_ten.into_iter().map(|second| sixteen(10, second)).chain(outside_ten);
        let all = Vec::from_iter(all.filter(|range| !other.is_some_and(|other| other.overlaps(*range))));
        let avoiding = |counts: fn(&Range) -> bool| {
            let is_free = |range: &Range| !taken.iter().any(|route| counts(route) && route.overlaps(*range));
            all.iter().copied().find(is_free)
        };
        avoiding(|route| !route.is_part_of_default_route()).or_else(|| avoiding(|route| route.prefix >= 16))
    };
    let services = match services {
        Some(range) if !range.overlaps(Range { address: range.nth(DNS), prefix: 32 }) => bail!(
            "--service-cluster-ip-range {range} is too small for the cluster's DNS, at {}; a /28 is the smallest",
            range.nth(DNS)
        ),
        Some(range) => range,
        None => choose((96..112).collect(), pods).context(
            "the machine has routes to every CIDR that is tried for Services; choose one with --service-cluster-ip-range",
        )?,
    };
    let pods = match pods {
        Some(range) => range,
        None => choose((200..=244).rev().collect(), Some(services)).context(
            "the machine has routes to every CIDR that is tried for pods; choose one with --cluster-cidr",
        )?,
    };
    if pods.overlaps(services) {
        bail!("the CIDRs for pods ({pods}) and Services ({services}) overlap");
    }
    Ok(Ranges { pods, services })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(pods: &str, services: &str, taken: &[&str], expect: &str) {
        let range = |text: &str| (!text.is_empty()).then(|| text.parse().unwrap());
        let route = |text: &&str| {
            let (address, prefix) = text.split_once('/').unwrap();
            Range { address: address.parse().unwrap(), prefix: prefix.parse().unwrap() }
        };
        let taken: Vec<Range> = taken.iter().map(route).collect();
        let got = match plan(range(pods), range(services), &taken) {
            Ok(ranges) => format!("{} {}", ranges.pods, ranges.services),
            Err(error) => error.to_string(),
        };
        assert!(got.starts_with(expect), "{got}");
    }

    #[test]
    fn ranges() {
        check("", "", &[], "10.244.0.0/16 10.96.0.0/16");
        check("", "", &["10.244.0.0/24", "10.96.0.0/16"], "10.243.0.0/16 10.97.0.0/16");
        check("10.96.0.0/16", "", &[], "10.96.0.0/16 10.97.0.0/16");
        check("10.1.0.0/16", "10.1.2.0/24", &[], "the CIDRs for pods (10.1.0.0/16) and Services");
        check("", "10.96.0.16/28", &[], "10.244.0.0/16 10.96.0.16/28");
        check("", "10.96.0.0/29", &[], "--service-cluster-ip-range 10.96.0.0/29 is too small");
        assert!("10.96.0.1/16".parse::<Range>().is_err());
        assert!("10.96.0.0/33".parse::<Range>().is_err());
    }

    #[test]
    fn the_routes_of_a_vpn_do_not_block_a_start() {
        check("", "", &["0.0.0.0/1", "128.0.0.0/1"], "10.244.0.0/16 10.96.0.0/16");
        check("", "", &["0.0.0.0/1", "128.0.0.0/1", "10.0.0.0/8"], "172.29.0.0/16 172.30.0.0/16");
        check("", "", &["10.0.0.0/8", "172.30.1.0/24"], "172.28.0.0/16 172.29.0.0/16");
        check("", "", &["10.0.0.0/8", "172.16.0.0/12", "10.96.0.0/16"], "10.244.0.0/16 10.97.0.0/16");
        let all =
            (96..112).map(|n| format!("10.{n}.0.0/24")).chain((16..32).map(|n| format!("172.{n}.0.0/16")));
        let all = Vec::from_iter(all);
        check(
            "",
            "",
            &Vec::from_iter(all.iter().map(String::as_str)),
            "the machine has routes to every CIDR",
        );
    }

    #[test]
    fn ipv6_is_refused_by_name() {
        for text in ["fd00::/64", "10.42.0.0/16,fd00:42::/56", "fd00:43::/112,10.43.0.0/16"] {
            assert!(
                text.parse::<Range>().unwrap_err().to_string().starts_with("IPv6 is not supported"),
                "{text}"
            );
        }
    }
}
