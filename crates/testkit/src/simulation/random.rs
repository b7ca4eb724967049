//! The simulation's seeded source of randomness.

use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use apimachinery::clock::Entropy;

/// splitmix64, shared by its clones.
#[derive(Clone)]
pub struct Random(Arc<Mutex<u64>>);

impl Random {
    pub fn new(seed: u64) -> Random {
        Random(Arc::new(Mutex::new(seed)))
    }

    /// An independent source, so that one part's draws do not change another's.
    pub fn fork(&self) -> Random {
        Random::new(self.next())
    }

    pub fn next(&self) -> u64 {
        let mut state = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        *state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut x = *state;
        x = (x ^ (x >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        x = (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        x ^ (x >> 31)
    }

    /// A uniformly distributed number in the range.
    pub fn of(&self, range: RangeInclusive<u32>) -> u32 {
        let span = u64::from(range.end() - range.start()) + 1;
        range.start() + u32::try_from(self.next() % span).unwrap_or_default()
    }

    /// True with a probability of `in_thousand` / 1000.
    pub fn chance(&self, in_thousand: u32) -> bool {
        self.of(1..=1000) <= in_thousand
    }

    /// A random element; `None` for an empty slice.
    pub fn pick<'a, T>(&self, from: &'a [T]) -> Option<&'a T> {
        let last = u32::try_from(from.len()).ok()?.checked_sub(1)?;
        from.get(self.of(0..=last) as usize)
    }

    /// A duration of up to `most` milliseconds.
    pub fn millis(&self, most: u32) -> Duration {
        Duration::from_millis(u64::from(self.of(1..=most.max(1))))
    }
}

impl Entropy for Random {
    fn fill(&self, bytes: &mut [u8]) {
        for chunk in bytes.chunks_mut(8) {
            chunk.copy_from_slice(&self.next().to_le_bytes()[..chunk.len()]);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_stay_in_their_range_and_repeat_with_the_seed() {
        let draw = || -> Vec<u32> {
            let random = Random::new(7);
            (0..100).map(|_| random.of(3..=5)).collect()
        };
        assert_eq!(draw(), draw());
        assert!((3..=5).all(|number| draw().contains(&number)) && draw().iter().all(|n| (3..=5).contains(n)));
    }
}
