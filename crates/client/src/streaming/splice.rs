//! An upgraded connection that is passed on byte by byte, whatever is spoken inside.

use std::pin::pin;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, copy, sink, split};
use tokio::time::timeout;

/// Read at once: a record of TLS.
const BLOCK: usize = 16 << 10;
/// When one side has ended, the other has this long to end, too. Closed at once, what is on its way could be lost.
const LINGER: Duration = Duration::from_secs(30);

/// Carries bytes both ways until one side has ended and the other has what it said. An end without a word is how these
/// protocols usually stop, so it is an end like any other.
pub async fn serve<C, B>(client: C, backend: B)
where
    C: AsyncRead + AsyncWrite + Unpin,
    B: AsyncRead + AsyncWrite + Unpin,
{
    let ((mut from_client, mut to_client), (mut from_backend, mut to_backend)) =
        (split(client), split(backend));
    let mut up = pin!(async move {
        if carry(&mut from_client, &mut to_backend).await.is_err() {
            // The backend takes nothing more, but a slow client has not got all that it said.
            let _ = copy(&mut from_client, &mut sink()).await;
        }
        to_backend
    });
    let mut down = pin!(async move {
        let _ = carry(&mut from_backend, &mut to_client).await;
        to_client
    });
    tokio::select! {
        biased;
        to_backend = &mut up => linger(to_backend, down).await,
        to_client = &mut down => linger(to_client, up).await,
    }
}

/// Until `from` has ended, in whatever way; fails if `to` takes no more.
async fn carry<R, W>(from: &mut R, to: &mut W) -> std::io::Result<()>
where
    R: AsyncRead + Unpin,
    W: AsyncWrite + Unpin,
{
    let mut block = vec![0; BLOCK];
    while let Ok(length @ 1..) = from.read(&mut block).await {
        to.write_all(&block[..length]).await?;
        to.flush().await?;
    }
    Ok(())
}

/// Tells a side of the end, and waits for its own.
async fn linger<W: AsyncWrite + Unpin>(mut to: W, rest: impl Future) {
    let both = async {
        let _ = tokio::join!(to.shutdown(), rest);
    };
    let _ = timeout(LINGER, both).await;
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
            timeout(LINGER * 2, task).await.unwrap().unwrap();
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
