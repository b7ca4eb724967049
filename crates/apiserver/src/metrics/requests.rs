//! The series of request metrics: counts, durations and response sizes. `server::request_metrics` records
//! them.

use std::{
    collections::HashMap,
    hash::{BuildHasher, RandomState},
    sync::{Arc, PoisonError, RwLock},
};

use prometheus_client::{
    metrics::{counter::Counter, family::Family, gauge::Gauge, histogram::Histogram},
    registry::Registry,
};

use super::{Labels, Series};

/// Upstream's buckets, in seconds and in bytes.
pub(super) const SECONDS: [f64; 23] = [
    0.005, 0.025, 0.05, 0.1, 0.2, 0.4, 0.6, 0.8, 1.0, 1.25, 1.5, 2.0, 3.0, 4.0, 5.0, 6.0, 8.0, 10.0, 15.0,
    20.0, 30.0, 45.0, 60.0,
];
/// The SLI buckets start at 50 ms.
const SLI_SECONDS: &[f64] = SECONDS.split_at(2).1;
const SIZES: [f64; 7] = [1e3, 1e4, 1e5, 1e6, 1e7, 1e8, 1e9];

/// Limit on series with resource labels, since an extension server may accept any resource name.
const MAX_SERIES: usize = 16_384;

/// The label values of a request.
#[derive(Clone, Copy, Default, Hash)]
pub(crate) struct RequestLabels<'a> {
    pub(crate) code: u16,
    pub(crate) verb: &'static str,
    pub(crate) dry_run: bool,
    /// Empty for non-resource requests.
    pub(crate) scope: &'static str,
    pub(crate) group: &'a str,
    pub(crate) version: &'a str,
    pub(crate) resource: &'a str,
    /// The path, for non-resource requests.
    pub(crate) subresource: &'a str,
    pub(crate) long_running: bool,
}

/// The series for one set of label values.
pub(crate) struct Counters {
    pub(crate) requests: Counter,
    /// Durations and sizes; `None` for long-running requests.
    pub(crate) served: Option<(Histogram, Histogram)>,
    /// Durations without [waits](super::waits); `None` for dry runs.
    pub(crate) sli: Option<Histogram>,
    /// The number of open long-running requests.
    pub(crate) open: Gauge,
}

pub(crate) struct Requests {
    requests: Series<Counter>,
    pub(crate) terminations: Series<Counter>,
    durations: Series<Histogram>,
    sli: Series<Histogram>,
    sizes: Series<Histogram>,
    open: Series<Gauge>,
    pub(crate) mutating: Gauge,
    pub(crate) read_only: Gauge,
    /// Keyed by the hash of the label values, so that a request allocates no labels.
    known: RwLock<HashMap<u64, Arc<Counters>>>,
    hasher: RandomState,
}

impl Requests {
    pub fn register(registry: &mut Registry) -> Self {
        let in_flight = Family::<Labels, Gauge>::default();
        let kind = |kind: &str| in_flight.get_or_create(&vec![("request_kind", kind.to_owned())]).clone();
        let this = Self {
            requests: Series::new(Counter::default),
            terminations: Series::new(Counter::default),
            durations: Series::new(|| Histogram::new(SECONDS)),
            sli: Series::new(|| Histogram::new(SLI_SECONDS.iter().copied())),
            sizes: Series::new(|| Histogram::new(SIZES)),
            open: Series::new(Gauge::default),
            mutating: kind("mutating"),
            read_only: kind("readOnly"),
            known: RwLock::default(),
            hasher: RandomState::new(),
        };
        registry.register("apiserver_request", "Number of API requests", this.requests.family());
        registry.register(
            "apiserver_request_terminations",
            "Number of requests that the server terminated because of overload or a timeout",
            this.terminations.family(),
        );
        for (name, help, series) in [
            ("apiserver_request_duration_seconds", "Request duration in seconds", &this.durations),
            (
                "apiserver_request_sli_duration_seconds",
                "Request duration in seconds, excluding admission webhooks and queue waits",
                &this.sli,
            ),
            ("apiserver_response_sizes", "Response size in bytes", &this.sizes),
        ] {
            registry.register(name, help, series.family());
        }
        registry.register(
            "apiserver_longrunning_requests",
            "Number of active long-running requests, such as watches",
            this.open.family(),
        );
        registry.register(
            "apiserver_current_inflight_requests",
            "Number of requests in flight, excluding long-running ones",
            in_flight,
        );
        this
    }

    pub(crate) fn find(&self, sort: &RequestLabels<'_>) -> Option<Arc<Counters>> {
        self.known.read().unwrap_or_else(PoisonError::into_inner).get(&self.hasher.hash_one(sort)).cloned()
    }

    pub(crate) fn add(&self, sort: RequestLabels<'_>) -> Arc<Counters> {
        let mut known = self.known.write().unwrap_or_else(PoisonError::into_inner);
        let make = || {
            let fewer = sort.labels(&["code", "dry_run"]);
            let served = (!sort.long_running).then(|| {
                let durations = self.durations.of(&sort.labels(&["code"]));
                (durations, self.sizes.of(&fewer))
            });
            let sli = (served.is_some() && !sort.dry_run).then(|| self.sli.of(&fewer));
            let open = sort.long_running.then(|| self.open.of(&fewer));
            let requests = self.requests.of(&sort.labels(&[]));
            Arc::new(Counters { requests, served, sli, open: open.unwrap_or_default() })
        };
        known.entry(self.hasher.hash_one(sort)).or_insert_with(make).clone()
    }

    pub(crate) fn is_full(&self) -> bool {
        self.requests.count() >= MAX_SERIES
    }

    pub fn retain(&self, stays: &dyn Fn(&Labels) -> bool) {
        let counters = [&self.requests, &self.terminations].map(|series| series.retain(stays));
        let histograms = [&self.durations, &self.sli, &self.sizes].map(|series| series.retain(stays));
        if self.open.retain(stays) || counters.contains(&true) || histograms.contains(&true) {
            // The remaining series are looked up again by their labels.
            self.known.write().unwrap_or_else(PoisonError::into_inner).clear();
        }
    }
}

impl<'a> RequestLabels<'a> {
    pub(crate) fn labels(&self, without: &[&str]) -> Labels {
        let all = [
            ("code", &*self.code.to_string()),
            ("component", if self.scope.is_empty() { "" } else { "apiserver" }),
            ("dry_run", if self.dry_run { "All" } else { "" }),
            ("group", self.group),
            ("resource", self.resource),
            ("scope", self.scope),
            ("subresource", self.subresource),
            ("verb", self.verb),
            ("version", self.version),
        ]
        .map(|(name, value)| (name, value.to_owned()));
        all.into_iter().filter(|(name, _)| !without.contains(name)).collect()
    }
}
