//! Lets a node that was off when its client certificate expired request a new one.
//!
//! The expired certificate is good for nothing else, and only while the Node exists. It is refused once the node has
//! been seen after its end: the node has a newer one then, and the old one may be a stolen copy.

use std::sync::Arc;

use apimachinery::{status::Status, time};
use jiff::{SignedDuration, Timestamp};

use super::UserInfo;
use crate::authorization::node;
use crate::request::RequestInfo;
use crate::storage::Storage;

/// How far a node's clock, by which it renews its Lease, may be ahead.
const CLOCK_SKEW: SignedDuration = SignedDuration::from_mins(5);

/// A node's client certificate from a trusted CA, which is valid except that it has expired.
pub(crate) struct ExpiredCertificate {
    pub user: Arc<UserInfo>,
    pub not_after: Timestamp,
}

/// Whether a renewal needs this request. A node finds a server that works by `/readyz`.
pub(crate) fn is_for_renewal(info: &RequestInfo) -> bool {
    if !info.is_resource_request {
        return info.path == "/readyz";
    }
    (&*info.api_group, &*info.resource, &*info.subresource)
        == ("certificates.k8s.io", "certificatesigningrequests", "")
        && matches!(&*info.verb, "create" | "get" | "list" | "watch")
}

impl ExpiredCertificate {
    /// The node's user, if it may renew this certificate.
    pub fn admit(self, storage: &Storage) -> Result<Arc<UserInfo>, Status> {
        let name = node::identity(&self.user).unwrap_or_default();
        let read = |group, plural, namespace| {
            api::resource(group, "v1", plural).map_or(Ok(None), |it| storage.read(it, namespace, name))
        };
        let refusal = |why: &str| {
            let remedy = "join it again with a new token";
            Status::unauthorized(&format!("the certificate of node {name} has expired, and {why}: {remedy}"))
        };
        read("", "nodes", "")?.ok_or_else(|| refusal("its Node is deleted"))?;
        let lease = read("coordination.k8s.io", "leases", "kube-node-lease")?;
        let seen = lease.and_then(|lease| time::timestamp(lease["spec"]["renewTime"].as_str()?));
        if seen.is_some_and(|seen| seen.duration_since(self.not_after) > CLOCK_SKEW) {
            return Err(refusal("the node has used a newer one"));
        }
        Ok(self.user)
    }
}
