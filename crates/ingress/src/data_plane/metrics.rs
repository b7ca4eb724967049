//! Counts requests for each source of routes. No label comes from a request, so clients cannot add series.

use std::collections::{BTreeMap, HashMap};
use std::sync::Mutex;

use exposition::Samples;
use shedding::Pool;

use crate::lock;
use crate::model::Source;

const BUCKETS: [f64; 12] = [0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, f64::INFINITY];

#[derive(Clone, Default)]
struct Counts {
    by_status: BTreeMap<u16, u64>,
    by_duration: [u64; BUCKETS.len()],
    seconds: f64,
    bytes: u64,
}

pub struct Metrics {
    /// The empty source has the requests that match no route.
    sources: Mutex<HashMap<Source, Counts>>,
    /// `None` until the proxy starts.
    connections: Mutex<Option<Pool>>,
}

impl Default for Metrics {
    fn default() -> Metrics {
        let sources = Mutex::new(HashMap::from([(Source::default(), Counts::default())]));
        Metrics { sources, connections: Mutex::default() }
    }
}

impl Metrics {
    pub fn set_connections(&self, connections: Pool) {
        *lock(&self.connections) = Some(connections);
    }

    pub fn set_sources(&self, changes: &[(Source, bool)]) {
        let mut sources = lock(&self.sources);
        for (key, exists) in changes {
            if *exists {
                sources.entry(key.clone()).or_default();
            } else {
                sources.remove(key);
            }
        }
    }

    pub fn observe(&self, source: Option<&Source>, status: u16, seconds: f64, bytes: u64) {
        let mut sources = lock(&self.sources);
        let Some(counts) = sources.get_mut(source.unwrap_or(&Source::default())) else { return };
        *counts.by_status.entry(status).or_default() += 1;
        counts.by_duration[BUCKETS.partition_point(|bound| *bound < seconds)] += 1;
        counts.seconds += seconds;
        counts.bytes += bytes;
    }

    pub fn render(&self) -> String {
        let Some(connections) = lock(&self.connections).clone() else { return String::new() };
        let labels = |Source { kind, key }: &Source| {
            exposition::labels(&[("kind", kind), ("namespace", &key.namespace), ("name", &key.name)])
        };
        let sources = lock(&self.sources).clone();
        let used = sources.into_iter().filter(|(_, counts)| !counts.by_status.is_empty());
        let sources = ordered::btree_map(used.map(|(key, counts)| (labels(&key), counts)));
        let mut text = String::new();
        let mut family =
            Samples::counter(&mut text, "corten_ingress_requests_total", "Requests that have ended.");
        for (labels, counts) in &sources {
            for (status, count) in &counts.by_status {
                family.series(&format!("{labels},status=\"{status}\""), count);
            }
        }
        let help = "Time from a request's headers to the end of its response.";
        let mut family = Samples::histogram(&mut text, "corten_ingress_request_duration_seconds", help);
        for (labels, counts) in &sources {
            family.histogram_series(labels, BUCKETS.into_iter().zip(counts.by_duration), counts.seconds);
        }
        let mut family =
            Samples::counter(&mut text, "corten_ingress_response_bytes_total", "Bytes of response bodies.");
        for (labels, counts) in &sources {
            family.series(labels, counts.bytes);
        }
        let (open, limit) = (connections.open(), connections.capacity());
        Samples::gauge(&mut text, "corten_ingress_connections", "Open connections of clients.")
            .sample(&[], open);
        Samples::gauge(&mut text, "corten_ingress_connection_limit", "The limit on those.")
            .sample(&[], limit);
        text
    }
}
