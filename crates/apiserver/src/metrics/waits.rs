//! The time in which a request waits for what the cluster's owner has set up: webhooks of admission, and the queues of
//! priority and fairness. The server's service level is judged without it (upstream's `LatencyTrackers`).

use std::{cell::Cell, time::Duration};

use tokio::time::Instant;

#[derive(Clone, Copy, Default)]
struct Waited {
    total: Duration,
    /// When the last wait ended.
    until: Option<Instant>,
}

tokio::task_local! {
    static WAITED: Cell<Waited>;
}

/// What comes of a request, and how long it was [`Waiting`]. What it spawns does not count.
pub async fn with_waits<T>(request: impl Future<Output = T>) -> (T, Duration) {
    WAITED.scope(Cell::default(), async { (request.await, WAITED.with(Cell::get).total) }).await
}

/// The request waits while this lives. Of waits that begin together, as for validating webhooks, the longest counts.
pub struct Waiting(Instant);

impl Waiting {
    pub fn begin() -> Self {
        Self(Instant::now())
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        let now = Instant::now();
        // It is nobody's if the client has gone.
        let _ = WAITED.try_with(|waited| {
            let Waited { total, until } = waited.get();
            let since = until.map_or(self.0, |until| until.max(self.0));
            waited.set(Waited { total: total + (now - since), until: Some(now) });
        });
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::{sleep, timeout};

    use super::*;

    async fn wait(seconds: u64) {
        let _waiting = Waiting::begin();
        sleep(Duration::from_secs(seconds)).await;
    }

    #[tokio::test(start_paused = true)]
    async fn in_turn_together_and_given_up() {
        let request = with_waits(async {
            wait(1).await;
            sleep(Duration::from_secs(100)).await;
            tokio::join!(wait(2), wait(1), wait(2));
            timeout(Duration::from_secs(4), wait(50)).await.unwrap_err();
        });
        // The requests of a connection share a task.
        let ((_, one), (_, other), ()) = tokio::join!(request, with_waits(wait(20)), wait(30));
        assert_eq!((one.as_secs(), other.as_secs()), (1 + 2 + 4, 20));
    }
}
