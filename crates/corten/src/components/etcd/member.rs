//! This member among others: the way to them, and who it is when it joins them.

use std::sync::Arc;

use anyhow::{Context, Result, bail, ensure};
use etcd::disk::Disk;
use etcd::raft::{ClientTls, Replica, Start, Wire, introduce};
use etcd::server::Tls;
use etcd::{DAMAGED, OpenError};
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::options::{Cluster, Listen, Options};
use super::repair::{self, Damage};
use super::sources::Given;
use super::tls;
use crate::components::reload::Watched;
use crate::wiring::World;
use crate::wiring::store::new_id;

pub struct Peers {
    listeners: Vec<(TcpListener, Option<Tls>)>,
    client: Option<ClientTls>,
    /// Members need not come from where their certificates say.
    anywhere: bool,
}

impl Peers {
    /// Binds the ports for other members.
    pub async fn bind(
        given: &Given,
        options: &Options,
        watched: &mut Vec<Watched>,
        shutdown: &CancellationToken,
    ) -> Result<Peers> {
        let (mut server, mut client) = (None, None);
        if let Some(mut files) = tls::Files::of_peers(given, &options.data)? {
            let towards = files.towards()?;
            if let Some(made) = files.made.take() {
                tokio::spawn(made.keep(shutdown.clone()));
            }
            let (tls, files) = files.open()?;
            watched.extend([towards.watched, files]);
            (server, client) = (Some(tls), Some(towards.client));
        }
        let mut listeners = Vec::new();
        for Listen { address, secure } in &options.peers {
            if *secure && server.is_none() {
                bail!(
                    "{address} is for members with TLS, but there are no --peer-cert-file and --peer-key-file, nor is \
                     there --peer-auto-tls"
                );
            }
            let listener = TcpListener::bind(address)
                .await
                .with_context(|| format!("listening for other members on {address}"))?;
            listeners.push((listener, server.clone().filter(|_| *secure)));
        }
        // The new name counts if both are given.
        let skip = "peer-skip-client-san-verification";
        let anywhere =
            if given.has(skip) { given.switch(skip) } else { given.switch(&format!("experimental-{skip}")) };
        Ok(Peers { listeners, client, anywhere })
    }

    /// Opens the store, repaired if need be, and begins to talk with the others, until `shutdown`: that is to come after
    /// the store has ended, which says goodbye. Once the tasks have ended, the ports are free.
    pub async fn open(
        self,
        Options { cluster, data, .. }: &Options,
        mut config: etcd::Config,
        disk: Arc<dyn Disk>,
        shutdown: &CancellationToken,
    ) -> Result<(etcd::Store, Replica, JoinSet<()>)> {
        // Whatever the flags say, who was repaired once must never begin a cluster.
        let was_repaired = || data.join(DAMAGED).exists();
        let identity = Replica::identity(&*disk);
        if (cluster.join || was_repaired()) && matches!(identity, Ok(None)) {
            (config.cluster_id, config.member.id) = self.ask(cluster).await?;
        }
        let (outbox, outgoing) = mpsc::unbounded_channel();
        let open = |config| {
            let start = if was_repaired() { Start::Join } else { cluster.raft.start.clone() };
            let raft = etcd::raft::Config { seed: new_id(&World::real()), start, ..cluster.raft.clone() };
            let outbox = outbox.clone();
            // Nobody listens any more when the process ends.
            Replica::open(config, raft, Arc::clone(&disk), move |message| drop(outbox.send(message)))
        };
        let known = identity.ok().flatten().map(|(cluster, _)| cluster);
        let replaced = |Damage { what, others }| {
            let tls = self.client.as_ref();
            tracing::error!("{what}; asking the other members to repair this one");
            async move { repair::ask_others(&others, &cluster.member.peer_urls, known, tls).await }
        };
        let anew = |(cluster_id, id): (u64, u64)| {
            repair::put_aside(data)?;
            let aside = data.join(DAMAGED);
            tracing::warn!("joining anew as {id:x}; {} can be removed once that is done", aside.display());
            let member = etcd::Member { id, ..config.member.clone() };
            anyhow::Ok(open(etcd::Config { cluster_id, member, ..config.clone() })?)
        };
        let (store, replica) = 'opened: {
            if let Some(damage) = Damage::noted(data) {
                ensure!(disk.lock()?, OpenError::Locked);
                match replaced(damage).await {
                    Ok(ids) => break 'opened anew(ids)?,
                    // The others may need its vote, and what it has promised may be whole.
                    Err(why) => tracing::warn!("starting unrepaired: {why:#}"),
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
        if !self.anywhere {
            wire = wire.checking_origins(super::world().aside);
        }
        let mut tasks = JoinSet::new();
        tasks.spawn(wire.clone().send(outgoing, shutdown.clone()));
        for (listener, tls) in self.listeners {
            tasks.spawn(wire.clone().serve(listener, tls, shutdown.clone()));
        }
        Ok((store, replica, tasks))
    }

    /// The ids of the running cluster and of this member in it.
    async fn ask(&self, cluster: &Cluster) -> Result<(u64, u64)> {
        let own = &cluster.member.peer_urls;
        let mut told = Vec::new();
        for url in &others(cluster) {
            match introduce(url, self.client.as_ref(), own).await {
                Ok(ids) => return Ok(ids),
                Err(error) => told.push(format!("{url}: {error}")),
            }
        }
        if told.is_empty() {
            bail!("--initial-cluster names no other member to join");
        }
        bail!("no member of the cluster knows this one: {}", told.join("; "))
    }
}

/// Peer URLs of the other members that the flags name.
fn others(cluster: &Cluster) -> Vec<String> {
    let all = cluster.members.iter().flat_map(|member| &member.peer_urls);
    all.filter(|url| !cluster.member.peer_urls.contains(url)).cloned().collect()
}
