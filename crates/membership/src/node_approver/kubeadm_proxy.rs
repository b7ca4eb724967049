//! kube-proxy for the nodes that have joined with kubeadm, which expects a DaemonSet to run it. Other nodes have
//! the proxy in their own process, so a label selects these. A cluster without any gets no such objects.

use anyhow::{Context, Result};
use api::apps::v1::DaemonSet;
use api::core::v1::Node;
use client::{Client, Patch};
use kubeadm::token::NAMESPACE;
use machine::configs::membership::JoinedNodesConfig;
use tree::json;

pub const LABEL: &str = "corten.dev/kube-proxy";

/// An existing DaemonSet `kube-proxy` stays as it is: it may be the user's, or have their changes.
pub async fn create(client: &Client, config: &JoinedNodesConfig) -> Result<()> {
    match client.get::<DaemonSet>(NAMESPACE, "kube-proxy").await {
        Err(error) if error.is_not_found() => {}
        found => return found.map(drop).context("reading the DaemonSet kube-proxy"),
    }
    let server = format!("https://{}", config.public_endpoint);
    kubeadm::create_proxy_for_label(client, &server, &config.ranges.pods.to_string(), LABEL).await
}

pub async fn label(client: &Client, node: &str) -> Result<()> {
    let mut patch = json!({"metadata": {"labels": {}}});
    patch["metadata"]["labels"][LABEL] = json!("true");
    let patched = client.patch::<Node>("", node, &Patch::Merge(patch)).await;
    patched.map(drop).with_context(|| format!("labelling the Node {node}"))
}
