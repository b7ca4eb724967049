//! Serves a Service port with chains of its own, named `KIND/NAMESPACE/NAME/PROTOCOL/PORT`.
//!
//! `cluster` and `local` balance over the endpoints of that traffic policy. `external` precedes them for traffic to
//! node ports, external IPs and load balancer IPs, and `firewall` precedes that for `loadBalancerSourceRanges`. With
//! session affinity each endpoint also has a chain and a set of clients ([`affinity`]).

use std::net::SocketAddr;

use super::{Entrance, Planner, SERVICE, affinity, chain, element, frontend_key};
use crate::model::{FrontendKind, Policy, Protocol, Route};
use crate::ruleset::Table;

impl Planner<'_> {
    /// Adds the chains of a port that has endpoints, and the elements that lead to them.
    pub(super) fn serve_with_own_chains(&self, route: &Route<'_>, table: &mut Table) {
        let (ip, port, suffix) = (self.ip(), route.port, route.name());
        for (kind, targets) in [("cluster", &route.cluster), ("local", &route.local)] {
            if !targets.is_empty() {
                let rules = match route.affinity {
                    Some(seconds) => {
                        affinity::spread(self.family, &suffix, port.protocol, seconds, targets, table)
                    }
                    None => vec![self.spread(port.protocol, targets)],
                };
                chain(table, &format!("{kind}/{suffix}"), rules);
            }
        }
        if port.externally_accessible() {
            let local = (!route.local.is_empty()).then(|| balance(Policy::Local, &suffix));
            let rules = self.external(port.external, &balance(Policy::Cluster, &suffix), local.as_deref());
            chain(table, &format!("external/{suffix}"), rules);
        }
        let sources = self.ranges(&port.load_balancer_sources);
        if let Some(sources) = sources.as_ref().filter(|_| !port.load_balancer_ips.is_empty()) {
            let rules = vec![format!("{ip} saddr != {sources} drop"), format!("goto external/{suffix}")];
            chain(table, &format!("firewall/{suffix}"), rules);
        }
        for frontend in &route.frontends {
            let verdict = match frontend.kind {
                FrontendKind::ClusterIp if route.targets(frontend.policy).is_empty() => continue,
                FrontendKind::ClusterIp => balance(frontend.policy, &suffix),
                FrontendKind::LoadBalancerIp if sources.is_some() => format!("goto firewall/{suffix}"),
                _ => format!("goto external/{suffix}"),
            };
            element(table, &Entrance::of(frontend).name(SERVICE), frontend_key(route, frontend), verdict);
        }
    }

    /// One rule that translates to a random one of `targets`.
    fn spread(&self, protocol: Protocol, targets: &[SocketAddr]) -> String {
        let ip = self.ip();
        if let [target] = targets {
            return format!("meta l4proto {protocol} dnat to {target}");
        }
        let entries = targets
            .iter()
            .enumerate()
            .map(|(i, target)| format!("{i} : {} . {}", target.ip(), target.port()));
        format!(
            "meta l4proto {protocol} dnat {ip} addr . port to numgen random mod {} map {{ {} }}",
            targets.len(),
            Vec::from_iter(entries).join(", ")
        )
    }
}

fn balance(policy: Policy, suffix: &str) -> String {
    format!("goto {}/{suffix}", if policy == Policy::Local { "local" } else { "cluster" })
}
