//! The API objects that `init` creates, under upstream's names: configuration, roles and add-ons.

use anyhow::{Context, Result, ensure};
use api::apps::v1::DaemonSet;
use api::core::v1::{ConfigMap, Node};
use apimachinery::version::UPSTREAM;
use client::{Client, Gvr, Patch};
use oci::components::{DNS, UPSTREAM_REPOSITORY, add_on};
use serde_json::{Map, Value, json};
use settings::join_token::KUBEADM_GROUP as BOOTSTRAPPERS;

use crate::config::{Cluster, File, PROXY_VERSION};
use crate::host::{Host, wait_for};

const RBAC: &str = "rbac.authorization.k8s.io/v1";
pub const SYSTEM: &str = "kube-system";
const NODES: &str = "system:nodes";
const SERVICE_ACCOUNT_DIR: &str = "/var/run/secrets/kubernetes.io/serviceaccount";

/// Creates or updates an object by server-side apply.
pub async fn apply(admin: &Client, object: &Value) -> Result<()> {
    let text = |pointer| object.pointer(pointer).and_then(Value::as_str).unwrap_or_default();
    let (kind, namespace, name) = (text("/kind"), text("/metadata/namespace"), text("/metadata/name"));
    let (group, version) = text("/apiVersion").split_once('/').unwrap_or(("", text("/apiVersion")));
    let resource = admin.dynamic(&Gvr::new(group, version, format!("{}s", kind.to_lowercase())));
    let object: tree::Value = serde_json::from_value(object.clone())?;
    let patch = Patch::Apply { object, field_manager: "kubeadm".to_owned(), force: true };
    resource
        .patch_metadata(namespace, name, &patch)
        .await
        .with_context(|| format!("writing the {kind} {name}"))?;
    Ok(())
}

async fn apply_all(admin: &Client, objects: impl IntoIterator<Item = Value>) -> Result<()> {
    for object in objects {
        apply(admin, &object).await?;
    }
    Ok(())
}

fn config_map(namespace: &str, name: &str, data: Value) -> Value {
    json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name, "namespace": namespace}, "data": data})
}

fn subject(kind: &str, name: &str) -> Value {
    match kind {
        "ServiceAccount" => json!({"kind": kind, "name": name, "namespace": SYSTEM}),
        _ => json!({"kind": kind, "name": name}),
    }
}

fn cluster_binding(name: &str, role: &str, subject: Value) -> Value {
    json!({
        "apiVersion": RBAC, "kind": "ClusterRoleBinding", "metadata": {"name": name},
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": role},
        "subjects": [subject],
    })
}

/// A Role and its binding, for reading one object.
fn reader(namespace: &str, role: &str, resource: &str, name: &str, subjects: Vec<Value>) -> [Value; 2] {
    let metadata = json!({"name": role, "namespace": namespace});
    let rule = json!({"apiGroups": [""], "resources": [resource], "resourceNames": [name], "verbs": ["get"]});
    let reference = json!({"apiGroup": "rbac.authorization.k8s.io", "kind": "Role", "name": role});
    [
        json!({"apiVersion": RBAC, "kind": "Role", "metadata": metadata, "rules": [rule]}),
        json!({"apiVersion": RBAC, "kind": "RoleBinding", "metadata": metadata, "roleRef": reference, "subjects": subjects}),
    ]
}

/// Lets groups read one object in `kube-system`.
pub async fn allow_reading(
    admin: &Client,
    role: &str,
    resource: &str,
    name: &str,
    groups: &[&str],
) -> Result<()> {
    let subjects = groups.iter().map(|group| subject("Group", group)).collect();
    apply_all(admin, reader(SYSTEM, role, resource, name, subjects)).await
}

/// Stores what joining machines read, and grants what they need. `authority` is the CA certificate.
pub async fn prepare_joins(
    admin: &Client,
    cluster: &Cluster,
    kubelet: &Value,
    server: &str,
    authority: &str,
) -> Result<()> {
    store_cluster(admin, cluster).await?;
    let objects = [
        config_map(SYSTEM, "kubelet-config", json!({"kubelet": crate::yaml::to_string(kubelet)?})),
        config_map(
            "kube-public",
            "cluster-info",
            json!({"kubeconfig": kubeconfig::render::cluster_info(server, authority)}),
        ),
    ];
    apply_all(admin, objects).await?;
    grant_roles(admin).await
}

pub async fn store_cluster(admin: &Client, cluster: &Cluster) -> Result<()> {
    apply(admin, &config_map(SYSTEM, "kubeadm-config", json!({"ClusterConfiguration": cluster.to_yaml()?})))
        .await
}

/// Grants what administrators, the API server and joining machines need.
pub async fn grant_roles(admin: &Client) -> Result<()> {
    let requests = "system:certificates.k8s.io:certificatesigningrequests";
    let rule = json!({"apiGroups": [""], "resources": ["nodes"], "verbs": ["get"]});
    let group = |name| subject("Group", name);
    let objects = [
        cluster_binding("kubeadm:cluster-admins", "cluster-admin", group("kubeadm:cluster-admins")),
        cluster_binding(
            "kubeadm:apiserver-kubelet-client",
            "system:kubelet-api-admin",
            subject("User", "kube-apiserver-kubelet-client"),
        ),
        json!({"apiVersion": RBAC, "kind": "ClusterRole", "metadata": {"name": "kubeadm:get-nodes"}, "rules": [rule]}),
        cluster_binding("kubeadm:get-nodes", "kubeadm:get-nodes", group(BOOTSTRAPPERS)),
        cluster_binding("kubeadm:kubelet-bootstrap", "system:node-bootstrapper", group(BOOTSTRAPPERS)),
        cluster_binding(
            "kubeadm:node-autoapprove-bootstrap",
            &format!("{requests}:nodeclient"),
            group(BOOTSTRAPPERS),
        ),
        cluster_binding(
            "kubeadm:node-autoapprove-certificate-rotation",
            &format!("{requests}:selfnodeclient"),
            group(NODES),
        ),
    ];
    apply_all(admin, objects).await?;
    for (role, name) in
        [("kubeadm:nodes-kubeadm-config", "kubeadm-config"), ("kubeadm:kubelet-config", "kubelet-config")]
    {
        allow_reading(admin, role, "configmaps", name, &[BOOTSTRAPPERS, NODES]).await?;
    }
    let (role, anyone) = ("kubeadm:bootstrap-signer-clusterinfo", vec![subject("User", "system:anonymous")]);
    apply_all(admin, reader("kube-public", role, "configmaps", "cluster-info", anyone)).await
}

/// One entry of a ConfigMap in `kube-system`.
pub async fn read_entry(client: &Client, name: &str, key: &str) -> Result<String> {
    let reading = || format!("reading the ConfigMap kube-system/{name}");
    let map = client.get::<ConfigMap>(SYSTEM, name).await.with_context(reading)?;
    map.data
        .and_then(|mut data| data.remove(key))
        .with_context(|| format!("it has no {key}"))
        .with_context(reading)
}

/// Waits until the server responds to a request for the cluster's configuration, be it with a refusal. A load
/// balancer may still send requests to a server that is down.
pub async fn wait_for_configuration(client: &Client) -> Result<()> {
    wait_for("the API server", async || match client.get::<ConfigMap>(SYSTEM, "kubeadm-config").await {
        Err(error) if matches!(error.code(), 0 | 429 | 500..) => Err(error.into()),
        _ => Ok(()),
    })
    .await
}

/// A worker needs only the images' names, so it also joins a cluster with settings that are not supported.
pub async fn read_cluster(client: &Client, host: &Host, is_control_plane: bool) -> Result<Cluster> {
    let text = read_entry(client, "kubeadm-config", "ClusterConfiguration").await?;
    let read = || {
        if is_control_plane {
            return File::parse(&text)?.cluster.complete();
        }
        let all: Value = crate::yaml::from_str(&text)?;
        let kubernetes_version = all["kubernetesVersion"].as_str().unwrap_or_default().to_owned();
        let named = all["imageRepository"].as_str().filter(|name| !name.is_empty());
        let image_repository = named.unwrap_or(UPSTREAM_REPOSITORY).to_owned();
        Cluster { kubernetes_version, image_repository, ..Cluster::default() }.complete()
    };
    Ok(Cluster { build: host.build()?, ..read().context("reading the cluster's configuration")? })
}

pub async fn read_kubelet_config(client: &Client) -> Result<Value> {
    let text = read_entry(client, "kubelet-config", "kubelet").await?;
    let config: Map<String, Value> =
        crate::yaml::from_str(&text).context("reading the cluster's kubelet configuration")?;
    Ok(config.into())
}

/// Waits until the kubelet has registered its node.
pub async fn wait_for_node(client: &Client, name: &str) -> Result<()> {
    wait_for("the kubelet to register its node", async || Ok(client.get::<Node>("", name).await.map(drop)?))
        .await
}

/// Sets the labels that a kubelet may not set itself. It has registered the node with the taint.
pub async fn mark_control_plane(admin: &Client, name: &str) -> Result<()> {
    wait_for_node(admin, name).await?;
    let labels = json!({
        "node-role.kubernetes.io/control-plane": "",
        "node.kubernetes.io/exclude-from-external-load-balancers": "",
    });
    apply(admin, &json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": name, "labels": labels}}))
        .await
}

/// Creates kube-proxy and the DNS, unless they are disabled. `proxy` has the user's proxy settings.
pub async fn create_addons(
    admin: &Client,
    cluster: &Cluster,
    server: &str,
    proxy: Map<String, Value>,
) -> Result<()> {
    let network = &cluster.networking;
    if !cluster.proxy.disabled {
        create_proxy(admin, &cluster.proxy_image(), server, &network.pod_subnet, proxy, None).await?;
    }
    if !cluster.dns.disabled {
        let role = "corten:cluster-dns";
        apply(admin, &cluster_binding(role, role, subject("ServiceAccount", DNS))).await?;
        let text = include_str!("objects/dns.yaml")
            .replace("@IMAGE@", &add_on(DNS))
            .replace("@ADDRESS@", &cluster.service_address(10)?.to_string())
            .replace("@DOMAIN@", &network.dns_domain)
            .replace(
                "@CIDRS@",
                format!("{},{}", network.service_subnet, network.pod_subnet).trim_end_matches(','),
            );
        apply_all(admin, crate::yaml::documents(&text)?).await?;
    }
    Ok(())
}

/// Gives kube-proxy the cluster's version. Local images keep their name, and each node replaces its own. Nothing
/// else changes, so the user's edits stay.
pub async fn upgrade_proxy(admin: &Client, cluster: &Cluster) -> Result<()> {
    let container = tree::json!({"name": "kube-proxy", "image": cluster.proxy_image()});
    let patch = Patch::Strategic(tree::json!({"spec": {"template": {"spec": {"containers": [container]}}}}));
    match admin.patch::<DaemonSet>(SYSTEM, "kube-proxy", &patch).await {
        Err(error) if error.is_not_found() => Ok(()),
        patched => patched.map(drop).context("updating the DaemonSet kube-proxy"),
    }
}

/// Creates upstream's kube-proxy for the nodes on which `label` is `true`.
pub async fn create_proxy_for_label(
    admin: &Client,
    server: &str,
    pod_cidrs: &str,
    label: &str,
) -> Result<()> {
    // As on the cluster's other nodes, the machine's conntrack limit stays.
    let settings = Map::from_iter([("conntrack".to_owned(), json!({"maxPerCore": 0}))]);
    let image = format!("{UPSTREAM_REPOSITORY}/kube-proxy:{UPSTREAM}");
    create_proxy(admin, &image, server, pod_cidrs, settings, Some(label)).await
}

async fn create_proxy(
    admin: &Client,
    image: &str,
    server: &str,
    pod_cidrs: &str,
    proxy: Map<String, Value>,
    label: Option<&str>,
) -> Result<()> {
    if proxy.get("mode").is_some_and(|mode| mode == "ipvs") {
        eprintln!("warning: Kubernetes has deprecated the proxy mode ipvs; use nftables");
    }
    let mut config = json!({
        "apiVersion": PROXY_VERSION, "kind": "KubeProxyConfiguration", "mode": "nftables", "clusterCIDR": pod_cidrs,
    });
    proxy.into_iter().for_each(|(name, value)| config[name] = value);
    let connection = &mut config["clientConnection"];
    ensure!(connection.is_null() || connection.is_object(), "clientConnection must be an object");
    connection["kubeconfig"] = "/var/lib/kube-proxy/kubeconfig.conf".into();
    let kubeconfig = kubeconfig::render::with_credentials(
        json!({"server": server, "certificate-authority": format!("{SERVICE_ACCOUNT_DIR}/ca.crt")}),
        json!({"tokenFile": format!("{SERVICE_ACCOUNT_DIR}/token")}),
    )?;
    let data = json!({"config.conf": crate::yaml::to_string(&config)?, "kubeconfig.conf": kubeconfig});
    let binding = cluster_binding(
        "kubeadm:node-proxier",
        "system:node-proxier",
        subject("ServiceAccount", "kube-proxy"),
    );
    apply_all(admin, [config_map(SYSTEM, "kube-proxy", data), binding]).await?;
    allow_reading(admin, "kube-proxy", "configmaps", "kube-proxy", &[BOOTSTRAPPERS]).await?;
    let text = include_str!("objects/kube-proxy.yaml").replace("@IMAGE@", image);
    let mut objects: Vec<Value> = crate::yaml::documents(&text)?;
    if let Some((label, set)) = label.zip(objects.last_mut()) {
        set["spec"]["template"]["spec"]["nodeSelector"][label] = "true".into();
    }
    apply_all(admin, objects).await
}
