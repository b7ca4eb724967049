//! A range of numbers (IPs or ports) to allocate from.
//!
//! As in upstream's `allocator.AllocationMapWithOffset` (KEP-3070, KEP-3668), a client may request any
//! number. Dynamic allocation uses the upper band first, so that the lowest `offset` numbers stay free for
//! explicit requests.

use apimachinery::clock::Entropy;

/// Numbers `base .. base + size`.
#[derive(Debug)]
pub struct Range {
    base: u128,
    size: u128,
    /// Size of the static band at the start, which dynamic allocation uses last.
    offset: u128,
}

impl Range {
    pub fn new(base: u128, size: u128, offset: u128) -> Self {
        Self { base, size, offset: offset.min(size) }
    }

    pub fn contains(&self, number: u128) -> bool {
        number >= self.base && number - self.base < self.size
    }

    /// How many numbers are free if `held` are taken. As upstream, the result is capped at 63 bits.
    pub fn left(&self, held: usize) -> u128 {
        self.size.min(u128::from(u64::MAX >> 1)).saturating_sub(held as u128)
    }

    /// Finds a free number, from a random start in the upper band, and then in the lower band.
    pub fn free(&self, entropy: &dyn Entropy, taken: impl Fn(u128) -> bool) -> Option<u128> {
        let middle = self.base + self.offset;
        let parts = [(middle, self.base + self.size), (self.base, middle)];
        parts.into_iter().filter(|(low, high)| low < high).find_map(|(low, high)| {
            let mut bytes = [0; 16];
            entropy.fill(&mut bytes);
            let start = low + u128::from_le_bytes(bytes) % (high - low);
            (start..high).chain(low..start).find(|number| !taken(*number))
        })
    }
}

/// Size of the static band: `size / step`, at least 16 and at most `max`. A small range has none.
pub fn static_band(size: u128, step: u128, max: u128) -> u128 {
    const MIN: u128 = 16;
    if size <= MIN { 0 } else { (size / step).clamp(MIN, max) }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct ZeroEntropy;
    impl Entropy for ZeroEntropy {
        fn fill(&self, bytes: &mut [u8]) {
            bytes.fill(0);
        }
    }

    #[test]
    fn the_upper_part_goes_first() {
        let range = Range::new(10, 4, 2);
        assert_eq!([9, 10, 13, 14].map(|number| range.contains(number)), [false, true, true, false]);
        let mut taken = vec![13];
        while let Some(next) = range.free(&ZeroEntropy, |number| taken.contains(&number)) {
            taken.push(next);
        }
        assert_eq!(taken, [13, 12, 10, 11]);
    }

    #[test]
    fn bands() {
        for (size, step, max, expect) in
            [(14, 16, 256, 0), (254, 16, 256, 16), (1048574, 16, 256, 256), (2768, 32, 128, 86)]
        {
            assert_eq!(static_band(size, step, max), expect);
        }
    }
}
