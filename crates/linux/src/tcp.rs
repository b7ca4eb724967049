//! TCP listeners and connections with keepalive. Without it, a watch or an exec session of a machine that
//! lost power would stay open until there is something to send.

use std::io;
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use nix::sys::socket::{Backlog, listen, setsockopt, sockopt};
use tokio::net::{TcpListener, TcpSocket, TcpStream, lookup_host};

/// Upstream's keepalive settings: the idle time in seconds before the first probe, the interval between
/// probes, and their number.
const KEEPALIVE_IDLE: u32 = 180;
const KEEPALIVE_IDLE_OUTBOUND: u32 = 30;
const INTERVAL: u32 = 15;
const PROBES: u32 = 9;
/// The delay before the next address is tried in parallel (Happy Eyeballs, RFC 8305).
const HEAD_START: Duration = Duration::from_millis(300);

/// Binds a listener with keepalive. On Linux, accepted sockets inherit the listener's options.
pub async fn bind(address: SocketAddr) -> io::Result<TcpListener> {
    let listener = TcpListener::bind(address).await?;
    // As in Go. With tokio's 128, nodes that reconnect together would wait seconds for a retransmitted SYN.
    listen(&listener, Backlog::MAXALLOWABLE)?;
    keep_alive(&listener, KEEPALIVE_IDLE)?;
    Ok(listener)
}

/// Connects to whichever address of the host responds first, with Nagle's algorithm off. A control plane's
/// name may have one address per machine, and a machine that is down may not respond at all.
pub async fn connect(host: &str, port: u16) -> io::Result<TcpStream> {
    first(lookup_host((host, port)).await?.map(dial).collect()).await
}

async fn dial(address: SocketAddr) -> io::Result<TcpStream> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    keep_alive(&socket, KEEPALIVE_IDLE_OUTBOUND)?;
    socket.set_nodelay(true)?;
    socket.connect(address).await
}

/// Starts the attempts in order, and returns the first success or the last failure.
async fn first<T>(attempts: Vec<impl Future<Output = io::Result<T>>>) -> io::Result<T> {
    let mut failure = io::Error::other("the name has no address");
    let mut begun = FuturesUnordered::new();
    for attempt in attempts {
        begun.push(attempt);
        match tokio::time::timeout(HEAD_START, begun.next()).await {
            Ok(Some(Ok(made))) => return Ok(made),
            Ok(Some(Err(error))) => failure = error,
            Ok(None) | Err(_) => {}
        }
    }
    while let Some(ended) = begun.next().await {
        match ended {
            Ok(made) => return Ok(made),
            Err(error) => failure = error,
        }
    }
    Err(failure)
}

fn keep_alive(socket: &impl AsFd, silence: u32) -> io::Result<()> {
    setsockopt(socket, sockopt::TcpKeepIdle, &silence)?;
    setsockopt(socket, sockopt::TcpKeepInterval, &INTERVAL)?;
    setsockopt(socket, sockopt::TcpKeepCount, &PROBES)?;
    setsockopt(socket, sockopt::KeepAlive, &true)?;
    Ok(())
}

/// Whether no interface of this machine has the address.
pub fn is_foreign(address: std::net::IpAddr) -> bool {
    std::net::UdpSocket::bind((address, 0))
        .is_err_and(|error| error.kind() == std::io::ErrorKind::AddrNotAvailable)
}

#[cfg(test)]
mod tests {
    use nix::sys::socket::getsockopt;

    use super::*;

    #[tokio::test]
    async fn both_ends_are_kept_alive() {
        let listener = bind(SocketAddr::from(([127, 0, 0, 1], 0))).await.unwrap();
        let dialled = connect("127.0.0.1", listener.local_addr().unwrap().port()).await.unwrap();
        let (accepted, _) = listener.accept().await.unwrap();
        for (end, silence) in [(accepted, KEEPALIVE_IDLE), (dialled, KEEPALIVE_IDLE_OUTBOUND)] {
            assert!(getsockopt(&end, sockopt::KeepAlive).unwrap());
            assert_eq!(getsockopt(&end, sockopt::TcpKeepIdle).unwrap(), silence);
            assert_eq!(getsockopt(&end, sockopt::TcpKeepInterval).unwrap(), INTERVAL);
            assert_eq!(getsockopt(&end, sockopt::TcpKeepCount).unwrap(), PROBES);
        }
    }

    async fn after(seconds: u64, outcome: Result<u8, &'static str>) -> io::Result<u8> {
        tokio::time::sleep(Duration::from_secs(seconds)).await;
        outcome.map_err(io::Error::other)
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_address_hides_no_other() {
        let attempts = vec![after(127, Ok(1)), after(0, Err("refused")), after(1, Ok(3))];
        assert_eq!(first(attempts).await.unwrap(), 3);
        assert_eq!(first(vec![after(2, Ok(1)), after(0, Err("refused"))]).await.unwrap(), 1);
        assert_eq!(first(vec![after(2, Err("refused"))]).await.unwrap_err().to_string(), "refused");
    }
}
