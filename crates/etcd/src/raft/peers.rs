//! Sends and handles messages between members.

use std::time::Duration;

use raft::SnapshotStatus;
use raft::eraftpb::{Message as RaftMessage, MessageType};

use super::inbox::InboxItem;
use super::message::Message;
use super::reads::Read;
use super::replica::Replica;
use super::tail::metadata;
use super::transfer::Transfer;
use super::{OutgoingMessage, election};
use crate::error::Error;
use crate::member::removed_key;
use crate::mvcc::View;

impl Replica {
    pub(super) fn send_message(&mut self, to: u64, message: &Message) {
        (self.outbox)(OutgoingMessage { to, message: message.write(), snapshot: None });
    }

    pub(super) fn send(&mut self, messages: Vec<RaftMessage>) {
        for mut message in messages {
            let to = message.to;
            self.announce(&mut message);
            let snapshot = (message.msg_type == MessageType::MsgSnapshot).then(|| {
                // Send the current state, regardless of when Raft requested the snapshot.
                let standing = &self.node.store().standing;
                message.mut_snapshot().set_metadata(metadata(standing));
                Transfer::new(
                    &self.shared,
                    View::clone(&self.renewals.logged_view(&self.shared)),
                    standing.clone(),
                )
            });
            (self.outbox)(OutgoingMessage { to, message: Message::Raft(message).write(), snapshot });
        }
    }

    pub(super) fn receive(&mut self, arrived: InboxItem, now: Duration) {
        if self.ended.is_some() || self.unwritten.is_some() {
            return;
        }
        match arrived {
            InboxItem::Message(from, message) => {
                self.hear(from, now);
                self.take_message(from, message, now);
            }
            InboxItem::Snapshot(from, Message::Raft(message), incoming) => {
                self.hear(from, now);
                let snapshot_metadata = message.get_snapshot().get_metadata();
                let same =
                    incoming.content().is_some_and(|(_, standing)| *snapshot_metadata == metadata(standing));
                if same && message.from == from && message.to == self.id {
                    // Handle pending work first, so that it is clear what the next entries follow.
                    self.advance(now);
                    self.incoming = Some(*incoming);
                    let _ = self.node.step(message);
                    self.steady();
                    self.advance(now);
                    if self.unwritten.is_none() {
                        self.incoming = None;
                    }
                }
            }
            InboxItem::Snapshot(..) => {}
            InboxItem::Down(peer) => self.on_peer_down(peer, now),
            InboxItem::Sent(to, arrived) => {
                let status = if arrived { SnapshotStatus::Finish } else { SnapshotStatus::Failure };
                self.node.report_snapshot(to, status);
            }
        }
    }

    fn hear(&mut self, from: u64, now: Duration) {
        let silence = self.config.heartbeat * self.config.election;
        let (since, last) = self.last_contact.entry(from).or_insert((now, now));
        if now.saturating_sub(*last) >= silence {
            *since = now;
        }
        *last = now;
    }

    /// Whether `id` is a removed member, as far as this member knows.
    fn is_gone(&self, id: u64) -> bool {
        let removed = || self.shared.view.load().settings.get(&removed_key(id)).is_some();
        self.node.raft.prs().get(id).is_none() && removed()
    }

    fn take_message(&mut self, from: u64, message: Message, now: Duration) {
        if !matches!(message, Message::Removed) && self.is_gone(from) {
            if self.may_dismiss() {
                return self.send_message(from, &Message::Removed);
            }
            // The removed member may know none of the possible leaders.
            if self.leader != 0 && self.leading.is_none() {
                self.send_message(self.leader, &Message::Gone { id: from, dismissed: false });
            }
        }
        match message {
            Message::Raft(message) => {
                if message.from == from && message.to == self.id && self.makes_sense(&message) {
                    // This member may become leader at once, which requires everything to be persisted, as in
                    // `tick`.
                    if message.msg_type == MessageType::MsgTimeoutNow && !self.advance(now) {
                        return;
                    }
                    if election::has_resigned(&self.node.raft, &message) {
                        self.node.raft.leader_id = 0;
                    }
                    self.note_announcement(&message);
                    // An error means that Raft ignored the message, which is normal for stray and late ones.
                    let _ = self.node.step(message);
                    self.steady();
                    self.notice(now);
                }
            }
            Message::Forward { term, call, request } => self.take_call(from, term, call, request, now),
            Message::Reply { call, index, reply } => {
                if call.session == self.session
                    && let Some(caller) = self.calls.remove(&call.number)
                {
                    // A later read on this member must see the write.
                    self.reads.catch_up(Read { caller, reply, after: index, term: 0 });
                    self.release();
                }
            }
            Message::Renewals { term, step } => self.take_renewal_step(from, term, step, now),
            Message::Removed => self.end(Error::Removed),
            Message::Gone { id, dismissed: true } => self.send_message(id, &Message::Removed),
            Message::Gone { id, .. } if self.is_gone(id) && self.may_dismiss() => {
                self.send_message(from, &Message::Gone { id, dismissed: true });
            }
            Message::Here | Message::Gone { .. } => {}
        }
    }

    /// Validates a message. Raft assumes that some fields are valid, and would panic otherwise.
    fn makes_sense(&self, message: &RaftMessage) -> bool {
        let last = self.node.raft.raft_log.last_index();
        match message.msg_type {
            MessageType::MsgHeartbeat if message.commit > last => {
                let text = "this member's disk has lost part of the log: remove the member, and add it again";
                tracing::error!(last, committed = message.commit, "{text}");
                false
            }
            MessageType::MsgAppend => {
                let indices = message.entries.iter().map(|entry| entry.index);
                indices.eq((1..).take(message.entries.len()).map(|after| message.index + after))
            }
            MessageType::MsgReadIndex | MessageType::MsgReadIndexResp => message.entries.len() == 1,
            MessageType::MsgAppendResponse
            | MessageType::MsgRequestVote
            | MessageType::MsgRequestVoteResponse
            | MessageType::MsgRequestPreVote
            | MessageType::MsgRequestPreVoteResponse
            | MessageType::MsgHeartbeat
            | MessageType::MsgHeartbeatResponse
            | MessageType::MsgTimeoutNow => true,
            // Proposals are forwarded separately, and a snapshot arrives with its content.
            _ => false,
        }
    }
}
