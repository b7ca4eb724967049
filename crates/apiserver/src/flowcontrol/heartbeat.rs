//! Which requests are heartbeats. Those have their own seats, run on the urgent runtime, and go first in the store's
//! queue (docs/decisions/0049-heartbeats.md). Pure.
//!
//! A request must have a heartbeat's shape, which limits its cost, and its priority level, which a client cannot
//! choose.

use http::Method;

/// What a request of a heartbeat's shape is about. As an extension of a response: the request was a heartbeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Heartbeat {
    Lease,
    NodeStatus,
}

impl Heartbeat {
    /// `Some` for a read or write of one Lease, a read of one Node, and a write of its status.
    pub fn shape_of(method: &Method, path: &str) -> Option<Heartbeat> {
        let (reads, updates) = (method == Method::GET, matches!(*method, Method::PUT | Method::PATCH));
        let is_name = |name: &str| !name.is_empty() && !name.contains(['/', '%']);
        if let Some(rest) = path.strip_prefix("/api/v1/nodes/") {
            let matches = rest
                .strip_suffix("/status")
                .map_or(reads && is_name(rest), |name| (reads || updates) && is_name(name));
            return matches.then_some(Heartbeat::NodeStatus);
        }
        let (namespace, rest) =
            path.strip_prefix("/apis/coordination.k8s.io/v1/namespaces/")?.split_once('/')?;
        let matches = match rest.strip_prefix("leases/") {
            Some(name) => (reads || updates) && is_name(name),
            None => rest == "leases" && method == Method::POST,
        };
        (matches && is_name(namespace)).then_some(Heartbeat::Lease)
    }

    /// Whether a request of this shape is a heartbeat in this priority level. Corten's own leader election is exempt.
    pub(super) fn has_priority_in(self, level: &str) -> bool {
        match level {
            "node-high" => true,
            "leader-election" | "exempt" => self == Heartbeat::Lease,
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Heartbeat::{Lease, NodeStatus};
    use super::*;

    #[test]
    fn only_requests_for_one_lease_or_node_have_the_shape() {
        for (method, path, expect) in [
            ("PUT", "NS/leases/a", Some(Lease)),
            ("PATCH", "NS/leases/a", Some(Lease)),
            ("GET", "NS/leases/a", Some(Lease)),
            ("POST", "NS/leases", Some(Lease)),
            ("GET", "NS/leases", None),
            ("GET", "NS/leases/", None),
            ("DELETE", "NS/leases", None),
            ("DELETE", "NS/leases/a", None),
            ("PUT", "NS/leasecandidates/a", None),
            ("GET", "/apis/coordination.k8s.io/v1/watch/namespaces/n/leases/a", None),
            ("GET", "/api/v1/nodes/a", Some(NodeStatus)),
            ("PATCH", "/api/v1/nodes/a/status", Some(NodeStatus)),
            ("PATCH", "/api/v1/nodes/a", None),
            ("GET", "/api/v1/nodes", None),
            ("GET", "/api/v1/nodes/", None),
            ("GET", "/api/v1/nodes/a/proxy/status", None),
            ("GET", "/api/v1/nodes/a%2Fproxy", None),
        ] {
            let path = path.replace("NS", "/apis/coordination.k8s.io/v1/namespaces/n");
            assert_eq!(Heartbeat::shape_of(&method.parse().unwrap(), &path), expect, "{method} {path}");
        }
    }
}
