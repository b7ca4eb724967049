//! An HTTP/2 connection that is opened again when it breaks. It uses `h2` without hyper, which would pass each
//! request through two more tasks.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Result;
use bytes::Bytes;
use h2::client::SendRequest;
use http::uri::Authority;
use rustls::ClientConfig;
use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio::sync::Mutex;
use tokio_rustls::TlsConnector;

use super::Context;
use super::statistics::lock;

/// Go's.
const STREAM_WINDOW: u32 = 4 << 20;
const CONNECTION_WINDOW: u32 = 1 << 30;
const DIAL_TIMEOUT: Duration = Duration::from_secs(30);
/// It does not grow, so all nodes return within this time of their server.
const REDIAL_DELAY: Duration = Duration::from_secs(1);

pub struct Connection {
    pub context: Arc<Context>,
    /// It reads and writes the socket.
    pub runtime: Handle,
    tls: Arc<ClientConfig>,
    /// Locked while dialing, so that requests wait for one attempt.
    state: Mutex<State>,
    times: std::sync::Mutex<Times>,
}

#[derive(Clone, Copy)]
pub struct Times {
    /// When it dialed again after a server had last refused it.
    pub outage_end: Instant,
    /// The end of its last handshake.
    pub established: Instant,
}

struct State {
    /// An index into the servers, modulo their number.
    server: usize,
    open: Option<(SendRequest<Bytes>, Authority)>,
}

impl Connection {
    pub fn new(
        context: &Arc<Context>,
        runtime: &Handle,
        tls: Arc<ClientConfig>,
        server: usize,
    ) -> Arc<Connection> {
        let (state, now) = (Mutex::new(State { server, open: None }), Instant::now());
        let times = Times { outage_end: now, established: now }.into();
        Arc::new(Connection { context: context.clone(), runtime: runtime.clone(), tls, state, times })
    }

    pub fn times(&self) -> Times {
        *lock(&self.times)
    }

    /// A handle for one request, and the server that it goes to. Waits until one can be reached.
    pub async fn sender(&self) -> (SendRequest<Bytes>, Authority) {
        let mut state = self.state.lock().await;
        loop {
            if let Some((sender, authority)) = state.open.clone()
                && let Ok(sender) = sender.ready().await
            {
                return (sender, authority);
            }
            let servers = &self.context.config.servers;
            let address = servers[state.server % servers.len()];
            let dialed = self.runtime.spawn(dial(address, self.tls.clone())).await;
            match dialed.unwrap_or_else(|error| Err(error.into())) {
                Ok(open) => (state.open, lock(&self.times).established) = (Some(open), Instant::now()),
                Err(error) => {
                    self.context.statistics.record_failure(|| format!("connecting to {address}: {error:#}"));
                    (state.server, state.open) = (state.server + 1, None);
                    if error
                        .downcast_ref::<io::Error>()
                        .is_some_and(|error| error.kind() == io::ErrorKind::ConnectionRefused)
                    {
                        lock(&self.times).outage_end = Instant::now() + REDIAL_DELAY;
                    }
                    tokio::time::sleep(REDIAL_DELAY).await;
                }
            }
        }
    }
}

async fn dial(address: SocketAddr, tls: Arc<ClientConfig>) -> Result<(SendRequest<Bytes>, Authority)> {
    let handshakes = async {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        let stream = TlsConnector::from(tls).connect(address.ip().into(), stream).await?;
        let mut builder = h2::client::Builder::new();
        builder.initial_window_size(STREAM_WINDOW).initial_connection_window_size(CONNECTION_WINDOW);
        let (sender, connection) = builder.enable_push(false).handshake(stream).await?;
        // Its errors surface in its requests.
        tokio::spawn(connection);
        Ok((sender, address.to_string().parse()?))
    };
    tokio::time::timeout(DIAL_TIMEOUT, handshakes).await?
}
