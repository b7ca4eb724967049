//! Metrics of the priority levels, under upstream's names (Kubernetes docs, "API Priority and Fairness",
//! "Observability").

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use exposition::Samples;
use ordered::CollectOrdered;

use super::{LevelState, Levels};
use crate::metrics::Tally;

/// Upstream's buckets, in seconds.
const WAITS: [f64; 14] =
    [0.0, 0.005, 0.02, 0.05, 0.1, 0.2, 0.5, 1.0, 2.0, 5.0, 10.0, 15.0, 30.0, f64::INFINITY];

pub(super) type Waits = Tally<{ WAITS.len() }>;

/// A gauge's name, its help text, and its value for a level that has one.
type Gauge = (&'static str, &'static str, fn(&LevelState) -> Option<u32>);

const GAUGES: [Gauge; 4] = [
    ("nominal_limit_seats", "Nominal number of seats of each priority level.", |room| {
        room.limited.map(|_| room.nominal)
    }),
    (
        "current_limit_seats",
        "Current seat limit; equal to the nominal one, since seats are borrowed per request.",
        |room| room.limited.map(|_| room.nominal),
    ),
    ("upper_limit_seats", "Upper seat limit, including borrowed seats.", |room| {
        room.limited.map(|_| room.most)
    }),
    ("lower_limit_seats", "Lower seat limit: the seats that are never lent.", |room| {
        room.limited.map(|_| room.nominal - room.lendable)
    }),
];

const BY_SCHEMA: [(&str, &str); 4] = [
    ("current_executing_seats", "Number of seats in use."),
    ("current_executing_requests", "Number of executing requests."),
    ("current_inqueue_seats", "Number of seats that queued requests need."),
    ("current_inqueue_requests", "Number of queued requests."),
];

impl LevelState {
    /// The values of [`BY_SCHEMA`].
    fn by_schema(&self) -> BTreeMap<&str, [u32; 4]> {
        let seated = self.schemas.iter().map(|(name, it)| (&**name, [it.seats, it.requests, 0, 0]));
        let mut all: BTreeMap<_, _> = seated.collect_map();
        for waiter in self.all_queues().flat_map(|queue| &queue.waiters) {
            let [.., seats, requests] = all.entry(&*waiter.schema).or_default();
            (*seats, *requests) = (*seats + waiter.width, *requests + 1);
        }
        all
    }

    pub(super) fn has_waited(&mut self, schema: &Arc<str>, executes: bool, took: Duration) {
        self.waits.entry((schema.clone(), executes)).or_default().observe(&WAITS, took.as_secs_f64());
    }
}

impl Levels {
    /// Writes the metrics in the Prometheus text format.
    pub fn write_metrics(&self, out: &mut String) {
        let state = self.lock();
        for (name, help, get) in GAUGES {
            let name = format!("apiserver_flowcontrol_{name}");
            let mut family = Samples::gauge(out, &name, help);
            for (level, value) in state.levels.iter().filter_map(|(level, room)| Some((level, get(room)?))) {
                family.sample(&[("priority_level", level)], value);
            }
        }
        let levels: Vec<_> = state.levels.iter().map(|(level, room)| (level, room.by_schema())).collect();
        for (at, (name, help)) in BY_SCHEMA.into_iter().enumerate() {
            let name = format!("apiserver_flowcontrol_{name}");
            let mut family = Samples::gauge(out, &name, help);
            for (level, schemas) in &levels {
                for (schema, values) in schemas {
                    family.sample(&[("flow_schema", schema), ("priority_level", level)], values[at]);
                }
            }
        }
        let name = "apiserver_flowcontrol_dispatched_requests_total";
        let mut family = Samples::counter(out, name, "Number of dispatched requests.");
        for (level, room) in &state.levels {
            for (schema, seated) in &room.schemas {
                family.sample(&[("flow_schema", schema), ("priority_level", level)], seated.dispatched);
            }
        }
        let name = "apiserver_flowcontrol_rejected_requests_total";
        let mut family = Samples::counter(out, name, "Number of rejected requests.");
        for (level, room) in &state.levels {
            for ((schema, why), count) in &room.rejected {
                family.sample(
                    &[("flow_schema", schema), ("priority_level", level), ("reason", why.label())],
                    count,
                );
            }
        }
        let name = "apiserver_flowcontrol_request_wait_duration_seconds";
        let mut family = Samples::histogram(out, name, "Time that requests waited in a queue, in seconds.");
        for (level, room) in &state.levels {
            // Most requests get their seats immediately, and are counted only as dispatched.
            let mut waits = room.waits.clone();
            for (schema, seated) in &room.schemas {
                let some = waits.entry((schema.clone(), true)).or_default();
                *some = some.filled_to(seated.dispatched);
            }
            for ((schema, executes), waits) in waits {
                let labels = [
                    ("execute", &*executes.to_string()),
                    ("flow_schema", &schema),
                    ("priority_level", level),
                ];
                waits.write(&WAITS, &labels, &mut family);
            }
        }
    }
}
