//! The wire encoding of messages between members.
//!
//! It uses the log's codec: decoding accepts any input, reserves memory only in proportion to it, and returns
//! `None` for malformed bytes. Raft's own protobuf decoder is not used, because it has no recursion limit. A
//! change of this encoding needs a new path on the peer port, and an addition must wait until all members have
//! announced it, as in [`super::renewals`].

use raft::eraftpb::{Entry, Message as RaftMessage, MessageType, Snapshot, SnapshotMetadata};

use super::renewals;
use crate::error::Error;
use crate::log::codec::{Reader, put_bytes, put_entry, put_number};
use crate::log::raft_records::{carried, carry, kind, put_conf, read_conf, read_kind};
use crate::mvcc::sequence::{Reply, Request};

#[derive(Debug)]
pub(super) enum Message {
    Raft(RaftMessage),
    /// A request that a follower forwards to the leader of this term.
    Forward {
        term: u64,
        call: Call,
        request: Request,
    },
    /// The reply to a forwarded request. The follower may return it once it has applied `index`.
    Reply {
        call: Call,
        index: u64,
        reply: Result<Reply, Error>,
    },
    /// Tells the recipient that it has been removed from the cluster.
    Removed,
    /// Asks whether the sender is still a member.
    Here,
    /// A follower reports contact from a removed member. The leader replies whether it can do without that
    /// member's vote.
    Gone {
        id: u64,
        dismissed: bool,
    },
    /// A step in a round of this term's leader.
    Renewals {
        term: u64,
        step: RenewalStep,
    },
}

#[derive(Debug)]
pub(super) enum RenewalStep {
    /// The next renewals after the log entry at `index`.
    Offer { index: u64, entries: Vec<crate::mvcc::Entry> },
    /// The sender holds the renewals through this revision.
    Hold(i64),
    /// All members hold them.
    Show(i64),
}

impl RenewalStep {
    fn put(&self, into: &mut Vec<u8>) {
        let (kind, number, entries) = match self {
            RenewalStep::Offer { index, entries } => (0, index.cast_signed(), &entries[..]),
            RenewalStep::Hold(revision) => (1, *revision, &[][..]),
            RenewalStep::Show(revision) => (2, *revision, &[][..]),
        };
        into.push(kind);
        put_number(into, number);
        put_number(into, entries.len() as i64);
        entries.iter().for_each(|entry| put_entry(into, entry));
    }

    fn read(reader: &mut Reader<'_>) -> Option<RenewalStep> {
        let (kind, number) = (reader.byte()?, reader.number()?);
        let entries = (0..reader.count()?).map(|_| reader.entry()).collect::<Option<_>>()?;
        Some(match kind {
            0 => RenewalStep::Offer { index: number.cast_unsigned(), entries },
            1 => RenewalStep::Hold(number),
            2 => RenewalStep::Show(number),
            _ => return None,
        })
    }
}

/// Identifies a forwarded request. `session` is new for each start of a member, and numbers increase within
/// it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Call {
    pub session: u64,
    pub number: u64,
}

const RAFT: u8 = 1;
const FORWARD: u8 = 2;
const REPLY: u8 = 3;
const REMOVED: u8 = 4;
const HERE: u8 = 5;
const GONE: u8 = 6;
const RENEWALS: u8 = 7;

impl Message {
    pub(super) fn write(&self) -> Vec<u8> {
        let mut into = Vec::with_capacity(self.room());
        match self {
            Message::Raft(message) => {
                into.push(RAFT);
                put_raft(&mut into, message);
            }
            Message::Forward { term, call, request } => {
                into.push(FORWARD);
                put_u64(&mut into, *term);
                put_call(&mut into, *call);
                super::request::put_request(&mut into, request);
            }
            Message::Reply { call, index, reply } => {
                into.push(REPLY);
                put_call(&mut into, *call);
                put_u64(&mut into, *index);
                super::request::put_reply_result(&mut into, reply);
            }
            Message::Removed => into.push(REMOVED),
            Message::Here => into.push(HERE),
            Message::Gone { id, dismissed } => {
                into.extend([GONE, u8::from(*dismissed)]);
                put_u64(&mut into, *id);
            }
            Message::Renewals { term, step } => {
                into.extend([RENEWALS, renewals::VERSION]);
                put_u64(&mut into, *term);
                step.put(&mut into);
            }
        }
        into
    }

    /// An initial buffer capacity that fits most messages.
    fn room(&self) -> usize {
        128 + match self {
            Message::Raft(message) => message.entries.iter().map(|entry| carried(entry).len() + 32).sum(),
            Message::Forward { request, .. } => request.size(),
            _ => 0,
        }
    }

    pub(super) fn read(bytes: &[u8]) -> Option<Message> {
        let mut reader = Reader(bytes);
        let message = match reader.byte()? {
            RAFT => Message::Raft(read_raft(&mut reader)?),
            FORWARD => Message::Forward {
                term: read_u64(&mut reader)?,
                call: read_call(&mut reader)?,
                request: super::request::read_request(&mut reader)?,
            },
            REPLY => Message::Reply {
                call: read_call(&mut reader)?,
                index: read_u64(&mut reader)?,
                reply: super::request::read_reply_result(&mut reader)?,
            },
            REMOVED => Message::Removed,
            HERE => Message::Here,
            GONE => Message::Gone { dismissed: reader.byte()? == 1, id: read_u64(&mut reader)? },
            RENEWALS if reader.byte()? == renewals::VERSION => {
                Message::Renewals { term: read_u64(&mut reader)?, step: RenewalStep::read(&mut reader)? }
            }
            _ => return None,
        };
        reader.is_empty().then_some(message)
    }
}

pub(super) fn put_u64(into: &mut Vec<u8>, number: u64) {
    put_number(into, number.cast_signed());
}

pub(super) fn read_u64(reader: &mut Reader<'_>) -> Option<u64> {
    reader.number().map(i64::cast_unsigned)
}

fn put_call(into: &mut Vec<u8>, call: Call) {
    put_u64(into, call.session);
    put_u64(into, call.number);
}

fn read_call(reader: &mut Reader<'_>) -> Option<Call> {
    Some(Call { session: read_u64(reader)?, number: read_u64(reader)? })
}

/// The message types that members exchange. Proposals are forwarded separately, and the other types are local
/// to Raft.
const KINDS: [MessageType; 13] = [
    MessageType::MsgAppend,
    MessageType::MsgAppendResponse,
    MessageType::MsgRequestVote,
    MessageType::MsgRequestVoteResponse,
    MessageType::MsgSnapshot,
    MessageType::MsgHeartbeat,
    MessageType::MsgHeartbeatResponse,
    MessageType::MsgTransferLeader,
    MessageType::MsgTimeoutNow,
    MessageType::MsgReadIndex,
    MessageType::MsgReadIndexResp,
    MessageType::MsgRequestPreVote,
    MessageType::MsgRequestPreVoteResponse,
];

fn put_raft(into: &mut Vec<u8>, message: &RaftMessage) {
    // No other type is ever sent.
    into.push(KINDS.iter().position(|kind| *kind == message.msg_type).unwrap_or(KINDS.len()) as u8);
    let numbers = [
        message.to,
        message.from,
        message.term,
        message.log_term,
        message.index,
        message.commit,
        message.commit_term,
        message.request_snapshot,
        message.reject.into(),
        message.reject_hint,
        message.entries.len() as u64,
    ];
    numbers.into_iter().for_each(|number| put_u64(into, number));
    for entry in &message.entries {
        into.push(kind(entry.entry_type));
        put_u64(into, entry.term);
        put_u64(into, entry.index);
        // A read index request has its context in the entry's data.
        put_bytes(into, carried(entry));
    }
    put_bytes(into, &message.context);
    into.push(message.get_snapshot().has_metadata().into());
    if let Some(metadata) = message.get_snapshot().metadata.as_ref() {
        put_u64(into, metadata.index);
        put_u64(into, metadata.term);
        put_conf(into, metadata.get_conf_state());
    }
}

fn read_raft(reader: &mut Reader<'_>) -> Option<RaftMessage> {
    let mut message = RaftMessage {
        msg_type: *KINDS.get(usize::from(reader.byte()?))?,
        to: read_u64(reader)?,
        from: read_u64(reader)?,
        term: read_u64(reader)?,
        log_term: read_u64(reader)?,
        index: read_u64(reader)?,
        commit: read_u64(reader)?,
        commit_term: read_u64(reader)?,
        request_snapshot: read_u64(reader)?,
        reject: reader.number()? != 0,
        reject_hint: read_u64(reader)?,
        ..RaftMessage::default()
    };
    for _ in 0..reader.count()? {
        let mut entry = Entry {
            entry_type: read_kind(reader)?,
            term: read_u64(reader)?,
            index: read_u64(reader)?,
            ..Entry::default()
        };
        carry(&mut entry, reader.slice()?.to_vec());
        message.entries.push(entry);
    }
    message.context = reader.bytes()?;
    if reader.byte()? != 0 {
        let (index, term) = (read_u64(reader)?, read_u64(reader)?);
        let mut metadata = SnapshotMetadata { index, term, ..SnapshotMetadata::default() };
        metadata.set_conf_state(read_conf(reader)?);
        let mut snapshot = Snapshot::default();
        snapshot.set_metadata(metadata);
        message.set_snapshot(snapshot);
    }
    Some(message)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use proptest::prelude::*;

    use super::*;
    use crate::kv::{KeyRange, KeyValue};
    use crate::member::MemberChange;
    use crate::settings::SettingsChange;
    use crate::txn::*;

    fn check(message: Message) {
        let bytes = message.write();
        let text = format!("{message:?}");
        assert_eq!(Message::read(&bytes).map(|read| format!("{read:?}")), Some(text.clone()));
        for len in 0..bytes.len() {
            let cut = Message::read(&bytes[..len]);
            assert!(cut.is_none(), "{text} cut to {len} is {cut:?}");
        }
    }

    #[test]
    fn requests_and_replies_round_trip() {
        let txn = Txn {
            compare: vec![
                Compare::absent("a"),
                Compare {
                    keys: KeyRange::from("b"),
                    relation: Relation::Less,
                    target: Target::Value("c".into()),
                },
            ],
            success: vec![Op::Put(Put::new("a", "b").lease(-7)), Op::delete("c"), Op::get("d")],
            failure: vec![Op::Txn(Txn { success: vec![Op::put("e", "")], ..Txn::default() })],
        };
        let setting = (bytes::Bytes::from("a"), Some(bytes::Bytes::new()));
        let requests = [
            Request::Txn(txn.clone()),
            Request::Grant { id: i64::MIN, ttl: 7 },
            Request::Revoke(1),
            Request::KeepAlive(2),
            Request::TimeToLive(3),
            Request::Compact(4),
            Request::Set(SettingsChange { expect: vec![("b".into(), None)], changes: vec![setting] }),
            Request::Permitted { auth: Some("x".into()), request: Box::new(Request::Txn(txn)) },
            Request::Barrier,
            Request::Members(vec![
                MemberChange::Add { peer_urls: vec!["http://a".into()], is_learner: true },
                MemberChange::Remove(u64::MAX),
                MemberChange::Update { id: 5, peer_urls: vec![] },
                MemberChange::Promote(6),
            ]),
            Request::MoveLeader(u64::MAX),
        ];
        let call = Call { session: u64::MAX, number: 1 };
        requests.into_iter().for_each(|request| check(Message::Forward { term: 3, call, request }));

        let kv = Arc::new(KeyValue { key: "a".into(), value: "b".into(), version: 3, ..KeyValue::default() });
        let responses = vec![
            OpResponse::Put(PutResponse { revision: 1, kv: Arc::clone(&kv), prev: None }),
            OpResponse::Delete(DeleteResponse { revision: 2, deleted: vec![Arc::clone(&kv)] }),
            OpResponse::Range(RangeResponse { revision: 3, kvs: vec![kv], count: 2, more: true }),
            OpResponse::Txn(TxnResponse { revision: 4, succeeded: false, responses: vec![] }),
        ];
        let replies = [
            Ok(Reply::Txn(TxnResponse { revision: 9, succeeded: true, responses })),
            Ok(Reply::Set(true)),
            Ok(Reply::Members(vec![1, u64::MAX])),
            Err(Error::Compacted { compact_revision: 8 }),
            Err(Error::LeaderChanged),
        ];
        replies.into_iter().for_each(|reply| check(Message::Reply { call, index: 300, reply }));
        check(Message::Removed);
        check(Message::Here);
        check(Message::Gone { id: u64::MAX, dismissed: true });
    }

    #[test]
    fn the_messages_of_renewals_keep_their_encoding() {
        let kv = KeyValue {
            key: "k".into(),
            value: "v".into(),
            mod_revision: 9,
            version: 4,
            ..KeyValue::default()
        };
        let entries =
            vec![crate::mvcc::Entry { revision: 9, effects: vec![crate::mvcc::Effect::Put(Arc::new(kv))] }];
        let txn = Txn {
            compare: vec![Compare::mod_revision("k", 8)],
            success: vec![Op::put("k", "v")],
            failure: vec![],
        };
        let step = |step| Message::Renewals { term: 3, step };
        let golden: [(Message, &[u8]); 4] = [
            (
                step(RenewalStep::Offer { index: 5, entries }),
                b"\x07\x01\x03\0\x05\x01\x09\x01\x01\x01k\x01v\0\x09\x04\0",
            ),
            (step(RenewalStep::Hold(9)), b"\x07\x01\x03\x01\x09\0"),
            (step(RenewalStep::Show(9)), b"\x07\x01\x03\x02\x09\0"),
            (
                Message::Forward {
                    term: 3,
                    call: Call { session: 1, number: 2 },
                    request: Request::Renewal(txn),
                },
                b"\x02\x03\x01\x02\x0b\x01\x01k\x01\x02k\0\0\x02\x08\x01\0\0\0\x01k\x01v\0\0",
            ),
        ];
        for (message, bytes) in golden {
            assert_eq!(message.write(), bytes);
            check(message);
        }
    }

    /// Nesting costs an attacker a few bytes, and must not overflow the stack.
    #[test]
    fn transactions_do_not_nest_without_end() {
        let mut request = Txn::default();
        for _ in 0..1000 {
            request = Txn { success: vec![Op::Txn(request)], ..Txn::default() };
        }
        let call = Call { session: 1, number: 1 };
        let message = Message::Forward { term: 1, call, request: Request::Txn(request) };
        assert!(Message::read(&message.write()).is_none());
    }

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]
        #[test]
        fn any_bytes_are_read_without_panic(kind in 1u8..8, bytes: Vec<u8>) {
            let _ = Message::read(&[&[kind], &bytes[..]].concat());
        }
    }
}
