//! What a server does on its own while it runs.

use std::sync::Arc;
use std::time::Duration;

use tokio_util::sync::CancellationToken;

use super::ApiServer;

/// How often metrics and encodings are looked at. Not at once: whoever collects metrics may still get their last values.
const SWEEP: Duration = Duration::from_secs(300);

/// Forgets, every `--etcd-compaction-interval`, what was superseded longer ago than that. Until `shutdown`.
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
            Err(error) => tracing::warn!(%error, "compacting the store"),
        }
        known = store.revision();
    }
}

/// Forgets the metrics of what has gone, and encodings that nobody reads. Until `shutdown`.
pub(super) async fn sweep(server: Arc<ApiServer>, shutdown: CancellationToken) {
    while shutdown.run_until_cancelled(tokio::time::sleep(SWEEP)).await.is_some() {
        crate::metrics::forget_gone(&server);
        server.storage.forget_unread_encodings();
    }
}

/// Follows the plugins and the configuration of encryption. Until `shutdown`.
pub(super) async fn encryption(server: Arc<ApiServer>, shutdown: CancellationToken) {
    if let Some(encryption) = &server.storage.encryption {
        shutdown.run_until_cancelled(encryption.keep()).await;
    }
}
