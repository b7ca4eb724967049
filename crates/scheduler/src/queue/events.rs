//! The cluster events that occur while pods are in flight. A pod may be rejected for a reason that such an
//! event has already removed.

use std::collections::{BTreeMap, VecDeque};

use crate::framework::Change;

/// The events since the oldest in-flight pod was popped. None are kept while no pod is in flight.
#[derive(Default)]
pub(super) struct Events {
    kept: VecDeque<Change>,
    /// The number of events that were dropped from the front.
    forgotten: u64,
    /// The number of in-flight pods that were popped at each position.
    begun: BTreeMap<u64, usize>,
}

impl Events {
    /// Registers a popped pod. Returns the position to read events from, and to pass to [`Events::end`].
    pub fn begin(&mut self) -> u64 {
        let position = self.forgotten + self.kept.len() as u64;
        *self.begun.entry(position).or_default() += 1;
        position
    }

    pub fn end(&mut self, position: u64) {
        if let Some(count) = self.begun.get_mut(&position) {
            *count -= 1;
            if *count == 0 {
                self.begun.remove(&position);
            }
        }
        let first = self.begun.keys().next().copied().unwrap_or(u64::MAX);
        while self.forgotten < first && self.kept.pop_front().is_some() {
            self.forgotten += 1;
        }
    }

    pub fn add(&mut self, change: Change) {
        if !self.begun.is_empty() {
            self.kept.push_back(change);
        }
    }

    pub fn since(&self, position: u64) -> Vec<Change> {
        let skip = usize::try_from(position.saturating_sub(self.forgotten)).unwrap_or(usize::MAX);
        self.kept.iter().skip(skip).cloned().collect()
    }
}
