//! A map of bounded size whose entries expire. When it is full, it drops the half that was written longest ago.

use std::collections::HashMap;
use std::hash::Hash;

use tokio::time::Instant;

pub struct ExpiringMap<K, V> {
    capacity: usize,
    /// The newer half, and the older one.
    generations: [HashMap<K, (V, Instant)>; 2],
}

impl<K: Eq + Hash, V> ExpiringMap<K, V> {
    pub fn new(capacity: usize) -> ExpiringMap<K, V> {
        ExpiringMap { capacity, generations: Default::default() }
    }

    pub fn get(&self, key: &K, now: Instant) -> Option<&V> {
        let (value, expiry) = self.generations.iter().find_map(|entries| entries.get(key))?;
        (now < *expiry).then_some(value)
    }

    pub fn insert(&mut self, key: K, value: V, expiry: Instant) {
        let [newer, older] = &mut self.generations;
        if newer.len() >= self.capacity / 2 && !newer.contains_key(&key) {
            *older = std::mem::take(newer);
        }
        older.remove(&key);
        newer.insert(key, (value, expiry));
    }

    pub fn remove_expired(&mut self, now: Instant) {
        for entries in &mut self.generations {
            entries.retain(|_, (_, expiry)| now < *expiry);
            entries.shrink_to_fit();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_flood_of_keys_displaces_only_those_that_are_not_in_use() {
        let (mut map, now) = (ExpiringMap::new(10), Instant::now());
        let expiry = now + Duration::from_secs(1);
        let size = |map: &ExpiringMap<_, _>| map.generations.iter().map(HashMap::len).sum::<usize>();
        for key in 1..1000 {
            if key % 4 == 1 {
                map.insert(0, (), expiry);
            }
            map.insert(key, (), expiry);
            assert!(size(&map) <= 10 && map.get(&0, now).is_some());
        }
        assert_eq!([map.get(&1, now), map.get(&999, now), map.get(&999, expiry)], [None, Some(&()), None]);
        map.remove_expired(expiry);
        assert_eq!(size(&map), 0);
    }
}
