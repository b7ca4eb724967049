//! The built-in runtime of `up` and `join`.

use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;

use anyhow::{Context, Result, bail};
use image_store::Snapshotter;

use super::config::{drop_in_files, given};
use super::{choice, handlers, registries};
use crate::cluster::directory::Settings;
use crate::cluster::options::NodeOptions;
use crate::cluster::problems::{Problem, Problems};
use crate::cluster::{Directory, preflight};
use crate::wiring::node::Parts;

/// The hidden command that runs the monitor.
pub const MONITOR_COMMAND: &str = "runtime-monitor";
/// Where vendors' tools write CDI specs.
pub const CDI_DIRECTORIES: [&str; 2] = ["/etc/cdi", "/var/run/cdi"];

pub fn monitor_command() -> runtime::MonitorCommand {
    runtime::MonitorCommand { program: crate::environment::own_program(), args: vec![MONITOR_COMMAND.into()] }
}

/// The snapshotter for containerd's name, if the built-in runtime has it.
pub fn snapshotter(name: Option<&str>) -> Option<Snapshotter> {
    match name {
        None => Some(Snapshotter::Auto),
        Some("overlayfs") => Some(Snapshotter::Overlay),
        Some("native") => Some(Snapshotter::Copy),
        Some(_) => None,
    }
}

/// The configuration without the settings that can be wrong, so that a mistake never blocks a teardown.
pub fn base_config(directory: &Directory, settings: &Settings) -> runtime::Config {
    let root = directory.builtin_runtime();
    let handlers = handlers::find_for_builtin(&settings.node).unwrap_or_default();
    let conf_dir = if settings.has_own_pod_network() { directory.cni() } else { "/etc/cni/net.d".into() };
    runtime::Config {
        root: root.join("pods"),
        state: root.join("run"),
        socket: directory.builtin_runtime_socket(),
        images: image_store::Config::new(root.join("images")),
        default_handler: handlers::fastest(&handlers).cloned().unwrap_or("runc".into()),
        handlers,
        systemd_cgroup: crate::wiring::cgroups::uses_systemd(settings),
        network: runtime::network::Config {
            conf_dir,
            bin_dirs: preflight::CNI_DIRECTORIES.iter().map(PathBuf::from).collect(),
            state_dir: root.join("network"),
        },
        netns_dir: runtime::NETNS_DIR.into(),
        cdi_dirs: CDI_DIRECTORIES.map(PathBuf::from).into(),
        monitor: monitor_command(),
    }
}

/// Checks the settings and the files that they name, and returns the problems that do not stop a start.
pub fn check(directory: &Directory, node: &NodeOptions, mirrors: &[String]) -> Result<Vec<Problem>> {
    if let Some(flag) = choice::containerd_flag(node) {
        bail!(
            "--{flag}: the built-in runtime has no pause image, and only the snapshotters overlayfs and native; \
             use --runtime containerd, or --reset {flag}"
        );
    }
    let handlers = handlers::find_for_builtin(node)?;
    handlers::requested_default(node, |name| handlers.contains_key(name))?;
    let (_, exposure) = registries::load(directory, node, mirrors)?;
    let drop_ins = Vec::from_iter(drop_in_files(directory)?.iter().map(|file| file.display().to_string()));
    let unused = (!drop_ins.is_empty()).then(|| {
        Problem::warning(
            "containerd configuration",
            format!("not used by the built-in runtime: {}", drop_ins.join(", ")),
            "start with --runtime containerd, or remove them; --runtime-handler adds an OCI runtime",
        )
    });
    let gvisor = handlers::has_gvisor().then(|| {
        Problem::warning(
            "runtime handler runsc",
            "the built-in runtime cannot run gVisor",
            "start with --runtime containerd",
        )
    });
    Ok(exposure.into_iter().chain(unused).chain(gvisor).collect())
}

/// Starts the runtime, and returns its client and its images.
pub async fn start(
    directory: &Directory,
    settings: &Settings,
    parts: &Parts,
) -> Result<(cri::Client, image_store::Store)> {
    let (node, mirrors) = (&settings.node, &settings.registry_mirrors);
    let mut problems = check(directory, node, mirrors)?;
    let mut config = base_config(directory, settings);
    if let Some(program) = given(&node.default_runtime).and_then(|name| config.handlers.get(name)) {
        config.default_handler = program.clone();
    }
    // Both runtimes read the same `hosts.toml` files, which users may add to.
    let (registries, _) = registries::load(directory, node, mirrors)?;
    problems.extend(registries::write(directory, mirrors, &registries.hosts)?);
    config.images.hosts_dirs = vec![cri::containerd::Config::below(&directory.containerd()).certs_dir()];
    config.images.credentials = registries.credentials;
    config.images.snapshotter = snapshotter(given(&node.snapshotter)).unwrap_or(Snapshotter::Auto);
    let is_automatic = config.images.snapshotter == Snapshotter::Auto;

    // Root in a user namespace must pass through it. What is below protects itself.
    let root = directory.builtin_runtime();
    std::fs::create_dir_all(&root)
        .and_then(|()| std::fs::set_permissions(&root, std::fs::Permissions::from_mode(0o711)))
        .with_context(|| format!("creating {}", root.display()))?;
    let runtime = runtime::Runtime::build(config).await.context("starting the container runtime")?;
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
    parts.tracker.spawn(runtime.run(parts.shutdown.clone()));
    Ok((client, images))
}
