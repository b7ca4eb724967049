//! The number and the sizes of the events that watches have sent. Every watcher records every event, so that
//! takes no lock.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use apimachinery::schema::Resource;
use exposition::Samples;

use super::Labels;

/// Upstream's buckets, in bytes.
const BOUNDS: [f64; 8] = exposition::doubling(1024.0);

/// The events of all watches of one resource.
#[derive(Clone, Default)]
pub struct WatchEvents(Arc<Sizes>);

#[derive(Default)]
struct Sizes {
    /// Not cumulative. The last has the events above all bounds.
    counts: [AtomicU64; BOUNDS.len() + 1],
    bytes: AtomicU64,
}

impl WatchEvents {
    pub fn observe(&self, frame: &[u8]) {
        let bucket = BOUNDS.iter().take_while(|bound| **bound < frame.len() as f64).count();
        self.0.counts[bucket].fetch_add(1, Relaxed);
        self.0.bytes.fetch_add(frame.len() as u64, Relaxed);
    }
}

#[derive(Default)]
pub(crate) struct WatchEventsByResource(Mutex<BTreeMap<Labels, WatchEvents>>);

impl WatchEventsByResource {
    fn all(&self) -> MutexGuard<'_, BTreeMap<Labels, WatchEvents>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn of(&self, resource: &Resource) -> WatchEvents {
        let labels = vec![
            ("group", resource.group.to_string()),
            ("resource", resource.plural.to_string()),
            ("version", resource.version.to_string()),
        ];
        self.all().entry(labels).or_default().clone()
    }

    pub fn retain(&self, stays: &dyn Fn(&Labels) -> bool) {
        self.all().retain(|labels, _| stays(labels));
    }

    pub fn write(&self, out: &mut String) {
        let read = |(labels, WatchEvents(sizes)): (&Labels, &WatchEvents)| {
            let labels = Vec::from_iter(labels.iter().map(|(name, value)| (*name, value.as_str())));
            let counts = sizes.counts.each_ref().map(|count| count.load(Relaxed));
            (exposition::labels(&labels), counts, sizes.bytes.load(Relaxed))
        };
        let all = Vec::from_iter(self.all().iter().map(read));
        let mut family =
            Samples::counter(out, "apiserver_watch_events_total", "Number of events sent to watchers.");
        for (labels, counts, _) in &all {
            family.series(labels, counts.iter().sum::<u64>());
        }
        let mut family =
            Samples::histogram(out, "apiserver_watch_events_sizes", "Size of watch events, in bytes.");
        for (labels, counts, bytes) in all {
            family.histogram_series(
                &labels,
                BOUNDS.into_iter().chain([f64::INFINITY]).zip(counts),
                bytes as f64,
            );
        }
    }
}
