//! Compares each function with the standard library's, on seeded inputs.

use std::cmp::{Ordering, Reverse};
use std::collections::{BTreeMap, BTreeSet};

use crate::{CollectOrdered, StableSort};

/// Ordered by `key` alone, so that `position` shows which of two equal items went where.
#[derive(Clone, Copy, Debug)]
struct Item {
    key: u64,
    position: usize,
}

impl Ord for Item {
    fn cmp(&self, other: &Self) -> Ordering {
        self.key.cmp(&other.key)
    }
}

impl PartialOrd for Item {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Item {
    fn eq(&self, other: &Self) -> bool {
        self.key == other.key
    }
}

impl Eq for Item {}

/// Every length below 200, with keys that are all equal, often equal, and almost never equal.
fn inputs() -> impl Iterator<Item = (u64, Vec<Item>)> {
    (0..800).map(|seed: u64| {
        let distinct_keys = [1, 3, 40, 1 << 30][seed as usize % 4];
        let mut state = seed;
        let items = (0..seed as usize / 4).map(|position| {
            // Knuth's linear congruential generator.
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            Item { key: (state >> 33) % distinct_keys, position }
        });
        (seed, items.collect())
    })
}

fn positions<'a>(items: impl IntoIterator<Item = &'a Item>) -> Vec<usize> {
    items.into_iter().map(|item| item.position).collect()
}

fn assert_same_order(ours: fn(&mut [Item]), standard: fn(&mut [Item])) {
    for (seed, mut actual) in inputs() {
        let mut expected = actual.clone();
        ours(&mut actual);
        standard(&mut expected);
        assert_eq!(positions(&actual), positions(&expected), "seed {seed}");
    }
}

#[test]
fn the_natural_order_is_that_of_the_standard_sort() {
    assert_same_order(|items| items.stable_sort(), |items| items.sort());
}

#[test]
fn the_order_by_a_comparison_is_that_of_the_standard_sort() {
    fn odd_last(left: &Item, right: &Item) -> Ordering {
        (left.key % 2).cmp(&(right.key % 2)).then(right.cmp(left))
    }
    assert_same_order(|items| items.stable_sort_by(odd_last), |items| items.sort_by(odd_last));
}

#[test]
fn the_order_by_a_key_is_that_of_the_standard_sort() {
    assert_same_order(
        |items| items.stable_sort_by_key(|item| Reverse(item.key)),
        |items| items.sort_by_key(|item| Reverse(item.key)),
    );
}

#[test]
fn the_order_by_a_cached_key_is_that_of_the_standard_sort() {
    assert_same_order(
        |items| items.stable_sort_by_cached_key(|item| item.key.to_string()),
        |items| items.sort_by_cached_key(|item| item.key.to_string()),
    );
}

#[test]
fn a_map_keeps_the_same_values_as_collect() {
    for (seed, items) in inputs() {
        let entries = || items.iter().map(|item| (item.key, item.position));
        let expected: BTreeMap<_, _> = entries().collect();
        assert_eq!(entries().collect_map(), expected, "seed {seed}");
        assert_eq!(entries().map(Ok::<_, ()>).try_collect_map(), Ok(expected), "seed {seed}");
    }
}

#[test]
fn a_set_keeps_the_same_items_as_collect() {
    for (seed, items) in inputs() {
        let expected: BTreeSet<Item> = items.iter().copied().collect();
        assert_eq!(positions(&items.into_iter().collect_set()), positions(&expected), "seed {seed}");
    }
}

#[test]
fn collecting_stops_at_the_first_error() {
    let mut entries = [Ok((1, 1)), Err("first"), Err("second")].into_iter();
    assert_eq!(entries.by_ref().try_collect_map(), Err("first"));
    assert_eq!(entries.next(), Some(Err("second")));
}
