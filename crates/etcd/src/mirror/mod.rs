//! A [`Store`] backed by an external etcd, upstream's or Corten's.
//!
//! Its view is loaded once and then follows a watch, so reads are as fast as in an embedded store. Writes are
//! remote transactions, and return when the view includes them. Start with [`Mirror::open`].
//!
//! Superseded versions stay in memory for a while, so that older revisions can be read and watched. Beyond
//! [`Config::memory`] the oldest are dropped, which callers see as a compaction.
//!
//! **Invariants.** The view receives every revision, in order: all keys are watched, those outside the prefix
//! only for their revisions. So a revision that etcd reports is in the view as soon as all earlier ones are.
//! If etcd's authentication does not let the mirror read all keys, it requests progress notifications
//! whenever a caller waits for a revision. The API server calls [`Store::linearizable`] before it serves a
//! write or a read without a version, so that several servers behave like one.

mod feed;
mod load;
mod prefixes;
mod request;
mod scope;
#[cfg(test)]
mod tests;
mod transactions;

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arc_swap::ArcSwap;
use bytes::Bytes;
use futures::StreamExt as _;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use tokio::sync::oneshot;
use tokio::time::MissedTickBehavior;
use tonic::{Code, Status};

use crate::client::{self, Client, Progress, Watcher};
use crate::error::Error;
use crate::log::segments::Positions;
use crate::log::{Position, Segments};
use crate::member;
use crate::mvcc::sequence::{Reply, Request};
use crate::mvcc::{View, compact};
use crate::proto::etcdserverpb::{WatchCreateRequest, WatchResponse};
use crate::queue::{Proposal, Queue};
use crate::store::{self, Store, StoreInner, UpkeepProgress};
use crate::sync::Mutex;
use crate::watch::{Batch, Hub};
use feed::HistoryBudget;
use prefixes::PrefixMap;
use request::{RemoteResult, RemoteStore};
use scope::Scope;

/// The timeout for the first contact.
const CONTACT_TIMEOUT: Duration = Duration::from_secs(20);
/// The timeout for each member during the first contact.
const MEMBER_CONTACT_TIMEOUT: Duration = Duration::from_secs(5);
/// The interval between checks that the view advances, while a caller waits for it.
const STALL_CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// The maximum number of requests in flight. Others wait in the queue.
const MAX_RUNNING: usize = 1024;

/// The external etcd, and how much history to keep in memory.
#[derive(Debug, Clone)]
pub struct Config {
    pub client: client::Config,
    /// The key prefix in this store, and the one in etcd.
    pub prefix: String,
    pub remote_prefix: String,
    /// The memory limit in bytes for superseded versions and recent events.
    pub memory: usize,
}

/// An error that prevents a mirror from starting, or stops it.
#[derive(Debug, thiserror::Error)]
pub enum MirrorError {
    #[error("connecting to etcd")]
    Client(#[from] client::Error),
    #[error("no response from etcd at {endpoints}: {reason}")]
    Unreachable { endpoints: String, reason: String },
    #[error("reading from etcd: {}", .0.message())]
    Refused(#[source] Status),
    #[error(
        "etcd {version} does not report watch progress reliably: let this user read all keys, or use \
         etcd 3.4.25, 3.5.8 or newer"
    )]
    TooOld { version: String },
    #[error(
        "this etcd does not support multi-key transactions, which Services need ({message}): if it is \
         kine, use etcd instead"
    )]
    NoTransactions { message: String },
    #[error("etcd's data was replaced by older data or by another cluster's: restart to use it")]
    Replaced,
}

type ReplyResult = Result<Reply, Error>;

/// Keeps a [`Store`] in sync with its etcd, while it is run. When it is dropped, all pending requests get
/// [`Error::Stopped`].
pub struct Mirror {
    shared: Arc<StoreInner>,
    client: Client,
    names: Arc<PrefixMap>,
    remote: Arc<RemoteStore>,
    view: View,
    past: HistoryBudget,
    scope: Scope,
    /// Responses that wait for the view to reach their revision.
    waiting: BTreeMap<i64, Vec<(oneshot::Sender<ReplyResult>, RemoteResult)>>,
    /// A request for etcd's revision is in flight.
    asking: bool,
}

/// The outcome of a remote request.
enum RemoteOutcome {
    Request(oneshot::Sender<ReplyResult>, Result<RemoteResult, Error>),
    /// The caller stopped waiting.
    Alone,
    /// etcd's revision, for all callers that asked for it.
    Barrier(Vec<oneshot::Sender<ReplyResult>>, Result<i64, Error>),
    /// etcd's revision is older than one that it reported before.
    WentBack,
}

/// The outcome of processing a watch response.
enum WatchOutcome {
    All,
    /// etcd has compacted events that the mirror has not seen.
    Forgotten,
    /// The mirror's user may not read all keys.
    NotAllowed,
}

type RequestsInFlight = FuturesUnordered<BoxFuture<'static, RemoteOutcome>>;

impl Mirror {
    /// Connects to etcd and loads its keys.
    ///
    /// # Errors
    /// No member responds within twenty seconds, or etcd refuses the reads or transactions.
    pub async fn open(config: Config) -> Result<(Store, Mirror), MirrorError> {
        let client = Client::new(config.client.clone())?;
        let names = Arc::new(PrefixMap::new(&config.prefix, &config.remote_prefix));
        contact(&client, &names, &config.client.endpoints).await?;
        transactions::check(&client, &names).await?;
        let (view, header) = load::load(&client, &names).await.map_err(MirrorError::Refused)?;
        let segments = Arc::new(Segments::default());
        *segments.positions() = no_log(view.revision);
        let status = member::Status {
            cluster_id: header.cluster_id,
            member_id: header.member_id,
            leader: 0,
            raft_term: header.raft_term,
            raft_index: 0,
            raft_applied_index: 0,
            leads: false,
            is_learner: false,
        };
        // The size limits are left to etcd.
        let limits = store::Config {
            window_bytes: config.memory / 2,
            max_txn_ops: usize::MAX,
            max_txn_bytes: usize::MAX,
            ..store::Config::default()
        };
        let shared = Arc::new(StoreInner {
            hub: Hub::new(view.revision, limits.window_bytes),
            queue: Queue::new(limits.max_queue),
            visible: tokio::sync::watch::Sender::new(view.revision),
            logged: tokio::sync::watch::Sender::new(view.revision),
            // etcd does its own upkeep.
            tidied: tokio::sync::watch::Sender::new(UpkeepProgress {
                trimmed: i64::MAX,
                snapshots: u64::MAX,
            }),
            snapshot_requested: AtomicBool::new(false),
            is_full: AtomicBool::new(false),
            steps: Default::default(),
            view: ArcSwap::from_pointee(view.clone()),
            segments,
            sequence: AtomicU64::new(0),
            cluster_id: header.cluster_id,
            config: limits,
            status: Some(Mutex::new(status)),
            transformer: OnceLock::new(),
            metrics: Default::default(),
        });
        let store = Store::from_shared(Arc::clone(&shared));
        let remote = Arc::new(RemoteStore::new(client.clone(), Arc::clone(&names)));
        let past = HistoryBudget::new(config.memory / 2);
        let (scope, waiting) = (Scope::All, BTreeMap::new());
        Ok((store, Mirror { shared, client, names, remote, view, past, scope, waiting, asking: false }))
    }

    /// Runs until [`Store::stop`].
    ///
    /// # Errors
    /// The mirror cannot continue: see [`MirrorError`].
    pub async fn run(mut self) -> Result<(), MirrorError> {
        // Keep this future across loop iterations, because reconnecting takes a while.
        let mut next = Box::pin(step(self.follow()));
        let mut running = RequestsInFlight::new();
        // One request serves all callers that arrived before it was sent.
        let mut barriers = Vec::new();
        let mut looks = tokio::time::interval(STALL_CHECK_INTERVAL);
        looks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let (mut stood, mut connections) = (0, self.client.connections());
        loop {
            let shared = Arc::clone(&self.shared);
            tokio::select! {
                biased;
                (watcher, response) = &mut next => {
                    let response = response.map_err(MirrorError::Refused)?;
                    prepare(&self.shared, &self.names, &response).await;
                    let taken = self.take(response)?;
                    // Finish the requests in flight: one that is not polled may be opening the connection
                    // that the calls below wait for.
                    while !matches!(taken, WatchOutcome::All) && let Some(ended) = running.next().await {
                        self.ended(ended)?;
                    }
                    let watcher = match taken {
                        WatchOutcome::All => watcher,
                        WatchOutcome::Forgotten => {
                            self.reload().await?;
                            self.follow()
                        }
                        WatchOutcome::NotAllowed => {
                            scope::check(&self.client).await?;
                            self.scope = Scope::Ours(Progress::default());
                            self.follow()
                        }
                    };
                    next = Box::pin(step(watcher));
                }
                Some(ended) = running.next() => self.ended(ended)?,
                () = self.scope.pause(), if !self.waiting.is_empty() => self.scope.ask(),
                _ = looks.tick(), if !self.waiting.is_empty() => {
                    // Calls have moved away from a stuck member, but the watch is still on it. Restart it
                    // only once per connection, so that a watch that is merely slow can catch up.
                    if stood == self.view.revision && connections != self.client.connections() {
                        connections = self.client.connections();
                        next = Box::pin(step(self.follow()));
                    }
                    stood = self.view.revision;
                }
                go_on = shared.queue.arrived(), if running.len() < MAX_RUNNING => {
                    if !go_on {
                        return Ok(());
                    }
                    let mut proposals = Vec::new();
                    self.shared.queue.take(MAX_RUNNING, usize::MAX, &mut proposals);
                    for Proposal { request, reply, .. } in proposals {
                        match request {
                            Request::Barrier => barriers.push(reply),
                            Request::Compact(revision) => {
                                self.forget(revision);
                                running.push(Box::pin(Arc::clone(&self.remote).run(Request::Compact(revision), reply)));
                            }
                            request => running.push(Box::pin(Arc::clone(&self.remote).run(request, reply))),
                        }
                    }
                }
            }
            if !self.asking && !barriers.is_empty() {
                self.asking = true;
                let replies = std::mem::take(&mut barriers);
                running.push(Box::pin(Arc::clone(&self.remote).barrier(replies, self.view.revision)));
            }
        }
    }

    /// Handles the outcome of a remote request.
    fn ended(&mut self, ended: RemoteOutcome) -> Result<(), MirrorError> {
        match ended {
            RemoteOutcome::Alone => {}
            RemoteOutcome::Request(reply, Ok(done)) => self.done(reply, done),
            RemoteOutcome::Request(reply, Err(error)) => send_reply(reply, Err(error)),
            RemoteOutcome::Barrier(replies, revision) => {
                self.asking = false;
                for reply in replies {
                    match &revision {
                        Ok(revision) => self.done(reply, RemoteResult::Revision(*revision)),
                        Err(error) => send_reply(reply, Err(error.clone())),
                    }
                }
            }
            // The view has data that etcd has lost, and the watch would skip the writes that reuse those
            // revisions.
            RemoteOutcome::WentBack => return Err(MirrorError::Replaced),
        }
        Ok(())
    }

    /// Starts a watch at the revision after the view's.
    fn follow(&mut self) -> Watcher {
        let (key, range_end) = match &self.scope {
            Scope::All => (Bytes::from_static(b"\0"), Bytes::from_static(b"\0")),
            Scope::Ours(_) => self.names.all(),
        };
        let watcher = self.client.watch_keys(WatchCreateRequest {
            key,
            range_end,
            start_revision: self.view.revision + 1,
            fragment: true,
            ..WatchCreateRequest::default()
        });
        if let Scope::Ours(progress) = &mut self.scope {
            *progress = watcher.progress();
        }
        watcher
    }

    /// Applies a watch response.
    fn take(&mut self, response: WatchResponse) -> Result<WatchOutcome, MirrorError> {
        let header = response.header.unwrap_or_default();
        if header.cluster_id != self.shared.cluster_id {
            return Err(MirrorError::Replaced);
        }
        if let Some(status) = &self.shared.status {
            let mut status = status.lock();
            (status.member_id, status.raft_term) = (header.member_id, header.raft_term);
        }
        if response.canceled {
            let denied = response.cancel_reason.contains("permission denied");
            return match response.compact_revision {
                0 if denied && matches!(self.scope, Scope::All) => Ok(WatchOutcome::NotAllowed),
                0 => Err(MirrorError::Refused(Status::aborted(response.cancel_reason))),
                _ => Ok(WatchOutcome::Forgotten),
            };
        }
        let is_progress =
            response.events.is_empty() && !response.created && matches!(self.scope, Scope::Ours(_));
        let batches = feed::apply(&mut self.view, &self.names, response.events);
        if is_progress {
            // No key under the prefix changed up to this revision.
            self.view.revision = self.view.revision.max(header.revision);
        }
        if let Some(oldest) = self.past.note(&batches) {
            self.trim(oldest);
        }
        self.show(batches);
        Ok(WatchOutcome::All)
    }

    /// Publishes the view, notifies watchers, and then replies to the requests that the view now includes.
    fn show(&mut self, batches: Vec<Arc<Batch>>) {
        self.shared.show(self.view.clone(), batches);
        self.arrived(self.view.revision);
    }

    fn arrived(&mut self, revision: i64) {
        let later = self.waiting.split_off(&(revision + 1));
        for (reply, done) in std::mem::replace(&mut self.waiting, later).into_values().flatten() {
            self.complete(reply, done);
        }
    }

    /// Reloads all keys, because the events since the view's revision are lost. Watchers get an error.
    async fn reload(&mut self) -> Result<(), MirrorError> {
        tracing::warn!(
            revision = self.view.revision,
            "etcd compacted events that were not read yet; reloading all keys"
        );
        let (view, header) = load::load(&self.client, &self.names).await.map_err(MirrorError::Refused)?;
        if header.cluster_id != self.shared.cluster_id || view.revision < self.view.revision {
            return Err(MirrorError::Replaced);
        }
        self.view = view;
        self.past.clear();
        self.shared.replace(self.view.clone(), no_log(self.view.revision));
        self.arrived(self.view.revision);
        Ok(())
    }

    /// Replies now, or when the view reaches the result's revision.
    fn done(&mut self, reply: oneshot::Sender<ReplyResult>, done: RemoteResult) {
        match done.revision() {
            revision if revision <= self.view.revision => self.complete(reply, done),
            revision => {
                self.waiting.entry(revision).or_default().push((reply, done));
                self.scope.ask();
            }
        }
    }

    fn complete(&mut self, reply: oneshot::Sender<ReplyResult>, done: RemoteResult) {
        // The view may have been behind that revision when the compaction was requested.
        if let RemoteResult::Compacted { kept, .. } = done {
            self.forget(kept);
        }
        send_reply(reply, done.complete(&self.shared));
    }

    /// Drops the versions that are visible only before `revision`.
    fn forget(&mut self, revision: i64) {
        if revision > self.view.compact_revision && revision <= self.view.revision {
            self.trim(revision);
            self.shared.view.store(Arc::new(self.view.clone()));
            self.shared.hub.compacted(revision);
        }
    }

    fn trim(&mut self, revision: i64) {
        self.view.compact_revision = revision;
        self.past.forget_before(revision);
        // Everything is in memory, so nothing is loaded, and this cannot fail.
        let load =
            |revision, _: &Bytes| Err(Error::History(format!("revision {revision} is not in memory").into()));
        if let Err(error) = compact::step(&mut self.view, Bound::Unbounded, usize::MAX, &load) {
            tracing::error!(%error, "dropping superseded versions failed");
        }
    }
}

impl Drop for Mirror {
    fn drop(&mut self) {
        self.shared.end();
    }
}

/// Waits for any member to respond. The first endpoint may be the unhealthy one.
async fn contact(client: &Client, names: &PrefixMap, endpoints: &[String]) -> Result<(), MirrorError> {
    let mut last_error = None;
    let tries = async {
        loop {
            match load::revision(client, names, MEMBER_CONTACT_TIMEOUT).await {
                Ok(_) => return Ok(()),
                Err(status) if status.code() == Code::DeadlineExceeded => {}
                Err(status) if status.code() == Code::Unavailable => {
                    last_error = Some(status.message().to_owned())
                }
                Err(status) => return Err(MirrorError::Refused(status)),
            }
            tokio::time::sleep(Duration::from_millis(250)).await;
        }
    };
    let tried = tokio::time::timeout(CONTACT_TIMEOUT, tries).await;
    tried.unwrap_or_else(|_| {
        let reason = client.failure().or(last_error).unwrap_or_else(|| "timed out".into());
        Err(MirrorError::Unreachable { endpoints: endpoints.join(","), reason })
    })
}

/// Lets the transformer prepare, so that values are readable by the time that they become visible.
async fn prepare(shared: &StoreInner, names: &PrefixMap, response: &WatchResponse) {
    let Some(transformer) = shared.transformer.get() else { return };
    for event in &response.events {
        let needed = event.kv.as_ref().and_then(|kv| transformer.prepare(&names.here(&kv.key)?, &kv.value));
        if let Some(needed) = needed {
            needed.await;
        }
    }
}

async fn step(mut watcher: Watcher) -> (Watcher, Result<WatchResponse, Status>) {
    let response = watcher.next().await;
    (watcher, response)
}

fn send_reply(reply: oneshot::Sender<ReplyResult>, response: ReplyResult) {
    // The caller may have stopped waiting.
    let _ = reply.send(response);
}

/// A log index that marks revisions through `revision`, and events that leave the window, as unreadable.
fn no_log(revision: i64) -> Positions {
    let mut positions = Positions::default();
    positions.push(revision, Position::new(0, 0));
    positions
}
