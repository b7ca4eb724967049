//! Converts etcd's requests to store operations, with etcd's checks in etcd's order, and converts the results
//! to responses.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;

use super::auth::{Identity, Rules, range};
use super::errors;
use super::grpc::Status;
use crate::bbolt::schema::key_value;
use crate::kv::KeyValue;
use crate::proto::etcdserverpb::{
    self as pb, Compare, DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse, RangeRequest,
    RangeResponse, RequestOp, ResponseHeader, ResponseOp, TxnRequest, TxnResponse, compare, range_request,
    request_op::Request, response_op::Response,
};
use crate::proto::mvccpb;
use crate::txn::{self, KeptFields, Op, OpResponse, Relation, Target};

/// Headers inside a transaction have only the revision.
fn revision(revision: i64) -> Option<ResponseHeader> {
    Some(ResponseHeader { revision, ..Default::default() })
}

pub fn read(request: &RangeRequest) -> Result<txn::Range, Status> {
    if request.key.is_empty() {
        return Err(errors::EMPTY_KEY);
    }
    let known = range_request::SortOrder::try_from(request.sort_order).is_ok()
        && range_request::SortTarget::try_from(request.sort_target).is_ok();
    if !known {
        return Err(errors::INVALID_SORT_OPTION);
    }
    let limit = usize::try_from(request.limit).unwrap_or(0);
    Ok(txn::Range {
        keys: range(&request.key, &request.range_end),
        revision: request.revision,
        limit: if is_plain(request) { limit } else { 0 },
        // Values are dropped when the response is built. Dropping them here would allocate new key-values.
        keys_only: false,
        count_only: request.count_only,
    })
}

/// Whether the store's result needs no sorting or filtering.
fn is_plain(request: &RangeRequest) -> bool {
    request.sort_order() != range_request::SortOrder::Descend
        && request.sort_target() == range_request::SortTarget::Key
        && request.min_mod_revision == 0
        && request.max_mod_revision == 0
        && request.min_create_revision == 0
        && request.max_create_revision == 0
}

pub fn read_response(request: &RangeRequest, mut found: txn::RangeResponse) -> RangeResponse {
    if !is_plain(request) {
        arrange(request, &mut found);
    }
    let without_value = |kv: &Arc<KeyValue>| mvccpb::KeyValue { value: Bytes::new(), ..key_value(kv) };
    RangeResponse {
        header: revision(found.revision),
        kvs: match request.keys_only {
            true => found.kvs.iter().map(without_value).collect(),
            false => found.kvs.iter().map(|kv| key_value(kv)).collect(),
        },
        more: found.more,
        count: found.count as i64,
    }
}

/// Filters, sorts and truncates. `count` remains the number of keys in the range.
fn arrange(request: &RangeRequest, found: &mut txn::RangeResponse) {
    use range_request::{SortOrder, SortTarget};
    let within =
        |revision: i64, min: i64, max: i64| (min == 0 || revision >= min) && (max == 0 || revision <= max);
    found.kvs.retain(|kv| {
        within(kv.mod_revision, request.min_mod_revision, request.max_mod_revision)
            && within(kv.create_revision, request.min_create_revision, request.max_create_revision)
    });
    let order = |a: &Arc<KeyValue>, b: &Arc<KeyValue>| match request.sort_target() {
        SortTarget::Key => a.key.cmp(&b.key),
        SortTarget::Version => a.version.cmp(&b.version),
        SortTarget::Create => a.create_revision.cmp(&b.create_revision),
        SortTarget::Mod => a.mod_revision.cmp(&b.mod_revision),
        SortTarget::Value => a.value.cmp(&b.value),
    };
    // The sort is stable, so ties stay in key order.
    match request.sort_order() {
        SortOrder::Descend => found.kvs.sort_by(|a, b| order(b, a)),
        SortOrder::None | SortOrder::Ascend => found.kvs.sort_by(order),
    }
    let limit = usize::try_from(request.limit).ok().filter(|limit| *limit > 0).unwrap_or(usize::MAX);
    found.more = found.kvs.len() > limit;
    found.kvs.truncate(limit);
}

pub fn put(request: &PutRequest) -> Result<txn::Put, Status> {
    if request.key.is_empty() {
        return Err(errors::EMPTY_KEY);
    }
    if request.ignore_value && !request.value.is_empty() {
        return Err(errors::VALUE_PROVIDED);
    }
    if request.ignore_lease && request.lease != 0 {
        return Err(errors::LEASE_PROVIDED);
    }
    Ok(txn::Put {
        // Copy, so that the stored key and value do not keep the request's buffer alive.
        key: Bytes::copy_from_slice(&request.key),
        value: Bytes::copy_from_slice(&request.value),
        lease: request.lease,
        keep: KeptFields { value: request.ignore_value, lease: request.ignore_lease },
    })
}

pub fn put_response(request: &PutRequest, done: txn::PutResponse) -> PutResponse {
    let prev_kv = done.prev.filter(|_| request.prev_kv).map(|kv| key_value(&kv));
    PutResponse { header: revision(done.revision), prev_kv }
}

pub fn delete(request: &DeleteRangeRequest) -> Result<crate::kv::KeyRange, Status> {
    if request.key.is_empty() {
        return Err(errors::EMPTY_KEY);
    }
    Ok(range(&request.key, &request.range_end))
}

pub fn delete_response(request: &DeleteRangeRequest, done: txn::DeleteResponse) -> DeleteRangeResponse {
    let prev_kvs = match request.prev_kv {
        true => done.deleted.iter().map(|kv| key_value(kv)).collect(),
        false => Vec::new(),
    };
    DeleteRangeResponse { header: revision(done.revision), deleted: done.deleted.len() as i64, prev_kvs }
}

pub fn transaction(request: &TxnRequest, max_ops: usize) -> Result<txn::Txn, Status> {
    let txn = branches(request, max_ops)?;
    txn.validate_overlaps()?;
    Ok(txn)
}

fn branches(request: &TxnRequest, max_ops: usize) -> Result<txn::Txn, Status> {
    let most = request.compare.len().max(request.success.len()).max(request.failure.len());
    let left = max_ops.checked_sub(most).ok_or(errors::TOO_MANY_OPS)?;
    let ops =
        |ops: &[RequestOp]| ops.iter().map(|op| operation(op, left)).collect::<Result<Vec<Op>, Status>>();
    Ok(txn::Txn {
        compare: request.compare.iter().map(condition).collect::<Result<_, _>>()?,
        success: ops(&request.success)?,
        failure: ops(&request.failure)?,
    })
}

fn operation(op: &RequestOp, max_ops: usize) -> Result<Op, Status> {
    Ok(match op.request.as_ref().ok_or(errors::KEY_NOT_FOUND)? {
        Request::RequestRange(request) => Op::Range(read(request)?),
        Request::RequestPut(request) => Op::Put(put(request)?),
        Request::RequestDeleteRange(request) => Op::Delete(delete(request)?),
        Request::RequestTxn(request) => Op::Txn(branches(request, max_ops)?),
    })
}

/// The compare's value is used only if its type matches the target.
fn condition(request: &Compare) -> Result<txn::Compare, Status> {
    use compare::{CompareResult, CompareTarget, TargetUnion};
    if request.key.is_empty() {
        return Err(errors::EMPTY_KEY);
    }
    let target = match (request.target(), &request.target_union) {
        (CompareTarget::Version, Some(TargetUnion::Version(with))) => Target::Version(*with),
        (CompareTarget::Version, _) => Target::Version(0),
        (CompareTarget::Create, Some(TargetUnion::CreateRevision(with))) => Target::CreateRevision(*with),
        (CompareTarget::Create, _) => Target::CreateRevision(0),
        (CompareTarget::Mod, Some(TargetUnion::ModRevision(with))) => Target::ModRevision(*with),
        (CompareTarget::Mod, _) => Target::ModRevision(0),
        (CompareTarget::Value, Some(TargetUnion::Value(with))) => Target::Value(with.clone()),
        (CompareTarget::Value, _) => Target::Value(Bytes::new()),
        (CompareTarget::Lease, Some(TargetUnion::Lease(with))) => Target::Lease(*with),
        (CompareTarget::Lease, _) => Target::Lease(0),
    };
    let relation = match request.result() {
        CompareResult::Equal => Relation::Equal,
        CompareResult::NotEqual => Relation::NotEqual,
        CompareResult::Greater => Relation::Greater,
        CompareResult::Less => Relation::Less,
    };
    Ok(txn::Compare { keys: range(&request.key, &request.range_end), relation, target })
}

pub fn transaction_response(request: &TxnRequest, done: txn::TxnResponse) -> TxnResponse {
    let ops = if done.succeeded { &request.success } else { &request.failure };
    let responses = ops.iter().zip(done.responses).filter_map(|(op, response)| {
        let response = match (op.request.as_ref()?, response) {
            (Request::RequestRange(request), OpResponse::Range(found)) => {
                Response::ResponseRange(read_response(request, found))
            }
            (Request::RequestPut(request), OpResponse::Put(done)) => {
                Response::ResponsePut(put_response(request, done))
            }
            (Request::RequestDeleteRange(request), OpResponse::Delete(done)) => {
                Response::ResponseDeleteRange(delete_response(request, done))
            }
            (Request::RequestTxn(request), OpResponse::Txn(done)) => {
                Response::ResponseTxn(transaction_response(request, done))
            }
            (request, response) => unreachable!("unexpected reply to {request:?}: {response:?}"),
        };
        Some(ResponseOp { response: Some(response) })
    });
    TxnResponse { header: revision(done.revision), succeeded: done.succeeded, responses: responses.collect() }
}

/// Authorizes both branches of a transaction. A put that returns the previous value needs read permission,
/// also inside a transaction, which etcd checks only since 3.6.11.
pub fn may(request: &TxnRequest, rules: &Rules, who: Option<&Identity>) -> Result<(), Status> {
    for compare in &request.compare {
        rules.may_read(who, &range(&compare.key, &compare.range_end))?;
    }
    for op in request.success.iter().chain(&request.failure) {
        match &op.request {
            Some(Request::RequestRange(read)) => rules.may_read(who, &range(&read.key, &read.range_end))?,
            Some(Request::RequestPut(put)) => may_put(put, rules, who)?,
            Some(Request::RequestDeleteRange(delete)) => may_delete(delete, rules, who)?,
            Some(Request::RequestTxn(txn)) => may(txn, rules, who)?,
            None => {}
        }
    }
    Ok(())
}

/// The leases that the puts in either branch use. Each is listed once, because checking it may visit many
/// keys.
pub fn leases(request: &TxnRequest) -> BTreeSet<i64> {
    let mut found = BTreeSet::new();
    for op in request.success.iter().chain(&request.failure) {
        match &op.request {
            Some(Request::RequestPut(put)) => found.extend([put.lease]),
            Some(Request::RequestTxn(txn)) => found.extend(leases(txn)),
            _ => {}
        }
    }
    found
}

pub fn may_put(request: &PutRequest, rules: &Rules, who: Option<&Identity>) -> Result<(), Status> {
    let key = range(&request.key, &Bytes::new());
    rules.may_write(who, &key)?;
    if request.prev_kv { rules.may_read(who, &key) } else { Ok(()) }
}

pub fn may_delete(request: &DeleteRangeRequest, rules: &Rules, who: Option<&Identity>) -> Result<(), Status> {
    let keys = range(&request.key, &request.range_end);
    rules.may_write(who, &keys)?;
    if request.prev_kv { rules.may_read(who, &keys) } else { Ok(()) }
}

/// Whether all reads are serializable.
pub fn is_serializable(request: &TxnRequest) -> bool {
    request.success.iter().chain(&request.failure).all(|op| match &op.request {
        Some(Request::RequestRange(read)) => read.serializable,
        _ => false,
    })
}

/// The quota overhead per key-value, from etcd's `storage/quota.go`.
const KEY_COST: u64 = 256;

pub fn put_cost(request: &PutRequest) -> u64 {
    KEY_COST + (request.key.len() + request.value.len()) as u64
}

/// The quota cost of the more expensive branch.
pub fn cost(request: &TxnRequest) -> u64 {
    let branch = |ops: &[pb::RequestOp]| -> u64 {
        let op = |op: &pb::RequestOp| match &op.request {
            Some(Request::RequestPut(put)) => put_cost(put),
            Some(Request::RequestTxn(txn)) => cost(txn),
            _ => 0,
        };
        ops.iter().map(op).sum()
    };
    branch(&request.success).max(branch(&request.failure))
}
