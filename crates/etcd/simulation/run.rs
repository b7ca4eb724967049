//! Runs one seed from its start to its verdict.

use std::collections::BTreeMap;
use std::future::Future;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use etcd::disk::Faults;
use etcd::*;

use crate::administrator::Administrator;
use crate::checker::{self, EventLog};
use crate::clients::Clients;
use crate::cluster::{Cluster, ELECTION, HEARTBEAT, NetworkFaults};
use crate::random::Random;
use crate::renewals::Losses;

/// The cluster must recover within this time after the faults end.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);

pub struct Report {
    pub seed: u64,
    pub violation: Option<String>,
    pub trace: Vec<String>,
    /// The hash of the whole trace.
    pub hash: u64,
    pub operations: usize,
    pub revisions: usize,
    pub lost_renewals: usize,
    /// The time from the end of the faults to the first acknowledged write.
    pub recovered: Duration,
}

type PendingChange = Pin<Box<dyn Future<Output = Result<String, Error>>>>;

struct World {
    cluster: Cluster,
    clients: Clients,
    administrator: Administrator,
    truth: EventLog,
    losses: Losses,
    random: Random,
    /// The membership change in progress.
    changing: Option<PendingChange>,
    urls: u64,
    recovered: Duration,
}

pub fn run(seed: u64) -> Report {
    let mut random = Random(seed ^ 0x5eed);
    let size = *random.pick(&[1, 3, 3, 3, 3, 5]);
    let mut world = World {
        cluster: Cluster::new(random.next(), size),
        clients: Clients::new(random.next(), 5),
        administrator: Administrator::default(),
        truth: EventLog::default(),
        losses: Losses::default(),
        random,
        changing: None,
        urls: 0,
        recovered: Duration::ZERO,
    };
    if seed % 4 == 3 {
        world.cluster.reserved_revisions = 5 + world.random.below(100) as i64;
        world.clients.add_holders();
    }
    let violation = match catch_unwind(AssertUnwindSafe(|| world.play())) {
        Ok(played) => played.err(),
        Err(panic) => {
            let text = panic.downcast_ref::<String>().cloned();
            let text = text.or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned()));
            Some(format!("a panic: {}", text.unwrap_or_default()))
        }
    };
    if let Some(violation) = &violation {
        world.cluster.log(violation.clone());
    }
    Report {
        seed,
        violation,
        hash: world.cluster.trace.hash,
        trace: world.cluster.trace.lines,
        operations: world.clients.history.len(),
        revisions: world.truth.revisions.len(),
        lost_renewals: world.losses.renewals.len(),
        recovered: world.recovered,
    }
}

impl World {
    fn play(&mut self) -> Result<(), String> {
        self.cluster.strict = self.random.one_in(2);
        let trouble = self.cluster.now + Duration::from_secs(10 + self.random.below(20));
        while self.cluster.now < trouble {
            if self.random.one_in(160) {
                if self.cluster.reserved_revisions > 0 { self.trouble_for_renewals() } else { self.trouble() }
            }
            if self.random.one_in(400) {
                self.clients.add_watcher(&self.cluster.scene(), None);
            }
            self.step()?;
        }
        self.cluster.heal();
        self.recover()?;
        (self.clients.resting, self.administrator.resting) = (true, true);
        let until = self.cluster.now + RECOVERY_TIMEOUT;
        while let Err(what) = self.is_settled() {
            if self.cluster.now > until {
                return Err(format!("{} s after the faults: {what}", RECOVERY_TIMEOUT.as_secs()));
            }
            self.step()?;
        }
        self.losses = Losses::extract(&mut self.truth)?;
        self.clients.watchers.iter_mut().for_each(|watcher| self.losses.excuse(watcher));
        checker::check(&self.clients.history, &self.clients.watchers, &self.truth, &self.losses)
    }

    /// Checks that the cluster soon accepts writes again.
    fn recover(&mut self) -> Result<(), String> {
        let healed = self.cluster.now;
        // The other clients may be waiting for responses that were lost.
        self.clients.add();
        let acknowledged = |clients: &Clients| {
            clients.history.iter().rev().take(200).any(|operation| {
                let writes = matches!(operation.asked, crate::clients::ClientRequest::Write(_));
                writes
                    && operation.called_at >= healed
                    && operation.outcome.as_ref().is_some_and(|(_, result)| result.is_ok())
            })
        };
        while !acknowledged(&self.clients) {
            self.step()?;
            self.recovered = self.cluster.now - healed;
            if self.recovered > RECOVERY_TIMEOUT {
                return Err("no write is acknowledged, although all faults are cleared".into());
            }
        }
        // Run a little longer, to cover the time after the faults too.
        let until = self.cluster.now + 2 * ELECTION;
        while self.cluster.now < until {
            self.step()?;
        }
        Ok(())
    }

    fn step(&mut self) -> Result<(), String> {
        self.cluster.step()?;
        let mut scene = self.cluster.scene();
        let seen = self.clients.step(&mut scene);
        self.cluster.take(scene);
        seen?;
        self.change_members();
        let ids: Vec<u64> = self.cluster.nodes.keys().copied().collect();
        self.administrator.step(&mut self.cluster, *self.random.pick(&ids))?;
        for id in ids {
            if !self.clients.watchers.iter().any(|watcher| watcher.follows == Some(id)) {
                self.clients.add_watcher(&self.cluster.scene(), Some(id));
            }
        }
        self.truth.learn(&self.clients.watchers, self.cluster.now)
    }

    /// Renewals are deferred only while all members are well, and lost only if several fail at once.
    fn trouble_for_renewals(&mut self) {
        match self.random.below(8) {
            0..=3 => self.cluster.heal(),
            4 | 5 => self.trouble(),
            _ => {
                let (ids, spares_some) =
                    (Vec::from_iter(self.cluster.nodes.keys().copied()), self.random.one_in(2));
                for id in ids {
                    let pause = Duration::from_millis(self.random.below(1500));
                    if !spares_some || !self.random.one_in(3) {
                        self.cluster.crash(id, pause);
                    } else if let Some(node) = self.cluster.nodes.get_mut(&id) {
                        // So that a member that has crashed can win the election.
                        node.until = self.cluster.now + pause * 2;
                    }
                }
            }
        }
    }

    fn trouble(&mut self) {
        let ids: Vec<u64> =
            self.cluster.nodes.iter().filter(|(_, node)| !node.gone).map(|(id, _)| *id).collect();
        let id = match self.cluster.leader() {
            Some(leader) if self.random.one_in(3) => leader,
            _ => *self.random.pick(&ids),
        };
        if self.random.one_in(2) {
            self.cluster.report_down(id);
        }
        let pause = Duration::from_millis(self.random.below(4000));
        let now = self.cluster.now;
        let random = &mut self.random;
        match random.below(14) {
            0 | 1 => self.cluster.crash(id, pause),
            2 | 3 => {
                let node = &self.cluster.nodes[&id];
                let crash_at = Some(node.disk.operations() + random.below(60));
                node.disk.set_faults(Faults { crash_at, ..Faults::default() });
                self.cluster.log(format!("{id:x} is about to lose power"));
            }
            4 => {
                let sparse = random.one_in(2);
                let capacity = Some(random.below(200 << 10));
                self.cluster.nodes[&id].disk.set_faults(Faults { capacity, sparse, ..Faults::default() });
                self.cluster.log(format!("the disk of {id:x} is full"));
            }
            5 => {
                ids.iter().for_each(|id| self.cluster.nodes[id].disk.set_faults(Faults::default()));
                self.cluster.log("all disks have space");
            }
            6 => {
                self.cluster.log(format!("{id:x} is halted for {pause:?}"));
                if let Some(node) = self.cluster.nodes.get_mut(&id) {
                    node.until = now + pause;
                }
            }
            7 | 8 => {
                let side: Vec<bool> = ids.iter().map(|_| random.one_in(2)).collect();
                let one_way = random.one_in(4);
                for (from, left) in ids.iter().zip(&side) {
                    for (to, other) in ids.iter().zip(&side) {
                        if left != other && (*left || !one_way) {
                            self.cluster.cut.insert((*from, *to));
                        }
                    }
                }
                self.cluster.log(format!(
                    "the network is partitioned: {side:?}{}",
                    if one_way { ", one way" } else { "" }
                ));
            }
            9 => {
                self.cluster.cut.clear();
                self.cluster.log("the network is restored");
            }
            10 => {
                let one_in = |random: &mut Random| if random.one_in(2) { 0 } else { 3 + random.below(60) };
                self.cluster.weather =
                    NetworkFaults { lost: one_in(random), late: one_in(random), doubled: one_in(random) };
            }
            11 => {
                if let Some(node) = self.cluster.nodes.get_mut(&id) {
                    // The pause lets the end mark catch up in the last step.
                    (node.until, node.damage_is_due) = (node.until.max(now + HEARTBEAT), true);
                }
            }
            _ => self.begin_change(),
        }
    }

    /// Starts a membership change.
    fn begin_change(&mut self) {
        let stores: Vec<(u64, Store)> =
            self.cluster.stores().map(|(id, store)| (id, store.clone())).collect();
        if self.changing.is_some() || stores.is_empty() {
            return;
        }
        let random = &mut self.random;
        let (at, store) = random.pick(&stores).clone();
        let members = store.members();
        if members.is_empty() {
            return;
        }
        self.urls += 1;
        let url = vec![format!("http://new-{}", self.urls)];
        let is_learner = random.one_in(2);
        let one = random.pick(&members).id;
        let learner = members.iter().find(|member| member.is_learner).map_or(one, |member| member.id);
        let few = self.cluster.nodes.values().filter(|node| !node.gone).count() < 6;
        let change = random.below(6);
        let add = MemberChange::Add { peer_urls: url.clone(), is_learner };
        self.changing = Some(Box::pin(async move {
            let id = match change {
                0 | 1 if few => store.member_add(url, is_learner).await?.id,
                2 => store.member_remove(one).await.map(|()| one)?,
                3 => store.member_promote(learner).await.map(|()| learner)?,
                4 if few => store.change_members(vec![MemberChange::Remove(one), add]).await?[0],
                _ => store.move_leader(one).await.map(|()| one)?,
            };
            Ok(format!("{change} {id:x}"))
        }));
        self.cluster.log(format!("members: {change} of {one:x} or {learner:x} through {at:x}"));
        self.cluster.wake(at);
    }

    /// Asks a peer to replace a member that has refused its log, as that member's process does.
    fn begin_repair(&mut self, id: u64) {
        let peer = self.cluster.stores().next().map(|(at, store)| (at, store.clone()));
        let Some((at, store)) = peer.filter(|_| self.changing.is_none()) else { return };
        self.changing = Some(Box::pin(async move {
            store.member_replace(id).await.map(|new| format!("{new:x} replaces the damaged {id:x}"))
        }));
        self.cluster.wake(at);
    }

    fn change_members(&mut self) {
        if let Some(id) = self.cluster.damaged.take() {
            self.begin_repair(id);
        }
        if let Some(changing) = &mut self.changing
            && let Poll::Ready(done) = changing.as_mut().poll(&mut Context::from_waker(Waker::noop()))
        {
            self.changing = None;
            self.cluster.log(format!("members: {done:?}"));
        }
        // Also covers members that were added although the response was lost.
        if self.random.one_in(20) {
            let members: Vec<Member> = self.cluster.stores().flat_map(|(_, store)| store.members()).collect();
            members.iter().for_each(|member| self.cluster.join(member.id, &member.peer_urls[0]));
        }
    }

    /// Checks that all members hold the same data, and that nothing is pending.
    fn is_settled(&self) -> Result<(), String> {
        if !self.clients.are_done() || !self.administrator.is_idle() || self.changing.is_some() {
            return Err("a request has no response".into());
        }
        let leader = self.cluster.leader().ok_or("there is no leader")?;
        let running: BTreeMap<u64, &Store> = self.cluster.stores().collect();
        let leading = running[&leader];
        if !leading.leases().is_empty() {
            return Err(format!("leases outlive their time: {:?}", leading.leases()));
        }
        let members = leading.members();
        for member in &members {
            let store = running.get(&member.id).ok_or_else(|| format!("{:x} does not run", member.id))?;
            if !member.is_started() {
                return Err(format!("{:x} has not published its name", member.id));
            }
            if (store.hash(), store.members(), store.leases()) != (leading.hash(), members.clone(), vec![]) {
                return Err(format!("{:x} has {:?}, not {:?}", member.id, store.hash(), leading.hash()));
            }
        }
        for (id, node) in &self.cluster.nodes {
            let is_member = members.iter().any(|member| member.id == *id);
            // A removed member that knows none of the remaining members cannot learn of its removal.
            let is_left = |known: &Member| members.iter().any(|member| member.id == known.id);
            let knows =
                node.running.as_ref().is_some_and(|running| running.store.members().iter().any(is_left));
            if !is_member && !node.gone && knows {
                return Err(format!("{id:x} does not know that it was removed"));
            }
        }
        Ok(())
    }
}
