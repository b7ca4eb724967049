//! The streams of one task, which it polls for a limited time in each turn.

use std::{
    pin::{Pin, pin},
    sync::{Arc, Mutex, PoisonError},
    task::{Context, Poll},
    time::Duration,
};

use futures::{StreamExt as _, stream::FuturesUnordered};
use tokio::time::Instant;

use super::stream_executor::Work;

/// The time limit of a turn. The remaining streams run first in the next turn.
pub(super) const TIME_SLICE: Duration = Duration::from_millis(2);

#[derive(Default)]
pub(super) struct SlicedStreams {
    streams: FuturesUnordered<SlicedStream>,
    deadline: Arc<Deadline>,
}

/// The end of the current turn.
#[derive(Default)]
struct Deadline(Mutex<Option<Instant>>);

impl Deadline {
    fn has_passed(&self) -> bool {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).is_some_and(|end| Instant::now() >= end)
    }
}

/// A stream in the `FuturesUnordered`. That set returns only when a future is ready, so the stream that
/// exhausts the turn reports itself ready and returns its unfinished work.
struct SlicedStream {
    work: Option<Work>,
    deadline: Arc<Deadline>,
}

impl Future for SlicedStream {
    type Output = Option<Work>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Work>> {
        match self.work.as_mut().map(|work| work.as_mut().poll(cx)) {
            None | Some(Poll::Ready(())) => Poll::Ready(None),
            Some(Poll::Pending) if self.deadline.has_passed() => Poll::Ready(self.work.take()),
            Some(Poll::Pending) => Poll::Pending,
        }
    }
}

impl SlicedStreams {
    pub(super) fn begin_turn(&self) {
        *self.deadline.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(Instant::now() + TIME_SLICE);
    }

    pub(super) fn add(&mut self, work: Work) {
        self.streams.push(SlicedStream { work: Some(work), deadline: self.deadline.clone() });
    }

    /// Polls the ready streams. Returns whether the time slice ran out first.
    pub(super) fn run(&mut self, cx: &mut Context<'_>) -> bool {
        while let Poll::Ready(Some(left)) = self.streams.poll_next_unpin(cx) {
            if let Some(work) = left {
                self.add(work);
            }
            if !self.streams.is_empty() && self.deadline.has_passed() {
                return true;
            }
        }
        false
    }

    pub(super) fn clear(&mut self) {
        self.streams.clear();
    }

    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        self.streams.len()
    }
}

/// Wakes a task whose time slice has run out, but only after the runtime has polled for I/O. An immediate wake would
/// delay that poll by sixty turns.
pub(super) fn wake_after_io(cx: &mut Context<'_>) {
    let _ = pin!(tokio::task::yield_now()).poll(cx);
}
