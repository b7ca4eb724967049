//! How long a node's failed pod stays before it is replaced: the kubelet may refuse the next one too.

use std::collections::BTreeMap;
use std::time::Duration;

use jiff::Timestamp;

const FIRST: Duration = Duration::from_secs(1);
const LONGEST: Duration = Duration::from_secs(15 * 60);

/// The last failure of each set and node, and the pause after it.
#[derive(Debug, Default)]
pub(super) struct Failures {
    by_key: BTreeMap<String, (Duration, Timestamp)>,
}

impl Failures {
    /// A failed pod is found. Answers how long it has to stay; `None`: it can go, and the next pause will be twice as
    /// long. After a quiet time of twice the longest pause all is forgotten.
    pub(super) fn pause(&mut self, key: String, now: Timestamp) -> Option<Duration> {
        let since = |at: Timestamp| Duration::try_from(now.duration_since(at)).unwrap_or_default();
        // After the clock was set back a pause would last until it has caught up.
        self.by_key.values_mut().for_each(|(_, at)| *at = now.min(*at));
        self.by_key.retain(|_, (_, at)| since(*at) <= LONGEST * 2);
        let next = match self.by_key.get(&key) {
            Some((pause, at)) if since(*at) < *pause => return Some(*pause),
            Some((pause, _)) => LONGEST.min(*pause * 2),
            None => FIRST,
        };
        self.by_key.insert(key, (next, now));
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The subjects of upstream's `TestDaemonKillFailedPodsBackoff`.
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
