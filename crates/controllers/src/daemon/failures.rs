//! Back-off for replacing a failed DaemonSet pod on a node, because the kubelet may reject the next one too.

use std::collections::BTreeMap;
use std::time::Duration;

use jiff::Timestamp;

const INITIAL_BACKOFF: Duration = Duration::from_secs(1);
const MAX_BACKOFF: Duration = Duration::from_secs(15 * 60);

/// The last failure per DaemonSet and node, and the back-off after it.
#[derive(Debug, Default)]
pub(super) struct Failures {
    by_key: BTreeMap<String, (Duration, Timestamp)>,
    /// When expired entries were last dropped. One sync has one time, and may record a failure for each node.
    swept: Option<Timestamp>,
}

impl Failures {
    /// Records a failed pod and returns the remaining back-off. `None` means that the pod can be deleted, and
    /// doubles the next back-off. An entry expires after twice the maximum back-off without failures.
    pub(super) fn pause(&mut self, key: String, now: Timestamp) -> Option<Duration> {
        let since = |at: Timestamp| Duration::try_from(now.duration_since(at)).unwrap_or_default();
        if self.swept.replace(now) != Some(now) {
            // If the clock was set back, the back-off would otherwise last until it catches up.
            self.by_key.values_mut().for_each(|(_, at)| *at = now.min(*at));
            self.by_key.retain(|_, (_, at)| since(*at) <= MAX_BACKOFF * 2);
        }
        let next = match self.by_key.get(&key) {
            Some((pause, at)) if since(*at) < *pause => return Some(*pause),
            Some((pause, _)) => MAX_BACKOFF.min(*pause * 2),
            None => INITIAL_BACKOFF,
        };
        self.by_key.insert(key, (next, now));
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Cases from upstream's `TestDaemonKillFailedPodsBackoff`.
    #[test]
    fn pauses_double() {
        let mut failures = Failures::default();
        let mut check = |second: i64, expect: Option<u64>| {
            let now = Timestamp::from_second(second).unwrap();
            assert_eq!(failures.pause("a".into(), now), expect.map(Duration::from_secs), "{second}");
        };
        check(100, None);
        check(100, Some(1));
        check(101, None);
        check(102, Some(2));
        check(103, None);
        check(106, Some(4));
        check(200, None);
        check(205, Some(8));
        check(10_000, None);
        check(10_000, Some(1));
        // The clock is set back.
        check(5_000, Some(1));
        check(5_001, None);
    }
}
