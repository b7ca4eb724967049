//! `kubeadm join`. Everything is read and checked before the first file is written.

use anyhow::{Context, Result, bail, ensure};
use api::core::v1::Node as NodeObject;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use client::{Access, Client, Secret};
use serde_json::json;
use settings::join_token::JoinToken;

use crate::config::{Cluster, InitConfiguration, Node, split_endpoint, url};
use crate::flags::Join;
use crate::host::{self, Host, PKI_DIR, kubeconfig_path, require_root, wait_for};
use crate::members::Members;
use crate::runtime::Runtime;
use crate::shared_keys::{self, CertificateKey};
use crate::{certificates, discovery, init, kubelet, manifests, objects, preflight};

pub async fn run(flags: Join, host: &Host) -> Result<()> {
    require_root("join")?;
    let token = JoinToken::from_bearer(&flags.token)?;
    let (endpoint, port) = split_endpoint(&flags.endpoint)?;
    let key = flags.node.certificate_key.as_deref().map(CertificateKey::parse).transpose()?;
    ensure!(
        flags.control_plane || (key.is_none() && flags.node.apiserver_bind_port.is_none()),
        "--certificate-key and --apiserver-bind-port need --control-plane"
    );
    let node = Node::new(&flags.node, InitConfiguration::default()).await?;
    let kubelet_flags = kubelet::flags(&node, flags.control_plane)?;

    println!("[discovery] Verifying the cluster at {}", flags.endpoint);
    let first = url(endpoint, port.unwrap_or(6443));
    let info = discovery::discover(&first, &token, &flags.discovery_token_ca_cert_hash).await?;
    let client = host::client(Access {
        server: info.server.clone(),
        certificate_authority: Some(Secret::Inline(info.authority.clone().into_bytes())),
        token: Some(Secret::Inline(token.bearer().into_bytes())),
        ..Access::default()
    })?;
    objects::wait_for_configuration(&client).await?;
    let cluster = objects::read_cluster(&client, host, flags.control_plane).await?;
    ensure!(
        !flags.control_plane || !cluster.control_plane_endpoint.is_empty(),
        "no control plane can join: the cluster was created without --control-plane-endpoint"
    );
    let kubelet_config = objects::read_kubelet_config(&client).await?;

    println!("[preflight] Checking this machine");
    let control_plane = flags.control_plane.then_some(&cluster);
    preflight::check(host, &node, control_plane, &flags.node.ignore_preflight_errors)?;
    refuse_taken_name(&client, &node.name).await?;
    let runtime = Runtime::connect(&node.cri_socket).await?;
    let mut files = vec![(format!("{PKI_DIR}/ca.crt"), info.authority.clone())];
    if let Some(key) = &key {
        files = shared_keys::download(&client, key).await?;
    } else if flags.control_plane {
        for file in shared_keys::FILES {
            let is_there = host.path(PKI_DIR).join(file).exists();
            ensure!(
                is_there,
                "{PKI_DIR}/{file} is missing: give --certificate-key, or copy it from a control plane"
            );
        }
    }
    shared_keys::check_unused(host, &files)?;

    certificates::mark_provided(host)?;
    kubelet::configure(host, &node, &kubelet_flags, kubelet_config, runtime.cgroup_driver())?;
    for (path, text) in files {
        host.write(&path, &text, if path.ends_with(".key") { 0o600 } else { 0o644 })?;
    }
    // A control plane's kubelet uses its own API server, and so depends on no other machine.
    let server = if flags.control_plane { node.server() } else { info.server };
    let bootstrap = kubeconfig::render::with_credentials(
        json!({"server": server, "certificate-authority-data": STANDARD.encode(&info.authority)}),
        json!({"token": token.bearer()}),
    )?;
    let bootstrap_file = kubeconfig_path("bootstrap-kubelet.conf");
    host.write(&bootstrap_file, &bootstrap, 0o600)?;
    println!("[images] Importing the components' image");
    runtime.import_images(host, &cluster, !flags.control_plane).await?;

    println!("[kubelet-start] Starting the kubelet");
    let steps = async {
        if flags.control_plane {
            add_control_plane(host, &cluster, &node).await?;
        }
        let own = wait_for("the kubelet's certificate", async || host.client("kubelet.conf", None)).await?;
        objects::wait_for_node(&own, &node.name).await
    };
    kubelet::start_then(host, &kubelet_flags, steps).await?;
    host.remove(&bootstrap_file)?;
    println!("\nThis machine has joined the cluster as {}.", node.name);
    Ok(())
}

/// As upstream, the name of a node that is not Ready may be taken over.
async fn refuse_taken_name(client: &Client, name: &str) -> Result<()> {
    let node = match client.get::<NodeObject>("", name).await {
        Err(error) if error.is_not_found() => return Ok(()),
        found => found.context("looking for a node of the same name")?,
    };
    let conditions = node.status.and_then(|status| status.conditions).unwrap_or_default();
    if conditions.iter().any(|it| it.type_ == "Ready" && it.status == "True") {
        bail!(
            "the node {name} exists and is Ready: set another --node-name, or run `kubectl delete node {name}`"
        );
    }
    Ok(())
}

async fn add_control_plane(host: &Host, cluster: &Cluster, node: &Node) -> Result<()> {
    println!("[certs] Writing certificates and kubeconfigs");
    certificates::issue(host, cluster, node)?;
    println!("[etcd] Adding a member");
    let members = Members::discover(host, &host.client("admin.conf", None)?).await?;
    let (id, others) = members.add_learner(&node.url(manifests::ETCD_PEER_PORT)).await?;
    init::write_manifest(host, &manifests::etcd(cluster, node, &others))?;
    members.promote(id).await?;
    println!("[control-plane] Starting the control plane");
    init::write_control_plane(host, cluster, node)?;
    let admin = host.client("admin.conf", Some(&node.server()))?;
    init::wait_for_api_server(&admin).await?;
    objects::mark_control_plane(&admin, &node.name).await
}
