//! Reads the routing table, to find the CIDRs that this machine already uses.

use std::net::{IpAddr, Ipv6Addr};

use network::cni::Names;
use ordered::StableSort;
use settings::ip::ranges::{Range, Ranges};

pub struct Route {
    pub range: Range,
    pub interface: String,
    pub has_gateway: bool,
}

/// The kernel's routes.
pub struct Table {
    /// All except default routes.
    pub routes: Vec<Route>,
    /// The interfaces of the default routes, for IPv4 and for IPv6.
    pub default_interfaces: [Option<String>; 2],
}

impl Table {
    pub fn default_interface(&self, is_ipv4: bool) -> Option<&str> {
        self.default_interfaces[usize::from(!is_ipv4)].as_deref()
    }

    /// The interface of the most specific route to an address, without the default route.
    pub fn interface_for(&self, address: IpAddr) -> Option<&str> {
        let routes = self.routes.iter().filter(|route| route.range.contains(address));
        routes.min_by_key(|route| std::cmp::Reverse(route.range.prefix)).map(|route| route.interface.as_str())
    }
}

pub fn table() -> Table {
    let read = |file: &str| std::fs::read_to_string(file).unwrap_or_default();
    parse(&read("/proc/net/route"), &read("/proc/net/ipv6_route"))
}

fn parse(ipv4: &str, ipv6: &str) -> Table {
    // The kernel lists the preferred default route first only for IPv4.
    let mut ipv6 = Vec::from_iter(ipv6.lines().filter_map(parse_ipv6_route));
    ipv6.stable_sort_by_key(|(metric, _)| *metric);
    let all =
        ipv4.lines().skip(1).filter_map(parse_ipv4_route).chain(ipv6.into_iter().map(|(_, route)| route));
    let (defaults, routes): (Vec<Route>, _) = all.partition(|route| route.range.prefix == 0);
    let interface = |is_ipv4: bool| {
        defaults.iter().find(|route| route.range.address.is_ipv4() == is_ipv4).map(|it| it.interface.clone())
    };
    Table { routes, default_interfaces: [true, false].map(interface) }
}

fn parse_ipv4_route(line: &str) -> Option<Route> {
    let fields: Vec<&str> = line.split_whitespace().collect();
    let number = |index: usize| u32::from_str_radix(fields.get(index)?, 16).ok().map(u32::swap_bytes);
    let (interface, address, mask) = (fields.first()?.to_string(), number(1)?, number(7)?);
    let range = Range { address: IpAddr::V4(address.into()), prefix: mask.count_ones() as u8 };
    Some(Route { range, interface, has_gateway: number(2)? != 0 })
}

/// With its metric. The file also has the routes of the table `local`, which are left out.
fn parse_ipv6_route(line: &str) -> Option<(u128, Route)> {
    /// `RTF_LOCAL`, `RTF_ANYCAST` and `RTF_REJECT`.
    const NOT_FORWARDING: u128 = 0x8000_0000 | 0x0010_0000 | 0x0200;
    let fields: Vec<&str> = line.split_whitespace().collect();
    let number = |index: usize| u128::from_str_radix(fields.get(index)?, 16).ok();
    let address = Ipv6Addr::from(number(0)?);
    if number(8)? & NOT_FORWARDING != 0 || address.is_multicast() || address.is_unicast_link_local() {
        return None;
    }
    let range = Range { address: address.into(), prefix: u8::try_from(number(1)?).ok()? };
    Some((number(5)?, Route { range, interface: fields.get(9)?.to_string(), has_gateway: number(4)? != 0 }))
}

/// The routes that overlap these CIDRs and are not the cluster's own.
pub fn overlaps<'a>(ranges: Ranges, own: &'a Names, routes: &'a [Route]) -> impl Iterator<Item = &'a Route> {
    routes.iter().filter(move |Route { range, interface, has_gateway }| {
        let is_to_other_node =
            *has_gateway && ranges.pods.iter().any(|pods| range.prefix > pods.prefix && range.overlaps(pods));
        let is_foreign = *interface != own.bridge && !is_to_other_node && !range.is_part_of_default_route();
        is_foreign && ranges.pods.iter().chain(ranges.services.iter()).any(|cidr| range.overlaps(cidr))
    })
}

/// A route of another cluster that overlaps these CIDRs. A cluster created while this one is down cannot know
/// that they are taken.
pub fn of_other_cluster<'a>(ranges: Ranges, own: &'a Names, routes: &'a [Route]) -> Option<&'a Route> {
    overlaps(ranges, own, routes)
        .find(|route| route.interface.starts_with(own.all_bridges.trim_end_matches('*')))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_routing_table_is_read() {
        let parse = |table: &str| parse(table, "");
        let table = "Iface\tDestination\tGateway \tFlags\tRefCnt\tUse\tMetric\tMask\t\tMTU\tWindow\tIRTT\n\
                     eth0\t00000000\t0102A8C0\t0003\t0\t0\t0\t00000000\t0\t0\t0\n\
                     cni0\t0000F40A\t00000000\t0001\t0\t0\t0\t0000FFFF\t0\t0\t0\n\
                     junk\n";
        let got: Vec<String> =
            parse(table).routes.iter().map(|r| format!("{} {}", r.interface, r.range)).collect();
        assert_eq!(got, ["cni0 10.244.0.0/16"]);
        let interface = |address: [u8; 4]| parse(table).interface_for(address.into()).map(str::to_owned);
        assert_eq!([[10, 244, 0, 9], [10, 96, 0, 1]].map(interface), [Some("cni0".to_owned()), None]);
        assert_eq!(parse(table).default_interface(true), Some("eth0"));
    }

    #[test]
    fn the_ipv6_table_is_read_without_local_routes() {
        let line = |(start, prefix, metric, flags, interface): (&str, &str, u8, &str, &str)| {
            format!(
                "{start:0<32} {prefix} {0:032} 00 {0:032} {metric:08x} 00000001 00000000 {flags} {interface}\n",
                0
            )
        };
        let lines = [
            ("fd000042", "40", 1, "00000001", "crt0"),
            ("fd000042", "80", 0, "80200001", "crt0"),
            ("fe80", "40", 1, "00000001", "eth0"),
            ("", "00", 9, "00000003", "wlan0"),
            ("", "00", 2, "00000003", "eth0"),
            ("", "00", 0, "00200200", "lo"),
        ];
        let table = parse("", &lines.map(line).concat());
        assert_eq!(
            Vec::from_iter(table.routes.iter().map(|route| route.range.to_string())),
            ["fd00:42::/64"]
        );
        assert_eq!([true, false].map(|is_ipv4| table.default_interface(is_ipv4)), [None, Some("eth0")]);
    }

    #[test]
    fn a_range_that_another_cluster_has_too_is_reported() {
        let ranges = settings::ip::ranges::plan(None, None, &[]).unwrap();
        let [own, other] = ["/d", "/other"].map(|root| network::cni::names(std::path::Path::new(root)));
        for (range, interface, expect) in [
            ("10.244.0.0/24", other.bridge.as_str(), true),
            ("10.96.0.0/16", other.bridge.as_str(), true),
            ("10.243.0.0/24", other.bridge.as_str(), false),
            ("10.244.0.0/24", own.bridge.as_str(), false),
            // To the pods of another node.
            ("10.244.1.0/24", "eth0", false),
        ] {
            let route =
                Route { range: range.parse().unwrap(), interface: interface.to_owned(), has_gateway: false };
            assert_eq!(of_other_cluster(ranges, &own, &[route]).is_some(), expect, "{range} {interface}");
        }
    }
}
