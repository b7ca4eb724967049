//! The state that all calls share: the sandboxes and containers of this node. `monitors.rs` keeps it current.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use cri::v1::{self, ContainerEventType};
use linux::cgroup::Cgroups;
use tasks::Tasks;
use tokio::sync::broadcast;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tonic::Code;

use crate::container::Container;
use crate::error::{Context as _, Error, Result};
use crate::host::Host;
use crate::monitors::Monitors;
use crate::network::Network;
use crate::records::{self, Exit, Layout, Start};
use crate::sandbox::{Sandbox, netns};
use crate::selinux::{Labeller, layer_label};
use crate::task::Task;
use crate::{Config, files, lock};

/// A subscriber that falls this far behind gets an error.
const EVENT_BACKLOG: usize = 1024;
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(3);

pub struct Node {
    this: Weak<Node>,
    pub config: Config,
    pub layout: Layout,
    pub host: Host,
    pub cgroups: Arc<Cgroups>,
    pub images: image_store::Store,
    pub network: Network,
    pub labeller: Labeller,
    pub sandboxes: Index<Sandbox>,
    pub containers: Index<Container>,
    pub streams: crate::stream::Server,
    /// The calls that change something.
    pub operations: TaskTracker,
    pub shutdown: CancellationToken,
    background: TaskTracker,
    names: Arc<Mutex<BTreeSet<String>>>,
    features: tokio::sync::Mutex<BTreeMap<PathBuf, v1::RuntimeHandlerFeatures>>,
    events: broadcast::Sender<Arc<v1::ContainerEventResponse>>,
    /// The long-running tasks, which stop on `shutdown`.
    pub tasks: Tasks,
    pub monitors: Monitors,
}

/// Sandboxes or containers, by ID.
pub struct Index<T> {
    noun: &'static str,
    all: Mutex<BTreeMap<String, Arc<T>>>,
}

impl<T> Index<T> {
    /// Also by a unique prefix of the ID, as `crictl` shows it.
    pub fn get(&self, id: &str) -> Result<Arc<T>> {
        let all = lock(&self.all);
        let mut matches =
            all.range(id.to_owned()..).take_while(|(key, _)| !id.is_empty() && key.starts_with(id));
        match (matches.next(), matches.next()) {
            (Some((_, found)), None) => Ok(found.clone()),
            (None, _) => Err(Error::new(Code::NotFound, format!("{} {id:?} not found", self.noun))),
            _ => {
                Err(Error::invalid(format!("more than one {} has an ID that starts with {id:?}", self.noun)))
            }
        }
    }

    pub fn list(&self) -> Vec<Arc<T>> {
        lock(&self.all).values().cloned().collect()
    }

    pub fn insert(&self, id: &str, value: Arc<T>) {
        lock(&self.all).insert(id.to_owned(), value);
    }

    pub fn remove(&self, id: &str) -> bool {
        lock(&self.all).remove(id).is_some()
    }
}

/// Keeps a retried call from creating a second sandbox or container. The name is free again after a drop.
pub struct Reservation {
    names: Arc<Mutex<BTreeSet<String>>>,
    name: String,
}

impl Drop for Reservation {
    fn drop(&mut self) {
        lock(&self.names).remove(&self.name);
    }
}

impl Node {
    /// Loads the records, and finds out what has happened since the last runtime.
    pub async fn recover(config: Config, layout: Layout, tasks: Tasks) -> Result<Arc<Node>> {
        let cgroups = Cgroups::discover()?;
        let host = Host::detect(&cgroups)?;
        crate::dev_null::repair(&host);
        layout.prepare_oci_state(&host.boot_id)?;
        let images = image_store::Store::open(config.images.clone()).await?;
        if let Some(labels) = &config.selinux_labels {
            images.label_layers(layer_label(labels)).await?;
        }
        let node = Arc::new_cyclic(|this| Node {
            this: this.clone(),
            network: Network::new(config.network.clone()),
            labeller: Labeller::new(config.selinux_labels.clone()),
            config,
            layout,
            host,
            cgroups: Arc::new(cgroups),
            images,
            sandboxes: Index { noun: "sandbox", all: Mutex::default() },
            containers: Index { noun: "container", all: Mutex::default() },
            streams: Default::default(),
            operations: TaskTracker::new(),
            shutdown: tasks.shutdown().clone(),
            tasks,
            background: TaskTracker::new(),
            names: Arc::default(),
            features: Default::default(),
            events: broadcast::channel(EVENT_BACKLOG).0,
            monitors: Monitors::default(),
        });
        let monitor = node.find_monitor().await?;
        node.load_records()?;
        node.tasks().iter().try_for_each(|task| task.load())?;
        node.resume_monitor(monitor).await?;
        node.remove_leftovers().await?;
        Ok(node)
    }

    fn load_records(&self) -> Result<()> {
        for (id, dir) in entries(&self.layout.root.join("sandboxes"))? {
            if let Some(record) = records::read_record(&dir)? {
                self.sandboxes.insert(&id, Arc::new(Sandbox::recover(self, &id, record)?));
            }
        }
        for (id, dir) in entries(&self.layout.root.join("containers"))? {
            if let Some(record) = records::read_record::<records::ContainerRecord>(&dir)?
                && let Ok(sandbox) = self.sandboxes.get(&record.sandbox_id)
            {
                self.containers.insert(&id, Arc::new(Container::new(self, &sandbox, record, None)));
            }
        }
        Ok(())
    }

    /// Removes what belongs to no record, because a crash has interrupted a call or damaged the record.
    async fn remove_leftovers(&self) -> Result<()> {
        let warn =
            |result: Result<()>| result.unwrap_or_else(|error| tracing::warn!("removing leftovers: {error}"));
        let (root, state) = (&self.layout.root, &self.layout.state);
        for (id, dir) in [entries(&root.join("sandboxes"))?, entries(&state.join("sandboxes"))?].concat() {
            if self.sandboxes.get(&id).is_err() {
                let detached = self.network.detach(&id, None).await.context("detaching a sandbox");
                netns::unpin(&netns::path(&self.config.netns_dir, &id));
                warn(detached.and_then(|()| files::remove_with_mounts(&dir)));
            }
        }
        for (id, dir) in [entries(&root.join("containers"))?, entries(&state.join("bundles"))?].concat() {
            if self.containers.get(&id).is_err() {
                warn(linux::run_blocking(move || files::remove_with_mounts(&dir)).await);
            }
        }
        for (boot_id, dir) in entries(&state.join("oci"))? {
            if boot_id != self.host.boot_id {
                warn(files::remove_tree(&dir));
            }
        }
        for key in self.images.rootfs_keys() {
            if self.containers.get(key.split('-').next().unwrap_or_default()).is_err() {
                warn(self.images.remove_rootfs(&key).await.map_err(Error::from));
            }
        }
        for container in self.containers.list() {
            if container.task.state().exit.is_some() && container.task.bundle.exists() {
                self.release_later(container);
            }
        }
        Ok(())
    }

    pub fn shared(&self) -> Arc<Node> {
        self.this.upgrade().expect("a node is only used through its Arc")
    }

    /// Runs `work`, on which nothing else depends, until it ends or the runtime does.
    pub fn spawn(&self, work: impl Future<Output: Send> + Send + 'static) {
        self.background.spawn(self.shutdown.clone().run_until_cancelled_owned(work));
    }

    /// Waits a little for the calls that change something, and then ends all tasks. The next runtime recovers
    /// from what this interrupts.
    pub async fn shut_down(&self) {
        self.operations.close();
        let _ = tokio::time::timeout(SHUTDOWN_TIMEOUT, self.operations.wait()).await;
        self.shutdown.cancel();
        self.background.close();
        self.background.wait().await;
        self.tasks.wait().await;
    }

    pub fn tasks(&self) -> Vec<Arc<Task>> {
        let containers = self.containers.list().into_iter().map(|container| container.task.clone());
        containers.chain(self.sandboxes.list().into_iter().map(|sandbox| sandbox.pause.clone())).collect()
    }

    pub fn task_started(&self, id: &str, start: Start) {
        if let Ok(sandbox) = self.sandboxes.get(id) {
            sandbox.pause.set_start(start);
        } else if let Ok(container) = self.containers.get(id)
            && container.task.set_start(start)
        {
            self.publish(ContainerEventType::ContainerStartedEvent, id, &container.sandbox);
        }
    }

    pub fn task_exited(&self, id: &str, exit: Exit) {
        if let Ok(sandbox) = self.sandboxes.get(id)
            && sandbox.pause.set_exit(exit.clone())
        {
            self.publish(ContainerEventType::ContainerStoppedEvent, id, &sandbox);
        } else if let Ok(container) = self.containers.get(id)
            && container.task.set_exit(exit)
        {
            self.publish(ContainerEventType::ContainerStoppedEvent, id, &container.sandbox);
            self.release_later(container);
        }
    }

    fn release_later(&self, container: Arc<Container>) {
        let node = self.shared();
        self.operations.spawn(async move {
            if let Err(error) = container.release(&node).await {
                tracing::warn!(container = container.task.id, "cleaning up after the exit: {error}");
            }
        });
    }

    pub fn reserve(&self, name: String) -> Result<Reservation> {
        if !lock(&self.names).insert(name.clone()) {
            return Err(Error::new(Code::AlreadyExists, format!("the name {name:?} is already in use")));
        }
        Ok(Reservation { names: self.names.clone(), name })
    }

    /// The OCI runtime of a handler.
    pub fn program(&self, handler: &str) -> Result<PathBuf> {
        let named = self.config.handlers.get(handler);
        let program = named.or(handler.is_empty().then_some(&self.config.default_handler));
        let program =
            program.ok_or_else(|| Error::failed(format!("no runtime for {handler:?} is configured")))?;
        let found =
            linux::program::find(program).ok_or("it is not installed").at("the OCI runtime", program)?;
        std::path::absolute(&found).at("the OCI runtime", program)
    }

    pub async fn features(&self, program: &Path) -> v1::RuntimeHandlerFeatures {
        let mut known = self.features.lock().await;
        if !known.contains_key(program) {
            known.insert(program.to_owned(), crate::handler::features(program, &self.host).await);
        }
        known[program]
    }

    pub fn containers_of(&self, sandbox: &Sandbox) -> Vec<Arc<Container>> {
        let mut all = self.containers.list();
        all.retain(|container| container.sandbox.id == sandbox.id);
        all
    }

    pub fn subscribe(&self) -> broadcast::Receiver<Arc<v1::ContainerEventResponse>> {
        self.events.subscribe()
    }

    /// `id` is that of a container, or of the sandbox itself.
    pub fn publish(&self, kind: ContainerEventType, id: &str, sandbox: &Sandbox) {
        if self.events.receiver_count() > 0 {
            let _ = self.events.send(Arc::new(v1::ContainerEventResponse {
                container_id: id.to_owned(),
                container_event_type: kind.into(),
                created_at: crate::now(),
                pod_sandbox_status: Some(sandbox.status()),
                containers_statuses: self.containers_of(sandbox).iter().map(|it| it.status()).collect(),
            }));
        }
    }
}

/// The IDs in a directory, with their paths.
fn entries(dir: &Path) -> Result<Vec<(String, PathBuf)>> {
    let with_id = |path: PathBuf| Some((path.file_name()?.to_str()?.to_owned(), path));
    Ok(files::list(dir)?.into_iter().filter_map(with_id).collect())
}
