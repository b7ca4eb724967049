//! The wall clock of a simulation: virtual time since a fixed date, plus injected jumps.

use std::sync::atomic::{AtomicI64, Ordering};

use apimachinery::clock::Clock;
use jiff::Timestamp;
use tokio::time::Instant;

/// 2026-01-01T00:00:00Z.
const EPOCH: i64 = 1_767_225_600;

/// Follows the runtime's virtual time, and can jump ahead of it.
pub struct WallClock {
    started: Instant,
    /// The sum of all jumps, in seconds.
    ahead: AtomicI64,
}

impl WallClock {
    pub fn start() -> WallClock {
        WallClock { started: Instant::now(), ahead: AtomicI64::new(0) }
    }

    pub fn jump(&self, seconds: u32) {
        self.ahead.fetch_add(i64::from(seconds), Ordering::Relaxed);
    }
}

impl Clock for WallClock {
    fn now(&self) -> Timestamp {
        let since = i64::try_from(self.started.elapsed().as_millis()).unwrap_or(i64::MAX);
        let begin = EPOCH + self.ahead.load(Ordering::Relaxed);
        Timestamp::from_millisecond(begin.saturating_mul(1000).saturating_add(since))
            .unwrap_or(Timestamp::MAX)
    }
}
