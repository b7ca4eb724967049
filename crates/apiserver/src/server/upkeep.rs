//! The server's periodic background tasks.

use std::{sync::Arc, time::Duration};

use tokio_util::sync::CancellationToken;

use crate::state::ApiServer;

/// How often stale metrics and encodings are removed. The delay lets a scraper collect the last values.
const SWEEP: Duration = Duration::from_secs(300);

/// Every `--etcd-compaction-interval`, compacts the revisions that were superseded more than one interval
/// ago. Runs until `shutdown`.
pub(super) async fn compact(server: Arc<ApiServer>, shutdown: CancellationToken) {
    let interval = server.settings.compaction;
    if interval.is_zero() {
        return;
    }
    let store = server.storage.store();
    let mut known = store.revision();
    loop {
        tokio::select! {
            biased;
            () = shutdown.cancelled() => return,
            () = tokio::time::sleep(interval) => {}
        }
        match store.compact(known).await {
            Ok(_) | Err(etcd::Error::Compacted { .. }) => {}
            Err(etcd::Error::Stopped) => return,
            Err(error) => tracing::warn!(%error, "failed to compact the store"),
        }
        known = store.revision();
    }
}

/// Removes the metrics of deleted resources, and unread encodings. Runs until `shutdown`.
pub(super) async fn sweep(server: Arc<ApiServer>, shutdown: CancellationToken) {
    while shutdown.run_until_cancelled(tokio::time::sleep(SWEEP)).await.is_some() {
        super::metrics_endpoint::remove_stale_series(&server);
        server.storage.forget_unread_encodings();
    }
}

/// Polls the KMS plugins and the encryption configuration. Runs until `shutdown`.
pub(super) async fn encryption(server: Arc<ApiServer>, shutdown: CancellationToken) {
    if let Some(encryption) = &server.storage.encryption {
        shutdown.run_until_cancelled(encryption.keep()).await;
    }
}
