//! Lease deadlines. Every batch asks for the earliest, and there may be one lease per key.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

#[derive(Default)]
pub(super) struct Deadlines {
    by_id: BTreeMap<i64, Duration>,
    in_order: BTreeSet<(Duration, i64)>,
}

impl Deadlines {
    pub(super) fn get(&self, id: i64) -> Option<Duration> {
        self.by_id.get(&id).copied()
    }

    pub(super) fn set(&mut self, id: i64, at: Duration) {
        self.remove(id);
        self.by_id.insert(id, at);
        self.in_order.insert((at, id));
    }

    pub(super) fn remove(&mut self, id: i64) {
        if let Some(at) = self.by_id.remove(&id) {
            self.in_order.remove(&(at, id));
        }
    }

    /// The earliest deadline and its lease. The lowest ID breaks ties.
    pub(super) fn first(&self) -> Option<(Duration, i64)> {
        self.in_order.first().copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_last_deadline_of_a_lease_counts() {
        let at = Duration::from_secs;
        let mut deadlines = Deadlines::default();
        for (id, seconds) in [(1, 5), (3, 7), (2, 7), (1, 9)] {
            deadlines.set(id, at(seconds));
        }
        for (id, seconds) in [(2, 7), (3, 7), (1, 9)] {
            assert_eq!(deadlines.first(), Some((at(seconds), id)));
            assert_eq!(deadlines.get(id), Some(at(seconds)));
            deadlines.remove(id);
        }
        assert_eq!((deadlines.first(), deadlines.get(1)), (None, None));
    }
}
