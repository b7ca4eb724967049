//! Watches the machine's addresses for the whole life of the process.

use std::time::Duration;

use machine::node_address;
use settings::{Directory, Settings};
use tasks::Tasks;
use tokio_util::sync::CancellationToken;

/// Connections to the old address never close, so an orderly stop would wait for all of its timeouts.
const STOP_TIMEOUT: Duration = Duration::from_secs(3);

/// Resolves when the stop for a move has taken too long. What is left of it is then cut off, as by a crash.
pub async fn stop_is_overdue(has_moved: &CancellationToken) {
    has_moved.cancelled().await;
    tokio::time::sleep(STOP_TIMEOUT).await;
}

/// Shuts down when the node IP must change, also during a start that waits for other machines. The token is
/// cancelled in that case.
pub fn stop_on_move(directory: &Directory, settings: &Settings, tasks: &Tasks) -> CancellationToken {
    let has_moved = CancellationToken::new();
    let (directory, settings) = (directory.clone(), settings.clone());
    let tokens = [has_moved.clone(), tasks.shutdown().clone()];
    tasks.job("node-ip", async move {
        let (old, new) = (settings.node_ips(), node_address::moved(&directory, &settings).await);
        tracing::warn!(
            "the node IP changes from {old} to {new}: restarting; containers keep running, with the old address \
             in their environment"
        );
        tokens.iter().for_each(CancellationToken::cancel);
    });
    has_moved
}
