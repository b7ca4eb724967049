//! Request handling: the leader sequences requests, and followers forward them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use raft::eraftpb::ConfChangeV2;
use raft::{ProgressState, StateRole};

use super::members::{self, Health};
use super::message::{Call, Message};
use super::reads::{Caller, Read, Recipient, ReplyResult, ReplyTo};
use super::renewals::Round;
use super::replica::{Replica, extract};
use crate::error::Error;
use crate::log::codec::{put_bytes, put_entry};
use crate::log::pack;
use crate::member::{self, MemberChange};
use crate::mvcc::sequence::{Reply, Request};
use crate::mvcc::{Entry, View, reservation};
use crate::renewals::Plan;
use crate::watch::{self, Batch};

/// The maximum number of group commits in flight.
const MAX_GROUPS_IN_FLIGHT: usize = 64;
/// A group commit is closed at this size.
const MAX_GROUP_BYTES: usize = 4 << 20;
/// A member counts as connected after this long in contact: upstream's `HealthInterval`.
const HEALTH_INTERVAL: Duration = Duration::from_secs(5);

/// The state that exists only while this member is the leader.
pub(super) struct LeaderState {
    pub term: u64,
    /// All entries of earlier leaders are applied, so requests can be sequenced.
    pub ready: bool,
    /// The groups that are sequenced but not yet committed.
    pub groups: VecDeque<Group>,
    /// The number of the newest forwarded request accepted, by member and session.
    pub taken: BTreeMap<(u64, u64), u64>,
    /// Pending membership changes, which run one at a time.
    pub changes: VecDeque<(Vec<MemberChange>, Caller)>,
    /// A pending leadership transfer: its target and its caller.
    pub moving: Option<(u64, Caller)>,
    /// No reservation of an earlier leader is left in the sequenced state.
    pub owns_reservation: bool,
    /// The renewals that wait for all members. No group is in flight meanwhile.
    pub round: Option<Round>,
    /// The tick at which each member last announced that it accepts renewals.
    pub announcements: BTreeMap<u64, u64>,
}

/// One group commit: requests that were sequenced together into one Raft entry.
pub(super) struct Group {
    pub index: u64,
    pub view: View,
    pub entries: Vec<Entry>,
    pub batches: Vec<Arc<Batch>>,
    pub replies: Vec<(Caller, ReplyResult)>,
}

/// The replies of a group whose leader stepped down. They are valid if its entry is committed after all.
pub(super) struct Outcome {
    pub index: u64,
    pub term: u64,
    pub replies: Vec<(Caller, ReplyResult)>,
}

impl Replica {
    /// Updates the record of the current leader. Call it before anything that depends on the leader.
    pub(super) fn notice(&mut self, now: Duration) {
        let raft = &self.node.raft;
        let (term, leads) = (raft.term, raft.state == StateRole::Leader);
        if self.leading.as_ref().is_some_and(|leading| !leads || leading.term != term)
            && let Some(lost) = self.leading.take()
        {
            self.lose(lost, now);
        }
        if leads && self.leading.is_none() {
            self.leading = Some(LeaderState {
                term,
                ready: false,
                groups: VecDeque::new(),
                taken: BTreeMap::new(),
                changes: VecDeque::new(),
                moving: None,
                owns_reservation: false,
                round: None,
                announcements: BTreeMap::new(),
            });
        }
        let leader = self.node.raft.leader_id;
        let before = std::mem::replace(&mut self.leader, leader);
        if before != leader {
            // The old leader may still reply to forwarded requests, but only soon, and not at all if it is
            // down.
            let election_timeout = self.config.heartbeat * self.config.election;
            let last_contact = self.last_contact.get(&before).map_or(now, |(_, last)| *last);
            let soon =
                last_contact.max(now.saturating_sub(election_timeout)).saturating_add(election_timeout);
            self.calls.values_mut().for_each(|caller| caller.deadline = caller.deadline.min(soon));
        }
        if leader != 0 && self.failover.take().is_some_and(|failover| failover.leader != leader) {
            // A majority has found the old leader down.
            self.calls.values_mut().for_each(|caller| caller.deadline = now);
        }
    }

    pub(super) fn recipient(&self) -> Recipient {
        (self.leader, self.node.store().standing.term)
    }

    fn lose(&mut self, lost: LeaderState, now: Duration) {
        // Uncommitted entries were never visible.
        self.core.reset(View::clone(&self.shared.view.load()), now);
        for Group { index, replies, .. } in lost.groups {
            self.outcomes.push_back(Outcome { index, term: lost.term, replies });
        }
        let gone = self.reads.remove(|read| read.term == lost.term);
        let changes = lost.changes.into_iter().map(|(_, caller)| caller);
        let renewals = lost.round.into_iter().flat_map(|round| round.replies).map(|(caller, _)| caller);
        for caller in
            gone.into_iter().map(|read| read.caller).chain(changes).chain(renewals).collect::<Vec<_>>()
        {
            self.send_reply(caller, Err(Error::LeaderChanged), 0);
        }
        if let Some((to, caller)) = lost.moving {
            // The outcome is known once the new leader makes contact.
            self.moved = Some((to, caller));
        }
    }

    /// Sequences or forwards the waiting requests.
    pub(super) fn serve(&mut self, now: Duration) {
        for (_, caller) in extract(&mut self.waiting, |(request, _)| matches!(request, Request::Barrier)) {
            let reply = Ok(Reply::Done(0));
            self.reads.confirm(Read { caller, reply, after: 0, term: 0 });
        }
        if let Some(leading) = &self.leading {
            let room = leading.groups.len() < MAX_GROUPS_IN_FLIGHT;
            // Upkeep needs a moment with no group in flight.
            let upkeep = !leading.groups.is_empty() && self.upkeep.is_due(&self.shared, &self.log, now);
            if leading.ready
                && room
                && !upkeep
                && self.node.raft.lead_transferee.is_none()
                && self.end_earlier_reservation(now)
            {
                self.sequence(now);
                self.change_members(now);
            }
        } else if self.leader != 0 {
            self.forward();
        }
        let recipient = self.recipient();
        if self.leader != 0
            && let Some(context) = self.reads.ask(self.session, recipient, now, self.config.heartbeat * 3)
        {
            self.node.read_index(context);
        }
        if self.leader != 0
            && let Some((to, caller)) = self.moved.take()
        {
            let reply = if to == self.leader { Ok(Reply::Done(0)) } else { Err(Error::Timeout) };
            // Publish the status first: the caller will next ask which member is the leader.
            self.publish_status();
            self.send_reply(caller, reply, 0);
        }
    }

    fn forward(&mut self) {
        let (leader, term) = (self.leader, self.node.raft.term);
        for (request, caller) in std::mem::take(&mut self.waiting) {
            let request = match request {
                Request::Renewal(txn) if !self.does_leader_accept_renewals() => Request::Txn(txn),
                request => request,
            };
            self.next_call += 1;
            let call = Call { session: self.session, number: self.next_call };
            self.calls.insert(call.number, caller);
            self.send_message(leader, &Message::Forward { term, call, request });
        }
    }

    /// Accepts a forwarded request. It runs at most once: numbers must increase, and a request for another
    /// term is rejected.
    pub(super) fn take_call(&mut self, from: u64, term: u64, call: Call, request: Request, now: Duration) {
        let refusal = self.refusal(self.waiting.len());
        let deadline = now.saturating_add(self.config.request_timeout);
        let caller = Caller { reply: ReplyTo::Member(from, call), deadline, cost: 0 };
        let Some(leading) = self.leading.as_mut().filter(|leading| leading.term == term) else {
            return self.send_reply(caller, Err(Error::LeaderChanged), 0);
        };
        let last = leading.taken.entry((from, call.session)).or_default();
        if call.number <= *last {
            return;
        }
        *last = call.number;
        match refusal {
            Some(error) => self.send_reply(caller, Err(error), 0),
            None => self.waiting.push_back((request, caller)),
        }
    }

    /// Sequences the waiting requests and the expired leases as one group.
    fn sequence(&mut self, now: Duration) {
        let Some(leading) = &mut self.leading else { return };
        let only_renewals = || self.waiting.iter().all(|(request, _)| request.is_renewal());
        if leading.round.is_some() && only_renewals() && self.core.expired(now).is_none() {
            // They make the next round.
            return;
        }
        let shared = &*self.shared;
        let (mut entries, mut batches, mut replies) = (Vec::new(), Vec::new(), Vec::new());
        let (mut bytes, mut renewals) = (0, 0);
        while bytes < MAX_GROUP_BYTES
            && let Some((request, caller)) = self.waiting.pop_front()
        {
            bytes += request.size();
            match request {
                Request::Members(changes) => leading.changes.push_back((changes, caller)),
                Request::MoveLeader(to) => leading.moving = Some((to, caller)),
                request => {
                    let load = |revision, key: &Bytes| load(shared, leading, &batches, revision, key);
                    let reply = self.core.handle(&request, now, &load).map(|handled| {
                        renewals += usize::from(request.is_renewal() && handled.entry.is_some());
                        entries.extend(handled.entry);
                        batches.extend(handled.batch);
                        handled.reply
                    });
                    replies.push((caller, reply));
                }
            }
        }
        while let Some(id) = self.core.expired(now) {
            match self.core.handle(&Request::Revoke(id), now, &|revision, key| shared.version(revision, key))
            {
                Ok(handled) => {
                    entries.extend(handled.entry);
                    batches.extend(handled.batch);
                }
                Err(error) => {
                    tracing::error!(%error, lease = id, "revoking an expired lease failed");
                    break;
                }
            }
        }
        let plan = if entries.is_empty() {
            Plan::Log
        } else {
            let are_renewals = renewals == entries.len() && self.do_all_accept_renewals();
            let reserved = self.shared.config.reserved_revisions;
            self.renewals.plan(&mut self.core.head, &mut entries, are_renewals, reserved, now)
        };
        if plan == Plan::Defer && self.can_offer(now) {
            self.offer(entries, batches, replies, now);
        } else if !entries.is_empty() || !replies.is_empty() {
            let packed = if plan == Plan::Reserve { entries.len() } else { 0 };
            self.propose((packed, entries), batches, replies, None, now);
        }
        self.move_leader();
    }

    /// Proposes the entries, of which the first `packed` go into packs, after the renewals that are not in the log.
    fn propose(
        &mut self,
        (mut packed, mut entries): (usize, Vec<Entry>),
        mut batches: Vec<Arc<Batch>>,
        mut replies: Vec<(Caller, ReplyResult)>,
        change: Option<ConfChangeV2>,
        now: Duration,
    ) {
        let Some(leading) = &mut self.leading else { return };
        if entries.is_empty() {
            // No commit will prove that this member is still the leader, so confirm that with a read index.
            let after = leading.groups.back().map_or(0, |group| group.index);
            for (caller, reply) in replies {
                self.reads.confirm(Read { caller, reply, after, term: leading.term });
            }
            return;
        }
        // Otherwise the first group in flight has them.
        if leading.groups.is_empty() {
            let unlogged = self.renewals.unlogged(&self.shared);
            packed += unlogged.len();
            entries.splice(..0, unlogged);
        }
        if let Some(round) = leading.round.take() {
            batches.splice(..0, round.batches);
            replies.splice(..0, round.replies);
        }
        self.propose_group((packed, entries), batches, replies, change, now);
    }

    pub(super) fn propose_group(
        &mut self,
        (packed, entries): (usize, Vec<Entry>),
        batches: Vec<Arc<Batch>>,
        replies: Vec<(Caller, ReplyResult)>,
        change: Option<ConfChangeV2>,
        now: Duration,
    ) {
        let Some(leading) = &mut self.leading else { return };
        let (mut carried, mut encoded) = (Vec::new(), Vec::new());
        pack::encode(&entries[..packed]).iter().for_each(|pack| put_bytes(&mut carried, pack));
        for entry in &entries[packed..] {
            encoded.clear();
            put_entry(&mut encoded, entry);
            put_bytes(&mut carried, &encoded);
        }
        let proposed = match change {
            None => self.node.propose(vec![], carried),
            Some(change) => self.node.propose_conf_change(carried, change),
        };
        if let Err(error) = proposed {
            tracing::warn!(%error, "Raft rejected a proposal");
            let before = leading.groups.back().map(|group| group.view.clone());
            // The members may hold pending renewals, whose revisions nothing else may get.
            leading.owns_reservation = before.is_some();
            self.core.reset(before.unwrap_or_else(|| View::clone(&self.shared.view.load())), now);
            replies.into_iter().for_each(|(caller, _)| self.send_reply(caller, Err(Error::LeaderChanged), 0));
            return;
        }
        let index = self.node.raft.raft_log.last_index();
        leading.groups.push_back(Group { index, view: self.core.head.clone(), entries, batches, replies });
    }

    /// Starts the next membership change, if none is in progress.
    fn change_members(&mut self, now: Duration) {
        let raft = &self.node.raft;
        let conf = self.node.store().standing.conf.clone();
        let Some(leading) = &mut self.leading else { return };
        if raft.has_pending_conf() || !conf.voters_outgoing.is_empty() || raft.lead_transferee.is_some() {
            return;
        }
        // A group was just rejected.
        if !leading.owns_reservation {
            return;
        }
        let Some((changes, caller)) = leading.changes.pop_front() else { return };
        let health = self.health(now);
        let members = member::of(&self.core.head);
        let planned = members::plan(members, &changes, &health, || self.random.next());
        let (entries, reply) = match planned {
            Ok((mut settings, added)) => {
                // A new member may not know what a reservation is.
                settings.changes.extend(reservation::release().changes);
                let handled = self.core.handle(&Request::Set(settings), now, &|revision, key| {
                    self.shared.version(revision, key)
                });
                let entry = handled.ok().and_then(|handled| handled.entry);
                (entry.into_iter().collect(), Ok(Reply::Members(added)))
            }
            Err(error) => (vec![], Err(error)),
        };
        let change = members::conf_change(&conf, &member::of(&self.core.head));
        self.propose((0, entries), vec![], vec![(caller, reply)], change, now);
    }

    fn health(&self, now: Duration) -> Health {
        let silence = self.config.heartbeat * self.config.election;
        let mut health = Health {
            leader: self.id,
            connected: BTreeSet::from([self.id]),
            active: BTreeSet::from([self.id]),
            ready: BTreeSet::new(),
            max_learners: self.config.max_learners,
            strict: self.config.strict,
        };
        for (id, (since, last)) in &self.last_contact {
            if now.saturating_sub(*last) < silence {
                health.active.insert(*id);
                if now.saturating_sub(*since) >= HEALTH_INTERVAL {
                    health.connected.insert(*id);
                }
            }
        }
        let progress = self.node.raft.prs();
        let matched = |id| progress.get(id).map_or(0, |progress| progress.matched);
        let ready = progress.iter().filter(|(_, other)| members::is_ready(other.matched, matched(self.id)));
        health.ready.extend(ready.map(|(id, _)| *id));
        health
    }

    fn move_leader(&mut self) {
        let Some(leading) = &mut self.leading else { return };
        let Some((to, _)) = &leading.moving else { return };
        let to = *to;
        let is_voter = self.node.store().standing.conf.voters.contains(&to);
        if is_voter && to != self.id {
            self.node.transfer_leader(to);
            return;
        }
        if let Some((_, caller)) = leading.moving.take() {
            let reply = if is_voter { Ok(Reply::Done(0)) } else { Err(Error::BadTransferee) };
            self.send_reply(caller, reply, 0);
        }
    }

    /// The last index that every recently active member has.
    pub(super) fn needed(&self) -> u64 {
        let applied = self.node.store().standing.index;
        if self.leading.is_none() {
            return applied;
        }
        let others = self.node.raft.prs().iter().filter(|(id, other)| **id != self.id && other.recent_active);
        let has = others.map(|(_, other)| match other.state {
            ProgressState::Snapshot => other.pending_snapshot,
            _ => other.matched,
        });
        has.min().unwrap_or(applied)
    }
}

/// Loads a superseded version, even if its successor has only just been sequenced.
fn load(
    shared: &crate::store::StoreInner,
    leading: &LeaderState,
    batches: &[Arc<Batch>],
    revision: i64,
    key: &Bytes,
) -> Result<Arc<crate::kv::KeyValue>, Error> {
    let groups = leading.groups.iter().rev().map(|group| &*group.batches);
    let mut sequenced =
        std::iter::once(batches).chain(groups).chain(leading.round.iter().map(|round| &*round.batches));
    match sequenced.find_map(|batches| watch::version(batches, revision, key)) {
        Some(kv) => Ok(kv),
        None => shared.version(revision, key),
    }
}
