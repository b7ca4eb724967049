//! Keeps the membership in shape: promotes learners, moves leadership off a witness, and remembers the peers.

use std::time::Duration;

use anyhow::{Result, bail};
use etcd::raft::ClientTls;
use etcd::{MemberChange, Store};
use settings::Directory;
use settings::data_dir::learned::Learned;

use super::survey::{Server, spare_voters, survey};

const INTERVAL: Duration = Duration::from_secs(1);
/// A learner has caught up if it is at most so many log entries behind.
const MAX_LAG: u64 = 1000;

/// Never returns.
pub async fn run(directory: Directory, store: Store, tls: ClientTls, is_witness: bool) {
    let mut saved = Vec::new();
    loop {
        let (status, members) = (store.status(), store.members());
        let others = members.iter().filter(|member| member.id != status.member_id);
        let peers: Vec<String> = others.flat_map(|member| member.peer_urls.clone()).collect();
        // An empty list would make a store that is lost start a new cluster.
        if !peers.is_empty() && peers != saved {
            match directory.remember(Learned::Peers(peers.clone())) {
                Ok(()) => saved = peers,
                Err(error) => tracing::warn!("saving the list of servers: {error:#}"),
            }
        }
        let learners = members.iter().filter(|member| member.is_learner).count();
        let may_promote = learners > (members.len() - learners) % 2;
        if status.leads && (may_promote || is_witness) {
            let servers = survey(&members, &tls).await;
            let changed = match (&promotions(&servers)[..], successor(&servers).filter(|_| is_witness)) {
                ([], None) => Ok(()),
                ([], Some(successor)) => store.move_leader(successor).await,
                (ids, _) => store
                    .change_members(ids.iter().copied().map(MemberChange::Promote).collect())
                    .await
                    .map(drop),
            };
            if let Err(error) = changed {
                tracing::info!(%error, "changing the membership; trying again");
            }
        }
        tokio::time::sleep(tasks::until_tick(&linux::time::SystemClock, INTERVAL)).await;
    }
}

fn has_caught_up(server: &Server) -> bool {
    server.is_working() && server.lag.is_some_and(|lag| lag <= MAX_LAG)
}

/// The learners to promote at once. The number of voters ends up odd: an even one survives no more failures than
/// the odd one below it, and has one more machine that can fail.
fn promotions(servers: &[Server]) -> Vec<u64> {
    let required = 1 + servers.iter().filter(|server| server.voter).count() % 2;
    let ready = servers.iter().filter(|server| !server.voter && has_caught_up(server));
    Some(ready.map(|server| server.id).take(required).collect::<Vec<_>>())
        .filter(|ids| ids.len() == required)
        .unwrap_or_default()
}

/// Every write goes through the leader, which a witness may be too small for.
fn successor(servers: &[Server]) -> Option<u64> {
    let candidates = servers.iter().filter(|server| server.voter && !server.witness);
    candidates.filter(|server| has_caught_up(server)).map(|server| server.id).next()
}

/// Refuses to remove a voter if the rest would have no majority.
pub fn check_removal(servers: &[Server], id: u64) -> Result<()> {
    let rest = || servers.iter().filter(|server| server.id != id);
    if spare_voters(servers) < 0 {
        bail!(
            "the cluster has no majority, and so cannot change: start the other servers, or see corten recover --help"
        );
    }
    if spare_voters(rest()) < 0 {
        let down: Vec<&str> = rest()
            .filter(|server| server.voter && !server.is_working())
            .map(|server| server.name.as_str())
            .collect();
        match down.is_empty() {
            true => bail!("it is the only voting server"),
            false => bail!(
                "the other servers would have no majority, because {} is down: start or remove that first",
                down.join(" and ")
            ),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::survey::tests::servers;

    #[test]
    fn learners_are_promoted_only_to_an_odd_number_of_voters() {
        for (letters, expected) in [
            ("VL", &[][..]),
            ("VLL", &[2, 3]),
            ("VLS", &[]),
            ("VlL", &[]),
            ("VlLL", &[3, 4]),
            ("VVL", &[3]),
            ("VVLL", &[3]),
            ("VVVL", &[]),
            ("VVVLL", &[4, 5]),
        ] {
            assert_eq!(promotions(&servers(letters)), expected, "{letters}");
        }
    }

    #[test]
    fn a_removal_never_breaks_the_quorum() {
        for (letters, id, refusal) in [
            ("VVV", 2, None),
            ("VVv", 3, None),
            ("VVv", 2, Some("s3 is down")),
            ("VVF", 2, Some("s3 is down")),
            ("Vvv", 2, Some("corten recover")),
            ("VL", 2, None),
            ("VL", 1, Some("only voting server")),
        ] {
            match (check_removal(&servers(letters), id), refusal) {
                (Ok(()), None) => {}
                (Err(error), Some(refusal)) if error.to_string().contains(refusal) => {}
                (result, _) => panic!("{letters} {id}: {result:?}"),
            }
        }
    }
}
