//! Removes what a cluster has set up on the machine: containers, the runtime, rules, bridge, mounts and
//! cgroups.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use machine::cgroups;
use settings::problems::Problems;
use settings::{Directory, Settings};

use crate::runtime;
use crate::runtime::removal::{
    external_runtime, is_of_cluster, remove_builtin_pods, remove_containerd_pods, remove_pods,
    remove_sandbox_files, uses_own_containerd,
};

/// Stops and removes everything of the cluster that still runs; its data stays. Pods get their grace periods,
/// or `max_grace` at most.
pub async fn run(directory: &Directory, settings: &Settings, max_grace: Option<Duration>) -> Result<()> {
    // OpenRC runs this at a shutdown, and the next boot may find no server.
    let saved_state = match machine::service::units::machine_is_stopping() {
        true => Ok(()),
        false => {
            let key = network::routes::remove_saved_key(&directory.wireguard_key());
            let state = node_link::saved_state::remove(directory).context("removing the saved state");
            state.and(key.context("removing the WireGuard key"))
        }
    };
    network::cni::sweep(&machine::configs::network::cni_config(directory, settings));
    if uses_own_containerd(directory, settings) {
        remove_containerd_pods(directory, settings, max_grace).await?;
    }
    if directory.builtin_runtime().exists() {
        remove_builtin_pods(directory, settings, max_grace).await?;
    }
    if let Some(client) = external_runtime(settings).await {
        let removed =
            remove_pods(client.clone(), |sandbox| is_of_cluster(sandbox, directory), max_grace).await;
        let removed =
            removed.with_context(|| format!("removing the cluster's pods at {}", client.path().display()))?;
        remove_sandbox_files(client.path(), removed.iter());
    }
    // After the pods, which may need it while they stop.
    let traffic = crate::traffic_process::stop(directory).await;
    runtime::remove_cni_file(directory)?;
    crate::network::remove(directory, settings).await?;
    unmount_volumes(directory).context("unmounting the pods' volumes")?;
    machine::kubelet_root::remove(directory)?;
    cgroups::remove_cgroups(settings).context("removing the pods' cgroups")?;
    Problems::remove(directory);
    // A file that cannot be deleted must not leave the machine half torn down.
    saved_state.and(traffic)
}

/// Unmounts the volumes of pods that are gone.
fn unmount_volumes(directory: &Directory) -> Result<()> {
    for root in [directory.kubelet(), directory.containerd()] {
        if root.exists() {
            let real = root.canonicalize()?;
            let mut mounts = linux::mount::mounts_below(&real)?;
            mounts.retain(|mount| is_of_pod(mount, &real));
            components::mounts::unmount_or_detach(&mounts)?;
        }
    }
    Ok(())
}

/// Pod mounts are deep in the tree. A mount at `root` or up to two levels below, where containerd has a
/// directory per plugin, is a disk that the user has added: without it the next start would find no images.
fn is_of_pod(mount: &Path, root: &Path) -> bool {
    mount.strip_prefix(root).is_ok_and(|rest| rest.components().count() > 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_of_the_users_stays_mounted() {
        for (mount, expect) in [
            ("/d/containerd", false),
            ("/d/containerd/root", false),
            ("/d/containerd/root/io.containerd.snapshotter.v1.overlayfs", false),
            ("/d/containerd/root/tmpmounts/containerd-mount1", true),
            ("/d/containerd/state/io.containerd.grpc.v1.cri/netns/cni-1", true),
        ] {
            assert_eq!(is_of_pod(Path::new(mount), Path::new("/d/containerd")), expect, "{mount}");
        }
    }

    #[tokio::test]
    async fn shims_end_also_when_containerd_cannot_start() {
        use std::io::Read as _;
        use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
        use std::process::{Command, Stdio};

        let temporary = tempfile::tempdir().unwrap();
        let directory = Directory::new(temporary.path()).unwrap();
        let settings = settings::example();
        std::fs::create_dir_all(directory.containerd().join("root")).unwrap();
        // The directory cannot be created, as on a full disk.
        std::fs::write(directory.cni(), "").unwrap();
        let mut shim = Command::new("sh")
            .arg0("containerd-shim")
            .args(["-c", "echo; read line", "-address"])
            .arg(directory.containerd_socket())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        shim.stdout.take().unwrap().read_exact(&mut [0]).unwrap();
        run(&directory, &settings, None).await.unwrap_err();
        assert_eq!(shim.wait().unwrap().signal(), Some(9));
    }
}
