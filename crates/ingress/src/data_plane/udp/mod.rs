//! Relays the datagrams of UDPRoutes. Each flow has a session: a socket of its own, connected to one endpoint.
//!
//! **Invariant:** no datagram that the proxy has sent starts a session, and only a client's datagrams keep one
//! alive. So a forged datagram causes neither a loop through the proxy nor an endless stream.

mod sessions;
mod socket;

use std::cell::RefCell;
use std::collections::{HashMap, HashSet};
use std::hash::{DefaultHasher, Hash, Hasher as _};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::AsRawFd as _;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use nix::errno::Errno;
use nix::sys::socket::{MsgFlags, recv, send, setsockopt, sockopt};
use shedding::Activity;
use tokio::io::Interest;
use tokio::net::UdpSocket;
use tokio::time::Instant;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::{State, forward};
use crate::lock;
use crate::model::{Endpoint, Route, ServicePort, Table};
use sessions::SessionTable;
use socket::Flow;
pub use socket::PortSocket;

const MAX_DATAGRAM_SIZE: usize = 64 << 10;
/// No reply can go to port 0. Echo, daytime, quote of the day, chargen and time reply to anything, so one of them
/// and a backend would keep each other busy for ever.
const REFUSED_SOURCE_PORTS: [u16; 6] = [0, 7, 13, 17, 19, 37];
/// How long new sessions avoid an endpoint whose port was closed.
const FAILURE_PAUSE: Duration = Duration::from_secs(10);
/// How long a stop waits for the replies to the last datagrams.
const DRAIN_TIME: Duration = Duration::from_secs(1);

thread_local! {
    /// Shared, so that a session holds no buffer while it waits.
    static REPLY: RefCell<Vec<u8>> = RefCell::new(vec![0; MAX_DATAGRAM_SIZE]);
}

/// A session's connection to its endpoint.
struct Upstream {
    socket: UdpSocket,
    source: SocketAddr,
    target: ServicePort,
    endpoint: SocketAddr,
    /// The client's.
    activity: Activity,
}

struct Session {
    upstream: Arc<Upstream>,
    /// The last list of the target's endpoints that had this session's.
    endpoints: Mutex<Arc<[Endpoint]>>,
    /// For replies while the proxy stops.
    _port: Arc<PortSocket>,
    _stops_task: DropGuard,
}

/// The sessions of all ports.
pub struct Sessions {
    table: SessionTable<Session>,
    /// The addresses of their sockets.
    sources: HashSet<SocketAddr>,
    /// Endpoints, each with the time until which it is avoided.
    avoided: HashMap<SocketAddr, Instant>,
}

impl Sessions {
    pub fn new(limit: usize) -> Sessions {
        Sessions { table: SessionTable::new(limit), sources: HashSet::new(), avoided: HashMap::new() }
    }

    fn insert(&mut self, flow: Flow, session: Session) {
        self.remove(flow);
        self.sources.insert(session.upstream.source);
        if let Some(displaced) = self.table.insert(flow, session) {
            self.sources.remove(&displaced.upstream.source);
        }
    }

    fn remove(&mut self, flow: Flow) {
        if let Some(session) = self.table.remove(&flow) {
            self.sources.remove(&session.upstream.source);
        }
    }

    /// Leaves a later session of the flow alone.
    fn end(&mut self, flow: Flow, upstream: &Arc<Upstream>, is_refused: bool) {
        if is_refused {
            let now = Instant::now();
            self.avoided.retain(|_, until| *until > now);
            self.avoided.insert(upstream.endpoint, now + FAILURE_PAUSE);
        }
        if self.table.get(&flow).is_some_and(|session| Arc::ptr_eq(&session.upstream, upstream)) {
            self.remove(flow);
        }
    }

    /// Whether the proxy has sent the datagram: to an endpoint, or as a reply.
    fn is_own(&self, flow: Flow) -> bool {
        self.sources.contains(&flow.client)
            || self.table.get(&Flow { client: flow.local, local: flow.client }).is_some()
    }
}

impl Session {
    /// Whether the route still leads to its endpoint.
    fn is_current(&self, table: &Table, route: &Route) -> bool {
        let Upstream { target, endpoint, .. } = &*self.upstream;
        let is_backend = route.backends.iter().any(|it| it.weight > 0 && it.target.as_ref() == Some(target));
        let Some(endpoints) = table.endpoints(target).filter(|_| is_backend) else { return false };
        let mut checked = lock(&self.endpoints);
        let is_listed =
            Arc::ptr_eq(&checked, &endpoints) || endpoints.iter().any(|it| it.address == *endpoint);
        if is_listed {
            *checked = endpoints;
        }
        is_listed
    }
}

/// Ends a port's sessions when it is closed, since they hold its socket.
struct OpenPort<'a>(&'a State, u16);

impl Drop for OpenPort<'_> {
    fn drop(&mut self) {
        let OpenPort(state, number) = *self;
        if !state.stop.is_cancelled() {
            let mut sessions = lock(&state.udp);
            for flow in Vec::from_iter(sessions.table.flows().filter(|flow| flow.local.port() == number)) {
                sessions.remove(flow);
            }
        }
    }
}

/// Serves the route of the port `number`.
pub async fn serve(state: Arc<State>, port: PortSocket, number: u16) {
    let _open = OpenPort(&state, port.address.port());
    let (port, mut buffer) = (Arc::new(port), vec![0; MAX_DATAGRAM_SIZE]);
    loop {
        match port.receive(&mut buffer).await {
            Ok(Some((length, flow))) => relay(&state, &port, number, flow, &buffer[..length]),
            Ok(None) => {}
            Err(error) => tracing::debug!("receiving a datagram on port {number}: {error}"),
        }
    }
}

/// Relays the last replies, and ends all sessions.
pub async fn drain(state: &State) {
    if !lock(&state.udp).sources.is_empty() {
        tokio::time::sleep(DRAIN_TIME).await;
    }
    *lock(&state.udp) = Sessions::new(0);
}

fn relay(state: &Arc<State>, port: &Arc<PortSocket>, number: u16, flow: Flow, datagram: &[u8]) {
    // A send reports that an earlier datagram was refused, and does not send this one.
    for _ in 0..2 {
        let Some(upstream) = upstream(state, port, number, flow) else { return };
        upstream.activity.touch();
        match send(upstream.socket.as_raw_fd(), datagram, MsgFlags::empty()) {
            Err(Errno::ECONNREFUSED) => lock(&state.udp).end(flow, &upstream, true),
            Err(error) => return tracing::debug!("sending a datagram to {}: {error}", upstream.endpoint),
            Ok(_) => return,
        }
    }
}

/// Finds or starts the flow's session. `None` if its datagram is dropped.
fn upstream(state: &Arc<State>, port: &Arc<PortSocket>, number: u16, flow: Flow) -> Option<Arc<Upstream>> {
    let (table, mut sessions) = (state.routing.table(), lock(&state.udp));
    if REFUSED_SOURCE_PORTS.contains(&flow.client.port()) || sessions.is_own(flow) {
        return None;
    }
    let route = table.udp_route(number);
    let is_current = |session: &&Session| route.as_ref().is_some_and(|it| session.is_current(&table, it));
    if let Some(upstream) = sessions.table.get(&flow).filter(is_current).map(|it| it.upstream.clone()) {
        sessions.table.touch(flow);
        return Some(upstream);
    }
    sessions.remove(flow);
    // By the flow, so that it finds the same endpoint after a pause or a restart.
    let route = route?;
    let (target, _) = forward::backend_at(&route, hash(flow))?;
    let (endpoints, now) = (table.endpoints(target)?, Instant::now());
    let is_usable = |endpoint: &SocketAddr| sessions.avoided.get(endpoint).is_none_or(|until| *until <= now);
    let endpoint =
        endpoints.iter().map(|it| it.address).max_by_key(|it| (is_usable(it), hash((flow, it))))?;
    let log = |error: &io::Error| tracing::debug!("connecting to {endpoint} for {}: {error}", route.source);
    let upstream = Arc::new(connect(state, target, endpoint).inspect_err(log).ok()?);
    let stop = CancellationToken::new();
    let replies = relay_replies(state.clone(), Arc::downgrade(port), flow, upstream.clone());
    tokio::spawn(stop.clone().run_until_cancelled_owned(replies));
    let (endpoints, _port, _stops_task) = (Mutex::new(endpoints), port.clone(), stop.drop_guard());
    sessions.insert(flow, Session { upstream: upstream.clone(), endpoints, _port, _stops_task });
    Some(upstream)
}

/// The same in every process of one build.
fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

/// Connects with the source address and priority by which NetworkPolicy knows the Ingress.
fn connect(state: &State, target: &ServicePort, endpoint: SocketAddr) -> io::Result<Upstream> {
    let any =
        if endpoint.is_ipv4() { IpAddr::V4(Ipv4Addr::UNSPECIFIED) } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = std::net::UdpSocket::bind((state.config.source_address(endpoint).unwrap_or(any), 0))?;
    if let Some(priority) = state.config.priority {
        setsockopt(&socket, sockopt::Priority, &priority)?;
    }
    socket.connect(endpoint)?;
    socket.set_nonblocking(true)?;
    let (source, socket) = (socket.local_addr()?, UdpSocket::from_std(socket)?);
    Ok(Upstream { socket, source, target: target.clone(), endpoint, activity: Activity::new() })
}

async fn relay_replies(state: Arc<State>, port: Weak<PortSocket>, flow: Flow, upstream: Arc<Upstream>) {
    let relay_one = || {
        REPLY.with_borrow_mut(|buffer| {
            let length = recv(upstream.socket.as_raw_fd(), buffer, MsgFlags::empty())?;
            if let Some(port) = port.upgrade() {
                port.reply(flow, &buffer[..length]);
            }
            io::Result::Ok(())
        })
    };
    let until_refused = async {
        loop {
            // Other errors, such as a smaller MTU on the path, concern one datagram.
            let result = upstream.socket.async_io(Interest::READABLE | Interest::ERROR, relay_one).await;
            if result.is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused) {
                break;
            }
        }
    };
    // Two minutes, as RFC 4787 asks of a NAT.
    let timeout = state.config.limits.client_timeout * 2;
    let is_refused = tokio::select! {
        biased;
        () = upstream.activity.stalled(timeout, || timeout) => false,
        () = until_refused => true,
    };
    lock(&state.udp).end(flow, &upstream, is_refused);
}
