//! How fast nodes of a zone may lose their pods.

use std::time::Duration;

use tokio::time::Instant;

/// A bucket that holds one token at most. Each lets one node be tainted.
#[derive(Debug)]
pub(super) struct ZoneState {
    /// Tokens a second.
    rate: f64,
    tokens: f64,
    at: Instant,
}

impl ZoneState {
    /// With a token, and no rate yet.
    pub(super) fn new(now: Instant) -> ZoneState {
        ZoneState { rate: 0.0, tokens: 1.0, at: now }
    }

    /// What has come in until now came at the rate before.
    pub(super) fn set_rate(&mut self, rate: f64, now: Instant) {
        self.fill(now);
        self.rate = rate;
        // When a disruption ends, nodes come back one by one: the others have a token's time to follow the first.
        if rate <= 0.0 {
            self.tokens = 0.0;
        }
    }

    fn fill(&mut self, now: Instant) {
        let passed = now.saturating_duration_since(self.at).as_secs_f64();
        self.tokens = (self.tokens + passed * self.rate).min(1.0);
        self.at = now;
    }

    /// Takes the right to taint one node, or says when there will be one; never at rate 0.
    pub(super) fn take(&mut self, now: Instant) -> Result<(), Option<Instant>> {
        self.fill(now);
        if self.rate <= 0.0 {
            return Err(None);
        }
        // What is missing of a whole token may be a matter of rounding.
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
        // However long nothing happened, there is one.
        assert_eq!(zone.take(at(100)), Ok(()));
        assert!(zone.take(at(100)).is_err());
        zone.set_rate(0.0, at(105));
        assert_eq!(zone.take(at(1000)), Err(None));
        zone.set_rate(0.5, at(1000));
        assert_eq!(zone.take(at(1000)), Err(Some(at(1002))));
    }
}
