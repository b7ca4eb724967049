//! The watchers of an index, by term.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::Waker;

use super::{IndexInner, State, Term};
use crate::error::Error;

#[derive(Default)]
pub(super) struct Subscribers {
    slots: BTreeMap<(Term, u64), Slot>,
    last_id: u64,
}

#[derive(Default)]
struct Slot {
    /// The watcher has taken all revisions of its term.
    is_idle: bool,
    /// The revision that last ended its idleness. It has missed nothing before that, however long it waited.
    woken_by: i64,
    waker: Option<Waker>,
}

impl Subscribers {
    /// Notifies the watchers that a revision with this term may concern.
    pub(super) fn notify(&mut self, term: Term, revision: i64, wake: &mut Vec<Waker>) {
        let slots = match term {
            Term::ANY => self.slots.range_mut(..),
            term => self.slots.range_mut((term, 0)..=(term, u64::MAX)),
        };
        for (_, slot) in slots.filter(|(_, slot)| slot.is_idle) {
            (slot.is_idle, slot.woken_by) = (false, revision);
            wake.extend(slot.waker.take());
        }
    }

    pub(super) fn wake_all(&mut self, wake: &mut Vec<Waker>) {
        wake.extend(self.slots.values_mut().filter_map(|slot| slot.waker.take()));
    }
}

/// One watcher's place in an index.
pub(crate) struct Subscription {
    index: Arc<IndexInner>,
    place: (Term, u64),
}

impl Subscription {
    pub(super) fn new(index: Arc<IndexInner>, term: Term) -> Self {
        let mut state = index.state.lock();
        state.subscribers.last_id += 1;
        let place = (term, state.subscribers.last_id);
        state.subscribers.slots.insert(place, Slot::default());
        drop(state);
        Subscription { index, place }
    }

    /// Up to `max` revisions of the term, from `next` on. If there are none, registers the waker.
    ///
    /// # Errors
    /// [`Error::Compacted`] if the index no longer reaches back to `next`, or the index's own failure.
    pub(crate) fn take(&self, next: i64, max: usize, waker: &Waker) -> Result<Vec<i64>, Error> {
        let mut state = self.index.state.lock();
        let revisions = self.pending(&mut state, next, max)?;
        if revisions.is_empty() {
            state.check()?;
            if let Some(slot) = state.subscribers.slots.get_mut(&self.place) {
                slot.waker.get_or_insert_with(|| waker.clone()).clone_from(waker);
            }
        }
        Ok(revisions)
    }

    /// The revision through which the term has no event from `next` on.
    pub(crate) fn progress(&self, next: i64) -> i64 {
        let mut state = self.index.state.lock();
        match self.pending(&mut state, next, 1).as_deref() {
            Ok([]) => state.stream.progress(),
            Ok([first, ..]) => first - 1,
            Err(_) => next - 1,
        }
    }

    fn pending(&self, state: &mut State, next: i64, max: usize) -> Result<Vec<i64>, Error> {
        let Some(slot) = state.subscribers.slots.get_mut(&self.place).filter(|slot| !slot.is_idle) else {
            return Ok(Vec::new());
        };
        let next = next.max(slot.woken_by);
        if next <= state.base {
            return Err(Error::Compacted { compact_revision: state.base + 1 });
        }
        let revisions = state.postings.revisions(self.place.0, next, max);
        slot.is_idle = revisions.is_empty();
        Ok(revisions)
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        // Drop the waker after the lock is released.
        let _slot = self.index.state.lock().subscribers.slots.remove(&self.place);
    }
}
