//! Removes the volumes of a pod whose containers have stopped, whether it has a worker or is an orphan.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Mutex;

use super::{nfs, setup};
use crate::context::Context;
use crate::csi::layout::{POD_DEVICES, POD_MOUNTS};

/// Runs [`setup::teardown`] on a blocking thread, after the pod's other disk work that holds `turn`.
pub(crate) async fn teardown(turn: &Arc<Mutex<()>>, path: PathBuf) -> Result<(), String> {
    let turn = turn.clone().lock_owned().await;
    linux::run_blocking(move || (setup::teardown(&path), turn).0).await
}

/// Whether a pod's directory has anything of a CSI driver.
pub fn has_csi_volumes(pod_dir: &Path) -> bool {
    [POD_MOUNTS, POD_DEVICES].iter().any(|part| pod_dir.join(part).exists())
}

/// Can be called again after a failure. `timeout` limits the wait for CSI drivers, whose work goes on.
pub(crate) async fn all(
    context: &Context,
    pod_uid: &str,
    turn: &Arc<Mutex<()>>,
    timeout: Duration,
) -> Result<(), String> {
    let directory = context.pod_dir(pod_uid);
    context.volume_stats.forget(pod_uid);
    // These bind mounts would keep the other volumes busy.
    teardown(turn, directory.join("volume-subpaths")).await?;
    let has_csi = context.csi.release(pod_uid) || has_csi_volumes(&directory);
    nfs::unmount_all(&directory).await?;
    if has_csi {
        // Secrets and disk space are not held while a driver is down.
        let plugins = std::fs::read_dir(directory.join("volumes")).into_iter().flatten().flatten();
        for path in Vec::from_iter(plugins.map(|entry| entry.path()).filter(|it| !it.ends_with(POD_MOUNTS))) {
            teardown(turn, path).await?;
        }
        context.csi.wait_until_released(pod_uid, timeout).await?;
        context.tokens.forget(pod_uid);
    }
    teardown(turn, directory.join("volumes")).await
}
