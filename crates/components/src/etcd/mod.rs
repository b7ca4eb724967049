//! `corten etcd`: an etcd server on Corten's store, with upstream's flags.

mod auto_tls;
mod flags;
mod member;
mod options;
pub mod repair;
mod sources;
#[cfg(test)]
mod tests;
mod tls;

use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use clap::Args;
use client::Backoff;
use etcd::disk::{RealDisk, TimedDisk};
use etcd::server::{CLUSTER_VERSION, Server, Tokens, VERSION};
use process::logging;
use tasks::{Finished, Tasks};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use crate::reload::follow;
use options::{ListenAddress, Options};
use repair::Damage;
use sources::{EtcdSettings, Invocation};

/// The raw arguments. [`sources`] parses them as Go's `flag` package does.
#[derive(Args, Clone, Debug)]
#[command(disable_help_flag = true, disable_version_flag = true)]
pub struct Flags {
    /// etcd's flags; --help lists them
    #[arg(trailing_var_arg = true, allow_hyphen_values = true, value_name = "FLAGS")]
    flags: Vec<String>,
}

pub fn run(flags: Flags) -> Result<ExitCode> {
    let given = match sources::read(&flags.flags, std::env::vars())? {
        Invocation::Run(given) => given,
        Invocation::File(path) => {
            let text = process::text::read(path.as_ref())?;
            sources::file(&text).with_context(|| format!("reading {path}"))?
        }
        Invocation::Version => {
            println!("etcd Version: {VERSION}\nCorten Version: {}", env!("CARGO_PKG_VERSION"));
            return Ok(ExitCode::SUCCESS);
        }
        Invocation::Help => {
            print!("{}", sources::help());
            return Ok(ExitCode::SUCCESS);
        }
    };
    logging::start(given.get("log-level"), None)?;
    if given.switch("unsafe-no-fsync") {
        linux::disk::skip_syncs();
    }
    process::executor::run(|tasks| serve(&given, tasks)).map(|()| ExitCode::SUCCESS)
}

async fn serve(given: &EtcdSettings, tasks: Tasks) -> Result<()> {
    for flag in given.ignored() {
        tracing::debug!("--{} has no effect: {}", flag.name, flag.about);
    }
    if !given.unknown_variables.is_empty() {
        tracing::warn!(variables = given.unknown_variables.join(", "), "ignoring unknown ETCD_* variables");
    }
    let data = Options::new(given)?.data;
    loop {
        let (member, _stop) = tasks.scoped();
        run_member(given, &member).await?;
        if tasks.shutdown().is_cancelled() || Damage::noted(&data).is_none() {
            return Ok(());
        }
    }
}

/// Serves until shutdown, or until the member stops.
async fn run_member(given: &EtcdSettings, tasks: &Tasks) -> Result<()> {
    let shutdown = tasks.shutdown();
    let options = Options::new(given)?;
    let ttl = Duration::from_secs(given.number("auth-token-ttl")?);
    let tokens = Tokens::parse(given.get("auth-token"), ttl).context("--auth-token")?;
    refuse_upstreams(&options.data, given)?;
    crate::datastore::make_directory(&options.data)?;
    let (tls, mut watched) = match tls::Files::new(given, &options.data)? {
        Some(mut files) => {
            if let Some(made) = files.made.take() {
                tasks.vital("client-certificate", made.keep_renewing(shutdown.clone()));
            }
            files.open().map(|(tls, watched)| (Some(tls), vec![watched]))?
        }
        None => (None, Vec::new()),
    };
    let mut listeners = Vec::new();
    for (at, listen) in options.clients.iter().chain(&options.metrics).enumerate() {
        let ListenAddress { address, secure } = *listen;
        if secure && tls.is_none() {
            bail!("the client address {address} uses TLS: set --cert-file and --key-file, or --auto-tls");
        }
        let listener = TcpListener::bind(address).await.with_context(|| format!("listening on {address}"))?;
        listeners.push((listener, tls.clone().filter(|_| secure), at < options.clients.len()));
    }

    let disk = TimedDisk::new(Arc::new(RealDisk::new(&options.data)));
    let config = etcd::Config {
        cluster_id: options.cluster.id,
        member: options.cluster.member.clone(),
        max_txn_ops: options.server.max_txn_ops,
        max_txn_bytes: options.server.max_request_bytes,
        ..etcd::Config::default()
    };
    let peers = member::Peers::bind(given, &options, &mut watched, tasks).await?;
    // The member talks to its peers until it has stopped.
    let talking = tasks.independent();
    let opened = tokio::select! {
        biased;
        opened = peers.open(&options, config, Arc::new(disk), &talking) => opened,
        // Opening may wait for the peers.
        () = shutdown.cancelled() => return Ok(()),
    };
    let (store, replica) =
        opened.with_context(|| format!("opening the store in {}", options.data.display()))?;
    let begin = Instant::now();
    let (ended, (sender, outcome)) = (shutdown.clone(), tokio::sync::oneshot::channel());
    let write = move || {
        // Also shuts down if the cluster removes this member, or its disk fails.
        let _ended = ended.drop_guard();
        let _ = sender.send(replica.run(move || begin.elapsed()));
        Finished
    };
    talking.thread("store", write).context("starting the store's thread")?;

    let server = Server::new(store.clone(), options.server, tokens, crate::datastore::etcd_world());
    let published = CancellationToken::new();
    let serving: Vec<_> = listeners
        .into_iter()
        .map(|(listener, tls, for_clients)| {
            let (server, shutdown, published) = (server.clone(), shutdown.clone(), published.clone());
            tasks.graceful().vital("listener", async move {
                match for_clients {
                    // Clients that connect earlier wait in the listener's backlog.
                    true => {
                        shutdown.run_until_cancelled(published.cancelled()).await;
                        server.serve(listener, tls, shutdown).await;
                    }
                    false => server.serve_health_and_metrics(listener, tls, shutdown).await,
                }
            })
        })
        .collect();
    let clients: Vec<String> = options.clients.iter().map(|listen| listen.address.to_string()).collect();
    let admit_clients = async {
        until_published(&store, &options.cluster.member).await;
        published.cancel();
        tracing::info!(
            revision = store.revision(),
            version = CLUSTER_VERSION,
            "serving clients on {}",
            clients.join(", ")
        );
        std::future::pending().await
    };
    follow(watched, tasks);
    tokio::select! {
        biased;
        () = server.upkeep(shutdown.clone()) => {}
        () = admit_clients => {}
        () = repair::leave_if_damaged(&store, &options.data) => shutdown.cancel(),
    }
    for one in serving {
        one.await.context("serving clients")?;
    }
    store.stop();
    let outcome = outcome.await;
    talking.shutdown().cancel();
    talking.wait().await;
    match outcome.map_err(|_| anyhow::anyhow!("the store's thread has panicked"))? {
        // Exit with an error, for supervisors that restart only on failure. Recorded corruption is repaired
        // in this process.
        Some(error) if Damage::noted(&options.data).is_none() => Err(error).context("the store has failed"),
        _ => Ok(()),
    }
}

/// Waits until the cluster's record of this member has its name and client URLs. Clients replace their endpoints
/// with those URLs. A member that restarts with the same flags does not wait, and so needs no quorum.
async fn until_published(store: &etcd::Store, own: &etcd::Member) {
    let is_published = |member: &etcd::Member| {
        member.id == store.status().member_id
            && member.name == own.name
            && member.client_urls == own.client_urls
    };
    let mut backoff = Backoff::new(Duration::from_millis(1), Duration::from_millis(50));
    while !store.members().iter().any(is_published) {
        tokio::time::sleep(backoff.next_without_jitter()).await;
    }
}

/// Rejects a data directory of upstream's etcd without changing it. The error says how to migrate it.
fn refuse_upstreams(data: &Path, given: &EtcdSettings) -> Result<()> {
    if !data.join("member/snap/db").exists() {
        return Ok(());
    }
    let of_cluster = ["name", "initial-cluster", "initial-cluster-token", "initial-advertise-peer-urls"];
    let flags = of_cluster.iter().filter(|flag| given.has(flag));
    let flags: String = flags.map(|flag| format!(" --{flag} {}", given.get(flag))).collect();
    bail!(
        "{data} is a data directory of upstream's etcd. Stop that etcd, convert the directory with\n \
         corten etcdutl snapshot restore {data} --data-dir {data}.corten{flags}\nand start with \
         --data-dir {data}.corten",
        data = data.display()
    );
}
