//! Reads the routing table, to find the CIDRs that this machine already uses.

use std::net::IpAddr;

use network::cni::Names;

use super::ranges::{Range, Ranges};

pub struct Route {
    pub range: Range,
    pub interface: String,
    pub has_gateway: bool,
}

/// The kernel's IPv4 routes.
pub struct Table {
    /// All except default routes.
    pub routes: Vec<Route>,
    /// The interface of the default route.
    pub default_interface: Option<String>,
}

impl Table {
    /// The interface of the most specific route to an address, without the default route.
    pub fn interface_for(&self, address: IpAddr) -> Option<&str> {
        let IpAddr::V4(address) = address else { return None };
        let routes = self.routes.iter().filter(|route| route.range.overlaps(Range { address, prefix: 32 }));
        routes.min_by_key(|route| std::cmp::Reverse(route.range.prefix)).map(|route| route.interface.as_str())
    }
}

pub fn table() -> Table {
    parse(&std::fs::read_to_string("/proc/net/route").unwrap_or_default())
}

fn parse(table: &str) -> Table {
    let (defaults, routes): (Vec<Route>, _) = table
        .lines()
        .skip(1)
        .filter_map(|line| {
            let fields: Vec<&str> = line.split_whitespace().collect();
            let number = |index: usize| u32::from_str_radix(fields.get(index)?, 16).ok().map(u32::swap_bytes);
            let (interface, address, mask) = (fields.first()?.to_string(), number(1)?, number(7)?);
            let range = Range { address: address.into(), prefix: mask.count_ones() as u8 };
            Some(Route { range, interface, has_gateway: number(2)? != 0 })
        })
        .partition(|route| route.range.prefix == 0);
    // The kernel lists the preferred default route first.
    Table { routes, default_interface: defaults.into_iter().next().map(|route| route.interface) }
}

/// The routes that overlap these CIDRs and are not the cluster's own.
pub fn overlaps<'a>(ranges: Ranges, own: &'a Names, routes: &'a [Route]) -> impl Iterator<Item = &'a Route> {
    routes.iter().filter(move |Route { range, interface, has_gateway }| {
        let is_to_other_node =
            *has_gateway && range.prefix > ranges.pods.prefix && range.overlaps(ranges.pods);
        let is_foreign = *interface != own.bridge && !is_to_other_node && !range.is_part_of_default_route();
        is_foreign && (range.overlaps(ranges.pods) || range.overlaps(ranges.services))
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
        let table = "Iface\tDestination\tGateway \tFlags\tRefCnt\tUse\tMetric\tMask\t\tMTU\tWindow\tIRTT\n\
                     eth0\t00000000\t0102A8C0\t0003\t0\t0\t0\t00000000\t0\t0\t0\n\
                     cni0\t0000F40A\t00000000\t0001\t0\t0\t0\t0000FFFF\t0\t0\t0\n\
                     junk\n";
        let got: Vec<String> =
            parse(table).routes.iter().map(|r| format!("{} {}", r.interface, r.range)).collect();
        assert_eq!(got, ["cni0 10.244.0.0/16"]);
        let interface = |address: [u8; 4]| parse(table).interface_for(address.into()).map(str::to_owned);
        assert_eq!([[10, 244, 0, 9], [10, 96, 0, 1]].map(interface), [Some("cni0".to_owned()), None]);
        assert_eq!(parse(table).default_interface.as_deref(), Some("eth0"));
    }

    #[test]
    fn a_range_that_another_cluster_has_too_is_told() {
        let ranges = crate::cluster::ranges::plan(None, None, &[]).unwrap();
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
