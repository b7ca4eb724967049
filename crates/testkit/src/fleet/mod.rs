//! The load of `cargo xtask bench fleet`: up to hundreds of thousands of hollow nodes, and a user who takes their
//! cluster through the [`Phase`]s of its life.
//!
//! Each node acts as a kubelet does, with its own identity, watches, Lease and status reports. What it reports comes
//! from the plans of the crate `hollow`. That crate's informers and workers are not used: the generator shares the
//! machine with the control plane, so a node here is three small tasks that speak protobuf.
//!
//! There are two threads. The *network* thread runs the connections and the heartbeats, and times every call. The
//! *work* thread decodes events, plans pods and drains large lists. So a backlog of that work does not count as the
//! server's latency. How late the network thread itself runs is reported as its lag.

mod calls;
mod connection;
mod credentials;
mod kubelet;
mod phases;
mod pods;
mod statistics;
#[cfg(test)]
mod tests;
mod watch;
mod workload;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, ensure};
use pki::issue::CertKeyPair;
use tokio::runtime::{Builder, Handle, Runtime};
use tree::{Value, json};

use credentials::Credentials;
pub use credentials::token_file;
pub use phases::Phase;
use phases::Scenario;
use statistics::Statistics;

/// A node has two watches and up to two calls at a time, and an API server allows a connection 1,000 streams.
const MAX_NODES_PER_CONNECTION: usize = 200;

pub struct Config {
    /// Connections are spread over them, and move to the next when theirs cannot be reached.
    pub servers: Vec<SocketAddr>,
    /// It verifies the servers, and signs the clients' certificates.
    pub ca: CertKeyPair,
    pub nodes: usize,
    pub pods_per_node: usize,
    /// A node with a connection of its own has a certificate. Others have the tokens of [`token_file`].
    pub nodes_per_connection: usize,
    /// Whether pods spread over zones, and prefer nodes without a pod of their Deployment.
    pub spread: bool,
    /// The kubelet's is 10 s. The phases that have no end of their own are as long.
    pub lease_interval: Duration,
    pub phase_timeout: Duration,
}

/// The fewest nodes on a connection with which one of Corten's API servers holds them all, if it has this process's
/// limit on open files.
pub fn fewest_nodes_per_connection(nodes: usize) -> usize {
    const OTHER_CLIENTS: usize = 100;
    nodes.div_ceil(shedding::Share::API_SERVER.capacity().saturating_sub(OTHER_CLIENTS).max(1)).max(1)
}

/// What all tasks share.
struct Context {
    config: Config,
    credentials: Credentials,
    statistics: Statistics,
    network: Handle,
    work: Handle,
}

/// Its methods block. The nodes run until it is dropped.
pub struct Fleet {
    scenario: Scenario,
    context: Arc<Context>,
    work: Runtime,
    _network: Runtime,
}

impl Fleet {
    /// Gives the fleet's users their permissions. The nodes join in [`Phase::Join`].
    pub fn new(config: Config) -> Result<Fleet> {
        ensure!(config.nodes > 0 && !config.servers.is_empty(), "a fleet needs a node and a server");
        ensure!(
            (1..=MAX_NODES_PER_CONNECTION).contains(&config.nodes_per_connection),
            "{} nodes cannot share a connection: give 1 to {MAX_NODES_PER_CONNECTION}",
            config.nodes_per_connection
        );
        let runtime =
            |name| Builder::new_multi_thread().worker_threads(1).thread_name(name).enable_all().build();
        let (network, work) = (runtime("network")?, runtime("work")?);
        let context = Arc::new(Context {
            credentials: Credentials::new(&config.ca)?,
            statistics: Statistics::default(),
            network: network.handle().clone(),
            work: work.handle().clone(),
            config,
        });
        let scenario = Scenario::new(&context)?;
        let fleet = Fleet { scenario, context, work, _network: network };
        fleet.within_timeout(fleet.scenario.grant_permissions())?;
        fleet.report();
        Ok(fleet)
    }

    /// Runs a phase. The result has `units`, the number of things that it worked on, or else `unfinished`.
    pub fn run(&self, phase: Phase) -> Value {
        self.within_timeout(self.scenario.run(phase))
            .unwrap_or_else(|error| json!({"unfinished": format!("{error:#}")}))
    }

    /// The latencies and failures since the last report.
    pub fn report(&self) -> Value {
        self.context.statistics.take_report()
    }

    fn within_timeout<T>(&self, action: impl Future<Output = Result<T>>) -> Result<T> {
        let timeout = self.context.config.phase_timeout;
        self.work.block_on(async {
            let result = tokio::time::timeout(timeout, action).await;
            result
                .map_err(|_| anyhow::anyhow!("after {timeout:?}, {}", self.context.statistics.describe()))?
        })
    }
}
