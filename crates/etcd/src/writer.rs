//! A standalone store's writer: it takes queued requests, sequences them, makes them durable, publishes them,
//! and replies.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::oneshot;

use crate::disk::Disk;
use crate::error::{Error, OpenError};
use crate::log::{AppendError, AppendResult, Log, recovery};
use crate::mvcc::sequence::{Core, Reply, Request};
use crate::mvcc::{Entry, View, reservation};
use crate::queue::Proposal;
use crate::renewals::{Plan, Renewals};
use crate::store::{Config, Store, StoreInner};
use crate::upkeep::{SnapshotPoint, Upkeep};
use crate::watch::{self, Batch};

/// The maximum number of ordinary requests, and of their bytes, per sync. An urgent request waits for at most the
/// batch in progress and its own.
const MAX_BATCH: usize = 256;
const MAX_BATCH_BYTES: usize = 1 << 20;

/// The delay before lease expiry is retried after a write ran out of space.
const RETRY: Duration = Duration::from_secs(1);

/// Owns the disk. Run it on a dedicated thread, or step it manually. When it is dropped, all pending requests
/// get [`Error::Stopped`].
pub struct Writer {
    shared: Arc<StoreInner>,
    core: Core,
    log: Log,
    upkeep: Upkeep,
    renewals: Renewals,
    started: bool,
    /// The error that stopped all writes.
    broken: Option<Error>,
    /// No lease is revoked before this time.
    retry: Duration,
}

/// What a [`Writer::step`] did.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Step {
    /// The number of requests handled and leases expired.
    pub handled: usize,
    /// Upkeep (a snapshot or compaction) is in progress: step again soon.
    pub busy: bool,
    /// When the next lease expires.
    pub next_expiry: Option<Duration>,
    /// When a step can move the log's end mark, if that is behind.
    pub next_mark: Option<Duration>,
}

type ReplyResult = Result<Reply, Error>;

/// One group commit: the requests that were sequenced together.
#[derive(Default)]
struct Group {
    entries: Vec<Entry>,
    /// How many of the entries are renewals.
    renewals: usize,
    batches: Vec<Arc<Batch>>,
    replies: Vec<(oneshot::Sender<ReplyResult>, ReplyResult)>,
}

impl Writer {
    pub(crate) fn open(config: Config, disk: Arc<dyn Disk>) -> Result<(Store, Writer), OpenError> {
        let mut recovered = recovery::open(&*disk, config.cluster_id)?;
        if recovered.raft.is_some() {
            return Err(OpenError::Replicated);
        }
        let upkeep = Upkeep::new(Arc::clone(&disk), &config, &recovered);
        let log = Log::after(&recovered, Arc::clone(&disk), &config)?;
        // Not logged yet, so that a store opens on a full disk too.
        let (mut renewals, written_off) = (Renewals::default(), reservation::write_off(&recovered.view));
        renewals.resume(&mut recovered.view, &written_off);
        recovered.segments.positions().unlogged = written_off;
        let shared = Arc::new(StoreInner::new(&recovered, config, None, &*disk));
        let view = recovered.view;
        let store = Store::from_shared(Arc::clone(&shared));
        let core = Core::new(view, Duration::ZERO);
        let retry = Duration::ZERO;
        Ok((store, Writer { shared, core, log, upkeep, renewals, started: false, broken: None, retry }))
    }

    /// Blocks until [`Store::stop`], or until the disk fails. `now` is a monotonic clock.
    pub fn run(self, now: impl FnMut() -> Duration) {
        self.run_gathering(now, |_| {});
    }

    /// Like [`Writer::run`]. `gather` is called before each batch, and may park the thread to wait for more
    /// requests, as long as its argument returns true. An urgent request unparks it.
    ///
    /// Returns the failure that stopped the writer; only a restart shows what the disk has kept.
    pub fn run_gathering(
        mut self,
        mut now: impl FnMut() -> Duration,
        gather: impl Fn(&dyn Fn() -> bool),
    ) -> Option<Error> {
        self.shared.queue.gatherer.get_or_init(std::thread::current);
        loop {
            if !self.shared.queue.is_empty() {
                gather(&|| self.shared.queue.may_gather(MAX_BATCH));
            }
            let time = now();
            let step = self.step(time);
            if self.broken.is_some() {
                return self.broken.take();
            }
            let timeout = match (step.busy, step.next_expiry.into_iter().chain(step.next_mark).min()) {
                (true, _) => Some(Duration::ZERO),
                (false, Some(at)) => Some(at.saturating_sub(time)),
                (false, None) => None,
            };
            if !self.shared.queue.wait(timeout) {
                break;
            }
        }
        self.finish(now());
        None
    }

    /// Like [`Writer::run`], on the runtime's possibly virtual clock, for single-threaded simulations. It
    /// does disk I/O inline, so do not use it with a real disk.
    pub async fn drive(mut self) {
        let start = tokio::time::Instant::now();
        loop {
            let step = self.step(start.elapsed());
            if step.busy {
                tokio::task::yield_now().await;
                continue;
            }
            let expiry = async {
                match step.next_expiry {
                    Some(at) => tokio::time::sleep_until(start + at).await,
                    None => std::future::pending().await,
                }
            };
            let go_on = tokio::select! {
                biased;
                go_on = self.shared.queue.arrived() => go_on,
                () = expiry => true,
            };
            if !go_on {
                break;
            }
        }
        self.finish(start.elapsed());
    }

    /// Handles what is still queued, and closes the log.
    pub fn finish(mut self, now: Duration) {
        self.shared.queue.refuse(Error::Stopped);
        while self.broken.is_none() && !self.shared.queue.is_empty() {
            self.step(now);
        }
        if self.broken.is_none() {
            let entries = Vec::from_iter(self.core.set(&reservation::release()).entry);
            self.commit(Group { entries, ..Group::default() }, true, now);
        }
        if self.broken.is_none()
            && let Err(error) = self.log.close()
        {
            tracing::warn!(error = %Error::from(error), "closing the store's log");
        }
    }

    /// Handles the queued requests as one batch, revokes the leases that have expired by `now`, and does one
    /// small step of upkeep.
    pub fn step(&mut self, now: Duration) -> Step {
        if !std::mem::replace(&mut self.started, true) {
            self.core = Core::new(self.core.head.clone(), now);
        }
        let mut handled = 0;
        let (mut busy, mut next_mark) = (false, None);
        if self.broken.is_none() {
            let group = self.sequence(now, &mut handled);
            let is_upkeep_waiting =
                !self.renewals.is_empty() && self.upkeep.is_waiting(&self.shared, &self.log, now);
            self.commit(group, is_upkeep_waiting && now >= self.retry, now);
            if self.broken.is_none() {
                next_mark = self.log.mark_end(now);
                let (log, point) = (&self.log, || SnapshotPoint { end: self.log.end(), raft: None });
                busy = (self.renewals.is_empty() || self.upkeep.is_writing())
                    && self.upkeep.step(&self.shared, &mut self.core, log, point, now);
            }
        }
        let next_expiry = match &self.broken {
            Some(_) => None,
            None => self.core.next_expiry().map(|at| at.max(self.retry)),
        };
        Step { handled, busy: busy || !self.shared.queue.is_empty(), next_expiry, next_mark }
    }

    fn sequence(&mut self, now: Duration, handled: &mut usize) -> Group {
        let mut group = Group::default();
        let mut proposals = Vec::new();
        self.shared.queue.take(MAX_BATCH, MAX_BATCH_BYTES, &mut proposals);
        *handled += proposals.len();
        let shared = &*self.shared;
        for Proposal { request, reply, .. } in proposals {
            // Versions that this group has just overwritten are not in the log yet.
            let load = |revision, key: &Bytes| match watch::version(&group.batches, revision, key) {
                Some(kv) => Ok(kv),
                None => shared.version(revision, key),
            };
            let response = self.core.handle(&request, now, &load).map(|handled| {
                group.renewals += usize::from(request.is_renewal() && handled.entry.is_some());
                group.entries.extend(handled.entry);
                group.batches.extend(handled.batch);
                handled.reply
            });
            group.replies.push((reply, response));
        }
        if now >= self.retry {
            while let Some(id) = self.core.expired(now) {
                *handled += 1;
                match self
                    .core
                    .handle(&Request::Revoke(id), now, &|revision, key| shared.version(revision, key))
                {
                    Ok(handled) => {
                        group.entries.extend(handled.entry);
                        group.batches.extend(handled.batch);
                    }
                    Err(error) => {
                        tracing::error!(%error, lease = id, "revoking an expired lease failed");
                        self.retry = now.saturating_add(RETRY);
                        break;
                    }
                }
            }
        }
        group
    }

    /// Makes the group durable, publishes it, and replies. A replicated log waits for its quorum between the
    /// first two. With `logs_all`, no renewal stays in memory only.
    fn commit(&mut self, mut group: Group, logs_all: bool, now: Duration) {
        let plan = self.plan(&mut group, now);
        if plan == Plan::Defer && !logs_all {
            self.renewals.pending = group.entries;
            self.renewals.show(&self.shared, self.core.head.clone(), group.batches);
        } else if !group.entries.is_empty() || (logs_all && !self.renewals.is_empty()) {
            let unlogged = self.renewals.unlogged(&self.shared);
            let packed = unlogged.len() + if plan == Plan::Reserve { group.entries.len() } else { 0 };
            group.entries.splice(..0, unlogged);
            let appended = self.log.append(&group.entries, packed, |kv| watch::replaced(&group.batches, kv));
            self.shared.is_full.store(matches!(appended, Err(AppendError::NoSpace)), Ordering::Release);
            let AppendResult { positions, in_deltas } = match appended {
                Ok(appended) => appended,
                Err(failed) => return self.fail(group, failed, now),
            };
            let mut index = self.shared.segments.positions();
            for (entry, position) in group.entries.iter().zip(positions) {
                if entry.creates_revision() {
                    index.push(entry.revision, position);
                }
            }
            drop(index);
            self.renewals.clear(&self.shared);
            let sequence = self.log.end().next_seq.saturating_sub(1);
            self.shared.sequence.store(sequence, Ordering::Relaxed);
            self.shared.show(self.core.head.clone(), group.batches);
            self.upkeep.committed(&group.entries, in_deltas, &self.shared, &self.log);
        }
        for (reply, response) in group.replies {
            // The caller may have stopped waiting.
            let _ = reply.send(response);
        }
    }

    fn plan(&mut self, group: &mut Group, now: Duration) -> Plan {
        if group.entries.is_empty() {
            return Plan::Log;
        }
        // Only a write shows that a full disk has space again.
        let are_renewals =
            group.renewals == group.entries.len() && !self.shared.is_full.load(Ordering::Acquire);
        let reserved = self.shared.config.reserved_revisions;
        self.renewals.plan(&mut self.core.head, &mut group.entries, are_renewals, reserved, now)
    }

    /// Rolls back to the visible state. No part of this group was ever visible.
    fn fail(&mut self, group: Group, failed: AppendError, now: Duration) {
        let broken = matches!(failed, AppendError::Broken(..));
        let error = Error::from(failed);
        tracing::error!(%error, cause = std::error::Error::source(&error), "writing to the store's log failed");
        self.core.reset(View::clone(&self.shared.view.load()), now);
        self.retry = now.saturating_add(RETRY);
        for (reply, _) in group.replies {
            let _ = reply.send(Err(error.clone()));
        }
        if broken {
            self.shared.queue.close(error.clone());
            self.broken = Some(error);
        }
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.shared.end();
    }
}
