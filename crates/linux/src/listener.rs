//! A port whose connections notice that their peer is gone. Else a watch or a shell of a machine that has lost its power would
//! stay for as long as there is nothing to tell it.

use std::io;
use std::net::SocketAddr;

use nix::sys::socket::{setsockopt, sockopt};
use tokio::net::TcpListener;

/// As upstream: after so many seconds of silence the peer is asked, so many seconds apart, so many times.
const SILENCE: u32 = 180;
const INTERVAL: u32 = 15;
const PROBES: u32 = 9;

/// Linux gives the options of a listening socket to all that it accepts.
pub async fn bind(address: SocketAddr) -> io::Result<TcpListener> {
    let listener = TcpListener::bind(address).await?;
    setsockopt(&listener, sockopt::TcpKeepIdle, &SILENCE)?;
    setsockopt(&listener, sockopt::TcpKeepInterval, &INTERVAL)?;
    setsockopt(&listener, sockopt::TcpKeepCount, &PROBES)?;
    setsockopt(&listener, sockopt::KeepAlive, &true)?;
    Ok(listener)
}

#[cfg(test)]
mod tests {
    use nix::sys::socket::getsockopt;
    use tokio::net::TcpStream;

    use super::*;

    #[tokio::test]
    async fn what_is_accepted_is_kept_alive() {
        let listener = bind(SocketAddr::from(([127, 0, 0, 1], 0))).await.unwrap();
        let _client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (accepted, _) = listener.accept().await.unwrap();
        assert!(getsockopt(&accepted, sockopt::KeepAlive).unwrap());
        assert_eq!(getsockopt(&accepted, sockopt::TcpKeepIdle).unwrap(), SILENCE);
        assert_eq!(getsockopt(&accepted, sockopt::TcpKeepInterval).unwrap(), INTERVAL);
        assert_eq!(getsockopt(&accepted, sockopt::TcpKeepCount).unwrap(), PROBES);
    }
}
