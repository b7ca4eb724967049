//! The built-in pod network for the nodes that have joined with kubeadm, as a DaemonSet. A label selects them.
//!
//! The pod uses its kubelet's credentials, as the network of any other node does. A service account would have
//! to be allowed to publish a WireGuard key on every Node.

use anyhow::{Context, Result};
use api::apps::v1::DaemonSet;
use client::{Client, Patch};
use machine::configs::network_pod::{CNI_DIR, NetworkPodConfig, STATE_DIR};
use settings::join_token::NAMESPACE;
use tree::{Value, json};

pub const LABEL: &str = "corten.dev/pod-network";
const NAME: &str = "corten-pod-network";

/// Creates or updates the DaemonSet. Without a configuration, it deletes it.
pub async fn apply(client: &Client, config: Option<&NetworkPodConfig>) -> Result<()> {
    let Some(config) = config else {
        return match client.delete::<DaemonSet>(NAMESPACE, NAME, &client::background()).await {
            Err(error) if error.is_not_found() => Ok(()),
            deleted => deleted.with_context(|| format!("deleting the DaemonSet {NAME}")),
        };
    };
    let patch = Patch::Apply { object: daemon_set(config)?, field_manager: "corten".to_owned(), force: true };
    let applied = client.patch::<DaemonSet>(NAMESPACE, NAME, &patch).await;
    applied.map(drop).with_context(|| format!("applying the DaemonSet {NAME}"))
}

fn daemon_set(config: &NetworkPodConfig) -> Result<Value> {
    let paths = [
        ("state", STATE_DIR, "DirectoryOrCreate", false),
        ("cni", CNI_DIR, "DirectoryOrCreate", false),
        ("xtables-lock", "/run/xtables.lock", "FileOrCreate", false),
        ("kubeconfig", "/etc/kubernetes/kubelet.conf", "File", true),
        ("certificate", "/var/lib/kubelet/pki", "Directory", true),
    ];
    let volumes =
        paths.map(|(name, path, kind, _)| json!({"name": name, "hostPath": {"path": path, "type": kind}}));
    let mounts = paths
        .map(|(name, path, _, read_only)| json!({"name": name, "mountPath": path, "readOnly": read_only}));
    let field =
        |name: &str, path: &str| json!({"name": name, "valueFrom": {"fieldRef": {"fieldPath": path}}});
    let config = format!("--config={}", serde_json::to_string(config)?);
    let container = json!({
        "name": kubeadm::POD_NETWORK,
        "image": kubeadm::add_on_image(kubeadm::POD_NETWORK),
        "imagePullPolicy": "Never",
        "command": ["corten", "pod-network", "--node-name=$(NODE_NAME)", "--node-ip=$(NODE_IP)", config],
        "env": [field("NODE_NAME", "spec.nodeName"), field("NODE_IP", "status.hostIP")],
        "resources": {"requests": {"cpu": "50m", "memory": "32Mi"}},
        "securityContext": {"privileged": true},
        "terminationMessagePolicy": "FallbackToLogsOnError",
        "volumeMounts": mounts,
    });
    let mut pod = json!({
        "automountServiceAccountToken": false,
        "hostNetwork": true,
        "nodeSelector": {"kubernetes.io/os": "linux"},
        "priorityClassName": "system-node-critical",
        "tolerations": [{"operator": "Exists"}],
        "containers": [container],
        "volumes": volumes,
    });
    pod["nodeSelector"][LABEL] = json!("true");
    Ok(json!({
        "apiVersion": "apps/v1",
        "kind": "DaemonSet",
        "metadata": {"name": NAME, "labels": {"k8s-app": NAME}},
        "spec": {
            "selector": {"matchLabels": {"k8s-app": NAME}},
            "template": {"metadata": {"labels": {"k8s-app": NAME}}, "spec": pod},
        },
    }))
}
