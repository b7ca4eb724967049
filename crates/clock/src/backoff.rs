//! Exponential back-off.

use std::time::Duration;

use crate::Entropy;

/// Delays that double up to a limit.
#[derive(Clone, Copy, Debug)]
pub struct Backoff {
    first: Duration,
    limit: Duration,
    doublings: u32,
}

impl Backoff {
    /// Starts at `first` and doubles up to `limit`.
    pub const fn new(first: Duration, limit: Duration) -> Backoff {
        Backoff { first, limit, doublings: 0 }
    }

    /// The back-off of client-go's reflector.
    pub const fn reflector() -> Backoff {
        Backoff::new(Duration::from_millis(800), Duration::from_secs(30))
    }

    /// The first delay, doubled this many times. For callers that count their failures themselves.
    pub fn delay(&self, doublings: u32) -> Duration {
        self.first.saturating_mul(2u32.saturating_pow(doublings)).min(self.limit)
    }

    /// The next delay, lengthened by a random part of itself, so that many clients do not retry together.
    pub fn next(&mut self, entropy: &dyn Entropy) -> Duration {
        jitter(self.next_without_jitter(), 1.0, entropy)
    }

    pub fn next_without_jitter(&mut self) -> Duration {
        let delay = self.delay(self.doublings);
        self.doublings = self.doublings.saturating_add(1);
        delay
    }

    /// Whether the next delay is the first.
    pub fn is_reset(&self) -> bool {
        self.doublings == 0
    }

    /// Starts again with the first delay.
    pub fn reset(&mut self) {
        self.doublings = 0;
    }
}

/// `delay` lengthened by a random part of `factor * delay`.
pub fn jitter(delay: Duration, factor: f64, entropy: &dyn Entropy) -> Duration {
    let mut bytes = [0u8; 4];
    entropy.fill(&mut bytes);
    let part = f64::from(u32::from_le_bytes(bytes)) / f64::from(u32::MAX);
    delay + delay.mul_f64(factor * part)
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Constant(u8);

    impl Entropy for Constant {
        fn fill(&self, bytes: &mut [u8]) {
            bytes.fill(self.0);
        }
    }

    #[test]
    fn delays_double_up_to_the_limit_until_a_reset() {
        let mut backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(5));
        assert_eq!([(); 5].map(|()| backoff.next_without_jitter().as_secs()), [1, 2, 4, 5, 5]);
        assert_eq!(backoff.delay(u32::MAX).as_secs(), 5);
        assert!(!backoff.is_reset());
        backoff.reset();
        assert_eq!([0, 0xff].map(|byte| backoff.next(&Constant(byte)).as_secs()), [1, 4]);
    }
}
