//! One machine's settings: an `InitConfiguration`, merged with the flags.

use std::net::{IpAddr, SocketAddr};

use anyhow::{Context, Result, ensure};
use api::core::v1::Taint;
use apimachinery::names::is_dns1123_subdomain;
use serde::Deserialize;
use settings::join_token::KUBEADM_GROUP;

use super::{Argument, DEFAULT_CRI_SOCKET};
use crate::flags::{Init, NodeFlags};

const DEFAULT_PORT: u16 = 6443;

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct InitConfiguration {
    #[serde(rename = "localAPIEndpoint")]
    local_api_endpoint: LocalEndpoint,
    node_registration: Registration,
    bootstrap_tokens: Vec<BootstrapToken>,
    timeouts: Option<serde_json::Value>,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct BootstrapToken {
    token: Option<String>,
    ttl: Option<String>,
    groups: Vec<String>,
    usages: Vec<String>,
}

impl std::fmt::Debug for BootstrapToken {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("BootstrapToken")
    }
}

impl InitConfiguration {
    /// Fills in the flags that were not given, and refuses values that are not supported.
    pub fn complete_flags(&mut self, flags: &mut Init) -> Result<()> {
        if let Some(mut first) = self.bootstrap_tokens.pop() {
            first.usages.sort();
            ensure!(
                self.bootstrap_tokens.is_empty()
                    && first.groups.iter().all(|group| group == KUBEADM_GROUP)
                    && (first.usages.is_empty() || first.usages == ["authentication", "signing"]),
                "bootstrapTokens can only have one token, with the default groups and usages"
            );
            flags.token = flags.token.take().or(first.token);
            flags.token_ttl = flags.token_ttl.take().or(first.ttl);
        }
        let registration = &mut self.node_registration;
        flags.node.ignore_preflight_errors.append(&mut registration.ignore_preflight_errors);
        ensure!(
            registration.image_pull_policy.as_deref().is_none_or(|policy| policy == "IfNotPresent"),
            "imagePullPolicy can only be IfNotPresent"
        );
        if self.timeouts.is_some() {
            eprintln!("warning: timeouts has no effect: each step waits for up to four minutes");
        }
        if registration.image_pull_serial == Some(false) {
            eprintln!("warning: imagePullSerial has no effect: the kubelet pulls the images");
        }
        Ok(())
    }
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
struct LocalEndpoint {
    advertise_address: Option<IpAddr>,
    bind_port: Option<u16>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
struct Registration {
    name: Option<String>,
    cri_socket: Option<String>,
    kubelet_extra_args: Vec<Argument>,
    taints: Option<Vec<Taint>>,
    ignore_preflight_errors: Vec<String>,
    image_pull_policy: Option<String>,
    image_pull_serial: Option<bool>,
}

/// This machine's own settings.
#[derive(Clone, Debug)]
pub struct Node {
    pub name: String,
    pub address: IpAddr,
    pub port: u16,
    pub cri_socket: String,
    pub kubelet_args: Vec<Argument>,
    /// `None` means the default of the node's role.
    pub taints: Option<Vec<Taint>>,
}

impl Node {
    /// Flags override the file, which overrides what the machine tells.
    pub async fn new(flags: &NodeFlags, file: InitConfiguration) -> Result<Node> {
        let InitConfiguration { local_api_endpoint: endpoint, node_registration: registration, .. } = file;
        let name = match flags.node_name.clone().or(registration.name) {
            Some(name) => name,
            None => linux::sysinfo::hostname()?.to_lowercase(),
        };
        ensure!(
            is_dns1123_subdomain(&name).is_empty(),
            "the node name {name:?} is not a DNS name: set --node-name"
        );
        let given = flags.apiserver_advertise_address.or(endpoint.advertise_address);
        let address = match given.filter(|address| !address.is_unspecified()) {
            Some(address) => address,
            None => (linux::netlink::Netlink::connect()?.primary_address(true).await?)
                .context("this machine has no default route: set --apiserver-advertise-address")?,
        };
        ensure!(!address.is_loopback(), "pods and other nodes cannot reach {address}: give another address");
        let socket = flags.cri_socket.clone().or(registration.cri_socket);
        Ok(Node {
            name,
            address,
            port: flags
                .apiserver_bind_port
                .or(endpoint.bind_port)
                .filter(|port| *port != 0)
                .unwrap_or(DEFAULT_PORT),
            cri_socket: socket.map_or_else(|| DEFAULT_CRI_SOCKET.to_owned(), |socket| socket_url(&socket)),
            kubelet_args: registration.kubelet_extra_args,
            taints: registration.taints,
        })
    }

    /// The URL of this machine's API server.
    pub fn server(&self) -> String {
        self.url(self.port)
    }

    pub fn url(&self, port: u16) -> String {
        format!("https://{}", SocketAddr::new(self.address, port))
    }
}

pub fn socket_url(socket: &str) -> String {
    if socket.starts_with('/') { format!("unix://{socket}") } else { socket.to_owned() }
}
