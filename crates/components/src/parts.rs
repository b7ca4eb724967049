//! The background tasks of a process.

use anyhow::Result;
use tokio::sync::mpsc::Sender;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// Tracks the cluster's background tasks, with their shutdown token and the channel for fatal errors.
#[derive(Clone)]
pub struct Parts {
    pub tracker: TaskTracker,
    pub failed: Sender<anyhow::Error>,
    pub shutdown: CancellationToken,
}

impl Parts {
    /// Spawns a task whose failure stops the cluster.
    pub fn spawn_vital(&self, what: &'static str, part: impl Future<Output = Result<()>> + Send + 'static) {
        let (failed, shutdown) = (self.failed.clone(), self.shutdown.clone());
        self.tracker.spawn(async move {
            if let Err(error) = part.await
                && !shutdown.is_cancelled()
            {
                let _ = failed.try_send(error.context(what));
            }
        });
    }
}
