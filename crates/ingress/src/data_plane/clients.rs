//! Shares the limits among clients. No client is limited while there is capacity, since one address may be a
//! proxy or a NAT for many users. At the limit, the largest client loses connections, idle ones first.

use std::collections::{BTreeMap, HashMap};
use std::net::{IpAddr, Ipv6Addr};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_util::sync::CancellationToken;

use super::activity::Activity;
use crate::lock;

/// A connection that has been idle for less may be about to send a request.
const GRACE: Duration = Duration::from_secs(1);
/// How soon a connection that waits for capacity looks again for one to shed.
const RETRY: Duration = Duration::from_millis(100);

/// What a connection is doing.
pub struct Usage {
    /// Only whole request heads and pieces of bodies count, so headers that trickle in do not.
    pub activity: Activity,
    /// Those in progress.
    pub requests: AtomicUsize,
    /// It carries a WebSocket, or TLS that is passed through.
    pub is_tunnel: AtomicBool,
    /// Closes the connection at once.
    pub shed: CancellationToken,
}

#[derive(Default)]
struct Client {
    connections: BTreeMap<u64, Arc<Usage>>,
    /// Those in progress on all its connections.
    requests: Arc<AtomicUsize>,
}

pub struct Clients {
    limit: usize,
    pub permits: Arc<Semaphore>,
    by_address: Mutex<HashMap<IpAddr, Client>>,
    next_id: AtomicU64,
}

/// A connection's share of the limit.
pub struct Admission {
    pub usage: Arc<Usage>,
    client_requests: Arc<AtomicUsize>,
    clients: Arc<Clients>,
    address: IpAddr,
    id: u64,
    _permit: OwnedSemaphorePermit,
}

/// A machine with IPv6 can use every address of its /64.
pub fn client_key(address: IpAddr) -> IpAddr {
    match address {
        IpAddr::V4(_) => address,
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() & (u128::MAX << 64)).into(),
    }
}

/// An open connection, as [`plan`] sees it.
struct Candidate {
    client: IpAddr,
    client_connections: usize,
    is_idle: bool,
    silence: Duration,
}

#[derive(Debug, PartialEq, Eq)]
enum Decision {
    /// With the index of the connection.
    Shed(usize),
    Refuse,
    Wait,
}

/// Decides how a new connection of `newcomer` gets in at the limit. Pure.
///
/// Only a client with more than half of the limit loses connections that are new or in use.
fn plan(open: &[Candidate], newcomer: IpAddr, limit: usize) -> Decision {
    let is_dominant = |it: &Candidate| it.client_connections > limit / 2;
    let all = open.iter().enumerate();
    let idle = all.clone().filter(|(_, it)| it.is_idle && (it.silence >= GRACE || is_dominant(it)));
    if let Some((index, _)) = idle.max_by_key(|(_, it)| (it.client_connections, it.silence)) {
        return Decision::Shed(index);
    }
    match all.filter(|(_, it)| is_dominant(it)).max_by_key(|(_, it)| it.silence) {
        // If it waited, so would all that are behind it in the listen queue.
        Some((_, it)) if it.client == newcomer => Decision::Refuse,
        Some((index, _)) => Decision::Shed(index),
        None => Decision::Wait,
    }
}

impl Clients {
    pub fn new(limit: usize) -> Clients {
        let permits = Arc::new(Semaphore::new(limit));
        Clients { limit, permits, by_address: Mutex::default(), next_id: AtomicU64::new(0) }
    }

    /// `None` if the connection is refused.
    pub async fn admit(self: &Arc<Self>, address: IpAddr) -> Option<Admission> {
        let address = client_key(address);
        let permit = loop {
            if let Ok(permit) = self.permits.clone().try_acquire_owned() {
                break permit;
            }
            if self.shed_for(address) == Decision::Refuse {
                return None;
            }
            if let Ok(permit) = tokio::time::timeout(RETRY, self.permits.clone().acquire_owned()).await {
                break permit.ok()?;
            }
        };
        let usage = Arc::new(Usage {
            activity: Activity::new(),
            requests: AtomicUsize::new(0),
            is_tunnel: AtomicBool::new(false),
            shed: CancellationToken::new(),
        });
        let id = self.next_id.fetch_add(1, Relaxed);
        let client_requests = self.insert(address, id, usage.clone());
        Some(Admission { usage, client_requests, clients: self.clone(), address, id, _permit: permit })
    }

    fn shed_for(&self, newcomer: IpAddr) -> Decision {
        let by_address = lock(&self.by_address);
        let (mut open, mut usages) = (Vec::new(), Vec::new());
        for (address, client) in by_address.iter() {
            for usage in client.connections.values().filter(|usage| !usage.shed.is_cancelled()) {
                open.push(Candidate {
                    client: *address,
                    client_connections: client.connections.len(),
                    is_idle: usage.requests.load(Relaxed) == 0 && !usage.is_tunnel.load(Relaxed),
                    silence: usage.activity.silence(),
                });
                usages.push(usage);
            }
        }
        let decision = plan(&open, newcomer, self.limit);
        if let Decision::Shed(index) = decision {
            usages[index].shed.cancel();
        }
        decision
    }

    /// Returns the client's count of requests.
    fn insert(&self, address: IpAddr, id: u64, usage: Arc<Usage>) -> Arc<AtomicUsize> {
        let mut by_address = lock(&self.by_address);
        let client = by_address.entry(address).or_default();
        client.connections.insert(id, usage);
        client.requests.clone()
    }

    fn remove(&self, address: IpAddr, id: u64) {
        let mut by_address = lock(&self.by_address);
        let Some(client) = by_address.get_mut(&address) else { return };
        client.connections.remove(&id);
        if client.connections.is_empty() {
            by_address.remove(&address);
        }
    }
}

impl Admission {
    /// Counts the connection for the client that a balancer has named. It must not have had a request.
    pub fn move_to(&mut self, address: IpAddr) {
        self.clients.remove(self.address, self.id);
        self.address = client_key(address);
        self.client_requests = self.clients.insert(self.address, self.id, self.usage.clone());
    }

    /// Returns whether the client may have another request in progress. With HTTP/2, a few connections could
    /// take all, so an eighth of the limit is left to other clients.
    pub fn begin_request(&self) -> bool {
        self.usage.activity.touch();
        self.usage.requests.fetch_add(1, Relaxed);
        self.client_requests.fetch_add(1, Relaxed) < self.clients.limit - self.clients.limit / 8
    }

    /// Returns whether it was the connection's last.
    pub fn end_request(&self) -> bool {
        self.usage.activity.touch();
        self.client_requests.fetch_sub(1, Relaxed);
        self.usage.requests.fetch_sub(1, Relaxed) == 1
    }
}

impl Drop for Admission {
    fn drop(&mut self) {
        self.clients.remove(self.address, self.id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_largest_client_loses_connections_and_idle_ones_go_first() {
        let address = |client: u8| IpAddr::from([192, 0, 2, client]);
        // A connection is its client, `-` if it is idle or `+` if it is in use, and its seconds of silence.
        for (connections, newcomer, expect) in [
            ("a-2 a-3 b-9 c+9", b'd', Decision::Shed(1)),
            ("a-2 a-3 b-9 c+9", b'a', Decision::Shed(1)),
            ("a+1 a+2 a+3 b-1", b'a', Decision::Shed(3)),
            ("a+1 a+2 a-0 b-9", b'b', Decision::Shed(2)),
            ("a+1 a+5 a+3 b-0", b'b', Decision::Shed(1)),
            ("a+1 a+5 a+3 b-0", b'a', Decision::Refuse),
            ("a+1 a+5 b+3 c-0", b'd', Decision::Wait),
        ] {
            let open = Vec::from_iter(connections.split(' ').map(str::as_bytes).map(|word| Candidate {
                client: address(word[0]),
                client_connections: connections.matches(char::from(word[0])).count(),
                is_idle: word[1] == b'-',
                silence: Duration::from_secs((word[2] - b'0').into()),
            }));
            assert_eq!(plan(&open, address(newcomer), 4), expect, "{connections}");
        }
    }

    #[test]
    fn an_ipv6_network_is_one_client() {
        let [first, second, other] =
            ["2001:db8::1", "2001:db8::f:2", "2001:db8:0:1::1"].map(|it| client_key(it.parse().unwrap()));
        assert!(first == second && first != other);
    }
}
