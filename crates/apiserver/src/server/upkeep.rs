//! The server's background tasks.

use std::{sync::Arc, time::Duration};

use tasks::Finished;

use crate::admission::static_manifests;
use crate::state::ApiServer;

/// How often stale metrics and encodings are removed. The delay lets a scraper collect the last values.
const SWEEP: Duration = Duration::from_secs(300);

pub(super) fn start(server: &Arc<ApiServer>) {
    if !server.settings.compaction.is_zero() {
        server.start_task("compaction", |server, _| compact(server));
    }
    server.start_task("sweep", |server, _| sweep(server));
    if server.admission.has_static_manifests() {
        server.start_task("admission-manifests", |server, _| static_manifests::follow(server));
    }
    if server.revocations.is_some() {
        server.start_task("revocations", |server, _| async move {
            let Some(revocations) = &server.revocations else { return Finished };
            revocations.follow().await
        });
    }
    if let Some(encryption) = server.storage.encryption.clone() {
        server.tasks.vital("encryption", async move { encryption.keep().await });
    }
}

/// Every `--etcd-compaction-interval`, compacts the revisions that were superseded more than one interval
/// ago.
async fn compact(server: Arc<ApiServer>) -> Finished {
    let store = server.storage.store();
    let (mut known, mut schedule) = (store.revision(), CompactionSchedule::default());
    loop {
        tokio::time::sleep(server.settings.compaction).await;
        if !store.defers_renewals() || schedule.is_due(known, store.compact_revision()) {
            match store.compact(known).await {
                Ok(_) | Err(etcd::Error::Compacted { .. }) => {}
                Err(etcd::Error::Stopped) => return Finished,
                Err(error) => tracing::warn!(%error, "failed to compact the store"),
            }
        }
        known = store.revision();
    }
}

/// Leaves out compactions that would be an idle store's only writes.
#[derive(Default)]
struct CompactionSchedule {
    /// The compacted revision, unless another server has compacted since the last interval.
    expected: i64,
    /// The intervals that may still be left out while little changes.
    skips: u32,
}

impl CompactionSchedule {
    const FEW_REVISIONS: i64 = 256;
    const MAX_SKIPS: u32 = 5;

    /// Called once in each interval: whether to compact at `revision`.
    fn is_due(&mut self, revision: i64, compacted: i64) -> bool {
        let is_little = revision - compacted < Self::FEW_REVISIONS;
        if std::mem::replace(&mut self.expected, compacted) < compacted {
            return false;
        }
        if is_little && self.skips > 0 {
            self.skips -= 1;
            return false;
        }
        // The end of a burst may follow `revision`, so one more compaction comes on time.
        (self.expected, self.skips) = (revision, if is_little { Self::MAX_SKIPS } else { 0 });
        true
    }
}

/// Removes the metrics of deleted resources, unread encodings and unused indexes.
async fn sweep(server: Arc<ApiServer>) {
    loop {
        tokio::time::sleep(SWEEP).await;
        super::metrics_endpoint::remove_stale_series(&server);
        server.storage.forget_unread_encodings();
        server.storage.sweep_indexes().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// In which intervals a server compacts, given the revisions that each interval adds.
    fn compactions(servers: usize, added: &[i64]) -> Vec<usize> {
        let mut schedules = Vec::from_iter((0..servers).map(|_| CompactionSchedule::default()));
        let (mut revision, mut compacted, mut intervals) = (0, 0, Vec::new());
        for (interval, added) in added.iter().enumerate() {
            for schedule in &mut schedules {
                revision += added;
                if schedule.is_due(revision, compacted) {
                    compacted = revision;
                    intervals.push(interval);
                }
            }
        }
        intervals
    }

    #[test]
    fn an_idle_store_is_compacted_less_often_and_by_one_server() {
        assert_eq!(compactions(1, &[10; 13]), [0, 6, 12]);
        assert_eq!(compactions(1, &[10, 10, 500, 10, 10, 10]), [0, 2, 3]);
        assert_eq!(compactions(3, &[500; 4]), [0, 1, 2, 3]);
    }
}
