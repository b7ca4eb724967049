//! Tracks which of a stream's watches are ready, so that the others are not polled.

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::{Poll, Wake, Waker};

use futures::task::AtomicWaker;

use crate::sync::Mutex;

#[derive(Default)]
pub struct WakerSet(Arc<ReadyQueue>);

#[derive(Default)]
struct ReadyQueue {
    /// The IDs of the woken watches, in wake order.
    rung: Mutex<VecDeque<i64>>,
    task: AtomicWaker,
}

struct WatchWaker {
    id: i64,
    board: Arc<ReadyQueue>,
}

impl Wake for WatchWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.board.rung.lock().push_back(self.id);
        self.board.task.wake();
    }
}

impl WakerSet {
    /// Creates a waker for a watch, which starts out as woken.
    pub fn waker_for(&self, id: i64) -> Waker {
        let waker = Waker::from(Arc::new(WatchWaker { id, board: Arc::clone(&self.0) }));
        waker.wake_by_ref();
        waker
    }

    pub fn has_woken(&self) -> bool {
        !self.0.rung.lock().is_empty()
    }

    /// The number of woken watches.
    pub fn count(&self) -> usize {
        self.0.rung.lock().len()
    }

    /// Takes the next woken watch, if there is one.
    pub fn rung(&self) -> Option<i64> {
        self.0.rung.lock().pop_front()
    }

    /// Waits for the next woken watch. Cancel safe.
    pub async fn next(&self) -> i64 {
        std::future::poll_fn(|cx| {
            self.0.task.register(cx.waker());
            self.rung().map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }
}
