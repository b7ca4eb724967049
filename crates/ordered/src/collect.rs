//! Builds B-trees by inserting, which most maps have compiled anyway.

use std::collections::{BTreeMap, BTreeSet};

/// Replaces `BTreeMap::from` and `BTreeMap::from_iter`.
///
/// Of entries with equal keys, the last value wins, as it does there. The key itself stays the first one, which
/// matters only for a key type whose `Ord` ignores a part of it.
pub fn btree_map<K: Ord, V>(entries: impl IntoIterator<Item = (K, V)>) -> BTreeMap<K, V> {
    let mut map = BTreeMap::new();
    for (key, value) in entries {
        map.insert(key, value);
    }
    map
}

/// Replaces `BTreeSet::from` and `BTreeSet::from_iter`. Of equal items, the last wins, as it does there.
pub fn btree_set<T: Ord>(items: impl IntoIterator<Item = T>) -> BTreeSet<T> {
    let mut set = BTreeSet::new();
    for item in items {
        set.replace(item);
    }
    set
}

/// Replaces `collect` into a B-tree.
pub trait CollectOrdered: Iterator + Sized {
    /// See [`btree_map`].
    fn collect_map<K: Ord, V>(self) -> BTreeMap<K, V>
    where
        Self: Iterator<Item = (K, V)>,
    {
        btree_map(self)
    }

    /// See [`btree_set`].
    fn collect_set(self) -> BTreeSet<Self::Item>
    where
        Self::Item: Ord,
    {
        btree_set(self)
    }

    /// Like [`collect_map`](Self::collect_map), for entries that can fail.
    ///
    /// # Errors
    /// The first error. No entry after it is read.
    fn try_collect_map<K: Ord, V, E>(self) -> Result<BTreeMap<K, V>, E>
    where
        Self: Iterator<Item = Result<(K, V), E>>,
    {
        let mut map = BTreeMap::new();
        for entry in self {
            let (key, value) = entry?;
            map.insert(key, value);
        }
        Ok(map)
    }
}

impl<I: Iterator> CollectOrdered for I {}
