//! A client for etcd's version 3: upstream's members and Corten's.
//!
//! [`Client`] gives the generated stubs of `proto` over one shared [`Channel`]. Calls wait until a member can be
//! reached, so give them a deadline: [`within`].

mod channel;
mod endpoint;
mod tls;
mod watch;

use std::time::Duration;

use tonic::{Response, Status};

pub use channel::Channel;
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

/// Why there is no client.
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
    /// `http://host:port`, `https://host:port`, `unix://path`, `unixs://path`; `host:port` speaks TLS if `tls` has
    /// anything in it. One is used at a time, the others when it fails.
    pub endpoints: Vec<String>,
    pub tls: Tls,
    /// Name and password.
    pub user: Option<(String, String)>,
    /// For one endpoint; then the next is tried.
    pub connect_timeout: Duration,
    /// Silence on a connection in use after which the member is asked whether it lives, and how long it has to say so.
    /// Not below ten seconds.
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
    /// Connects at the first call. Must be called within a tokio runtime.
    ///
    /// # Errors
    /// An endpoint that cannot be read; certificates that cannot be read or used.
    pub fn new(config: Config) -> Result<Client, Error> {
        Ok(Client { channel: Channel::new(config)? })
    }

    /// A client without TLS or user.
    pub fn at(endpoint: impl Into<String>) -> Result<Client, Error> {
        Client::new(Config { endpoints: vec![endpoint.into()], ..Config::default() })
    }

    /// Gets the token of the configured user now, and not with the first call.
    ///
    /// # Errors
    /// What the member says against name and password.
    pub async fn authenticate(&self) -> Result<(), Status> {
        self.channel.token().await.map(drop)
    }

    /// Lets a lease run its whole time again, and gives back that time in seconds: 0 when there is no such lease.
    pub async fn keep_alive(&self, id: i64) -> Result<LeaseKeepAliveResponse, Status> {
        match self.keep_alive_once(id).await {
            Err(status) if self.channel.forget_stale_token(status.message()) => {
                self.keep_alive_once(id).await
            }
            answer => answer,
        }
    }

    async fn keep_alive_once(&self, id: i64) -> Result<LeaseKeepAliveResponse, Status> {
        let requests = futures::stream::iter([LeaseKeepAliveRequest { id }]);
        let mut answers = self.lease().lease_keep_alive(requests).await?.into_inner();
        let ended = || Status::unavailable("the stream has ended without an answer");
        answers.message().await?.ok_or_else(ended)
    }

    /// Why no member could be reached when that was last tried; `None` when one was.
    pub fn failure(&self) -> Option<String> {
        self.channel.failure()
    }

    /// How many connections have been made. A stream stays on its own when calls have gone on to another.
    pub fn connections(&self) -> u64 {
        self.channel.connections()
    }

    /// Lets later calls go to the next endpoint, if there are several: for who learns from a stream that its member is
    /// cut off. Calls that are answered with `Unavailable` do so by themselves.
    pub fn leave_member(&self) {
        self.channel.leave();
    }
}

/// The answer of a call, or `DeadlineExceeded` after `limit`.
pub async fn within<T>(
    limit: Duration,
    call: impl Future<Output = Result<Response<T>, Status>>,
) -> Result<T, Status> {
    match tokio::time::timeout(limit, call).await {
        Ok(answer) => answer.map(Response::into_inner),
        Err(_) => Err(Status::deadline_exceeded("context deadline exceeded")),
    }
}
