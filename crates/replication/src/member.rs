//! Opens the built-in store as a Raft member, and connects it to its peers.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use components::datastore::{self, Datastore};
use components::etcd::repair;
use etcd::disk::RealDisk;
use etcd::raft::{ClientTls, Replica, Start, Wire, add_learner, probe, replace};
use etcd::{Member, OpenError};
use machine::configs::membership::MemberConfig;
use machine::{cluster_store, snapshots};
use process::world::World;
use settings::Directory;
use sha2::{Digest as _, Sha256};
use tasks::Tasks;
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::peer_tls::PeerTls;
use super::relocation;

/// Learners wait for a second one, and a dead one must not keep a new one out.
const MAX_LEARNERS: usize = 4;
/// How long a new member asks to be added. The others refuse for a few seconds after an election.
const ENROLL_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// Without known peers, a lone store becomes the first member. With them, an empty or damaged store joins.
pub async fn open(
    directory: &Directory,
    config: &MemberConfig,
    world: &World,
    tasks: &Tasks,
) -> Result<(Datastore, PeerTls)> {
    let (path, address, own_url) = (directory.store(), config.peer_address, config.peer_url.clone());
    let (replication, api_server) = (&config.replication, config.api_server);
    let tls = PeerTls::load(directory, config)?;
    let listener = linux::tcp::bind(address)
        .await
        .with_context(|| format!("listening for other servers on {address}"))?;
    datastore::make_directory(&path)?;
    let disk = Arc::new(etcd::disk::TimedDisk::new(Arc::new(RealDisk::new(&path))));
    let own = Member {
        id: first_member_id(&own_url),
        name: config.node_name.clone(),
        peer_urls: vec![own_url.clone()],
        // This is how the others know a witness.
        client_urls: Vec::from_iter((!replication.witness).then(|| format!("https://{api_server}"))),
        is_learner: false,
    };
    let (outbox, outgoing) = mpsc::unbounded_channel();
    let open = |enrolled: Option<(u64, u64)>| {
        let (cluster_id, id) = enrolled.unwrap_or((datastore::new_id(world), own.id));
        let config = etcd::Config {
            cluster_id,
            member: Member { id, ..own.clone() },
            ..cluster_store::config(directory)
        };
        let start =
            if replication.peers.is_empty() { Start::Bootstrap(vec![own.clone()]) } else { Start::Join };
        let raft = etcd::raft::Config {
            start,
            seed: datastore::new_id(world),
            max_learners: MAX_LEARNERS,
            ..Default::default()
        };
        let outbox = outbox.clone();
        Replica::open(config, raft, disk.clone(), move |message| drop(outbox.send(message)))
    };
    let client = tls.client();
    let is_new = matches!(Replica::identity(&*disk), Ok(None)) && !replication.peers.is_empty();
    let enrolled = if is_new {
        Some(enroll(&replication.peers, &config.node_name, &own_url, &client).await?)
    } else {
        None
    };
    let (store, replica) = match open(enrolled) {
        // The files are moved only after a majority has replaced this member, and so is known to have all data.
        Err(damage @ OpenError::Damaged { .. }) if !replication.peers.is_empty() => {
            tracing::error!("{damage}; asking the other servers to repair this one");
            for peer in &replication.peers {
                if let Ok(report) = probe(peer, Some(&client)).await {
                    relocation::check_replacement(&report.members, &own.name, &own_url)?;
                }
            }
            let replaced = repair::ask_others(&replication.peers, &own.peer_urls, None, Some(&client)).await;
            let ids = replaced.map_err(|why| {
                anyhow!(
                    "{damage}, and the other servers could not repair it ({why:#}). No file was changed. If the \
                     others make a majority, start them and then this one. Else `corten snapshot restore FILE` \
                     restores a backup"
                )
            })?;
            repair::quarantine(&path)?;
            open(Some(ids))?
        }
        opened => opened.map_err(|error| datastore::refused(error, &path))?,
    };
    if let Err(error) = relocation::refuse_copy(&store, &own_url, &client).await {
        replica.finish();
        return Err(error);
    }
    let wire = Wire::new(store.clone(), replica.mailbox(), Some(client.clone())).following_moves();
    let tasks = tasks.independent().named("store");
    let peers_stop = tasks.shutdown().clone();
    // It ends with the member's thread.
    tasks.urgent().job("peer-messages", wire.clone().send(outgoing, peers_stop.clone()));
    let hints = replication.peers.clone();
    tasks.vital(
        "peer-urls",
        relocation::run(store.clone(), wire.clone(), client.clone(), own_url.clone(), hints),
    );
    tasks
        .urgent()
        .graceful()
        .vital("peer-listener", wire.serve(listener, Some(tls.server()), peers_stop.clone()));
    tasks.vital("peer-certificate", tls.clone().keep_renewed());
    Ok((datastore::start_member(store, replica, peers_stop)?, tls))
}

/// Not random: a start that is interrupted while it converts the store must be repeated with the same ID.
fn first_member_id(peer_url: &str) -> u64 {
    Sha256::digest(peer_url).iter().take(8).fold(0, |id, byte| id << 8 | u64::from(*byte)).max(1)
}

/// Makes this empty store a member, and returns the cluster's ID and its own.
async fn enroll(peers: &[String], name: &str, own_url: &str, tls: &ClientTls) -> Result<(u64, u64)> {
    let deadline = Instant::now() + ENROLL_TIMEOUT;
    loop {
        let mut failures = Vec::new();
        for peer in peers {
            let report = probe(peer, Some(tls)).await;
            if let Ok(report) = &report {
                relocation::check_replacement(&report.members, name, own_url)?;
            }
            let attempt = async {
                let report = report?;
                let listed =
                    report.members.iter().find(|member| member.peer_urls.iter().any(|url| url == own_url));
                let id = match listed {
                    None => add_learner(peer, Some(tls), own_url).await?,
                    // It may have acknowledged entries that this store no longer has.
                    Some(member) if member.is_started() => {
                        replace(peer, Some(tls), report.cluster_id, member.id).await?
                    }
                    Some(member) => member.id,
                };
                Ok::<_, Box<dyn std::error::Error + Send + Sync>>((report.cluster_id, id))
            };
            match attempt.await {
                Ok(ids) => return Ok(ids),
                Err(error) => failures.push(format!("{peer}: {error}")),
            }
        }
        if Instant::now() >= deadline {
            return Err(anyhow!(
                "the other servers did not add this one ({}). Their peer port must be reachable, and all of them must \
                 run; corten node remove takes out a dead one. Then run this command again",
                failures.join("; ")
            ));
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

/// Reads what a member that is not running knows to be committed.
pub fn read_stopped<T>(directory: &Directory, read: impl FnOnce(&etcd::Store) -> Result<T>) -> Result<T> {
    let (store, replica) = open_without_peers(directory)?;
    let result = read(&store);
    replica.finish();
    result
}

/// Saves a snapshot of a member that is not running, with every write that has reached it.
pub fn save_stopped(directory: &Directory, file: &Path) -> Result<()> {
    let (store, replica) = open_without_peers(directory)?;
    replica.read_whole_log(|| snapshots::save(&store, file))?
}

fn open_without_peers(directory: &Directory) -> Result<(etcd::Store, Replica)> {
    let (path, raft) = (directory.store(), etcd::raft::Config::default());
    let disk = Arc::new(RealDisk::new(&path));
    anyhow::ensure!(
        matches!(Replica::identity(&*disk), Ok(Some(_)) | Err(_)),
        "{} holds no member's store",
        path.display()
    );
    Replica::open(etcd::Config::default(), raft, disk, drop).map_err(|error| unreadable(error, &path))
}

/// A member that goes on without its log's end would forget what it has promised to the others.
fn unreadable(error: OpenError, path: &Path) -> anyhow::Error {
    if !error.is_lost_end() {
        return datastore::refused(error, path);
    }
    anyhow!(
        "opening the store in {}: {error}. No file was changed. Start this server, and the others repair it. Only \
         if they are lost for good, delete {} to give up the lost writes, and run corten recover",
        path.display(),
        path.join(etcd::END_MARK).display()
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_single_store_is_advised_to_go_on_without_its_lost_end() {
        let temporary = tempfile::tempdir().unwrap();
        let path = temporary.path();
        (0..2).for_each(|_| datastore::open(path, &World::real()).unwrap().close());
        let segments = std::fs::read_dir(path).unwrap().map(|file| file.unwrap().path());
        let last =
            segments.filter(|file| file.file_name().unwrap().to_string_lossy().starts_with("log-")).max();
        std::fs::remove_file(last.unwrap()).unwrap();
        let damage = || etcd::Store::open(Default::default(), Arc::new(RealDisk::new(path))).err().unwrap();
        assert!(format!("{:#}", datastore::refused(damage(), path)).contains("only the lost writes instead"));
        assert!(
            unreadable(damage(), path).to_string().contains("Start this server, and the others repair it")
        );
    }
}
