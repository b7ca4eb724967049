//! The container runtime of `up` and `join`: our own containerd or the user's, and the images that it starts with.

use std::path::PathBuf;

use anyhow::{Context, Result};
use cri::containerd::{Containerd, Images, Mirror};
use network::cni;

use super::network::cni_config;
use super::node::Parts;
use crate::cluster::Directory;
use crate::cluster::directory::Settings;
use crate::cluster::preflight;

/// The image that holds a pod's namespaces open; made by this program at the first start.
pub const PAUSE: &str = "corten.local/pause:1";

/// The container runtime: ours, or one that was there before.
pub enum Runtime {
    Own(Box<cri::containerd::Handle>, Images),
    Given(String),
}

impl Runtime {
    pub fn endpoint(&self, directory: &Directory) -> String {
        match self {
            Runtime::Own(..) => format!("unix://{}", directory.containerd_socket().display()),
            Runtime::Given(endpoint) => endpoint.clone(),
        }
    }
}

/// The configuration of the cluster's own containerd.
pub fn containerd_config(directory: &Directory, mirrors: &[Mirror]) -> cri::containerd::Config {
    let mut config = cri::containerd::Config::below(&directory.containerd());
    config.sandbox_image = PAUSE.to_owned();
    config.cni_conf_dir = directory.cni();
    config.mirrors = mirrors.to_vec();
    if let Some(plugins) = preflight::cni_directory() {
        config.cni_bin_dir = plugins;
    }
    config
}

/// `docker.io=http://127.0.0.1:5000`.
fn mirrors(given: &[String]) -> Vec<Mirror> {
    let mut mirrors: Vec<Mirror> = Vec::new();
    for (registry, endpoint) in given.iter().filter_map(|mirror| mirror.split_once('=')) {
        match mirrors.iter_mut().find(|mirror| mirror.registry == registry) {
            Some(mirror) => mirror.endpoints.push(endpoint.to_owned()),
            None => mirrors.push(Mirror {
                registry: registry.to_owned(),
                endpoints: vec![endpoint.to_owned()],
                skip_verify: false,
            }),
        }
    }
    mirrors
}

/// Removes the files that were written for these mirrors. One that somebody has changed is theirs, and stays.
pub fn forget_mirrors(directory: &Directory, given: &[String]) -> Result<()> {
    let place = containerd_config(directory, &[]).certs_dir();
    for mirror in mirrors(given) {
        let file = place.join(&mirror.registry).join("hosts.toml");
        if std::fs::read_to_string(&file).is_ok_and(|text| text == mirror.hosts_toml()) {
            std::fs::remove_file(&file).with_context(|| format!("removing {}", file.display()))?;
            // containerd does not look at `_default` for a registry that has a directory. Other files keep it.
            let _ = std::fs::remove_dir(place.join(&mirror.registry));
        }
    }
    Ok(())
}

/// Starts containerd, unless another runtime is given.
pub fn start(directory: &Directory, settings: &Settings, parts: &Parts) -> Result<Runtime> {
    cni::sweep(&cni_config(directory, settings));
    if let Some(endpoint) = &settings.container_runtime_endpoint {
        return Ok(Runtime::Given(endpoint.clone()));
    }
    let mut config = containerd_config(directory, &mirrors(&settings.registry_mirrors));
    config.systemd_cgroup = super::cgroups::uses_systemd(settings);
    let images = Images::new(&config);
    let containerd = Containerd::build(config).context("preparing containerd")?;
    let handle = containerd.handle();
    let shutdown = parts.shutdown.clone();
    parts.spawn_vital("running containerd", async move { Ok(containerd.run(shutdown).await?) });
    Ok(Runtime::Own(Box::new(handle), images))
}

/// Imports the pause image and the archives of `D/images` that the runtime does not have in this form yet.
pub async fn import_images(directory: &Directory, _settings: &Settings, runtime: &Runtime) -> Result<()> {
    let Runtime::Own(handle, images) = runtime else { return Ok(()) };
    handle.ready().await.context("starting containerd")?;
    if handle.client().image_status(PAUSE).await?.is_none() {
        let file = directory.containerd().join("pause.tar");
        oci::pause(PAUSE)?.write_to(&file)?;
        images.import(&file).await.context("importing the pause image")?;
    }
    let listing = std::fs::read_dir(directory.images())
        .with_context(|| format!("listing {}", directory.images().display()))?;
    let mut files: Vec<PathBuf> =
        listing.flatten().map(|entry| entry.path()).filter(|path| path.is_file()).collect();
    files.sort();
    let done = directory.containerd().join("imported.json");
    let mut known: std::collections::BTreeMap<String, String> =
        std::fs::read(&done).ok().and_then(|text| serde_json::from_slice(&text).ok()).unwrap_or_default();
    for file in files {
        let stamp = std::fs::metadata(&file).ok().map(|data| {
            use std::os::unix::fs::MetadataExt;
            format!("{} {}.{}", data.size(), data.mtime(), data.mtime_nsec())
        });
        let (Some(stamp), name) = (stamp, file.display().to_string()) else { continue };
        if known.get(&name) == Some(&stamp) {
            continue;
        }
        match images.import(&file).await {
            Ok(names) => {
                tracing::info!(file = %file.display(), images = %names.join(" "), "imported");
                let root = directory.kubelet();
                match linux::aside(move || kubelet::note_import(&root, &names)).await {
                    Ok(()) => drop(known.insert(name, stamp)),
                    Err(error) => tracing::error!(file = %file.display(), "writing an import down: {error}"),
                }
            }
            // One bad archive must not keep the node from starting.
            Err(error) => tracing::error!(file = %file.display(), "importing an archive: {error}"),
        }
    }
    let text = serde_json::to_vec_pretty(&known)?;
    crate::certificates::store::write_file(&done, &text, 0o644)
}
