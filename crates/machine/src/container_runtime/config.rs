//! The configuration of the cluster's own containerd, from the settings, the user's files and the machine.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use cri::containerd::{Config, DropIn, Hosts, Runtime, snapshotter};
use ordered::StableSort;
use settings::options::NodeOptions;
use settings::problems::Problem;
use settings::{Directory, Settings};

use super::{PAUSE, handlers, registries};
use crate::preflight;

/// Drop-ins for the default data directory. Those in the data directory are merged after them.
const SYSTEM_DROP_INS: &str = "/etc/corten/containerd.d";
const OVERLAYFS: &str = "overlayfs";
const NATIVE: &str = "native";

pub struct Plan {
    pub config: Config,
    pub hosts: BTreeMap<String, Hosts>,
    /// Limits that do not keep the node from starting.
    pub problems: Vec<Problem>,
}

/// Reads the user's files and tries a mount; leaves nothing on disk.
pub fn plan(directory: &Directory, node: &NodeOptions, mirrors: &[String]) -> Result<Plan> {
    let mut config = base(directory, node);
    if config.sandbox_image.contains(char::is_whitespace) {
        bail!(
            "--pause-image {:?}: give an image name, such as registry.k8s.io/pause:3.10",
            config.sandbox_image
        );
    }
    config.drop_ins = read_drop_ins(directory)?;
    add_handlers(&mut config, node)?;
    let (mut registries, warnings) = registries::load(directory, node, mirrors)?;
    registries::replace_rewrites(&mut registries.hosts)?;
    config.credentials = registries.credentials;

    let requested = given(&node.snapshotter);
    let is_proxy = |name| config.drop_ins.iter().any(|drop_in| drop_in.has_proxy_plugin(name));
    if let Some(name) = requested.filter(|name| !snapshotter::BUILT_IN.contains(name) && !is_proxy(name)) {
        bail!(
            "--snapshotter {name}: containerd has {}; another one needs a [proxy_plugins.{name}] section in {}",
            snapshotter::BUILT_IN.join(", "),
            config.drop_in_dir().join("NAME.toml").display()
        );
    }
    let in_use = snapshotter::in_use(&config);
    let (name, fallback) =
        choose_snapshotter(requested, in_use.as_deref(), || snapshotter::overlay_failure(&config))?;
    config.snapshotter = name;
    config.check_drop_ins()?;
    Ok(Plan { config, hosts: registries.hosts, problems: warnings.into_iter().chain(fallback).collect() })
}

/// Adds the node's handlers, except those that a drop-in configures.
fn add_handlers(config: &mut Config, node: &NodeOptions) -> Result<()> {
    let found = handlers::find(node)?;
    let is_in_drop_in = |name: &str| config.drop_ins.iter().any(|drop_in| drop_in.has_runtime(name));
    let default = handlers::requested_default(node, |name| {
        found.contains_key(name) && !is_in_drop_in(name) || name == "runc"
    })?;
    for (name, program) in found.into_iter().filter(|(name, _)| !is_in_drop_in(name)) {
        // gVisor's own shim reports its OOM kills and statistics.
        let has_shim = name == "runsc" && linux::program::find("containerd-shim-runsc-v1").is_some();
        let binary = if has_shim { "io.containerd.runsc.v1".into() } else { program.display().to_string() };
        config.runtimes.retain(|runtime| runtime.name != name);
        config.runtimes.push(Runtime { name, binary });
    }
    config.runtimes.stable_sort_by_key(|runtime| runtime.name != default.unwrap_or("runc"));
    Ok(())
}

/// The containerd configurations for stopping pods: with the drop-ins, if there are any, and without, so that
/// a mistake in them never blocks a teardown.
pub fn teardown_configs(directory: &Directory, settings: &Settings) -> (Option<Config>, Config) {
    let mut plain = base(directory, &settings.node);
    choose_cni(&mut plain, settings);
    plain.systemd_cgroup = crate::cgroups::uses_systemd(settings);
    plain.snapshotter = snapshotter::in_use(&plain).unwrap_or_else(|| NATIVE.to_owned());
    // Without its handler containerd still kills a container, so a program that is gone is no obstacle.
    let _ = add_handlers(&mut plain, &settings.node);
    let drop_ins = read_drop_ins(directory).ok().filter(|drop_ins| !drop_ins.is_empty());
    let full = drop_ins.map(|drop_ins| {
        let snapshotter = given(&settings.node.snapshotter).unwrap_or(&plain.snapshotter).to_owned();
        let mut runtimes = plain.runtimes.clone();
        runtimes
            .retain(|it| it.name == "runc" || !drop_ins.iter().any(|drop_in| drop_in.has_runtime(&it.name)));
        Config { drop_ins, snapshotter, runtimes, ..plain.clone() }
    });
    (full, plain)
}

/// Under `--pod-network none`, points containerd at the directories into which CNI plugins install themselves.
pub fn choose_cni(config: &mut Config, settings: &Settings) {
    if !settings.has_own_pod_network() {
        (config.cni_conf_dir, config.cni_bin_dir) = ("/etc/cni/net.d".into(), "/opt/cni/bin".into());
    }
}

/// The image of sandboxes in the cluster's own containerd.
pub fn pause_image(node: &NodeOptions) -> &str {
    given(&node.pause_image).unwrap_or(PAUSE)
}

/// An empty flag counts as unset.
pub fn given(flag: &Option<String>) -> Option<&str> {
    flag.as_deref().filter(|value| !value.is_empty())
}

fn base(directory: &Directory, node: &NodeOptions) -> Config {
    let mut config = Config::below(&directory.containerd());
    config.sandbox_image = pause_image(node).to_owned();
    config.cni_conf_dir = directory.cni();
    config.enable_selinux = crate::selinux::container_labels(node).is_some();
    if let Some(plugins) = preflight::cni_directory() {
        config.cni_bin_dir = plugins;
    }
    config
}

/// In the order in which they are merged.
pub(crate) fn drop_in_files(directory: &Directory) -> Result<Vec<PathBuf>> {
    let own = Config::below(&directory.containerd()).drop_in_dir();
    let system = directory.is_default().then_some(Path::new(SYSTEM_DROP_INS));
    let mut all = Vec::new();
    for folder in system.into_iter().chain([own.as_path()]) {
        let listing = match std::fs::read_dir(folder) {
            Err(error) if error.kind() == ErrorKind::NotFound => continue,
            listing => listing.with_context(|| format!("listing {}", folder.display()))?,
        };
        let is_drop_in = |name: &str| !name.starts_with('.') && name.to_lowercase().ends_with(".toml");
        let entries = listing.flatten().filter(|entry| is_drop_in(&entry.file_name().to_string_lossy()));
        let mut files: Vec<PathBuf> = entries.map(|entry| entry.path()).collect();
        files.stable_sort();
        all.extend(files);
    }
    Ok(all)
}

fn read_drop_ins(directory: &Directory) -> Result<Vec<DropIn>> {
    drop_in_files(directory)?
        .iter()
        .map(|file| Ok(DropIn::parse(file, process::text::read(file)?)?))
        .collect()
}

/// The snapshotter, with a warning if it is not the one that the user would expect.
fn choose_snapshotter(
    requested: Option<&str>,
    in_use: Option<&str>,
    overlay_failure: impl FnOnce() -> Option<String>,
) -> Result<(String, Option<Problem>)> {
    let name = requested.or(in_use).unwrap_or(OVERLAYFS);
    let Some(failure) = (name == OVERLAYFS).then(overlay_failure).flatten() else {
        return Ok((name.to_owned(), None));
    };
    let remedy = "put the data directory on ext4, XFS or btrfs (in a container: on a volume)";
    if requested.is_some() {
        bail!("--snapshotter overlayfs: {failure}; {remedy}, or use --snapshotter native");
    }
    let message =
        format!("{failure}; the snapshotter native is used, which copies an image for each container");
    Ok((NATIVE.to_owned(), Some(Problem::warning("snapshotter", message, remedy))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_snapshotter_is_the_one_asked_for_or_in_use_or_that_mounts() {
        for (requested, in_use, mounts, expect) in [
            (None, None, true, Some((OVERLAYFS, false))),
            (None, None, false, Some((NATIVE, true))),
            (None, Some(NATIVE), true, Some((NATIVE, false))),
            // Moved onto an overlay, or created there before the probe existed.
            (None, Some(OVERLAYFS), false, Some((NATIVE, true))),
            (Some(OVERLAYFS), Some(NATIVE), true, Some((OVERLAYFS, false))),
            (Some("btrfs"), Some(OVERLAYFS), false, Some(("btrfs", false))),
            (Some(OVERLAYFS), None, false, None),
        ] {
            let chosen = choose_snapshotter(requested, in_use, || (!mounts).then(String::new)).ok();
            let chosen = chosen.as_ref().map(|(name, warning)| (name.as_str(), warning.is_some()));
            assert_eq!(chosen, expect, "{requested:?} {in_use:?} {mounts}");
        }
    }

    #[test]
    fn a_snapshotter_is_built_in_or_connected_by_a_drop_in() {
        let temporary = tempfile::tempdir().unwrap();
        let directory = Directory::new(temporary.path()).unwrap();
        let node = NodeOptions { snapshotter: Some("stargz".into()), ..NodeOptions::default() };
        let error = plan(&directory, &node, &[]).err().unwrap().to_string();
        assert!(error.contains("[proxy_plugins.stargz]"), "{error}");
        let folder = directory.containerd().join("config.d");
        std::fs::create_dir_all(&folder).unwrap();
        std::fs::write(folder.join("a.toml"), "\u{feff}[proxy_plugins.stargz]\r\ntype = 'snapshot'\r\n")
            .unwrap();
        std::fs::write(folder.join("a.toml~"), "not read").unwrap();
        assert_eq!(plan(&directory, &node, &[]).unwrap().config.snapshotter, "stargz");
    }
}
