//! `testkit hollow`: runs hollow nodes, or a TCP proxy that periodically cuts connections to an API server. Runs
//! until it is killed.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use clap::{Args, Subcommand};
use client::{Access, Client, HttpTransport};
use linux::time::{SystemClock, SystemEntropy};
use testkit::hollow::HollowNode;
use testkit::hollow::gate;
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

#[derive(Args)]
pub struct Options {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Run hollow nodes, each named after its kubeconfig file without the extension
    Nodes {
        #[arg(value_name = "KUBECONFIG", required = true)]
        kubeconfigs: Vec<PathBuf>,
    },
    /// Proxy connections to a server, and cut them periodically
    Gate {
        #[arg(long)]
        listen: SocketAddr,
        #[arg(long)]
        to: SocketAddr,
        /// Seconds between cuts
        #[arg(long)]
        every: u64,
    },
}

#[tokio::main(flavor = "current_thread")]
pub async fn run(options: Options) -> Result<()> {
    tracing_subscriber::fmt().with_writer(std::io::stderr).with_ansi(false).init();
    match options.command {
        Command::Nodes { kubeconfigs } => nodes(&kubeconfigs).await,
        Command::Gate { listen, to, every } => {
            let listener =
                TcpListener::bind(listen).await.with_context(|| format!("listening on {listen}"))?;
            gate::run(listener, to, Duration::from_secs(every)).await
        }
    }
}

async fn nodes(kubeconfigs: &[PathBuf]) -> Result<()> {
    let mut running = JoinSet::new();
    for (number, path) in (1u8..=250).zip(kubeconfigs) {
        let name = path.file_stem().context("a kubeconfig without a name")?.to_string_lossy().into_owned();
        let transport = HttpTransport::new(Access::from_kubeconfig(path, None)?)?;
        let hollow = HollowNode {
            client: Client::new(Arc::new(transport), "hollow"),
            name,
            number,
            clock: Arc::new(SystemClock),
            entropy: Arc::new(SystemEntropy::new()),
        };
        running.spawn(async move { hollow.run(CancellationToken::new()).await });
    }
    while running.join_next().await.is_some() {}
    Ok(())
}
