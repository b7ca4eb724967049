//! How far somebody has come who keeps something level with the store.

use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

use etcd::Store;

/// Everything through a revision has been taken in, as it read after so many of [`Store::rereadings`].
#[derive(Default)]
pub struct Seen {
    revision: AtomicI64,
    rereadings: AtomicU64,
}

/// Where the store is.
#[derive(Clone, Copy)]
pub struct Mark {
    revision: i64,
    rereadings: u64,
}

impl Seen {
    /// Where the store is, if that is further. At least at every event that the caller has been woken by.
    pub fn behind(&self, store: &Store) -> Option<Mark> {
        let now = Mark { revision: store.settled(), rereadings: store.rereadings() };
        (self.revision.load(Ordering::Acquire) < now.revision || !self.leads_to(now)).then_some(now)
    }

    /// Whether events lead there. If not, everything has to be read anew.
    pub fn leads_to(&self, mark: Mark) -> bool {
        self.rereadings.load(Ordering::Acquire) >= mark.rereadings
    }

    pub fn reach(&self, mark: Mark) {
        self.revision.fetch_max(mark.revision, Ordering::AcqRel);
        self.rereadings.fetch_max(mark.rereadings, Ordering::AcqRel);
    }
}
