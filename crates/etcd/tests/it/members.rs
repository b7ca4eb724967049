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
    pub now: Duration,
}

impl Members {
    pub fn open(peer_urls: [String; 3]) -> Members {
        let member =
            |(id, url)| Member { id, name: format!("m{id}"), peer_urls: vec![url], ..Member::default() };
        let all: Vec<Member> = (1_u64..).zip(peer_urls).map(member).collect();
        let mut members = Members { stores: vec![], replicas: vec![], outboxes: vec![], now: Duration::ZERO };
        for member in &all {
            let config =
                Config { cluster_id: 7, member: member.clone(), segment_bytes: 1 << 20, ..Config::default() };
            let raft = etcd::raft::Config {
                start: Start::Bootstrap(all.clone()),
                seed: member.id,
                ..Default::default()
            };
            let (sender, outbox) = unbounded_channel();
            let send = move |message| drop(sender.send(message));
            let (store, replica) = Replica::open(config, raft, Arc::new(SimDisk::new()), send).unwrap();
            members.stores.push(store);
            members.replicas.push(Some(replica));
            members.outboxes.push(outbox);
        }
        members
    }

    /// With a leader, whose index is returned too.
    pub fn elected() -> (Members, usize) {
        let mut members = Members::open([1, 2, 3].map(|id| format!("http://m{id}")));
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
