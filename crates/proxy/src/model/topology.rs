//! Topology-aware routing: selects the endpoints that a node prefers, by the hints in EndpointSlices
//! (KEP-2433, KEP-4444, KEP-3015). The controller interprets a Service's settings; the proxy uses only the
//! hints.

use super::Endpoint;

/// Of the endpoints that the `Cluster` policy may use: those hinted for this node, or else for its zone, or
/// else all. The result is empty only if `usable` is.
pub(super) fn preferred<'a>(mut usable: Vec<&'a Endpoint>, node: &str, zone: &str) -> Vec<&'a Endpoint> {
    // Terminating endpoints are the last resort, so their hints are ignored.
    if usable.iter().all(|e| e.ready) && !narrow(&mut usable, |e| &e.for_nodes, node) {
        narrow(&mut usable, |e| &e.for_zones, zone);
    }
    usable
}

/// Keeps the endpoints that are hinted for `name` if the hints are usable, and returns whether they are.
/// While some endpoints have no hints, the few that do would get all the traffic.
fn narrow(endpoints: &mut Vec<&Endpoint>, hints: fn(&Endpoint) -> &Vec<String>, name: &str) -> bool {
    let ours = |e: &Endpoint| hints(e).iter().any(|hint| hint == name);
    let follow = endpoints.iter().all(|e| !hints(e).is_empty()) && endpoints.iter().any(|e| ours(e));
    if follow {
        endpoints.retain(|e| ours(e));
    }
    follow
}
