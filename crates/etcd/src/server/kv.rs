//! etcd's `KV` service.

use std::sync::Arc;

use prost::Message as _;

use super::auth::{Identity, Rules};
use super::grpc::Status;
use super::{Caller, Server, errors, txn};
use crate::error::Error;
use crate::mvcc::range;
use crate::mvcc::sequence::{Core, Reply, Request};
use crate::proto::etcdserverpb::*;
use crate::txn::{DeleteResponse, Op, OpResponse, Txn, TxnResponse as Done};

/// The number of attempts at a request whose authorization was invalidated by a concurrent auth change.
const MAX_ATTEMPTS: usize = 8;

impl Server {
    pub(super) async fn range(
        &self,
        caller: &Caller,
        request: RangeRequest,
    ) -> Result<RangeResponse, Status> {
        let read = txn::read(&request)?;
        if request.serializable {
            self.metrics().range.add(1);
        } else {
            if self.store().status().is_learner && !self.config().learner_forwards {
                return Err(errors::NOT_SUPPORTED_FOR_LEARNER);
            }
            self.metrics().range.add(1);
            self.store().linearizable().await?;
        }
        let permitted = |rules: &Rules, who: Option<&Identity>| rules.may_read(who, &read.keys);
        let found = self.read(caller, permitted, |view, load| range::page(view, &read, load)).await?;
        let revision = found.revision;
        let mut response = txn::read_response(&request, found);
        response.header = self.header_at(revision);
        Ok(response)
    }

    /// Authorizes and performs a read against one view.
    async fn read<T>(
        &self,
        caller: &Caller,
        permitted: impl Fn(&Rules, Option<&Identity>) -> Result<(), Status>,
        read: impl Fn(&crate::mvcc::View, crate::mvcc::Load<'_>) -> Result<T, Error>,
    ) -> Result<T, Status> {
        let shared = self.store().shared();
        for _ in 0..MAX_ATTEMPTS {
            let check =
                |rules: Arc<Rules>| permitted(&rules, self.who(caller, &rules)?.as_ref()).map(|()| rules);
            let rules = self.authorize_locally(check).await?;
            let found =
                shared.read(|view, load| rules.are_of(&view.settings).then(|| read(view, load)).transpose());
            if let Some(found) = found? {
                return Ok(found);
            }
        }
        Err(errors::AUTH_OLD_REVISION)
    }

    pub(super) async fn put(&self, caller: &Caller, request: PutRequest) -> Result<PutResponse, Status> {
        self.require_space(txn::put_cost(&request)).await?;
        let put = txn::put(&request)?;
        self.require_size(request.encoded_len())?;
        let lease = put.lease;
        let single = |put| Txn { success: vec![Op::Put(put)], ..Txn::default() };
        let rebuild = || txn::put(&request).map(single);
        let permitted = |rules: &Rules, who: Option<&Identity>| {
            txn::may_put(&request, rules, who)?;
            // A lease's keys are deleted with it, so attaching a key requires permission to revoke the lease.
            self.may_end(lease, rules, who)
        };
        let mut done = self.change(caller, single(put), rebuild, true, permitted).await?;
        let Some(OpResponse::Put(put)) = done.responses.pop() else {
            unreachable!("unexpected reply to a put: {done:?}")
        };
        self.metrics().put.add(1);
        let mut response = txn::put_response(&request, put);
        response.header = self.header_at(done.revision);
        Ok(response)
    }

    pub(super) async fn delete_range(
        &self,
        caller: &Caller,
        request: DeleteRangeRequest,
    ) -> Result<DeleteRangeResponse, Status> {
        let keys = txn::delete(&request)?;
        self.require_size(request.encoded_len())?;
        let single = |keys| Txn { success: vec![Op::Delete(keys)], ..Txn::default() };
        let rebuild = || txn::delete(&request).map(single);
        let permitted = |rules: &Rules, who: Option<&Identity>| txn::may_delete(&request, rules, who);
        let mut done = self.change(caller, single(keys), rebuild, false, permitted).await?;
        let deleted = match done.responses.pop() {
            Some(OpResponse::Delete(deleted)) => deleted,
            other => unreachable!("unexpected reply to a delete: {other:?}"),
        };
        self.metrics().delete.add(1);
        let mut response =
            txn::delete_response(&request, DeleteResponse { revision: done.revision, ..deleted });
        response.header = self.header_at(done.revision);
        Ok(response)
    }

    pub(super) async fn txn(&self, caller: &Caller, request: TxnRequest) -> Result<TxnResponse, Status> {
        let cost = txn::cost(&request);
        self.require_space(cost).await?;
        let build = || txn::transaction(&request, self.config().max_txn_ops);
        let change = build()?;
        let permitted = |rules: &Rules, who: Option<&Identity>| {
            if !rules.enabled {
                return Ok(());
            }
            txn::may(&request, rules, who)?;
            // The same check as for a single put (CVE-2026-44283).
            txn::leases(&request).into_iter().try_for_each(|lease| self.may_end(lease, rules, who))
        };
        let done = if change.is_read_only() {
            if !txn::is_serializable(&request) {
                self.store().linearizable().await?;
            }
            self.read(caller, permitted, |view, load| Core::read_only(view, &change, load)).await?
        } else {
            self.require_size(request.encoded_len())?;
            self.change(caller, change, build, cost > 0, permitted).await?
        };
        self.metrics().txn.add(1);
        let revision = done.revision;
        let mut response = txn::transaction_response(&request, done);
        response.header = self.header_at(revision);
        Ok(response)
    }

    pub(super) async fn compact(
        &self,
        caller: &Caller,
        request: CompactionRequest,
    ) -> Result<CompactionResponse, Status> {
        self.cluster_admin(caller).await?;
        let done = match request.physical {
            true => self.store().compact_and_wait(request.revision).await,
            false => self.store().compact(request.revision).await,
        };
        let revision = match done {
            // In etcd, a store that was never compacted has compact revision -1, not 0.
            Err(Error::Compacted { compact_revision: 0 }) if request.revision == 0 => self.store().revision(),
            done => done?,
        };
        Ok(CompactionResponse { header: self.header_at(revision) })
    }

    /// Applies a change if it is permitted, both now and when it is sequenced. `adds` means that it needs
    /// space. `rebuild` returns the change again for a retry, which saves a copy when none is needed.
    async fn change(
        &self,
        caller: &Caller,
        change: Txn,
        rebuild: impl Fn() -> Result<Txn, Status>,
        adds: bool,
        permitted: impl Fn(&Rules, Option<&Identity>) -> Result<(), Status>,
    ) -> Result<Done, Status> {
        let mut change = Some(change);
        let check = |rules: Arc<Rules>| {
            let who = self.who(caller, &rules)?;
            rules.refuse_by_alarm(adds)?;
            permitted(&rules, who.as_ref())?;
            Ok(rules.state.clone())
        };
        for _ in 0..MAX_ATTEMPTS {
            let auth = self.authorize(&check).await?;
            let request = Box::new(Request::Txn(change.take().map_or_else(&rebuild, Ok)?));
            match self.store().ask(Request::Permitted { auth, request }).await {
                Ok(Reply::Txn(done)) => return Ok(done),
                Ok(other) => unreachable!("unexpected reply to a transaction: {other:?}"),
                // This reply arrives only after this member has applied the newer rules.
                Err(Error::AuthOldRevision) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Err(errors::AUTH_OLD_REVISION)
    }

    fn require_size(&self, bytes: usize) -> Result<(), Status> {
        if bytes > self.config().max_request_bytes { Err(errors::REQUEST_TOO_LARGE) } else { Ok(()) }
    }
}
