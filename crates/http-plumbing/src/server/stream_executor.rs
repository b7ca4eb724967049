//! Hands a connection's new HTTP/2 streams to its tasks.

use std::{
    panic::AssertUnwindSafe,
    pin::Pin,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use futures::FutureExt as _;

pub(super) type Work = Pin<Box<dyn Future<Output = ()> + Send>>;

/// The executor given to hyper: it queues new streams until a task of the connection takes them.
#[derive(Clone, Default)]
pub struct StreamExecutor(Arc<Mutex<NewStreams>>);

#[derive(Default)]
pub(super) struct NewStreams {
    pub ordinary: Vec<Work>,
    pub urgent: Vec<Work>,
    pub lane: LaneState,
    is_next_urgent: bool,
}

/// The state of a connection's urgent lane.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum LaneState {
    #[default]
    Closed,
    Requested,
    Open,
}

impl<F: Future<Output = ()> + Send + 'static> hyper::rt::Executor<F> for StreamExecutor {
    fn execute(&self, future: F) {
        // As with a task per stream, a panic aborts only this request.
        let caught = Box::pin(AssertUnwindSafe(future).catch_unwind().map(|ended| {
            if ended.is_err() {
                tracing::error!("a request panicked");
            }
        }));
        let mut streams = self.lock();
        if std::mem::take(&mut streams.is_next_urgent) && streams.lane != LaneState::Closed {
            streams.urgent.push(caught);
        } else {
            streams.ordinary.push(caught);
        }
    }
}

impl StreamExecutor {
    /// Gives the connection an urgent lane at the end of this turn. Call it from hyper's service or a stream.
    pub fn open_urgent_lane(&self) {
        let mut streams = self.lock();
        if streams.lane == LaneState::Closed {
            streams.lane = LaneState::Requested;
        }
    }

    /// Puts the stream whose service hyper is calling into the urgent lane, if the connection has or gets one.
    pub fn mark_urgent(&self) {
        self.lock().is_next_urgent = true;
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, NewStreams> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
