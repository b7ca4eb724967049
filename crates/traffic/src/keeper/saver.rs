//! The task that keeps the saved configuration up to date.

use std::io;
use std::time::Duration;

use clock::Entropy as _;
use linux::time::SystemEntropy;
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::sync::CancellationToken;

use super::saved::SavedFile;
use super::{Subscription, Traffic};
use crate::lock;
use crate::protocol::Section;

/// The least time between two writes, and so the most that a power cut loses. It limits flash wear.
const SAVE_INTERVAL: Duration = Duration::from_secs(10);
/// How long changes stay apart from the file, which still has the TLS keys that they delete.
const MAX_CHANGES_AGE: Duration = Duration::from_secs(3600);

/// Saves after changes, and at the shutdown. `saved` is the revision that the file has.
pub async fn save_changes(traffic: Traffic, mut saved: Option<u64>, shutdown: CancellationToken) {
    let (mut revision, mut file) = (traffic.0.revision.subscribe(), SavedFile::new(&traffic.0.config.saved));
    let sections = [Section::Dns, Section::Ingress, Section::Node];
    let readers = sections.map(|section| (section, Subscription::new(&traffic, section)));
    let mut rewrite_at = Instant::now();
    loop {
        tokio::select! {
            () = shutdown.cancelled() => {}
            _ = revision.wait_for(|now| Some(*now) != saved) => {}
            () = sleep_until(rewrite_at), if file.has_changes() => {}
        }
        // A start changes several things within a moment.
        shutdown.run_until_cancelled(sleep(SAVE_INTERVAL / 10)).await;
        let (is_last, now) = (shutdown.is_cancelled(), Some(*revision.borrow()));
        if !file.has_changes() {
            rewrite_at = Instant::now() + MAX_CHANGES_AGE;
        }
        let is_rewrite_due = is_last || Instant::now() >= rewrite_at;
        if now != saved || (is_rewrite_due && file.has_changes()) {
            let is_whole = std::mem::take(&mut lock(&traffic.0.state).needs_rewrite) || is_rewrite_due;
            let changes = readers.iter().map(|(section, reader)| (*section, reader.take()));
            let (changes, own) = (Vec::from_iter(changes.filter(|(_, it)| !it.is_empty())), traffic.clone());
            let save = move || {
                let is_appended = !is_whole && file.append(&changes).is_ok();
                let result = if is_appended { Ok(()) } else { rewrite(&mut file, &own) };
                (file, result)
            };
            let result;
            (file, result) = linux::run_blocking(save).await;
            saved = if result.is_ok() { now } else { saved };
            (traffic.0.config.report_saving)(result.err().map(|error| error.to_string()));
        }
        if is_last {
            return;
        }
        shutdown.run_until_cancelled(sleep(SAVE_INTERVAL)).await;
    }
}

fn rewrite(file: &mut SavedFile, traffic: &Traffic) -> io::Result<()> {
    let (configuration, mut id) = (lock(&traffic.0.state).configuration.clone(), [0; 8]);
    SystemEntropy::new().fill(&mut id);
    file.rewrite(&configuration, u64::from_le_bytes(id))
}
