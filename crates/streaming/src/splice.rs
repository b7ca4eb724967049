//! Proxies an upgraded connection byte for byte, whatever its protocol.

use std::pin::pin;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, copy, sink, split};
use tokio::time::timeout;

use super::spdy;
use super::tail::{DRAIN_TIMEOUT, IdleDetector};

/// The read size: one TLS record.
const BLOCK: usize = 16 << 10;
/// After the client closes, the backend has this long to close too. Closing at once could lose data in
/// flight.
const LINGER: Duration = Duration::from_secs(30);

/// Copies bytes in both directions until one side has closed and the other has received its data. These
/// protocols usually end with an abrupt close, so that is not an error.
pub async fn serve<C, B>(client: C, backend: B)
where
    C: AsyncRead + AsyncWrite + Unpin,
    B: AsyncRead + AsyncWrite + Unpin,
{
    let ((mut from_client, mut to_client), (mut from_backend, mut to_backend)) =
        (split(client), split(backend));
    let lull = &IdleDetector::default();
    let mut up = pin!(async move {
        if carry_up(&mut from_client, &mut to_backend, lull).await.is_err() {
            // The backend has stopped reading, but a slow client has not yet received all its output.
            let _ = copy(&mut from_client, &mut sink()).await;
        }
        to_backend
    });
    let mut down = pin!(async move {
        let is_there = carry_down(&mut from_backend, &mut to_client, lull).await.is_ok();
        (to_client, if is_there { DRAIN_TIMEOUT } else { LINGER })
    });
    tokio::select! {
        biased;
        to_backend = &mut up => linger(to_backend, down, LINGER).await,
        (to_client, time) = &mut down => linger(to_client, up, time).await,
    }
}

/// Copies until `from` ends, cleanly or not. Fails if a write to `to` fails.
async fn carry_down<R, W>(from: &mut R, to: &mut W, lull: &IdleDetector) -> std::io::Result<()>
where
    R: AsyncRead + Unpin,
    W: AsyncWrite + Unpin,
{
    let mut block = vec![0; BLOCK];
    while let Ok(length @ 1..) = lull.during(from.read(&mut block)).await {
        to.write_all(&block[..length]).await?;
        to.flush().await?;
    }
    Ok(())
}

/// As [`carry_down`], but holds back a SPDY ping until the backend is idle or more data follows. Bytes that
/// only look like a ping are delayed, but unchanged.
async fn carry_up<R, W>(from: &mut R, to: &mut W, lull: &IdleDetector) -> std::io::Result<()>
where
    R: AsyncRead + Unpin,
    W: AsyncWrite + Unpin,
{
    let mut block = vec![0; BLOCK];
    while let Ok(mut length @ 1..) = from.read(&mut block).await {
        if spdy::is_ping(&block[..length]) {
            length += tokio::select! {
                biased;
                () = lull.comes() => 0,
                more = from.read(&mut block[length..]) => more.unwrap_or(0),
            };
        }
        to.write_all(&block[..length]).await?;
        to.flush().await?;
    }
    Ok(())
}

/// Shuts down writing to one side, and waits for that side to close.
async fn linger<W: AsyncWrite + Unpin>(mut to: W, rest: impl Future, time: Duration) {
    let both = async {
        let _ = tokio::join!(to.shutdown(), rest);
    };
    let _ = timeout(time, both).await;
}

#[cfg(test)]
mod tests {
    use tokio::io::duplex;
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn who_does_not_end_with_the_other_is_left() {
        for client_goes in [true, false] {
            let ((near, client), (far, backend)) = (duplex(1000), duplex(1000));
            let task = tokio::spawn(serve(near, far));
            let (mut goes, mut stays) = if client_goes { (client, backend) } else { (backend, client) };
            goes.write_all(b"bye").await.unwrap();
            drop(goes);
            let mut got = Vec::new();
            stays.read_to_end(&mut got).await.unwrap();
            assert_eq!(got, b"bye");
            timeout(2 * if client_goes { LINGER } else { DRAIN_TIMEOUT }, task).await.unwrap().unwrap();
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_that_dies_with_both_ways_full_is_not_waited_for() {
        let ((near, mut client), (far, mut backend)) = (duplex(1000), duplex(1000));
        let task = tokio::spawn(serve(near, far));
        client.write_all(&[0; 3000]).await.unwrap();
        backend.write_all(&[0; 3000]).await.unwrap();
        drop(client);
        timeout(LINGER * 2, task).await.unwrap().unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_may_talk_until_it_has_read_the_end() {
        let ((near, mut client), (far, _)) = (duplex(1000), duplex(1000));
        tokio::spawn(serve(near, far));
        sleep(Duration::from_secs(300)).await;
        client.write_all(b"ping").await.unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn a_ping_waits_until_the_backend_has_been_heard_out_or_more_comes() {
        let mut ping = Vec::new();
        spdy::Encoder::default().encode(&spdy::Frame::Ping { id: 1 }, &mut ping);
        for more in [&b""[..], b"^C"] {
            let ((near, mut client), (far, mut backend)) = (duplex(1000), duplex(100_000));
            tokio::spawn(serve(near, far));
            backend.write_all(&[7; 5000]).await.unwrap();
            client.write_all(&ping).await.unwrap();
            assert!(timeout(LINGER, backend.read_u8()).await.is_err());
            match more {
                b"" => drop(client.read_exact(&mut [0; 5000]).await),
                _ => client.write_all(more).await.unwrap(),
            }
            let mut got = vec![0; ping.len() + more.len()];
            timeout(LINGER, backend.read_exact(&mut got)).await.unwrap().unwrap();
            assert_eq!(got, [&ping, more].concat());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_client_that_pings_gets_all() {
        let ((near, mut client), (far, mut backend)) = (duplex(1000), duplex(100_000));
        tokio::spawn(serve(near, far));
        backend.write_all(&[7; 50_000]).await.unwrap();
        drop(backend);
        client.write_all(b"ping").await.unwrap();
        sleep(LINGER * 2).await;
        let mut got = Vec::new();
        client.read_to_end(&mut got).await.unwrap();
        assert_eq!(got.len(), 50_000);
    }
}
