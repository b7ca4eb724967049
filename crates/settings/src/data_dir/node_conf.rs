//! `D/node.conf`, which a worker's join writes: a kubeconfig with the node's credentials, and the cluster's CIDRs in
//! an extension.

use anyhow::{Context, Result};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use pki::issue::CertKeyPair;
use serde::{Deserialize, Serialize};
use tree::{Value, json};

use crate::ip::dual_stack::NodeIps;
use crate::ip::ranges::Ranges;
use crate::options::PodNetworkMode;

/// The kubeconfig's context. Every part of the node authenticates as the kubelet.
const KUBELET: &str = "kubelet";

const EXTENSION: &str = "corten.dev/node";

/// The node's settings, which the file has in addition to its credentials.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct JoinedNode {
    pub name: String,
    pub address: NodeIps,
    pub ranges: Ranges,
    pub cluster_domain: String,
    #[serde(default = "only_mode_of_first_format")]
    pub pod_network: PodNetworkMode,
}

fn only_mode_of_first_format() -> PodNetworkMode {
    PodNetworkMode::Routes
}

pub struct NodeConf {
    pub server: String,
    pub node: JoinedNode,
    /// The cluster CA and, below, the kubelet's certificate, in PEM.
    pub authority: String,
    pub kubelet: CertKeyPair,
}

/// Renders the file. `server` is a URL.
pub fn render(server: &str, node: &JoinedNode, authority: &str, kubelet: &CertKeyPair) -> String {
    let (certificate, key) = (STANDARD.encode(&kubelet.certificate), STANDARD.encode(&kubelet.key));
    let config = json!({
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{"name": "corten", "cluster": {
            "server": server,
            "certificate-authority-data": STANDARD.encode(authority),
            "extensions": [{"name": EXTENSION, "extension": node}],
        }}],
        "users": [
            {"name": KUBELET, "user": {"client-certificate-data": certificate, "client-key-data": key}},
        ],
        "contexts": [{"name": KUBELET, "context": {"cluster": "corten", "user": KUBELET}}],
        "current-context": KUBELET,
    });
    format!("{config:#}\n")
}

/// Reads what [`render`] wrote.
pub fn read(text: &str) -> Result<NodeConf> {
    let config: Value = serde_json::from_str(text).context("node.conf is damaged")?;
    let cluster = &config["clusters"][0]["cluster"];
    let node = JoinedNode::deserialize(&cluster["extensions"][0]["extension"])
        .context("node.conf has no node settings")?;
    let pem = |data: &Value| -> Result<String> {
        let bytes = STANDARD.decode(data.as_str().unwrap_or_default()).context("decoding a certificate")?;
        String::from_utf8(bytes).context("decoding a certificate")
    };
    let kubelet = &config["users"][0]["user"];
    Ok(NodeConf {
        server: cluster["server"].as_str().context("node.conf names no server")?.to_owned(),
        node,
        authority: pem(&cluster["certificate-authority-data"])?,
        kubelet: CertKeyPair {
            certificate: pem(&kubelet["client-certificate-data"])?,
            key: pem(&kubelet["client-key-data"])?,
        },
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn written_and_read() {
        let ranges = crate::ip::ranges::plan(None, None, &[]).unwrap();
        let node = JoinedNode {
            pod_network: PodNetworkMode::None,
            name: "b".into(),
            address: "192.0.2.2".parse().unwrap(),
            ranges,
            cluster_domain: "c.local".into(),
        };
        let pair = CertKeyPair { certificate: "kubelet-crt".into(), key: "kubelet-key".into() };
        let text = render("https://192.0.2.1:6443", &node, "ca", &pair);
        let read = read(&text).unwrap();
        assert_eq!((read.server.as_str(), read.authority.as_str()), ("https://192.0.2.1:6443", "ca"));
        assert_eq!((read.node, read.kubelet.key.as_str()), (node, "kubelet-key"));
        let access = client::Access::from_kubeconfig_text(&text, "".as_ref(), None).unwrap();
        assert!(access.client_certificate == Some(client::Secret::Inline(b"kubelet-crt".to_vec())));
        assert!(super::read("{}").is_err() && super::read("apiVersion: v1").is_err());
    }
}
