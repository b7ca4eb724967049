//! What the scheduler counts, under upstream's names.

use std::time::Duration;

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Registry;

use crate::framework::{Point, Rejection};
use crate::queue::Queue;

type Labels = Vec<(&'static str, String)>;
type Durations = Family<Labels, Histogram, fn() -> Histogram>;

/// `count` buckets from `first` by twos, as most of upstream's are.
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

/// How an attempt to find a node ended.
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
    events: Durations,
    permit_waits: Durations,
    arrivals: Family<Labels, Counter>,
    pending: Family<Labels, Gauge>,
    unschedulable: Family<Labels, Gauge>,
    cache: Family<Labels, Gauge>,
}

/// A pod that has been bound.
pub(crate) struct Scheduled {
    pub attempts: u32,
    /// Since it was first ready to be tried.
    pub waited: Duration,
    /// It was last tried only because it had waited so long.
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
            "Tries to place a pod, by how they ended",
            self.attempts.clone(),
        );
        registry.register(
            "scheduling_attempt_duration_seconds",
            "How long a try took, with its binding",
            self.durations.clone(),
        );
        registry.register(
            "scheduling_algorithm_duration_seconds",
            "How long choosing a node took",
            self.algorithm.clone(),
        );
        registry.register(
            "pod_scheduling_attempts",
            "How many tries a pod needed",
            self.attempts_per_pod.clone(),
        );
        registry.register(
            "pod_scheduling_sli_duration_seconds",
            "From a pod's first place in the queue until it is bound",
            self.sli.clone(),
        );
        registry.register(
            "pod_scheduled_after_flush",
            "Number of pods scheduled after they were tried again only because of the time that they had waited",
            self.after_flush.clone(),
        );
        registry.register(
            "framework_extension_point_duration_seconds",
            "How long the plugins of an extension point took together",
            self.points.clone(),
        );
        registry.register(
            "event_handling_duration_seconds",
            "How long taking in an event took",
            self.events.clone(),
        );
        registry.register(
            "permit_wait_duration_seconds",
            "How long pods waited for a permit",
            self.permit_waits.clone(),
        );
        registry.register(
            "queue_incoming_pods",
            "Pods that came into a queue, and why",
            self.arrivals.clone(),
        );
        registry.register("pending_pods", "Pods in each queue", self.pending.clone());
        registry.register(
            "unschedulable_pods",
            "Pods without a node, once for every plugin that refused them",
            self.unschedulable.clone(),
        );
        registry.register(
            "cache_size",
            "Number of nodes and pods in the scheduler cache",
            self.cache.clone(),
        );
    }

    /// An attempt is over.
    pub(crate) fn attempted(&self, profile: &str, outcome: Outcome, took: Duration) {
        let labels = vec![("profile", profile.to_owned()), ("result", outcome.name().to_owned())];
        self.attempts.get_or_create(&labels).inc();
        self.durations.get_or_create(&labels).observe(took.as_secs_f64());
    }

    pub(crate) fn scheduled(&self, pod: &Scheduled) {
        self.attempts_per_pod.observe(f64::from(pod.attempts));
        let attempts = if pod.attempts >= 15 { "15+".to_owned() } else { pod.attempts.to_string() };
        self.sli.get_or_create(&vec![("attempts", attempts)]).observe(pod.waited.as_secs_f64());
        if pod.flushed {
            self.after_flush.inc();
        }
    }

    /// A decision was made.
    pub(crate) fn decided(&self, took: Duration) {
        self.algorithm.observe(took.as_secs_f64());
    }

    /// All plugins of a point have run.
    pub(crate) fn point(&self, point: Point, result: Result<(), &Rejection>, profile: &str, took: Duration) {
        let status =
            result.err().map_or_else(|| "Success".to_owned(), |rejection| rejection.code.to_string());
        let labels = vec![
            ("extension_point", format!("{point:?}")),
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

    /// Brings up to date what the queue and the cluster know themselves.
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
