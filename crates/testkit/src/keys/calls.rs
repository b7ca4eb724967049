//! Closed-loop load on an etcd: each client waits for its response before the next call.

use std::net::SocketAddr;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use bytes::Bytes;
use etcd::proto::etcdserverpb::request_op::Request;
use etcd::proto::etcdserverpb::{RangeRequest, RequestOp, TxnRequest};
use tokio::task::JoinSet;
use tree::{Value, json};

use super::connection::{Connection, Method, framed};
use super::{key, put};
use crate::usage::{cpu_time, micros, quantile};

/// The timeout of a run.
const TIMEOUT: Duration = Duration::from_secs(1200);
/// More clients than this share connections, as a program's goroutines do.
const CONNECTIONS: usize = 100;
/// Unmeasured calls that warm up client and server.
const WARM_UP: usize = 1000;
/// Keys that one transaction of [`fill`] sets.
const KEYS_PER_TRANSACTION: usize = 100;

/// The number of clients, operations and keys.
#[derive(Clone, clap::Args)]
pub struct Load {
    /// Server processes whose CPU time is measured
    #[arg(long)]
    pub pid: Vec<u32>,
    #[arg(long, default_value_t = 64)]
    pub clients: usize,
    #[arg(long, default_value_t = 20_000)]
    pub operations: usize,
    /// Number of keys, used round-robin
    #[arg(long, default_value_t = 10_000)]
    pub among: usize,
}

/// Builds the n-th request message.
type Operation = Arc<dyn Fn(usize) -> Bytes + Send + Sync>;

/// Puts single keys.
pub async fn puts(servers: &[SocketAddr], load: &Load) -> Result<Value> {
    let among = load.among.max(1);
    measured(servers, Method::Put, Arc::new(move |n| framed(&put(n % among, n))), load).await
}

/// Reads single keys linearizably, with a stride that visits every key.
pub async fn reads(servers: &[SocketAddr], load: &Load) -> Result<Value> {
    let among = load.among.max(1);
    fill(servers, among).await?;
    let read = move |n: usize| {
        framed(&RangeRequest { key: key(n.wrapping_mul(7919) % among), ..RangeRequest::default() })
    };
    measured(servers, Method::Range, Arc::new(read), load).await
}

/// A transaction that sets these keys.
pub fn transaction(keys: Range<usize>, round: usize) -> TxnRequest {
    let put = |number| RequestOp { request: Some(Request::RequestPut(put(number, round))) };
    TxnRequest { success: keys.map(put).collect(), ..TxnRequest::default() }
}

/// Puts `count` keys in batched transactions.
pub async fn fill(servers: &[SocketAddr], count: usize) -> Result<Value> {
    let keys = move |n: usize| n * KEYS_PER_TRANSACTION..((n + 1) * KEYS_PER_TRANSACTION).min(count);
    let operation: Operation = Arc::new(move |n| framed(&transaction(keys(n), 0)));
    let connections = connect(servers, 8).await?;
    let begin = Instant::now();
    round(connections, Method::Txn, &operation, 0..count.div_ceil(KEYS_PER_TRANSACTION)).await?;
    Ok(json!({"keys": count, "seconds": begin.elapsed().as_secs_f64()}))
}

async fn measured(
    servers: &[SocketAddr],
    method: Method,
    operation: Operation,
    load: &Load,
) -> Result<Value> {
    let Load { pid, clients, operations, .. } = load;
    let used = || pid.iter().map(|pid| cpu_time(*pid)).sum::<Result<Duration>>();
    let connections = connect(servers, *clients).await?;
    let connections = round(connections, method, &operation, 0..WARM_UP).await?.0;
    let (before, begin) = (used()?, Instant::now());
    let numbers = WARM_UP..WARM_UP + operations;
    let (_, mut taken) = round(connections, method, &operation, numbers).await?;
    let (elapsed, used) = (begin.elapsed(), used()?.saturating_sub(before));
    taken.sort_unstable();
    Ok(json!({
        "clients": clients,
        "operations": operations,
        "perSecond": *operations as f64 / elapsed.as_secs_f64(),
        "p50Micros": quantile(&taken, 0.5),
        "p99Micros": quantile(&taken, 0.99),
        "slowestMicros": quantile(&taken, 1.0),
        "serverMicrosPerOperation": used.as_secs_f64() * 1e6 / (*operations).max(1) as f64,
    }))
}

/// One handle per client, spread round-robin over the servers.
async fn connect(servers: &[SocketAddr], clients: usize) -> Result<Vec<Connection>> {
    let mut connections = Vec::new();
    for server in servers.iter().cycle().take(clients.clamp(1, CONNECTIONS)) {
        connections.push(Connection::open(*server).await?);
    }
    Ok(connections.iter().cycle().take(clients.max(1)).cloned().collect())
}

/// Runs the numbered operations, shared among all clients.
///
/// # Returns
/// The clients' connections, and the latency of each call in microseconds.
async fn round(
    connections: Vec<Connection>,
    method: Method,
    operation: &Operation,
    numbers: Range<usize>,
) -> Result<(Vec<Connection>, Vec<u32>)> {
    let next = Arc::new(AtomicUsize::new(numbers.start));
    let mut clients = JoinSet::new();
    for mut connection in connections {
        let (next, operation, end) = (Arc::clone(&next), Arc::clone(operation), numbers.end);
        clients.spawn(async move {
            let mut taken = Vec::new();
            loop {
                let number = next.fetch_add(1, Ordering::Relaxed);
                if number >= end {
                    return Ok::<_, anyhow::Error>((connection, taken));
                }
                let message = operation(number);
                let begin = Instant::now();
                connection.call(method, message).await?;
                taken.push(micros(begin.elapsed()));
            }
        });
    }
    let all = async {
        let (mut connections, mut taken) = (Vec::new(), Vec::new());
        while let Some(client) = clients.join_next().await {
            let (connection, mut of_one) = client.context("a client")??;
            connections.push(connection);
            taken.append(&mut of_one);
        }
        Ok((connections, taken))
    };
    tokio::time::timeout(TIMEOUT, all).await.context("the load did not end in time")?
}
