//! The work of the server's own controllers, under client-go's names: their requests, and the queue of CRDs.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};

use exposition::{Histogram, Samples};
use prometheus_client::metrics::{counter::Counter, family::Family};
use prometheus_client::registry::Registry;
use tokio::time::Instant;

const QUEUE_BOUNDS: [f64; 10] = [1e-8, 1e-7, 1e-6, 1e-5, 1e-4, 1e-3, 1e-2, 0.1, 1.0, 10.0];

/// The requests that the server sends to itself.
#[derive(Default)]
pub struct LoopbackRequests(Family<super::Labels, Counter>);

impl LoopbackRequests {
    pub fn register(registry: &mut Registry) -> LoopbackRequests {
        let own = LoopbackRequests::default();
        registry.register(
            "rest_client_requests",
            "Number of requests of this server to itself",
            own.0.clone(),
        );
        own
    }

    pub fn count(&self, method: &http::Method, code: http::StatusCode) {
        let labels = [("code", code.as_str()), ("host", "in-process"), ("method", method.as_str())];
        self.0.get_or_create(&Vec::from(labels.map(|(name, value)| (name, value.to_owned())))).inc();
    }
}

/// The CRDs whose status is to be updated. The controller takes them in batches.
pub struct CrdQueue {
    adds: AtomicU64,
    depth: AtomicUsize,
    waited: Histogram,
}

impl Default for CrdQueue {
    fn default() -> CrdQueue {
        CrdQueue {
            adds: AtomicU64::new(0),
            depth: AtomicUsize::new(0),
            waited: Histogram::new(&QUEUE_BOUNDS),
        }
    }
}

impl CrdQueue {
    /// Counts a batch as added now, and each item as taken when the iterator yields it.
    pub fn measure<T>(&self, batch: impl ExactSizeIterator<Item = T>) -> impl Iterator<Item = T> {
        let added = Instant::now();
        self.adds.fetch_add(batch.len() as u64, Relaxed);
        self.depth.store(batch.len(), Relaxed);
        batch.inspect(move |_| {
            self.depth.fetch_sub(1, Relaxed);
            self.waited.observe_duration(added.elapsed());
        })
    }

    pub fn write(&self, page: &mut String) {
        let name = [("name", "crd_status_controller")];
        Samples::counter(page, "workqueue_adds_total", "Number of items added to the work queue.")
            .sample(&name, self.adds.load(Relaxed));
        Samples::gauge(page, "workqueue_depth", "Current depth of the work queue.")
            .sample(&name, self.depth.load(Relaxed));
        let help = "Seconds that an item stays in the work queue.";
        self.waited.write(&mut Samples::histogram(page, "workqueue_queue_duration_seconds", help), &name);
    }
}
