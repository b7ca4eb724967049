//! Stops and removes a cluster's pods, in whichever runtime has them, while no kubelet runs.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use cri::v1::PodSandbox;
use futures::StreamExt as _;
use machine::{cgroups, container_runtime};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use ordered::CollectOrdered;
use settings::options::ContainerRuntime;
use settings::{Directory, Settings};
use sha2::{Digest, Sha256};

/// Every containerd of the machine has its shims' sockets here.
const SHIM_SOCKETS: &str = "/run/containerd/s";
/// Every runtime of the machine has the CNI plugins' results here, as `NETWORK-SANDBOX-INTERFACE`.
const CNI_RESULTS: &str = "/var/lib/cni/results";
/// How many sandboxes are removed at a time.
const PARALLEL_REMOVALS: usize = 8;

pub(crate) async fn remove_containerd_pods(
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
pub(crate) async fn remove_builtin_pods(
    directory: &Directory,
    settings: &Settings,
    max_grace: Option<Duration>,
) -> Result<()> {
    let config = container_runtime::builtin::base_config(directory, settings);
    let warn = |error: &dyn std::fmt::Display| {
        eprintln!("warning: a pod could not be stopped gracefully, and is killed: {error}");
    };
    let removed = match ::runtime::Runtime::build(config.clone(), &tasks::Tasks::default()).await {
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
    let bridge = machine::configs::network::cni_config(directory, settings).bridge;
    ::runtime::network::remove_host_ports(&bridge).await.context("removing the pods' host ports")
}

/// Stops the cluster's pods gracefully, and then their DNS and Ingress. It removes nothing, and is for a machine that
/// shuts down. Its kubelet must not be running.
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
        let runtime = ::runtime::Runtime::build(
            container_runtime::builtin::base_config(directory, settings),
            &tasks::Tasks::default(),
        )
        .await?;
        kubelet::stop_pods(&runtime.client(), |_| true, max_grace).await.context("stopping the pods")?;
    }
    if let Some(client) = external_runtime(settings).await {
        let stopped =
            kubelet::stop_pods(&client, |sandbox| is_of_cluster(sandbox, directory), max_grace).await;
        stopped.context("stopping the pods")?;
    }
    // It has the data directory open, which keeps that disk from being unmounted.
    crate::traffic_process::stop_until_boot(directory).await
}

fn entries(folder: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path())
}

fn pod_uids(directory: &Directory) -> BTreeSet<String> {
    entries(&directory.kubelet().join("pods"))
        .filter_map(|pod| Some(pod.file_name()?.to_str()?.to_owned()))
        .collect_set()
}

/// Also true after a switch to another runtime, while containers of containerd remain.
pub(crate) fn uses_own_containerd(directory: &Directory, settings: &Settings) -> bool {
    directory.containerd().join("root").exists()
        && (settings.own_runtime() == Some(ContainerRuntime::Containerd) || has_containerd_tasks(directory))
}

pub(crate) fn has_containerd_tasks(directory: &Directory) -> bool {
    entries(&directory.containerd().join("state/io.containerd.runtime.v2.task/k8s.io")).next().is_some()
}

/// Runs the cluster's containerd for the duration of `work`.
pub(crate) async fn with_own_containerd<T, F: Future<Output = Result<T, cri::Error>>>(
    directory: &Directory,
    settings: &Settings,
    work: impl Fn(cri::Client) -> F,
) -> Result<T> {
    let (with_drop_ins, plain) = container_runtime::teardown_configs(directory, settings);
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
pub(crate) async fn external_runtime(settings: &Settings) -> Option<cri::Client> {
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
pub(crate) fn is_of_cluster(sandbox: &PodSandbox, directory: &Directory) -> bool {
    let Some(owner) = sandbox.annotations.get(kubelet::pod::labels::OWNER).map(Path::new) else {
        return false;
    };
    let uid = sandbox.metadata.as_ref().map(|metadata| &metadata.uid);
    owner == directory.kubelet()
        || (!owner.exists() && uid.is_some_and(|uid| pod_uids(directory).contains(uid)))
}

/// Returns the ids of the sandboxes.
pub(crate) async fn remove_pods(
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
pub(crate) fn remove_sandbox_files<'a>(socket: &Path, sandboxes: impl Iterator<Item = &'a String>) {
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
    Path::new(SHIM_SOCKETS).join(hex::encode(digest))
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
}
