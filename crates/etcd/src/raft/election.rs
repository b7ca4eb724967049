//! Deterministic election timeouts.
//!
//! With Raft's random timeouts, two voters sometimes campaign together and split the vote. Here each voter's
//! timeout follows from its rank among the voters, so one is always first. The ranks rotate with the term, so
//! a voter that failed as the first is not first again.

use raft::eraftpb::{Message, MessageType};
use raft::{Raft, StateRole, Storage};

/// The number of ticks without contact from a leader after which a voter campaigns. It is below `2 *
/// election`.
///
/// `led` means that the voter knows a leader, which must not be disrupted within an election timeout. An
/// earlier campaign without one disrupts no member: it starts with a pre-vote, which members with a live
/// leader reject.
fn election_ticks(election: usize, voters: &[u64], id: u64, term: u64, led: bool) -> usize {
    let count = voters.len().max(1);
    let rank = voters.iter().filter(|voter| **voter < id).count();
    let rung = (rank + (term % count as u64) as usize) % count;
    let least = if led { election + 1 } else { election.div_ceil(2) };
    (least + rung * (election / count).max(1)).min(2 * election - 1)
}

/// Whether this member should campaign now.
pub(super) fn is_due<S: Storage>(raft: &Raft<S>, voters: &[u64]) -> bool {
    let led = raft.leader_id != 0;
    raft.state != StateRole::Leader
        && raft.promotable()
        && raft.election_elapsed >= election_ticks(raft.election_timeout(), voters, raft.id, raft.term, led)
}

/// Whether the leader itself requests votes. It has then stepped down, so there is no need to wait for a
/// timeout.
pub(super) fn has_resigned<S: Storage>(raft: &Raft<S>, message: &Message) -> bool {
    let wants = matches!(message.msg_type, MessageType::MsgRequestPreVote | MessageType::MsgRequestVote);
    wants && message.from == raft.leader_id && message.term > raft.term
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_is_first() {
        for count in 1..=7 {
            let voters: Vec<u64> = (1..=count).rev().map(|id| id * 11).collect();
            for (election, led) in [(10, true), (10, false), (50, true), (50, false)] {
                let mut firsts = std::collections::BTreeSet::new();
                for term in 5..5 + count {
                    let mut waits: Vec<(usize, u64)> = voters
                        .iter()
                        .map(|id| (election_ticks(election, &voters, *id, term, led), *id))
                        .collect();
                    waits.sort_unstable();
                    firsts.insert(waits[0].1);
                    let apart = waits.windows(2).all(|pair| pair[0].0 < pair[1].0);
                    assert!(apart, "{count} voters, term {term}: {waits:?}");
                    assert!(waits.iter().all(|(wait, _)| (!led || *wait > election) && *wait < 2 * election));
                }
                assert_eq!(firsts.len(), voters.len(), "every voter is first in some term");
            }
        }
    }
}
