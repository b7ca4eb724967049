//! Serves selecting lists and watches from the store's [indexes](etcd::Index).
//!
//! An index covers one resource, in one namespace or in all, by one [`Dimension`]. The first request that needs
//! it creates it, and it is dropped when it has not been used for a while.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use apimachinery::schema::ResourceRef;
use bytes::Bytes;
use etcd::{Index, KeyRange, Range, SelectResponse, Watch, WatchStream};
use tokio_util::task::AbortOnDropHandle;

use super::dimension::Dimension;
use super::{Selection, Storage};
use crate::crd;

/// A list of up to this many objects is a scan, and an index of up to this size is cheap to build again.
const SMALL: usize = 256;

#[derive(Default)]
pub(super) struct Indexes(Mutex<Registry>);

#[derive(Default)]
struct Registry {
    entries: BTreeMap<IndexName, Entry>,
    /// The number of entries at which the small, unused ones are dropped.
    purge_at: usize,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct IndexName {
    prefix: Bytes,
    dimension: Dimension,
    /// Fields differ between the versions of a resource, and between the revisions of a CRD.
    api_version: String,
    crd_tag: Option<u64>,
}

struct Entry {
    index: Index,
    /// Requested since the last sweep.
    is_recent: bool,
    _follower: AbortOnDropHandle<()>,
}

impl Indexes {
    fn lock(&self) -> MutexGuard<'_, Registry> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Storage {
    /// The objects that a selection has, in `page`: a part of `scope`, a revision and a limit.
    pub(crate) async fn select(
        &self,
        resource: &ResourceRef,
        selection: &Selection,
        scope: &KeyRange,
        page: (&KeyRange, i64, usize),
    ) -> Result<SelectResponse, etcd::Error> {
        let has = |kv: &etcd::KeyValue| selection.has(self, resource, kv);
        let is_large = self.store.range(&Range::new(scope.clone()).count_only())?.count > SMALL;
        match selection.lookup().filter(|_| is_large) {
            Some((dimension, terms)) => {
                self.index(resource, scope, dimension).select(&terms, page, has).await
            }
            None => self.store.select(page.0, page.1, page.2, has),
        }
    }

    /// The events in `scope` after `revision`. It may leave out those that a selection does not concern.
    pub(crate) async fn watch(
        &self,
        resource: &ResourceRef,
        selection: &Selection,
        scope: KeyRange,
        revision: i64,
    ) -> WatchStream {
        match selection.lookup().filter(|_| !scope.is_key()) {
            Some((dimension, terms)) => self.index(resource, &scope, dimension).watch(&terms, revision).await,
            // Without bookmarks, a client resumes from the version of its last event, however old that is.
            None => self.store.watch(Watch::new(scope).start_revision(revision + 1).beyond_compaction()),
        }
    }

    fn index(&self, resource: &ResourceRef, scope: &KeyRange, dimension: Dimension) -> Index {
        let name = IndexName {
            prefix: scope.start.clone(),
            dimension,
            api_version: resource.api_version(),
            crd_tag: crd::of(resource).map(|custom| custom.tag),
        };
        let mut registry = self.indexes.lock();
        if let Some(entry) = registry.entries.get_mut(&name).filter(|entry| !entry.index.has_failed()) {
            entry.is_recent = true;
            return entry.index.clone();
        }
        // A client can name any number of namespaces.
        if registry.entries.len() >= registry.purge_at {
            registry.entries.retain(|_, entry| entry.index.is_used() || entry.index.size() > SMALL);
            registry.purge_at = 2 * registry.entries.len() + 16;
        }
        let reader = name.dimension.reader(resource.clone());
        let (index, follower) = Index::new(self.store.clone(), scope.clone(), reader);
        let _follower = AbortOnDropHandle::new(tasks::spawn(follower));
        registry.entries.insert(name, Entry { index: index.clone(), is_recent: true, _follower });
        index
    }

    /// Drops the indexes that were not used since the last call, and frees the others' compacted entries.
    pub async fn sweep_indexes(&self) {
        let kept: Vec<Index> = {
            let entries = &mut self.indexes.lock().entries;
            entries.retain(|_, entry| std::mem::take(&mut entry.is_recent) || entry.index.is_used());
            entries.values().map(|entry| entry.index.clone()).collect()
        };
        for index in kept {
            index.trim().await;
        }
    }

    /// The number of indexes.
    pub fn index_count(&self) -> usize {
        self.indexes.lock().entries.len()
    }
}
