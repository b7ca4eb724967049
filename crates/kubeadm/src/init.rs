//! `kubeadm init`, and the steps of a control plane that `join` shares.

use anyhow::{Context, Result, ensure};
use client::Client;
use pki::issue::Subject;
use serde_json::Value;

use crate::config::{Cluster, File, Node};
use crate::flags::{Init, InitCommand, Phase};
use crate::host::{Host, PKI_DIR, require_root, wait_for};
use crate::runtime::Runtime;
use crate::shared_keys::{self, CertificateKey};
use crate::{certificates, kubelet, manifests, objects, preflight, tokens};

pub async fn run(mut flags: Init, host: &Host) -> Result<()> {
    require_root("init")?;
    if let Some(InitCommand::Phase(Phase::UploadCerts { certificate_key, .. })) = &flags.phase {
        let key = CertificateKey::given_or_random(certificate_key.as_deref(), host)?;
        shared_keys::upload(host, &host.client("admin.conf", None)?, &key).await?;
        println!("[upload-certs] Using certificate key:\n{}", key.expose());
        return Ok(());
    }
    let mut file = match &flags.config {
        Some(path) => (std::fs::read_to_string(path).map_err(Into::into).and_then(|text| File::parse(&text)))
            .with_context(|| format!("reading {}", path.display()))?,
        None => File::default(),
    };
    file.init.complete_flags(&mut flags)?;
    let cluster = Cluster { build: host.build()?, ..file.cluster.with_flags(&flags)? };
    let node = Node::new(&flags.node, file.init).await?;
    let token = tokens::given_or_random(flags.token.as_deref(), host)?;
    let expiration = tokens::expiration(flags.token_ttl.as_deref().unwrap_or("24h"), host.clock.now())?;
    ensure!(
        flags.upload_certs || flags.node.certificate_key.is_none(),
        "--certificate-key needs --upload-certs"
    );
    let key = CertificateKey::given_or_random(flags.node.certificate_key.as_deref(), host)?;
    let (server, kubelet_flags) = (cluster.server(&node)?, kubelet::flags(&node, true)?);

    println!("[preflight] Checking this machine");
    preflight::check(host, &node, Some(&cluster), &flags.node.ignore_preflight_errors)?;
    let runtime = Runtime::connect(&node.cri_socket).await?;
    let driver = runtime.cgroup_driver();
    let kubelet_config = kubelet::shared_config(&cluster, file.kubelet, driver)?;
    ensure!(kubelet_config["cgroupDriver"] == driver, "cgroupDriver must be containerd's, which is {driver}");
    certificates::mark_provided(host)?;
    kubelet::configure(host, &node, &kubelet_flags, kubelet_config.clone(), driver)?;

    println!("[certs] Writing certificates and kubeconfigs");
    certificates::create_authorities(host)?;
    certificates::issue(host, &cluster, &node)?;
    let super_admin = Subject::client("kubernetes-super-admin", &["system:masters"]);
    certificates::write_kubeconfig(host, &cluster, "super-admin.conf", &server, &super_admin)?;
    let kubelet_user = Subject::client(&format!("system:node:{}", node.name), &["system:nodes"]);
    certificates::write_kubeconfig(host, &cluster, "kubelet.conf", &node.server(), &kubelet_user)?;

    println!("[images] Importing the components' image");
    runtime.import_images(host, &cluster, false).await?;
    write_manifest(host, &manifests::etcd(&cluster, &node, &[]))?;
    write_control_plane(host, &cluster, &node)?;

    println!("[kubelet-start] Starting the kubelet and the control plane");
    // The local API server: a load balancer may not send traffic here yet.
    let admin = host.client("super-admin.conf", Some(&node.server()))?;
    let authority = host.read(&format!("{PKI_DIR}/ca.crt"))?;
    let steps = async {
        wait_for_api_server(&admin).await?;
        println!("[upload-config] Storing the configuration, roles and add-ons");
        objects::prepare_joins(&admin, &cluster, &kubelet_config, &server, &authority).await?;
        tokens::create(&admin, &token, expiration, "The token of kubeadm init").await?;
        if flags.upload_certs {
            shared_keys::upload(host, &admin, &key).await?;
        }
        objects::create_addons(&admin, &cluster, &server, file.proxy).await?;
        objects::mark_control_plane(&admin, &node.name).await
    };
    kubelet::start_then(host, &kubelet_flags, steps).await?;

    println!("\nThe control plane is running. Next, install a pod network (CNI):\n");
    println!("  export KUBECONFIG=/etc/kubernetes/admin.conf\n  kubectl apply -f NETWORK.yaml");
    if !flags.skip_token_print {
        let join = tokens::join_command(&server, &token, &authority)?;
        if flags.upload_certs && !cluster.control_plane_endpoint.is_empty() {
            println!("\nTo add a control plane within two hours (the key opens the cluster's CA keys):\n");
            println!("  {join} --control-plane --certificate-key {}", key.expose());
        }
        println!("\nTo add a worker:\n\n  {join}");
    }
    Ok(())
}

pub fn write_manifest(host: &Host, pod: &Value) -> Result<()> {
    write_manifest_text(
        host,
        pod["metadata"]["name"].as_str().unwrap_or_default(),
        &crate::yaml::to_string(pod)?,
    )
}

pub fn write_manifest_text(host: &Host, name: &str, text: &str) -> Result<()> {
    // The kubelet would run a temporary file in its directory, unless that is hidden.
    let hidden = manifests::path(&format!(".{name}"));
    host.write(&hidden, text, 0o600)?;
    let path = manifests::path(name);
    linux::file::rename_durably(&host.path(&hidden), &host.path(&path))
        .with_context(|| format!("writing {path}"))
}

pub fn control_plane_pods(host: &Host, cluster: &Cluster, node: &Node) -> [Value; 3] {
    let public_cas: Vec<&str> =
        manifests::CA_DIRECTORIES.into_iter().filter(|it| host.path(it).is_dir()).collect();
    manifests::control_plane(cluster, node, &public_cas)
}

pub fn write_control_plane(host: &Host, cluster: &Cluster, node: &Node) -> Result<()> {
    control_plane_pods(host, cluster, node).iter().try_for_each(|pod| write_manifest(host, pod))
}

/// Waits until the API server is ready, and has created its namespaces.
pub async fn wait_for_api_server(admin: &Client) -> Result<()> {
    wait_for("the API server", async || {
        let response = admin.raw(http::Request::get("/readyz").body(Default::default())?).await?;
        ensure!(response.status().is_success(), "/readyz responds with {}", response.status());
        for name in ["kube-system", "kube-public"] {
            admin.get::<api::core::v1::Namespace>("", name).await?;
        }
        Ok(())
    })
    .await
}
