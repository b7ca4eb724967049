//! Metrics of clients and work queues, under client-go's names.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Registry;
use tokio::time::Instant;

type Labels = Vec<(&'static str, String)>;
type Durations = Family<Labels, Histogram, fn() -> Histogram>;

/// Upstream's work queue buckets: powers of ten from 10 ns.
fn queue_times() -> Histogram {
    Histogram::new([1e-8, 1e-7, 1e-6, 1e-5, 1e-4, 1e-3, 1e-2, 0.1, 1.0, 10.0, 100.0, 1000.0])
}

/// Upstream's request latency buckets.
fn request_times() -> Histogram {
    Histogram::new([0.005, 0.025, 0.1, 0.25, 0.5, 1.0, 2.0, 4.0, 8.0, 15.0, 30.0, 60.0])
}

/// The metrics of one component. Cheap to clone; clones share them.
#[derive(Clone)]
pub struct Metrics {
    requests: Family<Labels, Counter>,
    request_durations: Durations,
    depth: Family<Labels, Gauge>,
    adds: Family<Labels, Counter>,
    retries: Family<Labels, Counter>,
    waited: Durations,
    worked: Durations,
    unfinished: Family<Labels, Gauge<f64, AtomicU64>>,
    longest: Family<Labels, Gauge<f64, AtomicU64>>,
    slow: Family<Labels, Counter>,
    /// The work in progress, by queue.
    running: Arc<Mutex<BTreeMap<String, StartTimes>>>,
}

/// The start times of the items that a queue's workers are processing, at most one per worker.
type StartTimes = Arc<Mutex<Vec<Instant>>>;

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Default for Metrics {
    fn default() -> Metrics {
        Metrics {
            requests: Family::default(),
            request_durations: Family::new_with_constructor(request_times),
            depth: Family::default(),
            adds: Family::default(),
            retries: Family::default(),
            waited: Family::new_with_constructor(queue_times),
            worked: Family::new_with_constructor(queue_times),
            unfinished: Family::default(),
            longest: Family::default(),
            slow: Family::default(),
            running: Arc::default(),
        }
    }
}

impl Metrics {
    /// Adds all these metrics to a registry.
    pub fn register(&self, registry: &mut Registry) {
        registry.register(
            "rest_client_requests",
            "Number of HTTP requests sent to the API server",
            self.requests.clone(),
        );
        registry.register(
            "rest_client_request_duration_seconds",
            "Request latency in seconds",
            self.request_durations.clone(),
        );
        registry.register("workqueue_depth", "Current depth of the work queue", self.depth.clone());
        registry.register("workqueue_adds", "Number of items added to the work queue", self.adds.clone());
        registry.register(
            "workqueue_retries",
            "Number of retries added to the work queue",
            self.retries.clone(),
        );
        registry.register(
            "workqueue_queue_duration_seconds",
            "Seconds that an item stays in the work queue before a worker takes it",
            self.waited.clone(),
        );
        registry.register(
            "workqueue_work_duration_seconds",
            "Seconds that processing an item takes",
            self.worked.clone(),
        );
        registry.register(
            "workqueue_unfinished_work_seconds",
            "Total seconds spent so far on the items in progress",
            self.unfinished.clone(),
        );
        registry.register(
            "workqueue_longest_running_processor_seconds",
            "Seconds spent so far on the oldest item in progress",
            self.longest.clone(),
        );
        registry.register(
            "leader_election_slowpath",
            "Number of times that a lease was read before it was renewed or acquired",
            self.slow.clone(),
        );
    }

    /// Updates the time-dependent gauges. Call it before the registry is read.
    pub fn refresh(&self) {
        for (name, running) in &*lock(&self.running) {
            let times: Vec<f64> = lock(running).iter().map(|begun| begun.elapsed().as_secs_f64()).collect();
            let labels = vec![("name", name.clone())];
            self.unfinished.get_or_create(&labels).set(times.iter().sum());
            self.longest.get_or_create(&labels).set(times.into_iter().fold(0.0, f64::max));
        }
    }

    /// Counts a leader election attempt that took the slow path.
    pub(crate) fn slow_path(&self, lease: &str) {
        self.slow.get_or_create(&vec![("name", lease.to_owned())]).inc();
    }

    /// Records one completed request.
    pub(crate) fn request(&self, method: &str, host: &str, code: Option<u16>, took: Duration) {
        let label = |name: &'static str, value: &str| (name, value.to_owned());
        // client-go's label for a request that got no response.
        let code = code.map_or_else(|| "<error>".to_owned(), |code| code.to_string());
        let labels = vec![label("code", &code), label("host", host), label("method", method)];
        self.requests.get_or_create(&labels).inc();
        let labels = vec![label("host", host), label("verb", method)];
        self.request_durations.get_or_create(&labels).observe(took.as_secs_f64());
    }

    /// The metrics of the named queue.
    pub(crate) fn queue(&self, name: &str) -> Meter {
        let labels = vec![("name", name.to_owned())];
        Meter {
            depth: self.depth.get_or_create_owned(&labels),
            adds: self.adds.get_or_create_owned(&labels),
            retries: self.retries.get_or_create_owned(&labels),
            waited: self.waited.get_or_create_owned(&labels),
            worked: self.worked.get_or_create_owned(&labels),
            running: lock(&self.running).entry(name.to_owned()).or_default().clone(),
        }
    }
}

/// The counters of one queue.
pub(crate) struct Meter {
    depth: Gauge,
    adds: Counter,
    retries: Counter,
    waited: Histogram,
    worked: Histogram,
    running: StartTimes,
}

impl Meter {
    /// An item was added; `depth` items are now queued.
    pub(crate) fn added(&self, depth: usize) {
        self.adds.inc();
        self.set_depth(depth);
    }

    pub(crate) fn retried(&self) {
        self.retries.inc();
    }

    /// A worker took an item that has waited since `added`.
    pub(crate) fn taken(&self, added: Instant, now: Instant, depth: usize) {
        self.waited.observe((now - added).as_secs_f64());
        lock(&self.running).push(now);
        self.set_depth(depth);
    }

    /// A worker is done with an item that it took at `begun`.
    pub(crate) fn done(&self, begun: Instant, depth: usize) {
        self.worked.observe(begun.elapsed().as_secs_f64());
        self.set_depth(depth);
        let mut running = lock(&self.running);
        if let Some(at) = running.iter().position(|since| *since == begun) {
            running.swap_remove(at);
        }
    }

    fn set_depth(&self, depth: usize) {
        self.depth.set(i64::try_from(depth).unwrap_or(i64::MAX));
    }
}
