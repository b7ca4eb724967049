//! A controller's work queue, like client-go's rate-limiting `workqueue`.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use apimachinery::clock::Backoff;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::Metrics;
use crate::metrics::Meter;

/// The cap on delays, which come from objects and could overflow an `Instant`.
const MAX_DELAY: Duration = Duration::from_secs(100 * 365 * 86_400);

/// client-go's exponential failure limiter: 5 ms, doubled by every failure, up to 1000 s.
const FIRST_DELAY: Duration = Duration::from_millis(5);
const LAST_DELAY: Duration = Duration::from_secs(1000);

/// A FIFO queue that holds each item at most once, and never gives an item to two workers at a time. An item
/// that is added while it is being processed is queued again after [`WorkQueue::done`]. Cheap to clone.
pub struct WorkQueue<T> {
    inner: Arc<Inner<T>>,
}

impl<T> Clone for WorkQueue<T> {
    fn clone(&self) -> Self {
        WorkQueue { inner: self.inner.clone() }
    }
}

struct Inner<T> {
    core: Mutex<Core<T>>,
    changed: Notify,
}

impl<T: Ord + Clone> Default for WorkQueue<T> {
    fn default() -> Self {
        WorkQueue::new()
    }
}

impl<T: Ord + Clone> WorkQueue<T> {
    /// An empty queue.
    pub fn new() -> WorkQueue<T> {
        WorkQueue { inner: Arc::new(Inner { core: Mutex::new(Core::default()), changed: Notify::new() }) }
    }

    /// A queue whose retry delay starts at `first` and doubles up to `last`.
    pub fn with_delays(first: Duration, last: Duration) -> WorkQueue<T> {
        let queue = WorkQueue::new();
        queue.core().backoff = Backoff::new(first, last);
        queue
    }

    /// Enables metrics for this queue, under this name.
    pub fn measure(&self, metrics: &Metrics, name: &str) {
        self.core().meter = Some(metrics.queue(name));
    }

    /// Adds an item, unless it is already queued.
    pub fn add(&self, item: T) {
        if self.core().add(item, Instant::now()) {
            self.inner.changed.notify_one();
        }
    }

    /// Adds an item after a delay. If it is already delayed, the earlier time wins.
    pub fn add_after(&self, item: T, delay: Duration) {
        if delay.is_zero() {
            return self.add(item);
        }
        if self.core().add_at(item, Instant::now() + delay.min(MAX_DELAY)) {
            self.inner.changed.notify_one();
        }
    }

    /// Adds an item after a delay that doubles with every call until [`WorkQueue::forget`].
    pub fn add_rate_limited(&self, item: T) {
        self.add_rate_limited_within(item, MAX_DELAY);
    }

    /// As [`WorkQueue::add_rate_limited`], for a transient failure. Once the delay reaches `limit`, this call
    /// no longer increases the failure count, so a later failure of another kind is not delayed more either.
    pub fn add_rate_limited_within(&self, item: T, limit: Duration) {
        let delay = {
            let mut core = self.core();
            if let Some(meter) = &core.meter {
                meter.retried();
            }
            core.failed(&item, limit)
        };
        self.add_after(item, delay);
    }

    /// Forgets the failures of an item.
    pub fn forget(&self, item: &T) {
        self.core().failures.remove(item);
    }

    /// How often an item was added by [`WorkQueue::add_rate_limited`] since it was last forgotten.
    pub fn retries(&self, item: &T) -> u32 {
        self.core().failures.get(item).copied().unwrap_or_default()
    }

    /// The next item; `None` once the queue is shut down. The caller must call [`WorkQueue::done`] with it.
    /// Cancel-safe.
    pub async fn get(&self) -> Option<T> {
        loop {
            let changed = self.inner.changed.notified();
            tokio::pin!(changed);
            changed.as_mut().enable();
            let next = {
                let mut core = self.core();
                let now = Instant::now();
                core.advance(now);
                if let Some(item) = core.take(now) {
                    // This worker may have been the only one with a timer for the delayed items.
                    if !core.queue.is_empty() || !core.delayed.is_empty() {
                        self.inner.changed.notify_one();
                    }
                    return Some(item);
                }
                if core.closed {
                    self.inner.changed.notify_one();
                    return None;
                }
                core.next_due()
            };
            match next {
                None => changed.await,
                Some(due) => {
                    tokio::select! {
                        biased;
                        () = changed => {}
                        () = tokio::time::sleep_until(due) => {}
                    }
                }
            }
        }
    }

    /// Marks an item as processed.
    pub fn done(&self, item: &T) {
        if self.core().done(item) {
            self.inner.changed.notify_one();
        }
    }

    /// The number of queued items, not counting delayed ones.
    pub fn len(&self) -> usize {
        self.core().queue.len()
    }

    /// Whether no item waits for a worker.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Shuts the queue down. New items are ignored; `get` returns the queued items, and then `None`.
    pub fn shutdown(&self) {
        self.core().closed = true;
        self.inner.changed.notify_waiters();
        self.inner.changed.notify_one();
    }

    fn core(&self) -> MutexGuard<'_, Core<T>> {
        self.inner.core.lock().unwrap_or_else(|poisoned| poisoned.into_inner())
    }
}

/// The queue's synchronous state. The current time is always an argument.
struct Core<T> {
    queue: VecDeque<T>,
    /// Items that are queued, or will be once their processing ends, with the time at which they were added.
    dirty: BTreeMap<T, Instant>,
    /// Items that workers are processing, with their start times.
    processing: BTreeMap<T, Instant>,
    /// Delayed items by the time they are due; the number keeps the order of equal times.
    delayed: BTreeMap<(Instant, u64), T>,
    due: BTreeMap<T, (Instant, u64)>,
    added: u64,
    failures: BTreeMap<T, u32>,
    backoff: Backoff,
    closed: bool,
    meter: Option<Meter>,
}

impl<T> Default for Core<T> {
    fn default() -> Self {
        Core {
            queue: VecDeque::new(),
            dirty: BTreeMap::new(),
            processing: BTreeMap::new(),
            delayed: BTreeMap::new(),
            due: BTreeMap::new(),
            added: 0,
            failures: BTreeMap::new(),
            backoff: Backoff::new(FIRST_DELAY, LAST_DELAY),
            closed: false,
            meter: None,
        }
    }
}

impl<T: Ord + Clone> Core<T> {
    /// Returns whether an item was queued.
    fn add(&mut self, item: T, now: Instant) -> bool {
        if self.closed || self.dirty.contains_key(&item) {
            return false;
        }
        let queued = !self.processing.contains_key(&item);
        if queued {
            self.queue.push_back(item.clone());
        }
        if let Some(meter) = &self.meter {
            meter.added(self.queue.len());
        }
        self.dirty.insert(item, now);
        queued
    }

    /// Returns whether a worker's timer must now end sooner.
    fn add_at(&mut self, item: T, at: Instant) -> bool {
        if self.closed {
            return false;
        }
        let is_first = self.next_due().is_none_or(|next| at < next);
        if let Some(before) = self.due.get(&item) {
            if before.0 <= at {
                return false;
            }
            self.delayed.remove(before);
        }
        self.added += 1;
        self.due.insert(item.clone(), (at, self.added));
        self.delayed.insert((at, self.added), item);
        is_first
    }

    fn failed(&mut self, item: &T, limit: Duration) -> Duration {
        let count = self.failures.entry(item.clone()).or_insert(0);
        let delay = self.backoff.delay(*count);
        *count = count.saturating_add(u32::from(delay < limit));
        delay.min(limit)
    }

    fn advance(&mut self, now: Instant) {
        while let Some(entry) = self.delayed.first_entry() {
            if entry.key().0 > now {
                break;
            }
            let item = entry.remove();
            self.due.remove(&item);
            self.add(item, now);
        }
    }

    fn next_due(&self) -> Option<Instant> {
        self.delayed.first_key_value().map(|(key, _)| key.0)
    }

    fn take(&mut self, now: Instant) -> Option<T> {
        let item = self.queue.pop_front()?;
        let (same, added) = self.dirty.remove_entry(&item)?;
        self.processing.insert(same, now);
        if let Some(meter) = &self.meter {
            meter.taken(added, now, self.queue.len());
        }
        Some(item)
    }

    /// Returns whether an item was queued.
    fn done(&mut self, item: &T) -> bool {
        let Some(begun) = self.processing.remove(item) else { return false };
        let again = self.dirty.contains_key(item);
        if again {
            self.queue.push_back(item.clone());
        }
        if let Some(meter) = &self.meter {
            meter.done(begun, self.queue.len());
        }
        again
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_item_is_queued_once_and_processed_by_one() {
        let queue = WorkQueue::new();
        queue.add("a");
        queue.add("b");
        queue.add("a");
        assert_eq!(queue.get().await, Some("a"));
        queue.add("a");
        queue.add("a");
        assert_eq!(queue.get().await, Some("b"));
        assert!(queue.is_empty(), "a is being processed");
        queue.done(&"a");
        assert_eq!(queue.get().await, Some("a"));
        queue.done(&"a");
        queue.done(&"b");
        assert!(queue.is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn a_delay_may_be_of_any_length() {
        let queue = WorkQueue::new();
        queue.add_after("never", Duration::MAX);
        queue.add_after("soon", Duration::from_secs(1));
        assert_eq!(queue.get().await, Some("soon"));
    }

    #[tokio::test(start_paused = true)]
    async fn what_goes_through_is_counted() {
        let (queue, metrics) = (WorkQueue::new(), Metrics::default());
        let mut registry = prometheus_client::registry::Registry::default();
        metrics.register(&mut registry);
        queue.measure(&metrics, "q");
        for item in ["a", "b", "a", "c"] {
            queue.add(item);
        }
        tokio::time::advance(Duration::from_secs(5)).await;
        let item = queue.get().await.unwrap();
        tokio::time::advance(Duration::from_secs(50)).await;
        queue.add_rate_limited(item);
        queue.done(&item);
        let mut text = String::new();
        prometheus_client::encoding::text::encode(&mut text, &registry).unwrap();
        for line in [
            "workqueue_depth{name=\"q\"} 2",
            "workqueue_adds_total{name=\"q\"} 3",
            "workqueue_retries_total{name=\"q\"} 1",
            "workqueue_queue_duration_seconds_sum{name=\"q\"} 5.0",
            "workqueue_work_duration_seconds_sum{name=\"q\"} 50.0",
        ] {
            assert!(text.contains(line), "{line} is not in {text}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn unfinished_work_is_that_of_all_queues_of_a_name() {
        let (queues, metrics) = ([WorkQueue::new(), WorkQueue::new()], Metrics::default());
        let mut registry = prometheus_client::registry::Registry::default();
        metrics.register(&mut registry);
        for queue in &queues {
            queue.measure(&metrics, "q");
            for item in ["a", "b"] {
                queue.add(item);
                assert_eq!(queue.get().await, Some(item));
            }
            tokio::time::advance(Duration::from_secs(10)).await;
        }
        for (queue, item, sum, longest) in
            [(0, "a", 40, 20), (0, "a", 40, 20), (0, "b", 20, 10), (1, "b", 10, 10)]
        {
            queues[queue].done(&item);
            metrics.refresh();
            let mut text = String::new();
            prometheus_client::encoding::text::encode(&mut text, &registry).unwrap();
            assert!(text.contains(&format!("unfinished_work_seconds{{name=\"q\"}} {sum}.0")), "{text}");
            assert!(text.contains(&format!("running_processor_seconds{{name=\"q\"}} {longest}.0")), "{text}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn delayed_items_come_in_the_order_they_are_due() {
        let queue = WorkQueue::new();
        queue.add_after("late", Duration::from_secs(9));
        queue.add_after("early", Duration::from_secs(3));
        queue.add_after("late", Duration::from_secs(5));
        queue.add_after("late", Duration::from_secs(7));
        let start = Instant::now();
        assert_eq!(queue.get().await, Some("early"));
        assert_eq!(start.elapsed().as_secs(), 3);
        assert_eq!(queue.get().await, Some("late"));
        assert_eq!(start.elapsed().as_secs(), 5);
    }

    #[tokio::test(start_paused = true)]
    async fn a_busy_worker_holds_up_nothing_that_is_delayed() {
        let queue = WorkQueue::new();
        let (begin, (taken, mut times)) = (Instant::now(), tokio::sync::mpsc::unbounded_channel());
        for _ in 0..3 {
            let (queue, taken) = (queue.clone(), taken.clone());
            // Each worker takes one item and never calls `done`.
            tokio::spawn(async move { taken.send((queue.get().await, begin.elapsed().as_secs())) });
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
        queue.add_after("first", Duration::from_secs(1));
        queue.core().add_at("second", begin + Duration::from_secs(3));
        for expect in [(Some("first"), 2), (Some("second"), 3)] {
            assert_eq!(tokio::time::timeout(Duration::from_secs(60), times.recv()).await, Ok(Some(expect)));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn no_worker_is_woken_for_an_item_in_progress() {
        let queue = WorkQueue::new();
        queue.add("a");
        assert_eq!(queue.get().await, Some("a"));
        let woken = || futures::FutureExt::now_or_never(queue.inner.changed.notified()).is_some();
        woken();
        queue.add("a");
        queue.add("a");
        assert!(!woken());
        queue.done(&"a");
        assert!(woken());
        assert_eq!(queue.get().await, Some("a"));
        queue.done(&"a");
        assert!(!woken());
    }

    #[tokio::test(start_paused = true)]
    async fn a_worker_is_woken_only_for_the_earliest_delay() {
        let queue = WorkQueue::new();
        for (item, seconds, expect) in [("a", 5, true), ("a", 6, false), ("b", 7, false), ("b", 4, true)] {
            queue.add_after(item, Duration::from_secs(seconds));
            let woken = futures::FutureExt::now_or_never(queue.inner.changed.notified());
            assert_eq!(woken.is_some(), expect, "{item} {seconds}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn failures_double_the_delay() {
        let queue = WorkQueue::new();
        let mut delays = Vec::new();
        for _ in 0..20 {
            let start = Instant::now();
            queue.add_rate_limited("x");
            let item = queue.get().await.unwrap();
            queue.done(&item);
            delays.push(start.elapsed().as_millis());
        }
        assert_eq!(delays[..4], [5, 10, 20, 40]);
        assert_eq!(delays[19], 1_000_000);
        queue.forget(&"x");
        assert_eq!(queue.retries(&"x"), 0);
        let queue = WorkQueue::with_delays(Duration::from_secs(1), Duration::from_secs(3));
        let start = Instant::now();
        for expect in [1, 3, 6, 9] {
            queue.add_rate_limited("x");
            queue.done(&queue.get().await.unwrap());
            assert_eq!(start.elapsed().as_secs(), expect);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn shutdown_drains_and_wakes_every_worker() {
        let queue = WorkQueue::new();
        let workers: Vec<_> = (0..3)
            .map(|_| {
                let queue = queue.clone();
                tokio::spawn(async move {
                    let mut seen = 0;
                    while let Some(item) = queue.get().await {
                        queue.done(&item);
                        seen += 1;
                    }
                    seen
                })
            })
            .collect();
        for item in 0..10 {
            queue.add(item);
        }
        queue.shutdown();
        queue.add(99);
        let mut total = 0;
        for worker in workers {
            total += worker.await.unwrap();
        }
        assert_eq!(total, 10);
    }
}
