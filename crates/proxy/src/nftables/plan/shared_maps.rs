//! Serves Service ports with elements alone, so that the table's chains and sets do not grow with them.
//!
//! A set says how a frontend is served, and a map has its endpoints, each under the frontend and a slot. No element
//! leads to a chain, because the kernel would then validate all elements again.
//!
//! A rule can draw only from a fixed number of slots. So N endpoints have the slots from M on, where M is the least
//! power of two from N on. `draw/MAP` tries a random slot for each M, and only the frontend's own M can hit. It hits
//! more often than not, and each endpoint equally often. `spread/MAP` repeats that. In the end it draws from the
//! lower half of the slots, which is full.

use std::net::SocketAddr;

use super::{Entrance, Planner, chain, declare, element};
use crate::model::{Frontend, FrontendKind, Policy, Route};
use crate::ruleset::Table;

/// A power of two. Each doubling adds rules.
const MAX_ENDPOINTS: usize = 4096;
/// The shares of two endpoints differ by less than one part in two to this power.
const DRAWS: usize = 10;
/// Each frontend has a copy of the endpoints. This bounds the elements by a multiple of the Service's own size.
const MAX_COPIES: usize = 8;

/// The frontends that are cluster IPs.
const INTERNAL: &str = "internal";
/// The others, under `externalTrafficPolicy: Cluster`.
const EXTERNAL: &str = "external";
/// The others, under `Local`.
const LOCAL: &str = "local";
const ENDPOINTS: &str = "endpoints";
/// For the clients of a frontend in [`LOCAL`] that are outside the cluster.
const LOCAL_ENDPOINTS: &str = "local-endpoints";

/// Whether a port can do without chains of its own.
pub(super) fn can_serve(route: &Route<'_>) -> bool {
    let (frontends, targets) = (route.frontends.len(), route.cluster.len().max(route.local.len()));
    let has_firewall = !route.port.load_balancer_sources.is_empty()
        && route.frontends.iter().any(|frontend| frontend.kind == FrontendKind::LoadBalancerIp);
    route.affinity.is_none()
        && !has_firewall
        && targets <= MAX_ENDPOINTS
        && frontends * targets <= MAX_COPIES * (frontends + targets)
}

/// Adds the elements of a frontend whose port has endpoints.
pub(super) fn serve(route: &Route<'_>, frontend: &Frontend, key: String, table: &mut Table) {
    let entrance = Entrance::of(frontend);
    let (set, targets, local_targets): (_, _, &[SocketAddr]) = match (frontend.kind, frontend.policy) {
        (FrontendKind::ClusterIp, policy) if route.targets(policy).is_empty() => return,
        (FrontendKind::ClusterIp, policy) => (INTERNAL, route.targets(policy), &[]),
        (_, Policy::Cluster) => (EXTERNAL, &route.cluster[..], &[]),
        (_, Policy::Local) => (LOCAL, &route.cluster[..], &route.local),
    };
    for (map, targets) in [(ENDPOINTS, targets), (LOCAL_ENDPOINTS, local_targets)] {
        let map = entrance.name(map);
        for (slot, target) in (targets.len().next_power_of_two()..).zip(targets) {
            element(table, &map, format!("{key} . {slot}"), format!("{} . {}", target.ip(), target.port()));
        }
    }
    element(table, &entrance.name(set), key, String::new());
}

impl Planner<'_> {
    pub(super) fn declare_shared_maps(&self, entrance: Entrance, table: &mut Table) {
        let internal = (entrance == Entrance::Address).then_some(INTERNAL);
        for set in internal.into_iter().chain([EXTERNAL, LOCAL]) {
            declare(table, entrance.name(set), format!("type {}", self.key_type(entrance)));
        }
        // The slot's type has no name.
        let (key, ip) = (self.key(entrance), self.ip());
        for map in [ENDPOINTS, LOCAL_ENDPOINTS] {
            let declaration = format!("typeof {key} . numgen random mod 1 : {ip} daddr . th dport");
            declare(table, entrance.name(map), declaration);
        }
    }

    /// Adds the chains, and returns the rules that lead to them.
    pub(super) fn shared_chains(&self, entrance: Entrance, table: &mut Table) -> Vec<String> {
        let (key, ip) = (self.key(entrance), self.ip());
        let [to_endpoints, to_local_endpoints] = [ENDPOINTS, LOCAL_ENDPOINTS].map(|map| {
            let map = entrance.name(map);
            let draw = |first: usize, count: usize| {
                format!(
                    "dnat {ip} addr . port to {key} . numgen random mod {count} offset {first} map @{map}"
                )
            };
            let sizes = || (0..=MAX_ENDPOINTS.ilog2()).map(|exponent| 1usize << exponent);
            chain(table, &format!("draw/{map}"), sizes().map(|size| draw(size, size)).collect());
            // One or two endpoints fill all their slots.
            let last = sizes().filter(|size| *size > 2).map(|size| draw(size, size / 2));
            let draws = std::iter::repeat_n(format!("jump draw/{map}"), DRAWS);
            chain(table, &format!("spread/{map}"), draws.chain(last).collect());
            format!("goto spread/{map}")
        });
        let [internal, external, local] = [INTERNAL, EXTERNAL, LOCAL].map(|set| entrance.name(set));
        chain(table, &local, self.external(Policy::Local, &to_endpoints, Some(&to_local_endpoints)));
        chain(table, &external, self.external(Policy::Cluster, &to_endpoints, None));
        let mut rules = Vec::new();
        rules.extend((entrance == Entrance::Address).then(|| format!("{key} @{internal} {to_endpoints}")));
        rules.extend([external, local].map(|name| format!("{key} @{name} goto {name}")));
        rules
    }
}
