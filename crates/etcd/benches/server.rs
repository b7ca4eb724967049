//! Benchmarks the cost of a put and of a read over the network, on top of the store's own cost.
//!
//! `cargo bench -p etcd --bench server` starts a server in a child process, with its files in `TMPDIR`, and
//! prints calls per second and the server's CPU time per call. With `CORTEN_BENCH_LISTEN=127.0.0.1:2379` it
//! only serves on that address, for other tools to measure; the store is then in `CORTEN_BENCH_DIRECTORY`, if
//! set. It asserts nothing.

#![allow(clippy::disallowed_methods, reason = "a benchmark measures real time, with real threads")]

use std::io::{BufRead as _, BufReader};
use std::net::SocketAddr;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use etcd::Member;
use etcd::disk::RealDisk;
use etcd::proto::etcdserverpb::kv_client::KvClient;
use etcd::proto::etcdserverpb::{PutRequest, RangeRequest};
use etcd::raft::{self, Replica, Start};
use etcd::server::{Config, Server, Tokens, World};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;
use tonic::transport::{Channel, Endpoint};

/// The same allocator as the `corten` binary.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

const LISTEN: &str = "CORTEN_BENCH_LISTEN";
const DIRECTORY: &str = "CORTEN_BENCH_DIRECTORY";

fn main() {
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().expect("a runtime");
    match std::env::var(LISTEN) {
        Ok(address) => runtime.block_on(serve(&address)),
        Err(_) => runtime.block_on(measure()),
    }
}

/// Prints its address and serves until it is killed. The store is a single-member cluster, as in `corten
/// etcd`.
async fn serve(address: &str) {
    let given = std::env::var_os(DIRECTORY).map(std::path::PathBuf::from);
    let temporary = tempfile::tempdir().expect("a directory");
    let directory = given.as_deref().unwrap_or(temporary.path());
    let member = Member { id: 1, peer_urls: vec!["http://127.0.0.1:1".into()], ..Member::default() };
    let config = etcd::Config { cluster_id: 1, member: member.clone(), ..etcd::Config::default() };
    let raft = raft::Config { start: Start::Bootstrap(vec![member]), ..raft::Config::default() };
    let disk = Arc::new(RealDisk::new(directory));
    let (store, replica) = Replica::open(config, raft, disk, |_| {}).expect("opens");
    let clock = Instant::now();
    std::thread::spawn(move || replica.run(move || clock.elapsed()));
    let world = World {
        seconds: Arc::new(|| 0),
        random: Arc::new(|bytes| bytes.fill(0)),
        spawn_blocking: Arc::new(|work| drop(std::thread::spawn(work))),
    };
    let tokens = Tokens::parse("simple", Duration::from_secs(300)).expect("simple tokens");
    let server = Server::new(store, Config { quota_bytes: None, ..Config::default() }, tokens, world);
    let listener = TcpListener::bind(address).await.expect("a port");
    println!("{}", listener.local_addr().expect("an address"));
    server.serve(listener, None, CancellationToken::new()).await;
}

/// The server's process, which is stopped when the measurements end.
struct ServerProcess(Child);

impl Drop for ServerProcess {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

impl ServerProcess {
    /// CPU time in seconds.
    fn cpu_seconds(&self) -> f64 {
        let stat = std::fs::read_to_string(format!("/proc/{}/stat", self.0.id())).unwrap_or_default();
        let fields: Vec<&str> = stat.rsplit(')').next().unwrap_or_default().split_whitespace().collect();
        let ticks = |at: usize| fields.get(at).and_then(|field| field.parse::<f64>().ok()).unwrap_or(0.0);
        (ticks(11) + ticks(12)) / 100.0
    }
}

async fn measure() {
    let program = std::env::current_exe().expect("this program");
    let mut command = Command::new(program);
    let mut child = command.env(LISTEN, "127.0.0.1:0").stdout(Stdio::piped()).spawn().expect("starts");
    let mut line = String::new();
    BufReader::new(child.stdout.take().expect("its output")).read_line(&mut line).expect("an address");
    let served = ServerProcess(child);
    let address: SocketAddr = line.trim().parse().expect("an address");
    let value = Bytes::from(vec![b'v'; 1024]);
    for (what, clients, total) in
        [("puts", 1u64, 2_000u64), ("puts", 64, 50_000), ("puts", 1000, 50_000), ("reads", 64, 100_000)]
    {
        let next = Arc::new(AtomicU64::new(0));
        let mut ways = Vec::new();
        for _ in 0..clients.min(100) {
            let endpoint = Endpoint::from_shared(format!("http://{address}")).expect("an address");
            ways.push(KvClient::new(endpoint.connect().await.expect("connects")));
        }
        let (begin, used) = (Instant::now(), served.cpu_seconds());
        let tasks: Vec<_> = (0..clients as usize)
            .map(|n| {
                let (next, value, way) = (Arc::clone(&next), value.clone(), ways[n % ways.len()].clone());
                tokio::spawn(client(what == "puts", way, next, total, value))
            })
            .collect();
        for task in tasks {
            task.await.expect("a client");
        }
        let (took, used) = (begin.elapsed().as_secs_f64(), served.cpu_seconds() - used);
        println!(
            "{clients:4} clients: {:8.0} {what}/s, {:6.1} us of server CPU time each",
            total as f64 / took,
            used * 1e6 / total as f64
        );
    }
}

async fn client(puts: bool, mut way: KvClient<Channel>, next: Arc<AtomicU64>, total: u64, value: Bytes) {
    loop {
        let n = next.fetch_add(1, Ordering::Relaxed);
        if n >= total {
            return;
        }
        let key = Bytes::from(format!("key{:08}", n % 10_000));
        if puts {
            let put = PutRequest { key, value: value.clone(), ..Default::default() };
            way.put(put).await.expect("puts");
        } else {
            way.range(RangeRequest { key, ..Default::default() }).await.expect("reads");
        }
    }
}
