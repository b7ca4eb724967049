//! Garbage collection of layers and partial downloads.
//!
//! What a failed pull leaves is kept for the next attempt: until an image is removed or the disk is full, and
//! at most for [`RETENTION`].

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use ordered::CollectOrdered;
use tokio::sync::oneshot;

use super::{State, Store};
use crate::{Digest, Error, Result, files, layer};

const RETENTION: Duration = Duration::from_secs(3600);

/// Keeps layers, finished or not, for a pull or an import.
pub(crate) struct Lease {
    pub store: Store,
    layers: Vec<Digest>,
    _released: oneshot::Sender<()>,
}

impl Drop for Lease {
    fn drop(&mut self) {
        let mut state = self.store.state();
        for layer in &self.layers {
            state.leases.entry(*layer).and_modify(|count| *count -= 1);
        }
        state.leases.retain(|_, count| *count > 0);
        let has_leftovers = !state.unused(self.layers.iter().copied().collect_set()).is_empty();
        drop(state);
        if has_leftovers {
            self.store.schedule_collection();
        }
    }
}

impl State {
    /// Those of `candidates` that nothing needs.
    pub(super) fn unused(&self, mut candidates: BTreeSet<Digest>) -> BTreeSet<Digest> {
        let of_images = self.catalog.all().flat_map(|image| &image.stack.layers);
        for layer in of_images.chain(self.rootfs.values().flatten()).chain(self.leases.keys()) {
            if candidates.is_empty() {
                break;
            }
            candidates.remove(layer);
        }
        candidates
    }
}

impl Store {
    /// `released` is dropped with the lease.
    pub(crate) fn lease(&self, layers: &[Digest], released: oneshot::Sender<()>) -> Arc<Lease> {
        let mut state = self.state();
        for layer in layers {
            *state.leases.entry(*layer).or_default() += 1;
        }
        Arc::new(Lease { store: self.clone(), layers: layers.to_vec(), _released: released })
    }

    pub(super) fn schedule_collection(&self) {
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return };
        if !self.owns_layers() || std::mem::replace(&mut self.state().is_collection_scheduled, true) {
            return;
        }
        let shared = Arc::downgrade(&self.0);
        runtime.spawn(async move {
            tokio::time::sleep(RETENTION).await;
            let Some(store) = shared.upgrade().map(Store) else { return };
            store.state().is_collection_scheduled = false;
            if let Err(error) = store.blocking(Store::collect_garbage).await {
                tracing::warn!("{error}");
            }
        });
    }

    /// After a failed pull or import: on a full disk, gives back the space that it took.
    pub(crate) async fn clean_up_after(&self, error: &Error, released: oneshot::Receiver<()>) {
        if !error.is_disk_full() {
            return;
        }
        // The threads of the other layers hold the lease until they have stopped.
        let _ = released.await;
        if let Err(error) = self.blocking(Store::collect_garbage).await {
            tracing::warn!("{error}");
        }
    }

    pub(super) fn collect_garbage(&self) -> Result<()> {
        let layout = &self.0.layout;
        let names = [files::names_in(&layout.layers())?, files::names_in(&layout.downloads())?].concat();
        self.collect(names.iter().filter_map(|name| Digest::from_hex(name.get(..64)?)).collect_set())
    }

    /// Deletes those of `candidates` that nothing needs, unless the layers are shared.
    pub(crate) fn collect(&self, candidates: BTreeSet<Digest>) -> Result<()> {
        if !self.owns_layers() {
            return Ok(());
        }
        let mut garbage = Vec::new();
        let mut state = self.state();
        for layer in state.unused(candidates) {
            // A pull that comes now waits for this lock, and then downloads the layer again.
            if let Ok(lock) = state.lock_for(&layer.to_string()).try_lock_owned() {
                state.layers.remove(&layer);
                garbage.push((layer, lock));
            }
        }
        drop(state);
        let mut result = Ok(());
        for (layer, _lock) in garbage {
            result = result.and(self.remove_downloads(layer)).and(layer::remove(&self.0.layout, layer));
        }
        result
    }

    pub(super) fn remove_downloads(&self, layer: Digest) -> Result<()> {
        let (directory, prefix) = (self.0.layout.downloads(), layer.hex());
        let names = files::names_in(&directory)?;
        names
            .iter()
            .filter(|name| name.starts_with(&prefix))
            .try_for_each(|name| files::remove(&directory.join(name)))
    }
}
