//! The TCP side of a connection.

use std::io;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use socket2::{SockRef, TcpKeepalive};
use tokio::net::{TcpStream, lookup_host};

/// How long an address is waited for before the next is tried beside it (RFC 8305).
const HEAD_START: Duration = Duration::from_millis(300);
/// After so long a silence the kernel asks whether the peer is still there, and as often from then on.
const SILENCE: Duration = Duration::from_secs(30);

/// Connects to whichever address of the host answers. The name of a control plane may have one for each machine, and
/// one that is down may say nothing at all.
pub(super) async fn connect(host: &str, port: u16) -> io::Result<TcpStream> {
    let attempts: Vec<_> = lookup_host((host, port)).await?.map(TcpStream::connect).collect();
    let stream = first(attempts).await?;
    stream.set_nodelay(true)?;
    // HTTP/1.1 has no pings: who reads an answer would wait for ever for a server that has lost its power.
    SockRef::from(&stream)
        .set_tcp_keepalive(&TcpKeepalive::new().with_time(SILENCE).with_interval(SILENCE))?;
    Ok(stream)
}

/// Begins them in their order, and answers the first success, or the last failure.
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

#[cfg(test)]
mod tests {
    use super::*;

    async fn after(seconds: u64, outcome: Result<u8, &'static str>) -> io::Result<u8> {
        tokio::time::sleep(Duration::from_secs(seconds)).await;
        outcome.map_err(io::Error::other)
    }

    #[tokio::test]
    async fn a_connection_is_kept_alive() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let stream = connect("127.0.0.1", listener.local_addr().unwrap().port()).await.unwrap();
        assert!(SockRef::from(&stream).keepalive().unwrap());
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_address_hides_no_other() {
        let attempts = vec![after(127, Ok(1)), after(0, Err("refused")), after(1, Ok(3))];
        assert_eq!(first(attempts).await.unwrap(), 3);
        assert_eq!(first(vec![after(2, Ok(1)), after(0, Err("refused"))]).await.unwrap(), 1);
        assert_eq!(first(vec![after(2, Err("refused"))]).await.unwrap_err().to_string(), "refused");
    }
}
