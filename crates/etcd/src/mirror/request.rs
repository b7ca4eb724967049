//! Sends store requests to the external etcd, and converts its responses into those of an embedded store.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::oneshot;
use tonic::{Code, Status};

use super::prefixes::PrefixMap;
use super::{RemoteOutcome, ReplyResult, feed, load};
use crate::client::{self, Client};
use crate::error::Error;
use crate::kv::{KeyRange, KeyValue};
use crate::lease::{LeaseGrantResponse, LeaseTimeToLiveResponse};
use crate::mvcc::sequence::{Reply, Request};
use crate::proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use crate::proto::etcdserverpb::request_op::Request as ProtoOp;
use crate::proto::etcdserverpb::response_op::Response as ProtoResponse;
use crate::proto::etcdserverpb::{self as proto, CompactionRequest, PutRequest, RangeRequest, TxnRequest};
use crate::store::StoreInner;
use crate::sync::Mutex;
use crate::txn::{
    Compare, DeleteResponse, Op, OpResponse, PutResponse, Range, RangeResponse, Relation, Target, Txn,
    TxnResponse,
};
use crate::watch::{Batch, EventKind};

/// etcd times a request out after seven seconds. The rest is for finding a member.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// The key by which API servers agree which of them compacts, as upstream's do. Its value is the revision,
/// and its version serves as a logical clock.
const COMPACTION_KEY: Bytes = Bytes::from_static(b"compact_rev_key");

pub(super) struct RemoteStore {
    client: Client,
    names: Arc<PrefixMap>,
    /// The last seen version of the compaction key.
    compaction: Mutex<i64>,
}

/// The result of a request, which is returned once the view reaches its revision.
pub(super) enum RemoteResult {
    Txn(Txn, proto::TxnResponse, Arc<PrefixMap>),
    Revision(i64),
    /// Revisions before `kept` are no longer needed.
    Compacted {
        kept: i64,
        revision: i64,
    },
    /// A reply that need not wait for the view.
    Reply(Reply),
}

impl RemoteStore {
    pub(super) fn new(client: Client, names: Arc<PrefixMap>) -> RemoteStore {
        RemoteStore { client, names, compaction: Mutex::default() }
    }

    /// Executes a request, unless the caller stops waiting.
    pub(super) async fn run(
        self: Arc<Self>,
        request: Request,
        mut reply: oneshot::Sender<ReplyResult>,
    ) -> RemoteOutcome {
        let done = tokio::select! {
            biased;
            done = self.carry_out(request) => done,
            () = reply.closed() => return RemoteOutcome::Alone,
        };
        RemoteOutcome::Request(reply, done)
    }

    /// Fetches etcd's newest revision, which covers everything acknowledged so far. It is at least `seen`,
    /// unless etcd was restored.
    pub(super) async fn barrier(
        self: Arc<Self>,
        replies: Vec<oneshot::Sender<ReplyResult>>,
        seen: i64,
    ) -> RemoteOutcome {
        let mut response = self.revision().await;
        // A read is safe to retry, and another member may succeed. One stale response is also no reason to
        // give up.
        let again = match &response {
            Ok(revision) => *revision < seen,
            Err(error) => matches!(error, Error::Remote(_) | Error::Timeout),
        };
        if again {
            response = self.revision().await;
        }
        match response {
            Ok(revision) if revision < seen => RemoteOutcome::WentBack,
            response => RemoteOutcome::Barrier(replies, response),
        }
    }

    async fn revision(&self) -> Result<i64, Error> {
        load::revision(&self.client, &self.names, REQUEST_TIMEOUT).await.map_err(|status| error(&status))
    }

    async fn call<T>(
        &self,
        call: impl Future<Output = Result<tonic::Response<T>, Status>>,
    ) -> Result<T, Error> {
        client::within(REQUEST_TIMEOUT, call).await.map_err(|status| error(&status))
    }

    async fn carry_out(&self, request: Request) -> Result<RemoteResult, Error> {
        let client = &self.client;
        let revision = |header: Option<proto::ResponseHeader>| {
            RemoteResult::Revision(header.unwrap_or_default().revision)
        };
        Ok(match request {
            Request::Txn(txn) | Request::Renewal(txn) => {
                let review_request = txn_request(&txn, &self.names)?;
                let response = self.call(async { client.kv().txn(review_request).await }).await?;
                RemoteResult::Txn(txn, response, Arc::clone(&self.names))
            }
            Request::Grant { id, ttl } => {
                let request = proto::LeaseGrantRequest { id, ttl };
                let granted = self.call(async { client.lease().lease_grant(request).await }).await?;
                RemoteResult::Reply(Reply::Grant(LeaseGrantResponse { id: granted.id, ttl: granted.ttl }))
            }
            Request::KeepAlive(id) => {
                let kept = async { client.keep_alive(id).await.map(tonic::Response::new) };
                match self.call(kept).await?.ttl {
                    0 | i64::MIN..0 => return Err(Error::LeaseNotFound),
                    ttl => RemoteResult::Reply(Reply::KeepAlive(ttl)),
                }
            }
            Request::Revoke(id) => {
                let request = proto::LeaseRevokeRequest { id };
                revision(self.call(async { client.lease().lease_revoke(request).await }).await?.header)
            }
            Request::TimeToLive(id) => {
                let request = proto::LeaseTimeToLiveRequest { id, keys: true };
                let response = self.call(async { client.lease().lease_time_to_live(request).await }).await?;
                if response.ttl < 0 {
                    return Err(Error::LeaseNotFound);
                }
                RemoteResult::Reply(Reply::TimeToLive(LeaseTimeToLiveResponse {
                    granted_ttl: response.granted_ttl,
                    remaining: Duration::from_secs(response.ttl.unsigned_abs()),
                    keys: response.keys.iter().filter_map(|key| self.names.here(key)).collect(),
                }))
            }
            Request::Compact(kept) => RemoteResult::Compacted {
                kept,
                revision: self.compact(kept).await?.unwrap_or_default().revision,
            },
            Request::Barrier => RemoteResult::Revision(0),
            Request::Set(_) | Request::Permitted { .. } | Request::Members(_) | Request::MoveLeader(_) => {
                return Err(Error::Remote("this request is not supported with an external etcd".into()));
            }
        })
    }

    /// Compacts if it is this server's turn. Of the servers that share an etcd, the first to write the key
    /// compacts.
    async fn compact(&self, revision: i64) -> Result<Option<proto::ResponseHeader>, Error> {
        let known = *self.compaction.lock();
        let put =
            PutRequest { key: COMPACTION_KEY, value: revision.to_string().into(), ..PutRequest::default() };
        let get = RangeRequest { key: COMPACTION_KEY, ..RangeRequest::default() };
        let op = |request| vec![proto::RequestOp { request: Some(request) }];
        let request = TxnRequest {
            compare: vec![proto::Compare {
                result: CompareResult::Equal.into(),
                target: CompareTarget::Version.into(),
                key: COMPACTION_KEY,
                target_union: Some(TargetUnion::Version(known)),
                range_end: Bytes::new(),
            }],
            success: op(ProtoOp::RequestPut(put)),
            failure: op(ProtoOp::RequestRange(get)),
        };
        let response = self.call(async { self.client.kv().txn(request).await }).await?;
        if !response.succeeded {
            let there = response.responses.into_iter().find_map(|op| match op.response {
                Some(ProtoResponse::ResponseRange(range)) => range.kvs.into_iter().next(),
                _ => None,
            });
            *self.compaction.lock() = there.map_or(0, |kv| kv.version);
            return Ok(response.header);
        }
        *self.compaction.lock() = known + 1;
        let request = CompactionRequest { revision, physical: false };
        Ok(self.call(async { self.client.kv().compact(request).await }).await?.header)
    }
}

fn error(status: &Status) -> Error {
    match status.message() {
        "etcdserver: mvcc: required revision has been compacted" => Error::Compacted { compact_revision: 0 },
        "etcdserver: requested lease not found" => Error::LeaseNotFound,
        "etcdserver: lease already exists" => Error::LeaseExists,
        "etcdserver: too large lease TTL" => Error::LeaseTtlTooLarge,
        "etcdserver: too many requests" => Error::TooManyRequests,
        "etcdserver: request is too large" => Error::TooLarge,
        "etcdserver: too many operations in txn request" => Error::TooManyOps,
        "etcdserver: duplicate key given in txn request" => Error::DuplicateKey,
        // The request was too large for etcd to read.
        message if message.starts_with("grpc: received message larger than max") => Error::TooLarge,
        _ if status.code() == Code::DeadlineExceeded => Error::Timeout,
        message => Error::Remote(message.into()),
    }
}

fn txn_request(txn: &Txn, names: &PrefixMap) -> Result<TxnRequest, Error> {
    let ops = |ops: &[Op]| ops.iter().map(|op| op_request(op, names)).collect::<Result<_, _>>();
    Ok(TxnRequest {
        compare: txn
            .compare
            .iter()
            .map(|compare| compare_request(compare, names))
            .collect::<Result<_, _>>()?,
        success: ops(&txn.success)?,
        failure: ops(&txn.failure)?,
    })
}

fn compare_request(compare: &Compare, names: &PrefixMap) -> Result<proto::Compare, Error> {
    let (key, range_end) = names.range(&compare.keys)?;
    let result = match compare.relation {
        Relation::Equal => CompareResult::Equal,
        Relation::NotEqual => CompareResult::NotEqual,
        Relation::Greater => CompareResult::Greater,
        Relation::Less => CompareResult::Less,
    };
    let (target, union) = match &compare.target {
        Target::Version(with) => (CompareTarget::Version, TargetUnion::Version(*with)),
        Target::CreateRevision(with) => (CompareTarget::Create, TargetUnion::CreateRevision(*with)),
        Target::ModRevision(with) => (CompareTarget::Mod, TargetUnion::ModRevision(*with)),
        Target::Value(with) => (CompareTarget::Value, TargetUnion::Value(with.clone())),
        Target::Lease(with) => (CompareTarget::Lease, TargetUnion::Lease(*with)),
    };
    Ok(proto::Compare {
        result: result.into(),
        target: target.into(),
        key,
        target_union: Some(union),
        range_end,
    })
}

fn op_request(op: &Op, names: &PrefixMap) -> Result<proto::RequestOp, Error> {
    let request = match op {
        Op::Put(put) => ProtoOp::RequestPut(PutRequest {
            key: names.there(&put.key)?,
            value: put.value.clone(),
            lease: put.lease,
            ignore_value: put.keep.value,
            ignore_lease: put.keep.lease,
            prev_kv: false,
        }),
        Op::Delete(keys) => {
            let (key, range_end) = names.range(keys)?;
            ProtoOp::RequestDeleteRange(proto::DeleteRangeRequest { key, range_end, prev_kv: false })
        }
        Op::Range(read) => {
            let (key, range_end) = names.range(&read.keys)?;
            ProtoOp::RequestRange(RangeRequest {
                key,
                range_end,
                limit: i64::try_from(read.limit).unwrap_or(i64::MAX),
                revision: read.revision,
                keys_only: read.keys_only,
                count_only: read.count_only,
                ..RangeRequest::default()
            })
        }
        Op::Txn(txn) => ProtoOp::RequestTxn(txn_request(txn, names)?),
    };
    Ok(proto::RequestOp { request: Some(request) })
}

impl RemoteResult {
    /// The revision that the view must reach before this is returned.
    pub(super) fn revision(&self) -> i64 {
        match self {
            RemoteResult::Txn(_, response, _) => response.header.unwrap_or_default().revision,
            RemoteResult::Revision(revision) | RemoteResult::Compacted { revision, .. } => *revision,
            RemoteResult::Reply(_) => 0,
        }
    }

    /// Builds the reply, once the view has reached the revision.
    pub(super) fn complete(self, shared: &StoreInner) -> ReplyResult {
        match self {
            RemoteResult::Reply(reply) => Ok(reply),
            RemoteResult::Revision(revision) | RemoteResult::Compacted { revision, .. } => {
                Ok(Reply::Done(revision))
            }
            RemoteResult::Txn(txn, response, names) => {
                let revision = response.header.unwrap_or_default().revision;
                let batches = shared.hub.recent(&KeyRange::all(), revision, revision, 1);
                let changed = batches.and_then(|(batches, _)| batches.into_iter().next());
                let context = TxnContext { revision, changed, names: &names, shared };
                txn_response(txn, response, &context).map(Reply::Txn)
            }
        }
    }
}

/// The context for converting a transaction's response.
struct TxnContext<'a> {
    revision: i64,
    /// The watch events of this revision, with the same `Arc`s that other readers get. `None` if nothing
    /// changed, or if the view has been reloaded since, so that the exact changes are unknown.
    changed: Option<Arc<Batch>>,
    names: &'a PrefixMap,
    shared: &'a StoreInner,
}

fn txn_response(
    txn: Txn,
    response: proto::TxnResponse,
    context: &TxnContext<'_>,
) -> Result<TxnResponse, Error> {
    let revision = context.revision;
    let ops = if response.succeeded { txn.success } else { txn.failure };
    let mut responses = Vec::with_capacity(ops.len());
    for (op, response) in ops.into_iter().zip(response.responses) {
        responses.push(match (op, response.response) {
            (Op::Put(put), _) => {
                let found = context.events(EventKind::Put, &KeyRange::key(put.key)).pop();
                let (kv, prev) = found.ok_or(Error::Timeout)?;
                OpResponse::Put(PutResponse { revision, kv, prev })
            }
            (Op::Delete(keys), Some(ProtoResponse::ResponseDeleteRange(response))) => {
                let events = context.events(EventKind::Delete, &keys);
                let deleted: Vec<_> = events.into_iter().filter_map(|(_, prev)| prev).collect();
                if deleted.len() as i64 != response.deleted {
                    return Err(Error::Timeout);
                }
                OpResponse::Delete(DeleteResponse { revision, deleted })
            }
            (Op::Range(read), Some(ProtoResponse::ResponseRange(response))) => {
                OpResponse::Range(range_response(&read, response, context))
            }
            (Op::Txn(txn), Some(ProtoResponse::ResponseTxn(response))) => {
                OpResponse::Txn(txn_response(txn, response, context)?)
            }
            _ => return Err(Error::Remote("etcd's response does not match the request".into())),
        });
    }
    Ok(TxnResponse { revision, succeeded: response.succeeded, responses })
}

type ChangedKey = (Arc<KeyValue>, Option<Arc<KeyValue>>);

impl TxnContext<'_> {
    /// The puts or deletions in a range, with their previous versions.
    fn events(&self, kind: EventKind, keys: &KeyRange) -> Vec<ChangedKey> {
        let events = self.changed.iter().flat_map(|batch| &batch.events);
        let selected = events.filter(|event| event.kind == kind && keys.contains(&event.kv.key));
        selected.map(|event| (Arc::clone(&event.kv), event.prev.clone())).collect()
    }
}

fn range_response(read: &Range, response: proto::RangeResponse, context: &TxnContext<'_>) -> RangeResponse {
    let view = context.shared.view.load();
    let kvs = response.kvs.into_iter().filter_map(|kv| {
        let key = context.names.here(&kv.key)?;
        let same = view.keys.get(&key).filter(|here| here.mod_revision == kv.mod_revision && !read.keys_only);
        Some(same.map_or_else(|| Arc::new(feed::key_value(key, kv)), Arc::clone))
    });
    RangeResponse {
        revision: context.revision,
        kvs: kvs.collect(),
        count: usize::try_from(response.count).unwrap_or(0),
        more: response.more,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn too_large_whether_etcd_has_read_it_or_not() {
        let read = Status::invalid_argument("etcdserver: request is too large");
        let unread =
            Status::resource_exhausted("grpc: received message larger than max (3145728 vs. 2097152)");
        assert!([read, unread].iter().all(|status| matches!(error(status), Error::TooLarge)));
    }
}
