//! The queue of requests for the writer. Requests that arrive during a sync form the next batch.
//!
//! Urgent requests have a queue and a limit of their own. Each batch takes from both queues, so neither starves the
//! other.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Condvar, OnceLock, PoisonError};
use std::thread::Thread;
use std::time::Duration;

use tokio::sync::{Notify, oneshot};

use crate::error::Error;
use crate::mvcc::sequence::{Reply, Request};

tokio::task_local! {
    static IS_URGENT: bool;
}

/// If `is_urgent`, the requests that `work` makes of any store go ahead of those that are queued. This is for
/// heartbeats, whose rate the caller limits.
pub fn urgently<F: Future>(is_urgent: bool, work: F) -> impl Future<Output = F::Output> {
    IS_URGENT.scope(is_urgent, work)
}

pub(crate) struct Proposal {
    pub request: Request,
    pub is_urgent: bool,
    pub reply: oneshot::Sender<Result<Reply, Error>>,
}

pub(crate) struct Queue {
    state: std::sync::Mutex<State>,
    /// Wake-ups for a blocking writer, and for one that is an async task.
    arrived: Condvar,
    notify: Notify,
    /// The writer's thread, if it parks to gather requests. An urgent request unparks it.
    pub gatherer: OnceLock<Thread>,
    max: usize,
    failures: AtomicU64,
}

#[derive(Default)]
struct State {
    urgent: VecDeque<Proposal>,
    ordinary: VecDeque<Proposal>,
    closed: Option<Error>,
    /// The writer is waiting.
    waiting: bool,
    /// There is work other than proposals.
    woken: bool,
    stopping: bool,
}

impl State {
    fn len(&self) -> usize {
        self.urgent.len() + self.ordinary.len()
    }

    fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

impl Queue {
    pub(crate) fn new(max: usize) -> Self {
        Queue {
            state: Default::default(),
            arrived: Condvar::new(),
            notify: Notify::new(),
            gatherer: OnceLock::new(),
            max,
            failures: AtomicU64::new(0),
        }
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) async fn propose(&self, request: Request) -> Result<Reply, Error> {
        let is_read = matches!(request, Request::Barrier);
        let result = match self.push(request) {
            Ok(response) => response.await.unwrap_or(Err(Error::Stopped)),
            Err(error) => Err(error),
        };
        let is_failure = matches!(
            result,
            Err(Error::TooManyRequests
                | Error::NoSpace
                | Error::Broken { .. }
                | Error::Timeout
                | Error::LeaderChanged)
        );
        if is_failure && !is_read {
            self.failures.fetch_add(1, Ordering::Relaxed);
        }
        result
    }

    fn push(&self, request: Request) -> Result<oneshot::Receiver<Result<Reply, Error>>, Error> {
        let (reply, response) = oneshot::channel();
        let mut state = self.lock();
        if let Some(error) = &state.closed {
            return Err(error.clone());
        }
        let is_urgent = IS_URGENT.try_get().unwrap_or(false);
        let proposals = if is_urgent { &mut state.urgent } else { &mut state.ordinary };
        if proposals.len() >= self.max {
            return Err(Error::TooManyRequests);
        }
        proposals.push_back(Proposal { request, is_urgent, reply });
        self.ring(state);
        if is_urgent && let Some(gatherer) = self.gatherer.get() {
            gatherer.unpark();
        }
        Ok(response)
    }

    /// The number of writes that have failed through no fault of the request.
    pub(crate) fn failures(&self) -> u64 {
        self.failures.load(Ordering::Relaxed)
    }

    /// Moves up to `max` urgent proposals to `into`, and then as many ordinary ones; of each, fewer if they exceed
    /// `max_bytes`.
    pub(crate) fn take(&self, max: usize, max_bytes: usize, into: &mut Vec<Proposal>) {
        let State { urgent, ordinary, .. } = &mut *self.lock();
        for proposals in [urgent, ordinary] {
            let (mut bytes, end) = (0, into.len().saturating_add(max));
            while bytes <= max_bytes
                && into.len() < end
                && let Some(proposal) = proposals.pop_front()
            {
                bytes += proposal.request.size();
                into.push(proposal);
            }
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.lock().len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.lock().is_empty()
    }

    /// Whether the next batch has no urgent request, and space for more than is queued.
    pub(crate) fn may_gather(&self, max: usize) -> bool {
        let state = self.lock();
        state.urgent.is_empty() && state.ordinary.len() < max
    }

    /// Wakes a waiting writer, even without a proposal.
    pub(crate) fn wake(&self) {
        let mut state = self.lock();
        state.woken = true;
        self.ring(state);
    }

    fn ring(&self, mut state: std::sync::MutexGuard<'_, State>) {
        if std::mem::take(&mut state.waiting) {
            // Unlock first, or the writer wakes only to wait for the lock.
            drop(state);
            self.arrived.notify_one();
            self.notify.notify_one();
        }
    }

    /// Blocks until there is work, or for `timeout`. Returns false when the writer should stop.
    pub(crate) fn wait(&self, timeout: Option<Duration>) -> bool {
        let mut state = self.lock();
        let nothing = state.is_empty() && !std::mem::take(&mut state.woken);
        if nothing && !state.stopping && timeout != Some(Duration::ZERO) {
            state.waiting = true;
            state = match timeout {
                Some(timeout) => {
                    self.arrived.wait_timeout(state, timeout).unwrap_or_else(PoisonError::into_inner).0
                }
                None => self.arrived.wait(state).unwrap_or_else(PoisonError::into_inner),
            };
            state.waiting = false;
            state.woken = false;
        }
        !state.stopping
    }

    /// Like [`Queue::wait`], for a writer that is an async task.
    pub(crate) async fn arrived(&self) -> bool {
        loop {
            {
                let mut state = self.lock();
                if state.stopping {
                    return false;
                }
                if !state.is_empty() {
                    return true;
                }
                state.waiting = true;
            }
            self.notify.notified().await;
        }
    }

    /// Tells the writer to finish the queued requests and stop.
    pub(crate) fn stop(&self) {
        let mut state = self.lock();
        state.stopping = true;
        self.arrived.notify_one();
        self.notify.notify_one();
    }

    /// Rejects all new requests.
    pub(crate) fn refuse(&self, error: Error) {
        self.lock().closed.get_or_insert(error);
    }

    /// Rejects all new and queued requests.
    pub(crate) fn close(&self, error: Error) {
        self.refuse(error.clone());
        let mut refused = Vec::new();
        self.take(self.max, usize::MAX, &mut refused);
        for proposal in refused {
            // The caller may have stopped waiting.
            let _ = proposal.reply.send(Err(error.clone()));
        }
    }
}
