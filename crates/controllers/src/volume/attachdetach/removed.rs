//! Volumes that were removed by force while they were attached. An attachment names only its volume: without these nobody
//! would know which disk it is of, nor whether its node still uses that.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use api::core::v1::PersistentVolume;

use super::{plan, source};
use crate::context::name;

/// By their names.
#[derive(Default)]
pub(super) struct Removed(Mutex<BTreeMap<String, Arc<PersistentVolume>>>);

impl Removed {
    fn all(&self) -> MutexGuard<'_, BTreeMap<String, Arc<PersistentVolume>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn keep(&self, volume: &Arc<PersistentVolume>) {
        if source(volume).is_some() {
            self.all().insert(name(&**volume).to_owned(), volume.clone());
        }
    }

    pub(super) fn get(&self, volume: &str) -> Option<Arc<PersistentVolume>> {
        self.all().get(volume).cloned()
    }

    pub(super) fn forget(&self, volume: &str) {
        self.all().remove(volume);
    }

    pub(super) fn of_disk(&self, disk: &str) -> Vec<Arc<PersistentVolume>> {
        let is_of = |volume: &PersistentVolume| {
            source(volume).is_some_and(|source| plan::unique_name(source) == disk)
        };
        self.all().values().filter(|volume| is_of(volume)).cloned().collect()
    }
}
