//! Starts the built-in runtime.

use std::os::unix::fs::PermissionsExt as _;

use anyhow::{Context, Result};
use image_store::Snapshotter;
use machine::container_runtime::builtin::{base_config, check, snapshotter};
use machine::container_runtime::config::given;
use machine::container_runtime::registries;
use machine::preflight;
use settings::problems::{Problem, Problems};
use settings::{Directory, Settings};
use tasks::Tasks;

/// Starts the runtime, and returns its client and its images.
pub async fn start(
    directory: &Directory,
    settings: &Settings,
    tasks: &Tasks,
) -> Result<(cri::Client, image_store::Store)> {
    let (node, mirrors) = (&settings.node, &settings.registry_mirrors);
    let mut problems = check(directory, node, mirrors)?;
    let mut config = base_config(directory, settings);
    if let Some(program) = given(&node.default_runtime).and_then(|name| config.handlers.get(name)) {
        config.default_handler = program.clone();
    }
    // Both runtimes read the same `hosts.toml` files, which users may add to.
    let (registries, _) = registries::load(directory, node, mirrors)?;
    problems.extend(registries::write(directory, &registries.hosts)?);
    config.images.hosts_dirs = vec![cri::containerd::Config::below(&directory.containerd()).certs_dir()];
    config.images.credentials = registries.credentials;
    config.images.snapshotter = snapshotter(given(&node.snapshotter)).unwrap_or(Snapshotter::Auto);
    let is_automatic = config.images.snapshotter == Snapshotter::Auto;

    // Root in a user namespace must pass through it. What is below protects itself.
    let root = directory.builtin_runtime();
    std::fs::create_dir_all(&root)
        .and_then(|()| std::fs::set_permissions(&root, std::fs::Permissions::from_mode(0o711)))
        .with_context(|| format!("creating {}", root.display()))?;
    let runtime = runtime::Runtime::build(config, tasks).await.context("starting the container runtime")?;
    let (client, images) = (runtime.client(), runtime.images());
    if is_automatic && images.snapshotter() == Snapshotter::Copy {
        problems.push(Problem::warning(
            "snapshotter",
            "overlayfs is not in use; the snapshotter native copies an image for each container",
            "put the data directory on ext4, XFS or btrfs (in a container: on a volume)",
        ));
    }
    if !settings.has_own_pod_network() && preflight::cni_directory().is_none() {
        problems.push(Problem::warning(
            preflight::CNI,
            "the reference plugins are not installed; flannel and others call them",
            preflight::install_command(preflight::PackageManager::of_machine(), &[preflight::CNI]),
        ));
    }
    problems.iter().for_each(|problem| Problems::of(directory).report(problem));
    tasks.graceful().vital("runtime", runtime.run(tasks.shutdown().clone()));
    Ok((client, images))
}
