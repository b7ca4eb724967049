//! Checks ports, CIDRs, routes and proxy variables.

use network::cni::Names;
use settings::ip::dual_stack::family_name;
use settings::ip::ranges::{self, Ranges};
use settings::{Role, SECURE_PORT};

use super::{ClusterState, Finding, NEEDS_ROOT, Target};
use crate::ip::routing::{self, Table};

pub fn examine(target: Target<'_>, table: &Table) -> Vec<Finding> {
    let mut findings = Vec::new();
    // The kubelet and the DNS take any free port, and a joined node has no API server.
    if target.settings.is_none_or(|settings| settings.role() != Role::Worker) {
        // Not tested by binding, which could take the port from a cluster that is starting.
        let read = |file| std::fs::read_to_string(file).unwrap_or_default();
        let sockets = || read("/proc/net/tcp") + &read("/proc/net/tcp6");
        let port = target.settings.map_or(SECURE_PORT, |settings| settings.secure_port);
        let is_taken = target.state == ClusterState::Running || listens(&sockets(), port);
        findings.push(port_finding(port, is_taken, target.state));
    }
    let ranges = planned_ranges(target, table);
    findings.push(match &ranges {
        Ok(_) if target.settings.is_some_and(|settings| !settings.has_own_pod_network()) => {
            Finding::skipped("CIDRs", "with --pod-network none, the CNI plugin's routes are not known")
        }
        Ok(ranges) => cidr_finding(*ranges, &network::cni::names(&target.directory.root), table),
        Err(error) => {
            Finding::error("CIDRs", error.to_string(), "`ip route` shows which networks are in use")
        }
    });
    findings.push(route_finding(table, target.settings.is_none_or(|it| it.ranges.is_primarily_ipv4())));
    findings.extend(ranges.ok().map(|ranges| proxy_finding(ranges, |name| std::env::var(name).ok())));
    findings
}

/// The cluster's CIDRs, or those that a first start without flags would choose.
pub fn planned_ranges(target: Target<'_>, table: &Table) -> anyhow::Result<Ranges> {
    match target.settings {
        Some(settings) => Ok(settings.ranges),
        None => ranges::plan(None, None, &Vec::from_iter(table.routes.iter().map(|route| route.range))),
    }
}

/// Whether `/proc/net/tcp` has a listening socket on the port.
fn listens(sockets: &str, port: u16) -> bool {
    const LISTEN: &str = "0A";
    let end = format!(":{port:04X}");
    sockets.lines().any(|line| {
        let mut fields = line.split_whitespace();
        fields.nth(1).is_some_and(|local| local.ends_with(&end)) && fields.nth(1) == Some(LISTEN)
    })
}

fn port_finding(port: u16, is_taken: bool, state: ClusterState) -> Finding {
    match (is_taken, state) {
        (_, ClusterState::Running) => Finding::ok("ports", format!("the API server has {port}")),
        (false, _) => Finding::ok("ports", format!("{port} is free for the API server")),
        (true, ClusterState::Unknown) => {
            Finding::skipped("ports", format!("to tell whether {port} is held by this cluster {NEEDS_ROOT}"))
        }
        (true, ClusterState::Stopped) => Finding::error(
            "ports",
            format!("another program listens on {port}, the port of the API server"),
            format!(
                "stop it (`sudo ss -ltnp 'sport = :{port}'` names it), or choose another port with --secure-port"
            ),
        ),
    }
}

fn cidr_finding(ranges: Ranges, own: &Names, table: &Table) -> Finding {
    const NEW_CLUSTER: &str =
        "create the cluster anew with another --cluster-cidr and --service-cluster-ip-range";
    let cidrs = format!("pods {}, Services {}", ranges.pods, ranges.services);
    if let Some(route) = routing::of_other_cluster(ranges, own, &table.routes) {
        let message = format!(
            "another cluster on this machine uses {} too (on its bridge {}), so pods and Services may not be reached",
            route.range, route.interface
        );
        return Finding::error(
            "CIDRs",
            message,
            format!("stop one of the two with `corten down`, or {NEW_CLUSTER}"),
        );
    }
    let overlaps = routing::overlaps(ranges, own, &table.routes);
    let overlaps = Vec::from_iter(overlaps.map(|route| format!("{} on {}", route.range, route.interface)));
    if overlaps.is_empty() {
        return Finding::ok("CIDRs", cidrs);
    }
    Finding::warning(
        "CIDRs",
        format!(
            "{cidrs}: they overlap the route to {}; a host there with an address in them cannot be reached",
            overlaps.join(", ")
        ),
        format!("if that network uses these addresses, {NEW_CLUSTER}"),
    )
}

fn route_finding(table: &Table, is_ipv4: bool) -> Finding {
    let mut routes = table.routes.iter().filter(|route| route.range.address.is_ipv4() == is_ipv4);
    let of_vpn = routes.find(|route| route.range.is_part_of_default_route());
    match of_vpn.map(|route| route.interface.as_str()).or(table.default_interface(is_ipv4)) {
        Some(interface) => Finding::ok("routes", format!("the default route is on {interface}")),
        None => Finding::warning(
            "routes",
            format!(
                "there is no {} default route, so pods reach only the local networks and images may not be pulled",
                family_name(is_ipv4)
            ),
            "connect the machine to a network, or import images with `corten image import`",
        ),
    }
}

/// Never shows a proxy's URL, which may hold a password.
fn proxy_finding(ranges: Ranges, variable: impl Fn(&str) -> Option<String>) -> Finding {
    const SUBJECT: &str = "HTTP proxy";
    let first_set = |names: &[&'static str]| {
        names.iter().copied().find(|name| variable(name).is_some_and(|value| !value.trim().is_empty()))
    };
    match (
        first_set(&["HTTPS_PROXY", "https_proxy", "HTTP_PROXY", "http_proxy"]),
        first_set(&["NO_PROXY", "no_proxy"]),
    ) {
        (None, _) => Finding::ok(SUBJECT, "none in the environment"),
        (Some(proxy), Some(exceptions)) => Finding::ok(SUBJECT, format!("{proxy} and {exceptions} are set")),
        (Some(proxy), None) => Finding::warning(
            SUBJECT,
            format!(
                "{proxy} is set and NO_PROXY is not, so requests to nodes, Services and local registries go to the proxy"
            ),
            format!(
                "export NO_PROXY=localhost,127.0.0.0/8,{},{},.svc and add the network of the nodes",
                ranges.pods, ranges.services
            ),
        ),
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use settings::ip::ranges::Range;

    use super::*;
    use crate::check::assert_findings;
    use crate::ip::routing::Route;

    fn table(routes: &[(&str, &str, bool)]) -> Table {
        let route = |(cidr, interface, has_gateway): &(&str, &str, bool)| {
            let (address, prefix) = cidr.split_once('/').unwrap();
            let range = Range { address: address.parse().unwrap(), prefix: prefix.parse().unwrap() };
            Route { range, interface: interface.to_string(), has_gateway: *has_gateway }
        };
        Table { routes: routes.iter().map(route).collect(), default_interfaces: [None, None] }
    }

    #[test]
    fn ports() {
        let sockets = "  sl  local_address rem_address   st\n   0: 00000000:192B 00000000:0000 0A 0\n   \
                       1: 0100007F:0050 0100007F:280A 01 0\n";
        assert_eq!([6443, 80, 10250].map(|port| listens(sockets, port)), [true, false, false]);
        for (is_taken, state, expect) in [
            (false, ClusterState::Stopped, "ok: ports: 6443 is free"),
            (true, ClusterState::Stopped, "error: ports: another program listens on 6443"),
            (true, ClusterState::Running, "ok: ports"),
            (true, ClusterState::Unknown, "skipped: ports"),
        ] {
            assert_findings(&[port_finding(6443, is_taken, state)], &[expect]);
        }
    }

    #[test]
    fn cidrs_against_routes() {
        let ranges = ranges::plan(None, None, &[]).unwrap();
        let [own, other] = ["/d", "/other"].map(|root| network::cni::names(Path::new(root)));
        for (route, expect) in [
            (
                ("10.244.0.0/24", own.bridge.as_str(), false),
                "ok: CIDRs: pods 10.244.0.0/16, Services 10.96.0.0/16",
            ),
            (("10.243.0.0/24", other.bridge.as_str(), false), "ok"),
            (("10.244.0.0/24", other.bridge.as_str(), false), "error: CIDRs: another cluster"),
            (("10.96.0.0/16", other.bridge.as_str(), false), "error: CIDRs: another cluster"),
            // To the pods of another node.
            (("10.244.1.0/24", "eth0", true), "ok"),
            (("10.244.1.0/24", "cni0", false), "warning"),
            (("0.0.0.0/1", "tun0", true), "ok"),
            (
                ("10.0.0.0/8", "tun0", true),
                "warning: CIDRs: pods 10.244.0.0/16, Services 10.96.0.0/16: they overlap the route to 10.0.0.0/8 on tun0",
            ),
        ] {
            assert_findings(&[cidr_finding(ranges, &own, &table(&[route]))], &[expect]);
        }
    }

    #[test]
    fn the_default_route() {
        let tables = [
            table(&[]),
            table(&[("0.0.0.0/1", "tun0", true)]),
            Table { default_interfaces: [Some("eth0".into()), None], ..table(&[]) },
        ];
        let expect = [
            "warning: routes",
            "ok: routes: the default route is on tun0",
            "ok: routes: the default route is on eth0",
        ];
        assert_findings(&tables.each_ref().map(|table| route_finding(table, true)), &expect);
    }

    #[test]
    fn a_proxy_without_exceptions() {
        let ranges = ranges::plan(None, None, &[]).unwrap();
        let table: [(&[&str], &str); 3] = [
            (&[], "ok"),
            (&["https_proxy"], "warning: HTTP proxy: https_proxy is set"),
            (&["HTTP_PROXY", "no_proxy"], "ok"),
        ];
        for (set, expect) in table {
            let finding =
                proxy_finding(ranges, |name| set.contains(&name).then(|| "http://user:secret@proxy".into()));
            assert!(!finding.to_string().contains("secret"));
            assert_findings(&[finding], &[expect]);
        }
    }
}
