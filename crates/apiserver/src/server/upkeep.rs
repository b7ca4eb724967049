//! The server's background tasks.

use std::{sync::Arc, time::Duration};

use tasks::Finished;

use crate::state::ApiServer;

/// How often stale metrics and encodings are removed. The delay lets a scraper collect the last values.
const SWEEP: Duration = Duration::from_secs(300);

pub(super) fn start(server: &Arc<ApiServer>) {
    if !server.settings.compaction.is_zero() {
        server.start_task("compaction", |server, _| compact(server));
    }
    server.start_task("sweep", |server, _| sweep(server));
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
    let mut known = store.revision();
    loop {
        tokio::time::sleep(server.settings.compaction).await;
        match store.compact(known).await {
            Ok(_) | Err(etcd::Error::Compacted { .. }) => {}
            Err(etcd::Error::Stopped) => return Finished,
            Err(error) => tracing::warn!(%error, "failed to compact the store"),
        }
        known = store.revision();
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
