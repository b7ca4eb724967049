//! Tracks the time that a request spends waiting (upstream's `LatencyTrackers`). The audit event of a slow
//! request reports it, and the SLI metric excludes part of it.

use std::{cell::RefCell, time::Duration};

use tokio::time::Instant;

/// What a request waits for.
#[derive(Clone, Copy)]
pub enum Wait {
    /// A token issuer or an authentication webhook.
    Authentication,
    /// An authorization webhook.
    Authorization,
    /// A priority and fairness queue.
    Queue,
    MutatingWebhook,
    ValidatingWebhook,
    Store,
}

/// The suffixes of the audit annotation keys, in the order of [`Wait`].
const NAMES: [&str; 6] =
    ["authentication", "authorization", "apf-queue-wait", "mutating-webhook", "validating-webhook", "etcd"];

/// A request that takes longer is slow.
const SLOW: Duration = Duration::from_millis(500);

#[derive(Clone, Copy, Default)]
struct WaitTotals {
    totals: [Duration; NAMES.len()],
    /// When the last wait ended.
    until: Option<Instant>,
}

tokio::task_local! {
    static WAITED: RefCell<WaitTotals>;
}

/// Runs a request. Also returns its wait for what the cluster administrator configured: queues and admission
/// webhooks. Waits in spawned tasks are not counted.
pub async fn with_waits<T>(request: impl Future<Output = T>) -> (T, Duration) {
    let excused = |waited: &RefCell<WaitTotals>| {
        let waits = [Wait::Queue, Wait::MutatingWebhook, Wait::ValidatingWebhook];
        waits.into_iter().map(|wait| waited.borrow().totals[wait as usize]).sum()
    };
    WAITED.scope(RefCell::default(), async { (request.await, WAITED.with(excused)) }).await
}

/// The latency annotations for the audit event of a request that took `total`; empty unless it was slow.
pub fn latencies(total: Duration) -> Vec<(String, String)> {
    let Some(waited) = WAITED.try_with(|waited| *waited.borrow()).ok().filter(|_| total > SLOW) else {
        return Vec::new();
    };
    let all =
        NAMES.into_iter().zip(waited.totals).filter(|(_, took)| !took.is_zero()).chain([("total", total)]);
    let text =
        |took: Duration| apimachinery::time::format_duration(took.as_nanos().try_into().unwrap_or(i64::MAX));
    all.map(|(name, took)| (format!("apiserver.latency.k8s.io/{name}"), text(took))).collect()
}

/// Records a wait from `began` to `now`. Overlaps count once: of concurrent waits, as for validating
/// webhooks, the longest counts.
pub(super) fn has_waited(wait: Wait, began: Instant, now: Instant) {
    // There is no request scope if the client has disconnected.
    let _ = WAITED.try_with(|waited| {
        let WaitTotals { totals, until } = &mut *waited.borrow_mut();
        totals[wait as usize] += now - until.replace(now).map_or(began, |until| until.max(began));
    });
}

/// Records a wait that lasts until it is dropped.
pub struct WaitTimer(Wait, Instant);

impl WaitTimer {
    pub fn begin(wait: Wait) -> Self {
        Self(wait, Instant::now())
    }
}

impl Drop for WaitTimer {
    fn drop(&mut self) {
        has_waited(self.0, self.1, Instant::now());
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::{sleep, timeout};

    use super::*;

    async fn wait(seconds: u64) {
        let _waiting = WaitTimer::begin(Wait::ValidatingWebhook);
        sleep(Duration::from_secs(seconds)).await;
    }

    #[tokio::test(start_paused = true)]
    async fn in_turn_together_and_given_up() {
        let request = with_waits(async {
            wait(1).await;
            sleep(Duration::from_secs(100)).await;
            tokio::join!(wait(2), wait(1), wait(2));
            timeout(Duration::from_secs(4), wait(50)).await.unwrap_err();
        });
        // The requests of a connection share a task.
        let ((_, one), (_, other), ()) = tokio::join!(request, with_waits(wait(20)), wait(30));
        assert_eq!((one.as_secs(), other.as_secs()), (1 + 2 + 4, 20));
    }
}
