//! The DenyServiceExternalIPs plugin rejects new external IPs on a Service (upstream
//! `plugin/pkg/admission/network/denyserviceexternalips`). Off by default.

use std::collections::HashSet;

use apimachinery::status::Status;
use tree::Value;

use super::{AdmissionAttributes, Operation, View, forbidden, is_about, items};

pub fn validate(_: &View<'_>, a: &AdmissionAttributes<'_>, service: &Value) -> Result<(), Status> {
    if !is_about(a, "", "services", "") || !matches!(a.operation, Operation::Create | Operation::Update) {
        return Ok(());
    }
    let known: HashSet<&Value> = a.old.into_iter().flat_map(|old| items(old, "/spec/externalIPs")).collect();
    if items(service, "/spec/externalIPs").all(|ip| known.contains(ip)) {
        return Ok(());
    }
    Err(forbidden(a, service, "Use of external IPs is denied by admission control"))
}
