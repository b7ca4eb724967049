//! What a machine with a token reads before it has a certificate: Corten's node settings, and the ConfigMaps
//! that upstream's `kubeadm join` needs. Tokens may create CSRs, but are not bound to upstream's `nodeclient`
//! role, which would let them take any node's name; [`crate::node_approver`] decides instead.

use anyhow::{Context, Result};
use api::core::v1::ConfigMap;
use apimachinery::version::GIT_VERSION;
use client::{Client, Patch};
use machine::configs::membership::JoinedNodesConfig;
use machine::node_settings::{NODE_SETTINGS, NodeSettings, SETTINGS_KEY};
use settings::Directory;
use settings::join_token::{K3S_GROUP, KUBEADM_GROUP, NAMESPACE, NODE_GROUP};
use tree::{Value, json};

use crate::node_roles::grant;

/// Applies the ConfigMaps and the permissions to read them. The client is an administrator's.
pub async fn publish(directory: &Directory, config: &JoinedNodesConfig, client: &Client) -> Result<()> {
    let ca = process::text::read(&directory.authority())?;
    for (namespace, name, key, text) in config_maps(config, &ca)? {
        let mut object = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}});
        object["data"] = tree::to_value(ordered::btree_map([(key, text)]))?;
        // kubeadm's ConfigMaps stay as they are if the user or kubeadm has written them.
        let patch = Patch::Apply { object, field_manager: "corten".to_owned(), force: name == NODE_SETTINGS };
        match client.patch::<ConfigMap>(namespace, name, &patch).await {
            Err(error) if error.is_conflict() => {}
            applied => drop(applied.with_context(|| format!("applying the ConfigMap {name}"))?),
        }
    }
    let read = |names: Value| json!({"apiGroups": [""], "resources": ["configmaps"], "resourceNames": names, "verbs": ["get"]});
    let everyone = ["system:unauthenticated", "system:authenticated"];
    grant(
        client,
        "kube-public",
        "corten:cluster-info-reader",
        &everyone,
        json!([read(json!(["cluster-info"]))]),
    )
    .await?;
    let follow = json!({"apiGroups": [""], "resources": ["configmaps"], "resourceNames": [NODE_SETTINGS], "verbs": ["list", "watch"]});
    let rules = json!([read(json!([NODE_SETTINGS, "kubeadm-config", "kubelet-config"])), follow]);
    grant(
        client,
        NAMESPACE,
        "corten:node-settings-reader",
        &[NODE_GROUP, KUBEADM_GROUP, K3S_GROUP, "system:nodes"],
        rules,
    )
    .await?;
    let rules = json!([
        {"apiGroups": ["certificates.k8s.io"], "resources": ["certificatesigningrequests"],
            "verbs": ["create", "get", "list", "watch"]},
        // kubeadm looks whether its name is taken.
        {"apiGroups": [""], "resources": ["nodes"], "verbs": ["get"]},
    ]);
    grant(client, "", "corten:node-bootstrapper", &[NODE_GROUP, KUBEADM_GROUP, K3S_GROUP], rules).await
}

/// Each as namespace, name, key and value.
fn config_maps(
    config: &JoinedNodesConfig,
    ca: &str,
) -> Result<[(&'static str, &'static str, &'static str, String); 4]> {
    let (ranges, domain) = (config.ranges, &config.cluster_domain);
    let (pod_network, disabled) = (Some(config.pod_network), config.disabled_on_all_nodes.clone());
    let own = serde_json::to_string(&NodeSettings {
        ranges,
        cluster_domain: domain.clone(),
        pod_network,
        disabled,
    })?;
    let server = config.public_endpoint;
    let kubeconfig = kubeconfig::render::cluster_info(&format!("https://{server}"), ca);
    let cluster = format!(
        "apiVersion: kubeadm.k8s.io/v1beta4\nkind: ClusterConfiguration\nkubernetesVersion: {}\n\
         networking:\n  dnsDomain: {domain}\n  podSubnet: {}\n  serviceSubnet: {}\n",
        GIT_VERSION.split(['+', '-']).next().unwrap_or_default(),
        ranges.pods,
        ranges.services
    );
    // Unlike kubeadm's, this API server verifies the kubelets' serving certificates.
    let kubelet = format!(
        "apiVersion: kubelet.config.k8s.io/v1beta1\nkind: KubeletConfiguration\n\
         clusterDNS: [\"{}\"]\nclusterDomain: {domain}\nserverTLSBootstrap: true\n\
         rotateCertificates: true\nstaticPodPath: /etc/kubernetes/manifests\n\
         authentication:\n  x509:\n    clientCAFile: /etc/kubernetes/pki/ca.crt\n",
        ranges.dns_address()
    );
    Ok([
        (NAMESPACE, NODE_SETTINGS, SETTINGS_KEY, own),
        ("kube-public", "cluster-info", "kubeconfig", kubeconfig),
        (NAMESPACE, "kubeadm-config", "ClusterConfiguration", cluster),
        (NAMESPACE, "kubelet-config", "kubelet", kubelet),
    ])
}
