//! A client for the etcd v3 API, the counterpart of `clientv3`. It works with upstream's servers and
//! Corten's.
//!
//! [`Client`] provides the generated stubs of `proto` over one shared [`Channel`]. Calls wait until a member
//! is reachable, so give them a deadline with [`within`].

mod channel;
mod endpoint;
mod snapshot;
mod tls;
mod watch;

use std::time::Duration;

use tonic::{Code, Response, Status};

pub use channel::Channel;
pub use snapshot::save_snapshot;
pub use tls::{Tls, unverified};
pub use watch::{Progress, Watcher};

use crate::proto::etcdserverpb::auth_client::AuthClient;
use crate::proto::etcdserverpb::cluster_client::ClusterClient;
use crate::proto::etcdserverpb::kv_client::KvClient;
use crate::proto::etcdserverpb::lease_client::LeaseClient;
use crate::proto::etcdserverpb::maintenance_client::MaintenanceClient;
use crate::proto::etcdserverpb::watch_client::WatchClient;
use crate::proto::etcdserverpb::{LeaseKeepAliveRequest, LeaseKeepAliveResponse};
use crate::proto::health::health_client::HealthClient;

/// An error in creating a client.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{0}")]
    Config(String),
    #[error("{doing}")]
    Tls {
        doing: String,
        #[source]
        source: Box<dyn std::error::Error + Send + Sync>,
    },
}

impl Error {
    fn tls(doing: impl Into<String>, source: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> Self {
        Error::Tls { doing: doing.into(), source: source.into() }
    }
}

/// How to reach a cluster.
#[derive(Debug, Clone)]
pub struct Config {
    /// `http://host:port`, `https://host:port`, `unix://path` or `unixs://path`. A bare `host:port` uses TLS
    /// if anything is set in `tls`. The client uses one endpoint at a time, and fails over to the others.
    pub endpoints: Vec<String>,
    pub tls: Tls,
    /// User name and password.
    pub user: Option<(String, String)>,
    /// The timeout for one endpoint, after which the next is tried.
    pub connect_timeout: Duration,
    /// The idle time after which a connection in use is pinged, and the timeout of that ping. At least ten
    /// seconds.
    pub keep_alive: Duration,
    pub keep_alive_timeout: Duration,
}

impl Default for Config {
    fn default() -> Self {
        Config {
            endpoints: Vec::new(),
            tls: Tls::default(),
            user: None,
            connect_timeout: Duration::from_secs(2),
            keep_alive: Duration::from_secs(10),
            keep_alive_timeout: Duration::from_secs(6),
        }
    }
}

/// A handle to a cluster; a clone shares its connection.
#[derive(Clone)]
pub struct Client {
    channel: Channel,
}

macro_rules! services {
    ($($(#[$about:meta])* $name:ident: $client:ident;)*) => {
        impl Client {
            $($(#[$about])* pub fn $name(&self) -> $client<Channel> {
                $client::new(self.channel.clone())
                    .max_decoding_message_size(usize::MAX)
                    .max_encoding_message_size(usize::MAX)
            })*
        }
    };
}

services! {
    kv: KvClient;
    watch: WatchClient;
    lease: LeaseClient;
    cluster: ClusterClient;
    maintenance: MaintenanceClient;
    auth: AuthClient;
    /// gRPC's health service.
    health: HealthClient;
}

impl Client {
    /// Creates a client, which connects on its first call. Must be called inside a tokio runtime.
    ///
    /// # Errors
    /// An endpoint is invalid, or the certificates cannot be read or used.
    pub fn new(config: Config) -> Result<Client, Error> {
        Ok(Client { channel: Channel::new(config)? })
    }

    /// A client without TLS or user.
    pub fn at(endpoint: impl Into<String>) -> Result<Client, Error> {
        Client::new(Config { endpoints: vec![endpoint.into()], ..Config::default() })
    }

    /// Fetches the configured user's token now, instead of on the first call.
    ///
    /// # Errors
    /// The server's error, if it rejects the name and password.
    pub async fn authenticate(&self) -> Result<(), Status> {
        self.channel.token().await.map(drop)
    }

    /// Renews a lease. The response has its TTL in seconds, or 0 if the lease does not exist.
    pub async fn keep_alive(&self, id: i64) -> Result<LeaseKeepAliveResponse, Status> {
        match self.keep_alive_once(id).await {
            Err(status) if self.channel.forget_stale_token(status.message()) => {
                self.keep_alive_once(id).await
            }
            result => result,
        }
    }

    async fn keep_alive_once(&self, id: i64) -> Result<LeaseKeepAliveResponse, Status> {
        let requests = futures::stream::iter([LeaseKeepAliveRequest { id }]);
        let mut responses = self.lease().lease_keep_alive(requests).await?.into_inner();
        let ended = || Status::unavailable("the stream ended without a response");
        responses.message().await?.ok_or_else(ended)
    }

    /// The error of the last attempt to connect, or `None` if it succeeded.
    pub fn failure(&self) -> Option<String> {
        self.channel.failure()
    }

    /// The number of connections opened so far. A stream stays on its connection after calls have moved to
    /// another.
    pub fn connections(&self) -> u64 {
        self.channel.connections()
    }

    /// Switches later calls to the next endpoint, if there are several. Use it when a stream shows that its
    /// member is partitioned. Calls that fail with `Unavailable` switch automatically.
    pub fn leave_member(&self) {
        self.channel.leave();
    }
}

/// Awaits a call's response, or fails with `DeadlineExceeded` after `limit`.
pub async fn within<T>(
    limit: Duration,
    call: impl Future<Output = Result<Response<T>, Status>>,
) -> Result<T, Status> {
    match tokio::time::timeout(limit, call).await {
        Ok(result) => result.map(Response::into_inner),
        Err(_) => Err(Status::deadline_exceeded("context deadline exceeded")),
    }
}

/// Formats an error as upstream's client does: etcd's own errors bare, others with their gRPC code.
pub fn error_text(status: &Status) -> String {
    let message = status.message();
    match status.code() {
        _ if message.starts_with("etcdserver: ") => message.to_owned(),
        Code::DeadlineExceeded => "context deadline exceeded".to_owned(),
        code => format!("rpc error: code = {code:?} desc = {message}"),
    }
}
