//! Connections, accepted or dialled, that notice that their peer is gone. Else a watch or a shell of a machine that has lost its power would
//! stay for as long as there is nothing to tell it.

use std::io;
use std::net::SocketAddr;
use std::os::fd::AsFd;

use nix::sys::socket::{setsockopt, sockopt};
use tokio::net::{TcpListener, TcpSocket, TcpStream};

/// As upstream: after so many seconds of silence the peer is asked, so many seconds apart, so many times.
const SILENCE: u32 = 180;
const SILENCE_IF_DIALLED: u32 = 30;
const INTERVAL: u32 = 15;
const PROBES: u32 = 9;

/// Linux gives the options of a listening socket to all that it accepts.
pub async fn bind(address: SocketAddr) -> io::Result<TcpListener> {
    let listener = TcpListener::bind(address).await?;
    keep_alive(&listener, SILENCE)?;
    Ok(listener)
}

/// A connection to somebody else's port.
pub async fn dial(address: SocketAddr) -> io::Result<TcpStream> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    keep_alive(&socket, SILENCE_IF_DIALLED)?;
    socket.connect(address).await
}

fn keep_alive(socket: &impl AsFd, silence: u32) -> io::Result<()> {
    setsockopt(socket, sockopt::TcpKeepIdle, &silence)?;
    setsockopt(socket, sockopt::TcpKeepInterval, &INTERVAL)?;
    setsockopt(socket, sockopt::TcpKeepCount, &PROBES)?;
    setsockopt(socket, sockopt::KeepAlive, &true)?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use nix::sys::socket::getsockopt;

    use super::*;

    #[tokio::test]
    async fn both_ends_are_kept_alive() {
        let listener = bind(SocketAddr::from(([127, 0, 0, 1], 0))).await.unwrap();
        let dialled = dial(listener.local_addr().unwrap()).await.unwrap();
        let (accepted, _) = listener.accept().await.unwrap();
        for (end, silence) in [(accepted, SILENCE), (dialled, SILENCE_IF_DIALLED)] {
            assert!(getsockopt(&end, sockopt::KeepAlive).unwrap());
            assert_eq!(getsockopt(&end, sockopt::TcpKeepIdle).unwrap(), silence);
            assert_eq!(getsockopt(&end, sockopt::TcpKeepInterval).unwrap(), INTERVAL);
            assert_eq!(getsockopt(&end, sockopt::TcpKeepCount).unwrap(), PROBES);
        }
    }
}
