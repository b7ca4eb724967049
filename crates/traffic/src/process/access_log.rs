//! Holds the access log's lines until the root process takes them, so that no request waits for it or for a disk.

use std::sync::Mutex;
use std::time::Duration;

use tokio::sync::Notify;

use crate::lock;

/// In bytes: about 16,000 requests.
const CAPACITY: usize = 4 << 20;
/// Lines are collected for this long.
const BATCH_DELAY: Duration = Duration::from_millis(20);

#[derive(Default)]
pub struct PendingLines {
    /// With the number of lines that did not fit.
    lines: Mutex<(String, u64)>,
    added: Notify,
}

impl PendingLines {
    pub fn push(&self, line: &str) {
        let (lines, dropped) = &mut *lock(&self.lines);
        if lines.is_empty() {
            self.added.notify_one();
        }
        if lines.len() < CAPACITY {
            lines.push_str(line);
        } else {
            *dropped += 1;
        }
    }

    /// Waits for lines. It may be cancelled.
    pub async fn next(&self) -> String {
        while lock(&self.lines).0.is_empty() {
            self.added.notified().await;
        }
        tokio::time::sleep(BATCH_DELAY).await;
        self.take()
    }

    pub fn take(&self) -> String {
        let (lines, dropped) = std::mem::take(&mut *lock(&self.lines));
        if dropped > 0 {
            tracing::warn!("{dropped} lines of the Ingress's access log were dropped");
        }
        lines
    }
}
