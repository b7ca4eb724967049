//! Finds the endpoints of a Service's port.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use api::core::v1::{self, Service};
use ring::digest::{SHA256, digest};

use super::{References, Warning};
use crate::model::{Endpoint, Port, ServicePort};

/// The Service of a backend, and its port.
pub fn find_port(
    target: &ServicePort,
    references: &References,
) -> Result<(Arc<Service>, v1::ServicePort), String> {
    let problem = |text: &str| format!("the Service {} {text}", target.service.name);
    let service = references.services.get_key(&target.service).ok_or_else(|| problem("does not exist"))?;
    if service.spec.as_ref().is_some_and(|spec| spec.type_.as_deref() == Some("ExternalName")) {
        return Err(problem("is of type ExternalName, which is refused as a backend"));
    }
    let ports = service.spec.iter().flat_map(|spec| spec.ports.iter().flatten());
    let mut ports = ports.filter(|port| port.protocol.as_deref().is_none_or(|it| it == "TCP"));
    let (port, text) = match &target.port {
        Port::Number(number) => (ports.find(|port| port.port == *number), number.to_string()),
        Port::Name(name) => (ports.find(|port| port.name.as_ref() == Some(name)), name.clone()),
    };
    let port = port.ok_or_else(|| problem(&format!("has no TCP port {text}")))?.clone();
    Ok((service, port))
}

/// The ready endpoints or, as in kube-proxy, those that still serve while they terminate if none is ready.
/// `listeners` are the Ingress's own addresses.
pub fn resolve(
    target: &ServicePort,
    references: &References,
    listeners: &[SocketAddr],
) -> (Vec<Endpoint>, Option<Warning>) {
    let warning = |message: String| Some(Warning::new("InvalidBackend", message));
    let (service, port) = match find_port(target, references) {
        Ok(found) => found,
        Err(message) => return (Vec::new(), warning(message)),
    };
    let (name, port_name) = (&target.service.name, port.name.as_deref().unwrap_or_default());

    let (mut ready, mut terminating, mut refused) = (BTreeSet::new(), BTreeSet::new(), None);
    // A dual-stack Service lists each pod in both families.
    let families = service.spec.as_ref().and_then(|spec| spec.ip_families.as_deref()).unwrap_or_default();
    let has_slice = |family: &String| {
        references.slices_of(&target.service).into_iter().any(|it| it.address_type == *family)
    };
    let secondary = families.get(1).filter(|_| has_slice(&families[0]));
    for slice in references.slices_of(&target.service) {
        if secondary == Some(&slice.address_type) {
            continue;
        }
        let port =
            slice.ports.iter().flatten().find(|port| port.name.as_deref().unwrap_or_default() == port_name);
        let Some(port) = port.and_then(|port| u16::try_from(port.port?).ok()) else { continue };
        for endpoint in slice.endpoints.iter().flatten() {
            let Some(text) = endpoint.addresses.first() else { continue };
            let address = text.parse().ok().map(|ip: IpAddr| SocketAddr::new(ip.to_canonical(), port));
            let Some(address) = address.filter(|it| is_allowed(it.ip()) && !listeners.contains(it)) else {
                let kinds = "names, loopback and link-local addresses, and the Ingress itself";
                refused = refused.or_else(|| {
                    warning(format!("the Service {name} has the endpoint {text:?}; refused are {kinds}"))
                });
                continue;
            };
            let conditions = endpoint.conditions.clone().unwrap_or_default();
            if conditions.ready.unwrap_or(true) {
                ready.insert(address);
            } else if conditions.serving == Some(true) && conditions.terminating == Some(true) {
                terminating.insert(address);
            }
        }
    }
    // Salted, so that a cookie does not reveal the pod's address.
    let salt = service.metadata.uid.as_deref().unwrap_or_default();
    let endpoint = |address: SocketAddr| {
        let sum = digest(&SHA256, format!("{salt} {address}").as_bytes());
        Endpoint { address, id: hex::encode(&sum.as_ref()[..12]) }
    };
    let addresses = if ready.is_empty() { terminating } else { ready };
    (addresses.into_iter().map(endpoint).collect(), refused)
}

/// The proxy runs in the host's network, where these would lead to the host's private ports or to a cloud's
/// metadata service.
fn is_allowed(address: IpAddr) -> bool {
    let is_special = match address {
        IpAddr::V4(address) => address.is_link_local() || address.is_broadcast() || address.octets()[0] == 0,
        IpAddr::V6(address) => address.is_unicast_link_local() || address.is_unspecified(),
    };
    !(is_special || address.is_loopback() || address.is_multicast())
}
