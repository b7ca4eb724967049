//! The container runtime of `up` and `join`: our own containerd or the user's, and the images that it starts
//! with.

mod archives;
mod cni_directories;
mod cni_file;
mod config;
mod external_runtime;
mod handlers;
mod registries;
mod remedies;
mod trial_sandbox;

use std::path::Path;

use anyhow::{Context, Result};
use cri::containerd::{Containerd, Images};
use network::cni;

pub use cni_directories::SUBJECT as CNI_DIRECTORIES;
pub use cni_file::remove as remove_cni_file;
pub use config::{pause_image, teardown_configs};
pub use registries::forget_mirrors;

use super::network::cni_config;
use super::node::Parts;
use crate::cluster::directory::Settings;
use crate::cluster::options::NodeOptions;
use crate::cluster::problems::{Problem, Problems};
use crate::cluster::{Directory, preflight};

/// The pause image, which holds a pod's namespaces open. Corten builds it at the first start.
pub const PAUSE: &str = "corten.local/pause:1";

/// That of upstream's kubelet. It is below every pod's, so the kernel kills pods before it kills Corten.
const OOM_SCORE: i32 = -999;

/// The container runtime of a node that is starting.
pub struct Runtime {
    client: cri::Client,
    /// `None` with `--container-runtime-endpoint`.
    own: Option<OwnContainerd>,
    parts: Parts,
}

struct OwnContainerd {
    handle: cri::containerd::Handle,
    config: cri::containerd::Config,
}

impl Runtime {
    pub fn endpoint(&self) -> String {
        format!("unix://{}", self.client.path().display())
    }
}

/// Rejects settings, and files that they name, which the runtime could not honour.
pub fn validate(directory: &Directory, settings: &Settings) -> Result<()> {
    match &settings.container_runtime_endpoint {
        Some(_) => external_runtime::refuse_containerd_flags(&settings.node),
        None => config::plan(directory, &settings.node, &settings.registry_mirrors).map(drop),
    }
}

/// The problems with the runtime's configuration and snapshotter that show without starting it. `settings` is
/// `None` before the first start.
pub fn problems(directory: &Directory, settings: Option<&Settings>) -> Vec<Problem> {
    if let Some(settings) = settings.filter(|settings| settings.container_runtime_endpoint.is_some()) {
        return external_runtime::unused_settings(directory, settings).into_iter().collect();
    }
    let defaults = NodeOptions::default();
    let (node, mirrors) = settings.map_or((&defaults, &[][..]), |it| (&it.node, &it.registry_mirrors[..]));
    match config::plan(directory, node, mirrors) {
        Ok(plan) => plan.problems,
        Err(error) => vec![Problem::error(
            "containerd configuration",
            format!("{error:#}"),
            "correct it; the node does not start until then",
        )],
    }
}

/// Starts containerd, unless another runtime is given.
pub fn start(directory: &Directory, settings: &Settings, parts: &Parts) -> Result<Runtime> {
    cni::sweep(&cni_config(directory, settings));
    // It fails without CAP_SYS_RESOURCE, as in most containers.
    let can_lower_oom_score = linux::process::set_oom_score_adj(None, OOM_SCORE).is_ok();
    if let Some(endpoint) = &settings.container_runtime_endpoint {
        external_runtime::refuse_containerd_flags(&settings.node)?;
        return Ok(Runtime { client: cri::Client::lazy(endpoint)?, own: None, parts: parts.clone() });
    }
    // The last start may have used another runtime.
    cni_file::remove(directory)?;
    let config::Plan { mut config, hosts, mut problems } =
        config::plan(directory, &settings.node, &settings.registry_mirrors)?;
    config::choose_cni(&mut config, settings);
    config.restrict_oom_score_adj = !can_lower_oom_score;
    if !settings.has_own_pod_network() {
        link_reference_plugins(&config.cni_bin_dir)?;
    }
    config.systemd_cgroup = super::cgroups::uses_systemd(settings);
    problems.extend(registries::write(directory, &settings.registry_mirrors, &hosts)?);
    for problem in &problems {
        Problems::of(directory).report(problem);
    }
    let containerd = Containerd::build(config.clone()).context("preparing containerd")?;
    let handle = containerd.handle();
    let shutdown = parts.shutdown.clone();
    parts.spawn_vital("running containerd", async move { Ok(containerd.run(shutdown).await?) });
    Ok(Runtime { client: handle.client(), own: Some(OwnContainerd { handle, config }), parts: parts.clone() })
}

/// Creates the RuntimeClasses of the well-known handlers.
pub fn create_classes(
    settings: &Settings,
    nodes: &client::Informer<api::core::v1::Node>,
    admin: client::Client,
    parts: &Parts,
) {
    // Another runtime has its own handlers.
    let own = handlers::find(&settings.node).ok().filter(|_| settings.container_runtime_endpoint.is_none());
    handlers::create_classes(own.unwrap_or_default().into_keys().collect(), nodes, admin, parts);
}

/// Links the reference plugins that `folder` lacks from where the distribution has them: containerd needs
/// `loopback`, and flannel calls the others.
fn link_reference_plugins(folder: &Path) -> Result<()> {
    let Some(source) = preflight::cni_directory() else { return Ok(()) };
    std::fs::create_dir_all(folder).with_context(|| format!("creating {}", folder.display()))?;
    for plugin in preflight::CNI_PLUGINS {
        let link = folder.join(plugin);
        if link.symlink_metadata().is_err() {
            std::os::unix::fs::symlink(source.join(plugin), &link)
                .with_context(|| format!("creating the link {}", link.display()))?;
        }
    }
    Ok(())
}

/// Gets the runtime ready for pods: imports the pause image and the archives of `D/images`, and reports what
/// does not work.
pub async fn import_images(directory: &Directory, settings: &Settings, runtime: &Runtime) -> Result<()> {
    let Runtime { client, own, parts } = runtime;
    let Some(OwnContainerd { handle, config }) = own else {
        return external_runtime::prepare(directory, settings, client, parts).await;
    };
    handle.ready().await.context("starting containerd")?;
    let images = Images::new(config);
    if config.sandbox_image == PAUSE && client.image_status(PAUSE).await?.is_none() {
        let file = directory.containerd().join("pause.tar");
        oci::pause(PAUSE)?.write_to(&file)?;
        let context = || format!("importing the pause image with the snapshotter {}", config.snapshotter);
        images.import(&file).await.with_context(context)?;
    }
    archives::import(directory, &images, None).await?;
    // The defaults are known to work by now, and a trial would slow every start down.
    let is_default =
        config.sandbox_image == PAUSE && config.snapshotter == "overlayfs" && config.drop_ins.is_empty();
    if !is_default {
        trial_sandbox::check(directory, client, cri::RuntimeKind::Containerd, Some(config), parts).await;
    }
    Ok(())
}
