//! One byte stream of a multiplexed connection, whatever its transport. The queues are short, so a slow side
//! applies backpressure to the other.

use std::time::Duration;

use bytes::Bytes;
use streaming::spdy::Frame;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

/// After our last frame, the client has this long to close. Closing earlier could discard output that it has
/// not read yet.
pub const CLOSE_TIMEOUT: Duration = Duration::from_secs(600);
pub const QUEUE_LENGTH: usize = 2;

/// The connection ends when all its senders are dropped.
#[derive(Clone)]
pub struct Sender {
    stream: u32,
    frames: mpsc::Sender<Frame>,
}

pub struct Channel {
    /// Ends when the client has finished sending.
    pub input: mpsc::Receiver<Bytes>,
    pub output: Sender,
    /// The client has reset this channel, or disconnected.
    pub closed: CancellationToken,
}

impl Channel {
    /// Also returns where the transport puts the input.
    pub fn new(
        stream: u32,
        frames: mpsc::Sender<Frame>,
        closed: CancellationToken,
    ) -> (Channel, mpsc::Sender<Bytes>) {
        let (sender, input) = mpsc::channel(QUEUE_LENGTH);
        (Channel { input, output: Sender { stream, frames }, closed }, sender)
    }
}

impl Sender {
    /// `false` if the client is gone.
    pub async fn send(&self, bytes: impl Into<Bytes>) -> bool {
        self.frames.send(Frame::Data { stream: self.stream, fin: false, bytes: bytes.into() }).await.is_ok()
    }

    pub async fn finish(&self) {
        let _ = self.frames.send(Frame::Data { stream: self.stream, fin: true, bytes: Bytes::new() }).await;
    }
}

/// Runs both directions of a connection. `write` ends when the session does, and `read` when the client
/// disconnects. What the client has sent before is still delivered.
pub async fn pump(
    read: impl Future<Output = ()>,
    write: impl Future<Output = ()>,
    closed: CancellationToken,
) {
    let _closed = closed.drop_guard();
    let mut read = std::pin::pin!(read);
    tokio::select! {
        () = &mut read => {}
        () = write => drop(tokio::time::timeout(CLOSE_TIMEOUT, read).await),
    }
}
