//! The inbox for messages from other members.

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use raft::eraftpb::MessageType;

use super::message::Message;
use super::transfer::IncomingSnapshot;
use crate::store::StoreInner;
use crate::sync::Mutex;

/// The maximum bytes of unprocessed messages. Further messages are dropped, which Raft tolerates.
static MAX_INBOX_BYTES: LazyLock<usize> = LazyLock::new(|| linux::memory::buffer_limit(64 << 20));

pub(super) enum InboxItem {
    Message(u64, Message),
    Snapshot(u64, Message, Box<IncomingSnapshot>),
    /// Whether a snapshot reached the given member.
    Sent(u64, bool),
    Down(u64),
}

#[derive(Default)]
pub(super) struct Inbox {
    arrived: Vec<InboxItem>,
    bytes: usize,
}

/// Delivers messages from other members to a [`super::Replica`], from any thread. Clones share the mailbox.
#[derive(Clone)]
pub struct Mailbox {
    pub(super) shared: Arc<StoreInner>,
    pub(super) inbox: Arc<Mutex<Inbox>>,
    /// The leader's heartbeat interval.
    pub(super) heartbeat: Duration,
}

impl Mailbox {
    fn push(&self, arrived: InboxItem, bytes: usize) {
        let can_wait = self.can_wait(&arrived);
        let mut inbox = self.inbox.lock();
        // On a small machine, one message can be larger than the limit.
        if inbox.bytes == 0 || inbox.bytes + bytes <= *MAX_INBOX_BYTES {
            inbox.bytes += bytes;
            inbox.arrived.push(arrived);
        }
        drop(inbox);
        if !can_wait {
            self.shared.queue.wake();
        }
    }

    /// The response to a plain heartbeat from a member that has all commits need not wake the leader before its next
    /// tick.
    fn can_wait(&self, arrived: &InboxItem) -> bool {
        let InboxItem::Message(_, Message::Raft(message)) = arrived else { return false };
        message.msg_type == MessageType::MsgHeartbeatResponse
            && message.context.is_empty()
            && self.shared.status.as_ref().is_some_and(|status| status.lock().raft_index == message.commit)
    }

    pub(super) fn take(&self) -> Vec<InboxItem> {
        let mut inbox = self.inbox.lock();
        inbox.bytes = 0;
        std::mem::take(&mut inbox.arrived)
    }

    /// Delivers a message. `from` must come from the connection. Returns false if the message is malformed.
    pub fn deliver(&self, from: u64, message: &[u8]) -> bool {
        let Some(read) = Message::read(message) else { return false };
        self.push(InboxItem::Message(from, read), message.len());
        true
    }

    /// Delivers a message together with its snapshot, which must be complete.
    pub fn deliver_snapshot(&self, from: u64, message: &[u8], incoming: IncomingSnapshot) -> bool {
        let Some(read) = Message::read(message) else { return false };
        self.push(InboxItem::Snapshot(from, read, Box::new(incoming)), message.len());
        true
    }

    /// Reports that a peer is silent and accepts no connections.
    pub fn report_down(&self, peer: u64) {
        self.push(InboxItem::Down(peer), 0);
    }

    /// Reports whether a snapshot was delivered.
    pub fn sent(&self, to: u64, arrived: bool) {
        self.push(InboxItem::Sent(to, arrived), 0);
    }
}
