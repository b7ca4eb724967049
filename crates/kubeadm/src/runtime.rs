//! The container runtime: its cgroup driver, and the images that a node needs.

use anyhow::{Context, Result, ensure};
use cri::containerd::Images;
use oci::components::{self, LOCAL_REPOSITORY, PAUSE_IMAGES, UPSTREAM_REPOSITORY};
use serde_json::Value;

use crate::config::Cluster;
use crate::host::{Host, KUBELET_DIR};
use crate::manifests::COMPONENTS;

/// Where the archive is stored until it is imported.
pub const ARCHIVE: &str = "kubeadm-images.tar";

pub struct Runtime {
    pub client: cri::Client,
    /// containerd's CRI configuration.
    config: Value,
    nft: std::path::PathBuf,
}

impl Runtime {
    pub async fn connect(socket: &str) -> Result<Runtime> {
        let client = cri::Client::lazy(socket)?;
        let remedy = || {
            format!(
                "no container runtime serves the CRI at {socket}: install and start containerd, without \"cri\" in \
                 the disabled_plugins of its configuration, or set --cri-socket"
            )
        };
        let name = client.version().await.with_context(remedy)?.runtime_name;
        ensure!(
            name == "containerd",
            "{name} is not supported by corten kubeadm: use containerd, or corten up --container-runtime-endpoint"
        );
        let config = client.info().await?.get("config").and_then(|text| serde_json::from_str(text).ok());
        let nft =
            components::find_nft().context("kube-proxy's image needs the program nft: install nftables")?;
        Ok(Runtime { client, config: config.unwrap_or_default(), nft })
    }

    /// The kubelet must use the same driver, and containerd before 2.0 does not tell it.
    pub fn cgroup_driver(&self) -> &'static str {
        let containerd = &self.config["containerd"];
        let default = containerd["defaultRuntimeName"].as_str().unwrap_or("runc");
        if containerd["runtimes"][default]["options"]["SystemdCgroup"] == true {
            "systemd"
        } else {
            "cgroupfs"
        }
    }

    /// Imports this program as the image of all components.
    pub async fn import_images(&self, host: &Host, cluster: &Cluster, is_worker: bool) -> Result<()> {
        let add_ons = self.add_on_names(cluster, is_worker).await?;
        self.import(host, &[static_pod_names(cluster), add_ons].concat()).await
    }

    /// The names under which add-ons run this machine's program.
    pub async fn add_on_names(&self, cluster: &Cluster, is_worker: bool) -> Result<Vec<String>> {
        let mut names = Vec::from(components::ADD_ONS.map(components::add_on));
        // A worker needs no registry in upstream's cluster either.
        let proxy = cluster.proxy_image();
        if is_worker && cluster.image_repository == UPSTREAM_REPOSITORY {
            let is_local = |name: &String| name.starts_with(LOCAL_REPOSITORY);
            if self
                .client
                .image_status(&proxy)
                .await?
                .is_none_or(|image| image.repo_tags.iter().any(is_local))
            {
                println!("[images] {proxy} is Corten's kube-proxy on this machine");
                names.push(proxy);
            }
        }
        Ok(names)
    }

    /// Imports this program under these names, and a pause image if the runtime has none.
    pub async fn import(&self, host: &Host, names: &[String]) -> Result<()> {
        let mut images = vec![components::image(&host.program, &self.nft, names)?];
        // containerd 2 does not report its pause image: those of its releases are the candidates.
        let configured = self.config["sandboxImage"].as_str().filter(|name| !name.is_empty());
        for name in configured.map_or(PAUSE_IMAGES.to_vec(), |name| vec![name]) {
            if !name.contains('@') && self.client.image_status(name).await?.is_none() {
                images.push(oci::pause(name)?);
            }
        }
        let archive = host.path(KUBELET_DIR).join(ARCHIVE);
        std::fs::write(&archive, oci::archive::bundle(&images))
            .with_context(|| format!("writing {}", archive.display()))?;
        let imported = Images::at(self.client.path()).import(&archive).await;
        host.remove(&format!("{KUBELET_DIR}/{ARCHIVE}"))?;
        Ok(imported.map(drop)?)
    }
}

/// Empty if the cluster's images are from a registry.
pub fn static_pod_names(cluster: &Cluster) -> Vec<String> {
    COMPONENTS.iter().filter(|_| cluster.has_local_images()).map(|name| cluster.image(name)).collect()
}
