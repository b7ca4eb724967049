//! Writes that the store may lose in a crash, and the time since it last did.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use apimachinery::{schema::Resource, status::Status};
use bytes::Bytes;
use etcd::{KeyValue, Store};
use tokio::time::Instant;

use super::{Storage, store_error};

/// The renewals of longer Leases are durable, so that no Lease is held off for longer than this after a loss.
pub const MAX_DEFERRED_LEASE: Duration = Duration::from_mins(5);

/// The newest of the store's [rewrites](Store::rewrites), and when this server first saw it. That is after every
/// renewal that was lost.
pub(super) struct LastLoss(Mutex<(Option<i64>, Instant)>);

impl LastLoss {
    pub(super) fn new(store: &Store) -> Self {
        LastLoss(Mutex::new((store.rewrites().pop(), Instant::now())))
    }

    fn seen_at(&self, newest: i64) -> Instant {
        let mut last = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if last.0 < Some(newest) {
            *last = (Some(newest), Instant::now());
        }
        last.1
    }
}

impl Storage {
    /// Like [`Storage::put`], with [`Store::renew`].
    ///
    /// # Errors
    /// The store's error, as a Status.
    pub(crate) async fn renew(
        &self,
        resource: &Resource,
        key: Bytes,
        value: Bytes,
        revision: i64,
    ) -> Result<Result<Arc<KeyValue>, Option<Arc<KeyValue>>>, Status> {
        let began = Instant::now();
        let result = self.store.renew(key, value, revision).await;
        self.times.observe("update", resource, began, result.is_ok());
        result.map(|result| result.map(|response| response.kv)).map_err(|error| store_error(&error))
    }

    /// Call this before a write of `kv` that bypasses the registry. Any new revision ends the time in which only its
    /// holder can write a Lease that has lost renewals. So this waits until that is over, or the Lease has changed.
    pub async fn wait_out_loss(&self, kv: &KeyValue) {
        let is_current = || self.store.get(&kv.key).is_some_and(|now| now.mod_revision == kv.mod_revision);
        while self.time_since_loss(kv).is_some_and(|time| time < MAX_DEFERRED_LEASE) && is_current() {
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    }

    /// A lower bound of the time since this version has replaced renewals that were lost. `None` if it has not.
    pub(crate) fn time_since_loss(&self, kv: &KeyValue) -> Option<Duration> {
        let rewrites = self.store.rewrites();
        // Also for other versions, so that the next renewal of any Lease starts the clock.
        let seen_at = self.last_loss.seen_at(*rewrites.last()?);
        rewrites.contains(&kv.mod_revision).then(|| seen_at.elapsed())
    }
}
