//! How long syncs take, and how long a change of a pod or a Service takes to reach the kernel.

use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use api::discovery::v1::EndpointSlice;
use apimachinery::clock::Clock;
use client::Event;
use exposition::{Histogram, Samples, doubling};
use jiff::Timestamp;

/// The annotation in which the EndpointSlice controller notes when the cause of its write happened.
const TRIGGER_TIME: &str = "endpoints.kubernetes.io/last-change-trigger-time";
const SYNC_BOUNDS: [f64; 15] = doubling(0.001);
/// Some of upstream's 80.
#[rustfmt::skip]
const PROGRAMMING_BOUNDS: [f64; 16] =
    [0.25, 0.5, 1.0, 2.0, 3.0, 4.0, 5.0, 7.0, 10.0, 15.0, 20.0, 30.0, 45.0, 60.0, 120.0, 300.0];
/// While syncs fail, further changes are not timed.
const MAX_PENDING: usize = 10_000;

pub(super) struct Latencies {
    syncs: Histogram,
    programming: Histogram,
    /// With the time of the start. Without it, no change is timed.
    clock: OnceLock<(Arc<dyn Clock>, Timestamp)>,
    /// The trigger times of the changes that are not in the kernel yet.
    pending: Mutex<Vec<Timestamp>>,
}

impl Default for Latencies {
    fn default() -> Latencies {
        let (syncs, programming) = (Histogram::new(&SYNC_BOUNDS), Histogram::new(&PROGRAMMING_BOUNDS));
        Latencies { syncs, programming, clock: OnceLock::new(), pending: Mutex::default() }
    }
}

impl Latencies {
    fn pending(&self) -> MutexGuard<'_, Vec<Timestamp>> {
        self.pending.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn set_clock(&self, clock: Arc<dyn Clock>) {
        self.clock.get_or_init(|| (clock.clone(), clock.now()));
    }

    /// Call it after the change has been queued for the next sync.
    pub fn note(&self, event: &Event<EndpointSlice>) {
        let time = match event {
            Event::Added(new) => trigger_time(new),
            Event::Updated { old, new } => trigger_time(new).filter(|time| Some(*time) != trigger_time(old)),
            Event::Deleted(_) => None,
        };
        // What happened before the start has not waited for this process.
        let time = time.filter(|time| self.clock.get().is_some_and(|(_, started)| time > started));
        let mut pending = self.pending();
        if pending.len() < MAX_PENDING {
            pending.extend(time);
        }
    }

    /// The number of changes that a sync applies, if it reads its input after this call.
    pub fn changes(&self) -> usize {
        self.pending().len()
    }

    pub fn synced(&self, took: Duration, applied_changes: usize) {
        self.syncs.observe_duration(took);
        let Some((clock, _)) = self.clock.get() else { return };
        let mut pending = self.pending();
        for time in pending.drain(..applied_changes) {
            // The clocks of two machines may differ.
            self.programming.observe(clock.now().duration_since(time).as_secs_f64().max(0.0));
        }
        pending.shrink_to_fit();
    }

    pub fn write(&self, page: &mut String) {
        for (name, help, histogram) in [
            ("kubeproxy_sync_proxy_rules_duration_seconds", "Duration of syncs.", &self.syncs),
            (
                "kubeproxy_network_programming_duration_seconds",
                "Time from a change of a pod or a Service until the rules have it.",
                &self.programming,
            ),
        ] {
            histogram.write(&mut Samples::histogram(page, name, help), &[]);
        }
    }
}

/// `None` for a headless Service, which has no rules.
fn trigger_time(slice: &EndpointSlice) -> Option<Timestamp> {
    let is_headless =
        slice.metadata.labels.as_ref().is_some_and(|all| all.contains_key(api::labels::HEADLESS));
    slice.metadata.annotations.as_ref().filter(|_| !is_headless)?.get(TRIGGER_TIME)?.parse().ok()
}
