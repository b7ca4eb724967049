//! The reverse proxy. It faces the internet, so it has threads of its own, and [`Limits`] on what clients can hold.
//!
//! A connection goes through `connection`, and each of its requests through `request`, `filters` and
//! `forward`. Every request reads the table anew, so an update needs no connection to be closed.
//! Other protocols than HTTP go through `tcp` or `udp`.

mod access;
mod auth_cache;
mod backend_tls;
mod body;
mod canary;
mod client_certificate;
mod client_stream;
mod clients;
mod connection;
mod expiring_map;
mod external_auth;
mod filters;
mod forward;
mod framing;
mod headers;
mod health;
mod metrics;
mod origin;
mod pool;
mod rate_limit;
mod replacements;
mod request;
mod request_id;
mod socket;
mod tcp;
mod tls_front;
mod tunnel;
mod udp;
mod variables;

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::OwnedFd;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError, RwLock, RwLockReadGuard};
use std::time::Duration;

use apimachinery::clock::Clock;
use futures::FutureExt as _;
use rustls::sign::CertifiedKey;
use tasks::Tasks;
use tokio::net::TcpListener;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::{Semaphore, watch};
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::lock;
use crate::model::{ListenPort, PortProtocol, Table, TableUpdate};
pub use origin::FrontProxies;

/// In an HTTP/1 request or response. hyper's default of 100 is too few for the cookies of some applications.
const MAX_HEADERS: usize = 1000;

type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// Receives one line, with its line break, for each request.
pub type AccessLog = Arc<dyn Fn(&str) + Send + Sync>;

#[derive(Clone)]
pub struct Config {
    pub threads: usize,
    pub limits: Limits,
    /// The port in redirects to HTTPS.
    pub https_port: u16,
    pub front_proxies: FrontProxies,
    /// Whether responses for hosts with TLS get `Strict-Transport-Security`.
    pub hsts: bool,
    /// The socket priority of connections to backends, by which NetworkPolicy knows them.
    pub priority: Option<i32>,
    /// Their source address, for each IP family.
    pub source_addresses: watch::Receiver<Vec<IpAddr>>,
    pub access_log: Option<AccessLog>,
    pub clock: Arc<dyn Clock>,
}

impl Config {
    fn source_address(&self, backend: SocketAddr) -> Option<IpAddr> {
        self.source_addresses.borrow().iter().copied().find(|source| source.is_ipv4() == backend.is_ipv4())
    }
}

#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Of clients; at the limit, the largest client loses some. It also limits the requests in progress, and
    /// the idle connections to backends and the UDP sessions to half as many each.
    pub connections: usize,
    /// How long a client may take for its handshake and a request's headers, or be idle between requests.
    /// A UDP session lasts twice as long.
    pub client_timeout: Duration,
}

impl Limits {
    /// Leaves a quarter of the process's file descriptors to the rest of it.
    pub fn for_open_files(open_files: u64) -> Limits {
        Limits {
            connections: (open_files / 4).clamp(1, 4096) as usize,
            client_timeout: Duration::from_secs(60),
        }
    }
}

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("starting the proxy's threads: {0}")]
    Runtime(#[from] io::Error),
    #[error("setting up TLS: {0}")]
    Tls(String),
}

/// What the controller's updates change, and the proxy reads.
#[derive(Default)]
pub struct Routing {
    table: RwLock<Table>,
    metrics: metrics::Metrics,
    /// The responses to ACME's HTTP-01 challenges, by token.
    challenges: Mutex<HashMap<String, String>>,
}

impl Routing {
    pub fn apply(&self, update: TableUpdate) {
        self.metrics.set_sources(&update.sources);
        for (token, response) in &update.challenges {
            match response {
                Some(response) => lock(&self.challenges).insert(token.clone(), response.clone()),
                None => lock(&self.challenges).remove(token),
            };
        }
        self.table.write().unwrap_or_else(PoisonError::into_inner).apply(update);
    }

    #[cfg(test)]
    pub(crate) fn challenge(&self, token: &str) -> Option<String> {
        lock(&self.challenges).get(token).cloned()
    }

    /// In Prometheus' text format; empty while the proxy does not run.
    pub fn metrics(&self) -> String {
        self.metrics.render()
    }

    fn table(&self) -> RwLockReadGuard<'_, Table> {
        self.table.read().unwrap_or_else(PoisonError::into_inner)
    }
}

/// What all connections share.
struct State {
    config: Config,
    routing: Arc<Routing>,
    pool: pool::Pool,
    health: health::EndpointHealth,
    clients: Arc<clients::Clients>,
    requests: Arc<Semaphore>,
    udp: Mutex<udp::Sessions>,
    /// One password is hashed at a time.
    hashing: Arc<Semaphore>,
    rate_limiter: rate_limit::RateLimiter,
    auth_cache: external_auth::AuthCache,
    /// Seeds the choice of endpoints.
    turn: AtomicUsize,
    request_ids: request_id::RequestIds,
    /// Cancelled when the drain begins.
    stop: CancellationToken,
    /// The same, without a lock.
    is_draining: AtomicBool,
    /// Every connection holds the state, so this is dropped when the last one has ended.
    _drained: DropGuard,
}

/// The running proxy. Dropping it ends its threads and closes all its sockets.
pub struct DataPlane {
    state: Arc<State>,
    /// Self-signed, for hosts that have no certificate.
    default_certificate: Arc<CertifiedKey>,
    threads: Threads,
    drained: CancellationToken,
    tasks: Tasks,
}

/// `None` only while it is dropped.
struct Threads(Option<Runtime>);

impl Drop for Threads {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

impl DataPlane {
    /// Starts the threads, without a port.
    pub fn start(config: Config, routing: Arc<Routing>, tasks: &Tasks) -> Result<DataPlane, Error> {
        let default_certificate = tls_front::default_certificate().map_err(Error::Tls)?;
        let pool = pool::Pool::new(config.limits.connections.div_ceil(2)).map_err(Error::Tls)?;
        let runtime = Builder::new_multi_thread()
            .worker_threads(config.threads)
            .thread_name("ingress")
            .enable_all()
            .build()?;
        let drained = CancellationToken::new();
        let state = Arc::new(State {
            routing,
            pool,
            health: health::EndpointHealth::default(),
            clients: Arc::new(clients::Clients::new(config.limits.connections)),
            requests: Arc::new(Semaphore::new(config.limits.connections)),
            udp: Mutex::new(udp::Sessions::new(config.limits.connections.div_ceil(2))),
            hashing: Arc::new(Semaphore::new(1)),
            rate_limiter: rate_limit::RateLimiter::default(),
            auth_cache: external_auth::AuthCache::default(),
            turn: AtomicUsize::new(0),
            request_ids: request_id::RequestIds::default(),
            stop: CancellationToken::new(),
            is_draining: AtomicBool::new(false),
            _drained: drained.clone().drop_guard(),
            config,
        });
        state.routing.metrics.set_connections(state.clients.connections.clone());
        let (sweeper, tasks) = (state.clone(), tasks.until(state.stop.clone()));
        let _context = runtime.enter();
        tasks.vital("idle-connections", async move {
            loop {
                tokio::time::sleep(pool::IDLE_TIMEOUT).await;
                sweeper.pool.close_idle_connections();
                sweeper.health.remove_old_records();
                sweeper.rate_limiter.remove_expired();
                sweeper.auth_cache.remove_expired();
            }
        });
        Ok(DataPlane { state, default_certificate, threads: Threads(Some(runtime)), drained, tasks })
    }

    /// Serves the routes of `port` on a bound socket, until the guard is dropped; its connections stay open then.
    /// Another process may serve the socket too, so it is only ever closed, and never shut down.
    pub fn listen(&self, port: ListenPort, socket: OwnedFd) -> io::Result<DropGuard> {
        let _context = self.threads.0.as_ref().map(Runtime::enter);
        let (tasks, guard) = self.tasks.scoped();
        if port.protocol == PortProtocol::Udp {
            tasks.vital(
                "listener",
                udp::serve(self.state.clone(), udp::PortSocket::new(socket)?, port.number),
            );
            return Ok(guard);
        }
        let config =
            || tls_front::server_config(self.state.routing.clone(), port, self.default_certificate.clone());
        let tls = port.is_tls().then(config).transpose().map_err(io::Error::other)?;
        let socket = std::net::TcpListener::from(socket);
        socket.set_nonblocking(true)?;
        let accept = connection::accept(self.state.clone(), TcpListener::from_std(socket)?, port, tls);
        tasks.vital("listener", accept);
        Ok(guard)
    }

    /// Returns when one of the proxy's threads has run a task.
    pub fn ping(&self) -> impl Future<Output = ()> + use<> {
        let _context = self.threads.0.as_ref().map(Runtime::enter);
        let task = tokio::spawn(async {}.boxed());
        async move { drop(task.await) }
    }

    /// Closes the ports, and asks clients to connect anew. The future ends when all connections have.
    pub fn drain(self) -> impl Future<Output = ()> {
        let DataPlane { state, threads, drained, .. } = self;
        state.is_draining.store(true, Ordering::Relaxed);
        state.stop.cancel();
        async move {
            udp::drain(&state).await;
            drop(state);
            drained.cancelled().await;
            drop(threads);
        }
    }
}
