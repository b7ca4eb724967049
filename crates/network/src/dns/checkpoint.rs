//! Persists the DNS server's ports and records for its next start. Pods and the proxy's rules outlive the
//! process, and the API server may be unreachable when the process restarts.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;
use std::{fs, io};

use api::core::v1::Service;
use api::discovery::v1::EndpointSlice;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

/// The minimum interval between writes, and so the most that a crash can lose. It limits flash wear on small
/// machines.
const MIN_WRITE_INTERVAL: Duration = Duration::from_secs(10);

/// The content of [`Config::checkpoint`](super::Config::checkpoint).
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub struct Checkpoint {
    /// The addresses that the server listened on, to which the proxy's rules still point.
    pub addresses: Vec<SocketAddr>,
    pub(super) services: Vec<Service>,
    pub(super) slices: Vec<EndpointSlice>,
    /// The data of `coredns-custom`; `None` if it was not known.
    #[serde(default)]
    pub(super) custom: Option<BTreeMap<String, String>>,
}

impl Checkpoint {
    /// `None` if the file is missing or corrupt; all its data can be read from the API again.
    pub fn read(path: &Path) -> Option<Checkpoint> {
        serde_json::from_slice(&fs::read(path).ok()?).ok()
    }

    fn write(&self, path: &Path) -> io::Result<bool> {
        // No pod survives a reboot, so it needs no sync.
        linux::file::update_unsynced(path, &serde_json::to_vec(self)?, 0o644)
    }
}

/// Writes the result of `now` at once, after changes, and at `shutdown`.
pub(super) async fn write_on_change(
    path: &Path,
    now: impl Fn() -> Checkpoint,
    changed: &Notify,
    shutdown: &CancellationToken,
) {
    loop {
        let is_last = shutdown.is_cancelled();
        if let Err(error) = now().write(path) {
            tracing::warn!(file = %path.display(), %error, "failed to save the DNS records for the next start");
            changed.notify_one();
        }
        if is_last {
            return;
        }
        shutdown.run_until_cancelled(tokio::time::sleep(MIN_WRITE_INTERVAL)).await;
        shutdown.run_until_cancelled(changed.notified()).await;
    }
}
