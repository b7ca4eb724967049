//! Measures single plugins, for `scheduler_plugin_execution_duration_seconds`.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use tokio::time::Instant;

use super::{Point, Rejection};

/// The least time between two measured cycles. Measuring a call costs more than most calls, so upstream's tenth
/// of all cycles would slow a busy scheduler down.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);

type Durations = Family<[(&'static str, &'static str); 3], Histogram, fn() -> Histogram>;

/// Shared by all profiles, whose cycles run one after another.
pub(crate) struct PluginTimer {
    pub durations: Durations,
    is_sampling: AtomicBool,
    last_sample: Mutex<Option<Instant>>,
}

impl Default for PluginTimer {
    fn default() -> PluginTimer {
        PluginTimer {
            durations: Family::new_with_constructor(|| Histogram::new(exponential_buckets(0.00001, 1.5, 20))),
            is_sampling: AtomicBool::new(false),
            last_sample: Mutex::default(),
        }
    }
}

/// The label `status` of a result.
pub(crate) fn status_of<T>(result: &Result<T, Rejection>) -> &'static str {
    result.as_ref().map_or_else(|rejection| rejection.code.name(), |_| "Success")
}

/// The label `status` of PreScore.
pub(crate) fn success_or_skip(takes_part: &bool) -> &'static str {
    if *takes_part { "Success" } else { "Skip" }
}

impl PluginTimer {
    /// Decides whether the cycle that begins now is measured.
    pub fn begin_cycle(&self, now: Instant) {
        let mut last = self.last_sample.lock().unwrap_or_else(PoisonError::into_inner);
        let is_due = last.is_none_or(|last| now.duration_since(last) >= SAMPLE_INTERVAL);
        if is_due {
            *last = Some(now);
        }
        self.is_sampling.store(is_due, Ordering::Relaxed);
    }

    pub fn is_sampling(&self) -> bool {
        self.is_sampling.load(Ordering::Relaxed)
    }

    /// Calls a plugin, and records the duration if this cycle is measured.
    #[inline]
    pub fn time<T>(
        &self,
        (plugin, point): (&dyn super::Plugin, Point),
        status: impl FnOnce(&T) -> &'static str,
        call: impl FnOnce() -> T,
    ) -> T {
        let begun = self.is_sampling().then(Instant::now);
        let result = call();
        if let Some(begun) = begun {
            self.record(plugin.name(), point, status(&result), begun);
        }
        result
    }

    #[inline(never)]
    pub fn record(&self, plugin: &'static str, point: Point, status: &'static str, begun: Instant) {
        let took = begun.elapsed();
        let labels = [("extension_point", point.name()), ("plugin", plugin), ("status", status)];
        self.durations.get_or_create(&labels).observe(took.as_secs_f64());
    }
}
