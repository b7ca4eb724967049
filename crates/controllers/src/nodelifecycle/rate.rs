//! The per-zone rate limiter for node evictions.

use std::time::Duration;

use tokio::time::Instant;

/// A token bucket with a capacity of one. Each token allows one node to be tainted.
#[derive(Debug)]
pub(super) struct ZoneState {
    /// Tokens per second.
    rate: f64,
    tokens: f64,
    at: Instant,
}

impl ZoneState {
    /// Starts with one token and a rate of zero.
    pub(super) fn new(now: Instant) -> ZoneState {
        ZoneState { rate: 0.0, tokens: 1.0, at: now }
    }

    /// Changes the rate. Tokens up to `now` accrue at the previous rate.
    pub(super) fn set_rate(&mut self, rate: f64, now: Instant) {
        self.fill(now);
        self.rate = rate;
        // After a disruption, nodes return one by one. An empty bucket gives the others time to follow the
        // first.
        if rate <= 0.0 {
            self.tokens = 0.0;
        }
    }

    fn fill(&mut self, now: Instant) {
        let passed = now.saturating_duration_since(self.at).as_secs_f64();
        self.tokens = (self.tokens + passed * self.rate).min(1.0);
        self.at = now;
    }

    /// Takes a token, or returns when the next is available (`None` at rate 0).
    pub(super) fn take(&mut self, now: Instant) -> Result<(), Option<Instant>> {
        self.fill(now);
        if self.rate <= 0.0 {
            return Err(None);
        }
        // Allow for rounding errors.
        if self.tokens > 0.999_999 {
            self.tokens = 0.0;
            return Ok(());
        }
        let wait = Duration::try_from_secs_f64((1.0 - self.tokens) / self.rate);
        Err(wait.ok().and_then(|wait| now.checked_add(wait)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn tokens() {
        let start = Instant::now();
        let at = |seconds: u64| start + Duration::from_secs(seconds);
        let mut zone = ZoneState::new(start);
        assert_eq!(zone.take(start), Err(None));
        zone.set_rate(0.1, start);
        assert_eq!(zone.take(start), Ok(()));
        assert_eq!(zone.take(start), Err(Some(at(10))));
        assert_eq!(zone.take(at(10)), Ok(()));
        // The bucket holds only one token, however long it was idle.
        assert_eq!(zone.take(at(100)), Ok(()));
        assert!(zone.take(at(100)).is_err());
        zone.set_rate(0.0, at(105));
        assert_eq!(zone.take(at(1000)), Err(None));
        zone.set_rate(0.5, at(1000));
        assert_eq!(zone.take(at(1000)), Err(Some(at(1002))));
    }
}
