//! Finds the endpoints of a Service's port.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use api::core::v1::{self, Service};
use api::intstr::IntOrString;
use client::Object as _;
use ordered::CollectOrdered;
use ring::digest::{SHA256, digest};

use super::external_names::ExternalNames;
use super::{References, Warning};
use crate::model::{Endpoint, Port, Protocol, ServicePort};

/// The prefix of Traefik's annotations on a Service.
const TRAEFIK: &str = "traefik.ingress.kubernetes.io/service.";
const TRAEFIK_SCHEME: &str = "traefik.ingress.kubernetes.io/service.serversscheme";

/// The Service of a Gateway's backend, and its port.
pub fn find_port(
    target: &ServicePort,
    references: &References,
) -> Result<(Arc<Service>, v1::ServicePort), String> {
    let service = find_service(target, references)?;
    if external_name(&service).is_some() {
        return Err(format!(
            "the Service {} is of type ExternalName, which only an Ingress may use",
            service.name()
        ));
    }
    let port = own_port(&service, &target.port).ok_or_else(|| no_such_port(target))?.clone();
    Ok((service, port))
}

fn find_service(target: &ServicePort, references: &References) -> Result<Arc<Service>, String> {
    let service = references.services.get_key(&target.service);
    service.ok_or_else(|| format!("the Service {} does not exist", target.service.name))
}

pub fn external_name(service: &Service) -> Option<&str> {
    let spec = service.spec.as_ref().filter(|spec| spec.type_.as_deref() == Some("ExternalName"))?;
    Some(spec.external_name.as_deref().unwrap_or_default())
}

fn no_such_port(target: &ServicePort) -> String {
    let port = match &target.port {
        Port::Number(number) => format!("TCP port {number}"),
        Port::Name(name) => format!("TCP port {name}"),
        Port::Udp(number) => format!("UDP port {number}"),
    };
    format!("the Service {} has no {port}", target.service.name)
}

fn ports<'a>(service: &'a Service, protocol: &'static str) -> impl Iterator<Item = &'a v1::ServicePort> {
    let ports = service.spec.iter().flat_map(|spec| spec.ports.iter().flatten());
    ports.filter(move |port| port.protocol.as_deref().unwrap_or("TCP") == protocol)
}

fn own_port<'a>(service: &'a Service, port: &Port) -> Option<&'a v1::ServicePort> {
    match port {
        Port::Number(number) => ports(service, "TCP").find(|it| it.port == *number),
        Port::Name(name) => ports(service, "TCP").find(|it| it.name.as_ref() == Some(name)),
        Port::Udp(number) => ports(service, "UDP").find(|it| it.port == *number),
    }
}

/// As in ingress-nginx, an Ingress may also name a `targetPort`.
fn ingress_port<'a>(service: &'a Service, port: &Port) -> Option<&'a v1::ServicePort> {
    let target = match port {
        Port::Number(number) => IntOrString::Int(*number),
        Port::Name(name) => IntOrString::String(name.clone()),
        Port::Udp(_) => return own_port(service, port),
    };
    own_port(service, port)
        .or_else(|| ports(service, "TCP").find(|it| it.target_port.as_ref() == Some(&target)))
}

/// Whether both name one port of an existing Service, perhaps in different ways.
pub fn is_same_port(first: &ServicePort, second: &ServicePort, references: &References) -> bool {
    let service = references.services.get_key(&first.service).filter(|_| first.service == second.service);
    service.is_some_and(|service| {
        let port = ingress_port(&service, &first.port);
        port.is_some() && port == ingress_port(&service, &second.port)
    })
}

/// An ExternalName Service need not list its ports.
fn external_port(listed: Option<&v1::ServicePort>, port: &Port) -> Option<u16> {
    let number = match (listed, port) {
        (Some(v1::ServicePort { target_port: Some(IntOrString::Int(number @ 1..)), .. }), _) => *number,
        (Some(listed), _) => listed.port,
        (None, Port::Number(number)) => *number,
        (None, Port::Name(_) | Port::Udp(_)) => return None,
    };
    u16::try_from(number).ok()
}

pub fn app_protocol(port: &v1::ServicePort) -> Protocol {
    let name = port.app_protocol.as_deref().unwrap_or_default();
    Protocol { http2: name == "kubernetes.io/h2c", tls: ["kubernetes.io/wss", "https"].contains(&name) }
}

/// Traefik's annotation has precedence over `appProtocol`. Its other annotations are reported.
fn protocol(service: &Service, port: Option<&v1::ServicePort>, warnings: &mut Vec<Warning>) -> Protocol {
    let mut protocol = port.map(app_protocol).unwrap_or_default();
    for (key, value) in service.metadata.annotations.iter().flatten().filter(|it| it.0.starts_with(TRAEFIK)) {
        let scheme = key.eq_ignore_ascii_case(TRAEFIK_SCHEME).then(|| value.trim().to_ascii_lowercase());
        if let Some(scheme @ ("http" | "https" | "h2c")) = scheme.as_deref() {
            protocol = Protocol { http2: scheme == "h2c", tls: scheme == "https" };
            continue;
        }
        let problem = if scheme.is_some() { "must be http, https or h2c" } else { "is not supported" };
        let name = service.name();
        let message = format!("the annotation {key} of the Service {name} {problem}, and has no effect");
        warnings.push(Warning::new("UnsupportedAnnotation", message));
    }
    protocol
}

/// The endpoints of a name that belongs to no Service.
pub fn of_external_name(name: &str, port: &Port, external_names: &ExternalNames) -> Vec<Endpoint> {
    let addresses = external_names.addresses(name).0.into_iter();
    let addresses =
        addresses.filter_map(|address| Some(SocketAddr::new(address, external_port(None, port)?)));
    let endpoint =
        |address| Endpoint { address, id: format!("{name} {address}"), protocol: Protocol::default() };
    addresses.map(endpoint).collect()
}

/// `listeners` are the Ingress's own addresses.
pub fn resolve(
    target: &ServicePort,
    references: &References,
    listeners: &[SocketAddr],
    external_names: &ExternalNames,
) -> (Vec<Endpoint>, Vec<Warning>) {
    let invalid = |message: String| (Vec::new(), vec![Warning::new("InvalidBackend", message)]);
    let service = match find_service(target, references) {
        Ok(service) => service,
        Err(message) => return invalid(message),
    };
    let port = ingress_port(&service, &target.port);
    let (addresses, problem) = match (external_name(&service), port) {
        (Some(name), _) => {
            let Some(number) = external_port(port, &target.port) else {
                return invalid(no_such_port(target));
            };
            let (addresses, problem) = external_names.addresses(name);
            let problem =
                problem.map(|it| format!("the Service {} is an ExternalName, {it}", service.name()));
            (addresses.into_iter().map(|address| SocketAddr::new(address, number)).collect_set(), problem)
        }
        (None, Some(port)) => slice_addresses(target, &service, port, references, listeners),
        (None, None) => return invalid(no_such_port(target)),
    };
    let mut warnings = Vec::from_iter(problem.map(|message| Warning::new("InvalidBackend", message)));
    let protocol = protocol(&service, port, &mut warnings);
    // Salted, so that a cookie does not reveal the pod's address.
    let salt = service.metadata.uid.as_deref().unwrap_or_default();
    let endpoint = |address: SocketAddr| {
        let sum = digest(&SHA256, format!("{salt} {address}").as_bytes());
        Endpoint { address, id: hex::encode(&sum.as_ref()[..12]), protocol }
    };
    (addresses.into_iter().map(endpoint).collect(), warnings)
}

/// The ready endpoints or, as in kube-proxy, those that still serve while they terminate if none is ready. Also
/// returns why one was refused.
fn slice_addresses(
    target: &ServicePort,
    service: &Service,
    port: &v1::ServicePort,
    references: &References,
    listeners: &[SocketAddr],
) -> (BTreeSet<SocketAddr>, Option<String>) {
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
                    Some(format!("the Service {name} has the endpoint {text:?}; refused are {kinds}"))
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
    (if ready.is_empty() { terminating } else { ready }, refused)
}

/// The proxy runs in the host's network, where these would lead to the host's private ports or to a cloud's
/// metadata service.
pub fn is_allowed(address: IpAddr) -> bool {
    let is_special = match address {
        IpAddr::V4(address) => address.is_link_local() || address.is_broadcast() || address.octets()[0] == 0,
        IpAddr::V6(address) => address.is_unicast_link_local() || address.is_unspecified(),
    };
    !(is_special || address.is_loopback() || address.is_multicast())
}
