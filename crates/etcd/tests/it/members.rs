//! Three members that a test steps by hand, on its own clock.

use std::sync::Arc;
use std::time::Duration;

use etcd::disk::SimDisk;
use etcd::raft::{OutgoingMessage, Replica, Start};
use etcd::{Config, Member, Store};
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};

pub const HEARTBEAT: Duration = Duration::from_millis(100);

/// Member `id` is at the index `id - 1`.
pub struct Members {
    pub stores: Vec<Store>,
    /// `None` while it is down.
    pub replicas: Vec<Option<Replica>>,
    /// Empty if a test has given them to a transport.
    pub outboxes: Vec<UnboundedReceiver<OutgoingMessage>>,
    pub disks: [SimDisk; 3],
    configs: Vec<Config>,
    pub now: Duration,
}

impl Members {
    pub fn open(peer_urls: [String; 3]) -> Members {
        Members::with(peer_urls, [false; 3])
    }

    /// With members that defer renewals or not.
    pub fn deferring(defers: [bool; 3]) -> Members {
        Members::with([1, 2, 3].map(|id| format!("http://m{id}")), defers)
    }

    fn with(peer_urls: [String; 3], defers: [bool; 3]) -> Members {
        let config = |((id, url), defers)| {
            let member = Member { id, name: format!("m{id}"), peer_urls: vec![url], ..Member::default() };
            Config { cluster_id: 7, member, segment_bytes: 1 << 20, ..Config::default() }
                .deferring_renewals(defers)
        };
        let mut members = Members {
            stores: vec![],
            replicas: vec![],
            outboxes: vec![],
            disks: [(); 3].map(|()| SimDisk::new()),
            configs: (1_u64..).zip(peer_urls).zip(defers).map(config).collect(),
            now: Duration::ZERO,
        };
        for index in 0..3 {
            let (store, replica, outbox) = members.boot(index);
            members.stores.push(store);
            members.replicas.push(Some(replica));
            members.outboxes.push(outbox);
        }
        members
    }

    fn boot(&self, index: usize) -> (Store, Replica, UnboundedReceiver<OutgoingMessage>) {
        let start = Start::Bootstrap(self.configs.iter().map(|config| config.member.clone()).collect());
        let seed = self.now.as_millis() as u64 + index as u64 + 1;
        let raft = etcd::raft::Config { start, seed, ..Default::default() };
        let (sender, outbox) = unbounded_channel();
        let send = move |message| drop(sender.send(message));
        let disk = Arc::new(self.disks[index].clone());
        let (store, replica) = Replica::open(self.configs[index].clone(), raft, disk, send).unwrap();
        (store, replica, outbox)
    }

    /// Cuts a member's power.
    pub fn crash(&mut self, index: usize) {
        self.replicas[index] = None;
        self.disks[index].crash();
    }

    pub fn start(&mut self, index: usize) {
        let (store, replica, outbox) = self.boot(index);
        (self.stores[index], self.replicas[index], self.outboxes[index]) = (store, Some(replica), outbox);
    }

    /// With a leader, whose index is returned too.
    pub fn elected() -> (Members, usize) {
        let mut members = Members::deferring([false; 3]);
        members.run_for(HEARTBEAT * 30);
        let leader = members.leader().unwrap();
        (members, leader)
    }

    pub fn leader(&self) -> Option<usize> {
        (0..3).find(|index| self.replicas[*index].is_some() && self.stores[*index].status().leads)
    }

    /// Steps each member once, and delivers its messages.
    pub fn step(&mut self) {
        for from in 0..3 {
            if let Some(replica) = &mut self.replicas[from] {
                replica.step(self.now);
            }
            while let Some(Ok(sent)) = self.outboxes.get_mut(from).map(UnboundedReceiver::try_recv) {
                if let Some(replica) = &self.replicas[sent.to as usize - 1] {
                    assert!(replica.mailbox().deliver(from as u64 + 1, &sent.message));
                }
            }
        }
    }

    pub fn run_for(&mut self, time: Duration) {
        for _ in 0..time.as_millis() / 2 {
            self.now += Duration::from_millis(2);
            self.step();
        }
    }
}
