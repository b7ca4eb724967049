//! The configuration of the built-in runtime of `up` and `join`.

use std::path::PathBuf;

use anyhow::{Result, bail};
use image_store::Snapshotter;
use settings::options::NodeOptions;
use settings::problems::Problem;
use settings::{Directory, Settings};

use super::config::drop_in_files;
use super::{choice, handlers, registries};
use crate::{preflight, test_node};

/// The hidden command that runs the monitor.
pub const MONITOR_COMMAND: &str = "runtime-monitor";
/// Where vendors' tools write CDI specs.
pub const CDI_DIRECTORIES: [&str; 2] = ["/etc/cdi", "/var/run/cdi"];

pub fn monitor_command() -> runtime::MonitorCommand {
    runtime::MonitorCommand {
        program: process::environment::own_program(),
        args: vec![MONITOR_COMMAND.into()],
        ping_interval: std::time::Duration::from_secs(10),
    }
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
        scratch: format!("/run/corten-runtime-{}", directory.id()).into(),
        socket: directory.builtin_runtime_socket(),
        images: image_store::Config {
            shared_images: test_node::shared_images(),
            ..image_store::Config::new(root.join("images"))
        },
        default_handler: handlers::fastest(&handlers).cloned().unwrap_or("runc".into()),
        handlers,
        systemd_cgroup: crate::cgroups::uses_systemd(settings),
        selinux_labels: crate::selinux::container_labels(&settings.node),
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

/// Fails while the runtime could not start without losing containers. Call it before anything is stopped or migrated.
pub fn refuse_obsolete_monitor(directory: &Directory) -> Result<()> {
    let root = directory.builtin_runtime();
    Ok(runtime::refuse_obsolete_monitor(&root.join("pods"), &root.join("run"))?)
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
    let (_, warnings) = registries::load(directory, node, mirrors)?;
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
    Ok(warnings.into_iter().chain(unused).chain(gvisor).collect())
}
