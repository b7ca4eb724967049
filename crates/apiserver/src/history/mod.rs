//! The history of objects, for `corten history` and `corten undo`. It outlives the store's compaction.
//!
//! `recorder` follows the store's watch stream, so no write waits for it. `states` reduces each event to what
//! is kept, `segment` is the file format, and `log` appends and expires the files. `reseal` keeps them encrypted
//! as the store is. `endpoint` serves them, as far as `caller` allows.
//!
//! **Invariants.** No record is kept in memory: a query scans the files, newest first, except those whose
//! `summary` shows that they have no match. A
//! Secret's values reach no file. Appends are never synced: what a crash or a full disk loses is read from the
//! store again, and what the store has compacted by then is recorded as a gap.

mod caller;
mod endpoint;
mod field_manager;
mod location;
mod log;
mod recorder;
mod reseal;
mod segment;
mod states;
mod summary;
#[cfg(test)]
mod tests;
mod wire;

use std::{sync::Arc, time::Duration};

use apimachinery::clock::Clock;
use etcd::disk::Disk;
use tokio::sync::{Mutex, Semaphore};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use self::recorder::Recorder;
use self::summary::Summaries;
use crate::storage::Storage;

pub(crate) use self::caller::Caller;
pub(crate) use self::endpoint::PATH;

/// How long events collect before they are written, and so how late a record's time may be.
const PAUSE: Duration = Duration::from_millis(200);
/// The pause after [`BUSY_BYTES`] of events, so that the next ones are still in the store's memory.
const BUSY_PAUSE: Duration = Duration::from_millis(20);
const BUSY_BYTES: usize = 128 << 10;
/// The interval of checkpoints and of expiry. It must be shorter than that of compaction.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(60);
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// Each scan holds a file and a response in memory.
const CONCURRENT_SCANS: usize = 2;

#[derive(Clone)]
pub struct Config {
    /// A directory that holds nothing else.
    pub disk: Arc<dyn Disk>,
    pub retention: Duration,
    pub max_bytes: u64,
}

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{0}")]
    Disk(#[from] std::io::Error),
    #[error("reading the store: {0}")]
    Store(#[from] etcd::Error),
    #[error("the file {file} has format {version}, which needs a newer Corten")]
    UnknownFormat { file: String, version: u32 },
}

pub struct History {
    config: Config,
    storage: Storage,
    clock: Arc<dyn Clock>,
    /// `None` before the first use and after an error. Opening the files again is the only way to recover.
    recorder: Mutex<Option<Recorder>>,
    scans: Semaphore,
    summaries: Summaries,
}

impl History {
    /// Touches no file yet.
    pub(crate) fn new(config: Config, storage: Storage, clock: Arc<dyn Clock>) -> Self {
        let (scans, summaries) = (Semaphore::new(CONCURRENT_SCANS), Summaries::default());
        Self { config, storage, clock, recorder: Mutex::new(None), scans, summaries }
    }

    /// Records until `shutdown`. It blocks on the disk, so give it a thread. `report` is called when recording
    /// fails, and with `None` when it works again.
    pub async fn run(&self, shutdown: &CancellationToken, report: impl Fn(Option<&Error>)) {
        let (mut has_failed, mut checkpoint_at) = (false, Instant::now() + CHECKPOINT_INTERVAL);
        let (mut sealed, mut reseal_at) = (None, Instant::now());
        let record = async {
            loop {
                let revision = self.storage.store().logged_revision();
                let mut result = self.catch_up().await;
                if Instant::now() >= checkpoint_at {
                    checkpoint_at = Instant::now() + CHECKPOINT_INTERVAL;
                    result = self.checkpoint().await.and(result);
                }
                if Instant::now() >= reseal_at
                    && let Err(error) = self.reseal(&mut sealed).await
                {
                    tracing::warn!("failed to encrypt earlier changes in the history; will retry: {error}");
                    reseal_at = Instant::now() + CHECKPOINT_INTERVAL;
                }
                if result.is_err() || has_failed {
                    has_failed = result.is_err();
                    report(result.as_ref().err());
                }
                let Ok(bytes) = result else {
                    tokio::time::sleep(RETRY_INTERVAL).await;
                    continue;
                };
                let commit = self.storage.store().wait_for_logged(revision);
                if let Ok(Err(_stopped)) = tokio::time::timeout_at(checkpoint_at, commit).await {
                    return;
                }
                tokio::time::sleep(if bytes >= BUSY_BYTES { BUSY_PAUSE } else { PAUSE }).await;
            }
        };
        shutdown.run_until_cancelled(record).await;
    }

    /// Records the last writes of a server that has stopped, so that they have their true time.
    pub async fn finish(&self) -> Result<(), Error> {
        if self.recorder.lock().await.is_none() {
            return Ok(());
        }
        self.catch_up().await?;
        self.checkpoint().await
    }

    /// Records everything that is visible in the store, and returns the size of those events.
    async fn catch_up(&self) -> Result<usize, Error> {
        let (store, mut bytes) = (self.storage.store(), 0);
        let target = store.settled();
        loop {
            let mut slot = self.recorder.lock().await;
            let mut recorder = match slot.take() {
                Some(recorder) => recorder,
                None => {
                    // A store that only lags must not be mistaken for one that was rolled back.
                    store.linearizable().await?;
                    Recorder::open(&self.config, &self.storage, self.clock.now())?
                }
            };
            bytes += recorder.record(self.clock.now())?;
            if slot.insert(recorder).position() >= target {
                return Ok(bytes);
            }
            drop(slot);
            tokio::task::yield_now().await;
        }
    }

    /// Saves the position in the store, deletes what has expired, and summarizes the files that became full.
    async fn checkpoint(&self) -> Result<(), Error> {
        let mut slot = self.recorder.lock().await;
        let Some(mut recorder) = slot.take() else { return Ok(()) };
        recorder.checkpoint(self.clock.now())?;
        let log = slot.insert(recorder).log();
        self.summaries.lock().retain(|name, _| log.has(*name));
        let full = log.take_full();
        drop(slot);
        for name in full {
            tokio::task::yield_now().await;
            // A query reports what is wrong with a file.
            let Ok(bytes) = log::read(&*self.config.disk, name) else { continue };
            let (records, end) = segment::records(&bytes);
            if end == bytes.len() {
                self.summaries.add(name, &records);
            }
        }
        Ok(())
    }
}
