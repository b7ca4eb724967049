//! kube-proxy for the nodes that have joined with kubeadm, which expects a DaemonSet to run it. Other nodes have
//! the proxy in their own process, so a label selects these. A cluster without any gets no such objects.

use anyhow::{Context, Result};
use api::apps::v1::DaemonSet;
use client::Client;
use machine::configs::membership::JoinedNodesConfig;
use settings::join_token::NAMESPACE;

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
