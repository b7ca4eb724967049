//! Several servers in one cluster: the built-in store as a Raft member, and what grows and shrinks that cluster.
//!
//! A server that joins gets the CAs and the settings from [`admission`], for a [`token`]. The first such request
//! restarts the lone server, whose store then opens as the first [`member`]. A new member adds itself as a learner,
//! and the leader promotes learners in pairs ([`members`]).
//!
//! [`snapshot`] saves the store, and [`restore`] leaves one server with the data of a snapshot.
//!
//! **Invariants.** Peers trust only the peer CA, which signs nothing for workers or users. Nothing here can be
//! reached through the Kubernetes API: its state is in the store, outside `/registry`. Every step of a join can
//! be repeated.

#![cfg_attr(test, allow(clippy::disallowed_methods))]

pub mod admission;
pub mod encryption_config;
pub mod member;
pub mod members;
pub mod peer_tls;
mod relocation;
pub mod restore;
pub mod rotation_record;
pub mod server_tokens;
pub mod snapshot;
pub mod stand_in;
pub mod survey;
pub mod token;

/// As the error of a vital part, makes `up` stop in order and execute itself again. Containers keep running.
#[derive(Debug)]
pub struct Restart(pub &'static str);

impl std::fmt::Display for Restart {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "restarting {}", self.0)
    }
}

impl std::error::Error for Restart {}
