//! `corten cluster`: named, disposable clusters for tests.

mod create_flags;
mod list;
mod run;

use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use clap::{Args, Subcommand};
use test_cluster::{Cluster, Creation, Home};

use super::Output;
use create_flags::{CreateFlags, KubeconfigFlag};

#[derive(Args)]
pub struct Name {
    /// The cluster's name
    name: String,
}

#[derive(Subcommand)]
pub enum Command {
    /// Create a cluster, add its context to your kubeconfig, and wait until it is ready
    Create {
        #[command(flatten)]
        cluster: Name,
        #[command(flatten)]
        flags: CreateFlags,
        #[command(flatten)]
        kubeconfig: KubeconfigFlag,
    },
    /// Run a command with a new cluster in its KUBECONFIG, and delete the cluster when it ends
    Run(run::Flags),
    /// List the clusters
    Ls {
        /// List the snapshots that have a name instead
        #[arg(long)]
        snapshots: bool,
        #[command(flatten)]
        output: Output,
    },
    /// Delete clusters with their volumes and their contexts
    Delete {
        /// The clusters' names
        #[arg(value_name = "NAME", required_unless_present = "all")]
        names: Vec<String>,
        /// Delete all of them
        #[arg(long, conflicts_with = "names")]
        all: bool,
        /// Delete snapshots instead of clusters
        #[arg(long)]
        snapshot: bool,
    },
    /// Print a cluster's kubeconfig
    Kubeconfig(Name),
    /// Give all nodes of a cluster images, from archives or from Docker or Podman
    Load {
        #[command(flatten)]
        cluster: Name,
        /// An archive, - for one on the standard input, or the name of an image
        #[arg(value_name = "ARCHIVE|IMAGE", required = true)]
        images: Vec<String>,
    },
    /// Save a cluster's objects and volumes
    Snapshot {
        #[command(flatten)]
        cluster: Name,
        /// A name under which it outlives the cluster [default: none; it is deleted with the cluster]
        snapshot: Option<String>,
    },
    /// Return a cluster to a snapshot
    Reset {
        #[command(flatten)]
        cluster: Name,
        /// The snapshot [default: the cluster's own, without a name]
        snapshot: Option<String>,
    },
    /// Create an independent copy of a cluster as it is now
    Fork {
        #[command(flatten)]
        cluster: Name,
        /// The name of the copy
        new: String,
        #[command(flatten)]
        kubeconfig: KubeconfigFlag,
    },
    /// Cut the power of a cluster, or of one node
    Stop(Target),
    /// Start a stopped cluster, or one node
    Start(Target),
    /// Cut a node off from the network
    Disconnect(NodeOfCluster),
    /// Connect a node again
    Connect(NodeOfCluster),
    /// Run a command on a real node
    Exec {
        #[command(flatten)]
        cluster: Name,
        /// The node [default: the first server]
        #[arg(long, value_name = "NODE")]
        node: Option<String>,
        /// The program and its arguments
        #[arg(last = true, required = true)]
        command: Vec<String>,
    },
    /// Copy the logs of a cluster's nodes and containers into a directory
    Logs {
        #[command(flatten)]
        cluster: Name,
        /// It is created if it is missing
        directory: std::path::PathBuf,
    },
    /// Move a simulated cluster's time forward, and print it
    Clock {
        #[command(flatten)]
        cluster: Name,
        /// How far, such as +25h or +1h30m [default: only print the time]
        #[arg(value_name = "+DURATION", value_parser = forward, allow_hyphen_values = true)]
        by: Option<Duration>,
    },
    /// Give a cluster's clients conflicts, 429s, delays and broken watches
    Chaos {
        #[command(flatten)]
        cluster: Name,
        /// Decides which requests get which fault
        #[arg(long, value_name = "N", required_unless_present = "off")]
        seed: Option<u64>,
        /// The share of requests that get a fault
        #[arg(long, value_name = "FRACTION", default_value = "0.1")]
        rate: f64,
        /// End the faults
        #[arg(long, conflicts_with_all = ["seed", "rate"])]
        off: bool,
    },
    /// Delete the images that no cluster and no snapshot needs
    Prune,
}

#[derive(Args)]
pub struct Target {
    #[command(flatten)]
    cluster: Name,
    /// Only this node
    #[arg(long, value_name = "NODE")]
    node: Option<String>,
}

#[derive(Args)]
pub struct NodeOfCluster {
    #[command(flatten)]
    cluster: Name,
    /// The node
    #[arg(long, value_name = "NODE")]
    node: String,
}

fn forward(text: &str) -> Result<Duration> {
    ensure!(
        !text.starts_with('-'),
        "the clock moves only forward; `corten cluster reset` goes back to a snapshot"
    );
    Ok(settings::flag_values::duration(text.trim_start_matches('+'))?)
}

pub fn run(command: Command) -> Result<ExitCode> {
    let (home, begin) = (Home::find()?, Instant::now());
    let find = |Name { name }| home.cluster(&name);
    match command {
        Command::Create { cluster, flags, kubeconfig } => {
            let creation = Creation { source: flags.source(&home)?, ..kubeconfig.creation() };
            report_ready(&home.create(&cluster.name, creation)?, begin);
        }
        Command::Fork { cluster, new, kubeconfig } => {
            report_ready(&find(cluster)?.fork(&new, kubeconfig.creation())?, begin)
        }
        Command::Run(flags) => return run::run(&home, flags),
        Command::Ls { snapshots: false, output } => list::clusters(&home, output)?,
        Command::Ls { snapshots: true, output } => list::snapshots(&home, output)?,
        Command::Delete { names, all, snapshot } => delete(&home, (!all).then_some(names), snapshot)?,
        Command::Kubeconfig(cluster) => print!("{}", find(cluster)?.kubeconfig()?),
        Command::Load { cluster, images } => {
            load(&find(cluster)?, &images)?.iter().for_each(|name| println!("loaded {name}"));
        }
        Command::Snapshot { cluster, snapshot } => find(cluster)?.snapshot(snapshot.as_deref())?,
        Command::Reset { cluster, snapshot } => find(cluster)?.reset(snapshot.as_deref())?,
        Command::Stop(Target { cluster, node: None }) => find(cluster)?.stop()?,
        Command::Start(Target { cluster, node: None }) => {
            let cluster = find(cluster)?;
            cluster.start()?;
            report_ready(&cluster, begin);
        }
        Command::Stop(Target { cluster, node: Some(node) }) => find(cluster)?.set_power(&node, false)?,
        Command::Start(Target { cluster, node: Some(node) }) => find(cluster)?.set_power(&node, true)?,
        Command::Disconnect(NodeOfCluster { cluster, node }) => find(cluster)?.set_connected(&node, false)?,
        Command::Connect(NodeOfCluster { cluster, node }) => find(cluster)?.set_connected(&node, true)?,
        Command::Exec { cluster, node, command } => {
            return Err(find(cluster)?.command(node.as_deref(), command)?.exec())
                .context("entering the node");
        }
        Command::Logs { cluster, directory } => find(cluster)?.export_logs(&directory)?,
        Command::Clock { cluster, by } => {
            println!("{:.0}", find(cluster)?.advance_clock(by.unwrap_or_default())?)
        }
        Command::Chaos { cluster, seed, rate, off: _ } => {
            ensure!((0.0..=1.0).contains(&rate), "--rate must be between 0 and 1");
            find(cluster)?.set_chaos(seed.map(|seed| (seed, rate)))?;
        }
        Command::Prune => println!("{}", home.prune()?),
    }
    Ok(ExitCode::SUCCESS)
}

fn report_ready(cluster: &Cluster, begin: Instant) {
    let (name, context, seconds) = (cluster.name(), cluster.context(), begin.elapsed().as_secs_f64());
    println!("{name} is ready after {seconds:.2} s, as the context {context}");
    list::published_ports(cluster).for_each(|line| println!("{line}"));
}

/// `None` for all. One that cannot be deleted does not spare the others. A missing one is no error, so that a cleanup
/// can run twice.
fn delete(home: &Home, names: Option<Vec<String>>, are_snapshots: bool) -> Result<()> {
    let (kind, names) = match (are_snapshots, names) {
        (true, Some(names)) => ("snapshot", names),
        (true, None) => ("snapshot", home.snapshot_names()?),
        (false, Some(names)) => ("cluster", names),
        (false, None) => ("cluster", home.cluster_names()?),
    };
    let mut failures = Vec::new();
    for name in names {
        match if are_snapshots { home.delete_snapshot(&name) } else { home.delete_cluster(&name) } {
            Ok(true) => println!("deleted {name}"),
            Ok(false) => eprintln!("there is no {kind} {name}"),
            Err(error) => failures.push(format!("{error:#}")),
        }
    }
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    Ok(())
}

/// Returns the names of the images.
fn load(cluster: &Cluster, sources: &[String]) -> Result<Vec<String>> {
    let mut names = Vec::new();
    for source in sources {
        let path = Path::new(source);
        // A directory may have an image's name, as the one that it was built from often has.
        let is_path = source.starts_with(['.', '/']) || (path.exists() && !path.is_dir());
        names.extend(match is_path {
            _ if source == "-" => cluster.load_stream(std::io::stdin().lock())?,
            true => cluster.load_archive(path)?,
            false => cluster.load_from_engine(std::slice::from_ref(source))?,
        });
    }
    Ok(names)
}
