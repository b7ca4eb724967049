//! A pod's sandbox: its namespaces, its network, and the files that its containers share. It has no process,
//! unless its containers share their PIDs.

mod etc;
pub mod namespaces;
pub mod netns;
mod pause;

use std::net::IpAddr;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use cri::v1::{self, ContainerEventType, NamespaceMode};
use linux::run_blocking;
use tokio::sync::RwLock;

use self::namespaces::{Namespaces, Settings};
use crate::error::{Context as _, Error, Result};
use crate::handler::OciRuntime;
use crate::node::{Node, Reservation};
use crate::records::{self, Readiness, SandboxRecord};
use crate::selinux::PodLabels;
use crate::spec::cgroup::{self, CgroupName};
use crate::spec::{self, IdMappings};
use crate::task::Task;
use crate::{files, lock};

pub struct Sandbox {
    pub id: String,
    pub record: SandboxRecord,
    pub namespaces: Namespaces,
    pub selinux: Option<Arc<PodLabels>>,
    /// In the run directory.
    pub dir: PathBuf,
    pub pause: Arc<Task>,
    pause_start: tokio::sync::Mutex<()>,
    /// Shared while a container is created or started, and exclusive while the sandbox is stopped.
    pub operation: RwLock<()>,
    state: Mutex<State>,
    pub cpu_sample: crate::stats::CpuSample,
}

#[derive(Default)]
struct State {
    is_ready: bool,
    is_stopped: bool,
    ips: Vec<IpAddr>,
    name: Option<Reservation>,
}

fn unique_name(config: &v1::PodSandboxConfig) -> String {
    let v1::PodSandboxMetadata { name, namespace, uid, attempt } =
        config.metadata.clone().unwrap_or_default();
    format!("{name}_{namespace}_{uid}_{attempt}")
}

fn security_context(config: &v1::PodSandboxConfig) -> Option<&v1::LinuxSandboxSecurityContext> {
    config.linux.as_ref()?.security_context.as_ref()
}

fn pod_uid(config: &v1::PodSandboxConfig) -> &str {
    config.metadata.as_ref().map_or("", |metadata| &metadata.uid)
}

/// The OCI runtime enters the user namespace before it opens the container's root.
fn check_searchable(dir: &Path) -> Result<()> {
    let is_closed = |dir: &&Path| dir.metadata().is_ok_and(|metadata| metadata.mode() & 0o001 == 0);
    let Some(closed) = dir.ancestors().find(is_closed) else { return Ok(()) };
    let closed = closed.display();
    Err(Error::failed(format!(
        "a pod with a user namespace must be able to pass through {closed}: chmod o+x it"
    )))
}

impl Sandbox {
    fn new(node: &Node, id: &str, record: SandboxRecord, name: Option<Reservation>) -> Result<Sandbox> {
        let dir = node.layout.sandbox_state(id);
        let options =
            security_context(&record.config).and_then(|security| security.namespace_options.as_ref());
        let parent = record.config.linux.as_ref().map_or("", |linux| &linux.cgroup_parent);
        Ok(Sandbox {
            id: id.to_owned(),
            namespaces: Namespaces {
                dir: dir.join("mounts"),
                has_network: options.is_none_or(|options| options.network() != NamespaceMode::Node),
                has_ipc: options.is_none_or(|options| options.ipc() != NamespaceMode::Node),
                id_mappings: IdMappings::parse(options)?,
            },
            selinux: node.labeller.recover(
                pod_uid(&record.config),
                &record.process_label,
                &record.file_label,
            ),
            pause: Arc::new(Task {
                id: id.to_owned(),
                oci: OciRuntime::new(node, Path::new(&record.program), record.systemd_cgroup),
                bundle: dir.join("pause"),
                record_dir: dir.join("pause"),
                cgroup: CgroupName::new(parent, id, record.systemd_cgroup),
                state: Default::default(),
            }),
            dir,
            record,
            pause_start: Default::default(),
            operation: RwLock::new(()),
            state: Mutex::new(State { name, ..State::default() }),
            cpu_sample: Default::default(),
        })
    }

    /// It is ready if it was, and its namespaces still exist.
    pub fn recover(node: &Node, id: &str, record: SandboxRecord) -> Result<Sandbox> {
        let name = node.reserve(unique_name(&record.config)).ok();
        let sandbox = Sandbox::new(node, id, record, name)?;
        if let Some(Readiness { boot_id, ips }) = records::read_json(&sandbox.dir.join("ready"))?
            && boot_id == node.host.boot_id
            && sandbox.namespaces.exist()
        {
            let mut state = lock(&sandbox.state);
            (state.is_ready, state.ips) = (true, ips);
        }
        Ok(sandbox)
    }

    pub async fn run(node: Arc<Node>, request: v1::RunPodSandboxRequest) -> Result<String> {
        let config = request.config.filter(|config| config.metadata.is_some());
        let config = config.ok_or_else(|| Error::invalid("the sandbox config must include metadata"))?;
        let options = security_context(&config).and_then(|security| security.selinux_options.as_ref());
        let selinux = node.labeller.for_new_pod(pod_uid(&config), options)?;
        let program = node.program(&request.runtime_handler)?;
        let name = node.reserve(unique_name(&config))?;
        let record = SandboxRecord {
            config,
            created_at: crate::now(),
            handler: request.runtime_handler,
            program: program.to_string_lossy().into_owned(),
            systemd_cgroup: node.config.systemd_cgroup,
            process_label: selinux.as_ref().map(|pod| pod.labels.process.to_string()).unwrap_or_default(),
            file_label: selinux.as_ref().map(|pod| pod.labels.file.to_string()).unwrap_or_default(),
        };
        let sandbox = Arc::new(Sandbox::new(&node, &crate::random_id(), record, Some(name))?);
        cgroup::check_parent(sandbox.cgroup_parent(), node.config.systemd_cgroup)?;
        if sandbox.namespaces.id_mappings.is_some() {
            [&node.layout.state, node.images.root()].into_iter().try_for_each(check_searchable)?;
        }
        let settings = Settings::plan(&sandbox.record.config, &sandbox.namespaces, &node.host)?;
        if let Err(error) = sandbox.set_up(&node, settings).await {
            if let Err(error) = sandbox.clone().remove(node.clone()).await {
                // The kubelet sees it as not ready, and tries again to remove it.
                tracing::warn!(sandbox = sandbox.id, "cleaning up after a failed start: {error}");
                node.sandboxes.insert(&sandbox.id, sandbox.clone());
            }
            return Err(error);
        }
        node.sandboxes.insert(&sandbox.id, sandbox.clone());
        node.publish(ContainerEventType::ContainerCreatedEvent, &sandbox.id, &sandbox);
        node.publish(ContainerEventType::ContainerStartedEvent, &sandbox.id, &sandbox);
        Ok(sandbox.id.clone())
    }

    async fn set_up(self: &Arc<Self>, node: &Node, settings: Settings) -> Result<()> {
        let (sandbox, record_dir) = (self.clone(), node.layout.sandbox_record(&self.id));
        run_blocking(move || {
            files::create_dir(&record_dir, 0o700)?;
            records::write_record(&record_dir, &sandbox.record)?;
            sandbox.create_private_dir(&sandbox.dir)?;
            files::create_dir(&sandbox.namespaces.dir, 0o711)?;
            etc::create(&sandbox)
        })
        .await?;
        let helper = self.namespaces.create(&node.config.monitor).await?;
        let ips = match self.namespaces.network() {
            Some(namespace) => {
                let netns = netns::path(&node.config.netns_dir, &self.id);
                netns::pin(&namespace, &netns)?;
                let attached = node.network.attach(&self.id, &netns, &self.record.config).await;
                attached.context(format_args!("failed to setup network for sandbox {:?}", self.id))?
            }
            None => Vec::new(),
        };
        // Only now, since a sysctl may name the pod's interface.
        self.namespaces.configure(helper, settings).await?;
        let readiness = Readiness { boot_id: node.host.boot_id.clone(), ips };
        records::write_json(&self.dir.join("ready"), &readiness)?;
        let mut state = lock(&self.state);
        (state.is_ready, state.ips) = (true, readiness.ips);
        Ok(())
    }

    /// Creates a directory that only root, and the root of the pod's user namespace, can enter.
    pub fn create_private_dir(&self, dir: &Path) -> Result<()> {
        files::create_dir(dir, 0o710)?;
        let group = self.namespaces.id_mappings.map_or(0, |ids| ids.gids.host_id);
        std::os::unix::fs::chown(dir, None, Some(group)).at("changing the group of", dir)
    }

    /// Kills the containers, and releases the network. Can be repeated after a failure.
    pub async fn stop(self: Arc<Self>, node: Arc<Node>) -> Result<()> {
        let _operation = self.operation.write().await;
        if lock(&self.state).is_stopped {
            return Ok(());
        }
        let ready = self.dir.join("ready");
        files::optional(std::fs::remove_file(&ready)).at("removing", &ready)?;
        lock(&self.state).is_ready = false;
        let containers = node.containers_of(&self);
        let kills = containers.iter().map(|container| container.release(&node));
        futures::future::join_all(kills).await.into_iter().collect::<Result<()>>()?;
        if self.pause.bundle.exists() {
            self.pause.stop(&node, 0, Duration::ZERO).await?;
            self.pause.delete(&node).await?;
        }
        let shared_pin = netns::path(&node.config.netns_dir, &self.id);
        if let Some(own_pin) = self.namespaces.network() {
            let netns = [shared_pin.as_path(), &own_pin].into_iter().find(|pin| namespaces::is_pinned(pin));
            let detached = node.network.detach(&self.id, netns).await;
            detached.context(format_args!("failed to destroy network for sandbox {:?}", self.id))?;
        }
        let dir = self.dir.clone();
        run_blocking(move || {
            netns::unpin(&shared_pin);
            files::remove_with_mounts(&dir)
        })
        .await?;
        {
            let mut state = lock(&self.state);
            (state.is_stopped, state.ips) = (true, Vec::new());
        }
        node.publish(ContainerEventType::ContainerStoppedEvent, &self.id, &self);
        Ok(())
    }

    pub async fn remove(self: Arc<Self>, node: Arc<Node>) -> Result<()> {
        self.clone().stop(node.clone()).await?;
        for container in node.containers_of(&self) {
            container.remove(&node).await?;
        }
        let _operation = self.operation.write().await;
        let dir = node.layout.sandbox_record(&self.id);
        run_blocking(move || files::remove_tree(&dir)).await?;
        lock(&self.state).name = None;
        if node.sandboxes.remove(&self.id) {
            node.publish(ContainerEventType::ContainerDeletedEvent, &self.id, &self);
        }
        Ok(())
    }

    /// A PID namespace ends with its first process, and cannot be entered again.
    pub fn is_ready(&self) -> bool {
        lock(&self.state).is_ready && self.pause.state.borrow().exit.is_none()
    }

    pub fn check_ready(&self) -> Result<()> {
        if self.is_ready() {
            Ok(())
        } else {
            Err(Error::wrong_state(format!("the sandbox {} is not running", self.id)))
        }
    }

    pub fn security_context(&self) -> Option<&v1::LinuxSandboxSecurityContext> {
        security_context(&self.record.config)
    }

    pub fn cgroup_parent(&self) -> &str {
        self.record.config.linux.as_ref().map_or("", |linux| &linux.cgroup_parent)
    }

    fn hostname(&self) -> String {
        let host = || nix::unistd::gethostname().unwrap_or_default().to_string_lossy().into_owned();
        Some(self.record.config.hostname.clone()).filter(|name| !name.is_empty()).unwrap_or_else(host)
    }

    pub fn pod(&self) -> spec::Pod {
        spec::Pod {
            id: self.id.clone(),
            metadata: self.record.config.metadata.clone().unwrap_or_default(),
            hostname: self.hostname(),
            namespaces: self.namespaces.paths(),
            id_mappings: self.namespaces.id_mappings,
            host_network: !self.namespaces.has_network,
            uses_runc: self.pause.oci.program.ends_with("runc"),
        }
    }

    pub fn state(&self) -> v1::PodSandboxState {
        if self.is_ready() { v1::PodSandboxState::SandboxReady } else { v1::PodSandboxState::SandboxNotready }
    }

    pub fn summary(&self) -> v1::PodSandbox {
        let config = &self.record.config;
        v1::PodSandbox {
            id: self.id.clone(),
            metadata: config.metadata.clone(),
            state: self.state().into(),
            created_at: self.record.created_at,
            labels: config.labels.clone(),
            annotations: config.annotations.clone(),
            runtime_handler: self.record.handler.clone(),
        }
    }

    pub fn status(&self) -> v1::PodSandboxStatus {
        let v1::PodSandbox { id, metadata, state, created_at, labels, annotations, runtime_handler } =
            self.summary();
        let mut ips = lock(&self.state).ips.clone().into_iter().map(|ip| ip.to_string());
        let network = Some(v1::PodSandboxNetworkStatus {
            ip: ips.next().unwrap_or_default(),
            additional_ips: ips.map(|ip| v1::PodIp { ip }).collect(),
        });
        let options = self.security_context().and_then(|security| security.namespace_options.clone());
        let linux = Some(v1::LinuxPodSandboxStatus { namespaces: Some(v1::Namespace { options }) });
        v1::PodSandboxStatus {
            id,
            metadata,
            state,
            created_at,
            network,
            linux,
            labels,
            annotations,
            runtime_handler,
        }
    }
}
