//! Reads the state of pods from the container runtime.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use cri::v1;
use tokio::time::Instant;

use crate::config::Config;
use crate::logs;
use crate::pod::labels;
use crate::pod::runtime_state::{self, Container, PodRuntimeState, State};
use crate::shutdown::interruption;

/// The longest termination message, and the longest one taken from a log (upstream's limits).
const MAX_MESSAGE: usize = 4096;
const MAX_MESSAGE_FROM_LOG: usize = 2048;
const MAX_LINES_FROM_LOG: usize = 80;

/// Reads pod state from the runtime, and caches statuses that cannot change any more.
pub struct Runtime {
    pub client: cri::Client,
    name: OnceLock<String>,
    root_dir: PathBuf,
    pod_logs_dir: PathBuf,
    /// The last state that was read of each pod, by UID.
    known: Mutex<BTreeMap<String, Arc<PodRuntimeState>>>,
    /// The start of the first relist since the last successful one.
    unlisted: Mutex<Option<Instant>>,
}

/// One pod in a relist: the IDs and states of its sandboxes and containers.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Overview {
    pub name: String,
    pub namespace: String,
    /// The kubelet that owns the sandbox (see [`labels::OWNER`]); empty if the annotation is missing.
    pub owner: String,
    pub sandboxes: BTreeMap<String, bool>,
    pub containers: BTreeMap<String, i32>,
}

impl Runtime {
    pub fn new(client: cri::Client, config: &Config) -> Runtime {
        let (root_dir, pod_logs_dir) = (config.root_dir.clone(), config.pod_logs_dir.clone());
        Runtime {
            client,
            name: OnceLock::new(),
            root_dir,
            pod_logs_dir,
            known: Mutex::default(),
            unlisted: Mutex::default(),
        }
    }

    /// The runtime's name, which is the scheme of container IDs. It is known once a pod has been observed.
    pub fn name(&self) -> &str {
        self.name.get().map_or("", String::as_str)
    }

    pub fn kind(&self) -> cri::RuntimeKind {
        cri::RuntimeKind::of(self.name())
    }

    fn known(&self) -> MutexGuard<'_, BTreeMap<String, Arc<PodRuntimeState>>> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Reads all sandboxes and containers of one pod.
    pub async fn observe(&self, uid: &str) -> Result<PodRuntimeState, cri::Error> {
        if self.name.get().is_none() {
            let name = self.client.version().await?.runtime_name;
            self.name.get_or_init(|| name);
        }
        let selector = ordered::btree_map([(labels::POD_UID.to_owned(), uid.to_owned())]);
        let sandboxes = v1::PodSandboxFilter { label_selector: selector.clone(), ..Default::default() };
        let containers = v1::ContainerFilter { label_selector: selector, ..Default::default() };
        let (sandboxes, containers) = tokio::try_join!(
            self.client.list_pod_sandboxes(Some(sandboxes)),
            self.client.list_containers(Some(containers)),
        )?;
        let known = self.known().get(uid).cloned().unwrap_or_default();
        let mut out = PodRuntimeState::default();
        for s in &sandboxes {
            let ready = s.state == v1::PodSandboxState::SandboxReady as i32;
            let cached = known
                .sandboxes
                .iter()
                .find(|k| k.id == s.id && k.ready == ready && !k.ips.is_empty())
                .cloned();
            let seen = match cached {
                Some(seen) => seen,
                None => match self.client.pod_sandbox_status(&s.id).await {
                    Ok(status) => runtime_state::sandbox(&status),
                    Err(e) if e.is_not_found() => continue,
                    Err(e) => return Err(e),
                },
            };
            out.sandboxes.push(seen);
        }
        for c in &containers {
            let state = runtime_state::state(c.state);
            let settled = matches!(state, State::Running | State::Exited);
            let cached =
                known.containers.iter().find(|k| k.id == c.id && settled && k.state == state).cloned();
            let seen = match cached {
                Some(seen) => seen,
                None => match self.client.container_status(&c.id).await {
                    Ok(status) => self.seen(uid, &status, &c.pod_sandbox_id),
                    Err(e) if e.is_not_found() => continue,
                    Err(e) => return Err(e),
                },
            };
            out.containers.push(seen);
        }
        out.sort();
        self.known().insert(uid.to_owned(), Arc::new(out.clone()));
        Ok(out)
    }

    /// The state of all pods, as their workers last read it.
    pub fn last_states(&self) -> Vec<Arc<PodRuntimeState>> {
        self.known().values().cloned().collect()
    }

    /// Drops a pod from the cache.
    pub fn forget(&self, uid: &str) {
        self.known().remove(uid);
    }

    fn seen(&self, uid: &str, status: &v1::ContainerStatus, sandbox_id: &str) -> Container {
        let mut out = runtime_state::container(status, sandbox_id);
        if out.state == State::Exited {
            if out.reason.is_empty() {
                out.reason = if out.exit_code == 0 { "Completed" } else { "Error" }.into();
            }
            interruption::correct_exit(&crate::volumes::pod_dir(&self.root_dir, uid), &mut out);
            let message = termination_message(status, status.exit_code, &self.pod_logs_dir);
            if !message.is_empty() {
                // The container's own termination message takes precedence over the runtime's.
                out.message = message;
            }
        }
        out
    }

    /// How long [`Runtime::overview`] has been failing or hanging.
    pub fn unlisted(&self) -> Duration {
        self.unlisted_since().map(|since| since.elapsed()).unwrap_or_default()
    }

    fn unlisted_since(&self) -> MutexGuard<'_, Option<Instant>> {
        self.unlisted.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Lists all pods that any kubelet created in the runtime, by UID.
    pub async fn overview(&self) -> Result<BTreeMap<String, Overview>, cri::Error> {
        self.unlisted_since().get_or_insert_with(Instant::now);
        let (sandboxes, containers) =
            tokio::try_join!(self.client.list_pod_sandboxes(None), self.client.list_containers(None))?;
        *self.unlisted_since() = None;
        let mut out: BTreeMap<String, Overview> = BTreeMap::new();
        for s in sandboxes {
            let Some(uid) = s.labels.get(labels::POD_UID) else { continue };
            let pod = out.entry(uid.clone()).or_default();
            pod.name = s.labels.get(labels::POD_NAME).cloned().unwrap_or_default();
            pod.namespace = s.labels.get(labels::POD_NAMESPACE).cloned().unwrap_or_default();
            if let Some(owner) = s.annotations.get(labels::OWNER) {
                pod.owner = owner.clone();
            }
            pod.sandboxes.insert(s.id, s.state == v1::PodSandboxState::SandboxReady as i32);
        }
        for c in containers {
            let Some(uid) = c.labels.get(labels::POD_UID) else { continue };
            out.entry(uid.clone()).or_default().containers.insert(c.id, c.state);
        }
        Ok(out)
    }

    /// Whether a sandbox's runtime handler supports recursive read-only mounts. The default handler has an
    /// empty name.
    pub async fn has_recursive_read_only(&self, sandbox_id: &str) -> Result<bool, cri::Error> {
        let name = self.client.pod_sandbox_status(sandbox_id).await?.runtime_handler;
        let handlers = self.client.status().await?.runtime_handlers;
        let features = handlers.into_iter().find(|h| h.name == name).and_then(|h| h.features);
        Ok(features.is_some_and(|f| f.recursive_read_only_mounts))
    }

    /// Whether the runtime supports `supplementalGroupsPolicy: Strict`. An older runtime always adds the
    /// image's groups.
    pub async fn has_strict_groups(&self) -> Result<bool, cri::Error> {
        Ok(self.client.status().await?.features.is_some_and(|f| f.supplemental_groups_policy))
    }

    /// The mount point of the image file system.
    pub async fn image_fs(&self) -> Result<PathBuf, String> {
        let info = self.client.image_fs_info().await.map_err(|e| e.to_string())?;
        let first = info.image_filesystems.into_iter().find_map(|usage| usage.fs_id);
        Ok(PathBuf::from(first.ok_or("the container runtime reports no image file system")?.mountpoint))
    }

    /// The user that an image specifies.
    pub async fn image_user(&self, image: &str) -> Result<crate::pod::security::ImageUser, cri::Error> {
        let image = self.client.image_status(image).await?.unwrap_or_default();
        Ok(match image.uid {
            Some(uid) => crate::pod::security::ImageUser { uid: Some(uid.value), name: String::new() },
            None if image.username.is_empty() => {
                crate::pod::security::ImageUser { uid: Some(0), name: String::new() }
            }
            None => crate::pod::security::ImageUser { uid: None, name: image.username },
        })
    }
}

/// The content of a container's termination message file, or the end of its log with `FallbackToLogsOnError`.
fn termination_message(status: &v1::ContainerStatus, exit_code: i32, pod_logs_dir: &Path) -> String {
    let annotation = |key: &str| status.annotations.get(key).map(String::as_str).unwrap_or_default();
    let path = annotation(labels::MESSAGE_PATH);
    let mount = status.mounts.iter().find(|m| !path.is_empty() && m.container_path == path);
    let mut text = String::new();
    if let Some(mount) = mount {
        let bytes = logs::end_of(Path::new(&mount.host_path), MAX_MESSAGE).unwrap_or_default();
        text = String::from_utf8_lossy(&bytes).into_owned();
    }
    if text.is_empty() && exit_code != 0 && annotation(labels::MESSAGE_POLICY) == "FallbackToLogsOnError" {
        let log = Path::new(&status.log_path);
        let log = if log.is_absolute() { log.to_owned() } else { pod_logs_dir.join(log) };
        text = logs::tail_text(&log, MAX_LINES_FROM_LOG, MAX_MESSAGE_FROM_LOG);
    }
    text
}
