//! A stable sort that is compiled once: it sorts indexes, and reaches the elements through callbacks.

use std::cmp::Ordering;

/// The stable sorts of a slice, at the price of one allocation, and an indirect call for each comparison.
pub trait StableSort<T> {
    /// Gives the same order as [`slice::sort`].
    fn stable_sort(&mut self)
    where
        T: Ord;

    /// Gives the same order as [`slice::sort_by`].
    fn stable_sort_by(&mut self, compare: impl FnMut(&T, &T) -> Ordering);

    /// Gives the same order as [`slice::sort_by_key`], and likewise calls `key` for each comparison.
    fn stable_sort_by_key<K: Ord>(&mut self, key: impl FnMut(&T) -> K);

    /// Gives the same order as [`slice::sort_by_cached_key`], and likewise calls `key` at most once for each element.
    fn stable_sort_by_cached_key<K: Ord>(&mut self, key: impl FnMut(&T) -> K);
}

impl<T> StableSort<T> for [T] {
    fn stable_sort(&mut self)
    where
        T: Ord,
    {
        sort_with(self, &mut T::cmp);
    }

    fn stable_sort_by(&mut self, mut compare: impl FnMut(&T, &T) -> Ordering) {
        sort_with(self, &mut compare);
    }

    fn stable_sort_by_key<K: Ord>(&mut self, mut key: impl FnMut(&T) -> K) {
        sort_with(self, &mut |left, right| key(left).cmp(&key(right)));
    }

    fn stable_sort_by_cached_key<K: Ord>(&mut self, mut key: impl FnMut(&T) -> K) {
        if self.len() < 2 {
            return;
        }
        let mut keys = Vec::with_capacity(self.len());
        for item in &*self {
            keys.push(key(item));
        }
        let sources = sorted_indexes(keys.len(), &mut |left, right| keys[left].cmp(&keys[right]));
        permute(sources, &mut |left, right| self.swap(left, right));
    }
}

/// The part that is compiled for each element type.
fn sort_with<T>(items: &mut [T], compare: &mut dyn FnMut(&T, &T) -> Ordering) {
    if items.len() < 2 {
        return;
    }
    let sources = sorted_indexes(items.len(), &mut |left, right| compare(&items[left], &items[right]));
    permute(sources, &mut |left, right| items.swap(left, right));
}

/// For each position, the index of the element that belongs there.
#[inline(never)]
fn sorted_indexes(length: usize, compare: &mut dyn FnMut(usize, usize) -> Ordering) -> Vec<usize> {
    let mut indexes: Vec<usize> = (0..length).collect();
    indexes.sort_by(|left, right| compare(*left, *right));
    indexes
}

/// Moves the element at `sources[position]` to `position`, one cycle of the permutation after the other.
#[inline(never)]
fn permute(mut sources: Vec<usize>, swap: &mut dyn FnMut(usize, usize)) {
    for start in 0..sources.len() {
        let mut position = start;
        loop {
            // A position that is its own source is done.
            let source = std::mem::replace(&mut sources[position], position);
            if source == start {
                break;
            }
            swap(position, source);
            position = source;
        }
    }
}
