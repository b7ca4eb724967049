//! `corten node remove`: takes a worker or a server out of the cluster, whether it runs or not.

use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use clap::Subcommand;
use client::{Client, HttpTransport};
use etcd::proto::etcdserverpb::MemberRemoveRequest;
use machine::cluster_store;
use machine::configs::membership::MemberConfig;
use machine::preflight::require_root;
use machine::resolve::data_dir_flag::DataDirFlag;
use membership::node_removal;
use process::world::World;
use replication::members::check_removal;
use replication::survey::{self, Server, spare_voters};
use settings::data_dir::pid_file;
use settings::{Directory, Role, Settings};
use tokio::time::Instant;

/// The leader refuses changes for a few seconds after a member has connected.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Subcommand)]
pub enum Command {
    /// Take a worker, server or witness out of the cluster, even a dead one; run it on a server that stays
    Remove {
        #[command(flatten)]
        which: DataDirFlag,
        /// Its name, as `corten status` shows it
        name: String,
        /// Do not ask if it has volumes
        #[arg(short, long)]
        yes: bool,
    },
}

pub fn run(Command::Remove { which, name, yes }: Command) -> Result<ExitCode> {
    require_root("corten node remove")?;
    let directory = which.or_service()?.directory()?;
    let settings =
        directory.settings()?.with_context(|| format!("no cluster in {}", directory.root.display()))?;
    if settings.role() != Role::Server {
        bail!("this machine is not a server: run corten node remove on one");
    }
    if name == settings.node_name {
        bail!("{name} is this machine: run corten node remove {name} on another server");
    }
    if pid_file::running(&directory.pid_file())?.is_none() {
        bail!("the cluster in {} is not running", directory.root.display());
    }
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?
        .block_on(remove(&directory, &settings, &name, yes))?;
    Ok(ExitCode::SUCCESS)
}

async fn remove(directory: &Directory, settings: &Settings, name: &str, yes: bool) -> Result<()> {
    let servers = survey::of_local_member(directory, MemberConfig::of(settings).as_ref()).await?;
    let server = servers.iter().find(|server| server.name == name);
    if let Some(server) = server {
        check_removal(&servers, server.id).with_context(|| format!("{name} was not removed"))?;
    }
    let access = machine::admin_kubeconfig::access(directory)?;
    let client = Client::new(Arc::new(HttpTransport::new(access)?), "corten-node-remove");
    let has_volumes = super::volume::stranded::confirm(&client, name, yes).await?;
    if let Some(server) = server {
        remove_member(directory, server)
            .await
            .with_context(|| format!("removing {name} from the store's members"))?;
    }
    // The removed server may have been the leader, so the first attempts can fail.
    let deadline = Instant::now() + CHANGE_TIMEOUT;
    let attempt = async || {
        let is_known = server.is_some() || node_removal::is_known(&client, name).await?;
        if is_known {
            node_removal::remove(&client, &*World::real().clock, name).await?;
        }
        anyhow::Ok(is_known)
    };
    loop {
        match attempt().await {
            Ok(true) => break,
            Ok(false) => bail!("the cluster has no node or server named {name}"),
            Err(error) if Instant::now() >= deadline => {
                return Err(error).with_context(|| format!("removing {name}; run this command again"));
            }
            Err(_) => tokio::time::sleep(Duration::from_millis(250)).await,
        }
    }
    let when =
        if has_volumes { "once you no longer need its volumes" } else { "if the machine still exists" };
    println!("removed {name}; {when}, run corten uninstall --purge there");
    if directory.tokens().exists() {
        println!("if it knows token or agent-token, it can join again until you change that on each server");
    }
    if server.is_some() {
        println!(
            "that keeps its snapshots and retained volumes, and a server's keys; --purge-all deletes them too"
        );
    }
    let rest: Vec<&Server> = servers.iter().filter(|other| other.name != name).collect();
    if server.is_some_and(|server| server.voter)
        && rest.len() > 1
        && rest.iter().all(|other| other.voter)
        && spare_voters(rest) == 0
    {
        println!(
            "the cluster now stops if another server fails: corten token create --control-plane adds one"
        );
    }
    Ok(())
}

async fn remove_member(directory: &Directory, server: &Server) -> Result<()> {
    let (store, deadline) = (cluster_store::local_client(directory)?, Instant::now() + CHANGE_TIMEOUT);
    loop {
        match store.cluster().member_remove(MemberRemoveRequest { id: server.id }).await {
            Ok(_) => return Ok(()),
            // An earlier attempt has succeeded after all.
            Err(status) if status.message().ends_with("member not found") => return Ok(()),
            Err(status) if Instant::now() >= deadline => {
                return Err(cluster_store::call_error(status.message()));
            }
            Err(_) => tokio::time::sleep(Duration::from_millis(250)).await,
        }
    }
}
