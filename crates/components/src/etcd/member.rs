//! The peer side of an etcd member: its peer listeners, and its identity when it joins a cluster.

use std::sync::Arc;

use anyhow::{Context, Result, bail, ensure};
use etcd::disk::Disk;
use etcd::raft::{ClientTls, Replica, Start, Wire, introduce};
use etcd::server::Tls;
use etcd::{OpenError, QUARANTINE_DIR};
use process::world::World;
use tasks::Tasks;
use tokio::net::TcpListener;
use tokio::sync::mpsc;

use super::options::{Cluster, ListenAddress, Options};
use super::repair::{self, Damage};
use super::sources::EtcdSettings;
use super::tls;
use crate::datastore::new_id;
use crate::reload::FileReloader;

pub struct Peers {
    listeners: Vec<(TcpListener, Option<Tls>)>,
    client: Option<ClientTls>,
    /// Do not check a peer's source address against the SANs of its certificate.
    skip_san_verification: bool,
}

impl Peers {
    /// Binds the peer listeners.
    pub async fn bind(
        given: &EtcdSettings,
        options: &Options,
        watched: &mut Vec<FileReloader>,
        tasks: &Tasks,
    ) -> Result<Peers> {
        let (mut server, mut client) = (None, None);
        if let Some(mut files) = tls::Files::of_peers(given, &options.data)? {
            let peer_client = files.peer_client()?;
            if let Some(made) = files.made.take() {
                tasks.vital("peer-certificate", made.keep_renewing(tasks.shutdown().clone()));
            }
            let (tls, files) = files.open()?;
            watched.extend([peer_client.watched, files]);
            (server, client) = (Some(tls), Some(peer_client.client));
        }
        let mut listeners = Vec::new();
        for ListenAddress { address, secure } in &options.peers {
            if *secure && server.is_none() {
                bail!(
                    "the peer address {address} uses TLS: set --peer-cert-file and --peer-key-file, \
                     or --peer-auto-tls"
                );
            }
            let listener = TcpListener::bind(address)
                .await
                .with_context(|| format!("listening for other members on {address}"))?;
            listeners.push((listener, server.clone().filter(|_| *secure)));
        }
        // The new flag name wins if both are set.
        let skip = "peer-skip-client-san-verification";
        let skip_san_verification =
            if given.has(skip) { given.switch(skip) } else { given.switch(&format!("experimental-{skip}")) };
        Ok(Peers { listeners, client, skip_san_verification })
    }

    /// Opens the store, repairing it if needed, and exchanges Raft messages with the peers until `shutdown`.
    /// Cancel that only after the store has stopped, because the store sends last messages. The ports are
    /// free once the returned tasks have ended.
    pub async fn open(
        self,
        Options { cluster, data, .. }: &Options,
        mut config: etcd::Config,
        disk: Arc<dyn Disk>,
        tasks: &Tasks,
    ) -> Result<(etcd::Store, Replica)> {
        // A member that was repaired must never bootstrap a cluster, whatever the flags say.
        let was_repaired = || data.join(QUARANTINE_DIR).exists();
        let identity = Replica::identity(&*disk);
        if (cluster.join || was_repaired()) && matches!(identity, Ok(None)) {
            (config.cluster_id, config.member.id) = self.ask(cluster).await?;
        }
        let (outbox, outgoing) = mpsc::unbounded_channel();
        let open = |config| {
            let start = if was_repaired() { Start::Join } else { cluster.raft.start.clone() };
            let raft = etcd::raft::Config { seed: new_id(&World::real()), start, ..cluster.raft.clone() };
            let outbox = outbox.clone();
            // The receiver is gone when the process exits.
            Replica::open(config, raft, Arc::clone(&disk), move |message| drop(outbox.send(message)))
        };
        let known = identity.ok().flatten().map(|(cluster, _)| cluster);
        let replaced = |Damage { what, others }| {
            let tls = self.client.as_ref();
            tracing::error!("{what}; asking the other members to repair this one");
            async move { repair::ask_others(&others, &cluster.member.peer_urls, known, tls).await }
        };
        let anew = |(cluster_id, id): (u64, u64)| {
            repair::quarantine(data)?;
            let quarantine = data.join(QUARANTINE_DIR);
            tracing::warn!(
                "rejoining as member {id:x}; {} can be removed once that is done",
                quarantine.display()
            );
            let member = etcd::Member { id, ..config.member.clone() };
            anyhow::Ok(open(etcd::Config { cluster_id, member, ..config.clone() })?)
        };
        let (store, replica) = 'opened: {
            if let Some(damage) = Damage::noted(data) {
                ensure!(disk.lock()?, OpenError::Locked);
                match replaced(damage).await {
                    Ok(ids) => break 'opened anew(ids)?,
                    // The cluster may need this member's vote, and its Raft state may be intact.
                    Err(why) => tracing::warn!("starting without a repair: {why:#}"),
                }
            }
            match open(config.clone()) {
                Err(what @ OpenError::Damaged { .. }) => {
                    ensure!(disk.lock()?, OpenError::Locked);
                    let what = what.to_string();
                    let ids = replaced(Damage { what: what.clone(), others: others(cluster) }).await;
                    anew(ids.map_err(|why| repair::advice(&what, &why, data))?)?
                }
                opened => opened?,
            }
        };
        let mut wire = Wire::new(store.clone(), replica.mailbox(), self.client);
        if !self.skip_san_verification {
            wire = wire.with_san_verification(crate::datastore::etcd_world().spawn_blocking);
        }
        process::executor::start_urgent_runtime(tasks)?;
        let (shutdown, tasks) = (tasks.shutdown(), tasks.urgent());
        // It ends with the member's thread.
        tasks.job("peer-messages", wire.clone().send(outgoing, shutdown.clone()));
        for (listener, tls) in self.listeners {
            tasks.graceful().vital("peer-listener", wire.clone().serve(listener, tls, shutdown.clone()));
        }
        Ok((store, replica))
    }

    /// Asks the peers for the ID of the running cluster and this member's ID in it.
    async fn ask(&self, cluster: &Cluster) -> Result<(u64, u64)> {
        let own = &cluster.member.peer_urls;
        let mut messages = Vec::new();
        for url in &others(cluster) {
            match introduce(url, self.client.as_ref(), own).await {
                Ok(ids) => return Ok(ids),
                Err(error) => messages.push(format!("{url}: {error}")),
            }
        }
        if messages.is_empty() {
            bail!("--initial-cluster names no other member to join");
        }
        bail!("no member of the cluster knows this one: {}", messages.join("; "))
    }
}

/// The peer URLs of the other members in `--initial-cluster`.
fn others(cluster: &Cluster) -> Vec<String> {
    let all = cluster.members.iter().flat_map(|member| &member.peer_urls);
    all.filter(|url| !cluster.member.peer_urls.contains(url)).cloned().collect()
}
