//! Secondary indexes, for lists and watches that want few of a range's keys.
//!
//! An [`Index`] follows one range with an ordinary watch, and reads each version's [`Term`]s once. An event
//! then wakes only the watchers of its terms, a watcher that is behind reads only its own revisions, and a list
//! visits only its own keys. The index holds no values, is never stored, and costs the writer nothing.
//!
//! **Invariant.** A lookup returns every version that has the term, and perhaps others. Whatever the index
//! cannot serve is read from the store.

mod postings;
mod subscribers;

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use futures::StreamExt as _;
use tokio::task::yield_now;

pub use postings::Term;
pub(crate) use subscribers::Subscription;

use crate::error::Error;
use crate::kv::{KeyRange, KeyValue};
use crate::mvcc::{View, range};
use crate::store::Store;
use crate::sync::Mutex;
use crate::txn::SelectResponse;
use crate::watch::{Batch, EventKind, Watch, WatchStream};
use postings::{Change, Postings, TrimCursor};
use subscribers::Subscribers;

/// The batches that are indexed before other tasks get a turn.
const BATCHES_PER_TURN: usize = 256;
/// The keys that are indexed, trimmed or looked up before other tasks get a turn.
const KEYS_PER_TURN: usize = 2048;

/// Appends a version's terms. It should yield few: comparing those of two versions takes quadratic time.
type TermReader = dyn Fn(&KeyValue, &mut Vec<Term>) + Send + Sync;

/// An index of one range. Clones share it.
#[derive(Clone)]
pub struct Index(Arc<IndexInner>);

struct IndexInner {
    store: Store,
    keys: KeyRange,
    read_terms: Box<TermReader>,
    state: Mutex<State>,
    /// Held while the keys are first indexed, and while [`State::base`] moves.
    rebasing: Arc<tokio::sync::Mutex<()>>,
}

struct State {
    stream: WatchStream,
    /// The follower's waker, with which a list polls the stream too.
    waker: Waker,
    postings: Postings,
    subscribers: Subscribers,
    /// The index has the keys at this revision, and all events after it.
    base: i64,
    /// Why the index no longer follows the store.
    failure: Option<Error>,
}

impl State {
    fn check(&self) -> Result<(), Error> {
        self.failure.clone().map_or(Ok(()), Err)
    }

    fn fail(&mut self, error: Error, wake: &mut Vec<Waker>) {
        self.failure.get_or_insert(error);
        self.subscribers.wake_all(wake);
    }
}

/// The base of an index that has not read its keys yet.
const NOT_LOADED: i64 = i64::MAX;

/// Ends an index's watches when its follower is dropped.
struct Follower(Arc<IndexInner>);

impl Drop for Follower {
    fn drop(&mut self) {
        let mut wake = Vec::new();
        self.0.state.lock().fail(Error::Stopped, &mut wake);
        wake.into_iter().for_each(Waker::wake);
    }
}

impl Index {
    /// An index of `keys`, and its follower, which the caller must run. `read_terms` gets each version as
    /// `store` returns it.
    pub fn new<F: Fn(&KeyValue, &mut Vec<Term>) + Send + Sync + 'static>(
        store: Store,
        keys: KeyRange,
        read_terms: F,
    ) -> (Index, impl Future<Output = ()> + Send + use<F>) {
        let view = store.view();
        let state = State {
            stream: store
                .watch(Watch::new(keys.clone()).start_revision(view.revision + 1).beyond_compaction()),
            waker: Waker::noop().clone(),
            postings: Postings::default(),
            subscribers: Subscribers::default(),
            base: NOT_LOADED,
            failure: None,
        };
        let rebasing = Arc::new(tokio::sync::Mutex::new(()));
        let loading = Arc::clone(&rebasing).try_lock_owned();
        let read_terms = Box::new(read_terms);
        let index = Arc::new(IndexInner { store, keys, read_terms, state: Mutex::new(state), rebasing });
        let follower = Follower(Arc::clone(&index));
        (Index(index), async move {
            let follower = follower;
            follower.0.load(view).await;
            drop(loading);
            follower.0.follow().await;
        })
    }

    /// Like [`Store::select`], for a `predicate` that holds only for versions with all of `terms`. `keys` must
    /// be within the index's range.
    ///
    /// # Errors
    /// As [`Store::select`].
    pub async fn select(
        &self,
        terms: &[Term],
        (keys, revision, limit): (&KeyRange, i64, usize),
        predicate: impl Fn(&KeyValue) -> bool,
    ) -> Result<SelectResponse, Error> {
        range::check_revision(&self.0.store.view(), keys, revision)?;
        match self.0.look_up(terms, (keys, revision, limit), &predicate).await {
            Some(found) => Ok(found),
            None => self.0.store.select(keys, revision, limit, predicate),
        }
    }

    /// Watches the index's range after `revision`, with [`Watch::beyond_compaction`]. The stream may leave out
    /// events whose key lacks one of `terms` both before and after.
    pub async fn watch(&self, terms: &[Term], revision: i64) -> WatchStream {
        let watch = Watch::new(self.0.keys.clone()).start_revision(revision + 1).beyond_compaction();
        let is_covered = self.0.cover(revision).await.is_ok();
        let term = self.0.state.lock().postings.rarest(terms).filter(|_| is_covered);
        match term {
            Some(term) => {
                WatchStream::of_term(&self.0.store, watch, Subscription::new(Arc::clone(&self.0), term))
            }
            None => self.0.store.watch(watch),
        }
    }

    /// Frees what concerns only events that can no longer be read.
    pub async fn trim(&self) {
        let index = &self.0;
        let _rebasing = index.rebasing.lock().await;
        let base = index.store.compact_revision().min(index.store.shared().hub.window_from()) - 1;
        {
            let mut state = index.state.lock();
            if state.base >= base {
                return;
            }
            state.base = base;
        }
        let mut cursor = TrimCursor::start();
        while !cursor.is_done() {
            index.state.lock().postings.trim(base, &mut cursor, KEYS_PER_TURN);
            yield_now().await;
        }
    }

    /// The number of entries, for keys and for revisions.
    pub fn size(&self) -> usize {
        self.0.state.lock().postings.len()
    }

    /// Whether there is a watcher, or another clone.
    pub fn is_used(&self) -> bool {
        // The follower has a reference too.
        Arc::strong_count(&self.0) > 2
    }

    /// Whether the index has stopped following the store, and so should be replaced.
    pub fn has_failed(&self) -> bool {
        self.0.state.lock().failure.is_some()
    }
}

impl IndexInner {
    /// Indexes the keys of a view.
    async fn load(&self, view: Arc<View>) {
        let mut terms = Vec::new();
        for (at, (key, kv)) in view.keys.range(&self.keys.start, self.keys.end()).enumerate() {
            terms.clear();
            (self.read_terms)(self.store.transform(kv).as_ref().unwrap_or(kv), &mut terms);
            terms.iter().for_each(|term| self.state.lock().postings.add_current(*term, key));
            if (at + 1).is_multiple_of(KEYS_PER_TURN) {
                yield_now().await;
            }
        }
        self.state.lock().base = view.revision;
    }

    /// Indexes events until the stream fails.
    async fn follow(&self) {
        loop {
            let turn = poll_fn(|cx| {
                self.state.lock().waker.clone_from(cx.waker());
                self.advance()
            });
            if turn.await.is_err() {
                return;
            }
            yield_now().await;
        }
    }

    /// Indexes a turn's batches. Returns `Pending` if there are no more.
    fn advance(&self) -> Poll<Result<(), Error>> {
        let (mut wake, mut is_idle) = (Vec::new(), false);
        let mut guard = self.state.lock();
        let state = &mut *guard;
        for _ in 0..BATCHES_PER_TURN {
            let polled = state.stream.poll_next_unpin(&mut Context::from_waker(&state.waker));
            match polled {
                Poll::Ready(Some(Ok(batch))) => self.for_each_change(&batch, |change| {
                    state.postings.add_newest(change);
                    change.terms().for_each(|term| state.subscribers.notify(term, batch.revision, &mut wake));
                }),
                Poll::Ready(Some(Err(error))) => state.fail(error, &mut wake),
                Poll::Ready(None) => break,
                // The stream also pauses while it catches up.
                Poll::Pending if state.stream.progress() < self.store.published() => {}
                Poll::Pending => {
                    is_idle = true;
                    break;
                }
            }
        }
        let result = state.check();
        drop(guard);
        wake.into_iter().for_each(Waker::wake);
        if is_idle && result.is_ok() { Poll::Pending } else { Poll::Ready(result) }
    }

    fn for_each_change(&self, batch: &Batch, mut visit: impl FnMut(&Change<'_>)) {
        for event in &batch.events {
            let (mut before, mut after) = (Vec::new(), Vec::new());
            match &event.prev {
                Some(prev) => (self.read_terms)(prev, &mut before),
                // The previous version has been compacted.
                None if event.kv.version != 1 => before.push(Term::ANY),
                None => {}
            }
            if event.kind == EventKind::Put {
                (self.read_terms)(&event.kv, &mut after);
            }
            visit(&Change { key: &event.kv.key, revision: batch.revision, before: &before, after: &after });
        }
    }

    /// Waits until the keys are indexed, and extends the index back to `revision`. So all watchers that return
    /// after a restart share one reading of the log.
    async fn cover(&self, revision: i64) -> Result<(), Error> {
        let missing_through = || {
            let state = self.state.lock();
            state.check().map(|()| Some(state.base).filter(|base| *base > revision))
        };
        if missing_through()?.is_none() {
            return Ok(());
        }
        let _rebasing = self.rebasing.lock().await;
        let Some(base) = missing_through()? else { return Ok(()) };
        if base == NOT_LOADED {
            return Err(Error::Stopped);
        }
        self.store.settled();
        let mut older =
            self.store.watch(Watch::new(self.keys.clone()).start_revision(revision + 1).beyond_compaction());
        let mut batches = 0_usize;
        while let Some(batch) = older.next_published().transpose()?.filter(|batch| batch.revision <= base) {
            self.for_each_change(&batch, |change| self.state.lock().postings.add_older(change));
            batches += 1;
            if batches.is_multiple_of(BATCHES_PER_TURN) {
                yield_now().await;
            }
        }
        self.state.lock().base = revision;
        Ok(())
    }

    /// Indexes the events through `revision`, which must be readable.
    async fn reach(&self, revision: i64) -> Result<(), Error> {
        self.store.settled();
        while self.state.lock().stream.progress() < revision {
            if let Poll::Ready(turn) = self.advance() {
                turn?;
                yield_now().await;
            }
        }
        Ok(())
    }

    /// `None` if the index cannot serve the request.
    async fn look_up(
        &self,
        terms: &[Term],
        (keys, revision, limit): (&KeyRange, i64, usize),
        predicate: &impl Fn(&KeyValue) -> bool,
    ) -> Option<SelectResponse> {
        self.cover(if revision > 0 { revision } else { NOT_LOADED - 1 }).await.ok()?;
        let view = self.store.view();
        range::check_revision(&view, keys, revision).ok()?;
        let revision = if revision > 0 { revision } else { view.revision };
        self.reach(revision).await.ok()?;
        let term = self.state.lock().postings.rarest(terms)?;
        let (mut kvs, mut from) = (Vec::new(), keys.start.clone());
        let turn = if limit > 0 { KEYS_PER_TURN.min(limit.saturating_add(1).max(64)) } else { KEYS_PER_TURN };
        loop {
            let candidates = {
                let state = self.state.lock();
                (state.base <= revision).then(|| state.postings.keys(term, &from, revision, turn))?
            };
            for key in candidates.iter().filter(|key| keys.contains(key)) {
                let load = |revision, key: &Bytes| self.store.shared().version(revision, key);
                let Some(stored) = range::before(&view, key, revision + 1, &load).ok()? else { continue };
                let kv = self.store.transform(&stored).unwrap_or(stored);
                if predicate(&kv) {
                    if limit > 0 && kvs.len() == limit {
                        return Some(SelectResponse { revision, kvs, more: true });
                    }
                    kvs.push(kv);
                }
            }
            match candidates.get(turn - 1) {
                Some(last) => from = [last, &b"\0"[..]].concat().into(),
                None => return Some(SelectResponse { revision, kvs, more: false }),
            }
            yield_now().await;
        }
    }
}
