//! The wire encoding of requests that a follower forwards to the leader, and of their replies.

use std::sync::Arc;

use bytes::Bytes;

use super::message::{put_u64, read_u64};
use crate::error::Error;
use crate::kv::{KeyRange, KeyValue};
use crate::lease::{LeaseGrantResponse, LeaseTimeToLiveResponse};
use crate::log::codec::{Reader, put_bytes, put_kv, put_number};
use crate::member::MemberChange;
use crate::mvcc::sequence::{Reply, Request};
use crate::settings::SettingsChange;
use crate::txn::{
    Compare, DeleteResponse, KeptFields, Op, OpResponse, Put, PutResponse, Range, RangeResponse, Relation,
    Target, Txn, TxnResponse,
};

fn put_list<T>(into: &mut Vec<u8>, list: &[T], put: impl Fn(&mut Vec<u8>, &T)) {
    put_number(into, list.len() as i64);
    list.iter().for_each(|item| put(into, item));
}

fn read_list<'a, T>(reader: &mut Reader<'a>, read: impl Fn(&mut Reader<'a>) -> Option<T>) -> Option<Vec<T>> {
    // Cap the initial capacity, because an item in memory is much larger than its encoding.
    let count = reader.count()?;
    let mut list = Vec::with_capacity(count.min(1024));
    for _ in 0..count {
        list.push(read(reader)?);
    }
    Some(list)
}

fn put_option<T>(into: &mut Vec<u8>, option: Option<&T>, put: impl Fn(&mut Vec<u8>, &T)) {
    into.push(option.is_some().into());
    option.into_iter().for_each(|value| put(into, value));
}

fn read_option<'a, T>(
    reader: &mut Reader<'a>,
    read: impl Fn(&mut Reader<'a>) -> Option<T>,
) -> Option<Option<T>> {
    if reader.byte()? == 0 { Some(None) } else { read(reader).map(Some) }
}

fn put_blob(into: &mut Vec<u8>, bytes: &Bytes) {
    put_bytes(into, bytes);
}

fn put_text(into: &mut Vec<u8>, text: &String) {
    put_bytes(into, text.as_bytes());
}

fn read_text(reader: &mut Reader<'_>) -> Option<String> {
    String::from_utf8(reader.slice()?.to_vec()).ok()
}

fn put_keys(into: &mut Vec<u8>, keys: &KeyRange) {
    put_bytes(into, &keys.start);
    put_option(into, keys.end.as_ref(), put_blob);
}

fn read_keys(reader: &mut Reader<'_>) -> Option<KeyRange> {
    Some(KeyRange { start: reader.bytes()?, end: read_option(reader, Reader::bytes)? })
}

const RELATIONS: [Relation; 4] = [Relation::Equal, Relation::NotEqual, Relation::Greater, Relation::Less];

fn put_compare(into: &mut Vec<u8>, compare: &Compare) {
    put_keys(into, &compare.keys);
    into.push(RELATIONS.iter().position(|relation| *relation == compare.relation).unwrap_or_default() as u8);
    let (kind, number) = match &compare.target {
        Target::Version(number) => (0, *number),
        Target::CreateRevision(number) => (1, *number),
        Target::ModRevision(number) => (2, *number),
        Target::Lease(number) => (3, *number),
        Target::Value(value) => {
            into.push(4);
            return put_bytes(into, value);
        }
    };
    into.push(kind);
    put_number(into, number);
}

fn read_compare(reader: &mut Reader<'_>) -> Option<Compare> {
    let keys = read_keys(reader)?;
    let relation = *RELATIONS.get(usize::from(reader.byte()?))?;
    let target = match reader.byte()? {
        0 => Target::Version(reader.number()?),
        1 => Target::CreateRevision(reader.number()?),
        2 => Target::ModRevision(reader.number()?),
        3 => Target::Lease(reader.number()?),
        4 => Target::Value(reader.bytes()?),
        _ => return None,
    };
    Some(Compare { keys, relation, target })
}

/// The maximum nesting depth of transactions. A client cannot exceed it, because of the limit on operations
/// per transaction.
const MAX_TXN_DEPTH: usize = 256;

fn put_txn(into: &mut Vec<u8>, txn: &Txn) {
    put_list(into, &txn.compare, put_compare);
    put_list(into, &txn.success, put_op);
    put_list(into, &txn.failure, put_op);
}

fn read_txn(reader: &mut Reader<'_>, depth: usize) -> Option<Txn> {
    let depth = depth.checked_sub(1)?;
    Some(Txn {
        compare: read_list(reader, read_compare)?,
        success: read_list(reader, |reader| read_op(reader, depth))?,
        failure: read_list(reader, |reader| read_op(reader, depth))?,
    })
}

fn put_op(into: &mut Vec<u8>, op: &Op) {
    match op {
        Op::Txn(txn) => {
            into.push(3);
            put_txn(into, txn);
        }
        Op::Put(put) => {
            into.extend([0, u8::from(put.keep.value), u8::from(put.keep.lease)]);
            put_bytes(into, &put.key);
            put_bytes(into, &put.value);
            put_number(into, put.lease);
        }
        Op::Delete(keys) => {
            into.push(1);
            put_keys(into, keys);
        }
        Op::Range(range) => {
            into.push(2);
            put_keys(into, &range.keys);
            put_number(into, range.revision);
            put_number(into, range.limit as i64);
            into.extend([u8::from(range.keys_only), u8::from(range.count_only)]);
        }
    }
}

fn read_op(reader: &mut Reader<'_>, depth: usize) -> Option<Op> {
    Some(match reader.byte()? {
        0 => {
            let keep = KeptFields { value: reader.byte()? != 0, lease: reader.byte()? != 0 };
            Op::Put(Put { key: reader.bytes()?, value: reader.bytes()?, lease: reader.number()?, keep })
        }
        3 => Op::Txn(read_txn(reader, depth)?),
        1 => Op::Delete(read_keys(reader)?),
        2 => Op::Range(Range {
            keys: read_keys(reader)?,
            revision: reader.number()?,
            limit: usize::try_from(reader.number()?).ok()?,
            keys_only: reader.byte()? != 0,
            count_only: reader.byte()? != 0,
        }),
        _ => return None,
    })
}

fn put_setting(into: &mut Vec<u8>, (key, value): &(Bytes, Option<Bytes>)) {
    put_bytes(into, key);
    put_option(into, value.as_ref(), put_blob);
}

fn read_setting(reader: &mut Reader<'_>) -> Option<(Bytes, Option<Bytes>)> {
    Some((reader.bytes()?, read_option(reader, Reader::bytes)?))
}

fn put_member_change(into: &mut Vec<u8>, change: &MemberChange) {
    match change {
        MemberChange::Add { peer_urls, is_learner } => {
            into.extend([0, u8::from(*is_learner)]);
            put_list(into, peer_urls, put_text);
        }
        MemberChange::Remove(id) => {
            into.push(1);
            put_u64(into, *id);
        }
        MemberChange::Update { id, peer_urls } => {
            into.push(2);
            put_u64(into, *id);
            put_list(into, peer_urls, put_text);
        }
        MemberChange::Promote(id) => {
            into.push(3);
            put_u64(into, *id);
        }
    }
}

fn read_member_change(reader: &mut Reader<'_>) -> Option<MemberChange> {
    Some(match reader.byte()? {
        0 => {
            let is_learner = reader.byte()? != 0;
            MemberChange::Add { peer_urls: read_list(reader, read_text)?, is_learner }
        }
        1 => MemberChange::Remove(read_u64(reader)?),
        2 => MemberChange::Update { id: read_u64(reader)?, peer_urls: read_list(reader, read_text)? },
        3 => MemberChange::Promote(read_u64(reader)?),
        _ => return None,
    })
}

pub(super) fn put_request(into: &mut Vec<u8>, request: &Request) {
    let (kind, number) = match request {
        Request::Txn(txn) => {
            into.push(0);
            return put_txn(into, txn);
        }
        Request::Renewal(txn) => {
            into.push(11);
            return put_txn(into, txn);
        }
        Request::Permitted { auth, request } => {
            into.push(10);
            put_option(into, auth.as_ref(), put_blob);
            return put_request(into, request);
        }
        Request::Grant { id, ttl } => {
            into.push(1);
            put_number(into, *id);
            return put_number(into, *ttl);
        }
        Request::Set(change) => {
            into.push(2);
            put_list(into, &change.expect, put_setting);
            return put_list(into, &change.changes, put_setting);
        }
        Request::Members(changes) => {
            into.push(3);
            return put_list(into, changes, put_member_change);
        }
        Request::Revoke(id) => (4, *id),
        Request::KeepAlive(id) => (5, *id),
        Request::TimeToLive(id) => (6, *id),
        Request::Compact(revision) => (7, *revision),
        Request::MoveLeader(id) => (8, id.cast_signed()),
        Request::Barrier => (9, 0),
    };
    into.push(kind);
    put_number(into, number);
}

pub(super) fn read_request(reader: &mut Reader<'_>) -> Option<Request> {
    let kind = reader.byte()?;
    if kind != 10 {
        return read_plain(reader, kind);
    }
    let auth = read_option(reader, Reader::bytes)?;
    let kind = reader.byte()?;
    Some(Request::Permitted { auth, request: Box::new(read_plain(reader, kind)?) })
}

fn read_plain(reader: &mut Reader<'_>, kind: u8) -> Option<Request> {
    Some(match kind {
        0 => Request::Txn(read_txn(reader, MAX_TXN_DEPTH)?),
        1 => Request::Grant { id: reader.number()?, ttl: reader.number()? },
        2 => Request::Set(SettingsChange {
            expect: read_list(reader, read_setting)?,
            changes: read_list(reader, read_setting)?,
        }),
        3 => Request::Members(read_list(reader, read_member_change)?),
        4 => Request::Revoke(reader.number()?),
        5 => Request::KeepAlive(reader.number()?),
        6 => Request::TimeToLive(reader.number()?),
        7 => Request::Compact(reader.number()?),
        8 => Request::MoveLeader(read_u64(reader)?),
        9 => reader.number().map(|_| Request::Barrier)?,
        11 => Request::Renewal(read_txn(reader, 1)?),
        _ => return None,
    })
}

fn put_shared(into: &mut Vec<u8>, kv: &Arc<KeyValue>) {
    put_kv(into, kv);
}

fn put_txn_response(into: &mut Vec<u8>, txn: &TxnResponse) {
    put_number(into, txn.revision);
    into.push(txn.succeeded.into());
    put_list(into, &txn.responses, put_op_response);
}

fn read_txn_response(reader: &mut Reader<'_>, depth: usize) -> Option<TxnResponse> {
    let depth = depth.checked_sub(1)?;
    Some(TxnResponse {
        revision: reader.number()?,
        succeeded: reader.byte()? != 0,
        responses: read_list(reader, |reader| read_op_response(reader, depth))?,
    })
}

fn put_op_response(into: &mut Vec<u8>, response: &OpResponse) {
    match response {
        OpResponse::Txn(txn) => {
            into.push(3);
            put_txn_response(into, txn);
        }
        OpResponse::Put(put) => {
            into.push(0);
            put_number(into, put.revision);
            put_kv(into, &put.kv);
            put_option(into, put.prev.as_ref(), put_shared);
        }
        OpResponse::Delete(delete) => {
            into.push(1);
            put_number(into, delete.revision);
            put_list(into, &delete.deleted, put_shared);
        }
        OpResponse::Range(range) => {
            into.push(2);
            put_number(into, range.revision);
            put_list(into, &range.kvs, put_shared);
            put_number(into, range.count as i64);
            into.push(range.more.into());
        }
    }
}

fn read_op_response(reader: &mut Reader<'_>, depth: usize) -> Option<OpResponse> {
    Some(match reader.byte()? {
        3 => OpResponse::Txn(read_txn_response(reader, depth)?),
        0 => OpResponse::Put(PutResponse {
            revision: reader.number()?,
            kv: reader.kv()?,
            prev: read_option(reader, Reader::kv)?,
        }),
        1 => OpResponse::Delete(DeleteResponse {
            revision: reader.number()?,
            deleted: read_list(reader, Reader::kv)?,
        }),
        2 => OpResponse::Range(RangeResponse {
            revision: reader.number()?,
            kvs: read_list(reader, Reader::kv)?,
            count: usize::try_from(reader.number()?).ok()?,
            more: reader.byte()? != 0,
        }),
        _ => return None,
    })
}

/// The errors that have no fields.
const ERRORS: [Error; 24] = [
    // Also stands in for errors that are not listed. A member reports its disk errors in its own log.
    Error::Timeout,
    Error::DuplicateKey,
    Error::EmptyKey,
    Error::TooManyOps,
    Error::TooLarge,
    Error::TooManyRequests,
    Error::LeaseNotFound,
    Error::LeaseExists,
    Error::LeaseTtlTooLarge,
    Error::NoSpace,
    Error::LeaderChanged,
    Error::Removed,
    Error::MemberNotFound,
    Error::PeerUrlExists,
    Error::NotLearner,
    Error::LearnerNotReady,
    Error::TooManyLearners,
    Error::NotEnoughStarted,
    Error::Unhealthy,
    Error::BadTransferee,
    Error::Alone,
    Error::Stopped,
    Error::KeyNotFound,
    Error::AuthOldRevision,
];
const COMPACTED: u8 = 100;
const FUTURE: u8 = 101;
const OTHER: u8 = 102;

pub(super) fn put_reply_result(into: &mut Vec<u8>, response: &Result<Reply, Error>) {
    match response {
        Ok(reply) => {
            into.push(0);
            put_reply(into, reply);
        }
        Err(error) => {
            into.push(1);
            put_error(into, error);
        }
    }
}

fn put_error(into: &mut Vec<u8>, error: &Error) {
    match error {
        Error::Compacted { compact_revision } => {
            into.push(COMPACTED);
            put_number(into, *compact_revision);
        }
        Error::FutureRevision { revision } => {
            into.push(FUTURE);
            put_number(into, *revision);
        }
        Error::History(text) => {
            into.push(OTHER);
            put_bytes(into, text.as_bytes());
        }
        error => into.push(
            ERRORS
                .iter()
                .position(|known| std::mem::discriminant(known) == std::mem::discriminant(error))
                .unwrap_or_default() as u8,
        ),
    }
}

fn read_error(reader: &mut Reader<'_>) -> Option<Error> {
    Some(match reader.byte()? {
        COMPACTED => Error::Compacted { compact_revision: reader.number()? },
        FUTURE => Error::FutureRevision { revision: reader.number()? },
        OTHER => Error::History(read_text(reader)?.into()),
        known => ERRORS.get(usize::from(known))?.clone(),
    })
}

fn put_reply(into: &mut Vec<u8>, reply: &Reply) {
    match reply {
        Reply::Txn(txn) => {
            into.push(0);
            put_txn_response(into, txn);
        }
        Reply::Grant(grant) => {
            into.push(1);
            put_number(into, grant.id);
            put_number(into, grant.ttl);
        }
        Reply::KeepAlive(ttl) => {
            into.push(2);
            put_number(into, *ttl);
        }
        Reply::TimeToLive(lease) => {
            into.push(3);
            put_number(into, lease.granted_ttl);
            put_number(into, lease.remaining.as_millis() as i64);
            put_list(into, &lease.keys, put_blob);
        }
        Reply::Done(revision) => {
            into.push(4);
            put_number(into, *revision);
        }
        Reply::Set(changed) => into.extend([5, u8::from(*changed)]),
        Reply::Members(added) => {
            into.push(6);
            put_list(into, added, |into, id| put_u64(into, *id));
        }
    }
}

pub(super) fn read_reply_result(reader: &mut Reader<'_>) -> Option<Result<Reply, Error>> {
    if reader.byte()? != 0 {
        return read_error(reader).map(Err);
    }
    let reply = match reader.byte()? {
        0 => Reply::Txn(read_txn_response(reader, MAX_TXN_DEPTH)?),
        1 => Reply::Grant(LeaseGrantResponse { id: reader.number()?, ttl: reader.number()? }),
        2 => Reply::KeepAlive(reader.number()?),
        3 => Reply::TimeToLive(LeaseTimeToLiveResponse {
            granted_ttl: reader.number()?,
            remaining: std::time::Duration::from_millis(read_u64(reader)?),
            keys: read_list(reader, Reader::bytes)?,
        }),
        4 => Reply::Done(reader.number()?),
        5 => Reply::Set(reader.byte()? != 0),
        6 => Reply::Members(read_list(reader, read_u64)?),
        _ => return None,
    };
    Some(Ok(reply))
}
