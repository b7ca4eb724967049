//! Records the last day's usage for the dashboard's charts and for `corten why`. The crate `usage` has the series and
//! their files.
//!
//! `recorder` asks the kubelets once for each period, and saves. `objects` reads from the store what the figures belong
//! to. `endpoint` serves them, as far as RBAC allows.
//!
//! **Invariants.** Nothing is written to the store. The recorder has its own thread, and holds the lock neither while
//! it waits for a node nor while it writes.

mod endpoint;
mod objects;
mod recorder;
#[cfg(test)]
mod tests;

use std::{sync::Arc, time::Duration};

use apimachinery::clock::Clock;
use bytes::Bytes;
use etcd::disk::Disk;
use futures::future::BoxFuture;
use tokio::sync::{Mutex, Semaphore};
use tokio_util::sync::CancellationToken;
use tree::Value;
pub use usage::Error;
use usage::Recording;

pub(crate) use self::endpoint::PATH;
use self::recorder::Recorder;
use crate::storage::Storage;

/// The time between two measurements of a small cluster.
pub const INTERVAL: Duration = Duration::from_secs(60);
/// The limit on the memory of all series.
const MAX_BYTES: usize = 16 << 20;
const CONCURRENT_QUERIES: usize = 2;

#[derive(Clone)]
pub struct Config {
    /// A directory that holds nothing else.
    pub disk: Arc<dyn Disk>,
    pub retention: Duration,
    /// Whole seconds.
    pub interval: Duration,
}

/// Gets [`usage::SUMMARY_PATH`] from the kubelet of a Node.
pub(crate) type FetchSummary<'a> = &'a dyn Fn(&Value) -> BoxFuture<'static, Result<Bytes, String>>;

pub struct Usage {
    config: Config,
    storage: Storage,
    clock: Arc<dyn Clock>,
    recording: Mutex<Recording>,
    queries: Semaphore,
}

fn seconds(duration: Duration) -> i64 {
    i64::try_from(duration.as_secs()).unwrap_or(i64::MAX)
}

impl Usage {
    /// Touches no file yet.
    pub(crate) fn new(config: Config, storage: Storage, clock: Arc<dyn Clock>) -> Self {
        let recording = Mutex::new(Recording::new(seconds(config.retention), MAX_BYTES));
        Self { config, storage, clock, recording, queries: Semaphore::new(CONCURRENT_QUERIES) }
    }

    pub(crate) async fn run(
        &self,
        fetch: FetchSummary<'_>,
        shutdown: &CancellationToken,
        report: &dyn Fn(Option<&Error>),
    ) {
        let Some(mut recorder) = shutdown.run_until_cancelled(Recorder::load(self, report)).await else {
            return;
        };
        let record = async {
            loop {
                tokio::time::sleep(tasks::until_tick(&*self.clock, recorder.period())).await;
                recorder.record(fetch).await;
            }
        };
        shutdown.run_until_cancelled(record).await;
        recorder.save().await;
    }
}
