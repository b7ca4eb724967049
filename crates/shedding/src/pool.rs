//! Admits connections up to a capacity.

use std::net::{IpAddr, Ipv6Addr};
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::net::TcpListener;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep, timeout};

use crate::table::{Decision, Table};
use crate::{Stream, Usage, lock};

/// How soon a connection that waits for capacity looks again for one to shed, and the pause after a failed accept.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// The connections of one listener, or of several that share a capacity. Cheap to clone.
#[derive(Clone)]
pub struct Pool {
    capacity: usize,
    /// A connection that has been shed keeps its permit until it is closed.
    permits: Arc<Semaphore>,
    table: Arc<Mutex<Table>>,
    next_id: Arc<AtomicU64>,
}

/// A connection's place in a [`Pool`]. It must live as long as the connection's socket.
pub struct Admission {
    pub usage: Arc<Usage>,
    client_requests: Arc<AtomicUsize>,
    table: Arc<Mutex<Table>>,
    _permit: OwnedSemaphorePermit,
}

/// The client that an address belongs to. A machine with IPv6 can use every address of its /64.
pub fn client_key(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V4(address) => address.into(),
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() & (u128::MAX << 64)).into(),
    }
}

impl Pool {
    pub fn new(capacity: usize) -> Pool {
        let permits = Arc::new(Semaphore::new(capacity));
        Pool { capacity, permits, table: Arc::default(), next_id: Arc::default() }
    }

    pub fn capacity(&self) -> usize {
        self.capacity
    }

    /// The number of open connections.
    pub fn open(&self) -> usize {
        self.capacity - self.permits.available_permits()
    }

    /// Waits until all connections are closed. None is admitted in the meantime.
    pub async fn closed(&self) {
        drop(self.permits.acquire_many(u32::try_from(self.capacity).unwrap_or(u32::MAX)).await);
    }

    /// The next connection that is admitted, with `TCP_NODELAY`. If this is dropped, it closes at most one
    /// connection, which was waiting for capacity.
    pub async fn accept(&self, listener: &TcpListener) -> Stream {
        loop {
            match listener.accept().await {
                Ok((socket, peer)) => {
                    if let Some(admission) = self.admit(peer.ip()).await {
                        // It fails only if the peer is gone.
                        let _ = socket.set_nodelay(true);
                        return Stream::new(socket, peer, admission);
                    }
                }
                Err(error) => {
                    tracing::warn!(%error, "accepting a connection failed");
                    sleep(RETRY_INTERVAL).await;
                }
            }
        }
    }

    /// `None` if the connection is refused.
    pub async fn admit(&self, peer: IpAddr) -> Option<Admission> {
        self.admit_or_wait(client_key(peer), true).await
    }

    /// For datagrams, which must not hold up those behind them. It waits only for a connection that it has shed.
    pub async fn admit_now(&self, peer: IpAddr) -> Option<Admission> {
        self.admit_or_wait(client_key(peer), false).await
    }

    async fn admit_or_wait(&self, client: IpAddr, may_wait: bool) -> Option<Admission> {
        let permit = loop {
            if let Ok(permit) = self.permits.clone().try_acquire_owned() {
                break permit;
            }
            let decision = lock(&self.table).make_space(client, Instant::now());
            if decision == Decision::Refuse || (decision == Decision::Wait && !may_wait) {
                return None;
            }
            if let Ok(permit) = timeout(RETRY_INTERVAL, self.permits.clone().acquire_owned()).await {
                break permit.ok()?;
            }
        };
        let usage = Arc::new(Usage::new(self.next_id.fetch_add(1, Relaxed), Arc::downgrade(&self.table)));
        let client_requests = lock(&self.table).insert(client, usage.clone());
        Some(Admission { usage, client_requests, table: self.table.clone(), _permit: permit })
    }
}

impl Admission {
    /// Runs `serve` until it ends or is shed, and then gives up the place.
    pub fn run<F: Future>(self, serve: F) -> impl Future<Output = ()> + use<F> {
        let serve = self.usage.until_shed(serve);
        async move {
            serve.await;
            drop(self);
        }
    }

    /// Counts the connection for the client that a balancer has named. It must not have had a request.
    pub fn move_to(&mut self, peer: IpAddr) {
        let mut table = lock(&self.table);
        if let Some(usage) = table.remove(self.usage.id) {
            self.client_requests = table.insert(client_key(peer), usage);
        }
    }

    /// A counter that all connections of the client share, for a server that also limits requests.
    pub fn client_requests(&self) -> &AtomicUsize {
        &self.client_requests
    }
}

impl Drop for Admission {
    fn drop(&mut self) {
        lock(&self.table).remove(self.usage.id);
    }
}
