//! The last bytes of a stream, on their way to a slow reader.
//!
//! What is written has not arrived: megabytes may lie in the sender's kernel. If anything comes in after the socket was
//! closed, a ping say, the kernel resets the connection and drops them (RFC 1122, section 4.2.2.13). So we close after
//! our client ([`DRAIN`]), and do not ping a server that may have closed before us ([`Lull`]), as runtimes do.

use std::time::Duration;

use futures::TryFutureExt as _;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

/// After our last word a client has this long to read up to it, and to close.
pub(super) const DRAIN: Duration = Duration::from_secs(15 * 60);
/// A read that has waited for so long finds nothing on its way.
const LULL: Duration = Duration::from_millis(500);

/// Whether we have all that a server has said: since when a read has been waiting for more.
#[derive(Default)]
pub(super) struct Lull(watch::Sender<Option<Instant>>);

impl Lull {
    /// Around each read from the server.
    pub(super) async fn during<T>(&self, read: impl Future<Output = T>) -> T {
        self.0.send_replace(Some(Instant::now()));
        let read = read.await;
        self.0.send_replace(None);
        read
    }

    pub(super) fn is_now(&self) -> bool {
        self.0.borrow().is_some_and(|since| since.elapsed() >= LULL)
    }

    pub(super) async fn comes(&self) {
        let mut reads = self.0.subscribe();
        while !self.is_now()
            && let Ok(Some(since)) = reads.wait_for(Option::is_some).map_ok(|since| *since).await
        {
            sleep_until(since + LULL).await;
        }
    }
}
