//! `testkit keys`: a load generator for a local etcd, Corten's or upstream's. Each command runs one measurement,
//! prints one line of JSON, and exits. `cargo xtask bench etcd` runs them all.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use clap::{Args, Subcommand};
use etcd::proto::etcdserverpb::{RangeRequest, RangeResponse};
use testkit::keys::connection::{Connection, Method};
use testkit::keys::{calls, key, log, overwrite, watchers};
use tree::{Value, json};

#[derive(Args)]
pub struct Options {
    /// The etcd members; clients are spread over them
    #[arg(long, value_name = "ADDRESS:PORT")]
    server: Vec<SocketAddr>,
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Wait until a key can be read
    Ready,
    /// Put single keys
    Put(calls::Load),
    /// Read single keys, linearizably
    Get(calls::Load),
    /// Put many keys in batched transactions
    Fill {
        #[arg(long, default_value_t = 1_000_000)]
        count: usize,
    },
    /// Watch keys while they are written
    Watch(watchers::Plan),
    /// Overwrite a few keys many times
    Overwrite(overwrite::Plan),
    /// Put keys into Corten's store without a server
    Log {
        #[arg(long)]
        directory: PathBuf,
        #[arg(long, default_value_t = 64)]
        writers: usize,
        #[arg(long, default_value_t = 200_000)]
        operations: usize,
    },
}

pub fn run(options: Options) -> Result<()> {
    let Options { server, command } = options;
    // One thread, which leaves the other core to the server.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let first = || server.first().copied().context("--server is missing");
    let result = runtime.block_on(async {
        match command {
            Command::Ready => ready(first()?).await,
            Command::Put(load) => calls::puts(&server, &load).await,
            Command::Get(load) => calls::reads(&server, &load).await,
            Command::Fill { count } => calls::fill(&server, count).await,
            Command::Watch(plan) => watchers::run(first()?, &plan).await,
            Command::Overwrite(plan) => overwrite::run(first()?, plan).await,
            Command::Log { directory, writers, operations } => {
                log::run(&directory, writers, operations).await
            }
        }
    })?;
    println!("{result}");
    Ok(())
}

/// Waits until a linearizable read succeeds. Then there is a leader, and all stored data is available.
async fn ready(server: SocketAddr) -> Result<Value> {
    let begin = Instant::now();
    let read = RangeRequest { key: key(0), ..RangeRequest::default() };
    loop {
        let pending = async {
            let mut connection = Connection::open(server).await?;
            connection.ask::<RangeResponse>(Method::Range, &read).await
        };
        match tokio::time::timeout(Duration::from_secs(2), pending).await {
            Ok(Ok(_)) => return Ok(json!({"seconds": begin.elapsed().as_secs_f64()})),
            Ok(Err(error)) if begin.elapsed() > Duration::from_secs(120) => return Err(error),
            _ => tokio::time::sleep(Duration::from_millis(2)).await,
        }
    }
}
