//! The way of an event out: a queue to a file's writer or to a webhook.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use tokio::sync::{mpsc, oneshot};

/// `--audit-log-mode`, `--audit-webhook-mode`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// Nobody waits; what does not fit into the queue is lost, and counted.
    Batch,
    /// Requests wait until their events are kept.
    Blocking,
    /// And a request whose arrival cannot be recorded is refused.
    BlockingStrict,
}

/// One event on its way.
pub struct Entry {
    /// JSON, without a line's end. Empty for somebody who only waits for what was sent before.
    pub event: Bytes,
    /// Told whether it is kept, if somebody waits for that.
    pub kept: Option<oneshot::Sender<bool>>,
    /// Counts it if it is lost while nobody waits.
    lost: Option<Arc<AtomicU64>>,
}

impl Entry {
    /// One that nobody asks about.
    pub fn new(event: Bytes) -> Entry {
        Entry { event, kept: None, lost: None }
    }

    /// It is out, or lost.
    pub fn done(self, is_kept: bool) {
        if let Some(kept) = self.kept {
            let _ = kept.send(is_kept);
        }
        if let Some(lost) = self.lost.filter(|_| !is_kept) {
            lost.fetch_add(1, Ordering::Relaxed);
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
    pub(super) lost: Arc<AtomicU64>,
}

impl Sink {
    /// A sink and where its events come out. `room` is how many may wait.
    pub fn new(name: &'static str, mode: Mode, room: usize) -> (Sink, mpsc::Receiver<Entry>) {
        let (queue, entries) = mpsc::channel(room.max(1));
        (Sink { name, mode, queue, lost: Arc::default() }, entries)
    }

    /// Whether requests wait for it.
    pub(super) fn blocks(&self) -> bool {
        self.mode != Mode::Batch
    }

    /// False if the request must not go on without this event.
    pub(super) async fn keep(&self, event: Bytes) -> bool {
        if self.mode == Mode::Batch {
            self.send(event);
            return true;
        }
        let (told, kept) = oneshot::channel();
        let sent = self.queue.send(Entry { event, kept: Some(told), lost: None }).await;
        let kept = sent.is_ok() && kept.await.unwrap_or(false);
        if !kept {
            self.lost.fetch_add(1, Ordering::Relaxed);
        }
        kept || self.mode == Mode::Blocking
    }

    /// Waits until everything that was sent before is out, or lost.
    pub async fn flush(&self) {
        let (told, done) = oneshot::channel();
        if self.queue.send(Entry { event: Bytes::new(), kept: Some(told), lost: None }).await.is_ok() {
            let _ = done.await;
        }
    }

    /// Without waiting, for ends of requests: they may come when nobody is there to wait.
    pub(super) fn send(&self, event: Bytes) {
        let entry = Entry { event, kept: None, lost: Some(self.lost.clone()) };
        match (self.queue.try_send(entry), tokio::runtime::Handle::try_current()) {
            (Ok(()), _) => {}
            (Err(mpsc::error::TrySendError::Full(entry)), Ok(runtime)) if self.mode != Mode::Batch => {
                let (queue, lost) = (self.queue.clone(), self.lost.clone());
                runtime.spawn(async move {
                    if queue.send(entry).await.is_err() {
                        lost.fetch_add(1, Ordering::Relaxed);
                    }
                });
            }
            (Err(_), _) => {
                self.lost.fetch_add(1, Ordering::Relaxed);
            }
        }
    }
}
