//! Idle timeouts that cost no timer operation per piece of data.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use tokio::time::Instant;

pub(crate) const RESOLUTION: Duration = Duration::from_millis(1);

/// When something last made progress.
pub struct Activity {
    begin: Instant,
    /// Milliseconds after `begin`.
    last: AtomicU64,
}

impl Default for Activity {
    fn default() -> Activity {
        Activity::new()
    }
}

impl Activity {
    pub fn new() -> Activity {
        Activity { begin: Instant::now(), last: AtomicU64::new(0) }
    }

    pub fn touch(&self) {
        self.last.store(self.begin.elapsed().as_millis() as u64, Relaxed);
    }

    pub(crate) fn last(&self) -> Instant {
        self.begin + Duration::from_millis(self.last.load(Relaxed))
    }

    /// Returns once there was no progress for `timeout()`. That may change, but not to less than `shortest`.
    pub async fn stalled(&self, shortest: Duration, timeout: impl Fn() -> Duration) {
        loop {
            let deadline = self.last() + timeout();
            let now = Instant::now();
            if deadline <= now {
                return;
            }
            tokio::time::sleep_until(deadline.min(now + shortest)).await;
        }
    }
}
