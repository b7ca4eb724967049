//! Elects a new leader early when the leader's machine is down.
//!
//! Silence alone does not tell a dead leader from one that waits for its disk or for a CPU, so the election timeout
//! must be long. But a kernel accepts connections however slow the process is. So a follower that has missed two
//! heartbeats connects to the leader's peer port, and gives up on the leader if that fails.
//!
//! One follower's mistake disrupts nothing: members that still hear the leader ignore its pre-vote. No read or write
//! depends on timing, so neither does safety.

use std::io::ErrorKind;
use std::time::Duration;

use raft::StateRole;
use tokio::net::{TcpStream, lookup_host};

use super::replica::Replica;

/// After these, only the election timeout starts campaigns.
const MAX_CAMPAIGNS: u32 = 3;

/// The state of a follower whose leader is down, until there is a leader again.
pub(super) struct Failover {
    pub leader: u64,
    term: u64,
    /// `None` when no more campaigns are planned.
    pub next_campaign: Option<Duration>,
    campaigns: u32,
}

/// How long the leader must be silent before its port is tried.
pub(super) fn silence_before_probe(heartbeat: Duration) -> Duration {
    heartbeat * 5 / 2
}

/// Whether every address refuses connections, or does not respond within one and a half heartbeats. An error of this
/// machine, such as a lack of file descriptors or a slow DNS lookup, proves nothing.
pub(super) async fn is_down(hosts: Vec<(String, u16)>, heartbeat: Duration) -> bool {
    let mut addresses = Vec::new();
    for host in hosts {
        let Ok(found) = lookup_host(host).await else { return false };
        addresses.extend(found);
    }
    let fails = |address| async move {
        match tokio::time::timeout(heartbeat * 3 / 2, TcpStream::connect(address)).await {
            Ok(Ok(_)) => false,
            Ok(Err(error)) => {
                matches!(error.kind(), ErrorKind::ConnectionRefused | ErrorKind::HostUnreachable)
            }
            Err(_) => true,
        }
    };
    let results = futures::future::join_all(addresses.into_iter().map(fails)).await;
    !results.is_empty() && results.into_iter().all(|has_failed| has_failed)
}

impl Replica {
    /// Handles the report that a peer's machine is down.
    pub(super) fn on_peer_down(&mut self, peer: u64, now: Duration) {
        let raft = &mut self.node.raft;
        if raft.leader_id != peer || raft.state != StateRole::Follower || !raft.promotable() {
            return;
        }
        // This member now grants votes.
        (raft.leader_id, raft.election_elapsed) = (0, 0);
        let term = raft.term;
        let voters = &self.node.store().standing.conf.voters;
        let rank = voters.iter().filter(|voter| **voter != peer && **voter < self.id).count() as u32;
        // The others need a moment to notice too. One at a time, so that the vote is not split.
        let first = now.saturating_add(self.config.heartbeat / 4 + self.config.heartbeat * rank);
        self.failover = Some(Failover { leader: peer, term, next_campaign: Some(first), campaigns: 0 });
        tracing::warn!(leader = format!("{peer:x}"), "the leader is silent, and accepts no connections");
    }

    pub(super) fn campaign_if_leader_is_down(&mut self, now: Duration) {
        let others = self.node.store().standing.conf.voters.len().saturating_sub(1).max(1) as u32;
        let Some(failover) = &mut self.failover else { return };
        if failover.next_campaign.take_if(|at| *at <= now).is_none() || failover.term != self.node.raft.term {
            return;
        }
        failover.campaigns += 1;
        if failover.campaigns < MAX_CAMPAIGNS {
            failover.next_campaign = Some(now.saturating_add(self.config.heartbeat * others));
        }
        self.campaign(now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_lookup_does_not_count_against_the_leader() {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .max_blocking_threads(1)
            .enable_all()
            .build()
            .unwrap();
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let hosts = vec![("localhost".to_owned(), listener.local_addr().unwrap().port())];
        let heartbeat = Duration::from_millis(100);
        // The lookup waits for this thread.
        runtime.spawn_blocking(move || std::thread::sleep(heartbeat * 3));
        assert!(!runtime.block_on(is_down(hosts, heartbeat)));
    }
}
