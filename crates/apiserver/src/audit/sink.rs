//! The queue between requests and an audit backend, which is a log file or a webhook.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{Semaphore, mpsc, oneshot};

/// Bytes of events that may overflow the full queue of a blocking backend. Many watches may end at once, but
/// clients that disconnect while a backend is stuck could leave an unbounded number of events.
const OVERFLOW: usize = 128 << 20;
/// The approximate memory overhead of an overflowing event.
const EVENT_OVERHEAD: usize = 512;
/// The timeout of each webhook attempt, and of flushing any backend at shutdown.
pub(super) const BACKEND_TIMEOUT: Duration = Duration::from_secs(30);

/// `--audit-log-mode`, `--audit-webhook-mode`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// Requests do not wait. Events that do not fit into the queue are dropped and counted.
    Batch,
    /// Requests wait until their events are written.
    Blocking,
    /// Also rejects a request whose arrival cannot be recorded.
    BlockingStrict,
}

/// A queued event.
pub struct Entry {
    /// JSON, without a newline. An empty event is the flush marker at shutdown.
    pub event: Bytes,
    /// Receives whether the event was written, if a request waits for that.
    pub kept: Option<oneshot::Sender<bool>>,
    loss: Loss,
}

/// Counts an event that is dropped unwritten at any point, because its waiting request may be gone.
struct Loss(Option<Arc<AtomicU64>>);

impl Drop for Loss {
    fn drop(&mut self) {
        if let Some(lost) = &self.0 {
            lost.fetch_add(1, Ordering::Relaxed);
        }
    }
}

impl Entry {
    /// An entry that no request waits for.
    pub fn new(event: Bytes) -> Entry {
        Entry { event, kept: None, loss: Loss(None) }
    }

    /// Marks the event as written or lost.
    pub fn done(mut self, is_kept: bool) {
        if is_kept {
            self.loss.0 = None;
        }
        // Count the loss before notifying the waiting request.
        drop(self.loss);
        if let Some(kept) = self.kept {
            let _ = kept.send(is_kept);
        }
    }
}

/// Takes events for one backend. Cheap to clone.
#[derive(Clone)]
pub struct Sink {
    /// `log` or `webhook`, as metrics name it.
    pub(super) name: &'static str,
    mode: Mode,
    queue: mpsc::Sender<Entry>,
    /// [`OVERFLOW`], or less on a small machine.
    max_overflow: usize,
    /// What is left of that.
    overflow: Arc<Semaphore>,
    pub(super) lost: Arc<AtomicU64>,
}

impl Sink {
    /// Creates a sink and the receiver of its events. `room` is the queue capacity.
    pub fn new(name: &'static str, mode: Mode, room: usize) -> (Sink, mpsc::Receiver<Entry>) {
        let (queue, entries) = mpsc::channel(room.max(1));
        let max_overflow = linux::memory::buffer_limit(OVERFLOW);
        let overflow = Arc::new(Semaphore::new(max_overflow));
        (Sink { name, mode, queue, max_overflow, overflow, lost: Arc::default() }, entries)
    }

    fn entry(&self, event: Bytes, kept: Option<oneshot::Sender<bool>>) -> Entry {
        Entry { event, kept, loss: Loss(Some(self.lost.clone())) }
    }

    /// Whether requests wait for it.
    pub(super) fn blocks(&self) -> bool {
        self.mode != Mode::Batch
    }

    /// Submits an event. Returns false if it was lost and the request must be rejected.
    pub(super) async fn keep(&self, event: Bytes) -> bool {
        if self.mode == Mode::Batch {
            self.send(event, None);
            return true;
        }
        let (sender, kept) = oneshot::channel();
        let entry = self.entry(event, Some(sender));
        // An event that waited here would be lost if the client disconnects. But half of the overflow is
        // reserved for final events, which cannot wait.
        let left = if self.overflow.available_permits() > self.max_overflow / 2 {
            self.offer(entry)
        } else {
            Some(entry)
        };
        if let Some(entry) = left {
            let _ = self.queue.send(entry).await;
        }
        kept.await.unwrap_or(false) || self.mode == Mode::Blocking
    }

    /// Waits until all earlier events are written or lost. Only for shutdown, because it blocks later events.
    pub(super) async fn flush(&self) {
        // Do not overtake overflowing events.
        drop(self.overflow.acquire_many(self.max_overflow as u32).await);
        let (sender, done) = oneshot::channel();
        if self.queue.send(Entry { event: Bytes::new(), kept: Some(sender), loss: Loss(None) }).await.is_ok()
        {
            let _ = done.await;
        }
    }

    async fn finish(&self) {
        if tokio::time::timeout(BACKEND_TIMEOUT, self.flush()).await.is_err() {
            tracing::warn!(backend = self.name, "shutting down before all audit events are written");
        }
    }

    /// Submits a request's final event without waiting, because no task may be left to wait.
    pub(super) fn send(&self, event: Bytes, kept: Option<oneshot::Sender<bool>>) {
        drop(self.offer(self.entry(event, kept)));
    }

    /// Queues an entry or, for a blocking backend, adds it to the overflow. Returns the entry if there is no
    /// space.
    fn offer(&self, entry: Entry) -> Option<Entry> {
        let Err(mpsc::error::TrySendError::Full(entry)) = self.queue.try_send(entry) else { return None };
        let (true, Ok(runtime)) = (self.blocks(), tokio::runtime::Handle::try_current()) else {
            return Some(entry);
        };
        let weight = u32::try_from(entry.event.len() + EVENT_OVERHEAD).unwrap_or(u32::MAX);
        let Ok(room) = self.overflow.clone().try_acquire_many_owned(weight) else { return Some(entry) };
        let queue = self.queue.clone();
        tasks::spawn_on(&runtime, async move {
            let _ = queue.send(entry).await;
            drop(room);
        });
        None
    }
}

/// At shutdown, flushes all backends concurrently, with a timeout.
pub(super) async fn finish(sinks: &[Sink]) {
    futures::future::join_all(sinks.iter().map(Sink::finish)).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn what_waits_for_a_backend_that_is_stuck_has_a_limit() {
        let (sink, mut entries) = Sink::new("log", Mode::Blocking, 1);
        let event = Bytes::from(vec![b' '; sink.max_overflow / 100 - EVENT_OVERHEAD]);
        // One event fits in the queue and a hundred in the overflow. In the second round the space is free
        // again.
        for lost in [9, 18] {
            (0..110).for_each(|_| sink.send(event.clone(), None));
            assert_eq!(sink.lost.load(Ordering::Relaxed), lost);
            for _ in 0..101 {
                entries.recv().await.unwrap().done(true);
            }
            assert!(entries.try_recv().is_err());
        }
    }

    #[tokio::test]
    async fn requests_that_wait_leave_room_for_last_events() {
        let (sink, _stuck) = Sink::new("log", Mode::Blocking, 1);
        let event = Bytes::from(vec![b' '; sink.max_overflow / 10 - EVENT_OVERHEAD]);
        let mut waiting = futures::future::join_all((0..20).map(|_| sink.keep(event.clone())));
        assert!(futures::poll!(&mut waiting).is_pending());
        sink.send(event.clone(), None);
        assert_eq!(sink.lost.load(Ordering::Relaxed), 0);
    }

    #[tokio::test]
    async fn the_end_comes_after_what_waits_beside_the_queue() {
        let (sink, mut entries) = Sink::new("log", Mode::Blocking, 1);
        (0..3).for_each(|_| sink.send(Bytes::from_static(b"{}"), None));
        let written = async {
            for is_flush in [false, false, false, true] {
                assert_eq!(entries.recv().await.unwrap().event.is_empty(), is_flush);
            }
        };
        tokio::join!(sink.flush(), written);
    }

    #[tokio::test]
    async fn an_event_outlives_its_client_and_its_loss_is_counted() {
        let (sink, mut entries) = Sink::new("log", Mode::Blocking, 1);
        // One event is in the queue, the other in the overflow.
        for _ in 0..2 {
            assert!(futures::FutureExt::now_or_never(sink.keep(Bytes::from_static(b"{}"))).is_none());
        }
        for lost in [1, 2] {
            entries.recv().await.unwrap().done(false);
            assert_eq!(sink.lost.load(Ordering::Relaxed), lost);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_backend_that_is_stuck_keeps_neither_the_server_nor_another_backend() {
        let (stuck, _unread) = Sink::new("webhook", Mode::Batch, 1);
        let (well, mut entries) = Sink::new("log", Mode::Batch, 1);
        let sinks = [stuck, well];
        let flushed = async { entries.recv().await.unwrap().done(true) };
        let (ended, flushed) = tokio::join!(
            tokio::time::timeout(BACKEND_TIMEOUT * 2, finish(&sinks)),
            tokio::time::timeout(BACKEND_TIMEOUT / 2, flushed)
        );
        assert!(ended.is_ok() && flushed.is_ok());
    }
}
