//! [`WatchStream`], the event stream of one watcher.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures::{FutureExt as _, Stream};

use super::group::{Group, GroupPoll};
use super::{Batch, Watch};
use crate::error::Error;
use crate::store::StoreInner;
use crate::transform::Transformer;

/// The number of batches fetched at once.
const BATCHES_PER_FETCH: usize = 64;

/// The events of a [`Watch`], revision by revision.
///
/// Yields `Err` once, as its last item: [`Error::Compacted`] when the start revision (or, for a watcher that
/// is very far behind, its next revision) has been compacted (but see [`Watch::beyond_compaction`]),
/// [`Error::Stopped`] when the store stops.
pub struct WatchStream {
    shared: Arc<StoreInner>,
    transformer: Option<Arc<dyn Transformer>>,
    group: Arc<Group>,
    /// The stream's slot in the group.
    place: usize,
    prev_kv: bool,
    beyond_compaction: bool,
    /// The next revision to look for, after those in `ready`.
    next: i64,
    ready: VecDeque<Arc<Batch>>,
    /// The stream has read one chunk of missed events, and more remain.
    has_read: bool,
    ended: bool,
}

impl WatchStream {
    pub(crate) fn new(
        shared: Arc<StoreInner>,
        transformer: Option<Arc<dyn Transformer>>,
        watch: &Watch,
    ) -> Self {
        let (place, group, revision) = shared.hub.join(&watch.keys);
        let next = if watch.start_revision > 0 { watch.start_revision } else { revision + 1 };
        WatchStream {
            shared,
            transformer,
            group,
            place,
            prev_kv: watch.prev_kv,
            beyond_compaction: watch.beyond_compaction,
            next,
            ready: VecDeque::new(),
            has_read: false,
            ended: false,
        }
    }

    /// The next revision with events in the range. Cancel safe.
    pub async fn next(&mut self) -> Option<Result<Arc<Batch>, Error>> {
        std::future::poll_fn(|cx| Pin::new(&mut *self).poll_next(cx)).await
    }

    /// Whether a batch is already buffered for the next poll.
    pub fn has_more(&self) -> bool {
        !self.ready.is_empty()
    }

    /// The revision through which every event has been yielded. It advances with the store even while nothing
    /// in the range changes, so bookmarks use it.
    pub fn progress(&mut self) -> i64 {
        if let Some(batch) = self.ready.front() {
            return batch.revision - 1;
        }
        let published = self.shared.hub.revision();
        // Only check for events, without taking any.
        if let GroupPoll::Nothing = self.group.take(self.next, published, 0, &mut self.ready, None) {
            self.next = self.next.max(published + 1);
        }
        (self.next - 1).min(published)
    }

    /// The next batch that has already been published, or `None` if all have been yielded. It is for callers
    /// that poll instead of waiting.
    pub fn next_published(&mut self) -> Option<Result<Arc<Batch>, Error>> {
        let published = self.shared.hub.revision();
        loop {
            match self.next().now_or_never() {
                Some(next) => return Some(next.unwrap_or(Err(Error::Stopped))),
                // Catching up takes more than one poll.
                None if self.progress() < published => {}
                None => return None,
            }
        }
    }

    /// Fills `ready`. Returns true if the caller should poll again at once, and false if the waker is
    /// registered.
    fn fill(&mut self, cx: &Context<'_>) -> Result<bool, Error> {
        // Read before polling the group: anything that the group lacks then arrives later, and wakes the
        // stream.
        let stopped = self.shared.hub.stopped();
        let published = self.shared.hub.revision();
        let waker = Some((self.place, cx.waker()));
        match self.group.take(self.next, published, BATCHES_PER_FETCH, &mut self.ready, waker) {
            GroupPoll::Batches(next) => {
                self.next = next;
                Ok(true)
            }
            GroupPoll::Nothing if stopped => Err(Error::Stopped),
            // The store has just stopped, possibly before the waker was registered, so poll once more.
            GroupPoll::Nothing if self.shared.hub.stopped() => Ok(true),
            GroupPoll::Nothing => {
                self.next = self.next.max(published + 1);
                Ok(false)
            }
            // Yield between chunks. Otherwise a consumer that filters out most events would scan the whole
            // log without a pause.
            GroupPoll::Behind { .. } if self.has_read => {
                self.has_read = false;
                cx.waker().wake_by_ref();
                Ok(false)
            }
            GroupPoll::Behind { from, to } => {
                let (batches, next) =
                    match self.shared.events(&self.group.range, from, to, BATCHES_PER_FETCH, self.prev_kv) {
                        Err(error @ Error::Compacted { .. }) => (Vec::new(), self.skip(from).ok_or(error)?),
                        read => read?,
                    };
                self.ready.extend(batches);
                self.next = next;
                self.has_read = next <= to;
                Ok(true)
            }
        }
    }

    /// A later revision to resume from, if `from` is unreadable and skipping ahead misses no event.
    fn skip(&self, from: i64) -> Option<i64> {
        // If the transformer now reads values differently, they have changed without a revision, at an
        // unknown time.
        let reread = self.transformer.as_ref().is_some_and(|transformer| transformer.rereadings() > 0);
        if !self.beyond_compaction || reread {
            return None;
        }
        self.shared.view.load_full().next_change(&self.group.range, from).filter(|next| *next > from)
    }
}

impl Stream for WatchStream {
    type Item = Result<Arc<Batch>, Error>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        loop {
            if let Some(batch) = self.ready.pop_front() {
                return Poll::Ready(Some(Ok(match &self.transformer {
                    Some(transformer) => transformer.read_batch(batch),
                    None => batch,
                })));
            }
            if self.ended {
                return Poll::Ready(None);
            }
            match self.fill(cx) {
                Ok(true) => {}
                Ok(false) => return Poll::Pending,
                Err(error) => {
                    self.ended = true;
                    return Poll::Ready(Some(Err(error)));
                }
            }
        }
    }
}

impl Drop for WatchStream {
    fn drop(&mut self) {
        self.shared.hub.leave(&self.group, self.place);
    }
}
