//! Makes sure that a slow reader receives the last bytes of a stream.
//!
//! Written data may not have arrived: megabytes can sit in the sender's socket buffer. If anything, such as a
//! ping, arrives after the socket was closed, the kernel resets the connection and drops that data (RFC 1122,
//! section 4.2.2.13). So we close only after our client does ([`DRAIN_TIMEOUT`]), and do not ping a server
//! that may already have closed ([`IdleDetector`]), as container runtimes do.

use std::time::Duration;

use futures::TryFutureExt as _;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

/// After our last write, a client has this long to read everything and close.
pub(super) const DRAIN_TIMEOUT: Duration = Duration::from_secs(15 * 60);
/// If a read has waited this long, no data is in flight.
const IDLE_THRESHOLD: Duration = Duration::from_millis(500);

/// Detects that all of a server's output has been read. Holds the time since which a read has been waiting.
#[derive(Default)]
pub(super) struct IdleDetector(watch::Sender<Option<Instant>>);

impl IdleDetector {
    /// Must wrap each read from the server.
    pub(super) async fn during<T>(&self, read: impl Future<Output = T>) -> T {
        self.0.send_replace(Some(Instant::now()));
        let read = read.await;
        self.0.send_replace(None);
        read
    }

    pub(super) fn is_now(&self) -> bool {
        self.0.borrow().is_some_and(|since| since.elapsed() >= IDLE_THRESHOLD)
    }

    pub(super) async fn comes(&self) {
        let mut reads = self.0.subscribe();
        while !self.is_now()
            && let Ok(Some(since)) = reads.wait_for(Option::is_some).map_ok(|since| *since).await
        {
            sleep_until(since + IDLE_THRESHOLD).await;
        }
    }
}
