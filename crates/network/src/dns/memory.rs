//! What a name server leaves for its next start. Pods and the proxy's rules outlive the process, and the API server may be
//! away when that comes back.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;
use std::{fs, io};

use api::core::v1::Service;
use api::discovery::v1::EndpointSlice;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

/// The least time between two writes, and so what a crash can lose. Small machines have flash that wears.
const PAUSE: Duration = Duration::from_secs(10);

/// The content of [`Config::memory`](super::Config::memory).
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub struct Memory {
    /// Where the server listened, and the rules still lead.
    pub addresses: Vec<SocketAddr>,
    pub(super) services: Vec<Service>,
    pub(super) slices: Vec<EndpointSlice>,
}

impl Memory {
    /// `None` if the file is missing or damaged: all of it comes from the API again.
    pub fn read(path: &Path) -> Option<Memory> {
        serde_json::from_slice(&fs::read(path).ok()?).ok()
    }

    fn write(&self, path: &Path) -> io::Result<bool> {
        crate::file::ensure(path, &serde_json::to_vec(self)?)
    }
}

/// Writes what `now` gives: at once, after changes, and at `shutdown`.
pub(super) async fn keep(
    path: &Path,
    now: impl Fn() -> Memory,
    changed: &Notify,
    shutdown: &CancellationToken,
) {
    loop {
        let is_last = shutdown.is_cancelled();
        if let Err(error) = now().write(path) {
            tracing::warn!(file = %path.display(), %error, "the cluster's names could not be kept for the next start");
            changed.notify_one();
        }
        if is_last {
            return;
        }
        shutdown.run_until_cancelled(tokio::time::sleep(PAUSE)).await;
        shutdown.run_until_cancelled(changed.notified()).await;
    }
}
