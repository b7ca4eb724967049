//! Tracks the last store revision that a cache has synced. Caches use it to catch up at lookup, and to reload
//! when an encryption key becomes available again.

use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

use etcd::Store;

/// A cache's sync position: the last applied revision, and the value of [`Store::rereadings`] at that time.
#[derive(Default)]
pub struct SyncedRevision {
    revision: AtomicI64,
    rereadings: AtomicU64,
}

/// The store's position.
#[derive(Clone, Copy)]
pub struct StorePosition {
    revision: i64,
    rereadings: u64,
}

impl SyncedRevision {
    /// The store's position, if the cache is behind it. It covers at least every event that has woken the
    /// caller.
    pub fn behind(&self, store: &Store) -> Option<StorePosition> {
        let now = StorePosition { revision: store.settled(), rereadings: store.rereadings() };
        (self.revision.load(Ordering::Acquire) < now.revision || !self.leads_to(now)).then_some(now)
    }

    /// Whether watch events can bring the cache to `mark`. If not, it must reload everything.
    pub fn leads_to(&self, mark: StorePosition) -> bool {
        self.rereadings.load(Ordering::Acquire) >= mark.rereadings
    }

    pub fn reach(&self, mark: StorePosition) {
        self.revision.fetch_max(mark.revision, Ordering::AcqRel);
        self.rereadings.fetch_max(mark.rereadings, Ordering::AcqRel);
    }
}
