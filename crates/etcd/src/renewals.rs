//! Renewals that are visible before they are logged: see [`crate::Store::renew`], and
//! `docs/decisions/0056-lease-renewals.md` for the argument.
//!
//! The log first gets a [`Reservation`] of revisions and keys. Renewals within it stay in memory, and are logged in
//! front of the next entry. So the log is always a prefix of the history, and only renewals can be missing from its
//! end. A store that cannot know them [writes the reservation off](crate::mvcc::reservation::write_off).

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use crate::error::Error;
use crate::kv::KeyValue;
use crate::mvcc::reservation::{RESERVATION, Reservation};
use crate::mvcc::sequence::Request;
use crate::mvcc::{Effect, Entry, View};
use crate::store::{Store, StoreInner};
use crate::txn::{Put, PutResponse};
use crate::watch::Batch;

/// With [`crate::Config::reserved_revisions`], these bound the renewals in memory and the size of a write-off.
const MAX_KEYS: usize = 128;
const MAX_RENEWAL_BYTES: usize = 4 << 10;

/// A store that keeps logging more than one group in this time is busy, and logs renewals too. They then share its
/// syncs, and wait for no member but those of a majority.
const BUSY_INTERVAL: Duration = Duration::from_millis(100);
/// How far a store may get ahead of that rate, and the longest that it stays busy afterwards.
const BURST: Duration = Duration::from_secs(1);

impl Store {
    /// Like [`Store::put_if`], for a new value of an existing key that a crash may take back. If the store
    /// [defers renewals](crate::Config::deferring_renewals) and is not busy, it returns when all members have the value in
    /// memory. The next other write, or a clean stop, makes it durable.
    ///
    /// It is lost if a standalone store crashes, or if a member that has crashed becomes the next leader. Then:
    ///
    /// - Its revision is never issued again, and the store's is higher.
    /// - The key gets its last logged value again, at one of the [`Store::rewrites`].
    /// - Reads of the key at a lost revision, and watches of it after one, fail with [`Error::Compacted`].
    pub async fn renew(
        &self,
        key: Bytes,
        value: Bytes,
        mod_revision: i64,
    ) -> Result<Result<PutResponse, Option<Arc<KeyValue>>>, Error> {
        let request =
            if self.defers_renewals() && mod_revision > 0 { Request::Renewal } else { Request::Txn };
        self.put_as(Put::new(key, value), mod_revision, request).await
    }

    pub fn defers_renewals(&self) -> bool {
        self.shared().config.reserved_revisions > 0
    }

    /// The revisions at which keys got their last logged value again, in order. A version with such a mod revision may
    /// be older than a renewal that was acknowledged.
    pub fn rewrites(&self) -> Vec<i64> {
        self.shared().view.load().rewrites()
    }

    /// The newest revision that no crash can take back. Only renewals follow it.
    pub fn logged_revision(&self) -> i64 {
        *self.shared().logged.borrow()
    }

    /// Waits until [`Store::logged_revision`] is above `after`.
    ///
    /// # Errors
    /// [`Error::Stopped`] if the store stops first.
    pub async fn wait_for_logged(&self, after: i64) -> Result<(), Error> {
        let mut logged = self.shared().logged.subscribe();
        let reached = logged.wait_for(|logged| *logged > after || self.shared().hub.stopped()).await;
        if reached.is_ok_and(|logged| *logged > after) { Ok(()) } else { Err(Error::Stopped) }
    }
}

/// What to do with a group of entries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Plan {
    /// It need not be logged yet.
    Defer,
    /// A reservation was appended to it. Log it in a pack.
    Reserve,
    Log,
}

#[derive(Default)]
pub(crate) struct Renewals {
    /// The renewals that not all members are known to have. The visible ones are in the log's index.
    pub pending: Vec<Entry>,
    /// The logged state, while the visible one is ahead of it.
    logged: Option<Arc<View>>,
    /// Each logged group moves this by [`BUSY_INTERVAL`].
    paid_at: Duration,
}

impl Renewals {
    /// Plans for the `entries` that were just applied to `head`. `are_renewals` if all may be deferred.
    pub(crate) fn plan(
        &mut self,
        head: &mut View,
        entries: &mut Vec<Entry>,
        are_renewals: bool,
        reserved_revisions: i64,
        now: Duration,
    ) -> Plan {
        let is_busy = self.paid_at > now.saturating_add(BURST);
        let is_small = |kv: &&KeyValue| kv.key.len() + kv.value.len() <= MAX_RENEWAL_BYTES;
        let renewed = || entries.iter().map(|entry| Some(entry.lone_put().filter(is_small)?.key.clone()));
        let Some(renewed) = are_renewals.then(|| renewed().collect::<Option<Vec<_>>>()).flatten() else {
            // A member is about to stop, or is slow.
            let releases =
                |effect: &Effect| matches!(effect, Effect::Set { key, value: None } if *key == RESERVATION);
            let pauses = entries.iter().flat_map(|entry| &entry.effects).any(releases);
            self.charge(if pauses { 2 * BURST } else { BUSY_INTERVAL }, now);
            return Plan::Log;
        };
        let Reservation { limit, mut keys, .. } = Reservation::of(head).unwrap_or_default();
        if head.revision < limit && renewed.iter().all(|key| keys.contains(key)) {
            return if is_busy { Plan::Log } else { Plan::Defer };
        }
        self.charge(BUSY_INTERVAL, now);
        if is_busy {
            return Plan::Log;
        }
        keys.retain(|key| {
            head.keys.get(key).is_some_and(|kv| kv.mod_revision > head.revision - reserved_revisions)
        });
        keys.extend(renewed);
        keys.sort_unstable();
        keys.dedup();
        if keys.len() > MAX_KEYS {
            return Plan::Log;
        }
        let first = head.revision + 1;
        let effect = Reservation { first, limit: first + reserved_revisions, keys }.set(RESERVATION);
        head.apply_effect(head.revision, &effect);
        entries.push(Entry { revision: head.revision, effects: vec![effect] });
        Plan::Reserve
    }

    fn charge(&mut self, time: Duration, now: Duration) {
        self.paid_at = self.paid_at.max(now).saturating_add(time).min(now.saturating_add(2 * BURST));
    }

    /// Whether the sequenced state has no renewal that is not logged.
    pub(crate) fn is_empty(&self) -> bool {
        self.pending.is_empty() && self.logged.is_none()
    }

    pub(crate) fn logged_view(&self, shared: &StoreInner) -> Arc<View> {
        self.logged.clone().unwrap_or_else(|| shared.view.load_full())
    }

    /// The visible entries that are not logged.
    pub(crate) fn visible(&self, shared: &StoreInner) -> Vec<Entry> {
        if self.logged.is_some() { shared.segments.positions().unlogged.clone() } else { Vec::new() }
    }

    /// What must be logged in front of the next entry.
    pub(crate) fn unlogged(&self, shared: &StoreInner) -> Vec<Entry> {
        let mut entries = self.visible(shared);
        entries.extend_from_slice(&self.pending);
        entries
    }

    /// Publishes the pending renewals, which lead to `view`.
    pub(crate) fn show(&mut self, shared: &StoreInner, view: View, batches: Vec<Arc<Batch>>) {
        self.logged.get_or_insert_with(|| shared.view.load_full());
        shared.segments.positions().unlogged.append(&mut self.pending);
        shared.show_unlogged(view, batches);
    }

    /// Applies `unlogged` to a logged state that is about to be published.
    pub(crate) fn resume(&mut self, view: &mut View, unlogged: &[Entry]) {
        self.pending.clear();
        self.logged = (!unlogged.is_empty()).then(|| Arc::new(view.clone()));
        for entry in unlogged {
            view.apply(entry);
        }
    }

    /// Call this when a later entry is in the log's index.
    pub(crate) fn clear(&mut self, shared: &StoreInner) {
        self.pending.clear();
        if self.logged.take().is_some() {
            shared.segments.positions().unlogged = Vec::new();
        }
    }
}
