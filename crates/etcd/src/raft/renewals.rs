//! Replicates [renewals](crate::renewals) beside Raft's log, whose entries all stay durable.
//!
//! While every member has applied the whole log, the leader offers renewals to all of them, and shows them once *all*
//! hold them in memory. Anything else, such as a slow member or another write, makes it put them into the log.
//!
//! **Invariants.** A member has every visible renewal, unless it has restarted or installed a snapshot since the last
//! entry with content. The first entry with content of a new leader ends the reservation: with its renewals if it has
//! them all, and else with a write-off. A member serves no linearizable read while it may lack a visible renewal.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use raft::eraftpb::{Message as RaftMessage, MessageType};

use super::message::{Message, RenewalStep};
use super::reads::{Caller, ReplyResult, ReplyTo};
use super::replica::Replica;
use crate::mvcc::sequence::Request;
use crate::mvcc::{Entry, View, reservation};
use crate::watch::Batch;

/// The version of the renewals' messages. A member announces it in `reject_hint` of its responses to heartbeats, and a
/// leader in its heartbeats once all have. Raft does not use that field there, so any program can ignore it.
pub(super) const VERSION: u8 = 1;
/// An announcement counts for so many heartbeats.
const ANNOUNCEMENT_HEARTBEATS: u32 = 3;

/// The renewals that a leader has offered. There is one round at a time.
pub(super) struct Round {
    /// The members that have not confirmed it.
    missing: BTreeSet<u64>,
    pub deadline: Duration,
    pub batches: Vec<Arc<Batch>>,
    pub replies: Vec<(Caller, ReplyResult)>,
}

#[derive(Default)]
pub(super) struct RenewalState {
    /// This member may have forgotten renewals that follow an entry up to this index.
    pub forgotten_through: Option<u64>,
    /// The term in which the pending renewals were offered.
    offered_in: u64,
    /// The term whose leader has announced [`VERSION`].
    announced_in: Option<u64>,
    is_stopping: bool,
    /// The earliest time to ask for the end of the reservation again.
    next_release: Duration,
}

impl RenewalState {
    pub(super) fn after_start(last_index: u64) -> Self {
        RenewalState { forgotten_through: Some(last_index), ..RenewalState::default() }
    }
}

impl Replica {
    /// Begins a clean stop, and returns whether it would now lose no renewal, even if all members stop. Until then,
    /// step the member and ask again.
    pub fn wind_down(&mut self) -> bool {
        self.renewal_state.is_stopping = true;
        !self.renewals.logged_view(&self.shared).has_reserved_revisions()
    }

    fn accepts_renewals(&self) -> bool {
        self.shared.config.reserved_revisions > 0 && !self.renewal_state.is_stopping
    }

    /// Whether there may be visible renewals that this member knows nothing of.
    pub(super) fn may_have_forgotten(&self) -> bool {
        self.renewal_state.forgotten_through.is_some()
            && self.renewals.logged_view(&self.shared).has_reserved_revisions()
    }

    /// Whether no member can show a renewal that this one does not.
    pub(super) fn shows_all_renewals(&self) -> bool {
        self.renewals.pending.is_empty() && !self.may_have_forgotten()
    }

    /// The other members, learners included, with the last index that each has.
    fn others(&self) -> impl Iterator<Item = (u64, u64)> {
        self.node.raft.prs().iter().map(|(id, other)| (*id, other.matched)).filter(|(id, _)| *id != self.id)
    }

    /// Whether this leader may reserve revisions.
    pub(super) fn do_all_accept_renewals(&self) -> bool {
        let Some(leading) = self.leading.as_ref().filter(|_| self.accepts_renewals()) else { return false };
        let is_valid = |at: &u64| self.ticks - at <= u64::from(ANNOUNCEMENT_HEARTBEATS);
        self.others().all(|(id, _)| leading.announcements.get(&id).is_some_and(is_valid))
    }

    /// Whether a forwarded request may say that it is a renewal.
    pub(super) fn does_leader_accept_renewals(&self) -> bool {
        self.renewal_state.announced_in == Some(self.node.raft.term)
    }

    pub(super) fn announce(&self, message: &mut RaftMessage) {
        let announces = match message.msg_type {
            MessageType::MsgHeartbeat => self.do_all_accept_renewals(),
            MessageType::MsgHeartbeatResponse => self.accepts_renewals(),
            _ => false,
        };
        if announces {
            message.reject_hint = VERSION.into();
        }
    }

    pub(super) fn note_announcement(&mut self, message: &RaftMessage) {
        let announces = message.reject_hint == u64::from(VERSION);
        match (message.msg_type, &mut self.leading) {
            (MessageType::MsgHeartbeat, _) => {
                self.renewal_state.announced_in = announces.then_some(message.term)
            }
            (MessageType::MsgHeartbeatResponse, Some(leading)) if announces => {
                leading.announcements.insert(message.from, self.ticks);
            }
            (MessageType::MsgHeartbeatResponse, Some(leading)) => {
                leading.announcements.remove(&message.from);
            }
            _ => {}
        }
    }

    /// Whether this member has applied its whole log, which ends at `index`, and needs no logged state for upkeep.
    fn rests_at(&self, index: u64, now: Duration) -> bool {
        self.node.store().standing.index == index
            && self.node.raft.raft_log.last_index() == index
            && !self.upkeep.is_waiting(&self.shared, &self.log, now)
    }

    pub(super) fn can_offer(&self, now: Duration) -> bool {
        let index = self.node.store().standing.index;
        self.renewals.pending.is_empty()
            && self.rests_at(index, now)
            && self.others().all(|(_, matched)| matched == index)
    }

    /// Starts a round for renewals that were just sequenced.
    pub(super) fn offer(
        &mut self,
        entries: Vec<Entry>,
        batches: Vec<Arc<Batch>>,
        replies: Vec<(Caller, ReplyResult)>,
        now: Duration,
    ) {
        let (term, index) = (self.node.raft.term, self.node.store().standing.index);
        let missing: BTreeSet<u64> = self.others().map(|(id, _)| id).collect();
        let message =
            Message::Renewals { term, step: RenewalStep::Offer { index, entries: entries.clone() } };
        missing.iter().for_each(|id| self.send_message(*id, &message));
        (self.renewals.pending, self.renewal_state.offered_in) = (entries, term);
        let deadline = now.saturating_add(self.config.heartbeat / 2);
        if let Some(leading) = &mut self.leading {
            leading.round = Some(Round { missing, deadline, batches, replies });
        }
        self.finish_round();
    }

    /// Shows the round's renewals if all members hold them.
    fn finish_round(&mut self) {
        let Some(leading) = &mut self.leading else { return };
        let Some(round) = leading.round.take_if(|round| round.missing.is_empty()) else { return };
        let message =
            Message::Renewals { term: leading.term, step: RenewalStep::Show(self.core.head.revision) };
        self.renewals.show(&self.shared, self.core.head.clone(), round.batches);
        for (id, _) in Vec::from_iter(self.others()) {
            self.send_message(id, &message);
        }
        let index = self.node.store().standing.index;
        round.replies.into_iter().for_each(|(caller, reply)| self.send_reply(caller, reply, index));
        self.release();
    }

    pub(super) fn take_renewal_step(&mut self, from: u64, term: u64, step: RenewalStep, now: Duration) {
        let pending =
            self.renewals.pending.last().map(|entry| (self.renewal_state.offered_in, entry.revision));
        match (step, &mut self.leading) {
            (RenewalStep::Offer { index, entries }, None) => {
                self.take_offer(from, (term, index), entries, now)
            }
            (RenewalStep::Show(revision), None) if pending == Some((term, revision)) => self.show_pending(),
            (RenewalStep::Hold(revision), Some(leading)) if leading.term == term => {
                if let Some(round) = leading.round.as_mut().filter(|_| pending == Some((term, revision))) {
                    round.missing.remove(&from);
                    self.finish_round();
                } else if leading.groups.is_empty() && revision <= self.shared.view.load().revision {
                    self.send_message(from, &Message::Renewals { term, step: RenewalStep::Show(revision) });
                }
            }
            _ => {}
        }
    }

    /// An offer that is not taken gets no response. The leader then logs the renewals.
    fn take_offer(&mut self, from: u64, (term, index): (u64, u64), entries: Vec<Entry>, now: Duration) {
        // The message before this one may have committed the last entry.
        if !self.advance(now) || (self.node.raft.leader_id, self.node.raft.term) != (from, term) {
            return;
        }
        if !self.accepts_renewals() || !self.rests_at(index, now) || self.may_have_forgotten() {
            return;
        }
        let follows = |revision: i64| {
            let is_next = |(entry, next): (&Entry, i64)| entry.revision == next && entry.lone_put().is_some();
            !entries.is_empty() && entries.iter().zip(revision + 1..).all(is_next)
        };
        // The leader has finished the round before.
        if self.renewals.pending.last().is_some_and(|last| follows(last.revision)) {
            self.show_pending();
        }
        if self.renewals.pending.is_empty() && follows(self.core.head.revision) {
            (self.renewals.pending, self.renewal_state.offered_in) = (entries, term);
            self.confirm_pending();
        }
    }

    /// Tells the leader what this follower holds. It is repeated at each tick, in case a message was lost.
    pub(super) fn confirm_pending(&mut self) {
        if let Some(last) = self.renewals.pending.last()
            && self.leader != 0
            && self.leading.is_none()
        {
            let (term, step) = (self.renewal_state.offered_in, RenewalStep::Hold(last.revision));
            self.send_message(self.leader, &Message::Renewals { term, step });
        }
    }

    fn apply_pending(&mut self) -> Vec<Arc<Batch>> {
        self.renewals.pending.iter().filter_map(|entry| self.core.head.replay(entry).flatten()).collect()
    }

    fn show_pending(&mut self) {
        let batches = self.apply_pending();
        self.renewals.show(&self.shared, self.core.head.clone(), batches);
        self.release();
    }

    /// Proposes a leader's first entry with content, if an earlier leader has left a reservation. Returns whether
    /// requests may be sequenced.
    pub(super) fn end_earlier_reservation(&mut self, now: Duration) -> bool {
        let Some(leading) = &mut self.leading else { return false };
        if std::mem::replace(&mut leading.owns_reservation, true) {
            return true;
        }
        let logged = self.renewals.logged_view(&self.shared);
        let (entries, batches) = if self.may_have_forgotten() {
            let entries = reservation::write_off(&logged);
            self.core.reset(View::clone(&logged), now);
            let batches = entries.iter().filter_map(|entry| self.core.head.replay(entry).flatten()).collect();
            (entries, batches)
        } else if logged.has_reserved_revisions() {
            let (mut entries, batches) = (self.renewals.unlogged(&self.shared), self.apply_pending());
            entries.extend(self.core.set(&reservation::release()).entry);
            (entries, batches)
        } else {
            return true;
        };
        self.propose_group((entries.len(), entries), batches, Vec::new(), None, now);
        self.leading.as_ref().is_some_and(|leading| leading.owns_reservation)
    }

    /// Asks for the end of the reservation while this member needs the renewals to be in the log.
    pub(super) fn ask_for_release(&mut self, now: Duration) {
        let round = self.leading.as_ref().and_then(|leading| leading.round.as_ref());
        let is_late = round.is_some_and(|round| round.deadline <= now);
        let is_needed = self.may_have_forgotten()
            || (self.renewal_state.is_stopping && !self.wind_down())
            || (!self.renewals.is_empty() && self.upkeep.is_waiting(&self.shared, &self.log, now));
        if self.leader != 0 && (is_late || (is_needed && now >= self.renewal_state.next_release)) {
            self.renewal_state.next_release = now.saturating_add(self.config.heartbeat * 2);
            let deadline = now.saturating_add(self.config.heartbeat * 2);
            let caller = Caller { reply: ReplyTo::Discard, deadline, cost: 0 };
            self.waiting.push_back((Request::Set(reservation::release()), caller));
        }
    }
}
