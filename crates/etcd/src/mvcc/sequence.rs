//! The state machine, which turns requests into log entries and replies. It has no disk, clock or threads.
//!
//! [`Core`] holds the sequenced state, which is ahead of the visible state until its entries are durable.
//! Replication happens between [`Core::handle`] and publishing the resulting view.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::deadlines::Deadlines;
use super::{Effect, Entry, Lease, Load, View, range};
use crate::error::Error;
use crate::kv::KeyValue;
use crate::lease::{LeaseGrantResponse, LeaseTimeToLiveResponse, MAX_TTL};
use crate::member::MemberChange;
use crate::settings::{AUTH, SettingsChange};
use crate::txn::{DeleteResponse, Op, OpResponse, Put, PutResponse, RangeResponse, Txn, TxnResponse};
use crate::watch::{Batch, Event, EventKind};

#[derive(Debug)]
pub(crate) enum Request {
    Txn(Txn),
    /// The transaction of a [`crate::Store::renew`].
    Renewal(Txn),
    /// With ID 0, the store chooses one.
    Grant {
        id: i64,
        ttl: i64,
    },
    Revoke(i64),
    KeepAlive(i64),
    TimeToLive(i64),
    Compact(i64),
    Set(SettingsChange),
    /// Executes a request only if [`AUTH`] is unchanged since the request was authorized.
    Permitted {
        auth: Option<Bytes>,
        request: Box<Request>,
    },
    /// Returns when all earlier acknowledged writes are readable.
    Barrier,
    /// Membership changes that are applied atomically.
    Members(Vec<MemberChange>),
    MoveLeader(u64),
}

impl Request {
    pub(crate) fn is_renewal(&self) -> bool {
        matches!(self, Request::Renewal(_))
    }

    /// The request's approximate size in bytes.
    pub(crate) fn size(&self) -> usize {
        match self {
            Request::Txn(txn) | Request::Renewal(txn) => txn.size(),
            Request::Set(change) => change.size(),
            Request::Permitted { request, .. } => request.size(),
            _ => 0,
        }
    }
}

#[derive(Debug)]
pub(crate) enum Reply {
    Txn(TxnResponse),
    Grant(LeaseGrantResponse),
    /// The time to live, in seconds.
    KeepAlive(i64),
    TimeToLive(LeaseTimeToLiveResponse),
    /// The store's revision.
    Done(i64),
    /// Whether the settings had the expected values, and so were changed.
    Set(bool),
    /// The IDs of the added members.
    Members(Vec<u64>),
}

/// The result of sequencing one request. The reply may be sent once the entry is durable.
pub(crate) struct RequestOutcome {
    pub reply: Reply,
    pub entry: Option<Entry>,
    pub batch: Option<Arc<Batch>>,
}

impl From<Reply> for RequestOutcome {
    fn from(reply: Reply) -> Self {
        RequestOutcome { reply, entry: None, batch: None }
    }
}

pub(crate) struct Core {
    /// The sequenced state, including entries that are not yet durable.
    pub head: View,
    /// When leases expire, on the writer's clock. Deadlines are not logged: a restart renews all leases, as
    /// in etcd.
    deadlines: Deadlines,
}

impl Core {
    pub(crate) fn new(view: View, now: Duration) -> Self {
        let mut core = Core { head: View::default(), deadlines: Deadlines::default() };
        core.reset(view, now);
        core
    }

    /// Rolls back to `view`, because the entries sequenced after it did not become durable.
    pub(crate) fn reset(&mut self, view: View, now: Duration) {
        let old = std::mem::take(&mut self.deadlines);
        for (_, lease) in view.leases.iter() {
            self.deadlines.set(lease.id, old.get(lease.id).unwrap_or(deadline(now, lease.ttl)));
        }
        self.head = view;
    }

    /// Executes a transaction that writes in neither branch.
    pub(crate) fn read_only(view: &View, txn: &Txn, load: Load<'_>) -> Result<TxnResponse, Error> {
        let mut core = Core { head: view.clone(), deadlines: Deadlines::default() };
        match core.txn(txn, load)?.reply {
            Reply::Txn(response) => Ok(response),
            other => unreachable!("unexpected reply to a transaction: {other:?}"),
        }
    }

    /// On error nothing has changed.
    pub(crate) fn handle(
        &mut self,
        request: &Request,
        now: Duration,
        load: Load<'_>,
    ) -> Result<RequestOutcome, Error> {
        match request {
            Request::Txn(txn) | Request::Renewal(txn) => self.txn(txn, load),
            Request::Grant { id, ttl } => self.grant(*id, *ttl, now),
            Request::Revoke(id) => self.revoke(*id),
            Request::KeepAlive(id) => {
                let lease = self.head.get_lease(*id).ok_or(Error::LeaseNotFound)?;
                self.deadlines.set(*id, deadline(now, lease.ttl));
                Ok(Reply::KeepAlive(lease.ttl).into())
            }
            Request::TimeToLive(id) => {
                let lease = self.head.get_lease(*id).ok_or(Error::LeaseNotFound)?;
                let deadline = self.deadlines.get(*id).unwrap_or(now);
                Ok(Reply::TimeToLive(LeaseTimeToLiveResponse {
                    granted_ttl: lease.ttl,
                    remaining: deadline.saturating_sub(now),
                    keys: lease.keys.iter().map(|(key, ())| key.clone()).collect(),
                })
                .into())
            }
            Request::Compact(revision) => self.compact(*revision),
            Request::Set(change) => Ok(self.set(change)),
            Request::Permitted { auth, request } => match self.head.settings.get(AUTH) == auth.as_ref() {
                true => self.handle(request, now, load),
                false => Err(Error::AuthOldRevision),
            },
            Request::Barrier => Ok(Reply::Done(self.head.revision).into()),
            // In a cluster, the replica handles these requests itself.
            Request::Members(_) | Request::MoveLeader(_) => Err(Error::Alone),
        }
    }

    /// The first expired lease.
    pub(crate) fn expired(&self, now: Duration) -> Option<i64> {
        self.deadlines.first().filter(|(at, _)| *at <= now).map(|(_, id)| id)
    }

    /// When the next lease expires.
    pub(crate) fn next_expiry(&self) -> Option<Duration> {
        self.deadlines.first().map(|(at, _)| at)
    }

    fn txn(&mut self, txn: &Txn, load: Load<'_>) -> Result<RequestOutcome, Error> {
        let mut inner = Vec::new();
        let succeeded = self.decide(txn, &mut inner);
        let mut plan = Plan { inner: inner.into(), older: VecDeque::new() };
        // Everything that can fail comes first, so that a refused transaction leaves nothing behind.
        self.check(branch(txn, succeeded), &mut plan, &mut 0, load)?;
        let mut change = Change::new(self.head.revision + 1);
        let response = self.execute(txn, succeeded, &mut plan, &mut change, load)?;
        Ok(change.finish(Reply::Txn(response)))
    }

    /// Evaluates the compares. Appends the result for each nested transaction that will run, outermost first.
    /// All of them see the state before the whole transaction.
    fn decide(&self, txn: &Txn, inner: &mut Vec<bool>) -> bool {
        let succeeded = txn.compare.iter().all(|compare| {
            let mut any = false;
            let mut found = self.head.keys.range(&compare.keys.start, compare.keys.end());
            found.all(|(_, kv)| {
                any = true;
                compare.holds_for(Some(kv))
            }) && (any || compare.holds_for(None))
        });
        for op in branch(txn, succeeded) {
            if let Op::Txn(txn) = op {
                let at = inner.len();
                inner.push(false);
                inner[at] = self.decide(txn, inner);
            }
        }
        succeeded
    }

    /// Detects operations that would fail, and performs the reads at older revisions. `at` counts the nested
    /// transactions.
    fn check(&self, ops: &[Op], plan: &mut Plan, at: &mut usize, load: Load<'_>) -> Result<(), Error> {
        for op in ops {
            match op {
                Op::Put(put) => {
                    if put.keep.any() && self.head.keys.get(&put.key).is_none() {
                        return Err(Error::KeyNotFound);
                    }
                    if put.lease != 0 && self.head.get_lease(put.lease).is_none() {
                        return Err(Error::LeaseNotFound);
                    }
                }
                Op::Range(read) if read.revision > 0 => {
                    plan.older.push_back(range::range(&self.head, read, load)?);
                }
                Op::Txn(txn) => {
                    let succeeded = plan.inner.get(*at).is_some_and(|succeeded| *succeeded);
                    *at += 1;
                    self.check(branch(txn, succeeded), plan, at, load)?;
                }
                Op::Range(_) | Op::Delete(_) => {}
            }
        }
        Ok(())
    }

    fn execute(
        &mut self,
        txn: &Txn,
        succeeded: bool,
        plan: &mut Plan,
        change: &mut Change,
        load: Load<'_>,
    ) -> Result<TxnResponse, Error> {
        let ops = branch(txn, succeeded);
        let mut responses = Vec::with_capacity(ops.len());
        for op in ops {
            responses.push(match op {
                Op::Put(put) => {
                    let kv = Arc::new(self.version(put, change.revision));
                    let prev = change.put(&mut self.head, &kv);
                    OpResponse::Put(PutResponse { revision: change.revision, kv, prev })
                }
                Op::Delete(keys) => {
                    let doomed: Vec<_> =
                        self.head.keys.range(&keys.start, keys.end()).map(|(key, _)| key.clone()).collect();
                    let deleted =
                        doomed.into_iter().filter_map(|key| change.delete(&mut self.head, key)).collect();
                    OpResponse::Delete(DeleteResponse { revision: self.head.revision, deleted })
                }
                Op::Range(read) if read.revision > 0 => {
                    OpResponse::Range(plan.older.pop_front().unwrap_or_default())
                }
                Op::Range(read) => OpResponse::Range(range::range(&self.head, read, load)?),
                Op::Txn(txn) => {
                    let succeeded = plan.inner.pop_front().unwrap_or_default();
                    OpResponse::Txn(self.execute(txn, succeeded, plan, change, load)?)
                }
            });
        }
        Ok(TxnResponse { revision: self.head.revision, succeeded, responses })
    }

    /// The version that a put creates.
    fn version(&self, put: &Put, revision: i64) -> KeyValue {
        let old = self.head.keys.get(&put.key);
        KeyValue {
            key: put.key.clone(),
            value: match old {
                Some(old) if put.keep.value => old.value.clone(),
                _ => put.value.clone(),
            },
            create_revision: old.map_or(revision, |old| old.create_revision),
            mod_revision: revision,
            version: old.map_or(1, |old| old.version + 1),
            lease: match old {
                Some(old) if put.keep.lease => old.lease,
                _ => put.lease,
            },
            ..KeyValue::default()
        }
    }

    fn grant(&mut self, id: i64, ttl: i64, now: Duration) -> Result<RequestOutcome, Error> {
        if ttl > MAX_TTL {
            return Err(Error::LeaseTtlTooLarge);
        }
        let chosen = id == 0;
        let id = if chosen { self.free_lease_id() } else { id };
        if self.head.get_lease(id).is_some() {
            return Err(Error::LeaseExists);
        }
        let ttl = ttl.max(1);
        self.deadlines.set(id, deadline(now, ttl));
        let mut change = Change::new(self.head.revision);
        change.other(&mut self.head, Effect::Grant { id, ttl, chosen });
        Ok(change.finish(Reply::Grant(LeaseGrantResponse { id, ttl })))
    }

    fn free_lease_id(&self) -> i64 {
        let mut id = self.head.last_lease;
        loop {
            id = if id == i64::MAX { 1 } else { id.max(0) + 1 };
            if self.head.get_lease(id).is_none() {
                return id;
            }
        }
    }

    /// Deletes the lease and all its keys, at one revision.
    fn revoke(&mut self, id: i64) -> Result<RequestOutcome, Error> {
        let lease: Lease = self.head.get_lease(id).cloned().ok_or(Error::LeaseNotFound)?;
        self.deadlines.remove(id);
        let attached = lease.keys.len() > 0;
        let mut change = Change::new(self.head.revision + i64::from(attached));
        for (key, ()) in lease.keys.iter() {
            change.delete(&mut self.head, key.clone());
        }
        change.other(&mut self.head, Effect::Revoke { id });
        let revision = self.head.revision;
        Ok(change.finish(Reply::Done(revision)))
    }

    pub(crate) fn set(&mut self, requested: &SettingsChange) -> RequestOutcome {
        let settings = &self.head.settings;
        if requested.expect.iter().any(|(key, value)| settings.get(key) != value.as_ref()) {
            return Reply::Set(false).into();
        }
        let mut change = Change::new(self.head.revision);
        for (key, value) in &requested.changes {
            if self.head.settings.get(key) != value.as_ref() {
                change.other(&mut self.head, Effect::Set { key: key.clone(), value: value.clone() });
            }
        }
        change.finish(Reply::Set(true))
    }

    fn compact(&mut self, revision: i64) -> Result<RequestOutcome, Error> {
        if revision <= self.head.compact_revision {
            return Err(Error::Compacted { compact_revision: self.head.compact_revision });
        }
        if revision > self.head.revision {
            return Err(Error::FutureRevision { revision });
        }
        let mut change = Change::new(self.head.revision);
        change.other(&mut self.head, Effect::Compact { revision });
        let revision = self.head.revision;
        Ok(change.finish(Reply::Done(revision)))
    }
}

/// What is computed for a transaction before it changes anything.
struct Plan {
    /// The branch that each nested transaction takes, in execution order.
    inner: VecDeque<bool>,
    /// The results of the reads at older revisions, in order.
    older: VecDeque<RangeResponse>,
}

fn branch(txn: &Txn, succeeded: bool) -> &[Op] {
    if succeeded { &txn.success } else { &txn.failure }
}

fn deadline(now: Duration, ttl: i64) -> Duration {
    now.saturating_add(Duration::from_secs(ttl.max(0).unsigned_abs()))
}

/// Collects the effects and events of one entry while applying them.
struct Change {
    revision: i64,
    effects: Vec<Effect>,
    events: Vec<Event>,
}

impl Change {
    fn new(revision: i64) -> Self {
        Change { revision, effects: Vec::new(), events: Vec::new() }
    }

    fn put(&mut self, head: &mut View, kv: &Arc<KeyValue>) -> Option<Arc<KeyValue>> {
        let effect = Effect::Put(Arc::clone(kv));
        let prev = head.apply_effect(self.revision, &effect);
        self.effects.push(effect);
        self.events.push(Event { kind: EventKind::Put, kv: Arc::clone(kv), prev: prev.clone() });
        prev
    }

    fn delete(&mut self, head: &mut View, key: Bytes) -> Option<Arc<KeyValue>> {
        let effect = Effect::Delete(key.clone());
        let prev = head.apply_effect(self.revision, &effect)?;
        self.effects.push(effect);
        let kv = KeyValue::tombstone(key, self.revision);
        self.events.push(Event { kind: EventKind::Delete, kv, prev: Some(Arc::clone(&prev)) });
        Some(prev)
    }

    fn other(&mut self, head: &mut View, effect: Effect) {
        head.apply_effect(self.revision, &effect);
        self.effects.push(effect);
    }

    fn finish(self, reply: Reply) -> RequestOutcome {
        let entry =
            (!self.effects.is_empty()).then_some(Entry { revision: self.revision, effects: self.effects });
        let batch = (!self.events.is_empty())
            .then(|| Arc::new(Batch { revision: self.revision, events: self.events }));
        RequestOutcome { reply, entry, batch }
    }
}
