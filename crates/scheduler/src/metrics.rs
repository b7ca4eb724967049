//! The scheduler's metrics, under upstream's names.

use std::sync::Arc;
use std::time::Duration;

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Registry;

use crate::framework::{PluginTimer, Point, Rejection};
use crate::queue::Queue;

type Labels = Vec<(&'static str, String)>;
type Durations = Family<Labels, Histogram, fn() -> Histogram>;

/// `count` buckets that double from `first`, like most of upstream's.
fn doubling(first: f64, count: i32) -> Histogram {
    Histogram::new((0..count).map(|step| first * 2f64.powi(step)))
}

fn attempt_times() -> Histogram {
    doubling(0.001, 15)
}

fn sli_times() -> Histogram {
    doubling(0.01, 20)
}

fn step_times() -> Histogram {
    doubling(0.0001, 12)
}

/// The result of a scheduling attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Scheduled,
    Unschedulable,
    Error,
}

impl Outcome {
    fn name(self) -> &'static str {
        match self {
            Outcome::Scheduled => "scheduled",
            Outcome::Unschedulable => "unschedulable",
            Outcome::Error => "error",
        }
    }
}

pub(crate) struct Metrics {
    attempts: Family<Labels, Counter>,
    durations: Durations,
    algorithm: Histogram,
    attempts_per_pod: Histogram,
    sli: Durations,
    after_flush: Counter,
    points: Durations,
    pub plugins: Arc<PluginTimer>,
    events: Durations,
    permit_waits: Durations,
    arrivals: Family<Labels, Counter>,
    pending: Family<Labels, Gauge>,
    unschedulable: Family<Labels, Gauge>,
    cache: Family<Labels, Gauge>,
}

/// A pod that has been bound.
pub(crate) struct SchedulingStats {
    pub attempts: u32,
    /// The time since it first entered the active queue.
    pub waited: Duration,
    /// Whether its last attempt was caused only by the unschedulable timeout.
    pub flushed: bool,
}

impl Default for Metrics {
    fn default() -> Metrics {
        Metrics {
            attempts: Family::default(),
            durations: Family::new_with_constructor(attempt_times),
            algorithm: attempt_times(),
            attempts_per_pod: doubling(1.0, 5),
            sli: Family::new_with_constructor(sli_times),
            after_flush: Counter::default(),
            points: Family::new_with_constructor(step_times),
            plugins: Arc::default(),
            events: Family::new_with_constructor(step_times),
            permit_waits: Family::new_with_constructor(attempt_times),
            arrivals: Family::default(),
            pending: Family::default(),
            unschedulable: Family::default(),
            cache: Family::default(),
        }
    }
}

impl Metrics {
    pub(crate) fn register(&self, registry: &mut Registry) {
        let registry = registry.sub_registry_with_prefix("scheduler");
        registry.register(
            "schedule_attempts",
            "Number of attempts to schedule pods, by result",
            self.attempts.clone(),
        );
        registry.register(
            "scheduling_attempt_duration_seconds",
            "Duration of a scheduling attempt, including binding",
            self.durations.clone(),
        );
        registry.register(
            "scheduling_algorithm_duration_seconds",
            "Duration of the scheduling algorithm",
            self.algorithm.clone(),
        );
        registry.register(
            "pod_scheduling_attempts",
            "Number of attempts needed to schedule a pod",
            self.attempts_per_pod.clone(),
        );
        registry.register(
            "pod_scheduling_sli_duration_seconds",
            "Time from a pod first entering the queue until it is bound",
            self.sli.clone(),
        );
        registry.register(
            "pod_scheduled_after_flush",
            "Number of pods scheduled after being retried only because of the unschedulable timeout",
            self.after_flush.clone(),
        );
        registry.register(
            "framework_extension_point_duration_seconds",
            "Duration of all plugins at an extension point",
            self.points.clone(),
        );
        registry.register(
            "plugin_execution_duration_seconds",
            "Duration of one plugin at an extension point, in a sample of the scheduling cycles",
            self.plugins.durations.clone(),
        );
        registry.register(
            "event_handling_duration_seconds",
            "Duration of handling a cluster event",
            self.events.clone(),
        );
        registry.register(
            "permit_wait_duration_seconds",
            "Time that pods waited at Permit",
            self.permit_waits.clone(),
        );
        registry.register(
            "queue_incoming_pods",
            "Number of pods added to the scheduling queues, by queue and event",
            self.arrivals.clone(),
        );
        registry.register("pending_pods", "Number of pending pods, by queue", self.pending.clone());
        registry.register(
            "unschedulable_pods",
            "Number of unschedulable pods, counted once for each plugin that rejected them",
            self.unschedulable.clone(),
        );
        registry.register(
            "cache_size",
            "Number of nodes and pods in the scheduler cache",
            self.cache.clone(),
        );
    }

    /// Records a finished scheduling attempt.
    pub(crate) fn attempted(&self, profile: &str, outcome: Outcome, took: Duration) {
        let labels = vec![("profile", profile.to_owned()), ("result", outcome.name().to_owned())];
        self.attempts.get_or_create(&labels).inc();
        self.durations.get_or_create(&labels).observe(took.as_secs_f64());
    }

    pub(crate) fn scheduled(&self, pod: &SchedulingStats) {
        self.attempts_per_pod.observe(f64::from(pod.attempts));
        let attempts = if pod.attempts >= 15 { "15+".to_owned() } else { pod.attempts.to_string() };
        self.sli.get_or_create(&vec![("attempts", attempts)]).observe(pod.waited.as_secs_f64());
        if pod.flushed {
            self.after_flush.inc();
        }
    }

    /// Records the duration of the scheduling algorithm.
    pub(crate) fn decided(&self, took: Duration) {
        self.algorithm.observe(took.as_secs_f64());
    }

    /// Records the duration of all plugins at an extension point.
    pub(crate) fn point(&self, point: Point, result: Result<(), &Rejection>, profile: &str, took: Duration) {
        let status =
            result.err().map_or_else(|| "Success".to_owned(), |rejection| rejection.code.to_string());
        let labels = vec![
            ("extension_point", point.name().to_owned()),
            ("profile", profile.to_owned()),
            ("status", status),
        ];
        self.points.get_or_create(&labels).observe(took.as_secs_f64());
    }

    pub(crate) fn waited_for_permit(&self, result: Result<(), &Rejection>, took: Duration) {
        let status =
            result.err().map_or_else(|| "Success".to_owned(), |rejection| rejection.code.to_string());
        self.permit_waits.get_or_create(&vec![("result", status)]).observe(took.as_secs_f64());
    }

    pub(crate) fn handled(&self, event: String, took: Duration) {
        self.events.get_or_create(&vec![("event", event)]).observe(took.as_secs_f64());
    }

    /// Updates the metrics that are read from the queue and the cluster.
    pub(crate) fn state(&self, queue: &mut Queue, nodes: usize, pods: usize) {
        let set = |family: &Family<Labels, Gauge>, labels: Labels, count: usize| {
            family.get_or_create(&labels).set(i64::try_from(count).unwrap_or(i64::MAX));
        };
        for (name, count) in ["active", "backoff", "unschedulable", "gated"].into_iter().zip(queue.lengths())
        {
            set(&self.pending, vec![("queue", name.to_owned())], count);
        }
        for ((queue, cause), count) in queue.take_arrivals() {
            let labels = vec![("event", cause.to_string()), ("queue", queue.to_owned())];
            self.arrivals.get_or_create(&labels).inc_by(count);
        }
        self.unschedulable.clear();
        for ((plugin, profile), count) in queue.refused() {
            let labels = vec![("plugin", plugin.to_owned()), ("profile", profile.into_string())];
            set(&self.unschedulable, labels, count);
        }
        for (kind, count) in [("nodes", nodes), ("pods", pods)] {
            set(&self.cache, vec![("type", kind.to_owned())], count);
        }
    }
}
