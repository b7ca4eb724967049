//! The objects behind cluster IP allocation: one IPAddress per address, and the ServiceCIDRs that addresses
//! come from (KEP-1880; upstream's `registry/core/service/ipallocator`).

use std::net::IpAddr;

use apimachinery::{schema::Resource, status::Status};
use bytes::Bytes;
use ordered::StableSort;
use tree::{Value, json};

use super::node_ports;
use crate::allocator::{self, Addresses, Cidr, Reservation, family, held_addresses, held_ports};
use crate::meta;
use crate::options::WriteOptions;
use crate::state::{ApiServer, scope::Scope};
use crate::storage::{self, ExtraOperations};

/// The `managed-by` label value of the IPAddresses that this server creates and deletes.
pub const MANAGED_BY: &str = "ipallocator.k8s.io";
/// The ServiceCIDR that stands for `--service-cluster-ip-range`.
pub const DEFAULT: &str = "kubernetes";
pub const GROUP: &str = "networking.k8s.io";

/// The IPAddress and ServiceCIDR resources; `None` if they are unknown.
pub fn resources() -> Option<(&'static Resource, &'static Resource)> {
    Some((api::resource(GROUP, "v1", "ipaddresses")?, api::resource(GROUP, "v1", "servicecidrs")?))
}

/// Whether an IPAddress object exists for this address.
fn is_listed(server: &ApiServer, address: &IpAddr) -> bool {
    let Some((addresses, _)) = resources() else { return false };
    server.storage.get(addresses, "", &address.to_string()).is_ok_and(|found| found.is_some())
}

/// The ranges to allocate from.
pub fn ranges(server: &ApiServer) -> Vec<Cidr> {
    let stored = resources().map(|(_, cidrs)| server.storage.cached_all(cidrs, "")).unwrap_or_default();
    usable(stored.iter().map(|object| &**object), &server.settings.service_cidrs)
}

/// The ranges of all ServiceCIDRs that are ready and not terminating, with the default one first.
/// `configured` is used until the default exists.
fn usable<'a>(stored: impl Iterator<Item = &'a Value>, configured: &[Cidr]) -> Vec<Cidr> {
    let mut stored: Vec<&Value> = stored.collect();
    stored.stable_sort_by_key(|object| (meta::name(object) != DEFAULT, meta::name(object).to_owned()));
    let mut ranges = match stored.first() {
        Some(first) if meta::name(first) == DEFAULT => Vec::new(),
        _ => configured.to_vec(),
    };
    for object in stored.into_iter().filter(|object| is_ready(object)) {
        ranges.extend(cidrs(object).filter(|cidr| cidr.0.addr().is_ipv4() || cidr.0.prefix_len() >= 64));
    }
    ranges
}

/// `spec.cidrs`.
pub fn cidrs(object: &Value) -> impl Iterator<Item = Cidr> + '_ {
    object["spec"]["cidrs"].as_array().into_iter().flatten().filter_map(|c| c.as_str()?.parse().ok())
}

/// Without a condition it counts as ready: the controller that sets it may not run.
fn is_ready(object: &Value) -> bool {
    let conditions = object["status"]["conditions"].as_array().into_iter().flatten();
    let ready = conditions.into_iter().find(|condition| condition["type"] == "Ready");
    ready.is_none_or(|ready| ready["status"] == "True") && !meta::is_being_deleted(object)
}

/// Builds the IPAddress object for an address of this Service.
pub fn object(address: &IpAddr, namespace: &str, name: &str) -> Value {
    json!({
        "apiVersion": "networking.k8s.io/v1",
        "kind": "IPAddress",
        "metadata": {"name": address.to_string(), "labels": labels(address)},
        "spec": {"parentRef": {"resource": "services", "namespace": namespace, "name": name}},
    })
}

pub(super) fn labels(address: &IpAddr) -> Value {
    json!({
        "ipaddress.kubernetes.io/ip-family": family(address),
        "ipaddress.kubernetes.io/managed-by": MANAGED_BY,
    })
}

/// The operations that join a Service's transaction: create the IPAddresses that it takes, and delete those
/// that it releases.
///
/// # Errors
/// 500 if encoding fails.
pub fn extra_write_operations(
    scope: &Scope<'_>,
    service: &Value,
    reservation: &Reservation,
) -> Result<ExtraOperations, Status> {
    let (taken, given_up) = reservation.changes();
    let mut beside = ExtraOperations::default();
    let Some((resource, _)) = resources() else { return Ok(beside) };
    for address in taken {
        let name = address.to_string();
        let mut object = object(address, meta::namespace(service), meta::name(service));
        meta::fill_system_fields(&mut object, scope.server.clock.now(), &*scope.server.entropy);
        // Upstream creates it through the loopback client.
        let own = Scope {
            user_agent: "kube-apiserver",
            verb: "create",
            resource,
            subresource: "",
            kind: &resource.kind,
            namespace: "",
            name: &name,
            ..*scope
        };
        own.manage_fields(None, &mut object, &WriteOptions::default());
        beside.create.push((storage::key(resource, "", &name)?, storage::encode(resource, &mut object)?));
    }
    let (ports, ports_given_up) = reservation.port_changes();
    for port in allocator::with_service(ports) {
        beside.create.push((node_ports::key(*port), node_ports::value()?));
    }
    beside.delete = keys(resource, given_up, ports_given_up);
    Ok(beside)
}

/// The keys that are deleted together with a Service.
pub fn extra_delete_keys(service: &Value) -> Vec<Bytes> {
    resources()
        .map(|(resource, _)| keys(resource, &held_addresses(service), &held_ports(service)))
        .unwrap_or_default()
}

fn keys(resource: &Resource, addresses: &[IpAddr], ports: &[u16]) -> Vec<Bytes> {
    let objects =
        addresses.iter().filter_map(|address| storage::key(resource, "", &address.to_string()).ok());
    objects.chain(allocator::with_service(ports).iter().copied().map(node_ports::key)).collect()
}

/// Runs `allocate` with a view of the stored allocations.
pub fn with_stored_allocations<T>(server: &ApiServer, allocate: impl FnOnce(&Addresses<'_>) -> T) -> T {
    let listed = |address: &IpAddr| is_listed(server, address);
    let port_listed = |port| node_ports::is_listed(server, port);
    allocate(&Addresses { ranges: ranges(server), listed: &listed, port_listed: &port_listed })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn which_ranges() {
        let cidr = |name: &str, cidrs: &[&str], rest: Value| {
            let mut object = json!({"metadata": {"name": name}, "spec": {"cidrs": cidrs}, "status": {}});
            object["status"]["conditions"] = rest;
            object
        };
        let ready = json!([{"type": "Ready", "status": "True"}]);
        let not = json!([{"type": "Ready", "status": "False"}]);
        let mut going = cidr("b", &["10.3.0.0/24"], ready.clone());
        going["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:00Z");
        let all = [
            cidr("a", &["10.1.0.0/24", "fd00::/112"], ready.clone()),
            cidr("aa", &["10.2.0.0/24", "fd00::/48"], Value::Null),
            going,
            cidr("c", &["10.4.0.0/24"], not),
            cidr("kubernetes", &["10.9.0.0/24"], ready),
        ];
        let configured: Vec<Cidr> = vec!["10.8.0.0/24".parse().unwrap()];
        for (stored, expect) in [
            (&all[..], "10.9.0.0/24 10.1.0.0/24 fd00::/112 10.2.0.0/24"),
            (&all[..1], "10.8.0.0/24 10.1.0.0/24 fd00::/112"),
            (&[], "10.8.0.0/24"),
        ] {
            let got: Vec<String> = usable(stored.iter(), &configured).iter().map(Cidr::to_string).collect();
            assert_eq!(got.join(" "), expect);
        }
    }
}
