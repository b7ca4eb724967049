//! The store's state, and the changes to its images.

mod garbage;
mod open;
mod repair;

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use linux::run_blocking;
use ordered::CollectOrdered;
use tokio::sync::OwnedMutexGuard;

use crate::catalog::Catalog;
use crate::layer::{self, LayerDigests};
use crate::layout::{ImageRecord, Layout};
use crate::manifest::ConfigFile;
use crate::shared::directory::SharedDirectory;
use crate::shared::node::ClusterClient;
use crate::{Config, Digest, Error, Image, ImageConfig, Reference, Result, Snapshotter, Usage, files};

pub(crate) use garbage::Lease;
pub(crate) use open::choose_snapshotter;

/// The node's images and the root file systems that are made from them. Clones share one store.
///
/// Any of its futures may be dropped: a step that has begun to change files runs to its end.
#[derive(Clone)]
pub struct Store(pub(crate) Arc<Shared>);

pub(crate) struct Shared {
    /// Its snapshotter is not `Auto`.
    pub config: Config,
    pub layout: Layout,
    pub role: Role,
    state: Mutex<State>,
    /// Held, on a blocking thread, while image records change.
    writing: Mutex<()>,
    /// The root directory, locked against other processes.
    _lock: File,
}

/// Whose the layers are.
pub(crate) enum Role {
    /// The store's own.
    Standalone,
    /// It unpacks them for a test cluster, into a directory where other processes do the same.
    SharedLayers(SharedDirectory),
    /// It only reads them, and its cluster's process pulls and imports.
    ClusterNode(ClusterClient),
}

/// An image whose layers are complete.
pub(crate) struct UnpackedImage {
    pub file: ConfigFile,
    pub size: u64,
    pub names: Vec<String>,
}

#[derive(Default)]
pub(crate) struct State {
    pub catalog: Catalog,
    /// The complete layers.
    pub layers: BTreeMap<Digest, Usage>,
    /// The layers of each root file system.
    pub rootfs: BTreeMap<String, Vec<Digest>>,
    pub downloads: BTreeMap<String, cri::Download>,
    replaced: Vec<repair::ReplacedLayer>,
    /// How many pulls and imports need each layer.
    leases: BTreeMap<Digest, usize>,
    /// By the diff ID of a layer or the key of a root file system, which has no colon.
    locks: BTreeMap<String, Weak<tokio::sync::Mutex<()>>>,
    is_collection_scheduled: bool,
}

impl State {
    pub fn lock_for(&mut self, key: &str) -> Arc<tokio::sync::Mutex<()>> {
        self.locks.retain(|_, lock| lock.strong_count() > 0);
        self.locks.get(key).and_then(Weak::upgrade).unwrap_or_else(|| {
            let lock = Arc::default();
            self.locks.insert(key.to_owned(), Arc::downgrade(&lock));
            lock
        })
    }
}

/// The right to create or repair one layer.
pub(crate) struct LayerClaim {
    /// Dropped before the lease, so that a layer without a lease can always be collected.
    _lock: OwnedMutexGuard<()>,
    /// For a shared layer.
    _file_lock: Option<File>,
    lease: Arc<Lease>,
}

impl LayerClaim {
    /// Blocks until the layer is durable.
    pub fn create(&self, blob: Box<dyn Read + Send + '_>, digests: LayerDigests) -> Result<()> {
        let store = &self.lease.store;
        if store.state().layers.contains_key(&digests.diff_id) {
            // Only its owner knows who has a layer mounted, which a repair needs.
            return if store.owns_layers() { store.repair_layer(blob, digests) } else { Ok(()) };
        }
        let Shared { config, layout, .. } = &*store.0;
        let usage = layer::create(layout, blob, digests, config.snapshotter, &config.limits)?;
        store.state().layers.insert(digests.diff_id, usage);
        Ok(())
    }
}

impl Store {
    /// Opens or creates a store, and clears away what a crash has left.
    pub async fn open(config: Config) -> Result<Store> {
        run_blocking(move || open::open(config)).await
    }

    /// Gives the layers an SELinux label, which later ones inherit. Shared layers are left to their own store.
    pub async fn label_layers(&self, label: String) -> Result<()> {
        if self.0.layout.shared_layers.is_some() {
            return Ok(());
        }
        let layers = self.0.layout.layers();
        run_blocking(move || Ok(linux::selinux::relabel_once(&layers, &label)?)).await
    }

    fn new(config: Config, layout: Layout, role: Role, state: State, lock: File) -> Store {
        let (state, writing) = (Mutex::new(state), Mutex::new(()));
        Store(Arc::new(Shared { config, layout, role, state, writing, _lock: lock }))
    }

    pub(crate) fn for_shared_layers(config: Config, directory: SharedDirectory, lock: File) -> Store {
        Store::new(config, directory.layout.clone(), Role::SharedLayers(directory), State::default(), lock)
    }

    fn owns_layers(&self) -> bool {
        matches!(self.0.role, Role::Standalone)
    }

    /// Counts a shared layer, if it is complete.
    pub(crate) fn notice_layer(&self, diff_id: Digest) -> Result<()> {
        match layer::stored_usage(&self.0.layout, diff_id)? {
            Some(usage) => self.state().layers.insert(diff_id, usage),
            None => self.state().layers.remove(&diff_id),
        };
        Ok(())
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.0.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn writing(&self) -> MutexGuard<'_, ()> {
        self.0.writing.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Store) -> T + Send + 'static,
    ) -> T {
        let store = self.clone();
        run_blocking(move || work(&store)).await
    }

    pub fn root(&self) -> &Path {
        &self.0.layout.root
    }

    /// Never `Auto`.
    pub fn snapshotter(&self) -> Snapshotter {
        self.0.config.snapshotter
    }

    /// Looks up an image by a name in any spelling, by its ID, or by a unique beginning of its ID.
    pub fn image(&self, name_or_id: &str) -> Option<Arc<Image>> {
        let state = self.state();
        state.catalog.get(state.catalog.resolve(name_or_id)?)
    }

    /// Like [`Store::image`]. A node of a test cluster also finds the images that it has not used yet.
    pub async fn find(&self, name_or_id: &str) -> Result<Option<Arc<Image>>> {
        match &self.0.role {
            Role::ClusterNode(cluster) => Box::pin(cluster.find(self, name_or_id)).await,
            _ => Ok(self.image(name_or_id)),
        }
    }

    pub fn list(&self) -> Vec<Arc<Image>> {
        self.state().catalog.all().cloned().collect()
    }

    /// The space that all layers take. It reads nothing from the disk.
    pub fn usage(&self) -> Usage {
        let add = |sum: Usage, layer: &Usage| Usage {
            bytes: sum.bytes + layer.bytes,
            inodes: sum.inodes + layer.inodes,
        };
        self.state().layers.values().fold(Usage::default(), add)
    }

    /// The layers that are being downloaded, by digest.
    pub fn downloads(&self) -> BTreeMap<String, cri::Download> {
        self.state().downloads.clone()
    }

    /// Like [`Store::downloads`]. For a node of a test cluster, those of its cluster.
    pub async fn find_downloads(&self) -> Result<BTreeMap<String, cri::Download>> {
        match &self.0.role {
            Role::ClusterNode(cluster) => cluster.downloads().await,
            _ => Ok(self.downloads()),
        }
    }

    /// Removes an image with all its names, if it exists, and the layers that nothing else uses. A node of a
    /// test cluster only forgets it, until [`Store::find`] finds it again.
    pub async fn remove(&self, name_or_id: &str) -> Result<()> {
        let name = name_or_id.to_owned();
        self.blocking(move |store| {
            let writing = store.writing();
            let Some(id) = store.state().catalog.resolve(&name) else { return Ok(()) };
            files::remove(&store.0.layout.image(id))?;
            files::sync(&store.0.layout.images())?;
            let image = store.state().catalog.get(id);
            store.state().catalog.remove(id);
            drop(writing);
            let collected = store.collect_garbage();
            store.note_removal(id, image.as_ref().map_or(&[], |image| &image.stack.layers));
            collected
        })
        .await
    }

    /// Removes one name, if it exists, and keeps the image.
    pub async fn untag(&self, name: &str) -> Result<()> {
        let name = name.parse::<Reference>()?.to_string();
        self.blocking(move |store| {
            let _writing = store.writing();
            let Some(id) = store.state().catalog.owner(&name) else { return Ok(()) };
            let mut names = store.state().catalog.names_of(id);
            names.remove(&name);
            store.write_names(id, &names)?;
            store.state().catalog.set_names(id, names);
            Ok(())
        })
        .await
    }

    /// Waits for any other pull or import of this layer.
    pub(crate) async fn claim_layer(&self, lease: &Arc<Lease>, diff_id: Digest) -> Result<Arc<LayerClaim>> {
        let lock = self.state().lock_for(&diff_id.to_string());
        let mut claim = LayerClaim { lease: lease.clone(), _lock: lock.lock_owned().await, _file_lock: None };
        if let Role::SharedLayers(directory) = &self.0.role {
            claim._file_lock = Some(directory.lock_download(diff_id).await?);
            self.blocking(move |store| store.notice_layer(diff_id)).await?;
        }
        Ok(Arc::new(claim))
    }

    /// Makes an image visible under its names. `lease` holds its layers.
    pub(crate) async fn commit(&self, image: UnpackedImage, lease: Arc<Lease>) -> Result<Arc<Image>> {
        let UnpackedImage { file, size, names } = image;
        self.blocking(move |store| {
            let (_lease, _writing) = (lease, store.writing());
            if let Some(image) = store.add_names_locked(file.id, &names)? {
                return Ok(image);
            }
            let serial = store.state().catalog.next_serial();
            let record = ImageRecord {
                names: names.into_iter().map(|name| (name, serial)).collect_map(),
                size,
                stack: layer::stack::build(&store.0.layout, &file.diff_ids)?,
                config: file.text,
            };
            store.0.layout.commit(&store.0.layout.image(file.id), &record)?;
            let losers = insert(&mut store.state().catalog, file.id, Ok(file.config), record);
            store.update_records(losers);
            store
                .state()
                .catalog
                .get(file.id)
                .ok_or_else(|| Error::NotFound(format!("{}: not found", file.id)))
        })
        .await
    }

    /// `None` if the store does not have the image.
    pub(crate) async fn add_names(&self, id: Digest, names: Vec<String>) -> Result<Option<Arc<Image>>> {
        self.blocking(move |store| {
            let _writing = store.writing();
            store.add_names_locked(id, &names)
        })
        .await
    }

    fn add_names_locked(&self, id: Digest, new: &[String]) -> Result<Option<Arc<Image>>> {
        let (image, mut names, serial) = {
            let catalog = &self.state().catalog;
            (catalog.get(id), catalog.names_of(id), catalog.next_serial())
        };
        if image.is_none() || new.iter().all(|name| names.contains_key(name)) {
            return Ok(image);
        }
        names.extend(new.iter().map(|name| (name.clone(), serial)));
        self.write_names(id, &names)?;
        let losers = self.state().catalog.set_names(id, names);
        self.update_records(losers);
        Ok(self.state().catalog.get(id))
    }

    pub(crate) fn read_image_record(&self, id: Digest) -> Result<ImageRecord> {
        files::read_record(&self.0.layout.image(id))?
            .ok_or_else(|| Error::NotFound(format!("{id}: not found")))
    }

    fn write_names(&self, id: Digest, names: &BTreeMap<String, u64>) -> Result<()> {
        let record = ImageRecord { names: names.clone(), ..self.read_image_record(id)? };
        self.0.layout.commit(&self.0.layout.image(id), &record)
    }

    /// Takes names that have moved out of their old records. If that fails, the next start does it.
    fn update_records(&self, images: Vec<Digest>) {
        for id in images {
            let names = self.state().catalog.names_of(id);
            if let Err(error) = self.write_names(id, &names) {
                tracing::warn!("{error}");
            }
        }
    }
}

/// Returns the images that lost a name.
fn insert(
    catalog: &mut Catalog,
    id: Digest,
    config: Result<ImageConfig>,
    record: ImageRecord,
) -> Vec<Digest> {
    let image = Image {
        id: id.to_string(),
        repo_tags: Vec::new(),
        repo_digests: Vec::new(),
        size: record.size,
        pinned: false,
        config_error: config.as_ref().err().map(Error::to_string),
        config: config.unwrap_or_default(),
        stack: Arc::new(record.stack),
    };
    catalog.insert(id, image);
    catalog.set_names(id, record.names)
}
