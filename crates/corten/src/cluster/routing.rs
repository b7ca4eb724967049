//! Which address ranges this machine uses, by its routing table.

use network::cni::Names;

use super::ranges::{Range, Ranges};

pub struct Route {
    pub range: Range,
    interface: String,
}

/// The kernel's IPv4 routes.
pub struct Table {
    /// All but the default ones.
    pub routes: Vec<Route>,
    /// The interface of the default route.
    pub way_out: Option<String>,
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
            Some(Route { range, interface })
        })
        .partition(|route| route.range.prefix == 0);
    // Of several the kernel lists the best first.
    Table { routes, way_out: defaults.into_iter().next().map(|route| route.interface) }
}

/// What to tell the user if another cluster has a part of these ranges. One that is made while this one is down cannot
/// know that they are taken.
pub fn clash(ranges: Ranges, own: &Names, routes: &[Route]) -> Option<String> {
    let bridges = own.all_bridges.trim_end_matches('*');
    let Route { range, interface } = routes
        .iter()
        .filter(|route| route.interface.starts_with(bridges) && route.interface != own.bridge)
        .find(|route| route.range.overlaps(ranges.pods) || route.range.overlaps(ranges.services))?;
    Some(format!(
        "another cluster on this machine uses {range} too (on its bridge {interface}), so pods and Services may not \
         be reached: end one of the two with corten down, or make one anew with another --cluster-cidr and \
         --service-cluster-ip-range"
    ))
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
        assert_eq!(parse(table).way_out.as_deref(), Some("eth0"));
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
            let route = Route { range: range.parse().unwrap(), interface: interface.to_owned() };
            let told = clash(ranges, &own, &[route]);
            assert_eq!(told.is_some(), expect, "{range} {interface}");
            assert!(told.is_none_or(|told| told.contains(range)));
        }
    }
}
