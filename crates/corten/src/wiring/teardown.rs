//! Taking away what a cluster has put on the machine: containers, containerd, rules, bridge, mounts, cgroups.

use std::path::Path;

use anyhow::{Context, Result};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::{cgroups, runtime};
use crate::cluster::Directory;
use crate::cluster::directory::Settings;

/// Ends everything of the cluster that still runs; its data stays.
pub async fn run(directory: &Directory, settings: &Settings) -> Result<()> {
    network::cni::sweep(&super::network::cni_config(directory, settings));
    if settings.container_runtime_endpoint.is_none() && directory.containerd().join("root").exists() {
        let config = runtime::containerd_config(directory, &[]);
        let removed = cri::containerd::remove_all(&config).await;
        end_shims(&config.socket);
        // On a full disk containerd can do nothing. The network stays: it needs that to remove its sandboxes later.
        if removed.is_err() {
            cgroups::remove_cgroups(settings).context("killing the pods, which containerd could not end")?;
        }
        removed.context(
            "the pods were killed, and the rest is left for the next corten down: removing containers",
        )?;
    }
    super::network::remove(directory, settings).await?;
    unmount_volumes(directory).context("unmounting the pods' volumes")?;
    cgroups::remove_cgroups(settings).context("removing the pods' control groups")?;
    Ok(())
}

/// Unmounts the volumes of pods that are gone.
fn unmount_volumes(directory: &Directory) -> Result<()> {
    for root in [directory.kubelet(), directory.containerd()] {
        if root.exists() {
            let real = root.canonicalize()?;
            let mut mounts = linux::mount::mounts_below(&real)?;
            mounts.retain(|mount| is_of_pod(mount, &real));
            linux::mount::unmount_all(&mounts)?;
        }
    }
    Ok(())
}

/// Pods' mounts lie deep. One at `root` or up to two levels below, where containerd has a directory for each plugin, is a
/// disk that the user has given: without it the next start would find no images.
fn is_of_pod(mount: &Path, root: &Path) -> bool {
    mount.strip_prefix(root).is_ok_and(|rest| rest.components().count() > 2)
}

/// Ends shims that containerd has lost sight of, which it does when it is stopped while it makes many containers at
/// once. They name the socket that they belong to; what they ran goes with the control groups.
fn end_shims(socket: &Path) {
    let processes = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    for process in processes {
        let pid = process.file_name().to_str().and_then(|name| name.parse().ok());
        let (Some(pid), Ok(line)) = (pid, std::fs::read(process.path().join("cmdline"))) else { continue };
        if is_shim_of(&line, socket) {
            tracing::warn!(pid, "ending a container's shim that was left behind");
            // It may have gone by itself in the meantime.
            let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
        }
    }
}

/// Whether a command line, with zeros between its words, is that of a shim which reports to this socket.
fn is_shim_of(line: &[u8], socket: &Path) -> bool {
    let words: Vec<&[u8]> = line.split(|byte| *byte == 0).collect();
    let is_shim = words.first().is_some_and(|program| {
        let name = program.rsplit(|byte| *byte == b'/').next().unwrap_or_default();
        name.starts_with(b"containerd-shim")
    });
    is_shim
        && words
            .windows(2)
            .any(|two| two[0] == b"-address" && two[1] == socket.as_os_str().as_encoded_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shims() {
        let check = |line: &str, expect: bool| {
            let line = line.replace(' ', "\0");
            assert_eq!(is_shim_of(line.as_bytes(), Path::new("/d/c.sock")), expect, "{line}");
        };
        check("/usr/bin/containerd-shim-runc-v2 -namespace k8s.io -id a -address /d/c.sock ", true);
        check("containerd-shim-runc-v2 -address /d/c.sock", true);
        check("/usr/bin/containerd-shim-runc-v2 -id a -address /other/c.sock ", false);
        check("grep containerd-shim-runc-v2 -address /d/c.sock", false);
        check("/usr/bin/containerd-shim-runc-v2 -address", false);
        check("", false);
    }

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
        let ranges = crate::cluster::ranges::plan(None, None, &[]).unwrap();
        let settings: Settings = tree::from_value(tree::json!({
            "format": 1, "nodeName": "a", "securePort": 6443, "kubeletPort": 10250, "id": "none",
            "advertiseAddress": "192.0.2.1", "ranges": ranges,
        }))
        .unwrap();
        std::fs::create_dir_all(directory.containerd().join("root")).unwrap();
        // The directory cannot be made, as on a full disk.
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
        run(&directory, &settings).await.unwrap_err();
        assert_eq!(shim.wait().unwrap().signal(), Some(9));
    }
}
