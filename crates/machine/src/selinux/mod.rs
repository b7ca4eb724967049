//! Prepares a machine with SELinux: installs Corten's policy module, and starts programs in its domain.
//!
//! The runtime labels the containers. Without SELinux, nothing here has an effect.

use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;

use anyhow::{Context, Result};
use linux::selinux::{self, ContainerLabels};
use settings::Directory;
use settings::config_file::DEFAULT_DATA_DIR;
use settings::options::NodeOptions;
use settings::problems::Problem;

use crate::service::run;

const MODULE: &str = include_str!("corten.cil");
/// Valid once this version of [`MODULE`], or a later one, is loaded.
const MODULE_MARK: &str = "system_u:object_r:corten_module_1_t:s0";
/// Only the reference policy needs it, and gets it.
const DOMAIN: &str = "system_u:system_r:corten_t:s0";
/// What [`MODULE`] leaves without a file context in the data directory.
const LABELLED_BY_CORTEN: [&str; 4] = ["volumes", "kubelet", "containerd", "corten.runtime"];
const LOOK_FOR_DENIAL: &str = "look for a denial with `ausearch -m avc -ts recent`, and restart Corten";

/// Whether the settings leave containers their labels.
pub fn is_requested(node: &NodeOptions) -> bool {
    node.k3s.selinux != Some(false)
}

/// The policy's labels, if this node's containers get them.
pub fn container_labels(node: &NodeOptions) -> Option<ContainerLabels> {
    selinux::container_labels().filter(|_| is_requested(node))
}

/// For the start of a node, before it has the threads that start programs.
pub fn prepare(report: impl FnOnce(&str)) -> Option<Problem> {
    let error = ensure_module(report).and(use_domain()).err()?;
    let remedy = format!("install policycoreutils, {LOOK_FOR_DENIAL}");
    Some(Problem::error("SELinux policy module", format!("containers may not start: {error:#}"), remedy))
}

/// Runs later programs of this thread, and of the threads that it starts, in Corten's domain. The policy would
/// otherwise move runc, crun, containerd and nft into domains that cannot do their work for a pod.
pub fn use_domain() -> Result<()> {
    if selinux::is_enabled() && selinux::is_valid(DOMAIN) {
        selinux::set_exec_label(DOMAIN)?;
    }
    Ok(())
}

/// Labels containerd's layers. Its snapshotter `native` only binds a directory as a container's root, so those get the
/// label that all containers may use, as under k3s's policy.
pub fn label_containerd_snapshots(config: &cri::containerd::Config) -> Result<()> {
    let Some(labels) = config.enable_selinux.then(selinux::container_labels).flatten() else { return Ok(()) };
    let label = match config.snapshotter.as_str() {
        "native" => labels.file.to_string(),
        "overlayfs" => runtime::layer_label(&labels),
        _ => return Ok(()),
    };
    let folder = format!("io.containerd.snapshotter.v1.{}/snapshots", config.snapshotter);
    create_with_label(&config.root.join(folder), &label)
}

/// Keeps the cluster's snapshots from containers. Fedora's policy gives a new directory of that name to all of them.
pub fn protect_snapshots(directory: &Directory) -> Option<Problem> {
    let (snapshots, labels) = (directory.snapshots(None), selinux::container_labels()?);
    let is_for_containers =
        |label| selinux::Label::parse(label).is_some_and(|it| it.kind == labels.file.kind);
    // Any other label is the administrator's.
    if !selinux::label_of(&snapshots).as_deref().is_none_or(is_for_containers) {
        return None;
    }
    let error = create_with_label(&snapshots, &selinux::label_of(snapshots.parent()?)?).err()?;
    let message = format!("a container that mounts {} can read them: {error:#}", snapshots.display());
    Some(Problem::warning("SELinux label of the snapshots", message, LOOK_FOR_DENIAL))
}

fn create_with_label(folder: &Path, label: &str) -> Result<()> {
    let created = std::fs::DirBuilder::new().recursive(true).mode(0o700).create(folder);
    created.with_context(|| format!("creating {}", folder.display()))?;
    Ok(selinux::relabel_once(folder, label)?)
}

/// Installs the policy module if it is missing. That takes minutes on a small machine, so `report` is called first.
pub fn ensure_module(report: impl FnOnce(&str)) -> Result<()> {
    if selinux::container_labels().is_none() || selinux::is_valid(MODULE_MARK) {
        return Ok(());
    }
    report("installing the SELinux policy module corten, which compiles the whole policy");
    // semodule is confined. It may read here, and names the module after its file.
    let folder = tempfile::tempdir_in(selinux::CONFIGURATION).context(selinux::CONFIGURATION)?;
    let file = folder.path().join("corten.cil");
    std::fs::write(&file, MODULE).with_context(|| format!("writing {}", file.display()))?;
    // The priority of packages' modules. An administrator's own, at 400, takes precedence.
    run("semodule", &["--priority", "200", "--install", &file.to_string_lossy()])?;

    // What is created from now on gets its label from the module's transitions.
    let excluded = LABELLED_BY_CORTEN.map(|name| format!("{DEFAULT_DATA_DIR}/{name}"));
    let existing = excluded.iter().filter(|path| Path::new(path).exists());
    let mut arguments = Vec::from_iter(existing.flat_map(|path| ["-e", path.as_str()]));
    arguments.extend(["-i", "-R", DEFAULT_DATA_DIR, "/var/log/pods", "/var/log/containers"]);
    run("restorecon", &arguments)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_module_has_what_is_looked_for() {
        let type_of = |label| selinux::Label::parse(label).unwrap().kind;
        let newest = MODULE.lines().rfind(|line| line.starts_with("(type corten_module_"));
        assert_eq!(newest, Some(&*format!("(type {})", type_of(MODULE_MARK))));
        assert!(MODULE.contains(&format!("(type {})", type_of(DOMAIN))));
        assert!(MODULE.contains(&format!("(type {})", kubelet::SHARED_VOLUME_TYPE)));
        let names = LABELLED_BY_CORTEN.join("|").replace('.', "\\.");
        assert!(MODULE.contains(&format!("\"{DEFAULT_DATA_DIR}/({names})/.+\" any ()")));
    }
}
