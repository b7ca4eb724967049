//! Tests whether the runtime can run a pod, by running an empty sandbox. That needs the sandbox image, a
//! mount by the snapshotter and the default runtime handler; a runtime reports itself ready without any of
//! them. A sandbox of the built-in runtime has no process, so there it gets a container.

use std::collections::BTreeMap;
use std::time::Duration;

use client::Backoff;
use cri::containerd::{Config, Images};
use cri::{RuntimeKind, v1};
use kubelet::config::CgroupDriver;
use settings::Directory;
use settings::problems::{Problem, Problems};
use tasks::Tasks;
use tokio::sync::oneshot;

use super::remedies;

const SUBJECT: &str = "pod sandboxes";
/// Its value is the data directory's id. Without a pod's labels the kubelet leaves the sandbox alone.
const LABEL: &str = "corten.dev/trial";
/// The pause program, for the built-in runtime. It exists only during a trial.
const IMAGE: &str = "corten.local/trial:1";
/// How long a start waits for the first result. A pull from a registry that cannot be reached takes longer to
/// fail.
const FIRST_RESULT_WITHIN: Duration = Duration::from_secs(40);
/// The words by which containerd, cri-dockerd and CRI-O say that the sandbox image could not be pulled.
const IMAGE_ERRORS: [&str; 3] = ["sandbox image", "pulling image", "initializing source"];
/// CRI-O and Docker stop a sandbox with SIGTERM. A pause program that has not set its handler yet ignores it, and
/// is killed only ten seconds later.
const PAUSE_START_TIME: Duration = Duration::from_millis(300);
const OCI_RUNTIME_REMEDY: &str = "check that crun or runc works on this machine, or choose another with --default-runtime; a container needs --privileged, and LXC needs nesting";
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(2), Duration::from_secs(60));

/// The runtime under test.
pub enum Backend {
    Builtin { systemd_cgroup: bool },
    Containerd(Box<Config>),
    External(RuntimeKind),
}

/// Returns with the first result reported. After a failure it goes on trying, and clears the problem once it
/// works.
pub async fn check(directory: &Directory, client: &cri::Client, backend: Backend, tasks: &Tasks) {
    let (directory, client) = (directory.clone(), client.clone());
    let problems = Problems::of(&directory);
    let (sender, first_result) = oneshot::channel::<()>();
    tasks.job("trial-pod", async move {
        let (mut sender, mut backoff) = (Some(sender), BACKOFF);
        loop {
            let mut trial = std::pin::pin!(run(&directory, &client, &backend));
            let outcome = match tokio::time::timeout(FIRST_RESULT_WITHIN, trial.as_mut()).await {
                Ok(outcome) => outcome,
                Err(_) => {
                    if let Some(_waiting) = sender.take() {
                        let message =
                            "the first one has not started yet; its image may still be being pulled";
                        problems.report(&Problem::warning(SUBJECT, message, image_remedy(&backend)));
                    }
                    trial.await
                }
            };
            match outcome {
                Ok(()) => return problems.clear(SUBJECT),
                Err(error) => problems.report(&problem(&error, &backend)),
            }
            drop(sender.take());
            tokio::time::sleep(backoff.next_without_jitter()).await;
        }
    });
    // The sender is only ever dropped.
    let _ = first_result.await;
}

async fn run(directory: &Directory, client: &cri::Client, backend: &Backend) -> Result<(), cri::Error> {
    let labels = ordered::btree_map([(LABEL.to_owned(), directory.id())]);
    // A sandbox left by a crash would hold the name.
    remove(client, &labels).await?;
    let uses_systemd = match backend {
        Backend::Builtin { systemd_cgroup } => *systemd_cgroup,
        Backend::Containerd(config) => config.systemd_cgroup,
        Backend::External(_) => kubelet::runtime_cgroup_driver(client).await? == Some(CgroupDriver::Systemd),
    };
    let namespaces = v1::NamespaceOption { network: v1::NamespaceMode::Node.into(), ..Default::default() };
    let owner = (kubelet::pod::labels::OWNER.to_owned(), directory.kubelet().to_string_lossy().into_owned());
    let config = v1::PodSandboxConfig {
        metadata: Some(v1::PodSandboxMetadata {
            name: "corten-trial".into(),
            uid: directory.id(),
            namespace: "kube-system".into(),
            attempt: 0,
        }),
        labels: labels.clone(),
        annotations: ordered::btree_map([owner]),
        linux: Some(v1::LinuxPodSandboxConfig {
            // A parent that exists, so that nothing stays behind.
            cgroup_parent: if uses_systemd { "system.slice" } else { "/" }.into(),
            security_context: Some(v1::LinuxSandboxSecurityContext {
                namespace_options: Some(namespaces),
                ..Default::default()
            }),
            ..Default::default()
        }),
        ..Default::default()
    };
    let started = async {
        let sandbox = client.run_pod_sandbox(config.clone(), "").await?;
        match backend {
            Backend::Builtin { .. } => start_container(directory, client, &sandbox, config).await?,
            Backend::Containerd(_) | Backend::External(RuntimeKind::Containerd) => {}
            Backend::External(_) => tokio::time::sleep(PAUSE_START_TIME).await,
        }
        Ok(())
    };
    let started = started.await;
    let mut removed = remove(client, &labels).await;
    if matches!(backend, Backend::Builtin { .. }) {
        removed = removed.and(client.remove_image(IMAGE).await);
    }
    started.and(removed)
}

async fn start_container(
    directory: &Directory,
    client: &cri::Client,
    sandbox_id: &str,
    sandbox: v1::PodSandboxConfig,
) -> Result<(), cri::Error> {
    // Pods whose images are present may start all the same.
    if let Err(error) = import_image(directory, client).await {
        tracing::warn!("running no trial container: {error:#}");
        return Ok(());
    }
    let (network, pid) = (v1::NamespaceMode::Node.into(), v1::NamespaceMode::Container.into());
    let security = v1::LinuxContainerSecurityContext {
        namespace_options: Some(v1::NamespaceOption { network, pid, ..Default::default() }),
        ..Default::default()
    };
    let config = v1::ContainerConfig {
        metadata: Some(v1::ContainerMetadata { name: "trial".into(), attempt: 0 }),
        image: Some(v1::ImageSpec { image: IMAGE.into(), ..Default::default() }),
        linux: Some(v1::LinuxContainerConfig { security_context: Some(security), ..Default::default() }),
        ..Default::default()
    };
    let id = client.create_container(sandbox_id, config, sandbox).await?;
    client.start_container(&id).await
}

async fn import_image(directory: &Directory, client: &cri::Client) -> anyhow::Result<()> {
    let file = directory.builtin_runtime().join("trial.tar");
    // An image is removed with all names of its ID, so this one must not share that of the pause image.
    oci::pause(IMAGE)?.env("CORTEN_TRIAL", "1").write_to(&file)?;
    let imported = Images::at(client.path()).import(&file).await;
    std::fs::remove_file(&file)?;
    imported?;
    Ok(())
}

async fn remove(client: &cri::Client, labels: &BTreeMap<String, String>) -> Result<(), cri::Error> {
    let filter = v1::PodSandboxFilter { label_selector: labels.clone(), ..Default::default() };
    for sandbox in client.list_pod_sandboxes(Some(filter)).await? {
        client.stop_pod_sandbox(&sandbox.id).await?;
        client.remove_pod_sandbox(&sandbox.id).await?;
    }
    Ok(())
}

fn problem(error: &cri::Error, backend: &Backend) -> Problem {
    let message = format!("none can start: {error}");
    let remedy = match backend {
        _ if IMAGE_ERRORS.iter().any(|words| message.contains(words)) => image_remedy(backend),
        Backend::Builtin { .. } => OCI_RUNTIME_REMEDY.to_owned(),
        Backend::Containerd(config) => format!(
            "check --snapshotter (now {}), --pause-image and the drop-ins in {}; containerd's log is {}",
            config.snapshotter,
            config.drop_in_dir().display(),
            config.log.display()
        ),
        Backend::External(kind) => format!("see {} and correct its configuration", remedies::log(*kind)),
    };
    Problem::blocking(SUBJECT, message, remedy)
}

fn image_remedy(backend: &Backend) -> String {
    let setting = match backend {
        Backend::Builtin { .. } => return OCI_RUNTIME_REMEDY.to_owned(),
        Backend::Containerd(_) => "--pause-image",
        Backend::External(kind) => remedies::pause_image_setting(*kind),
    };
    format!(
        "import the sandbox image with `corten image import`, or name one that can be pulled in {setting}"
    )
}
