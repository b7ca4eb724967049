//! Exponential back-off by key, like client-go's `flowcontrol.Backoff`. The delay doubles, and is reset after
//! twice the maximum delay.

use std::collections::BTreeMap;
use std::time::Duration;

use api::core::v1::{Container, Pod};
use apimachinery::clock;
use jiff::Timestamp;

pub const LONGEST: Duration = Duration::from_secs(300);

/// The back-off key of a container. Changing its image or resources resets the back-off.
pub fn container_key(pod: &Pod, container: &Container) -> String {
    let whole = &super::spec::spec(pod).resources;
    format!("{}/{:?}/{:?}/{whole:?}", container.name, container.image, container.resources)
}

/// Delays by key. Pure: every call is given the time.
#[derive(Debug, Clone)]
pub struct Backoff {
    first: Duration,
    longest: Duration,
    reset_after: Duration,
    entries: BTreeMap<String, Entry>,
}

#[derive(Debug, Clone)]
struct Entry {
    delay: Duration,
    next_delays: clock::Backoff,
    updated: Timestamp,
}

impl Entry {
    /// Whether the back-off is active. It is not if `now` is before the last update: the clock was set back,
    /// which would prolong the wait.
    fn holds(&self, now: Timestamp, until: Timestamp) -> bool {
        (self.updated..until).contains(&now)
    }
}

impl Backoff {
    pub fn new(first: Duration, longest: Duration) -> Backoff {
        Backoff { first, longest, reset_after: longest * 2, entries: BTreeMap::new() }
    }

    /// From 10 s, for containers that crash and images that cannot be pulled. As upstream, it is always reset after
    /// ten minutes.
    pub fn up_to(longest: Duration) -> Backoff {
        Backoff { reset_after: LONGEST * 2, ..Backoff::new(longest.min(Duration::from_secs(10)), longest) }
    }

    /// The end of the back-off and its delay, for a failure at `event`. `None` means no wait.
    pub fn until(&self, key: &str, event: Timestamp, now: Timestamp) -> Option<(Timestamp, Duration)> {
        let entry = self.entries.get(key)?;
        if self.expired(event, entry.updated) {
            return None;
        }
        let until = event.checked_add(entry.delay).ok()?;
        entry.holds(now, until).then_some((until, entry.delay))
    }

    /// The end of the back-off, counted from the last [`Backoff::next`].
    pub fn until_since_update(&self, key: &str, now: Timestamp) -> Option<Timestamp> {
        let entry = self.entries.get(key)?;
        if self.expired(now, entry.updated) {
            return None;
        }
        let until = entry.updated.checked_add(entry.delay).ok()?;
        entry.holds(now, until).then_some(until)
    }

    /// Increases the delay after another failure at `event`.
    pub fn next(&mut self, key: &str, event: Timestamp, now: Timestamp) {
        let mut next_delays = match self.entries.get(key) {
            Some(entry) if !self.expired(event, entry.updated) => entry.next_delays,
            _ => clock::Backoff::new(self.first, self.longest),
        };
        let delay = next_delays.next_without_jitter();
        self.entries.insert(key.to_owned(), Entry { delay, next_delays, updated: now });
    }

    /// Removes and returns the keys whose back-off has expired.
    pub fn prune(&mut self, now: Timestamp) -> Vec<String> {
        let old = self.entries.iter().filter(|(_, entry)| self.expired(now, entry.updated));
        let keys: Vec<String> = old.map(|(key, _)| key.clone()).collect();
        for key in &keys {
            self.entries.remove(key);
        }
        keys
    }

    fn expired(&self, event: Timestamp, updated: Timestamp) -> bool {
        event.duration_since(updated) > jiff::SignedDuration::try_from(self.reset_after).unwrap_or_default()
    }
}

/// Prints a whole number of seconds as Go does: `10s`, `1m20s`, `5m0s`.
pub fn go_duration(d: Duration) -> String {
    go_compat::format_std_duration(Duration::from_secs(d.as_secs()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).expect("in range")
    }

    #[test]
    fn it_doubles_up_to_a_limit_and_forgets() {
        let mut b = Backoff::up_to(LONGEST);
        let mut now = 1_000_000;
        assert_eq!(b.until("k", at(now), at(now)), None, "the first restart is at once");
        for expect in [10, 20, 40, 80, 160, 300, 300] {
            b.next("k", at(now), at(now));
            let (until, delay) = b.until("k", at(now), at(now)).expect("waits");
            assert_eq!((until, delay.as_secs()), (at(now + expect), expect as u64));
            assert_eq!(b.until("k", at(now), at(now + expect)), None);
            now += expect;
        }
        now += 601;
        assert_eq!(b.until("k", at(now), at(now)), None, "it ran for ten minutes");
        b.next("k", at(now), at(now));
        assert_eq!(b.until("k", at(now), at(now)).map(|(_, d)| d.as_secs()), Some(10));
        assert_eq!(b.until("other", at(now), at(now)), None);
    }

    #[test]
    fn durations_print_as_in_go() {
        for (seconds, expect) in [(10, "10s"), (80, "1m20s"), (300, "5m0s"), (3661, "1h1m1s")] {
            assert_eq!(go_duration(Duration::from_secs(seconds)), expect);
        }
    }

    #[test]
    fn old_keys_go() {
        let mut b = Backoff::up_to(LONGEST);
        b.next("old", at(0), at(0));
        b.next("new", at(600), at(600));
        assert_eq!(b.prune(at(601)), ["old"]);
        assert_eq!(b.entries.into_keys().collect::<Vec<_>>(), ["new"]);
    }

    #[test]
    fn a_clock_that_is_set_back_does_not_prolong_the_wait() {
        let mut b = Backoff::up_to(LONGEST);
        b.next("k", at(5000), at(5000));
        assert_eq!(b.until_since_update("k", at(5001)), Some(at(5010)));
        assert_eq!(b.until_since_update("k", at(1000)), None);
        assert_eq!(b.until("k", at(5001), at(1000)), None);
    }

    #[test]
    fn a_short_limit_does_not_reset_it_sooner() {
        let mut b = Backoff::up_to(Duration::from_secs(15));
        b.next("c", at(0), at(0));
        b.next("c", at(500), at(500));
        assert_eq!(b.until("c", at(1000), at(1000)), Some((at(1015), Duration::from_secs(15))));
        assert_eq!(b.until("c", at(1101), at(1101)), None);
    }
}
