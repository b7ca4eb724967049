//! The real clock and the real source of randomness.

use std::path::Path;

use clock::{Clock, Entropy};
use jiff::tz::TimeZone;
use ring::rand::{SecureRandom, SystemRandom};

/// The wall clock of this machine.
#[derive(Clone, Copy, Debug, Default)]
pub struct SystemClock;

impl Clock for SystemClock {
    fn now(&self) -> jiff::Timestamp {
        jiff::Timestamp::now()
    }
}

/// The kernel's cryptographically secure generator.
#[derive(Clone, Debug)]
pub struct SystemEntropy(SystemRandom);

impl SystemEntropy {
    pub fn new() -> Self {
        SystemEntropy(SystemRandom::new())
    }
}

impl Default for SystemEntropy {
    fn default() -> Self {
        Self::new()
    }
}

impl Entropy for SystemEntropy {
    /// # Panics
    /// If the kernel provides no randomness, which Linux rules out once it has booted. Continuing with
    /// predictable bytes would be worse, because they become keys.
    fn fill(&self, bytes: &mut [u8]) {
        self.0.fill(bytes).expect("the kernel refused getrandom");
    }
}

/// The local time zone, found as Go does: the file that `TZ` names, UTC if `TZ` is empty, `/etc/localtime` if
/// it is unset, and UTC as the fallback.
pub fn time_zone() -> TimeZone {
    let path = match std::env::var("TZ") {
        Ok(name) if name.is_empty() => return TimeZone::UTC,
        // An absolute path is used as it is.
        Ok(name) => Path::new("/usr/share/zoneinfo").join(name.trim_start_matches(':')),
        Err(_) => "/etc/localtime".into(),
    };
    let zone = std::fs::read(&path).ok().and_then(|data| TimeZone::tzif("Local", &data).ok());
    zone.unwrap_or(TimeZone::UTC)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entropy_fills_the_whole_buffer() {
        let (mut a, mut b) = ([0u8; 64], [0u8; 64]);
        SystemEntropy::new().fill(&mut a);
        SystemEntropy::new().fill(&mut b);
        assert_ne!(a, b);
        assert_ne!(a[32..], [0; 32]);
    }
}
