//! Which of many watches has something to say, so that nobody asks the others.

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::{Poll, Wake, Waker};

use futures::task::AtomicWaker;

use crate::sync::Mutex;

#[derive(Default)]
pub struct Bells(Arc<Board>);

#[derive(Default)]
struct Board {
    /// Ids, first the one that has rung first.
    rung: Mutex<VecDeque<i64>>,
    task: AtomicWaker,
}

struct Bell {
    id: i64,
    board: Arc<Board>,
}

impl Wake for Bell {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.board.rung.lock().push_back(self.id);
        self.board.task.wake();
    }
}

impl Bells {
    /// A bell for a watch. It has rung already.
    pub fn bell(&self, id: i64) -> Waker {
        let waker = Waker::from(Arc::new(Bell { id, board: Arc::clone(&self.0) }));
        waker.wake_by_ref();
        waker
    }

    pub fn rings(&self) -> bool {
        !self.0.rung.lock().is_empty()
    }

    /// How many have rung by now.
    pub fn count(&self) -> usize {
        self.0.rung.lock().len()
    }

    /// The next one of those that have rung by now.
    pub fn rung(&self) -> Option<i64> {
        self.0.rung.lock().pop_front()
    }

    /// The next one that rings, or has rung. Cancel safe.
    pub async fn next(&self) -> i64 {
        std::future::poll_fn(|cx| {
            self.0.task.register(cx.waker());
            self.rung().map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }
}
