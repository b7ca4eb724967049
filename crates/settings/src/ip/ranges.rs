//! Chooses pod and Service CIDRs that nothing else on this machine uses.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use anyhow::{Context, Result, bail, ensure};
use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use super::dual_stack::{DualStack, HasFamily, family_name};

/// The offset of `kube-dns` in the Service CIDR.
const DNS: u32 = 10;

/// A CIDR, such as `10.96.0.0/16` or `fd00:10:96::/112`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Range {
    pub address: IpAddr,
    pub prefix: u8,
}

impl Range {
    pub fn network(self) -> IpNet {
        IpNet::new(self.address, self.prefix).unwrap_or(self.address.into())
    }

    pub fn contains(self, address: IpAddr) -> bool {
        self.network().contains(&address)
    }

    pub fn overlaps(self, other: Range) -> bool {
        self.contains(other.address) || other.contains(self.address)
    }

    /// Whether a route is too broad to be that of a network. VPNs override the default route with `0.0.0.0/1`
    /// and `128.0.0.0/1`.
    pub fn is_part_of_default_route(self) -> bool {
        self.prefix < 8
    }

    /// The address at `offset` from the start.
    pub fn nth(self, offset: u32) -> IpAddr {
        match self.network().network() {
            IpAddr::V4(start) => Ipv4Addr::from(u32::from(start).wrapping_add(offset)).into(),
            IpAddr::V6(start) => Ipv6Addr::from(u128::from(start).wrapping_add(offset.into())).into(),
        }
    }
}

impl HasFamily for Range {
    fn is_ipv4(self) -> bool {
        self.address.is_ipv4()
    }
}

impl std::str::FromStr for Range {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> Result<Range> {
        let not_cidr = || format!("{text:?} is not a CIDR, such as 10.244.0.0/16 or fd00:10:244::/56");
        let (address, prefix) = text.split_once('/').with_context(not_cidr)?;
        let address: IpAddr = address.parse().with_context(not_cidr)?;
        let longest = if address.is_ipv4() { 30 } else { 126 };
        let prefix = prefix.parse().ok().filter(|prefix| (8..=longest).contains(prefix));
        let prefix = prefix.with_context(|| format!("{text}: the prefix must be between 8 and {longest}"))?;
        let range = Range { address, prefix };
        if range.nth(0) != address {
            bail!("{text}: the address has bits outside the prefix; did you mean {}/{prefix}?", range.nth(0));
        }
        if let IpAddr::V6(address) = address
            && (address.segments()[0] == 0 || address.is_multicast() || address.is_unicast_link_local())
        {
            bail!("{text} is reserved; give a global prefix, or a part of fd00::/8");
        }
        Ok(range)
    }
}

impl std::fmt::Display for Range {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}/{}", self.address, self.prefix)
    }
}

/// The value of `--cluster-cidr` or `--service-cluster-ip-range`.
pub type Cidrs = DualStack<Range>;

impl Cidrs {
    pub fn networks(self) -> Vec<IpNet> {
        self.iter().map(Range::network).collect()
    }
}

/// The pod and Service CIDRs of a cluster. Both have the same IP families, in the same order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ranges {
    pub pods: Cidrs,
    pub services: Cidrs,
    /// The cluster IP of the Service `kube-dns`, if it is not the usual one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dns: Option<IpAddr>,
}

impl Ranges {
    /// The cluster IP of the Service `kubernetes`.
    pub fn api_server_address(self) -> IpAddr {
        self.services.primary.nth(1)
    }

    /// The cluster IP of the Service `kube-dns`.
    pub fn dns_address(self) -> IpAddr {
        self.dns.unwrap_or(self.services.primary.nth(DNS))
    }

    /// With this address for the Service `kube-dns`.
    pub fn with_dns(self, address: IpAddr) -> Result<Ranges> {
        let services = self.services.primary;
        let reserved = [services.nth(0), self.api_server_address(), services.network().broadcast()];
        ensure!(
            services.contains(address) && !reserved.contains(&address),
            "--cluster-dns {address}: give a free address of the Service CIDR {services}, such as {}; for a name \
             server outside it, use --kubelet-arg cluster-dns={address}",
            services.nth(DNS)
        );
        Ok(Ranges { dns: Some(address).filter(|address| *address != services.nth(DNS)), ..self })
    }

    pub fn is_primarily_ipv4(self) -> bool {
        self.pods.primary.is_ipv4()
    }

    pub fn has_ipv6(self) -> bool {
        self.pods.of_family(false).is_some()
    }

    /// All CIDRs, of pods and of Services.
    pub fn networks(self) -> Vec<IpNet> {
        [self.pods.networks(), self.services.networks()].concat()
    }

    /// The address that a server binds to. An IPv6 socket accepts IPv4 too.
    pub fn wildcard_address(self) -> IpAddr {
        if self.has_ipv6() { Ipv6Addr::UNSPECIFIED.into() } else { Ipv4Addr::UNSPECIFIED.into() }
    }
}

/// Picks the CIDRs: the requested ones, else the usual ones, else others that overlap nothing in `taken` (this
/// machine's routes). The requested ones decide the IP families; the default is IPv4.
pub fn plan(pods: Option<Cidrs>, services: Option<Cidrs>, taken: &[Range]) -> Result<Ranges> {
    if let Some((pods, services)) = pods.zip(services) {
        let names = |cidrs: Cidrs| Vec::from_iter(cidrs.families().into_iter().map(family_name)).join(",");
        ensure!(
            pods.families() == services.families(),
            "--cluster-cidr has {} and --service-cluster-ip-range has {}: give both the same IP families, in the \
             same order",
            names(pods),
            names(services)
        );
    }
    let of_family = |is_ipv4: bool| {
        let [pods, services] = [pods, services].map(|cidrs| cidrs?.of_family(is_ipv4));
        plan_family(is_ipv4, pods, services, taken)
    };
    let given = pods.or(services);
    let first = of_family(given.is_none_or(|cidrs| cidrs.primary.is_ipv4()))?;
    let second =
        given.and_then(|cidrs| cidrs.secondary).map(|range| of_family(range.is_ipv4())).transpose()?;
    Ok(Ranges {
        pods: Cidrs { primary: first.0, secondary: second.map(|(pods, _)| pods) },
        services: Cidrs { primary: first.1, secondary: second.map(|(_, services)| services) },
        dns: None,
    })
}

/// The pod and the Service CIDR of one family. If a VPN routes all private networks, the usual ones are used anyway.
fn plan_family(
    is_ipv4: bool,
    pods: Option<Range>,
    services: Option<Range>,
    taken: &[Range],
) -> Result<(Range, Range)> {
    let sixteen = |first: u8, second: u8| Range { address: [first, second, 0, 0].into(), prefix: 16 };
    // 10.244.0.0/16 corresponds to fd00:10:244::, as in kind.
    let unique_local = |number: u8, prefix: u8| {
        let digits = u16::from(number / 100) << 8 | u16::from(number / 10 % 10) << 4 | u16::from(number % 10);
        Range { address: Ipv6Addr::new(0xfd00, 0x10, digits, 0, 0, 0, 0, 0).into(), prefix }
    };
    let choose = |numbers: Vec<u8>, ipv6_prefix: u8, other: Option<Range>| {
        // From the top, because Docker takes its networks from the bottom. 172.31.0.0/16 is the default VPC
        // of AWS.
        let outside_ten = (18..=30).rev().map(|second| sixteen(172, second));
        let mut all: Vec<Range> = match is_ipv4 {
            true => numbers.into_iter().map(|second| sixteen(10, second)).chain(outside_ten).collect(),
            false => numbers.into_iter().map(|number| unique_local(number, ipv6_prefix)).collect(),
        };
        all.retain(|range| !other.is_some_and(|other| other.overlaps(*range)));
        let avoiding = |counts: fn(&Range) -> bool| {
            let is_free = |range: &Range| !taken.iter().any(|route| counts(route) && route.overlaps(*range));
            all.iter().copied().find(is_free)
        };
        avoiding(|route| !route.is_part_of_default_route()).or_else(|| avoiding(|route| route.prefix >= 16))
    };
    let services = match services {
        Some(range) if !range.contains(range.nth(DNS)) => bail!(
            "--service-cluster-ip-range {range} is too small for the cluster's DNS, at {}; a /{} is the smallest",
            range.nth(DNS),
            if is_ipv4 { 28 } else { 124 }
        ),
        Some(range) => range,
        None => choose((96..112).collect(), 112, pods).context(
            "the machine has routes to every CIDR that is tried for Services; choose one with --service-cluster-ip-range",
        )?,
    };
    let pods = match pods {
        // Node IPAM divides a CIDR into at most 65,536 parts.
        Some(range) if !is_ipv4 && !(48..=64).contains(&range.prefix) => {
            bail!("--cluster-cidr {range}: each node gets a /64, so the prefix must be between 48 and 64")
        }
        Some(range) => range,
        None => choose((200..=244).rev().collect(), 56, Some(services)).context(
            "the machine has routes to every CIDR that is tried for pods; choose one with --cluster-cidr",
        )?,
    };
    if pods.overlaps(services) {
        bail!("the CIDRs for pods ({pods}) and Services ({services}) overlap");
    }
    Ok((pods, services))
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
    fn the_given_cidrs_decide_the_families() {
        let (pods, services) = ("10.42.0.0/16,fd00:42::/56", "10.43.0.0/16,fd00:43::/112");
        check(pods, services, &[], &format!("{pods} {services}"));
        check(pods, "", &[], &format!("{pods} 10.96.0.0/16,fd00:10:96::/112"));
        check("", "fd00:43::/112,10.43.0.0/16", &[], "fd00:10:244::/56,10.244.0.0/16 fd00:43::/112,10.43");
        check("", "fd00:43::/112", &["fd00:10:244::/64"], "fd00:10:243::/56 fd00:43::/112");
        check(
            pods,
            "10.43.0.0/16",
            &[],
            "--cluster-cidr has IPv4,IPv6 and --service-cluster-ip-range has IPv4:",
        );
        check(pods, "fd00:43::/112,10.43.0.0/16", &[], "--cluster-cidr has IPv4,IPv6 and");
        check(pods, "10.43.0.0/16,fd00:42::/112", &[], "the CIDRs for pods (fd00:42::/56) and Services");
        check("", "fd00:43::/125", &[], "--service-cluster-ip-range fd00:43::/125 is too small");
        for pods in ["fd00:42::/47", "fd00:42::/65"] {
            check(pods, "", &[], &format!("--cluster-cidr {pods}: each node gets a /64"));
        }
        for text in ["fd00::1/64", "fd00::/129", "fe80::/64", "ff02::/64", "::ffff:10.0.0.0/112", "fd00::"] {
            assert!(text.parse::<Cidrs>().is_err(), "{text}");
        }
    }
}
