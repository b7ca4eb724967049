//! What the control plane does for joined nodes: it grants the permissions that they need beyond a kubelet's,
//! since every part of a joined node uses the kubelet's identity, and it approves their certificates.

use anyhow::{Context, Result};
use api::rbac::v1::{ClusterRole, ClusterRoleBinding};
use client::{Client, Kind};
use machine::configs::membership::JoinedNodesConfig;
use node_link::ca_refresh::ROOT_CA_CONFIG_MAP;
use process::world::World;
use replication::rotation_record::ANNOUNCEMENT;
use settings::Directory;
use tokio_util::sync::CancellationToken;
use tree::{Value, json};

use crate::node_roles::grant_to_nodes;
use crate::{cluster_info, node_approver};

/// The role for provisioning local volumes; see [`addons::storage_class`].
const PROVISIONERS: &str = "corten:local-path-provisioner";
/// The role for fetching the renewed CA certificate; see [`node_link::ca_refresh`].
const CA_READERS: &str = "corten:root-ca-reader";
/// The role that lets the DNS of each node read the ConfigMap `coredns-custom`.
const DNS_READERS: &str = "corten:dns-custom-reader";
/// The role that tells each node which load balancer addresses it announces.
const LEASE_READERS: &str = "corten:load-balancer-lease-reader";
/// The role that lets each node follow a key rotation.
const ROTATION_READERS: &str = "corten:key-rotation-reader";
/// The role that lets each node open its tunnels.
const TUNNEL_OPENERS: &str = "corten:node-tunnel";

/// Runs until shutdown. The client is an administrator's.
pub async fn run(
    directory: Directory,
    config: JoinedNodesConfig,
    client: Client,
    world: World,
    shutdown: CancellationToken,
) {
    if let Err(error) = grant_node_roles(&client).await {
        tracing::error!("granting permissions to joined nodes: {error:#}");
    }
    if let Err(error) = cluster_info::publish(&directory, &config, &client).await {
        tracing::error!("publishing cluster-info: {error:#}");
    }
    node_approver::run(directory, config, client, world, shutdown).await;
}

/// Lets nodes renew their client certificates and their copy of the CA, open tunnels, run the Service
/// proxy, and provision volumes.
async fn grant_node_roles(client: &Client) -> Result<()> {
    let rule = json!({"nonResourceURLs": [apiserver::proxy::node_tunnel::PATH], "verbs": ["get"]});
    grant_to_nodes(client, "", TUNNEL_OPENERS, rule).await?;
    let read = ["get", "list", "watch"];
    let role = json!({"metadata": {"name": PROVISIONERS}, "rules": [
        {"apiGroups": [""], "resources": ["persistentvolumes"],
            "verbs": ["get", "list", "watch", "create", "update", "delete"]},
        {"apiGroups": [""], "resources": ["persistentvolumeclaims"], "verbs": read},
        {"apiGroups": [""], "resources": ["persistentvolumeclaims/status"], "verbs": ["update"]},
        {"apiGroups": ["storage.k8s.io"], "resources": ["storageclasses"], "verbs": read},
    ]});
    ensure::<ClusterRole>(client, role).await?;
    let role = json!({"metadata": {"name": CA_READERS}, "rules": [
        {"apiGroups": [""], "resources": ["configmaps"], "resourceNames": [ROOT_CA_CONFIG_MAP], "verbs": ["get"]},
    ]});
    ensure::<ClusterRole>(client, role).await?;
    let renewal = "system:certificates.k8s.io:certificatesigningrequests:selfnodeclient";
    for (name, role) in [
        ("corten:node-certificate-rotation", renewal),
        ("corten:node-proxier", "system:node-proxier"),
        (PROVISIONERS, PROVISIONERS),
        (CA_READERS, CA_READERS),
    ] {
        let binding = json!({"metadata": {"name": name},
            "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": role},
            "subjects": [{"apiGroup": "rbac.authorization.k8s.io", "kind": "Group", "name": "system:nodes"}]});
        ensure::<ClusterRoleBinding>(client, binding).await?;
    }
    let rule = json!({"apiGroups": [""], "resources": ["configmaps"], "resourceNames": ["coredns-custom"], "verbs": read});
    grant_to_nodes(client, "kube-system", DNS_READERS, rule).await?;
    let rule = json!({"apiGroups": [""], "resources": ["configmaps"], "resourceNames": [ANNOUNCEMENT], "verbs": read});
    grant_to_nodes(client, "kube-system", ROTATION_READERS, rule).await?;
    let rule =
        json!({"apiGroups": ["coordination.k8s.io"], "resources": ["leases"], "verbs": ["list", "watch"]});
    grant_to_nodes(client, "kube-system", LEASE_READERS, rule).await
}

async fn ensure<K: Kind + serde::Serialize>(client: &Client, desired: Value) -> Result<()> {
    let desired = K::read(&desired.to_string())?;
    let result = match client.create(&desired).await {
        Err(error) if error.is_already_exists() => client.update(&desired).await,
        result => result,
    };
    let name = desired.metadata().name.as_deref().unwrap_or_default();
    result.map(drop).with_context(|| format!("creating {} {name}", K::KIND))
}
