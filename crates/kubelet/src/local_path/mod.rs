//! The `local-path` provisioner. It backs PersistentVolumeClaims with directories of this node, and removes
//! them when the claim is deleted. Each node runs its own provisioner beside its kubelet, like the "node
//! deployment" of CSI drivers for local disks.
//!
//! The directory is created before the PersistentVolume and removed before it, so that interrupted work is
//! noticed and finished later. [`plan`] decides, [`Locations`] finds volumes by name, and [`directory`]
//! creates and removes them. Only volumes that [`Locations`] finds are ever removed. [`quota`] enforces a volume's
//! size where the file system can, and [`usage`] reports use beyond it elsewhere.

pub mod directory;
mod disks;
mod location;
mod parameters;
mod plan;
pub mod quota;
#[cfg(test)]
mod tests;
pub mod usage;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use api::core::v1::{PersistentVolume, PersistentVolumeClaim, Pod};
use api::meta::v1::DeleteOptions;
use api::storage::v1::StorageClass;
use apimachinery::clock::{Clock, Entropy};
use client::{Client, Event, EventType, Informer, Key, ListParams, Recorder, Store, WorkQueue, key_of};
use kinds::volume_binding::{PROVISIONER_FINALIZER, claim_class, claim_name, requested};
use tasks::Tasks;
use tracing::Instrument as _;

pub use location::{Location, Locations};
pub use parameters::unsupported_in_class;
pub(crate) use plan::provisioned;
use quota::Project;

/// The provisioner's name in StorageClasses.
pub const PROVISIONER: &str = "corten.dev/local-path";

/// Several workers, so that removing one large volume does not delay the others.
const WORKERS: usize = 4;

/// The provisioner's configuration.
#[derive(Clone, Debug)]
pub struct Config {
    /// The name of the Node object.
    pub node_name: String,
    /// The node's `kubernetes.io/hostname` label.
    pub hostname: String,
    /// The node's data directory.
    pub data_dir: PathBuf,
    /// Where new volumes are created, unless their class names a directory.
    pub directory: PathBuf,
}

/// The current path of a volume for the kubelet with this root directory, if this provisioner created the
/// volume.
///
/// # Errors
/// A message for an event, if the volume must not be used.
pub fn current_path(kubelet_root: &Path, volume: &PersistentVolume) -> Result<Option<PathBuf>, String> {
    let Some((name, named)) = plan::provisioned(volume) else { return Ok(None) };
    let locations = Locations::of_kubelet(kubelet_root);
    match locations.locate(name, named).map_err(|error| format!("finding volume {name}: {error}"))? {
        Location::Own(directory) => Ok(Some(directory.join(name))),
        Location::Unrecorded => Ok(Some(named.to_owned())),
        Location::Foreign(owner) => Err(format!(
            "{} belongs to the cluster in {}, of which this one is a copy: copy the volume to {}",
            named.display(),
            owner.display(),
            locations.default_directory().join(name).display()
        )),
    }
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Item {
    Claim(Key),
    Volume(Key),
}

/// The provisioner of one node.
pub struct LocalPath {
    config: Config,
    client: Client,
    clock: Arc<dyn Clock>,
    claims: Informer<PersistentVolumeClaim>,
    volumes: Informer<PersistentVolume>,
    classes: Informer<StorageClass>,
    pods: Informer<Pod>,
    queue: WorkQueue<Item>,
    /// The volumes whose use is to be checked.
    checks: WorkQueue<Key>,
}

/// The index of this node's pods by the claims that they name.
const BY_CLAIM: &str = "claims";

fn claim_keys(pod: &Pod) -> impl Iterator<Item = Key> {
    let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
    let volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
    volumes.filter_map(move |volume| Some(Key::new(namespace, &claim_name(pod, volume)?)))
}

fn claims_of(pod: &Pod) -> Vec<String> {
    claim_keys(pod).map(|key| key.to_string()).collect()
}

impl LocalPath {
    /// Creates the provisioner without sending any request. The client must be able to read PVCs, PVs,
    /// StorageClasses and this node's pods, and to write PVs and the status of PVCs.
    pub fn new(
        config: Config,
        client: Client,
        clock: Arc<dyn Clock>,
        entropy: Arc<dyn Entropy>,
    ) -> LocalPath {
        let all = ListParams::default;
        let here = ListParams::fields(format!("spec.nodeName={}", config.node_name));
        let this = LocalPath {
            claims: Informer::new(client.clone(), "", all(), entropy.clone()),
            volumes: Informer::new(client.clone(), "", all(), entropy.clone()),
            classes: Informer::new(client.clone(), "", all(), entropy.clone()),
            pods: Informer::new(client.clone(), "", here, entropy),
            queue: WorkQueue::new(),
            checks: WorkQueue::new(),
            config,
            client,
            clock,
        };
        this.pods.store().add_index(BY_CLAIM, claims_of);
        let (queue, checks, config) = (this.queue.clone(), this.checks.clone(), this.config.clone());
        this.volumes.add_handler(move |event| {
            if !matches!(event, Event::Deleted(_)) {
                queue.add(Item::Volume(key_of(&**event.object())));
                if plan::is_here(event.object(), &config) {
                    checks.add_after(key_of(&**event.object()), usage::FIRST_CHECK);
                }
            }
        });
        let queue = this.queue.clone();
        this.claims.add_handler(move |event| {
            if !matches!(event, Event::Deleted(_)) {
                queue.add(Item::Claim(key_of(&**event.object())));
            }
        });
        let (queue, store) = (this.queue.clone(), this.claims.store().clone());
        this.classes.add_handler(move |event| {
            let class = event.object().metadata.name.as_deref();
            for claim in store.list().iter().filter(|claim| claim_class(claim) == class) {
                queue.add(Item::Claim(key_of(&**claim)));
            }
        });
        let queue = this.queue.clone();
        this.pods.add_handler(move |event| {
            if let Event::Added(pod) = event {
                claim_keys(pod).for_each(|key| queue.add(Item::Claim(key)));
            }
        });
        this
    }

    /// Runs until shutdown.
    pub async fn run(self, tasks: Tasks) {
        let shutdown = tasks.shutdown();
        let component = format!("{PROVISIONER}_{}", self.config.node_name);
        let recorder = Recorder::start(self.client.clone(), &component, "", self.clock.clone(), &tasks);
        self.claims.start(&tasks);
        self.volumes.start(&tasks);
        self.classes.start(&tasks);
        self.pods.start(&tasks);
        let synced = self.claims.wait_for_sync(shutdown).await
            && self.volumes.wait_for_sync(shutdown).await
            && self.classes.wait_for_sync(shutdown).await
            && self.pods.wait_for_sync(shutdown).await;
        if !synced {
            return;
        }
        let worker = Arc::new(Worker {
            claims: self.claims.store().clone(),
            volumes: self.volumes.store().clone(),
            classes: self.classes.store().clone(),
            pods: self.pods.store().clone(),
            config: self.config,
            client: self.client,
            recorder,
        });
        for _ in 0..WORKERS {
            tasks.vital("worker", work(worker.clone(), self.queue.clone(), tasks.clone()));
        }
        tasks.vital("usage", usage::check_volumes(worker, self.checks));
        shutdown.cancelled().await;
    }
}

async fn work(worker: Arc<Worker>, queue: WorkQueue<Item>, tasks: Tasks) {
    while let Some(item) = queue.get().await {
        let span = tracing::error_span!("reconcile", controller = %"local-path", object = ?item);
        reconcile(&queue, &item, &tasks, worker.sync(&item)).instrument(span).await;
    }
}

/// Runs the sync of an item, and queues the item again if that fails or panics.
async fn reconcile(
    queue: &WorkQueue<Item>,
    item: &Item,
    tasks: &Tasks,
    sync: impl Future<Output = Result<(), String>>,
) {
    let synced = tasks.catch_panic("sync", sync).await;
    match synced.map(|synced| synced.inspect_err(|error| tracing::warn!("{error}; trying again"))) {
        Some(Ok(())) => queue.forget(item),
        Some(Err(_)) | None => queue.add_rate_limited(item.clone()),
    }
    queue.done(item);
}

struct Worker {
    config: Config,
    client: Client,
    recorder: Recorder,
    claims: Store<PersistentVolumeClaim>,
    volumes: Store<PersistentVolume>,
    classes: Store<StorageClass>,
    pods: Store<Pod>,
}

impl Worker {
    async fn sync(&self, item: &Item) -> Result<(), String> {
        match item {
            Item::Claim(key) => match self.claims.get_key(key) {
                Some(claim) => self.claim(&claim).await,
                None => Ok(()),
            },
            Item::Volume(key) => match self.volumes.get_key(key) {
                Some(volume) => self.volume(&volume).await,
                None => Ok(()),
            },
        }
    }

    async fn claim(&self, claim: &PersistentVolumeClaim) -> Result<(), String> {
        let class = claim_class(claim).and_then(|name| self.classes.get("", name));
        let here = !self.pods.by_index(BY_CLAIM, &key_of(claim).to_string()).is_empty();
        if !plan::should_provision(claim, class.as_deref(), &self.config.node_name, here) {
            return self.grow(claim).await;
        }
        let name = plan::name(claim);
        let Some(class) = class.filter(|_| self.volumes.get("", &name).is_none()) else { return Ok(()) };
        let failed = |why: &str| {
            let class = class.metadata.name.as_deref().unwrap_or_default();
            format!("failed to provision volume with StorageClass {class:?}: {why}")
        };
        let planned = plan::volume(claim, &class, &self.config);
        let (mut volume, desired) =
            match planned.and_then(|v| Ok((v, plan::directory(&class, &self.config)?))) {
                Ok(planned) => planned,
                // The error is permanent for this claim, so it is not retried.
                Err(why) => {
                    self.recorder.event(claim, EventType::Warning, "ProvisioningFailed", failed(&why));
                    return Ok(());
                }
            };
        let message = format!("External provisioner is provisioning volume for claim \"{}\"", key_of(claim));
        self.recorder.event(claim, EventType::Normal, "Provisioning", message);
        let locations = Locations::new(&self.config.data_dir);
        let create = {
            let (locations, name, desired) = (locations.clone(), name.clone(), desired.to_owned());
            let bytes = plan::bytes(&requested(claim));
            move || {
                let directory = locations.create(&name, &desired)?;
                Project::of(&directory.join(name)).map_or(Ok(()), |project| project.limit(bytes))?;
                Ok::<_, std::io::Error>(directory)
            }
        };
        let directory = &match linux::run_blocking(create).await {
            Ok(directory) => directory,
            Err(error) => {
                let why = failed(&format!("creating a directory in {}: {error}", desired.display()));
                self.recorder.event(claim, EventType::Warning, "ProvisioningFailed", why.clone());
                return Err(why);
            }
        };
        volume.spec.get_or_insert_default().local.get_or_insert_default().path =
            directory.join(&name).to_string_lossy().into_owned();
        match self.client.create(&volume).await {
            Ok(_) => {
                let message = format!("Successfully provisioned volume {name}");
                self.recorder.event(claim, EventType::Normal, "ProvisioningSucceeded", message);
                for message in parameters::unsupported(claim, &class) {
                    self.recorder.event(claim, EventType::Warning, "Unsupported", message);
                }
                Ok(())
            }
            // Another node may have created the volume first, or the informer cache is stale.
            Err(error) if error.is_already_exists() => {
                let made = self.client.get::<PersistentVolume>("", &name).await;
                if made.is_ok_and(|made| !plan::is_here(&made, &self.config)) {
                    locations.abandon(&name, directory);
                }
                Ok(())
            }
            Err(error) => {
                // Unless the server rejected the request, the volume may still be created. An earlier attempt
                // may also have created it.
                if (400..500).contains(&error.code()) {
                    let made = self.client.get::<PersistentVolume>("", &name).await;
                    if made.is_err_and(|error| error.is_not_found()) {
                        locations.abandon(&name, directory);
                    }
                }
                Err(format!("creating volume {name}: {}", error.chain()))
            }
        }
    }

    /// Expands a volume: first its quota, if it has one, and then the objects.
    async fn grow(&self, claim: &PersistentVolumeClaim) -> Result<(), String> {
        let name = claim.spec.as_ref().and_then(|spec| spec.volume_name.as_deref()).unwrap_or_default();
        let Some(volume) = self.volumes.get("", name) else { return Ok(()) };
        if !plan::grows(claim, &volume, &self.config) {
            return Ok(());
        }
        if let Err(error) = self.raise_limit(&volume, plan::bytes(&requested(claim))).await {
            let why = format!("raising the quota of volume {name}: {error}");
            self.recorder.event(claim, EventType::Warning, "VolumeResizeFailed", why.clone());
            return Err(why);
        }
        let failed = |error: client::Error| format!("expanding volume {name}: {}", error.chain());
        let size = api::resource::Quantity(requested(claim).canonical());
        let mut updated = PersistentVolume::clone(&volume);
        let capacity = updated.spec.get_or_insert_default().capacity.get_or_insert_default();
        if capacity.insert("storage".into(), size.clone()).as_ref() != Some(&size) {
            self.client.update(&updated).await.map_err(failed)?;
        }
        let mut updated = claim.clone();
        updated
            .status
            .get_or_insert_default()
            .capacity
            .get_or_insert_default()
            .insert("storage".into(), size);
        self.client.update_status(&updated).await.map_err(failed)?;
        self.recorder.event(claim, EventType::Normal, "VolumeResizeSuccessful", "Resize volume succeeded");
        Ok(())
    }

    async fn raise_limit(&self, volume: &PersistentVolume, bytes: u64) -> std::io::Result<()> {
        let Some((name, named)) = plan::provisioned(volume) else { return Ok(()) };
        let (locations, name, named) =
            (Locations::new(&self.config.data_dir), name.to_owned(), named.to_owned());
        let raise = move || {
            let project = usage::find(&locations, &name, &named)?.and_then(|path| Project::of(&path));
            project.map_or(Ok(()), |project| project.limit(bytes))
        };
        linux::run_blocking(raise).await
    }

    async fn remove_data(&self, volume: &PersistentVolume) -> Result<(), String> {
        let Some((name, named)) = plan::provisioned(volume) else { return Ok(()) };
        let locations = Locations::new(&self.config.data_dir);
        let (own_name, path) = (name.to_owned(), named.to_owned());
        let is_left = move || match locations.remove(&own_name, &path)? {
            Location::Own(_) => Ok::<_, std::io::Error>(false),
            Location::Foreign(_) | Location::Unrecorded => Ok(path.exists()),
        };
        match linux::run_blocking(is_left).await {
            Ok(false) => Ok(()),
            Ok(true) => {
                let message = format!(
                    "{} was created from another data directory and is left in place: remove it if nothing uses it",
                    named.display()
                );
                self.recorder.event(volume, EventType::Warning, "VolumeDataKept", message);
                Ok(())
            }
            Err(error) => {
                self.recorder.event(volume, EventType::Warning, "VolumeFailedDelete", error.to_string());
                Err(format!("removing the directory of volume {name}: {error}"))
            }
        }
    }

    async fn volume(&self, volume: &PersistentVolume) -> Result<(), String> {
        let name = volume.metadata.name.clone().unwrap_or_default();
        if plan::end(volume, &self.config) == plan::ReclaimAction::No {
            return Ok(());
        }
        // Removal is irreversible, and the user may have changed the volume to keep it since it was cached.
        let volume = &match self.client.get::<PersistentVolume>("", &name).await {
            Err(error) if error.is_not_found() => return Ok(()),
            result => result.map_err(|error| format!("reading volume {name}: {}", error.chain()))?,
        };
        let end = plan::end(volume, &self.config);
        if end == plan::ReclaimAction::No {
            return Ok(());
        }
        if end == plan::ReclaimAction::Remove {
            self.remove_data(volume).await?;
            let uid = volume.metadata.uid.as_deref().unwrap_or_default();
            let options = client::with_uid(DeleteOptions::default(), uid);
            match self.client.delete::<PersistentVolume>("", &name, &options).await {
                Err(error) if !error.is_not_found() => {
                    return Err(format!("deleting volume {name}: {}", error.chain()));
                }
                _ => {}
            }
        }
        // The finalizer has kept the object until now.
        let result = match self.client.get::<PersistentVolume>("", &name).await {
            Ok(mut fresh) if fresh.metadata.uid == volume.metadata.uid => {
                fresh
                    .metadata
                    .finalizers
                    .get_or_insert_default()
                    .retain(|name| name != PROVISIONER_FINALIZER);
                self.client.update(&fresh).await.map(|_| ())
            }
            result => result.map(|_| ()),
        };
        match result {
            Err(error) if !error.is_not_found() => {
                Err(format!("removing the finalizer of volume {name}: {}", error.chain()))
            }
            _ => Ok(()),
        }
    }
}
