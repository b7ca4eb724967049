//! Which endpoints a node prefers, by the hints in EndpointSlices (KEP-2433, KEP-4444, KEP-3015). What a Service
//! asks for is the controller's to read; the proxy goes by the hints alone.

use crate::services::Endpoint;

/// Of the endpoints that the policy `Cluster` may use, those for this node, else those for its zone, else all.
/// Never none of some.
pub(super) fn preferred<'a>(mut usable: Vec<&'a Endpoint>, node: &str, zone: &str) -> Vec<&'a Endpoint> {
    // Those that drain are the last resort, wherever they are.
    if usable.iter().all(|e| e.ready) && !narrow(&mut usable, |e| &e.for_nodes, node) {
        narrow(&mut usable, |e| &e.for_zones, zone);
    }
    usable
}

/// Keeps those that are hinted for `name`, if the hints can be followed, and says whether they can. While some
/// endpoints have none, the few that have would get all the traffic.
fn narrow(endpoints: &mut Vec<&Endpoint>, hints: fn(&Endpoint) -> &Vec<String>, name: &str) -> bool {
    let ours = |e: &Endpoint| hints(e).iter().any(|hint| hint == name);
    let follow = endpoints.iter().all(|e| !hints(e).is_empty()) && endpoints.iter().any(|e| ours(e));
    if follow {
        endpoints.retain(|e| ours(e));
    }
    follow
}
