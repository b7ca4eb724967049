//! The time in which a request waits for others (upstream's `LatencyTrackers`). The audit event of a slow one tells it, and the
//! server's service level is judged without a part of it.

use std::{cell::RefCell, time::Duration};

use tokio::time::Instant;

/// What is waited for.
#[derive(Clone, Copy)]
pub enum Wait {
    /// An issuer of tokens, or a webhook.
    Authentication,
    /// A webhook.
    Authorization,
    /// Of priority and fairness.
    Queue,
    MutatingWebhook,
    ValidatingWebhook,
    Store,
}

/// In the order of [`Wait`], as they end the keys of annotations.
const NAMES: [&str; 6] =
    ["authentication", "authorization", "apf-queue-wait", "mutating-webhook", "validating-webhook", "etcd"];

/// A request that takes longer is slow.
const SLOW: Duration = Duration::from_millis(500);

#[derive(Clone, Copy, Default)]
struct Waited {
    totals: [Duration; NAMES.len()],
    /// When the last wait ended.
    until: Option<Instant>,
}

tokio::task_local! {
    static WAITED: RefCell<Waited>;
}

/// What comes of a request, and how long it has waited for what the cluster's owner has set up: queues, and webhooks of
/// admission. What it spawns does not count.
pub async fn with_waits<T>(request: impl Future<Output = T>) -> (T, Duration) {
    let excused = |waited: &RefCell<Waited>| {
        let waits = [Wait::Queue, Wait::MutatingWebhook, Wait::ValidatingWebhook];
        waits.into_iter().map(|wait| waited.borrow().totals[wait as usize]).sum()
    };
    WAITED.scope(RefCell::default(), async { (request.await, WAITED.with(excused)) }).await
}

/// The audit annotations of this request, which has taken `total`: none unless it is slow.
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

/// The request has waited from `began` until `now`. No moment counts twice: of waits that begin together, as for validating
/// webhooks, the longest counts.
pub(super) fn has_waited(wait: Wait, began: Instant, now: Instant) {
    // It is nobody's if the client has gone.
    let _ = WAITED.try_with(|waited| {
        let Waited { totals, until } = &mut *waited.borrow_mut();
        totals[wait as usize] += now - until.replace(now).map_or(began, |until| until.max(began));
    });
}

/// The request waits while this lives.
pub struct Waiting(Wait, Instant);

impl Waiting {
    pub fn begin(wait: Wait) -> Self {
        Self(wait, Instant::now())
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        has_waited(self.0, self.1, Instant::now());
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::{sleep, timeout};

    use super::*;

    async fn wait(seconds: u64) {
        let _waiting = Waiting::begin(Wait::ValidatingWebhook);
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
