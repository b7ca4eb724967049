//! Looks up the backends of `nodes/proxy`, `services/proxy` and `pods/proxy`.

use std::net::IpAddr;

use apimachinery::{schema::Resource, status::Status};
use tree::Value;

use crate::proxy::{
    Backend, location,
    target::{self, Address, Target},
};
use crate::state::ApiServer;

/// The transport and address for `target`.
pub async fn backend(
    server: &ApiServer,
    of: &Resource,
    own_namespace: &str,
    target: &Target<'_>,
) -> Result<(Backend, Address), Status> {
    let storage = &server.storage;
    let stored = |plural: &str, namespace: &str, name: &str| {
        let resource = api::resource("", "v1", plural);
        let resource = resource.ok_or_else(|| Status::internal(format_args!("{plural} are not served")))?;
        storage.read(resource, namespace, name)?.ok_or_else(|| Status::not_found("", plural, name))
    };
    let mut checked = Vec::new();
    let address = match &*of.plural {
        "nodes" => {
            let (node, settings) = (stored("nodes", "", target.name)?, &server.settings);
            let (host, port) =
                location::of_node(&node, &settings.kubelet_address_types, settings.kubelet_port)?;
            checked = check_host(&host, port).await?;
            if target.port.is_empty() || target.port == port.to_string() {
                return Ok((server.kubelet_of(&node).pinned_to(checked), Address { tls: true, host, port }));
            }
            target.node(&host)?
        }
        "services" => {
            // As upstream, only a port number needs the Service.
            let service = match stored("services", own_namespace, target.name) {
                Err(status) if status.is_not_found() && target.port.parse::<u16>().is_err() => Value::Null,
                found => found?,
            };
            let slices = storage.endpoint_slices(own_namespace, target.name);
            let mut random = [0; 8];
            server.entropy.fill(&mut random);
            let pod_has = |namespace: &str, name: &str, ip: &str| {
                let pod = stored("pods", namespace, name).unwrap_or_default();
                let addresses = pod["status"]["podIPs"].as_array().cloned().unwrap_or_default();
                // Otherwise permission to write EndpointSlices in one namespace would give access to the pods of
                // all.
                namespace == own_namespace && addresses.iter().any(|address| address["ip"] == ip)
            };
            target.service(&service, &slices, usize::from_le_bytes(random), pod_has)?
        }
        _ => target.pod(&stored("pods", own_namespace, target.name)?)?,
    };
    Ok((Backend::proxy(server.settings.egress.cluster.clone(), address.tls)?.pinned_to(checked), address))
}

/// Resolves a node's host. A node reports its own address, so it must not point at one that only this machine
/// can reach.
async fn check_host(host: &str, port: u16) -> Result<Vec<IpAddr>, Status> {
    let found = tokio::net::lookup_host((host, port)).await;
    let found = found.map_err(|error| Status::bad_request(format!("lookup {host}: {error}")))?;
    let found: Vec<IpAddr> = found.map(|address| address.ip()).collect();
    match !found.is_empty() && found.iter().all(|ip| target::is_unicast(&ip.to_string())) {
        true => Ok(found),
        false => Err(Status::bad_request("address not allowed")),
    }
}
