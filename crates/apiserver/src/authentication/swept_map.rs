//! A map for state that is kept per credential. It grows with the number of credentials in use, because a
//! fixed size would keep missing in a cluster with more kubelets or pods than that.

use std::collections::BTreeMap;

/// The size up to which dead entries stay.
const MIN_SWEPT_ENTRIES: usize = 64;

/// It drops dead entries whenever it has doubled, which takes constant time per insertion.
pub(super) struct SweptMap<K, V> {
    pub entries: BTreeMap<K, V>,
    /// The number of entries after the last sweep.
    kept: usize,
    /// It is emptied if it stays close to this size.
    max_entries: usize,
}

impl<K: Ord, V> SweptMap<K, V> {
    pub fn new(max_entries: usize) -> Self {
        Self { entries: BTreeMap::new(), kept: 0, max_entries }
    }

    pub fn insert(&mut self, key: K, value: V, is_live: impl Fn(&V) -> bool) {
        if self.entries.len() >= (2 * self.kept).max(MIN_SWEPT_ENTRIES).min(self.max_entries) {
            self.entries.retain(|_, value| is_live(value));
            if self.entries.len() > self.max_entries / 4 * 3 {
                self.entries.clear();
            }
            self.kept = self.entries.len();
        }
        self.entries.insert(key, value);
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    /// Inserts entries of which the last `live` stay alive. Returns the checks and the largest size.
    fn insert(count: usize, live: usize, max_entries: usize) -> (usize, usize) {
        let (mut map, checks, mut largest) = (SweptMap::new(max_entries), Cell::new(0), 0);
        for now in 0..count {
            map.insert(now, now, |inserted| {
                checks.set(checks.get() + 1);
                now - inserted < live
            });
            largest = largest.max(map.entries.len());
        }
        (checks.get(), largest)
    }

    #[test]
    fn an_insertion_takes_constant_time_and_dead_entries_go() {
        for count in [1_000, 10_000] {
            for (live, max_entries, largest) in
                [(count, usize::MAX, count), (100, usize::MAX, 200), (199, 200, 200), (count, 200, 200)]
            {
                let got = insert(count, live, max_entries);
                assert!(got.0 <= 4 * count && got.1 <= largest, "{count} {live} {max_entries}: {got:?}");
            }
            assert_eq!(insert(count, count, usize::MAX).1, count);
        }
    }
}
