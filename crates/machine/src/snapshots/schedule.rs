//! The loop that runs scheduled snapshots and scheduled backups.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use apimachinery::clock::Clock;
use jiff::Timestamp;
use tokio_util::sync::CancellationToken;

/// The longest sleep, since the wall clock may be set meanwhile. Also the pause after a run that fails.
pub const MAX_SLEEP: Duration = Duration::from_secs(600);
/// The pause after a job could not tell when it is due.
const RETRY_DELAY: Duration = Duration::from_secs(15);

pub trait Job {
    /// Begins the line that logs a failure.
    const ACTIVITY: &str;

    /// When the next run is due, which is in the past if one was missed; `None` for never. The future is dropped at
    /// shutdown.
    fn due(&mut self, now: Timestamp) -> impl Future<Output = Result<Option<Timestamp>>> + Send;

    /// Shutdown waits for it.
    fn run(&mut self, now: Timestamp) -> impl Future<Output = Result<()>> + Send;
}

/// Runs a job whenever it is due, until `shutdown`. A failure is logged and retried.
pub async fn repeat<J: Job>(mut job: J, clock: Arc<dyn Clock>, shutdown: CancellationToken) {
    while let Some(due) = shutdown.run_until_cancelled(job.due(clock.now())).await {
        let now = clock.now();
        let failed = |error: anyhow::Error, pause| {
            tracing::error!("{}: {error:#}", J::ACTIVITY);
            pause
        };
        let pause = match due {
            Ok(None) => return,
            Ok(Some(due)) if due > now => due.duration_since(now).unsigned_abs().min(MAX_SLEEP),
            Ok(Some(_)) => {
                job.run(now).await.map_or_else(|error| failed(error, MAX_SLEEP), |()| Duration::ZERO)
            }
            Err(error) => failed(error, RETRY_DELAY),
        };
        shutdown.run_until_cancelled(tokio::time::sleep(pause)).await;
    }
}
