//! Keeps the file in line with the recorded objects, with few writes: many nodes run on SD cards.

use std::time::Duration;

use settings::problems::Problem;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::sync::CancellationToken;

use super::collection::Collections;
use super::{Shared, plan};

/// Changes within this time are saved together.
const BATCH_DELAY: Duration = Duration::from_secs(2);
/// Changes elsewhere in the cluster cause one write in this time, after a burst.
const CLUSTER_WIDE_INTERVAL: Duration = Duration::from_secs(300);
const CLUSTER_WIDE_BURST: u32 = 20;
const RETRY_DELAY: Duration = Duration::from_secs(60);
const SUBJECT: &str = "saved state";

struct Writer<'a> {
    shared: &'a Shared,
    /// The file's content.
    saved: Collections,
    /// A token bucket, as the time at which it is full again.
    budget_full_at: Instant,
}

/// Runs until `shutdown`. Nothing is saved while the machine stops its pods, which takes them out of their Services.
pub async fn run(
    shared: &Shared,
    saved: Collections,
    mut is_shutting_down: watch::Receiver<bool>,
    shutdown: &CancellationToken,
) {
    let mut writer = Writer { shared, saved, budget_full_at: Instant::now() };
    let mut again_at = None;
    loop {
        let due = async {
            tokio::select! {
                () = shared.recorder.changed.notified() => sleep(BATCH_DELAY).await,
                () = sleep_until(again_at.unwrap_or_else(Instant::now)), if again_at.is_some() => {}
            }
        };
        let is_last = tokio::select! {
            biased;
            () = shutdown.cancelled() => true,
            true = async { is_shutting_down.wait_for(|is| *is).await.is_ok() } => true,
            () = due => false,
        };
        again_at = writer.save(is_last).await;
        if is_last {
            tokio::select! {
                biased;
                () = shutdown.cancelled() => return,
                true = async { is_shutting_down.wait_for(|is| !*is).await.is_ok() } => {}
            }
        }
    }
}

impl Writer<'_> {
    /// Returns when to try again, if the file is not up to date.
    async fn save(&mut self, is_last: bool) -> Option<Instant> {
        let Shared { recorder, node_name, files, problems, .. } = self.shared;
        if !recorder.has_listed_pods() {
            return None;
        }
        if let Err(error) = files.note_contact() {
            tracing::warn!("writing {}: {error}", files.contact.display());
        }
        recorder.prune(|all| plan::to_remember(all, node_name));
        let (new, now) = (recorder.read(|all| plan::to_save(all, node_name)), Instant::now());
        if new == self.saved {
            return None;
        }
        if !is_last && plan::differ_only_cluster_wide(&self.saved, &new) {
            let debt = self.budget_full_at.saturating_duration_since(now);
            let wait = debt.saturating_sub(CLUSTER_WIDE_INTERVAL * CLUSTER_WIDE_BURST);
            if !wait.is_zero() {
                return Some(now + wait);
            }
            self.budget_full_at = now + debt + CLUSTER_WIDE_INTERVAL;
        }
        let own = files.clone();
        match linux::run_blocking(move || own.save(&new).map(|()| new)).await {
            Ok(new) => {
                self.saved = new;
                problems.clear(SUBJECT);
                None
            }
            Err(error) => {
                self.saved.clear();
                let message = format!(
                    "writing {}: {error}; a boot without a server starts no pod",
                    files.state.display()
                );
                problems.report(&Problem::warning(
                    SUBJECT,
                    message,
                    "free some space on that disk, or repair it",
                ));
                Some(now + RETRY_DELAY)
            }
        }
    }
}
