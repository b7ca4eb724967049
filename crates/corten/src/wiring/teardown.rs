//! Removes what a cluster has set up on the machine: containers, the runtime, rules, bridge, mounts and
//! cgroups.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use cri::v1::PodSandbox;
use futures::StreamExt as _;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use sha2::{Digest, Sha256};

use super::{cgroups, runtime};
use crate::cluster::Directory;
use crate::cluster::directory::Settings;
use crate::cluster::options::ContainerRuntime;

/// Every containerd of the machine has its shims' sockets here.
const SHIM_SOCKETS: &str = "/run/containerd/s";
/// Every runtime of the machine has the CNI plugins' results here, as `NETWORK-SANDBOX-INTERFACE`.
const CNI_RESULTS: &str = "/var/lib/cni/results";
/// How many sandboxes are removed at a time.
const PARALLEL_REMOVALS: usize = 8;

/// Stops and removes everything of the cluster that still runs; its data stays. Pods get their grace periods,
/// or `max_grace` at most.
pub async fn run(directory: &Directory, settings: &Settings, max_grace: Option<Duration>) -> Result<()> {
    network::cni::sweep(&super::network::cni_config(directory, settings));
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
    runtime::remove_cni_file(directory)?;
    super::network::remove(directory, settings).await?;
    unmount_volumes(directory).context("unmounting the pods' volumes")?;
    super::kubelet_root::remove(directory)?;
    cgroups::remove_cgroups(settings).context("removing the pods' cgroups")?;
    Ok(())
}

pub async fn remove_containerd_pods(
    directory: &Directory,
    settings: &Settings,
    max_grace: Option<Duration>,
) -> Result<()> {
    let remove = |client| remove_pods(client, |_| true, max_grace);
    let removed = with_own_containerd(directory, settings, remove).await;
    let abandoned = end_shims(&directory.containerd_socket());
    remove_sandbox_files(&directory.containerd_socket(), removed.iter().flatten().chain(&abandoned));
    // On a full disk containerd can do nothing. The network stays, since containerd needs it to remove
    // its sandboxes later.
    if removed.is_err() {
        cgroups::remove_cgroups(settings).context("killing the pods, which containerd could not stop")?;
    }
    removed.context(
        "the pods were killed, and the rest is left for the next corten down: removing containers",
    )?;
    Ok(())
}

/// Also ends the runtime's monitor.
pub async fn remove_builtin_pods(
    directory: &Directory,
    settings: &Settings,
    max_grace: Option<Duration>,
) -> Result<()> {
    let config = runtime::builtin::base_config(directory, settings);
    let warn = |error: &dyn std::fmt::Display| {
        eprintln!("warning: a pod could not be stopped gracefully, and is killed: {error}");
    };
    let removed = match ::runtime::Runtime::build(config.clone()).await {
        Ok(runtime) => {
            if let Err(error) = kubelet::stop_pods(&runtime.client(), |_| true, max_grace).await {
                warn(&error);
            }
            runtime.tear_down().await
        }
        // As on a full disk, where its socket cannot be created.
        Err(error) => {
            warn(&error);
            ::runtime::teardown(config).await
        }
    };
    removed.context("removing the built-in runtime's pods")?;
    let bridge = super::network::cni_config(directory, settings).bridge;
    ::runtime::network::remove_host_ports(&bridge).await.context("removing the pods' host ports")
}

/// Stops the cluster's pods gracefully and removes nothing, for a machine that shuts down. Its kubelet must
/// not be running.
pub async fn stop_pods(
    directory: &Directory,
    settings: &Settings,
    max_grace: Option<Duration>,
) -> Result<()> {
    if uses_own_containerd(directory, settings) {
        let stop = |client| async move { kubelet::stop_pods(&client, |_| true, max_grace).await };
        with_own_containerd(directory, settings, stop).await.context("stopping the pods")?;
    }
    if settings.own_runtime() == Some(ContainerRuntime::Builtin) {
        let runtime = ::runtime::Runtime::build(runtime::builtin::base_config(directory, settings)).await?;
        kubelet::stop_pods(&runtime.client(), |_| true, max_grace).await.context("stopping the pods")?;
    }
    if let Some(client) = external_runtime(settings).await {
        let stopped =
            kubelet::stop_pods(&client, |sandbox| is_of_cluster(sandbox, directory), max_grace).await;
        stopped.context("stopping the pods")?;
    }
    Ok(())
}

fn entries(folder: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path())
}

fn pod_uids(directory: &Directory) -> BTreeSet<String> {
    entries(&directory.kubelet().join("pods"))
        .filter_map(|pod| Some(pod.file_name()?.to_str()?.to_owned()))
        .collect()
}

/// Also true after a switch to another runtime, while containers of containerd remain.
fn uses_own_containerd(directory: &Directory, settings: &Settings) -> bool {
    directory.containerd().join("root").exists()
        && (settings.own_runtime() == Some(ContainerRuntime::Containerd) || has_containerd_tasks(directory))
}

pub fn has_containerd_tasks(directory: &Directory) -> bool {
    entries(&directory.containerd().join("state/io.containerd.runtime.v2.task/k8s.io")).next().is_some()
}

/// Runs the cluster's containerd for the duration of `work`.
pub async fn with_own_containerd<T, F: Future<Output = Result<T, cri::Error>>>(
    directory: &Directory,
    settings: &Settings,
    work: impl Fn(cri::Client) -> F,
) -> Result<T> {
    let (with_drop_ins, plain) = runtime::teardown_configs(directory, settings);
    if let Some(config) = with_drop_ins {
        match cri::containerd::run_during(&config, &work).await {
            Ok(outcome) => return Ok(outcome?),
            Err(error) => eprintln!("warning: {error}; starting containerd without its drop-ins"),
        }
    }
    Ok(cri::containerd::run_during(&plain, &work).await??)
}

/// The runtime of `--container-runtime-endpoint`, if it responds. One that is gone must not block the
/// teardown.
async fn external_runtime(settings: &Settings) -> Option<cri::Client> {
    let connected = cri::Client::connect(settings.container_runtime_endpoint.as_deref()?).await;
    let warn = |error: &cri::Error| {
        eprintln!(
            "warning: {error}; any sandboxes of this cluster stay listed there (`crictl rmp` removes them)"
        );
    };
    connected.inspect_err(warn).ok()
}

/// Whether this cluster's kubelet has created a sandbox. A copy of the data directory has the same pods, so
/// they count only when the directory that created them is gone: it has been moved.
fn is_of_cluster(sandbox: &PodSandbox, directory: &Directory) -> bool {
    let Some(owner) = sandbox.annotations.get(kubelet::pod::labels::OWNER).map(Path::new) else {
        return false;
    };
    let uid = sandbox.metadata.as_ref().map(|metadata| &metadata.uid);
    owner == directory.kubelet()
        || (!owner.exists() && uid.is_some_and(|uid| pod_uids(directory).contains(uid)))
}

/// Returns the ids of the sandboxes.
async fn remove_pods(
    client: cri::Client,
    select: impl Fn(&PodSandbox) -> bool,
    max_grace: Option<Duration>,
) -> Result<Vec<String>, cri::Error> {
    if let Err(error) = kubelet::stop_pods(&client, &select, max_grace).await {
        eprintln!("warning: a pod could not be stopped gracefully, and is killed: {error}");
    }
    let (client, sandboxes) = (&client, client.list_pod_sandboxes(None).await?);
    let remove = |sandbox: PodSandbox| async move {
        client.stop_pod_sandbox(&sandbox.id).await?;
        client.remove_pod_sandbox(&sandbox.id).await.map(|()| sandbox.id)
    };
    let removals = futures::stream::iter(sandboxes.into_iter().filter(select)).map(remove);
    removals.buffer_unordered(PARALLEL_REMOVALS).collect::<Vec<_>>().await.into_iter().collect()
}

/// Removes what containerd leaves in the machine's directories when a sandbox's shim was killed, or lost in a
/// reboot.
fn remove_sandbox_files<'a>(socket: &Path, sandboxes: impl Iterator<Item = &'a String>) {
    let results: Vec<PathBuf> = entries(Path::new(CNI_RESULTS)).collect();
    for id in sandboxes {
        let infix = format!("-{id}-");
        let own = results.iter().filter(|file| file.to_string_lossy().contains(&infix));
        for file in own.chain([&shim_socket(socket, id)]) {
            // Usually containerd has removed it.
            let _ = fs::remove_file(file);
        }
    }
}

/// containerd names it by a hash of its own socket, the namespace and the sandbox.
fn shim_socket(socket: &Path, sandbox: &str) -> PathBuf {
    let digest = Sha256::digest(socket.join("k8s.io").join(sandbox).as_os_str().as_encoded_bytes());
    Path::new(SHIM_SOCKETS).join(digest.iter().map(|byte| format!("{byte:02x}")).collect::<String>())
}

/// Unmounts the volumes of pods that are gone.
fn unmount_volumes(directory: &Directory) -> Result<()> {
    for root in [directory.kubelet(), directory.containerd()] {
        if root.exists() {
            let real = root.canonicalize()?;
            let mut mounts = linux::mount::mounts_below(&real)?;
            mounts.retain(|mount| is_of_pod(mount, &real));
            crate::cluster::mounts::unmount_or_detach(&mounts)?;
        }
    }
    Ok(())
}

/// Pod mounts are deep in the tree. A mount at `root` or up to two levels below, where containerd has a
/// directory per plugin, is a disk that the user has added: without it the next start would find no images.
fn is_of_pod(mount: &Path, root: &Path) -> bool {
    mount.strip_prefix(root).is_ok_and(|rest| rest.components().count() > 2)
}

/// Kills shims that containerd has lost track of, which happens when it is stopped while creating many
/// containers. Their command line names their containerd's socket; their containers are killed with the
/// cgroups. Returns the IDs of their sandboxes.
fn end_shims(socket: &Path) -> Vec<String> {
    let mut sandboxes = Vec::new();
    let processes = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    for process in processes {
        let pid = process.file_name().to_str().and_then(|name| name.parse().ok());
        let (Some(pid), Ok(line)) = (pid, std::fs::read(process.path().join("cmdline"))) else { continue };
        if is_shim_of(&line, socket) {
            tracing::warn!(pid, "killing an orphaned container shim");
            // It may have exited meanwhile.
            let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
            let id = line.split(|byte| *byte == 0).skip_while(|word| *word != b"-id").nth(1);
            sandboxes.extend(id.map(|id| String::from_utf8_lossy(id).into_owned()));
        }
    }
    sandboxes
}

/// Whether a NUL-separated command line is that of a shim for this containerd socket.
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
    fn a_sandbox_belongs_to_the_directory_that_created_it() {
        let temporary = tempfile::tempdir().unwrap();
        let [own, copy] = ["own", "copy"].map(|name| Directory::new(&temporary.path().join(name)).unwrap());
        for directory in [&own, &copy] {
            fs::create_dir_all(directory.kubelet().join("pods/u")).unwrap();
        }
        let mut sandbox = PodSandbox {
            metadata: Some(cri::v1::PodSandboxMetadata { uid: "u".into(), ..Default::default() }),
            ..Default::default()
        };
        assert!(!is_of_cluster(&sandbox, &own));
        sandbox.annotations.insert(kubelet::pod::labels::OWNER.into(), own.kubelet().display().to_string());
        assert!(is_of_cluster(&sandbox, &own) && !is_of_cluster(&sandbox, &copy));
        fs::remove_dir_all(&own.root).unwrap();
        assert!(is_of_cluster(&sandbox, &copy));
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
