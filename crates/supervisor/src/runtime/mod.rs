//! The container runtime of `up` and `join`: the built-in one, a containerd of our own or the user's runtime,
//! and the images that it starts with.

mod builtin_runtime;
mod cni_directories;
mod cni_file;
mod containerd_access;
mod external_runtime;
pub mod images_folder;
mod remedies;
pub mod removal;
mod switch;
mod trial_sandbox;

use std::path::{Path, PathBuf};

use addons::runtime_classes;
use anyhow::{Context, Result};
use cri::containerd::{Containerd, Images};
use machine::configs::network::cni_config;
use machine::container_runtime::{PAUSE, config, external, handlers, registries};
use machine::preflight;
use network::cni;
use settings::options::{ContainerRuntime, Feature};
use settings::problems::Problems;
use settings::{Directory, Settings};
use tasks::Tasks;

pub use cni_directories::SUBJECT as CNI_DIRECTORIES;
pub use cni_file::remove as remove_cni_file;

/// That of upstream's kubelet. It is below every pod's, so the kernel kills pods before it kills Corten.
const OOM_SCORE: i32 = -999;

/// The container runtime of a node that is starting.
pub struct Runtime {
    client: cri::Client,
    backend: Backend,
    tasks: Tasks,
}

enum Backend {
    Builtin(image_store::Store),
    Containerd(Box<cri::containerd::Handle>, Box<cri::containerd::Config>),
    External,
}

impl Runtime {
    pub fn endpoint(&self) -> String {
        format!("unix://{}", self.client.path().display())
    }

    /// The client of the built-in runtime, whose calls need no socket.
    pub(crate) fn in_process(&self) -> Option<cri::Client> {
        matches!(self.backend, Backend::Builtin(_)).then(|| self.client.clone())
    }
}

/// Where containerd or an external runtime may have its CNI plugins. Waits until it responds.
pub(crate) async fn cni_plugin_directories(client: &cri::Client) -> Vec<PathBuf> {
    // The start reports a runtime that does not serve the CRI.
    let configuration = external_runtime::connect(client).await.map(|(_, configuration)| configuration);
    cni_file::plugin_directories(&configuration.unwrap_or_default())
}

/// Returns whether it worked. It does not without CAP_SYS_RESOURCE, as in most containers.
pub fn lower_oom_score() -> bool {
    linux::process::set_oom_score_adj(None, OOM_SCORE).is_ok()
}

/// Starts the runtime, unless an external one is given.
pub async fn start(directory: &Directory, settings: &Settings, tasks: &Tasks) -> Result<Runtime> {
    cni::sweep(&cni_config(directory, settings));
    let can_lower_oom_score = lower_oom_score();
    let runtime = |client, backend| Ok(Runtime { client, backend, tasks: tasks.clone() });
    let is_builtin = settings.own_runtime() == Some(ContainerRuntime::Builtin);
    if !is_builtin {
        switch::leave_builtin(directory, settings).await?;
    }
    if let Some(endpoint) = &settings.container_runtime_endpoint {
        external::refuse_containerd_flags(&settings.node)?;
        return runtime(cri::Client::lazy(endpoint)?, Backend::External);
    }
    // The last start may have used another runtime.
    cni_file::remove(directory)?;
    ::runtime::share_netns_dir().context("preparing the directory of network namespaces")?;
    if is_builtin {
        let (client, images) = builtin_runtime::start(directory, settings, tasks).await?;
        return runtime(client, Backend::Builtin(images));
    }
    let config::Plan { mut config, hosts, mut problems } =
        config::plan(directory, &settings.node, &settings.registry_mirrors)?;
    config::choose_cni(&mut config, settings);
    config.restrict_oom_score_adj = !can_lower_oom_score;
    if !settings.has_own_pod_network() {
        link_reference_plugins(&config.cni_bin_dir)?;
    }
    config.systemd_cgroup = machine::cgroups::uses_systemd(settings);
    problems.extend(registries::write(directory, &hosts)?);
    for problem in &problems {
        Problems::of(directory).report(problem);
    }
    machine::selinux::label_containerd_snapshots(&config)?;
    let containerd = Containerd::build(config.clone()).context("preparing containerd")?;
    let handle = containerd.handle();
    let shutdown = tasks.shutdown().clone();
    tasks
        .graceful()
        .vital("containerd", async move { containerd.run(shutdown).await.context("running containerd") });
    runtime(handle.client(), Backend::Containerd(Box::new(handle), Box::new(config)))
}

/// Creates the RuntimeClasses of the well-known handlers.
pub(crate) fn create_classes(
    settings: &Settings,
    nodes: &client::Informer<api::core::v1::Node>,
    admin: client::Client,
    tasks: &Tasks,
) {
    if !settings.is_enabled(Feature::Runtimes) {
        return;
    }
    // containerd 1 does not report its handlers.
    let own = handlers::find(&settings.node)
        .ok()
        .filter(|_| settings.own_runtime() == Some(ContainerRuntime::Containerd));
    runtime_classes::create_classes(own.unwrap_or_default().into_keys().collect(), nodes, admin, tasks);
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
pub(crate) async fn import_images(
    directory: &Directory,
    settings: &Settings,
    runtime: &Runtime,
) -> Result<()> {
    let Runtime { client, backend, tasks } = runtime;
    // A running container shows that the machine can run them, and unusable cgroups show that it cannot.
    // The nodes of a test cluster have one kernel and the same programs, so the first one's trial holds for all.
    let is_covered = machine::test_node::is_test_node() && settings.server.is_some();
    let needs_trial = !is_covered
        && !machine::cgroups::has_processes(settings)
        && !machine::cgroups::problems().iter().any(|problem| problem.blocks_pods);
    let (handle, config) = match backend {
        Backend::Containerd(handle, config) => (handle, &**config),
        Backend::External => return external_runtime::prepare(directory, settings, client, tasks).await,
        Backend::Builtin(store) => {
            switch::enter_builtin(directory, settings, store).await?;
            images_folder::start(directory, (client, Images::at(client.path())), Some(client.path()), tasks)
                .await?;
            if needs_trial {
                let systemd_cgroup = machine::cgroups::uses_systemd(settings);
                trial_sandbox::check(
                    directory,
                    client,
                    trial_sandbox::Backend::Builtin { systemd_cgroup },
                    tasks,
                )
                .await;
            }
            return Ok(());
        }
    };
    handle.ready().await.context("starting containerd")?;
    let version = client.version().await?.runtime_version;
    if let Err(error) = containerd_access::open_for_user_namespaces(&directory.containerd(), &version) {
        tracing::warn!(
            "pods with user namespaces will not start: setting the modes in containerd's directory: {error}"
        );
    }
    let images = Images::new(config);
    if config.sandbox_image == PAUSE && client.image_status(PAUSE).await?.is_none() {
        let file = directory.containerd().join("pause.tar");
        oci::pause(PAUSE)?.write_to(&file)?;
        let context = || format!("importing the pause image with the snapshotter {}", config.snapshotter);
        images.import(&file).await.with_context(context)?;
    }
    images_folder::start(directory, (client, images), None, tasks).await?;
    let is_default =
        config.sandbox_image == PAUSE && config.snapshotter == "overlayfs" && config.drop_ins.is_empty();
    if needs_trial || !is_default {
        let backend = trial_sandbox::Backend::Containerd(Box::new(config.clone()));
        trial_sandbox::check(directory, client, backend, tasks).await;
    }
    Ok(())
}
