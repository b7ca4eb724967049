//! Lets periodic tasks wake together. An idle machine pays for each wake-up, not for the little work after it.

use std::time::Duration;

use clock::Clock;

/// The time until the clock shows a whole multiple of `period`: between an eighth of it and nine eighths, because the
/// timer for the last multiple may have ended just before it.
pub fn until_tick(clock: &dyn Clock, period: Duration) -> Duration {
    let phase = clock.now().as_nanosecond().unsigned_abs().checked_rem(period.as_nanos());
    let rest = period - Duration::from_nanos_u128(phase.unwrap_or_default());
    if rest < period / 8 { rest + period } else { rest }
}
