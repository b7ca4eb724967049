//! A cluster member: opening its directory, and its main loop.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use raft::RawNode;
use raft::eraftpb::HardState;

use super::failover::Failover;
use super::inbox::Mailbox;
use super::leader::{LeaderState, Outcome};
use super::message::Call;
use super::reads::{Caller, Reads, ReplyResult, ReplyTo};
use super::renewals::RenewalState;
use super::tail::Tail;
use super::transfer::IncomingSnapshot;
use super::{Config, OutgoingMessage, Start, election};
use crate::disk::Disk;
use crate::error::{Error, OpenError};
use crate::log::raft_records::{AppliedState, RecoveredRaftLog};
use crate::log::recovery::{self, RecoveredState};
use crate::log::{Log, no_space};
use crate::member::{self, Member, Status};
use crate::mvcc::sequence::{Core, Request};
use crate::random::Random;
use crate::renewals::Renewals;
use crate::snapshot::{Content, SnapshotWriter};
use crate::store::{self, Store, StoreInner};
use crate::upkeep::{SnapshotPoint, Upkeep};

/// The number of upkeep steps to run while no commit is pending.
const UPKEEP_STEPS: usize = 16;

/// A cluster member. Run it on a dedicated thread, or step it manually. When it is dropped, all pending
/// requests get [`Error::Stopped`].
pub struct Replica {
    pub(super) id: u64,
    pub(super) shared: Arc<StoreInner>,
    pub(super) config: Config,
    pub(super) disk: Arc<dyn Disk>,
    pub(super) node: RawNode<Tail>,
    /// The sequenced state on the leader, and the applied state on followers.
    pub(super) core: Core,
    pub(super) log: Log,
    pub(super) upkeep: Upkeep,
    pub(super) renewals: Renewals,
    pub(super) renewal_state: RenewalState,
    pub(super) outbox: Box<dyn FnMut(OutgoingMessage) + Send>,
    pub(super) mailbox: Mailbox,
    pub(super) random: Random,
    /// Identifies this start of the process, in forwarded requests and read index rounds.
    pub(super) session: u64,
    /// 0 while there is no leader.
    pub(super) leader: u64,
    pub(super) leading: Option<LeaderState>,
    /// The target of a leadership transfer, and the caller that waits for it to complete.
    pub(super) moved: Option<(u64, Caller)>,
    pub(super) failover: Option<Failover>,
    /// This member's ordinary requests that wait for space in its window.
    pub(super) backlog: VecDeque<(Request, Caller)>,
    /// Other requests that have been neither sequenced nor forwarded.
    pub(super) waiting: VecDeque<(Request, Caller)>,
    /// Requests forwarded to the leader, by number.
    pub(super) calls: BTreeMap<u64, Caller>,
    pub(super) next_call: u64,
    /// Replies to requests that this member sequenced as leader, and that may still be committed.
    pub(super) outcomes: VecDeque<Outcome>,
    pub(super) reads: Reads,
    /// For each peer, the start of its continuous contact, and its last contact.
    pub(super) last_contact: BTreeMap<u64, (Duration, Duration)>,
    /// A received snapshot that is being handed to Raft.
    pub(super) incoming: Option<IncomingSnapshot>,
    /// A write that ran out of disk space, and when to retry it.
    pub(super) unwritten: Option<super::apply::PendingWrite>,
    pub(super) retry: Duration,
    /// An index at or after the last configuration change.
    pub(super) conf_index: u64,
    next_tick: Duration,
    started: bool,
    /// Whether [`Replica::introduce`] has been tried with a leader and this member's record known.
    is_introduced: bool,
    pub(super) ticks: u64,
    /// Why this member has stopped.
    pub(super) ended: Option<Error>,
}

/// The result of a [`Replica::step`].
#[derive(Debug, Clone, PartialEq)]
pub struct Step {
    /// Step again soon.
    pub busy: bool,
    /// The latest time for the next step.
    pub next: Duration,
    /// The member has stopped: it was removed, or its disk has failed.
    pub ended: bool,
}

impl Replica {
    /// The cluster ID and member ID of a directory, or `None` if it is empty or a standalone store's.
    pub fn identity(disk: &dyn Disk) -> Result<Option<(u64, u64)>, OpenError> {
        Ok(recovery::identity(disk)?.filter(|(_, member)| *member != 0))
    }

    /// Opens the directory of a member or of a standalone store. `config.member` supplies the identity if the
    /// directory has none. Messages for peers go to `outbox`, which must not block.
    pub fn open(
        config: store::Config,
        cluster: Config,
        disk: Arc<dyn Disk>,
        outbox: impl FnMut(OutgoingMessage) + Send + 'static,
    ) -> Result<(Store, Replica), OpenError> {
        let mut recovered = recovery::open(&*disk, config.cluster_id)?;
        let remembered = recovered.raft.take();
        let log = Log::after(&recovered, Arc::clone(&disk), &config)?;
        let remembered = match remembered {
            Some(remembered) => remembered,
            None => begin(&mut recovered, &cluster.start, &*disk, &log)?,
        };
        let upkeep = Upkeep::new(Arc::clone(&disk), &config, &recovered);
        if recovered.member_id == 0 {
            recovered.member_id = config.member.id;
            recovery::write_meta(&*disk, recovered.cluster_id, recovered.member_id)
                .map_err(|source| OpenError::Io { doing: "writing the member ID".into(), source })?;
        }
        let id = recovered.member_id;
        let status = Status {
            cluster_id: recovered.cluster_id,
            member_id: id,
            leader: 0,
            raft_term: remembered.standing.hard.term,
            raft_index: remembered.standing.index,
            raft_applied_index: remembered.standing.index,
            leads: false,
            is_learner: false,
        };
        let shared = Arc::new(StoreInner::new(&recovered, config, Some(status), &*disk));
        let election = cluster.election.max(2) as usize;
        let raft = raft::Config {
            id,
            election_tick: election,
            heartbeat_tick: 1,
            applied: remembered.standing.index,
            max_size_per_msg: 1 << 20,
            max_inflight_msgs: 256,
            max_committed_size_per_ready: 16 << 20,
            check_quorum: true,
            pre_vote: true,
            ..raft::Config::default()
        };
        let logger = slog::Logger::root(slog::Discard, slog::o!());
        let node = RawNode::new(&raft, Tail::new(remembered), &logger).map_err(|error| OpenError::Io {
            doing: "starting as a member of the cluster".into(),
            source: std::io::Error::other(error),
        })?;
        let mut random = Random(cluster.seed);
        let mut replica = Replica {
            id,
            core: Core::new(recovered.view, Duration::ZERO),
            mailbox: Mailbox {
                shared: Arc::clone(&shared),
                inbox: Arc::default(),
                heartbeat: cluster.heartbeat,
            },
            conf_index: node.store().standing.index,
            renewals: Renewals::default(),
            renewal_state: RenewalState::after_start(node.raft.raft_log.last_index()),
            session: random.next(),
            shared,
            config: cluster,
            disk,
            node,
            log,
            upkeep,
            outbox: Box::new(outbox),
            random,
            leader: 0,
            leading: None,
            moved: None,
            failover: None,
            backlog: VecDeque::new(),
            waiting: VecDeque::new(),
            calls: BTreeMap::new(),
            next_call: 0,
            outcomes: VecDeque::new(),
            reads: Reads::default(),
            last_contact: BTreeMap::new(),
            incoming: None,
            unwritten: None,
            retry: Duration::ZERO,
            next_tick: Duration::ZERO,
            started: false,
            is_introduced: false,
            ticks: 0,
            ended: None,
        };
        replica.steady();
        // Apply the entries known to be committed, so that they are readable at once.
        replica.advance(Duration::ZERO);
        match replica.ended.take() {
            Some(error) => Err(OpenError::Io {
                doing: "applying the log".into(),
                source: std::io::Error::other(error.to_string()),
            }),
            None => Ok((Store::from_shared(Arc::clone(&replica.shared)), replica)),
        }
    }

    /// The mailbox for messages from other members.
    pub fn mailbox(&self) -> Mailbox {
        self.mailbox.clone()
    }

    /// Whether the member stopped because it was removed from the cluster.
    pub fn was_removed(&self) -> bool {
        matches!(self.ended, Some(Error::Removed))
    }

    /// Blocks until [`Store::stop`], or until the member stops by itself. `now` is a monotonic clock. Returns
    /// the failure that stopped the member; removal is not a failure.
    pub fn run(mut self, mut now: impl FnMut() -> Duration) -> Option<Error> {
        loop {
            let time = now();
            let step = self.step(time);
            if step.ended {
                return self.ended.take().filter(|error| !matches!(error, Error::Removed));
            }
            let timeout = if step.busy { Duration::ZERO } else { step.next.saturating_sub(time) };
            if !self.shared.queue.wait(Some(timeout)) {
                break;
            }
        }
        // Without a majority, the renewals stay in the memory of the other members, if at all.
        let until = now().saturating_add(self.config.heartbeat * self.config.election);
        while !self.wind_down() && self.leader != 0 && self.ended.is_none() && now() < until {
            self.step(now());
            std::thread::sleep(Duration::from_millis(1));
        }
        self.hand_over(now);
        self.finish();
        None
    }

    /// Transfers leadership before stopping, so that the cluster need not wait for an election timeout.
    fn hand_over(&mut self, mut now: impl FnMut() -> Duration) {
        let Some(to) = self.successor() else { return };
        if self.leading.is_none() || self.unwritten.is_some() {
            return;
        }
        self.node.transfer_leader(to);
        let until = now().saturating_add(self.config.heartbeat * self.config.election);
        while self.leading.is_some() && self.ended.is_none() && now() < until {
            self.step(now());
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    /// The best candidate for a leadership transfer.
    pub(super) fn successor(&self) -> Option<u64> {
        let voters = &self.node.store().standing.conf.voters;
        let others = self.node.raft.prs().iter().filter(|(id, other)| **id != self.id && other.recent_active);
        let fit = others.filter(|(id, _)| voters.contains(id));
        fit.max_by_key(|(id, other)| (other.matched, **id)).map(|(id, _)| *id)
    }

    /// Closes the log. Pending requests get [`Error::Stopped`].
    pub fn finish(mut self) {
        if self.ended.is_some() || self.unwritten.is_some() {
            self.log.mark_end_durably();
        } else if let Err(error) = self.log.close() {
            tracing::warn!(error = %Error::from(error), "closing the store's log");
        }
    }

    /// Does all work that is possible now.
    pub fn step(&mut self, now: Duration) -> Step {
        if !std::mem::replace(&mut self.started, true) {
            self.next_tick = now.saturating_add(self.config.heartbeat);
            // The only voter campaigns at once.
            if self.node.raft.prs().is_singleton() && self.node.raft.promotable() {
                let _ = self.node.campaign();
                self.steady();
            }
        }
        self.take_requests(now);
        self.fill_window();
        // Tick at most once per step: a process that was paused must read its peers' messages before it times
        // them out.
        let ticks = now.saturating_add(self.tick_slack()) >= self.next_tick;
        if ticks {
            self.next_tick = now.saturating_add(self.config.heartbeat);
        }
        let arrived = self.mailbox.take();
        if self.ended.is_none() && self.advance(now) {
            for arrived in arrived {
                self.receive(arrived, now);
            }
            if ticks {
                self.tick(now);
            }
            self.notice(now);
            self.campaign_if_leader_is_down(now);
            if !self.is_introduced && self.node.raft.leader_id != 0 {
                self.introduce(now);
            }
            self.ask_for_release(now);
            self.serve(now);
            self.advance(now);
        }
        let busy = self.ended.is_none() && self.keep_up(now);
        if ticks {
            self.expire(now);
        }
        self.publish_status();
        self.shared.is_full.store(self.unwritten.is_some(), Ordering::Release);
        self.shared.steps.fetch_add(1, Ordering::Release);
        let leading = self.leading.as_ref().filter(|leading| leading.ready);
        let leases = leading.and(self.core.next_expiry());
        let campaign = self.failover.as_ref().and_then(|failover| failover.next_campaign);
        let round = leading.and_then(|leading| leading.round.as_ref()).map(|round| round.deadline);
        let deadlines = leases.into_iter().chain(self.log.mark_end(now)).chain(campaign);
        let deadlines = deadlines.chain(round.filter(|deadline| *deadline > now));
        let next =
            deadlines.fold(self.next_tick.saturating_add(self.tick_slack()), Duration::min).max(self.retry);
        // Requests that did not fit into the last group.
        let more = !self.waiting.is_empty()
            && leading.is_some_and(|leading| leading.groups.is_empty() && leading.round.is_none());
        // Requests for which replies have made space, or reads that a new leader can serve now.
        let can_serve = self.ended.is_none() && self.unwritten.is_none() && self.leader != 0;
        let more =
            more || self.can_fill_window() || (can_serve && self.reads.is_misdirected(self.recipient()));
        Step { busy: busy || more || !self.shared.queue.is_empty(), next, ended: self.ended.is_some() }
    }

    /// A follower that has just heard its leader ticks a little early or late, so that the next heartbeat wakes it for
    /// both.
    fn tick_slack(&self) -> Duration {
        let is_led = self.leader != 0 && self.leading.is_none() && self.node.raft.election_elapsed <= 1;
        if is_led { self.config.heartbeat / 5 } else { Duration::ZERO }
    }

    /// The error for new requests, if none can be accepted now behind `queued` others.
    pub(super) fn refusal(&self, queued: usize) -> Option<Error> {
        if self.unwritten.is_some() {
            return Some(Error::NoSpace);
        }
        if queued >= self.shared.config.max_queue {
            return Some(Error::TooManyRequests);
        }
        self.ended.clone().or_else(|| self.is_removed().then_some(Error::Removed))
    }

    fn tick(&mut self, now: Duration) {
        self.ticks += 1;
        self.node.tick();
        if election::is_due(&self.node.raft, &self.node.store().standing.conf.voters) {
            self.campaign(now);
        }
        self.steady();
        self.confirm_pending();
        if self.ticks.is_multiple_of(u64::from(self.config.election)) {
            self.introduce(now);
            self.ask_around(now);
        }
    }

    pub(super) fn campaign(&mut self, now: Duration) {
        self.node.raft.election_elapsed = 0;
        // A single voter becomes leader at once, and Raft requires everything to be persisted by then.
        if self.advance(now) {
            // Raft does not campaign while a membership change waits to be applied.
            let _ = self.node.campaign();
        }
        self.steady();
    }

    /// A member that hears from no peer and does not campaign may have been removed, so it asks the others.
    /// Contact from former members does not count, because they may know no more.
    fn ask_around(&mut self, now: Duration) {
        let silence = self.config.heartbeat * self.config.election;
        let mut others = member::of(&self.shared.view.load());
        others.retain(|other| other.id != self.id);
        let is_silent = |other: &Member| {
            self.last_contact.get(&other.id).is_none_or(|(_, last)| now.saturating_sub(*last) >= silence)
        };
        if !self.node.raft.promotable() && others.iter().all(is_silent) {
            for other in others {
                self.send_message(other.id, &super::message::Message::Here);
            }
        }
    }

    /// Overrides the election timeout that Raft draws from its own random source, which would make seeds
    /// irreproducible. The `election` module decides instead. Call this whenever Raft may have drawn one.
    pub(super) fn steady(&mut self) {
        let raft = &mut self.node.raft;
        raft.set_randomized_election_timeout(2 * raft.election_timeout() - 1);
    }

    /// Publishes this member's name and URLs, if the cluster has different ones.
    fn introduce(&mut self, now: Duration) {
        let view = self.shared.view.load_full();
        let key = member::member_key(self.id);
        let Some(known) = view.settings.get(&key) else { return };
        self.is_introduced = self.node.raft.leader_id != 0;
        let is_learner = member::of(&view).iter().any(|member| member.id == self.id && member.is_learner);
        let own = &self.shared.config.member;
        let Some(there) = member::of(&view).into_iter().find(|member| member.id == self.id) else { return };
        let desired =
            Member { name: own.name.clone(), client_urls: own.client_urls.clone(), is_learner, ..there };
        if *known != desired.write() {
            let change = crate::settings::SettingsChange {
                expect: vec![(key.clone(), Some(known.clone()))],
                changes: vec![(key, Some(desired.write()))],
            };
            let deadline = now.saturating_add(self.config.request_timeout);
            let caller = Caller { reply: ReplyTo::Discard, deadline, cost: 0 };
            self.waiting.push_back((Request::Set(change), caller));
        }
    }

    /// Trims history and writes snapshots. Returns true if more work remains.
    fn keep_up(&mut self, now: Duration) -> bool {
        let settled =
            self.leading.as_ref().is_none_or(|leading| leading.groups.is_empty()) && self.renewals.is_empty();
        if self.unwritten.is_some() || !(settled || self.upkeep.is_writing()) {
            return false;
        }
        let (log, node) = (&self.log, &self.node);
        let point = || {
            let tail = node.store();
            let raft = AppliedState { hard: node.raft.hard_state(), ..tail.standing.clone() };
            SnapshotPoint { end: tail.unapplied().unwrap_or_else(|| log.end()), raft: Some(raft) }
        };
        let pieces = if self.upkeep.is_writing() { 1 } else { UPKEEP_STEPS };
        (0..pieces).all(|_| self.upkeep.step(&self.shared, &mut self.core, log, point, now))
    }

    /// Times out the requests that are past their deadline.
    fn expire(&mut self, now: Duration) {
        let mut late: Vec<Caller> = Vec::new();
        for queue in [&mut self.backlog, &mut self.waiting] {
            let expired = extract(queue, |(_, caller)| caller.deadline <= now);
            late.extend(expired.into_iter().map(|(_, caller)| caller));
        }
        late.extend(self.calls.extract_if(.., |_, caller| caller.deadline <= now).map(|(_, caller)| caller));
        late.extend(
            self.reads.remove(|read| read.caller.deadline <= now).into_iter().map(|read| read.caller),
        );
        let groups = self.leading.iter_mut().flat_map(|leading| &mut leading.groups);
        let groups = groups.map(|group| &mut group.replies);
        for replies in groups.chain(self.outcomes.iter_mut().map(|outcome| &mut outcome.replies)) {
            late.extend(
                replies.extract_if(.., |(caller, _)| caller.deadline <= now).map(|(caller, _)| caller),
            );
        }
        if let Some(leading) = &mut self.leading {
            let changes = extract(&mut leading.changes, |(_, caller)| caller.deadline <= now);
            late.extend(changes.into_iter().map(|(_, caller)| caller));
            late.extend(
                leading.moving.take_if(|(_, caller)| caller.deadline <= now).map(|(_, caller)| caller),
            );
        }
        late.extend(self.moved.take_if(|(_, caller)| caller.deadline <= now).map(|(_, caller)| caller));
        late.into_iter().for_each(|caller| self.send_reply(caller, Err(Error::Timeout), 0));
    }

    /// Sends a reply, which is valid on a member that has applied `index`.
    pub(super) fn send_reply(&mut self, caller: Caller, result: ReplyResult, index: u64) {
        match caller.reply {
            ReplyTo::Local(reply) => {
                // The caller may have stopped waiting.
                let _ = reply.send(result);
            }
            ReplyTo::Member(from, call) => self.reply(from, call, index, result),
            ReplyTo::Discard => {}
        }
    }

    fn reply(&mut self, to: u64, call: Call, index: u64, reply: ReplyResult) {
        self.send_message(to, &super::message::Message::Reply { call, index, reply });
    }

    pub(super) fn publish_status(&self) {
        let (raft, tail) = (&self.node.raft, self.node.store());
        // A member that waits for disk space ignores its peers, so its leader is stale, and its watches
        // should move elsewhere.
        let deaf = self.unwritten.is_some() && !raft.prs().is_singleton();
        if let Some(status) = &self.shared.status {
            let mut status = status.lock();
            *status = Status {
                leader: if self.ended.is_some() || deaf { 0 } else { raft.leader_id },
                raft_term: raft.term,
                raft_index: raft.raft_log.committed,
                raft_applied_index: tail.standing.index,
                leads: self.ended.is_none()
                    && self.leading.as_ref().is_some_and(|leading| leading.ready)
                    && !self.may_have_forgotten(),
                is_learner: tail.standing.conf.learners.contains(&self.id),
                ..*status
            };
            let metrics = &self.shared.metrics;
            if status.leader != 0
                && metrics.last_leader.swap(status.leader, Ordering::Relaxed) != status.leader
            {
                metrics.leader_changes.fetch_add(1, Ordering::Relaxed);
            }
        }
    }

    /// Stops this member.
    pub(super) fn end(&mut self, error: Error) {
        tracing::error!(%error, cause = std::error::Error::source(&error), "this member has stopped");
        self.shared.queue.close(error.clone());
        let waiting: Vec<_> = self.waiting.drain(..).chain(self.backlog.drain(..)).collect();
        self.ended = Some(error.clone());
        waiting.into_iter().for_each(|(_, caller)| self.send_reply(caller, Err(error.clone()), 0));
    }
}

impl Drop for Replica {
    fn drop(&mut self) {
        self.shared.end();
    }
}

/// Removes and returns the matching items.
pub(super) fn extract<T>(from: &mut VecDeque<T>, predicate: impl Fn(&T) -> bool) -> Vec<T> {
    if !from.iter().any(&predicate) {
        return Vec::new();
    }
    let (out, keep): (Vec<T>, Vec<T>) = std::mem::take(from).into_iter().partition(&predicate);
    *from = keep.into();
    out
}

fn ids(members: &[Member]) -> BTreeSet<u64> {
    members.iter().map(|member| member.id).collect()
}

/// Initializes a member from an empty directory or a standalone store's.
fn begin(
    recovered: &mut RecoveredState,
    start: &Start,
    disk: &dyn Disk,
    log: &Log,
) -> Result<RecoveredRaftLog, OpenError> {
    let written = recovered.chain.next_seq > 1;
    let is_new = !written && recovered.snapshot.is_none();
    let members = match start {
        Start::Join if is_new => return Ok(RecoveredRaftLog::default()),
        Start::Bootstrap(members) if !written || members.len() == 1 => members,
        // The directory was restored for this cluster, with history. The other members' directories hold the
        // same.
        Start::Bootstrap(members) if ids(members) == ids(&member::of(&recovered.view)) => members,
        _ => return Err(OpenError::NotEmpty),
    };
    let settings = &mut recovered.view.settings;
    // A backup contains the members of its original cluster.
    let old: Vec<_> = settings.iter().map(|(key, _)| key.clone()).filter(member::is_key).collect();
    old.iter().for_each(|key| {
        settings.remove(key);
    });
    for member in members {
        settings.insert(member::member_key(member.id), member.write());
    }
    let mut voters: Vec<u64> = members.iter().map(|member| member.id).collect();
    voters.sort_unstable();
    let index = recovered.chain.next_seq;
    let standing = AppliedState {
        index,
        term: 1,
        conf: raft::eraftpb::ConfState { voters, ..Default::default() },
        hard: HardState { term: 1, vote: 0, commit: index, ..HardState::default() },
    };
    let content = Content {
        view: recovered.view.clone(),
        positions: recovered.segments.positions().clone(),
        end: log.end(),
        raft: Some(standing.clone()),
    };
    let write = || {
        let mut snapshot = SnapshotWriter::begin(disk, &log.spares, content, recovered.cluster_id)?;
        while !snapshot.step(disk)? {}
        Ok(())
    };
    write().map_err(|source: std::io::Error| OpenError::Io {
        doing: if no_space(&source) {
            "initializing the member on a full disk"
        } else {
            "initializing the member"
        }
        .into(),
        source,
    })?;
    recovered.snapshot = Some(log.end().next_seq);
    Ok(RecoveredRaftLog::new(standing))
}
