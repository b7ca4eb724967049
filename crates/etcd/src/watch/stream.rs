//! [`WatchStream`], the event stream of one watcher.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures::{FutureExt as _, Stream};

use super::group::{Group, GroupPoll};
use super::{Batch, Watch};
use crate::error::Error;
use crate::index::Subscription;
use crate::kv::KeyRange;
use crate::store::{CATCH_UP_BYTES, Store};

/// The number of batches fetched at once.
const BATCHES_PER_FETCH: usize = 64;

/// The events of a [`Watch`], revision by revision.
///
/// Yields `Err` once, as its last item: [`Error::Compacted`] when the start revision (or, for a watcher that
/// is very far behind, its next revision) has been compacted (but see [`Watch::beyond_compaction`]), or when the
/// watcher may have seen a [renewal](Store::renew) that is lost;
/// [`Error::Stopped`] when the store stops.
pub struct WatchStream {
    store: Store,
    feed: Feed,
    prev_kv: bool,
    beyond_compaction: bool,
    /// The next revision to look for, after those in `ready` and `unread`.
    next: i64,
    ready: VecDeque<Arc<Batch>>,
    /// Revisions that are known to have events. They follow those in `ready`.
    unread: VecDeque<i64>,
    /// The missed events through this revision are so dense that the log is read in order.
    scan_through: i64,
    /// The stream has read one chunk of missed events, and more remain.
    has_read: bool,
    ended: bool,
}

/// What tells a stream of new events.
enum Feed {
    /// The group of the range, and the stream's slot in it.
    Group(Arc<Group>, usize),
    Term(Subscription, KeyRange),
}

impl Feed {
    fn keys(&self) -> &KeyRange {
        match self {
            Feed::Group(group, _) => &group.range,
            Feed::Term(_, keys) => keys,
        }
    }
}

impl WatchStream {
    pub(crate) fn new(store: &Store, watch: &Watch) -> Self {
        let (place, group, revision) = store.shared().hub.join(&watch.keys);
        let next = if watch.start_revision > 0 { watch.start_revision } else { revision + 1 };
        Self::with_feed(store, Feed::Group(group, place), watch, next)
    }

    /// A stream of the revisions that an index has for one term.
    pub(crate) fn of_term(store: &Store, watch: Watch, subscription: Subscription) -> Self {
        Self::with_feed(store, Feed::Term(subscription, watch.keys.clone()), &watch, watch.start_revision)
    }

    fn with_feed(store: &Store, feed: Feed, watch: &Watch, next: i64) -> Self {
        WatchStream {
            store: store.clone(),
            feed,
            prev_kv: watch.prev_kv,
            beyond_compaction: watch.beyond_compaction,
            next,
            ready: VecDeque::new(),
            unread: VecDeque::new(),
            scan_through: 0,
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
        if let Some(revision) =
            self.ready.front().map(|batch| batch.revision).or(self.unread.front().copied())
        {
            return revision - 1;
        }
        let published = self.store.published();
        // Only check for events, without taking any.
        let through = match &self.feed {
            Feed::Group(group, _) => match group.take(self.next, published, 0, &mut self.ready, None) {
                GroupPoll::Nothing => published,
                GroupPoll::Batches(_) | GroupPoll::Behind { .. } => 0,
            },
            Feed::Term(subscription, _) => subscription.progress(self.next),
        };
        self.next = self.next.max(through + 1);
        (self.next - 1).min(published)
    }

    /// The next batch that has already been published, or `None` if all have been yielded. It is for callers
    /// that poll instead of waiting, and not for the streams of an index.
    pub fn next_published(&mut self) -> Option<Result<Arc<Batch>, Error>> {
        let published = self.store.published();
        loop {
            match self.next().now_or_never() {
                Some(next) => return Some(next.unwrap_or(Err(Error::Stopped))),
                // Catching up takes more than one poll.
                None if self.progress() < published => {}
                None => return None,
            }
        }
    }

    /// Fills `ready` or `unread`. Returns true if the caller should poll again at once, and false if the waker
    /// is registered.
    fn fill(&mut self, cx: &Context<'_>) -> Result<bool, Error> {
        // Yield between chunks. Otherwise a consumer that filters out most events would read the whole log
        // without a pause.
        if std::mem::take(&mut self.has_read) {
            cx.waker().wake_by_ref();
            return Ok(false);
        }
        if !self.unread.is_empty() {
            return self.read_unread().map(|()| true);
        }
        let (group, place) = match &self.feed {
            Feed::Group(group, place) => (group, *place),
            Feed::Term(subscription, keys) => {
                self.store.shared().view.load().check_not_lost(keys, self.next - 1)?;
                self.unread = subscription.take(self.next, 4 * BATCHES_PER_FETCH, cx.waker())?.into();
                self.next = self.unread.back().map_or(self.next, |last| last + 1);
                return Ok(!self.unread.is_empty());
            }
        };
        // Read before polling the group: anything that the group lacks then arrives later, and wakes the
        // stream.
        let hub = &self.store.shared().hub;
        let (stopped, published) = (hub.stopped(), hub.revision());
        match group.take(self.next, published, BATCHES_PER_FETCH, &mut self.ready, Some((place, cx.waker())))
        {
            GroupPoll::Batches(next) => {
                self.next = next;
                Ok(true)
            }
            GroupPoll::Nothing if stopped => Err(Error::Stopped),
            // The store has just stopped, possibly before the waker was registered, so poll once more.
            GroupPoll::Nothing if hub.stopped() => Ok(true),
            GroupPoll::Nothing => {
                self.next = self.next.max(published + 1);
                Ok(false)
            }
            GroupPoll::Behind { from, to } => self.catch_up(from, to).map(|()| true),
        }
    }

    /// Makes progress on the revisions `from..=to`, which the group no longer has.
    fn catch_up(&mut self, from: i64, to: i64) -> Result<(), Error> {
        let keys = self.feed.keys();
        // A write-off replaces the state, so every stream that was at one of its revisions gets here.
        self.store.shared().view.load().check_not_lost(keys, self.next - 1)?;
        if from > self.scan_through
            && let Some(revisions) = self.store.view().sparse_changes(keys, from, to)
        {
            (self.unread, self.next) = (revisions.into(), to + 1);
            return Ok(());
        }
        match self.store.shared().events(keys, from, to, BATCHES_PER_FETCH, self.prev_kv) {
            Ok((batches, next)) => {
                self.ready.extend(batches);
                self.next = next;
                if from > self.scan_through {
                    self.scan_through = to;
                }
            }
            Err(error @ Error::Compacted { .. }) => self.next = self.skip(from).ok_or(error)?,
            Err(error) => return Err(error),
        }
        self.has_read = self.next <= to;
        Ok(())
    }

    /// Moves one chunk from `unread` to `ready`.
    fn read_unread(&mut self) -> Result<(), Error> {
        let (shared, keys, mut bytes) = (self.store.shared(), self.feed.keys(), 0);
        while let Some(&revision) = self.unread.front()
            && self.ready.len() < BATCHES_PER_FETCH
            && bytes < CATCH_UP_BYTES
        {
            // The window also has revisions that were just compacted.
            let recent = shared.hub.recent(keys, revision, revision, 1).map(Ok);
            let batches =
                match recent.unwrap_or_else(|| shared.events(keys, revision, revision, 1, self.prev_kv)) {
                    Ok((batches, _)) => batches,
                    Err(error) if self.ready.is_empty() => return Err(error),
                    // The error must be the last item.
                    Err(_) => return Ok(()),
                };
            bytes += batches.iter().map(|batch| batch.size()).sum::<usize>();
            self.ready.extend(batches);
            self.unread.pop_front();
        }
        self.has_read = !self.unread.is_empty();
        if !self.has_read {
            self.unread = VecDeque::new();
        }
        Ok(())
    }

    /// A later revision to resume from, if `from` is unreadable and skipping ahead misses no event.
    fn skip(&self, from: i64) -> Option<i64> {
        // If the transformer now reads values differently, they have changed without a revision, at an
        // unknown time.
        if !self.beyond_compaction || self.store.rereadings() > 0 {
            return None;
        }
        self.store.view().next_change(self.feed.keys(), from).filter(|next| *next > from)
    }
}

impl Stream for WatchStream {
    type Item = Result<Arc<Batch>, Error>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        loop {
            if let Some(batch) = self.ready.pop_front() {
                return Poll::Ready(Some(Ok(self.store.transform_batch(batch))));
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
        if let Feed::Group(group, place) = &self.feed {
            self.store.shared().hub.leave(group, *place);
        }
    }
}
