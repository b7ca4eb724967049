//! The watchers of one range.

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::Waker;

use super::Batch;
use crate::kv::KeyRange;
use crate::sync::Mutex;

/// The maximum number of batches that a group keeps. A watcher that is further behind reads the window.
const MAX_BATCHES: usize = 1024;

pub(super) struct Group {
    pub range: KeyRange,
    state: Mutex<State>,
}

struct State {
    batches: VecDeque<Arc<Batch>>,
    /// `batches` holds everything in the range from this revision on.
    complete_from: i64,
    /// One per stream.
    places: Vec<Slot>,
    /// The slots of streams that have left.
    free: Vec<usize>,
    /// The hub lists the group among those that hold batches.
    is_listed: bool,
}

#[derive(Default)]
struct Slot {
    /// Set while the stream waits.
    waker: Option<Waker>,
    /// The revision of the batch that last woke the stream. It has missed nothing before that, however long
    /// it waited.
    woken_by: i64,
}

/// The result of polling a group.
pub(super) enum GroupPoll {
    /// Batches were returned. They cover every event in the range before this revision.
    Batches(i64),
    /// There are no events. The waker, if given, has been registered.
    Nothing,
    /// The group does not reach back that far. Read these revisions, inclusive, from elsewhere.
    Behind { from: i64, to: i64 },
}

impl Group {
    /// A group for everything after `revision`.
    pub(super) fn new(range: KeyRange, revision: i64) -> Self {
        let state = State {
            batches: VecDeque::new(),
            complete_from: revision + 1,
            places: Vec::new(),
            free: Vec::new(),
            is_listed: false,
        };
        Group { range, state: Mutex::new(state) }
    }

    /// Allocates a slot for a stream.
    pub(super) fn enter(&self) -> usize {
        let mut state = self.state.lock();
        state.free.pop().unwrap_or_else(|| {
            state.places.push(Slot::default());
            state.places.len() - 1
        })
    }

    /// Frees a slot. Returns true if the group is now empty.
    pub(super) fn leave(&self, place: usize) -> bool {
        let mut state = self.state.lock();
        if let Some(left) = state.places.get_mut(place) {
            *left = Slot::default();
            state.free.push(place);
        }
        state.free.len() == state.places.len()
    }

    /// Adds the group to `holding`, unless it is there.
    pub(super) fn push(
        self: &Arc<Self>,
        batch: Arc<Batch>,
        wake: &mut Vec<Waker>,
        holding: &mut Vec<Arc<Group>>,
    ) {
        let mut state = self.state.lock();
        if state.batches.len() == MAX_BATCHES
            && let Some(dropped) = state.batches.pop_front()
        {
            state.complete_from = dropped.revision + 1;
        }
        for place in &mut state.places {
            if let Some(waker) = place.waker.take() {
                place.woken_by = batch.revision;
                wake.push(waker);
            }
        }
        state.batches.push_back(batch);
        if !std::mem::replace(&mut state.is_listed, true) {
            holding.push(Arc::clone(self));
        }
    }

    /// Drops the batches that have left the window. Returns whether the group must stay listed as holding
    /// some.
    pub(super) fn forget_before(&self, revision: i64) -> bool {
        let mut state = self.state.lock();
        while let Some(first) = state.batches.front().map(|batch| batch.revision)
            && first < revision
        {
            state.batches.pop_front();
            state.complete_from = first + 1;
        }
        state.is_listed = !state.batches.is_empty();
        state.is_listed
    }

    /// Drops everything through `revision`, after the state was replaced.
    pub(super) fn replace(&self, revision: i64, wake: &mut Vec<Waker>) {
        let mut state = self.state.lock();
        state.batches.clear();
        state.complete_from = revision + 1;
        wake.extend(state.places.iter_mut().filter_map(|place| place.waker.take()));
    }

    pub(super) fn wake_all(&self, wake: &mut Vec<Waker>) {
        wake.extend(self.state.lock().places.iter_mut().filter_map(|place| place.waker.take()));
    }

    /// Moves up to `max` batches from revision `next` on into `into`. `published` must have been read before
    /// the call. If there are none, registers the waker in the stream's slot.
    pub(super) fn take(
        &self,
        next: i64,
        published: i64,
        max: usize,
        into: &mut VecDeque<Arc<Batch>>,
        waker: Option<(usize, &Waker)>,
    ) -> GroupPoll {
        let mut state = self.state.lock();
        if next < state.complete_from {
            let place = waker.and_then(|(place, _)| state.places.get(place));
            let from = place.map_or(next, |place| next.max(place.woken_by));
            return GroupPoll::Behind { from, to: state.complete_from - 1 };
        }
        // Most watchers are at most one batch behind.
        let behind = state.batches.iter().rev().take(2).take_while(|batch| batch.revision >= next).count();
        let at = match behind {
            2 => state.batches.partition_point(|batch| batch.revision < next),
            few => state.batches.len() - few,
        };
        let here = state.batches.len();
        if at == here {
            if let Some((place, waker)) = waker
                && let Some(kept) = state.places.get_mut(place)
            {
                kept.waker.get_or_insert_with(|| waker.clone()).clone_from(waker);
            }
            return GroupPoll::Nothing;
        }
        let end = here.min(at + max);
        into.extend(state.batches.range(at..end).cloned());
        let last = if end > at { state.batches.get(end - 1).map(|batch| batch.revision) } else { None };
        GroupPoll::Batches(match last {
            Some(last) if end == here => published.max(last) + 1,
            Some(last) => last + 1,
            None => next,
        })
    }
}
