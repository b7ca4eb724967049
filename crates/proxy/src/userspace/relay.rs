//! Listens on one port, and copies each client's traffic to and from an endpoint.

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use nix::sys::socket::{setsockopt, sockopt};
use shedding::{Pool, Stream, Usage};
use tasks::Tasks;
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use super::balancer::Balancer;
use crate::Protocol;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const CONNECT_ATTEMPTS: usize = 4;
/// The pause after an error such as the lack of file descriptors.
const ERROR_PAUSE: Duration = Duration::from_millis(100);
/// As the kernel's for a flow that is not a stream.
const UDP_IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// Per relay. Beyond that, the flow that has been idle longest is closed.
const MAX_UDP_FLOWS: usize = 1024;
const UDP_QUEUE_LENGTH: usize = 256;
const MAX_DATAGRAM: usize = 65_535;

#[derive(Clone, Default)]
struct SharedBalancer(Arc<Mutex<Balancer>>);

impl SharedBalancer {
    fn lock(&self) -> MutexGuard<'_, Balancer> {
        self.0.lock().unwrap_or_else(|poisoned| poisoned.into_inner())
    }
}

/// Dropping it closes the port. TCP connections continue.
pub struct Relay {
    pub address: SocketAddr,
    balancer: SharedBalancer,
    _task: AbortOnDropHandle<()>,
}

impl Relay {
    /// Listens on a free port. Each connection or flow takes a place in `pool`.
    pub async fn open(protocol: Protocol, ip: IpAddr, pool: Pool, tasks: &Tasks) -> io::Result<Relay> {
        let balancer = SharedBalancer::default();
        let (address, task) = if protocol == Protocol::Udp {
            let socket = UdpSocket::bind((ip, 0)).await?;
            (socket.local_addr()?, tasks.vital("relay", serve_udp(Arc::new(socket), balancer.clone(), pool)))
        } else {
            let listener = TcpListener::bind((ip, 0)).await?;
            (listener.local_addr()?, tasks.vital("relay", serve_tcp(listener, balancer.clone(), pool)))
        };
        Ok(Relay { address, balancer, _task: AbortOnDropHandle::new(task) })
    }

    pub fn balancer(&self) -> MutexGuard<'_, Balancer> {
        self.balancer.lock()
    }
}

async fn serve_tcp(listener: TcpListener, balancer: SharedBalancer, pool: Pool) {
    loop {
        let mut client = pool.accept(&listener).await;
        client.count_data_as_activity();
        let (from, balancer) = (client.peer(), balancer.clone());
        tokio::spawn(client.usage().until_shed(async move {
            if let Err(error) = relay_connection(client, from.ip(), balancer).await {
                tracing::debug!(%from, %error, "a proxied connection failed");
            }
        }));
    }
}

async fn relay_connection(mut client: Stream, from: IpAddr, balancer: SharedBalancer) -> io::Result<()> {
    let mut failed = Vec::new();
    let mut endpoint = loop {
        let target = balancer.lock().pick(from, &failed, Instant::now());
        let target =
            target.filter(|_| failed.len() < CONNECT_ATTEMPTS).ok_or(io::ErrorKind::ConnectionRefused)?;
        match timeout(CONNECT_TIMEOUT, TcpStream::connect(target)).await {
            Ok(Ok(stream)) => break stream,
            _ => failed.push(target),
        }
    };
    for stream in [client.socket(), &endpoint] {
        stream.set_nodelay(true)?;
        // A deleted pod does not close its connections.
        setsockopt(stream, sockopt::KeepAlive, &true)?;
    }
    tokio::io::copy_bidirectional(&mut client, &mut endpoint).await.map(drop)
}

/// One client's datagrams. Its task owns the socket to the endpoint, and exits when the flow is idle.
struct Flow {
    target: SocketAddr,
    datagrams: mpsc::Sender<Vec<u8>>,
    /// When the client last sent a datagram.
    used: Instant,
}

/// Allocates a buffer only once there is a datagram, so that an idle socket holds none.
async fn receive(socket: &UdpSocket) -> io::Result<(Vec<u8>, SocketAddr)> {
    loop {
        socket.readable().await?;
        let mut datagram = Vec::with_capacity(MAX_DATAGRAM);
        match socket.try_recv_buf_from(&mut datagram) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            received => return received.map(|(_, from)| (datagram.as_slice().to_vec(), from)),
        }
    }
}

async fn serve_udp(socket: Arc<UdpSocket>, balancer: SharedBalancer, pool: Pool) {
    let mut flows: HashMap<SocketAddr, Flow> = HashMap::new();
    loop {
        let Ok((datagram, client)) = receive(&socket).await else {
            sleep(ERROR_PAUSE).await;
            continue;
        };
        let is_usable =
            |flow: &Flow| !flow.datagrams.is_closed() && balancer.lock().serving.contains(&flow.target);
        let (target, datagrams) = match flows.remove(&client).filter(is_usable) {
            Some(flow) => (flow.target, flow.datagrams),
            None => {
                if flows.len() >= MAX_UDP_FLOWS {
                    let oldest = flows.iter().min_by_key(|(_, flow)| flow.used).map(|(client, _)| *client);
                    flows.retain(|client, flow| Some(*client) != oldest && !flow.datagrams.is_closed());
                }
                let target = balancer.lock().pick(client.ip(), &[], Instant::now());
                let Some(target) = target else { continue };
                let Some(admission) = pool.admit_now(client.ip()).await else { continue };
                let (sender, receiver) = mpsc::channel(UDP_QUEUE_LENGTH);
                let usage = admission.usage.clone();
                tokio::spawn(admission.run(relay_flow(socket.clone(), client, target, receiver, usage)));
                (target, sender)
            }
        };
        // A full queue drops the datagram, as a full socket buffer does.
        let _ = datagrams.try_send(datagram);
        flows.insert(client, Flow { target, datagrams, used: Instant::now() });
    }
}

async fn relay_flow(
    listener: Arc<UdpSocket>,
    client: SocketAddr,
    target: SocketAddr,
    mut datagrams: mpsc::Receiver<Vec<u8>>,
    usage: Arc<Usage>,
) -> io::Result<()> {
    let any: IpAddr =
        if target.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).await?;
    socket.connect(target).await?;
    loop {
        tokio::select! {
            biased;
            reply = receive(&socket) => listener.send_to(&reply?.0, client).await?,
            datagram = timeout(UDP_IDLE_TIMEOUT, datagrams.recv()) => match datagram {
                Ok(Some(datagram)) => socket.send(&datagram).await?,
                _ => return Ok(()),
            },
        };
        usage.activity.touch();
    }
}
