//! Finds the ports of a node that lead to pods. They can be bound, but get no connection.

use std::net::IpAddr;

use api::core::v1::{self, ContainerPort};
use api::meta::v1::ObjectMeta;
use serde::Deserialize;

use crate::model::TransportPort;

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct Pod {
    pub metadata: ObjectMeta,
    spec: PodSpec,
}

api::stands_for!(Pod, v1::Pod);

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
struct PodSpec {
    containers: Vec<Container>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
struct Container {
    ports: Vec<ContainerPort>,
}

impl Pod {
    /// A field selector for the pods whose host ports are in force on a node. It does not begin with the node's name,
    /// since a node's saved state would take that for the kubelet's list of all its pods.
    pub fn selector(node: &str) -> String {
        format!("spec.hostNetwork=false,spec.nodeName={node},status.phase!=Succeeded,status.phase!=Failed")
    }

    /// Drops what [`Pod::host_ports`] does not read.
    pub fn trim(&mut self) {
        (self.metadata.annotations, self.metadata.labels, self.metadata.owner_references) =
            (None, None, None);
        self.spec.containers.retain(|container| container.ports.iter().any(|port| port.host_port.is_some()));
    }

    pub fn has_host_ports(&self) -> bool {
        !self.spec.containers.is_empty()
    }

    /// The ports that it takes of these addresses.
    pub fn host_ports(&self, addresses: &[IpAddr]) -> impl Iterator<Item = TransportPort> {
        let is_taken = move |port: &&ContainerPort| {
            let address = port.host_ip.as_deref().and_then(|text| text.parse::<IpAddr>().ok());
            address.is_none_or(|address| address.is_unspecified() || addresses.contains(&address))
        };
        let ports = self.spec.containers.iter().flat_map(|container| &container.ports).filter(is_taken);
        ports.filter_map(|port| TransportPort::of_api(port.protocol.as_deref(), port.host_port?))
    }
}
