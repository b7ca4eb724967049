//! A cache of the existing volumes, and of those that were force-deleted while attached. An attachment has
//! only its volume's name, so without the deleted volume the controller could not identify the disk or tell
//! whether the node still uses it.
//!
//! The informer's store cannot serve for the existing volumes. A volume leaves it before the handlers run,
//! and would briefly be in neither set.

use std::sync::Arc;

use api::core::v1::PersistentVolume;
use client::{Event, Key, Store, key_of};

use super::{plan, source};
use crate::context::name;

/// The index of volumes by their unique name on nodes.
const BY_DISK: &str = "disk";

pub(super) struct Volumes {
    stored: Store<PersistentVolume>,
    removed: Store<PersistentVolume>,
}

fn disk(volume: &PersistentVolume) -> Option<String> {
    source(volume).map(plan::unique_name)
}

impl Volumes {
    pub(super) fn new() -> Volumes {
        let [stored, removed] = [Store::new(), Store::new()];
        for store in [&stored, &removed] {
            store.add_index(BY_DISK, |volume| disk(volume).into_iter().collect());
        }
        Volumes { stored, removed }
    }

    pub(super) fn show(&mut self, event: &Event<PersistentVolume>) {
        let Event::Deleted(volume) = event else { return drop(self.stored.put(event.object().clone())) };
        self.stored.remove(&key_of(&**volume));
        if source(volume).is_some() {
            self.removed.put(volume.clone());
        }
    }

    /// Remembers a removed volume that was reconstructed from a node's status, which has only some of its
    /// fields.
    pub(super) fn recall(&mut self, volume: &Arc<PersistentVolume>) {
        if self.removed.get("", name(&**volume)).is_none() {
            self.removed.put(volume.clone());
        }
    }

    pub(super) fn get(&self, volume: &str) -> Option<Arc<PersistentVolume>> {
        self.stored.get("", volume).or_else(|| self.removed.get("", volume))
    }

    pub(super) fn stored(&self) -> Vec<Arc<PersistentVolume>> {
        self.stored.list()
    }

    pub(super) fn is_stored(&self, volume: &str) -> bool {
        self.stored.get("", volume).is_some()
    }

    /// Forgets a removed volume.
    pub(super) fn forget(&mut self, volume: &str) {
        self.removed.remove(&Key::new("", volume));
    }

    /// The existing and the removed volumes of a disk.
    pub(super) fn of_disk(&self, disk_id: &str) -> [Vec<Arc<PersistentVolume>>; 2] {
        [&self.stored, &self.removed].map(|store| store.by_index(BY_DISK, disk_id))
    }
}
