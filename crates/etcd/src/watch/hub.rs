//! Dispatches durable batches to the groups that watch their keys.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::task::Waker;

use bytes::Bytes;
use tokio::sync::Notify;
use tokio::sync::futures::Notified;

use super::group::Group;
use super::{Batch, Event};
use crate::kv::{KeyRange, KeyValue};
use crate::sync::Mutex;

/// The groups are swept for batches outside the window each time that 1/`SWEEP` of the window has been
/// dropped.
const SWEEP: usize = 4;

pub(crate) struct Hub {
    state: Mutex<State>,
    /// Everything through this revision has reached the groups.
    revision: AtomicI64,
    stopped: AtomicBool,
    /// Notified on every commit, even if no key changed.
    commits: Notify,
}

struct State {
    groups: Groups,
    /// The groups that hold batches, so that a sweep does not visit the quiet ones.
    holding: Vec<Arc<Group>>,
    window: VecDeque<Arc<Batch>>,
    window_bytes: usize,
    window_limit: usize,
    /// The window holds every batch from this revision on.
    window_from: i64,
    /// Bytes dropped from the window since the groups were swept.
    dropped: usize,
    /// The revision of the last compaction.
    compacted: i64,
}

impl State {
    fn dispatch(&mut self, batch: &Arc<Batch>, wake: &mut Vec<Waker>) {
        self.groups.split(batch, |group, part| group.push(part, wake, &mut self.holding));
    }

    /// Takes the oldest batch out of the window.
    fn drop_oldest(&mut self) {
        let Some(batch) = self.window.pop_front() else { return };
        let size = batch.size();
        self.window_bytes -= size;
        self.dropped += size;
        self.window_from = batch.revision + 1;
    }

    /// Makes the groups drop the batches that have left the window.
    fn sweep(&mut self) {
        self.dropped = 0;
        self.holding.retain(|group| group.forget_before(self.window_from));
    }
}

/// Groups indexed by the shape of their range, so that finding a key's groups needs no full scan.
#[derive(Default)]
struct Groups {
    keys: BTreeMap<Bytes, Arc<Group>>,
    prefixes: BTreeMap<Bytes, Arc<Group>>,
    /// How many prefixes there are of each length.
    lengths: BTreeMap<usize, usize>,
    others: BTreeMap<KeyRange, Arc<Group>>,
}

impl Hub {
    pub(crate) fn new(revision: i64, window_limit: usize) -> Self {
        Hub {
            state: Mutex::new(State {
                groups: Groups::default(),
                holding: Vec::new(),
                window: VecDeque::new(),
                window_bytes: 0,
                window_limit,
                window_from: revision + 1,
                dropped: 0,
                compacted: 0,
            }),
            revision: AtomicI64::new(revision),
            stopped: AtomicBool::new(false),
            commits: Notify::new(),
        }
    }

    pub(crate) fn revision(&self) -> i64 {
        self.revision.load(Ordering::Acquire)
    }

    /// Like [`Hub::revision`], but waits for a publication in progress, so that no watcher has seen a later
    /// revision.
    pub(crate) fn settled(&self) -> i64 {
        let _state = self.state.lock();
        self.revision()
    }

    /// The oldest revision whose events are in memory.
    pub(crate) fn window_from(&self) -> i64 {
        self.state.lock().window_from
    }

    pub(crate) fn stopped(&self) -> bool {
        self.stopped.load(Ordering::Acquire)
    }

    /// Runs `show`, which publishes the view at `revision`, and dispatches its batches. Both happen under one
    /// lock, so a caller that has read a revision finds its events here.
    pub(crate) fn publish<T>(&self, batches: Vec<Arc<Batch>>, revision: i64, show: impl FnOnce() -> T) -> T {
        let mut wake = Vec::new();
        let mut state = self.state.lock();
        let shown = show();
        for batch in batches {
            state.dispatch(&batch, &mut wake);
            state.window_bytes += batch.size();
            state.window.push_back(batch);
        }
        while state.window_bytes > state.window_limit && !state.window.is_empty() {
            state.drop_oldest();
        }
        if state.dropped > state.window_limit / SWEEP {
            state.sweep();
        }
        self.revision.store(revision, Ordering::Release);
        drop(state);
        wake.into_iter().for_each(Waker::wake);
        self.commits.notify_waiters();
        shown
    }

    /// Drops the events that the previous compaction covered; otherwise an idle store would hold hours of
    /// events. Those that this one covers stay, for watchers that are slightly behind. Repeating a revision
    /// has no effect.
    pub(crate) fn compacted(&self, revision: i64) {
        let mut state = self.state.lock();
        let before = std::mem::replace(&mut state.compacted, revision);
        if before < revision {
            while state.window.front().is_some_and(|batch| batch.revision < before) {
                state.drop_oldest();
            }
            state.sweep();
        }
    }

    /// A future that, once enabled, completes on the next commit or when the store stops.
    pub(crate) fn next_commit(&self) -> Notified<'_> {
        self.commits.notified()
    }

    /// Like [`Hub::publish`], for a state that jumps to `revision`. Its events must be read from the log.
    pub(crate) fn replace<T>(&self, revision: i64, show: impl FnOnce() -> T) -> T {
        let mut wake = Vec::new();
        let mut state = self.state.lock();
        let shown = show();
        state.window.clear();
        state.window_bytes = 0;
        state.window_from = revision + 1;
        state.groups.all().for_each(|group| group.replace(revision, &mut wake));
        self.revision.store(revision, Ordering::Release);
        drop(state);
        wake.into_iter().for_each(Waker::wake);
        self.commits.notify_waiters();
        shown
    }

    /// Signals that no more events will come.
    pub(crate) fn stop(&self) {
        self.stopped.store(true, Ordering::Release);
        let mut wake = Vec::new();
        self.state.lock().groups.all().for_each(|group| group.wake_all(&mut wake));
        wake.into_iter().for_each(Waker::wake);
        self.commits.notify_waiters();
    }

    /// Joins the group of `range`. Returns the slot, the group, and the newest revision at that moment.
    pub(super) fn join(&self, range: &KeyRange) -> (usize, Arc<Group>, i64) {
        let mut state = self.state.lock();
        let revision = self.revision();
        let group = state.groups.join(range, revision);
        (group.enter(), group, revision)
    }

    pub(super) fn leave(&self, group: &Group, place: usize) {
        // Lock first, so that no stream joins in between.
        let mut state = self.state.lock();
        if group.leave(place) {
            state.groups.remove(&group.range);
        }
    }

    /// Up to `max` batches of `from..=to` within `range`, and the revision to continue from. Returns `None`
    /// if the window does not reach back to `from`.
    pub(crate) fn recent(
        &self,
        range: &KeyRange,
        from: i64,
        to: i64,
        max: usize,
    ) -> Option<(Vec<Arc<Batch>>, i64)> {
        let state = self.state.lock();
        if from < state.window_from {
            return None;
        }
        let at = state.window.partition_point(|batch| batch.revision < from);
        let mut found = Vec::new();
        for batch in state.window.iter().skip(at).take_while(|batch| batch.revision <= to) {
            found.extend(batch.within(range));
            if found.len() == max {
                return Some((found, batch.revision + 1));
            }
        }
        Some((found, to + 1))
    }

    /// A version of a key, if its event is still in the window.
    pub(crate) fn version(&self, key: &[u8], revision: i64) -> Option<Arc<KeyValue>> {
        let state = self.state.lock();
        let at = state.window.binary_search_by_key(&revision, |batch| batch.revision).ok()?;
        state.window.get(at)?.version(key)
    }
}

impl Groups {
    fn all(&self) -> impl Iterator<Item = &Arc<Group>> {
        self.keys.values().chain(self.prefixes.values()).chain(self.others.values())
    }

    fn join(&mut self, range: &KeyRange, revision: i64) -> Arc<Group> {
        let new = || Arc::new(Group::new(range.clone(), revision));
        if range.is_key() {
            Arc::clone(self.keys.entry(range.start.clone()).or_insert_with(new))
        } else if range.is_prefix() {
            Arc::clone(self.prefixes.entry(range.start.clone()).or_insert_with(|| {
                *self.lengths.entry(range.start.len()).or_default() += 1;
                new()
            }))
        } else {
            Arc::clone(self.others.entry(range.clone()).or_insert_with(new))
        }
    }

    fn remove(&mut self, range: &KeyRange) {
        if range.is_key() {
            self.keys.remove(&range.start);
        } else if range.is_prefix() {
            if self.prefixes.remove(&range.start).is_some()
                && let Some(count) = self.lengths.get_mut(&range.start.len())
            {
                *count -= 1;
                if *count == 0 {
                    self.lengths.remove(&range.start.len());
                }
            }
        } else {
            self.others.remove(range);
        }
    }

    fn of_key(&self, key: &[u8]) -> impl Iterator<Item = &Arc<Group>> {
        let prefixes = self
            .lengths
            .keys()
            .map_while(|len| key.get(..*len))
            .filter_map(|prefix| self.prefixes.get(prefix));
        let others = self.others.values().filter(|group| group.range.contains(key));
        self.keys.get(key).into_iter().chain(prefixes).chain(others)
    }

    /// Passes each group its part of a batch.
    fn split(&self, batch: &Arc<Batch>, mut push: impl FnMut(&Arc<Group>, Arc<Batch>)) {
        if let [event] = batch.events.as_slice() {
            self.of_key(&event.kv.key).for_each(|group| push(group, Arc::clone(batch)));
            return;
        }
        // Use one pass: a lease revocation can delete ten thousand keys that each have their own watcher.
        let mut parts: Vec<(&Arc<Group>, Vec<&Event>)> = Vec::new();
        let mut places = BTreeMap::new();
        for event in &batch.events {
            for group in self.of_key(&event.kv.key) {
                let at = *places.entry(Arc::as_ptr(group)).or_insert_with(|| {
                    parts.push((group, Vec::new()));
                    parts.len() - 1
                });
                parts[at].1.push(event);
            }
        }
        for (group, events) in parts {
            push(group, batch.part(events));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures::channel::mpsc::{UnboundedReceiver, unbounded};

    use super::*;
    use crate::disk::SimDisk;
    use crate::proto::etcdserverpb::watch_client::WatchClient;
    use crate::proto::etcdserverpb::watch_request::RequestUnion;
    use crate::proto::etcdserverpb::{WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse};
    use crate::server::{self, Server, Tokens, Work};
    use crate::store::{Config, Store};
    use crate::watch::EventKind;

    #[test]
    fn a_group_lives_as_long_as_its_watchers() {
        let hub = Hub::new(1, 100);
        let ranges = [
            KeyRange::key("a"),
            KeyRange::prefix("a/"),
            KeyRange::prefix("b/"),
            KeyRange::prefix("a/b/"),
            KeyRange::new("a", "m"),
            KeyRange::all(),
        ];
        let joined: Vec<_> = ranges.iter().chain(&ranges).map(|range| hub.join(range)).collect();
        let groups = |key: &str| hub.state.lock().groups.of_key(key.as_bytes()).count();
        let count = || hub.state.lock().groups.all().count();
        assert_eq!(count(), ranges.len());
        for (key, expected) in [("a", 3), ("a/b", 3), ("a/b/c", 4), ("b/", 3), ("z", 1), ("", 1)] {
            assert_eq!(groups(key), expected, "{key}");
        }
        for (left, (id, group, _)) in joined.into_iter().enumerate() {
            hub.leave(&group, id);
            drop(group);
            assert_eq!(count(), ranges.len() - (left + 1).saturating_sub(ranges.len()), "{left}");
        }
        assert!(hub.state.lock().groups.lengths.is_empty());
    }

    #[test]
    fn a_sweep_visits_only_the_groups_with_events() {
        let hub = Hub::new(1, 2000);
        let _joined: Vec<_> = (0..1000).map(|n| hub.join(&KeyRange::key(n.to_string()))).collect();
        for revision in 2..500 {
            let kv = KeyValue::tombstone(revision.to_string().into(), revision);
            let events = vec![Event { kind: EventKind::Delete, kv, prev: None }];
            let batch = Arc::new(Batch { revision, events });
            hub.publish(vec![batch], revision, || ());
            let state = hub.state.lock();
            assert!(
                (state.window.len()..=2 * state.window.len()).contains(&state.holding.len()),
                "{revision}"
            );
        }
    }

    #[test]
    fn a_group_goes_when_its_last_two_leave_at_once() {
        let hub = Hub::new(1, 100);
        let both = [(); 2].map(|()| hub.join(&KeyRange::key("a")));
        for (place, group, _) in &both {
            hub.leave(group, *place);
        }
        assert_eq!(hub.state.lock().groups.all().count(), 0);
    }

    #[test]
    fn a_revision_is_not_read_before_the_hub_can_be_asked_for_it() {
        let (store, _writer) = Store::open(Config::default(), Arc::new(SimDisk::seeded(1))).unwrap();
        let mut next = crate::mvcc::View::clone(&store.view());
        next.revision += 1;
        let (before, asking) = (store.revision(), store.shared().hub.state.lock());
        std::thread::scope(|threads| {
            threads.spawn(|| store.shared().show(next, Vec::new()));
            // Give a writer that does not block the time to finish. The result does not depend on the
            // duration.
            std::thread::sleep(Duration::from_millis(100));
            assert_eq!(store.revision(), before);
            drop(asking);
        });
        assert_eq!((store.revision(), store.settled()), (before + 1, before + 1));
    }

    #[test]
    fn a_snapshot_wakes_commit_waiters() {
        let (store, _writer) = Store::open(Config::default(), Arc::new(SimDisk::seeded(1))).unwrap();
        let commit = store.shared().hub.next_commit();
        store.shared().replace(crate::mvcc::View::clone(&store.view()), Default::default());
        assert!(futures::FutureExt::now_or_never(commit).is_some());
    }

    /// Serves the store, and opens a watch stream to it.
    async fn watching(
        store: Store,
        requests: UnboundedReceiver<WatchRequest>,
    ) -> tonic::Streaming<WatchResponse> {
        let world = server::World {
            seconds: Arc::new(|| 0),
            random: Arc::new(|bytes: &mut [u8]| bytes.fill(1)),
            spawn_blocking: Arc::new(|work: Work| work()),
        };
        let tokens = Tokens::parse("simple", Duration::from_secs(300)).unwrap();
        let served = Server::new(store, server::Config::default(), tokens, world);
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let never = tokio_util::sync::CancellationToken::new();
        tokio::spawn(async move { served.serve(listener, None, never).await });
        let channel = tonic::transport::Endpoint::from_shared(url).unwrap().connect().await.unwrap();
        WatchClient::new(channel).watch(requests).await.unwrap().into_inner()
    }

    #[test]
    fn a_word_on_progress_is_not_older_than_an_event_before_it() {
        let (store, _writer) = Store::open(Config::default(), Arc::new(SimDisk::seeded(1))).unwrap();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let (requests, received) = unbounded();
        let ask = |request| requests.unbounded_send(WatchRequest { request_union: Some(request) }).unwrap();
        ask(RequestUnion::CreateRequest(WatchCreateRequest { key: "a".into(), ..Default::default() }));
        let mut responses = runtime.block_on(watching(store.clone(), received));
        let mut next = || runtime.block_on(responses.message()).unwrap().unwrap();
        assert!(next().created);

        // Simulates `publish`, paused between updating the groups and the revision.
        let (hub, revision) = (&store.shared().hub, store.published() + 1);
        let kv = Arc::new(KeyValue { key: "a".into(), mod_revision: revision, ..KeyValue::default() });
        let batch =
            Arc::new(Batch { revision, events: vec![Event { kind: EventKind::Put, kv, prev: None }] });
        let (mut state, mut wake) = (hub.state.lock(), Vec::new());
        state.dispatch(&batch, &mut wake);
        wake.into_iter().for_each(Waker::wake);
        assert_eq!(next().events.len(), 1);

        ask(RequestUnion::ProgressRequest(WatchProgressRequest {}));
        let progress = std::thread::scope(|threads| {
            let progress = threads.spawn(next);
            // Give a response that does not block the time to arrive. The result does not depend on the
            // duration.
            std::thread::sleep(Duration::from_millis(100));
            hub.revision.store(revision, Ordering::Release);
            drop(state);
            progress.join().unwrap()
        });
        assert_eq!(progress.header.unwrap().revision, revision);
    }
}
