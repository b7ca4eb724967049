//! [`Store`], the handle through which all requests are made.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use arc_swap::ArcSwap;
use bytes::Bytes;

use crate::backup::Backup;
use crate::disk::{Disk, Syncs};
use crate::error::{Error, OpenError};
use crate::kv::{KeyRange, KeyValue};
use crate::lease::{LeaseGrantResponse, LeaseTimeToLiveResponse};
use crate::log::Segments;
use crate::log::recovery::RecoveredState;
use crate::log::segments::Positions;
use crate::member::{self, Member, MemberChange, Status};
use crate::mvcc::sequence::{Core, Reply, Request};
use crate::mvcc::{Effect, Load, View, range};
use crate::queue::Queue;
use crate::raft::peer_metrics::PeerMetrics;
use crate::settings::SettingsChange;
use crate::sync::Mutex;
use crate::transform::Transformer;
use crate::txn::Compare;
use crate::txn::{
    DeleteResponse, Op, OpResponse, Put, PutResponse, Range, RangeResponse, Relation, SelectResponse, Target,
    Txn, TxnResponse,
};
use crate::watch::{Batch, Event, EventKind, Hub, Watch, WatchStream};
use crate::writer::Writer;

/// The approximate bytes of log that a lagging watcher reads at once.
pub(crate) const CATCH_UP_BYTES: usize = 256 << 10;

/// A store's sizes and limits. The defaults are for production.
#[derive(Debug, Clone)]
pub struct Config {
    /// The cluster ID for an empty directory, which should be random. Ignored if the directory has one.
    pub cluster_id: u64,
    /// The size of a log segment, which is preallocated.
    pub segment_bytes: u64,
    /// A snapshot is written when the log since the last one reaches this size, or that snapshot's size if
    /// larger.
    pub snapshot_bytes: u64,
    /// A standalone store logs a value of at least this size as a delta from an earlier version, if the delta
    /// is small.
    pub delta_bytes: usize,
    /// The number of obsolete files, each of at most a segment's size, that are kept for reuse. Unless it is
    /// 0, one longer file is also kept for snapshots.
    pub spare_files: usize,
    /// The bytes of recent events that are kept in memory for watchers. An event is dropped at the latest by
    /// the second compaction past it.
    pub window_bytes: usize,
    /// Operations in one branch of a transaction; etcd's `--max-txn-ops`.
    pub max_txn_ops: usize,
    /// Keys and values in one transaction; etcd's `--max-request-bytes`.
    pub max_txn_bytes: usize,
    /// This member's identity, as reported to peers and clients.
    pub member: Member,
    /// The maximum number of requests that wait for the writer. More are refused with
    /// [`Error::TooManyRequests`].
    pub max_queue: usize,
    /// How many [renewals](Store::renew) may be in memory only. With 0, each is durable like any write, and a member
    /// keeps its whole cluster from deferring any.
    pub reserved_revisions: i64,
}

impl Config {
    /// Lets an idle store keep [renewals](Store::renew) off its disk. Its log then gets format 3.
    pub fn deferring_renewals(self, defers: bool) -> Config {
        Config { reserved_revisions: if defers { 1024 } else { 0 }, ..self }
    }
}

impl Default for Config {
    fn default() -> Self {
        Config {
            cluster_id: 0,
            segment_bytes: 16 << 20,
            snapshot_bytes: 32 << 20,
            delta_bytes: 1 << 10,
            spare_files: 10,
            window_bytes: 4 << 20,
            max_txn_ops: 128,
            max_txn_bytes: 3 << 19,
            member: Member::default(),
            max_queue: 10_000,
            reserved_revisions: 0,
        }
    }
}

/// See [`Store::hash`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Hash {
    pub revision: i64,
    pub compact_revision: i64,
    pub hash: u32,
}

/// A cheap handle to the store; clones share it. Reads are served at once from the durable state. Writes go
/// through the [`Writer`], and return when they are durable.
#[derive(Clone)]
pub struct Store {
    shared: Arc<StoreInner>,
    transformer: Option<Arc<dyn Transformer>>,
}

pub(crate) struct StoreInner {
    /// The published view.
    pub view: ArcSwap<View>,
    pub hub: Hub,
    pub queue: Queue,
    /// The newest visible revision, for callers that wait for one.
    pub visible: tokio::sync::watch::Sender<i64>,
    /// See [`Store::logged_revision`].
    pub logged: tokio::sync::watch::Sender<i64>,
    /// The progress of upkeep, for callers that wait for it.
    pub tidied: tokio::sync::watch::Sender<UpkeepProgress>,
    /// A caller has requested a snapshot.
    pub snapshot_requested: AtomicBool,
    /// The last write ran out of space.
    pub is_full: AtomicBool,
    /// The steps that a member has finished. The count stands still while it waits for its disk.
    pub steps: AtomicU64,
    pub segments: Arc<Segments>,
    /// The sequence number of the log's last record.
    pub sequence: AtomicU64,
    pub cluster_id: u64,
    pub config: Config,
    /// The member's status, or `None` for a standalone store.
    pub status: Option<Mutex<Status>>,
    /// The first transformer given to a handle. A mirror lets it prepare for values that other servers write.
    pub transformer: OnceLock<Arc<dyn Transformer>>,
    pub metrics: StoreMetrics,
}

/// What is counted whether or not a server serves the store.
#[derive(Default)]
pub(crate) struct StoreMetrics {
    /// `None` unless the disk is timed.
    pub syncs: Option<Arc<Syncs>>,
    pub peers: PeerMetrics,
    /// The first leader counts too, as in etcd.
    pub leader_changes: AtomicU64,
    /// The last leader that this member has had.
    pub last_leader: AtomicU64,
}

/// The progress of upkeep.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct UpkeepProgress {
    /// All versions that are visible only before this revision have been dropped.
    pub trimmed: i64,
    /// The number of snapshots written since the store was opened.
    pub snapshots: u64,
}

impl Store {
    /// Opens the directory and recovers what it holds; an empty one becomes a new store. The writer must be
    /// run (or stepped) for anything to be written.
    pub fn open(config: Config, disk: Arc<dyn Disk>) -> Result<(Store, Writer), OpenError> {
        Writer::open(config, disk)
    }

    pub(crate) fn from_shared(shared: Arc<StoreInner>) -> Self {
        Store { shared, transformer: None }
    }

    /// A handle to the same store whose values pass through a transformer: on writes by [`Store::txn`], and
    /// on reads by that, [`Store::get`], [`Store::range`] and [`Store::watch`]. Value compares, hashes and
    /// backups use the stored bytes.
    pub fn transformed(&self, transformer: Arc<dyn Transformer>) -> Store {
        self.shared.transformer.get_or_init(|| Arc::clone(&transformer));
        Store { shared: Arc::clone(&self.shared), transformer: Some(transformer) }
    }

    /// A counter that changes when stored versions may now read differently than before, so that caches must
    /// reload. Only a transformer changes it.
    pub fn rereadings(&self) -> u64 {
        self.transformer.as_ref().map_or(0, |transformer| transformer.rereadings())
    }

    /// A stored version as this handle's users see it; `None` if it is unchanged.
    pub(crate) fn transform(&self, stored: &KeyValue) -> Option<Arc<KeyValue>> {
        self.transformer.as_ref()?.read(stored)
    }

    pub(crate) fn transform_batch(&self, stored: Arc<Batch>) -> Arc<Batch> {
        match &self.transformer {
            Some(transformer) => transformer.read_batch(stored),
            None => stored,
        }
    }

    /// The published view.
    pub(crate) fn view(&self) -> Arc<View> {
        self.shared.view.load_full()
    }

    pub(crate) fn shared(&self) -> &StoreInner {
        &self.shared
    }

    /// The newest revision: everything through it can be read. A new store is at 1, as etcd's.
    pub fn revision(&self) -> i64 {
        self.shared.view.load().revision
    }

    /// The oldest revision that can be read; 0 before the first compaction.
    pub fn compact_revision(&self) -> i64 {
        self.shared.view.load().compact_revision
    }

    /// The newest version of one key. The cheapest way to read.
    pub fn get(&self, key: &[u8]) -> Option<Arc<KeyValue>> {
        let view = self.shared.view.load();
        let kv = view.keys.get(key)?;
        self.transform(kv).or_else(|| Some(Arc::clone(kv)))
    }

    /// Whether there is a key that begins with `prefix`.
    pub fn has_prefix(&self, prefix: &[u8]) -> bool {
        let view = self.shared.view.load();
        view.keys.range(prefix, None).next().is_some_and(|(key, _)| key.starts_with(prefix))
    }

    /// Reads from a consistent view, and never blocks the writer, whatever the range's size. Versions of
    /// older revisions may be read from disk.
    ///
    /// # Errors
    /// [`Error::Compacted`], [`Error::FutureRevision`], [`Error::History`].
    pub fn range(&self, request: &Range) -> Result<RangeResponse, Error> {
        let mut found = self.shared.read(|view, load| range::page(view, request, load))?;
        if let (Some(transformer), false) = (&self.transformer, request.keys_only) {
            transformer.read_all(&mut found.kvs);
        }
        Ok(found)
    }

    /// The first `limit` (0: all) versions at `revision` (0: the newest) that match `predicate`. Unlike
    /// [`Store::range`] it does not count the remaining keys, so a page's cost does not depend on how many
    /// follow.
    ///
    /// # Errors
    /// As [`Store::range`].
    pub fn select(
        &self,
        keys: &KeyRange,
        revision: i64,
        limit: usize,
        predicate: impl Fn(&KeyValue) -> bool,
    ) -> Result<SelectResponse, Error> {
        let pick = |kv: &Arc<KeyValue>| match self.transform(kv) {
            Some(read) => predicate(&read).then_some(read),
            None => predicate(kv).then(|| Arc::clone(kv)),
        };
        self.shared.read(|view, load| range::select(view, (keys, revision, limit), load, &pick))
    }

    /// Runs a [`Txn`], and returns when its changes are durable.
    ///
    /// # Errors
    /// [`Error::DuplicateKey`], [`Error::EmptyKey`], [`Error::TooManyOps`], [`Error::TooLarge`],
    /// [`Error::TooManyRequests`], [`Error::LeaseNotFound`], [`Error::Compacted`], [`Error::FutureRevision`],
    /// [`Error::Transformation`]: nothing was changed. [`Error::NoSpace`]: nothing was changed, and a later
    /// write may succeed. [`Error::Broken`], [`Error::Stopped`]: the outcome is unknown until a restart.
    pub async fn txn(&self, txn: Txn) -> Result<TxnResponse, Error> {
        self.run(txn, Request::Txn).await
    }

    async fn run(&self, mut txn: Txn, request: fn(Txn) -> Request) -> Result<TxnResponse, Error> {
        if let Some(transformer) = &self.transformer {
            transformer.write_txn(&mut txn)?;
        }
        txn.validate(self.shared.config.max_txn_ops, self.shared.config.max_txn_bytes)?;
        let mut response = if txn.is_read_only() {
            self.shared.read(|view, load| Core::read_only(view, &txn, load))?
        } else {
            match self.ask(request(txn)).await? {
                Reply::Txn(response) => response,
                other => unreachable!("unexpected reply to a transaction: {other:?}"),
            }
        };
        if let Some(transformer) = &self.transformer {
            transformer.read_txn(&mut response);
        }
        Ok(response)
    }

    /// Submits a request, which must already be validated.
    pub(crate) async fn ask(&self, request: Request) -> Result<Reply, Error> {
        self.shared.queue.propose(request).await
    }

    /// Puts unconditionally.
    pub async fn put(&self, put: Put) -> Result<PutResponse, Error> {
        let txn = Txn { success: vec![Op::Put(put)], ..Txn::default() };
        match self.txn(txn).await?.responses.pop() {
            Some(OpResponse::Put(response)) => Ok(response),
            other => unreachable!("unexpected reply to a put: {other:?}"),
        }
    }

    /// Deletes every key of the range.
    pub async fn delete(&self, keys: KeyRange) -> Result<DeleteResponse, Error> {
        let txn = Txn { success: vec![Op::Delete(keys)], ..Txn::default() };
        match self.txn(txn).await?.responses.pop() {
            Some(OpResponse::Delete(response)) => Ok(response),
            other => unreachable!("unexpected reply to a delete: {other:?}"),
        }
    }

    /// Puts if the key's mod revision is `mod_revision` (0: if the key is absent). Otherwise returns `Err`
    /// with the current version, or with `None` if there is none.
    pub async fn put_if(
        &self,
        put: Put,
        mod_revision: i64,
    ) -> Result<Result<PutResponse, Option<Arc<KeyValue>>>, Error> {
        self.put_as(put, mod_revision, Request::Txn).await
    }

    pub(crate) async fn put_as(
        &self,
        put: Put,
        mod_revision: i64,
        request: fn(Txn) -> Request,
    ) -> Result<Result<PutResponse, Option<Arc<KeyValue>>>, Error> {
        let key = put.key.clone();
        let mut response = self.run(if_mod_revision(key, mod_revision, Op::Put(put)), request).await?;
        match response.responses.pop() {
            Some(OpResponse::Put(response)) => Ok(Ok(response)),
            Some(OpResponse::Range(mut response)) => Ok(Err(response.kvs.pop())),
            other => unreachable!("unexpected reply to a put: {other:?}"),
        }
    }

    /// Deletes one key if its mod revision is `mod_revision`. Otherwise behaves like [`Store::put_if`].
    pub async fn delete_if(
        &self,
        key: impl Into<Bytes>,
        mod_revision: i64,
    ) -> Result<Result<DeleteResponse, Option<Arc<KeyValue>>>, Error> {
        let key = key.into();
        let mut response = self.txn(if_mod_revision(key.clone(), mod_revision, Op::delete(key))).await?;
        match response.responses.pop() {
            Some(OpResponse::Delete(response)) => Ok(Ok(response)),
            Some(OpResponse::Range(mut response)) => Ok(Err(response.kvs.pop())),
            other => unreachable!("unexpected reply to a delete: {other:?}"),
        }
    }

    /// Starts watching. Nothing is missed between this call and the first poll.
    pub fn watch(&self, watch: Watch) -> WatchStream {
        WatchStream::new(self, &watch)
    }

    /// Waits until `revision` is readable.
    ///
    /// # Errors
    /// [`Error::Stopped`] if the store stops first.
    pub async fn wait_for(&self, revision: i64) -> Result<(), Error> {
        let mut visible = self.shared.visible.subscribe();
        let reached = visible.wait_for(|newest| *newest >= revision).await;
        // i64::MAX signals that the store has stopped.
        if reached.is_ok() && self.revision() >= revision { Ok(()) } else { Err(Error::Stopped) }
    }

    /// Grants a lease of `ttl` seconds. With ID 0, the store chooses one.
    ///
    /// # Errors
    /// [`Error::LeaseExists`], [`Error::LeaseTtlTooLarge`], and as [`Store::txn`].
    pub async fn lease_grant(&self, id: i64, ttl: i64) -> Result<LeaseGrantResponse, Error> {
        match self.shared.queue.propose(Request::Grant { id, ttl }).await? {
            Reply::Grant(response) => Ok(response),
            other => unreachable!("unexpected reply to a lease grant: {other:?}"),
        }
    }

    /// Renews a lease, and returns its TTL in seconds.
    pub async fn lease_keep_alive(&self, id: i64) -> Result<i64, Error> {
        match self.shared.queue.propose(Request::KeepAlive(id)).await? {
            Reply::KeepAlive(ttl) => Ok(ttl),
            other => unreachable!("unexpected reply to a lease keep-alive: {other:?}"),
        }
    }

    /// Revokes a lease and deletes its keys. Returns the store's revision.
    pub async fn lease_revoke(&self, id: i64) -> Result<i64, Error> {
        self.done(Request::Revoke(id)).await
    }

    pub async fn lease_time_to_live(&self, id: i64) -> Result<LeaseTimeToLiveResponse, Error> {
        match self.shared.queue.propose(Request::TimeToLive(id)).await? {
            Reply::TimeToLive(response) => Ok(response),
            other => unreachable!("unexpected reply to a lease time-to-live: {other:?}"),
        }
    }

    /// The ids of all leases, in order.
    pub fn leases(&self) -> Vec<i64> {
        self.shared.view.load().leases.iter().map(|(_, lease)| lease.id).collect()
    }

    /// A checksum over the newest state, which is equal on stores with the same data.
    pub fn hash(&self) -> Hash {
        let view = self.shared.view.load_full();
        let mut hasher = crc32fast::Hasher::new();
        for (key, kv) in view.keys.iter() {
            hasher.update(&(key.len() as u64).to_le_bytes());
            hasher.update(key);
            hasher.update(&(kv.value.len() as u64).to_le_bytes());
            hasher.update(&kv.value);
            for number in [kv.create_revision, kv.mod_revision, kv.version, kv.lease] {
                hasher.update(&number.to_le_bytes());
            }
        }
        Hash { revision: view.revision, compact_revision: view.compact_revision, hash: hasher.finalize() }
    }

    /// The newest state as a stream of bytes, for [`crate::restore`]; without older revisions.
    pub fn backup(&self) -> Backup {
        Backup::new(&self.shared.view.load(), self.shared.cluster_id)
    }

    /// Discards the versions that are visible only before `revision`. Returns the store's revision.
    ///
    /// # Errors
    /// [`Error::Compacted`] if `revision` is already compacted, [`Error::FutureRevision`], and as
    /// [`Store::txn`].
    pub async fn compact(&self, revision: i64) -> Result<i64, Error> {
        self.done(Request::Compact(revision)).await
    }

    /// Like [`Store::compact`], and waits until the discarded versions are freed from memory and disk.
    pub async fn compact_and_wait(&self, revision: i64) -> Result<i64, Error> {
        let now = self.compact(revision).await?;
        self.tidied(|tidied| tidied.trimmed >= revision).await?;
        Ok(now)
    }

    /// Writes a snapshot now, and removes the log before it and the spare files. Only the caller waits for
    /// that.
    pub async fn defragment(&self) -> Result<(), Error> {
        let before = self.shared.tidied.borrow().snapshots;
        self.shared.snapshot_requested.store(true, Ordering::Release);
        // An empty change, to wake the writer.
        self.change_settings(SettingsChange::default()).await?;
        self.tidied(|tidied| tidied.snapshots > before).await
    }

    /// Waits until a read of an older revision finds the log corrupt, and returns the location.
    pub async fn damage(&self) -> String {
        self.shared.segments.damage().await
    }

    async fn tidied(&self, enough: impl FnMut(&UpkeepProgress) -> bool) -> Result<(), Error> {
        let mut tidied = self.shared.tidied.subscribe();
        let reached = tidied.wait_for(enough).await.map_err(|_| Error::Stopped)?;
        if reached.snapshots == u64::MAX { Err(Error::Stopped) } else { Ok(()) }
    }

    /// The revision through which all events have been delivered to watchers. It may briefly lag
    /// [`Store::revision`]. A caller that drains its watches then has everything through this revision, and
    /// may assume no more.
    pub fn published(&self) -> i64 {
        self.shared.hub.revision()
    }

    /// Like [`Store::published`], but also guarantees that no reader or watcher has seen a later commit. It
    /// may wait for a publication in progress.
    pub fn settled(&self) -> i64 {
        let published = self.published();
        if self.revision() > published { self.shared.hub.settled() } else { published }
    }

    /// The number of queued requests.
    pub fn waiting(&self) -> usize {
        self.shared.queue.len()
    }

    /// The bytes of all readable versions, including older revisions. The quota applies to this.
    pub fn size(&self) -> u64 {
        self.shared.view.load().bytes
    }

    /// The settings whose names start with `prefix`, sorted.
    pub fn settings(&self, prefix: &[u8]) -> Vec<(Bytes, Bytes)> {
        let view = self.shared.view.load();
        let from_prefix = view.settings.range(prefix, None);
        let inside = from_prefix.take_while(|(key, _)| key.starts_with(prefix));
        inside.map(|(key, value)| (key.clone(), value.clone())).collect()
    }

    /// Applies a [`SettingsChange`]. Returns false, and changes nothing, if an expected value differs.
    pub async fn change_settings(&self, change: SettingsChange) -> Result<bool, Error> {
        match self.shared.queue.propose(Request::Set(change)).await? {
            Reply::Set(changed) => Ok(changed),
            other => unreachable!("unexpected reply to a settings change: {other:?}"),
        }
    }

    /// Waits until everything that any member acknowledged before this call is readable here.
    ///
    /// # Errors
    /// [`Error::Stopped`], [`Error::Timeout`]. A single member never needs to wait.
    pub async fn linearizable(&self) -> Result<(), Error> {
        if self.shared.hub.stopped() {
            return Err(Error::Stopped);
        }
        let status = self.shared.status.as_ref().map(|status| *status.lock());
        // Only a sole member that is the leader can skip the barrier. Otherwise a peer, or its own unapplied
        // log, may be ahead.
        let alone =
            |status: Status| status.leads && member::is_alone(&self.shared.view.load(), status.member_id);
        if status.is_none_or(alone) { Ok(()) } else { self.done(Request::Barrier).await.map(|_| ()) }
    }

    /// The members of the cluster, sorted by ID.
    pub fn members(&self) -> Vec<Member> {
        match self.shared.status {
            Some(_) => member::of(&self.shared.view.load()),
            None => vec![self.shared.config.member.clone()],
        }
    }

    /// This member's status.
    pub fn status(&self) -> Status {
        if let Some(status) = &self.shared.status {
            return *status.lock();
        }
        let id = self.shared.config.member.id;
        let index = self.shared.sequence.load(Ordering::Relaxed);
        Status {
            cluster_id: self.shared.cluster_id,
            member_id: id,
            leader: id,
            raft_term: 1,
            raft_index: index,
            raft_applied_index: index,
            leads: true,
            is_learner: false,
        }
    }

    /// Adds a member, which must then be started with these URLs. Returns its record as it is until that
    /// start.
    ///
    /// # Errors
    /// [`Error::PeerUrlExists`], [`Error::TooManyLearners`], [`Error::NotEnoughStarted`],
    /// [`Error::Unhealthy`], and as [`Store::txn`].
    pub async fn member_add(&self, peer_urls: Vec<String>, is_learner: bool) -> Result<Member, Error> {
        let change = MemberChange::Add { peer_urls: peer_urls.clone(), is_learner };
        let added = self.change_members(vec![change]).await?;
        let id = added.first().copied().unwrap_or_default();
        Ok(Member { id, name: String::new(), peer_urls, client_urls: vec![], is_learner })
    }

    /// # Errors
    /// [`Error::MemberNotFound`], and as [`Store::member_add`].
    pub async fn member_remove(&self, id: u64) -> Result<(), Error> {
        self.change_members(vec![MemberChange::Remove(id)]).await.map(|_| ())
    }

    /// # Errors
    /// [`Error::MemberNotFound`], and as [`Store::member_add`].
    pub async fn member_update(&self, id: u64, peer_urls: Vec<String>) -> Result<(), Error> {
        self.change_members(vec![MemberChange::Update { id, peer_urls }]).await.map(|_| ())
    }

    /// Promotes a learner to a voter.
    ///
    /// # Errors
    /// [`Error::MemberNotFound`], [`Error::NotLearner`], [`Error::LearnerNotReady`], and as
    /// [`Store::member_add`].
    pub async fn member_promote(&self, id: u64) -> Result<(), Error> {
        self.change_members(vec![MemberChange::Promote(id)]).await.map(|_| ())
    }

    /// Applies several membership changes atomically, by joint consensus, so that no quorum is disjoint from
    /// both the old and the new voters. Returns the IDs of the added members.
    ///
    /// # Errors
    /// Those of the individual changes.
    pub async fn change_members(&self, changes: Vec<MemberChange>) -> Result<Vec<u64>, Error> {
        match self.shared.queue.propose(Request::Members(changes)).await? {
            Reply::Members(added) => Ok(added),
            other => unreachable!("unexpected reply to a membership change: {other:?}"),
        }
    }

    /// Atomically replaces a member that has lost its data with a new one that has the same peer URLs, and
    /// returns the new ID. The old ID must not continue: it has promised votes and entries that it no longer
    /// has.
    ///
    /// # Errors
    /// Those of removing and of adding a member.
    pub async fn member_replace(&self, id: u64) -> Result<u64, Error> {
        let found = self.members().into_iter().find(|member| member.id == id);
        let Member { peer_urls, is_learner, .. } = found.ok_or(Error::MemberNotFound)?;
        let changes = vec![MemberChange::Remove(id), MemberChange::Add { peer_urls, is_learner }];
        self.change_members(changes).await?.pop().ok_or(Error::MemberNotFound)
    }

    /// Transfers leadership to another member, and returns when that member is the leader.
    ///
    /// # Errors
    /// [`Error::BadTransferee`], [`Error::Timeout`].
    pub async fn move_leader(&self, id: u64) -> Result<(), Error> {
        self.done(Request::MoveLeader(id)).await.map(|_| ())
    }

    async fn done(&self, request: Request) -> Result<i64, Error> {
        match self.shared.queue.propose(request).await? {
            Reply::Done(revision) => Ok(revision),
            other => unreachable!("unexpected reply to a request: {other:?}"),
        }
    }

    /// Tells the writer to finish the queued requests, close the log and stop.
    pub fn stop(&self) {
        self.shared.queue.stop();
    }
}

fn if_mod_revision(key: Bytes, mod_revision: i64, op: Op) -> Txn {
    let keys = KeyRange::key(key);
    let compare =
        Compare { keys: keys.clone(), relation: Relation::Equal, target: Target::ModRevision(mod_revision) };
    Txn { compare: vec![compare], success: vec![op], failure: vec![Op::Range(Range::new(keys))] }
}

impl StoreInner {
    pub(crate) fn new(
        recovered: &RecoveredState,
        config: Config,
        status: Option<Status>,
        disk: &dyn Disk,
    ) -> Self {
        let view = &recovered.view;
        StoreInner {
            hub: Hub::new(view.revision, config.window_bytes),
            queue: Queue::new(config.max_queue),
            visible: tokio::sync::watch::Sender::new(view.revision),
            logged: tokio::sync::watch::Sender::new(view.revision),
            tidied: tokio::sync::watch::Sender::new(UpkeepProgress::default()),
            snapshot_requested: AtomicBool::new(false),
            is_full: AtomicBool::new(false),
            steps: AtomicU64::new(0),
            view: ArcSwap::from_pointee(view.clone()),
            segments: Arc::clone(&recovered.segments),
            sequence: AtomicU64::new(recovered.chain.next_seq - 1),
            cluster_id: recovered.cluster_id,
            config,
            metrics: StoreMetrics {
                syncs: disk.syncs(),
                // A standalone store is its own leader.
                leader_changes: AtomicU64::new(status.is_none().into()),
                ..StoreMetrics::default()
            },
            status: status.map(Mutex::new),
            transformer: OnceLock::new(),
        }
    }

    /// Ends every request, watch and wait, because nothing writes to the store any more.
    pub(crate) fn end(&self) {
        self.queue.close(Error::Stopped);
        self.hub.stop();
        self.visible.send_replace(i64::MAX);
        self.logged.send_modify(|_| {});
        self.tidied.send_replace(UpkeepProgress { trimmed: i64::MAX, snapshots: u64::MAX });
    }

    /// Publishes the next view, and delivers its events to watchers.
    pub(crate) fn show(&self, view: View, batches: Vec<Arc<Batch>>) {
        let revision = view.revision;
        self.show_unlogged(view, batches);
        self.note_logged(revision);
    }

    fn note_logged(&self, revision: i64) {
        self.logged.send_if_modified(|logged| std::mem::replace(logged, revision) != revision);
    }

    /// Like [`StoreInner::show`], for renewals that are not in the log.
    pub(crate) fn show_unlogged(&self, view: View, batches: Vec<Arc<Batch>>) {
        let (revision, view) = (view.revision, Arc::new(view));
        // Drop the old view last, so that no reader or watcher waits for that.
        let _former = self.hub.publish(batches, revision, || self.view.swap(view));
        self.visible.send_if_modified(|visible| std::mem::replace(visible, revision) != revision);
    }

    /// Reads from the newest view. A concurrent compaction may remove a log position that the view refers to.
    /// A newer view has that version elsewhere, so the read is then retried on it.
    pub(crate) fn read<T>(&self, read: impl Fn(&View, Load<'_>) -> Result<T, Error>) -> Result<T, Error> {
        let mut tries = 0;
        loop {
            let view = self.view.load_full();
            match read(&view, &|revision, key| self.version(revision, key)) {
                Err(Error::Compacted { .. }) if tries < 3 && !Arc::ptr_eq(&view, &self.view.load()) => {
                    tries += 1
                }
                read => return read,
            }
        }
    }

    /// Replaces the whole state with a newer one.
    pub(crate) fn replace(&self, view: View, positions: Positions) {
        let revision = view.revision;
        let logged = positions.unlogged.first().map_or(revision, |entry| entry.revision - 1);
        let _former = self.hub.replace(revision, || {
            let mut there = self.segments.positions();
            *there = positions;
            self.view.swap(Arc::new(view))
        });
        self.note_logged(logged);
        self.visible.send_if_modified(|visible| std::mem::replace(visible, revision) != revision);
    }

    /// Loads a superseded version.
    ///
    /// # Errors
    /// [`Error::Compacted`] if the log no longer has that revision, [`Error::History`].
    pub(crate) fn version(&self, revision: i64, key: &Bytes) -> Result<Arc<KeyValue>, Error> {
        if let Some(kv) = self.hub.version(key, revision) {
            return Ok(kv);
        }
        // The caller's view may still have a renewal that was just written off.
        let entry = self.segments.entry(revision)?.filter(|entry| !entry.is_written_off());
        let entry = entry.ok_or_else(|| self.compacted())?;
        let found = entry.version(key).map(|kv| self.segments.share(kv));
        found.ok_or_else(|| Error::History(format!("revision {revision} does not hold the key").into()))
    }

    fn compacted(&self) -> Error {
        Error::Compacted { compact_revision: self.view.load().compact_revision }
    }

    /// Reads up to `max` batches of `from..=to` in `keys`, and returns them with the revision to continue
    /// from. It may return fewer than exist, to bound the time of one call.
    pub(crate) fn events(
        &self,
        keys: &KeyRange,
        from: i64,
        to: i64,
        max: usize,
        prev_kv: bool,
    ) -> Result<(Vec<Arc<Batch>>, i64), Error> {
        // Read the index before the view: a compaction is published before its revisions leave the index. So
        // a revision that precedes the index and is not compacted has no events. That is the store's initial
        // revision.
        let first = self.segments.positions().first_readable().unwrap_or(to + 1);
        let view = self.view.load_full();
        if from < view.compact_revision {
            return Err(self.compacted());
        }
        if let Some(recent) = self.hub.recent(keys, from, to, max) {
            return Ok(recent);
        }
        // A restored store has the state of its initial revision, but not that revision's events.
        if from > 1 && from == view.compact_revision && from < first {
            return Err(Error::Compacted { compact_revision: from + 1 });
        }
        let mut cursor = if from == to { self.segments.single_cursor() } else { self.segments.cursor() };
        let mut batches = Vec::new();
        // Count the previous versions too: they are read separately, and deleting a 1 MiB value takes only a
        // few bytes of log.
        let mut earlier = 0;
        for revision in from.max(first)..=to {
            // A store that mirrors another has an initial state, but no events for it.
            let next = || Error::Compacted { compact_revision: view.compact_revision.max(revision + 1) };
            let entry = cursor.entry(revision)?.ok_or_else(next)?;
            // A watcher that paused here would be taken for one that has seen this revision.
            if entry.is_written_off() {
                continue;
            }
            let mut events = Vec::new();
            for effect in entry.effects {
                let (kind, kv) = match effect {
                    Effect::Put(kv) => (EventKind::Put, kv),
                    Effect::Delete(key) => (EventKind::Delete, KeyValue::tombstone(key, revision)),
                    _ => continue,
                };
                if keys.contains(&kv.key) {
                    let kv = self.segments.share(kv);
                    let prev = if prev_kv { self.before(&view, &kv.key, revision)? } else { None };
                    earlier += prev.as_ref().map_or(0, |prev| prev.size());
                    events.push(Event { kind, kv, prev });
                }
            }
            if !events.is_empty() {
                batches.push(Arc::new(Batch { revision, events }));
            }
            if batches.len() == max || cursor.read + earlier > CATCH_UP_BYTES || revision - from > 4096 {
                return Ok((batches, revision + 1));
            }
        }
        Ok((batches, to + 1))
    }

    /// The version before an event, unless it has been compacted.
    fn before(&self, view: &View, key: &Bytes, revision: i64) -> Result<Option<Arc<KeyValue>>, Error> {
        let find = |view: &View, load: Load<'_>| range::before(view, key, revision, load);
        match find(view, &|revision, key| self.version(revision, key)).or_else(|_| self.read(find)) {
            Err(Error::Compacted { .. }) => Ok(None),
            found => found,
        }
    }
}
