//! Port-forward sessions. Each forwarded connection has a channel for its data and one for its error.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::task::JoinSet;

use super::channel::Channel;
use super::{Io, Transport, spdy, websocket};
use crate::error::{Context as _, Error, Result};
use crate::sandbox::Sandbox;

pub const SPDY_PROTOCOLS: [&str; 2] = ["portforward.k8s.io", ""];
pub const WEBSOCKET_PROTOCOLS: [&str; 4] = [TUNNEL, "v4.channel.k8s.io", "v4.base64.channel.k8s.io", ""];
const TUNNEL: &str = "SPDY/3.1+portforward.k8s.io";

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const READ_BYTES: usize = 32 << 10;

pub struct Target {
    pub sandbox: Arc<Sandbox>,
    /// Only for numbered WebSocket channels. A SPDY stream names its port.
    pub ports: Vec<u16>,
}

pub fn parse_port(text: &str) -> Result<u16> {
    text.parse()
        .ok()
        .filter(|port| *port != 0)
        .ok_or_else(|| Error::invalid(format!("{text:?} is not a port")))
}

impl Target {
    pub(super) async fn serve(self, io: Io, transport: Transport, protocol: &str) {
        if transport == Transport::Spdy {
            return self.serve_spdy(io).await;
        }
        if protocol == TUNNEL {
            let (outer, inner) = tokio::io::duplex(READ_BYTES);
            tokio::join!(streaming::tunnel::serve(io, outer), self.serve_spdy(inner));
            return;
        }
        let count = u8::try_from(2 * self.ports.len()).unwrap_or(0);
        let (channels, traffic) = websocket::serve(io, protocol, count).await;
        let (mut channels, mut connections) = (channels.into_iter(), JoinSet::new());
        for port in self.ports {
            let Some((data, error)) = channels.next().zip(channels.next()) else { break };
            let sandbox = self.sandbox.clone();
            connections.spawn(async move {
                for channel in [&data, &error] {
                    channel.output.send(port.to_le_bytes().to_vec()).await;
                }
                forward(sandbox, Ok(port), data, error).await;
            });
        }
        tokio::join!(traffic, connections.join_all());
    }

    async fn serve_spdy(&self, io: impl AsyncRead + AsyncWrite) {
        let (mut acceptor, traffic) = spdy::serve(io);
        let session = async move {
            let (mut unpaired, mut connections) = (BTreeMap::new(), JoinSet::new());
            while let Some((headers, channel)) = acceptor.next().await {
                while connections.try_join_next().is_some() {}
                unpaired.retain(|_, other: &mut Channel| !other.closed.is_cancelled());
                let header = |name: &str| headers.get(name).cloned().unwrap_or_default();
                let Some(other) = unpaired.remove(&header("requestid")) else {
                    unpaired.insert(header("requestid"), channel);
                    continue;
                };
                let (data, error) =
                    if header("streamtype") == "data" { (channel, other) } else { (other, channel) };
                connections.spawn(forward(self.sandbox.clone(), parse_port(&header("port")), data, error));
            }
            connections.join_all().await;
        };
        tokio::join!(traffic, session);
    }
}

async fn forward(sandbox: Arc<Sandbox>, port: Result<u16>, mut data: Channel, error: Channel) {
    let Channel { output: errors, closed: errors_closed, .. } = error;
    let id = sandbox.id.clone();
    let connected = match port {
        Ok(port) => linux::run_blocking(move || connect(&sandbox, port))
            .await
            .context(format_args!("error forwarding port {port} to pod {id}")),
        Err(error) => Err(error),
    };
    match connected {
        Ok(socket) => copy(socket, &mut data).await,
        Err(error) => drop(errors.send(error.to_string()).await),
    }
    data.output.finish().await;
    errors.finish().await;
    data.closed.cancel();
    errors_closed.cancel();
}

/// Ends when the pod closes the connection, or the client resets it.
async fn copy(mut socket: TcpStream, data: &mut Channel) {
    let (mut from, mut to) = socket.split();
    let up = async {
        while let Some(bytes) = data.input.recv().await {
            // The pod may still have something to say.
            let _ = to.write_all(&bytes).await;
        }
        let _ = to.shutdown().await;
        data.closed.cancelled().await;
    };
    let down = async {
        let mut block = vec![0; READ_BYTES];
        while let Ok(length @ 1..) = from.read(&mut block).await {
            if !data.output.send(block[..length].to_vec()).await {
                return;
            }
        }
    };
    let stuck = async {
        data.closed.cancelled().await;
        tokio::time::sleep(CONNECT_TIMEOUT).await;
    };
    tokio::select! {
        () = up => {}
        () = down => {}
        () = stuck => {}
    }
}

/// Connects to the pod's `localhost`, first over IPv4.
fn connect(sandbox: &Sandbox, port: u16) -> Result<TcpStream> {
    sandbox.check_ready()?;
    let to = |ip: IpAddr| std::net::TcpStream::connect_timeout(&(ip, port).into(), CONNECT_TIMEOUT);
    let connect =
        || to(Ipv4Addr::LOCALHOST.into()).or_else(|error| to(Ipv6Addr::LOCALHOST.into()).map_err(|_| error));
    let socket = match sandbox.namespaces.network() {
        Some(path) => linux::netns::Namespace::open(&path)?.run(connect)?,
        None => connect(),
    };
    let socket = socket.and_then(|socket| {
        socket.set_nodelay(true)?;
        socket.set_nonblocking(true)?;
        TcpStream::from_std(socket)
    });
    socket.context(format_args!("failed to connect to localhost:{port}"))
}
