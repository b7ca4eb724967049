//! Replicates the store with Raft: a write is acknowledged only when a majority has it on disk.
//!
//! Start with [`Replica`], which replaces a standalone store's [`crate::Writer`]; callers still see a
//! [`crate::Store`]. It is a synchronous state machine that takes requests, peer messages and the time, and
//! produces messages, views and replies. The `raft` crate provides consensus. The leader sequences requests
//! like a standalone store. Each group commit is one Raft entry, which holds outcomes, so followers apply it
//! without deciding anything. `tail` keeps recent entries for lagging members, `transfer` sends snapshots to
//! those further behind, `reads` implements linearizable reads, and `members` validates membership changes.
//! `backlog` keeps urgent requests ahead of a flood, and `failover` replaces a leader whose machine is down.
//! `renewals` replicates the one kind of write that may be acknowledged before it is in the log.
//!
//! **Invariants.** Nothing but a renewal is visible on any member before it is committed. A reply that depends on the state
//! is sent only after the leader has confirmed that it was still the leader when the request arrived. A
//! forwarded request is executed at most once. A member that has lost data never continues under its ID: see
//! [`crate::Store::member_replace`]. A simulation seed is reproducible, whatever the network does, because
//! nothing depends on Raft's own randomness.

mod apply;
mod backlog;
mod disk_fault;
mod election;
mod failover;
mod inbox;
mod leader;
mod members;
mod message;
mod origin;
pub(crate) mod peer_metrics;
mod peers;
mod reads;
mod renewals;
mod replica;
mod request;
mod tail;
mod transfer;
mod wire;

use std::time::Duration;

use crate::member::Member;

pub use disk_fault::DiskFault;
pub use inbox::Mailbox;
pub use origin::SpawnBlocking;
pub use replica::{Replica, Step};
pub use transfer::{IncomingSnapshot, Transfer};
pub use wire::{ClientTls, PeerReport, Wire, add_learner, introduce, probe, replace};

/// A member's Raft configuration. The defaults are etcd's.
#[derive(Debug, Clone)]
pub struct Config {
    /// How to initialize an empty directory. Ignored otherwise.
    pub start: Start,
    /// The leader's heartbeat interval.
    pub heartbeat: Duration,
    /// The election timeout, in heartbeats. If the other members are healthy, a new leader is elected within
    /// twice this time.
    pub election: u32,
    /// A request fails with a timeout after this time.
    pub request_timeout: Duration,
    pub max_learners: usize,
    /// Refuse membership changes that could lose quorum.
    pub strict: bool,
    /// A random seed, which must differ for each start.
    pub seed: u64,
}

#[derive(Debug, Clone)]
pub enum Start {
    /// Start a new cluster of these members. Each must be given the same list. A standalone store's directory
    /// becomes the first member of a cluster.
    Bootstrap(Vec<Member>),
    /// Join a running cluster, to which this member has been added.
    Join,
}

impl Default for Config {
    fn default() -> Self {
        Config {
            start: Start::Join,
            heartbeat: Duration::from_millis(100),
            election: 10,
            request_timeout: Duration::from_secs(7),
            max_learners: 1,
            strict: true,
            seed: 0,
        }
    }
}

/// A message for another member.
pub struct OutgoingMessage {
    pub to: u64,
    /// The bytes for the recipient's [`Mailbox::deliver`].
    pub message: Vec<u8>,
    /// A snapshot to stream with the message, for [`Mailbox::deliver_snapshot`]. Report the result with
    /// [`Mailbox::sent`].
    pub snapshot: Option<Transfer>,
}
