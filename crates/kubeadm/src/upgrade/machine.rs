//! Reads back what `init` or `join` was told about this machine.

use std::net::SocketAddr;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use client::Client;
use serde_json::Value;

use crate::config::{DEFAULT_CRI_SOCKET, Node, socket_url};
use crate::host::{self, Host, KUBELET_CONFIG, KUBELET_FLAGS, kubeconfig_path, read_kubeconfig};
use crate::{kubelet, manifests};

pub struct Machine {
    pub name: String,
    pub cri_socket: String,
    pub kubelet_flags: Vec<String>,
    /// `None` on a worker.
    pub control_plane: Option<Node>,
}

impl Machine {
    pub fn read(host: &Host) -> Result<Machine> {
        ensure!(
            host.path(KUBELET_FLAGS).exists(),
            "kubeadm has not set this machine up ({KUBELET_FLAGS} is missing)"
        );
        let kubelet_flags = kubelet::saved_flags(host)?;
        let flag = |name: &str| kubelet_flags.iter().rev().find_map(|flag| flag.strip_prefix(name));
        let name = match flag("--hostname-override=") {
            Some(name) => name.to_owned(),
            None => linux::sysinfo::hostname()?.to_lowercase(),
        };
        let config = read_yaml(host, KUBELET_CONFIG)?;
        let socket = flag("--container-runtime-endpoint=").or(config["containerRuntimeEndpoint"].as_str());
        let cri_socket = socket_url(socket.filter(|socket| !socket.is_empty()).unwrap_or(DEFAULT_CRI_SOCKET));
        let mut machine = Machine { name, cri_socket, kubelet_flags, control_plane: None };
        if manifests::COMPONENTS.iter().any(|name| host.path(&manifests::path(name)).exists()) {
            machine.control_plane = Some(machine.read_control_plane(host)?);
        }
        Ok(machine)
    }

    fn read_control_plane(&self, host: &Host) -> Result<Node> {
        let path = manifests::path("kube-apiserver");
        let pod = read_yaml(host, &path)?;
        let endpoint = pod["metadata"]["annotations"][manifests::ENDPOINT_ANNOTATION].as_str();
        let endpoint: SocketAddr = (endpoint.and_then(|text| text.parse().ok()))
            .with_context(|| format!("{path} lacks the annotation {}", manifests::ENDPOINT_ANNOTATION))?;
        Ok(Node {
            name: self.name.clone(),
            address: endpoint.ip(),
            port: endpoint.port(),
            cri_socket: self.cri_socket.clone(),
            kubelet_args: Vec::new(),
            taints: None,
        })
    }

    /// A control plane asks its own API server, so that every response shows that this one works.
    pub fn client(&self, host: &Host, kubeconfig: Option<&Path>) -> Result<Client> {
        let default =
            kubeconfig_path(if self.control_plane.is_some() { "admin.conf" } else { "kubelet.conf" });
        let mut access = read_kubeconfig(kubeconfig.unwrap_or(&host.path(&default)))?;
        access.server = self.control_plane.as_ref().map_or(access.server, Node::server);
        host::client(access)
    }
}

pub fn read_yaml(host: &Host, path: &str) -> Result<Value> {
    crate::yaml::from_str(&host.read(path)?).with_context(|| format!("reading {path}"))
}
