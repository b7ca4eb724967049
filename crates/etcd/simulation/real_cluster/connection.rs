//! The connection to one real member: a mirror for writes and watches, and a client for plain reads.

use std::time::Duration;

use etcd::Store;
use etcd::client::{self, Client};
use etcd::mirror::{Config, Mirror, MirrorError};
use tokio::task::JoinHandle;

use super::testbed::Result;

/// The retry interval for a member that is not ready.
const RETRY_DELAY: Duration = Duration::from_millis(500);

pub struct MemberConnection {
    pub number: u64,
    pub client: Client,
    state: State,
}

enum State {
    Opening(JoinHandle<(Store, Mirror)>),
    Open(Store, JoinHandle<std::result::Result<(), MirrorError>>),
    Closed,
}

impl MemberConnection {
    /// Must be called inside a tokio runtime.
    pub fn new(number: u64, config: client::Config) -> Result<MemberConnection> {
        let client = Client::new(config.clone())?;
        let opening = tokio::spawn(async move {
            loop {
                let (prefix, remote_prefix) = ("/k".to_owned(), "/k".to_owned());
                let config = Config { client: config.clone(), prefix, remote_prefix, memory: 1 << 30 };
                match Mirror::open(config).await {
                    Ok(opened) => return opened,
                    Err(_) => tokio::time::sleep(RETRY_DELAY).await,
                }
            }
        });
        Ok(MemberConnection { number, client, state: State::Opening(opening) })
    }

    /// Whether clients can use this connection. It connects in the background.
    ///
    /// # Errors
    /// The mirror has stopped, which must not happen while the member is in the cluster.
    pub async fn is_open(&mut self) -> Result<bool> {
        self.state = match std::mem::replace(&mut self.state, State::Closed) {
            State::Opening(opening) if opening.is_finished() => {
                let (store, mirror) = opening.await?;
                State::Open(store, tokio::spawn(mirror.run()))
            }
            State::Open(_, running) if running.is_finished() => {
                let ended = running.await?;
                return Err(format!("the mirror of member {} has stopped: {ended:?}", self.number).into());
            }
            state => state,
        };
        Ok(self.store().is_some())
    }

    pub fn store(&self) -> Option<&Store> {
        match &self.state {
            State::Open(store, _) => Some(store),
            _ => None,
        }
    }

    /// Closes the connection to a removed member. Pending requests get an error.
    pub fn close(&mut self) {
        match std::mem::replace(&mut self.state, State::Closed) {
            State::Opening(opening) => opening.abort(),
            State::Open(store, _) => store.stop(),
            State::Closed => {}
        }
    }
}
