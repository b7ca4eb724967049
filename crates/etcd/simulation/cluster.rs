//! The simulated cluster: members, their disks, the network between them, and injected faults.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use etcd::disk::{Faults, SimDisk};
use etcd::raft::{
    Config as RaftConfig, IncomingSnapshot, Mailbox, OutgoingMessage, Replica, Start, Transfer,
};
use etcd::*;

use crate::clients::ClusterView;
use crate::damage::damage_log_end;
use crate::random::Random;

pub const HEARTBEAT: Duration = Duration::from_millis(100);
pub const ELECTION: Duration = Duration::from_secs(1);
/// The step by which virtual time advances.
pub const STEP: Duration = Duration::from_millis(5);

pub struct Node {
    pub disk: SimDisk,
    member: Member,
    start: Start,
    pub running: Option<Process>,
    /// The time until which the member is paused, or at which its process is restarted.
    pub until: Duration,
    /// The member has reported that it was removed from the cluster.
    pub gone: bool,
    /// How often the member has been started.
    pub start_number: u64,
    /// The process stops after its next step, and the end of its log is damaged.
    pub damage_is_due: bool,
}

pub struct Process {
    pub store: Store,
    replica: Replica,
    mailbox: Mailbox,
    next: Duration,
    awake: bool,
}

enum Delivery {
    Message(Vec<u8>),
    Snapshot(Vec<u8>, Box<Transfer>),
    /// Tells the sender of a snapshot whether it arrived.
    Sent(bool),
}

/// Network fault rates. Each fault hits one in this many messages.
#[derive(Clone, Copy, Default)]
pub struct NetworkFaults {
    pub lost: u64,
    pub late: u64,
    pub doubled: u64,
}

pub struct Cluster {
    pub now: Duration,
    pub random: Random,
    pub nodes: BTreeMap<u64, Node>,
    pub weather: NetworkFaults,
    /// Partitions: no message gets from the first member to the second.
    pub cut: BTreeSet<(u64, u64)>,
    /// Refuse membership changes that could lose quorum.
    pub strict: bool,
    /// See [`Config::reserved_revisions`]. A few starts have none, like a program on trial.
    pub reserved_revisions: i64,
    /// A member that has refused its damaged log, and asks to be replaced.
    pub damaged: Option<u64>,
    outbox: Arc<Mutex<Vec<(u64, OutgoingMessage)>>>,
    flying: BTreeMap<(Duration, u64), (u64, u64, Delivery)>,
    sent: u64,
    pub trace: Trace,
}

/// The trace of a run. Its lines are kept only on request.
#[derive(Default)]
pub struct Trace {
    pub lines: Vec<String>,
    pub hash: u64,
    pub count: u64,
}

impl Trace {
    pub fn log(&mut self, now: Duration, line: String) {
        let line = format!("{:8.3} {line}", now.as_secs_f64());
        self.hash =
            line.bytes().fold(self.hash, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3));
        self.count += 1;
        self.lines.push(line);
    }
}

fn small(member: Member, reserved_revisions: i64) -> Config {
    Config {
        cluster_id: 7,
        segment_bytes: 16 << 10,
        snapshot_bytes: 24 << 10,
        window_bytes: 8 << 10,
        member,
        reserved_revisions,
        ..Config::default()
    }
}

impl Cluster {
    pub fn new(seed: u64, size: u64) -> Self {
        let mut random = Random(seed);
        let members: Vec<Member> = (1..=size).map(|id| member(id, format!("http://{id}"))).collect();
        let start = Start::Bootstrap(members.clone());
        let nodes =
            members.into_iter().map(|member| (member.id, Node::new(member, start.clone(), random.next())));
        Cluster {
            now: Duration::from_secs(1),
            nodes: nodes.collect(),
            random,
            weather: NetworkFaults::default(),
            cut: BTreeSet::new(),
            strict: true,
            reserved_revisions: 0,
            damaged: None,
            outbox: Arc::default(),
            flying: BTreeMap::new(),
            sent: 0,
            trace: Trace::default(),
        }
    }

    pub fn log(&mut self, line: impl Into<String>) {
        self.trace.log(self.now, line.into());
    }

    /// Creates a machine for a newly added member.
    pub fn join(&mut self, id: u64, peer_url: &str) {
        if !self.nodes.contains_key(&id) {
            self.log(format!("{id:x} gets a machine"));
            let node = Node::new(member(id, peer_url.to_owned()), Start::Join, self.random.next());
            self.nodes.insert(id, node);
        }
    }

    /// The stores of the reachable members, by member ID.
    pub fn stores(&self) -> impl Iterator<Item = (u64, &Store)> {
        let now = self.now;
        let awake = self.nodes.iter().filter(move |(_, node)| node.until <= now);
        awake.filter_map(|(id, node)| node.running.as_ref().map(|running| (*id, &running.store)))
    }

    /// The clients' view of the cluster.
    pub fn scene(&self) -> ClusterView {
        let stores = self.stores().map(|(id, store)| (id, self.nodes[&id].start_number, store.clone()));
        ClusterView {
            now: self.now,
            stores: stores.collect(),
            remotes: BTreeMap::new(),
            log: vec![],
            asked: vec![],
        }
    }

    /// Takes over what the clients have done.
    pub fn take(&mut self, scene: ClusterView) {
        scene.log.into_iter().for_each(|line| self.log(line));
        scene.asked.into_iter().for_each(|id| self.wake(id));
    }

    pub fn leader(&self) -> Option<u64> {
        let leaders = self.stores().filter(|(id, store)| store.status().leader == *id);
        leaders.max_by_key(|(_, store)| store.status().raft_term).map(|(id, _)| id)
    }

    /// Kills the member's process and cuts its machine's power.
    pub fn crash(&mut self, id: u64, pause: Duration) {
        self.log(format!("{id:x} crashes"));
        if let Some(node) = self.nodes.get_mut(&id) {
            node.running = None;
            node.disk.crash();
            node.until = self.now + pause;
        }
    }

    /// Tells most members that `id` is down, whether or not it is.
    pub fn report_down(&mut self, id: u64) {
        self.log(format!("{id:x} is reported down"));
        for (_, node) in self.nodes.iter_mut().filter(|(other, _)| **other != id) {
            if let Some(running) = node.running.as_mut().filter(|_| !self.random.one_in(4)) {
                running.mailbox.report_down(id);
                running.awake = true;
            }
        }
    }

    /// Advances time by one step.
    pub fn step(&mut self) -> Result<(), String> {
        self.now += STEP;
        while let Some(first) = self.flying.first_entry()
            && first.key().0 <= self.now
        {
            let (from, to, parcel) = first.remove();
            self.deliver(from, to, parcel);
        }
        let ids: Vec<u64> = self.nodes.keys().copied().collect();
        for id in ids {
            self.run(id)?;
            let sent = std::mem::take(&mut *self.outbox.lock().unwrap_or_else(PoisonError::into_inner));
            sent.into_iter().for_each(|(from, outgoing)| self.post(from, outgoing));
        }
        Ok(())
    }

    fn run(&mut self, id: u64) -> Result<(), String> {
        let now = self.now;
        let Some(node) = self.nodes.get_mut(&id).filter(|node| node.until <= now && !node.gone) else {
            return Ok(());
        };
        let Some(running) = &mut node.running else { return self.boot(id) };
        if node.damage_is_due {
            node.disk.set_faults(Faults::default());
        } else if !running.awake && running.next > now {
            return Ok(());
        }
        let step = running.replica.step(now);
        (running.next, running.awake) = (step.next, step.busy);
        if step.ended {
            if running.replica.was_removed() {
                node.gone = true;
                node.running = None;
                self.log(format!("{id:x} has been removed"));
            } else {
                let pause = Duration::from_millis(self.random.below(3000));
                self.crash(id, pause);
            }
        } else if std::mem::take(&mut node.damage_is_due) {
            return self.stop_and_damage(id);
        }
        Ok(())
    }

    /// Stops a member cleanly or kills it, and damages the end of its log. Unless its peers replace it, it
    /// returns with its intact disk, as if an administrator had restored that.
    fn stop_and_damage(&mut self, id: u64) -> Result<(), String> {
        let Some(node) = self.nodes.get_mut(&id) else { return Ok(()) };
        let is_clean = self.random.one_in(2);
        if let Some(running) = node.running.take().filter(|_| is_clean) {
            running.replica.finish();
        }
        node.until = self.now + Duration::from_millis(self.random.below(4000));
        let refusal = damage_log_end(&node.disk, &mut self.random).map_err(|why| format!("{id:x}: {why}"))?;
        self.damaged = refusal.is_some().then_some(id);
        let how = if is_clean { "stopped" } else { "killed" };
        let outcome = refusal.map_or("nothing is lost".into(), |refusal| refusal.to_string());
        self.log(format!("{id:x} is {how}, and the end of its log is damaged: {outcome}"));
        Ok(())
    }

    fn boot(&mut self, id: u64) -> Result<(), String> {
        let (outbox, seed) = (Arc::clone(&self.outbox), self.random.next());
        let Some(node) = self.nodes.get_mut(&id) else { return Ok(()) };
        let (start, strict) = (node.start.clone(), self.strict);
        let config = RaftConfig { start, heartbeat: HEARTBEAT, strict, seed, ..RaftConfig::default() };
        let reserved = if seed % 16 == 0 { 0 } else { self.reserved_revisions };
        let opened = Replica::open(
            small(node.member.clone(), reserved),
            config,
            Arc::new(node.disk.clone()),
            move |outgoing| {
                outbox.lock().unwrap_or_else(PoisonError::into_inner).push((id, outgoing));
            },
        );
        match opened {
            Ok((store, replica)) => {
                let mailbox = replica.mailbox();
                let revision = store.revision();
                node.running = Some(Process { store, replica, mailbox, next: self.now, awake: true });
                node.start_number += 1;
                self.log(format!("{id:x} starts at revision {revision}"));
            }
            // The power has failed again, or the disk is full.
            Err(OpenError::Io { .. }) => {
                let pause = Duration::from_millis(500 + self.random.below(1000));
                self.crash(id, pause);
            }
            Err(error) => return Err(format!("member {id:x} fails to restart: {error}")),
        }
        Ok(())
    }

    /// Wakes a member that has received a request or a message.
    pub fn wake(&mut self, id: u64) {
        if let Some(running) = self.nodes.get_mut(&id).and_then(|node| node.running.as_mut()) {
            running.awake = true;
        }
    }

    fn post(&mut self, from: u64, outgoing: OutgoingMessage) {
        let OutgoingMessage { to, message, snapshot } = outgoing;
        let met = |random: &mut Random, one_in: u64| one_in > 0 && random.one_in(one_in);
        let weather = self.weather;
        let mut delay = STEP * self.random.below(3) as u32;
        if met(&mut self.random, weather.late) {
            delay += Duration::from_millis(self.random.below(3000));
        }
        let lost = self.cut.contains(&(from, to)) || met(&mut self.random, weather.lost);
        if let Some(transfer) = snapshot {
            self.log(format!(
                "{from:x} sends {to:x} a snapshot{}",
                if lost { ", which is lost" } else { "" }
            ));
            match lost {
                true => self.fly(delay, to, from, Delivery::Sent(false)),
                false => self.fly(delay * 4, from, to, Delivery::Snapshot(message, Box::new(transfer))),
            }
            return;
        }
        if lost {
            return;
        }
        if met(&mut self.random, weather.doubled) {
            let later = delay + Duration::from_millis(self.random.below(500));
            self.fly(later, from, to, Delivery::Message(message.clone()));
        }
        self.fly(delay, from, to, Delivery::Message(message));
    }

    fn fly(&mut self, delay: Duration, from: u64, to: u64, parcel: Delivery) {
        self.sent += 1;
        self.flying.insert((self.now + delay, self.sent), (from, to, parcel));
    }

    fn deliver(&mut self, from: u64, to: u64, parcel: Delivery) {
        let there = self.nodes.get_mut(&to).and_then(|node| node.running.as_mut());
        match (parcel, there) {
            (Delivery::Message(message), Some(running)) => {
                assert!(running.mailbox.deliver(from, &message), "a member rejected a peer's message");
                running.awake = true;
            }
            (Delivery::Sent(arrived), Some(running)) => {
                running.mailbox.sent(from, arrived);
                running.awake = true;
            }
            (Delivery::Snapshot(message, transfer), Some(running)) => {
                let mut incoming = IncomingSnapshot::default();
                // The transfer ends early if its sender has compacted in the meantime.
                let mut whole = true;
                for piece in *transfer {
                    whole &= piece.is_ok_and(|piece| incoming.push(&piece));
                }
                let arrived = whole && incoming.is_complete();
                if arrived {
                    running.mailbox.deliver_snapshot(from, &message, incoming);
                    running.awake = true;
                }
                self.fly(STEP, to, from, Delivery::Sent(arrived));
            }
            (Delivery::Snapshot(..), None) => self.fly(STEP, to, from, Delivery::Sent(false)),
            (_, None) => {}
        }
    }

    /// Clears all faults.
    pub fn heal(&mut self) {
        self.log("all faults are cleared");
        self.weather = NetworkFaults::default();
        self.cut.clear();
        for node in self.nodes.values_mut() {
            (node.until, node.damage_is_due) = (node.until.min(self.now), false);
            node.disk.set_faults(Faults::default());
        }
    }
}

fn member(id: u64, peer_url: String) -> Member {
    let client_urls = vec![format!("{peer_url}/client")];
    Member { id, name: format!("m{id:x}"), peer_urls: vec![peer_url], client_urls, is_learner: false }
}

impl Node {
    fn new(member: Member, start: Start, seed: u64) -> Self {
        let disk = SimDisk::seeded(seed);
        Node {
            disk,
            member,
            start,
            running: None,
            until: Duration::ZERO,
            gone: false,
            start_number: 0,
            damage_is_due: false,
        }
    }
}
