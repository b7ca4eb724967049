//! Copies bytes in both directions, for WebSocket, TCP and TLS.

use std::io;

use client::Wire;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

use super::activity::Activity;
use super::clients::Usage;
use crate::model::Timeouts;

const BUFFER_SIZE: usize = 16 << 10;

/// Ends when both sides have closed, on an error, when both are silent for the route's timeout, or when the
/// connection is shed.
pub async fn run(usage: &Usage, client: Box<dyn Wire>, backend: Box<dyn Wire>, timeouts: Timeouts) {
    let ((from_client, to_client), (from_backend, to_backend)) =
        (tokio::io::split(client), tokio::io::split(backend));
    let (activity, timeout) = (&usage.activity, timeouts.read.max(timeouts.send));
    activity.touch();
    let both = async {
        tokio::try_join!(copy(from_client, to_backend, activity), copy(from_backend, to_client, activity))
    };
    tokio::select! {
        biased;
        _ = both => {}
        () = activity.stalled(timeout, || timeout) => {}
        () = usage.shed.cancelled() => {}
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
    to.shutdown().await
}
