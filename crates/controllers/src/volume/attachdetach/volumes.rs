//! The volumes that are stored, and those that were removed by force while they were attached. An attachment names only its
//! volume: without the latter nobody would know which disk it is of, nor whether its node still uses that.
//!
//! The informer's store will not do for the former: a volume leaves it before a handler hears of that, and would be neither.

use std::collections::BTreeMap;
use std::sync::Arc;

use api::core::v1::PersistentVolume;
use client::{Event, Store, key_of};

use super::{plan, source};
use crate::context::name;

/// Volumes by what nodes call them.
const BY_DISK: &str = "disk";

pub(super) struct Volumes {
    stored: Store<PersistentVolume>,
    /// By their names.
    removed: BTreeMap<String, Arc<PersistentVolume>>,
}

fn disk(volume: &PersistentVolume) -> Option<String> {
    source(volume).map(plan::unique_name)
}

impl Volumes {
    pub(super) fn new() -> Volumes {
        let stored = Store::new();
        stored.add_index(BY_DISK, |volume| disk(volume).into_iter().collect());
        Volumes { stored, removed: BTreeMap::new() }
    }

    pub(super) fn show(&mut self, event: &Event<PersistentVolume>) {
        let Event::Deleted(volume) = event else { return drop(self.stored.put(event.object().clone())) };
        self.stored.remove(&key_of(&**volume));
        if source(volume).is_some() {
            self.removed.insert(name(&**volume).to_owned(), volume.clone());
        }
    }

    /// What a node's status says of a removed volume, which is less than the volume itself does.
    pub(super) fn recall(&mut self, volume: &Arc<PersistentVolume>) {
        self.removed.entry(name(&**volume).to_owned()).or_insert_with(|| volume.clone());
    }

    pub(super) fn get(&self, volume: &str) -> Option<Arc<PersistentVolume>> {
        self.stored.get("", volume).or_else(|| self.removed.get(volume).cloned())
    }

    pub(super) fn stored(&self) -> Vec<Arc<PersistentVolume>> {
        self.stored.list()
    }

    pub(super) fn is_stored(&self, volume: &str) -> bool {
        self.stored.get("", volume).is_some()
    }

    /// Of a removed one.
    pub(super) fn forget(&mut self, volume: &str) {
        self.removed.remove(volume);
    }

    /// The stored ones and the removed ones.
    pub(super) fn of_disk(&self, wanted: &str) -> [Vec<Arc<PersistentVolume>>; 2] {
        let removed = self.removed.values().filter(|volume| disk(volume).as_deref() == Some(wanted));
        [self.stored.by_index(BY_DISK, wanted), removed.cloned().collect()]
    }
}
