//! Which keys the mirror watches, and how it learns the revisions of other keys.

use std::future::pending;
use std::time::Duration;

use tonic::Code;

use super::MirrorError;
use crate::client::{self, Client, Progress};
use crate::proto::etcdserverpb::StatusRequest;

/// The interval at which a progress request is repeated, in case it was lost with its connection.
const PAUSE: Duration = Duration::from_millis(100);

pub(super) enum Scope {
    /// All keys, so every revision arrives as an event.
    All,
    /// Only the keys that the mirror may read. Other revisions arrive as requested progress notifications.
    Ours(Progress),
}

impl Scope {
    /// Requests a progress notification, if this scope needs them.
    pub(super) fn ask(&self) {
        if let Scope::Ours(progress) = self {
            progress.request();
        }
    }

    /// Waits until the next progress request is due.
    pub(super) async fn pause(&self) {
        match self {
            Scope::All => pending().await,
            Scope::Ours(_) => tokio::time::sleep(PAUSE).await,
        }
    }
}

/// Checks that etcd's progress notifications are reliable. Before 3.4.25 and 3.5.8 they can be ahead of the
/// events sent (etcd issue 15220).
pub(super) async fn check(client: &Client) -> Result<(), MirrorError> {
    let status = client::within(Duration::from_secs(20), client.maintenance().status(StatusRequest {})).await;
    match status {
        Ok(status) if is_true(&status.version) => Ok(()),
        Ok(status) => Err(MirrorError::TooOld { version: status.version }),
        // Versions that restrict the status call are new enough.
        Err(status) if status.code() == Code::PermissionDenied => Ok(()),
        Err(status) => Err(MirrorError::Refused(status)),
    }
}

fn is_true(version: &str) -> bool {
    let mut parts = version.split(['.', '-']).map(|part| part.parse::<u32>().unwrap_or(0));
    let mut next = || parts.next().unwrap_or(0);
    match (next(), next(), next()) {
        (3, 4, patch) => patch >= 25,
        (3, 5, patch) => patch >= 8,
        version => version >= (3, 6, 0),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions() {
        for (version, expect) in [
            ("3.3.27", false),
            ("3.4.23", false),
            ("3.4.25", true),
            ("3.5.7", false),
            ("3.5.30", true),
            ("3.6.0-rc.1", true),
            ("4.0.0", true),
            ("", false),
        ] {
            assert_eq!(is_true(version), expect, "{version}");
        }
    }
}
