//! Linearizable reads: holds replies until the leader has confirmed its leadership, or until this member has
//! caught up.
//!
//! One read index round serves all reads that are waiting when it starts.

use std::time::Duration;

use tokio::sync::oneshot;

use super::message::Call;
use crate::error::Error;
use crate::mvcc::sequence::Reply;

pub(super) type ReplyResult = Result<Reply, Error>;

/// A caller that waits for a reply, and its deadline.
pub(super) struct Caller {
    pub reply: ReplyTo,
    pub deadline: Duration,
    /// How much of this member's [window](super::backlog) the request takes.
    pub cost: usize,
}

pub(super) enum ReplyTo {
    Local(oneshot::Sender<ReplyResult>),
    /// The request was forwarded by this member.
    Member(u64, Call),
    Discard,
}

/// A reply that is being held back.
pub(super) struct Read {
    pub caller: Caller,
    pub reply: ReplyResult,
    /// The reply is valid once this index has been applied locally.
    pub after: u64,
    /// The term of the leader that computed the reply from possibly uncommitted state, or 0 if that is not
    /// the case.
    pub term: u64,
}

struct Round {
    /// The prefix of its requests' contexts.
    context: Vec<u8>,
    reads: Vec<Read>,
    retry: Duration,
    /// The recipient of the last request.
    recipient: Recipient,
}

/// The leader, and the term of the last applied entry. A new leader ignores requests until it has committed an entry.
pub(super) type Recipient = (u64, u64);

#[derive(Default)]
pub(super) struct Reads {
    waiting: Vec<Read>,
    round: Option<Round>,
    /// Reads for which leadership is confirmed. They wait only for their index.
    known: Vec<Read>,
    rounds: u64,
    requests: u64,
}

impl Reads {
    /// Holds a reply until a read index round that starts after this call completes.
    pub(super) fn confirm(&mut self, read: Read) {
        self.waiting.push(read);
    }

    /// Holds a reply until its index is applied.
    pub(super) fn catch_up(&mut self, read: Read) {
        self.known.push(read);
    }

    /// The context of the read index request to send now, if any. An unanswered round is retried, because its
    /// recipient may be down, and at once if there is a new one.
    pub(super) fn ask(
        &mut self,
        session: u64,
        recipient: Recipient,
        now: Duration,
        retry_after: Duration,
    ) -> Option<Vec<u8>> {
        if self.round.is_none() && !self.waiting.is_empty() {
            self.rounds += 1;
            let context = [session.to_le_bytes(), self.rounds.to_le_bytes()].concat();
            self.round =
                Some(Round { context, reads: std::mem::take(&mut self.waiting), retry: now, recipient });
        }
        let round = self.round.as_mut().filter(|round| round.retry <= now || round.recipient != recipient)?;
        (round.retry, round.recipient) = (now.saturating_add(retry_after), recipient);
        // The leader matches acknowledgements by context. If a retry had the same one, a late acknowledgement of the
        // first request would confirm the retry, and with it every read that is queued before it.
        self.requests += 1;
        Some([&round.context[..], &self.requests.to_le_bytes()].concat())
    }

    /// Whether the round in progress was sent to another recipient.
    pub(super) fn is_misdirected(&self, recipient: Recipient) -> bool {
        self.round.as_ref().is_some_and(|round| round.recipient != recipient)
    }

    /// Handles a read index response: `index` covers everything acknowledged before the round started.
    pub(super) fn on_read_index(&mut self, context: &[u8], index: u64) {
        if let Some(round) = self.round.take_if(|round| context.starts_with(&round.context)) {
            self.known
                .extend(round.reads.into_iter().map(|read| Read { after: read.after.max(index), ..read }));
        }
    }

    /// Removes and returns the replies that can be sent.
    pub(super) fn release(&mut self, applied: u64) -> Vec<Read> {
        if self.known.iter().all(|read| read.after > applied) {
            return Vec::new();
        }
        self.known.extract_if(.., |read| read.after <= applied).collect()
    }

    /// Removes and returns the matching reads from all lists.
    pub(super) fn remove(&mut self, gone: impl Fn(&Read) -> bool) -> Vec<Read> {
        let round = self.round.as_mut().map(|round| &mut round.reads);
        let lists = [&mut self.waiting, &mut self.known].into_iter().chain(round);
        lists.flat_map(|list| list.extract_if(.., |read| gone(read)).collect::<Vec<_>>()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_request_has_its_own_context_and_any_ends_the_round() {
        let (mut reads, now) = (Reads::default(), Duration::ZERO);
        let ask = |reads: &mut Reads, term| {
            let caller = Caller { reply: ReplyTo::Discard, deadline: now, cost: 0 };
            reads.confirm(Read { caller, reply: Ok(Reply::Done(0)), after: 0, term: 0 });
            reads.ask(7, (1, term), now, Duration::MAX).unwrap()
        };
        let (first, retry) = (ask(&mut reads, 1), ask(&mut reads, 2));
        assert_ne!(first, retry);
        reads.on_read_index(&first, 5);
        assert_eq!(reads.release(5).len(), 1);
        ask(&mut reads, 2);
        reads.on_read_index(&retry, 5);
        assert!(reads.release(5).is_empty(), "that is the response of an earlier round");
    }
}
