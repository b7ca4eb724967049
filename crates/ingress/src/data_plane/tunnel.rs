//! Copies bytes in both directions, for WebSocket, TCP and TLS.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use client::Wire;
use shedding::Activity;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

use super::clients::Usage;
use crate::model::Timeouts;

const BUFFER_SIZE: usize = 16 << 10;
/// The longest silence once one side has closed its half. That side is no longer read, so nothing would show that
/// it has gone.
const HALF_CLOSED_TIMEOUT: Duration = Duration::from_secs(3600);

/// Ends when both sides have closed, on an error, when both are silent for the route's timeout, or when the
/// connection is shed.
pub async fn run(usage: &Usage, client: Box<dyn Wire>, backend: Box<dyn Wire>, timeouts: Timeouts) {
    let timeout = timeouts.read.max(timeouts.send);
    usage.shed.run_until_cancelled(copy_both_ways(client, backend, &usage.activity, timeout)).await;
}

async fn copy_both_ways(
    client: Box<dyn Wire>,
    backend: Box<dyn Wire>,
    activity: &Activity,
    timeout: Duration,
) {
    let ((from_client, to_client), (from_backend, to_backend)) =
        (tokio::io::split(client), tokio::io::split(backend));
    let (is_half_closed, shorter) = (&AtomicBool::new(false), timeout.min(HALF_CLOSED_TIMEOUT));
    activity.touch();
    let half = |from, to| async move {
        copy(from, to, activity).await.inspect(|()| is_half_closed.store(true, Relaxed))
    };
    let both = async { tokio::try_join!(half(from_client, to_backend), half(from_backend, to_client)) };
    tokio::select! {
        biased;
        _ = both => {}
        () = activity.stalled(shorter, || if is_half_closed.load(Relaxed) { shorter } else { timeout }) => {}
    }
}

async fn copy(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    activity: &Activity,
) -> io::Result<()> {
    let mut buffer = Vec::with_capacity(BUFFER_SIZE);
    while from.read_buf(&mut buffer).await? > 0 {
        to.write_all(&buffer).await?;
        to.flush().await?;
        buffer.clear();
        activity.touch();
    }
    activity.touch();
    to.shutdown().await
}

#[cfg(test)]
mod tests {
    use tokio::time::timeout;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn silence_ends_a_connection_without_a_timeout_only_if_it_is_half_closed() {
        let ((mut client, near), (_backend, far)) = (tokio::io::duplex(8), tokio::io::duplex(8));
        let (activity, long) = (Activity::new(), 10 * HALF_CLOSED_TIMEOUT);
        let mut copying = Box::pin(copy_both_ways(Box::new(near), Box::new(far), &activity, 100 * long));
        assert!(timeout(long, &mut copying).await.is_err());
        client.shutdown().await.unwrap();
        assert!(timeout(long, copying).await.is_ok());
    }
}
