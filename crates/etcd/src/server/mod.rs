//! The etcd server: all gRPC services of the v3 API, the JSON gateway and the HTTP endpoints, on one port.
//!
//! Start with [`Server`], the state that all calls share. `call` routes requests. `kv`, `watch`, `lease`,
//! `cluster`, `maintenance` and `auth` are the services, `queues` has `Lock` and `Election`, and `health` and
//! `metrics` are the endpoints. `grpc` is the framing, `errors` has the texts that clients match on, and
//! `gateway` serves the same calls as JSON.
//!
//! The server depends only on [`Store`], whatever is behind it. Users, roles and alarms are settings of the
//! store. **Invariant.** If a call has several errors, it fails with the one that etcd would report.

mod alarm;
mod auth;
mod call;
mod cluster;
mod compaction;
mod config;
mod connection;
mod errors;
mod gateway;
mod grpc;
mod health;
mod kv;
mod lag;
mod lease;
mod maintenance;
mod metrics;
mod operations;
mod pings;
mod queues;
pub(crate) mod txn;
mod url_authority;
mod watch;

use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use http::HeaderMap;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

pub use auth::{TokenConfigError, Tokens};
pub use compaction::{Compaction, RetentionError};
pub use config::Config;
pub use connection::{Listener, Tls};

use crate::proto::etcdserverpb::ResponseHeader;
use crate::store::Store;
use crate::v2::V2;
use auth::Rules;
pub(crate) use grpc::Status;
use metrics::Metrics;

/// The version reported to clients: the etcd release whose API is served.
pub const VERSION: &str = "3.6.9";
/// The cluster version.
pub const CLUSTER_VERSION: &str = "3.6.0";

/// etcd's default `--election-timeout`.
const ELECTION: Duration = Duration::from_secs(1);
/// After this many election timeouts without a leader, streams that require one are closed.
const MAX_ELECTIONS_WITHOUT_LEADER: u32 = 3;

/// The server's wall clock, randomness and blocking threads.
#[derive(Clone)]
pub struct World {
    /// The Unix time in seconds.
    pub seconds: Arc<dyn Fn() -> u64 + Send + Sync>,
    /// Fills a buffer with random bytes, which are used as secrets.
    pub random: Arc<Random>,
    /// Runs slow work on a blocking thread.
    pub spawn_blocking: Arc<dyn Fn(Work) + Send + Sync>,
}

pub type Work = Box<dyn FnOnce() + Send>;
pub type Random = dyn Fn(&mut [u8]) + Send + Sync;

impl World {
    /// Runs `work` on a blocking thread. Returns `None` if it panicked.
    async fn wait<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> Option<T> {
        let (sender, receiver) = tokio::sync::oneshot::channel();
        // The caller may have stopped waiting.
        (self.spawn_blocking)(Box::new(move || drop(sender.send(work()))));
        receiver.await.ok()
    }
}

/// Serves one store. Clones share the server.
#[derive(Clone)]
pub struct Server(Arc<State>);

struct State {
    store: Store,
    config: Config,
    tokens: Tokens,
    world: World,
    rules: ArcSwap<Rules>,
    metrics: Metrics,
    v2: Option<V2>,
    /// There has been no leader for a while.
    leaderless: tokio::sync::watch::Sender<bool>,
}

/// The client of a call.
#[derive(Clone)]
struct Caller {
    headers: HeaderMap,
    /// The common name of the verified client certificate, if such names count as users.
    common_name: Option<Arc<str>>,
}

impl Server {
    pub fn new(store: Store, config: Config, tokens: Tokens, world: World) -> Self {
        let rules = ArcSwap::from_pointee(Rules::new(&store.view().settings));
        let (metrics, leaderless) = (Metrics::default(), tokio::sync::watch::Sender::new(false));
        let seconds = Arc::clone(&world.seconds);
        let now = Arc::new(move || i64::try_from(seconds()).unwrap_or(0).saturating_mul(1_000_000_000));
        let v2 = config.v2.then(|| V2::new(store.clone(), now));
        Server(Arc::new(State { store, config, tokens, world, rules, metrics, v2, leaderless }))
    }

    /// Serves connections until `shutdown`, then drains the calls in flight. `tls` is called for each
    /// handshake.
    pub async fn serve(&self, listener: impl Into<Listener>, tls: Option<Tls>, shutdown: CancellationToken) {
        connection::serve(self.clone(), listener.into(), tls, false, shutdown).await;
    }

    /// Like [`Server::serve`], but serves only health, metrics and the version, because such a port is often
    /// unauthenticated.
    pub async fn serve_health_and_metrics(
        &self,
        listener: TcpListener,
        tls: Option<Tls>,
        shutdown: CancellationToken,
    ) {
        connection::serve(self.clone(), listener.into(), tls, true, shutdown).await;
    }

    /// Serves one connection that the caller has accepted, like those of [`Server::serve`] without TLS.
    pub async fn serve_connection(
        &self,
        stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
        shutdown: CancellationToken,
    ) {
        connection::serve_one(self.clone(), Box::new(stream), shutdown).await;
    }

    /// Runs the background tasks until `shutdown`: automatic compaction and the quota alarm.
    pub async fn upkeep(&self, shutdown: CancellationToken) {
        let v2 = async {
            match self.v2() {
                Some(v2) => v2.run(shutdown.clone()).await,
                None => std::future::pending().await,
            }
        };
        let work =
            async { tokio::join!(self.compact_by_itself(), self.lift_alarms(), self.watch_leader(), v2) };
        tokio::select! {
            biased;
            () = shutdown.cancelled() => {}
            ((), (), (), ()) = work => {}
        }
    }

    fn store(&self) -> &Store {
        &self.0.store
    }

    fn config(&self) -> &Config {
        &self.0.config
    }

    fn world(&self) -> &World {
        &self.0.world
    }

    fn tokens(&self) -> &Tokens {
        &self.0.tokens
    }

    fn v2(&self) -> Option<&V2> {
        self.0.v2.as_ref()
    }

    fn metrics(&self) -> &Metrics {
        &self.0.metrics
    }

    /// The current users, roles and alarms.
    fn rules(&self) -> Arc<Rules> {
        let settings = &self.store().shared().view.load().settings;
        let rules = self.0.rules.load();
        if rules.are_of(settings) {
            return Arc::clone(&rules);
        }
        let rules = Arc::new(Rules::new(settings));
        self.0.rules.store(Arc::clone(&rules));
        rules
    }

    /// Becomes true when there has been no leader for some time.
    fn leaderless(&self) -> tokio::sync::watch::Receiver<bool> {
        self.0.leaderless.subscribe()
    }

    /// Checks for a leader once per election timeout, as etcd does. Never returns.
    async fn watch_leader(&self) {
        let mut missed = 0;
        loop {
            let leader = self.store().status().leader;
            missed = if leader == 0 { missed + 1 } else { 0 };
            self.0.leaderless.send_if_modified(|leaderless| {
                std::mem::replace(leaderless, missed >= MAX_ELECTIONS_WITHOUT_LEADER)
                    != (missed >= MAX_ELECTIONS_WITHOUT_LEADER)
            });
            tokio::time::sleep(ELECTION).await;
        }
    }

    /// The response header for a revision.
    fn header_at(&self, revision: i64) -> Option<ResponseHeader> {
        let status = self.store().status();
        Some(ResponseHeader {
            cluster_id: status.cluster_id,
            member_id: status.member_id,
            revision,
            raft_term: status.raft_term,
        })
    }

    fn header(&self) -> Option<ResponseHeader> {
        self.header_at(self.store().revision())
    }
}
