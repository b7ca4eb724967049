//! Opens the cluster's store, alone or as one of several members.

use anyhow::Result;
use components::datastore::Datastore;
use etcd::mirror::MirrorError;
use machine::configs::membership::MemberConfig;
use machine::{cluster_store, node_address};
use membership::key_rotation::{self, ledger::Ledger};
use process::world::World;
use replication::survey::NO_MAJORITY_REMEDY;
use replication::{member, members};
use settings::{Directory, Settings};
use tasks::Tasks;

use crate::progress::Progress;

const ADDRESS_CHECK_INTERVAL: std::time::Duration = std::time::Duration::from_millis(500);

/// The error of a wait that the shutdown has ended.
#[derive(Debug)]
pub struct Stopped;

impl std::fmt::Display for Stopped {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("stopped before the store was ready")
    }
}

impl std::error::Error for Stopped {}

/// Why there is no API server while [`open`] waits for other machines, and the remedy.
pub fn cause_of_wait(settings: &Settings) -> (&'static str, String) {
    let (cause, remedy) = match settings.is_replicated() {
        true => ("it waits for a majority of the servers", NO_MAJORITY_REMEDY.to_owned()),
        false => {
            ("it waits for etcd", "start etcd, or repair the network; corten logs shows the error".to_owned())
        }
    };
    (cause, remedy)
}

/// Whether [`open`] has given up on an external etcd that may yet respond.
pub fn is_unreachable(error: &anyhow::Error) -> bool {
    matches!(error.downcast_ref(), Some(MirrorError::Unreachable { .. }))
}

/// Returns when the store has every write that the cluster has acknowledged.
pub async fn open(
    directory: &Directory,
    settings: &Settings,
    world: &World,
    progress: &Progress,
    tasks: &Tasks,
) -> Result<Datastore> {
    let Some(config) = MemberConfig::of(settings) else {
        let opening =
            tasks.shutdown().run_until_cancelled(cluster_store::of_cluster(directory, settings, world));
        return opening.await.ok_or(Stopped)?.inspect(|opened| opened.supervise(tasks));
    };
    // A boot may be ahead of DHCP. If another address comes, the process restarts with that.
    let has_address = async {
        while node_address::is_missing(settings) {
            tokio::time::sleep(ADDRESS_CHECK_INTERVAL).await;
        }
    };
    let loss = || {
        node_address::loss(directory, settings)
            .map_or("it changes".to_owned(), |it| format!("{}; {}", it.message, it.remedy))
    };
    let waiting = progress.wait_with_notices("the node IP", loss, None, has_address);
    tasks.shutdown().run_until_cancelled(waiting).await.ok_or(Stopped)??;
    let replication = &config.replication;
    let peers = || format!("they are {}", replication.peers.join(", "));
    let opening = progress.wait_with_notices(
        "the other servers",
        peers,
        None,
        member::open(directory, &config, world, tasks),
    );
    let (opened, tls) = tasks.shutdown().run_until_cancelled(opening).await.ok_or(Stopped)???;
    opened.supervise(tasks);
    let caught_up = async {
        while opened.store.linearizable().await.is_err() {
            tokio::time::sleep(std::time::Duration::from_millis(100)).await;
        }
    };
    let advice = || format!("{}; {NO_MAJORITY_REMEDY}", peers());
    let waiting =
        opened.during(progress.wait_with_notices("a majority of the servers", advice, None, caught_up));
    match tasks.shutdown().run_until_cancelled(waiting).await {
        Some(Ok(())) => {}
        ended => {
            opened.close();
            return Err(ended.and_then(Result::err).unwrap_or_else(|| Stopped.into()));
        }
    }
    let (ledger, own, pki) = (Ledger::new(&opened.store, settings), tls.clone(), directory.pki());
    tasks.restarting("key-rotation/peer", move |_| {
        key_rotation::peer::run(ledger.clone(), own.clone(), pki.clone())
    });
    let (directory, store, is_witness) = (directory.clone(), opened.store.clone(), replication.witness);
    tasks.restarting("store/members", move |_| {
        members::run(directory.clone(), store.clone(), tls.client(), is_witness)
    });
    progress.report(&format!("store, as one of {} members", opened.store.members().len()));
    Ok(opened)
}
