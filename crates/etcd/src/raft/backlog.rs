//! Limits the ordinary writes that each member has in flight.
//!
//! The leader sequences requests in their order of arrival. With a window for each member, which urgent requests
//! bypass, an urgent request finds a bounded amount of work ahead of it: in the leader's queue, in the log, and on
//! the connections between members.

use std::time::Duration;

use super::reads::{Caller, ReplyTo};
use super::replica::Replica;
use crate::mvcc::sequence::Request;
use crate::queue::Proposal;

/// The maximum number of requests, and of bytes, that one step takes from the queue.
const MAX_TAKEN: usize = 4096;
const MAX_TAKEN_BYTES: usize = 4 << 20;
/// The bytes that a member may have in flight. That is 512 small requests.
const WINDOW: usize = 2 << 20;
const MIN_COST: usize = 4 << 10;

impl Replica {
    pub(super) fn take_requests(&mut self, now: Duration) {
        let mut proposals = Vec::new();
        self.shared.queue.take(MAX_TAKEN, MAX_TAKEN_BYTES, &mut proposals);
        let deadline = now.saturating_add(self.config.request_timeout);
        for Proposal { request, is_urgent, reply } in proposals {
            // All waiting reads share one round.
            let bypasses = is_urgent || matches!(request, Request::Barrier);
            let cost = if bypasses { 0 } else { request.size().max(MIN_COST) };
            let caller = Caller { reply: ReplyTo::Local(reply), deadline, cost };
            let queued = self.waiting.len() + if bypasses { 0 } else { self.backlog.len() };
            match self.refusal(queued) {
                Some(error) => self.send_reply(caller, Err(error), 0),
                None if bypasses => self.waiting.push_back((request, caller)),
                None => self.backlog.push_back((request, caller)),
            }
        }
    }

    /// Moves requests from the backlog into the window.
    pub(super) fn fill_window(&mut self) {
        let mut in_flight = if self.backlog.is_empty() { return } else { self.cost_in_flight() };
        while in_flight < WINDOW
            && let Some((request, caller)) = self.backlog.pop_front()
        {
            in_flight += caller.cost;
            self.waiting.push_back((request, caller));
        }
    }

    pub(super) fn can_fill_window(&self) -> bool {
        !self.backlog.is_empty() && self.cost_in_flight() < WINDOW
    }

    fn cost_in_flight(&self) -> usize {
        let groups = self.leading.iter().flat_map(|leading| &leading.groups);
        let sequenced = groups.flat_map(|group| &group.replies).map(|(caller, _)| caller);
        let waiting = self.waiting.iter().map(|(_, caller)| caller);
        waiting.chain(self.calls.values()).chain(sequenced).map(|caller| caller.cost).sum()
    }
}
