//! Request metrics: counts, durations and response sizes. [`start`] and [`finish`] bracket each request.
//!
//! A series lives as long as its resource, and any client can request any path. So a name that a client
//! invented never becomes a label.

use std::{
    collections::HashMap,
    hash::{BuildHasher, RandomState},
    sync::{Arc, PoisonError, RwLock},
    time::Duration,
};

use apimachinery::schema::ResourceRef;
use bytes::Bytes;
use http::{HeaderMap, Response, header};
use http_body::Frame;
use http_body_util::BodyExt as _;
use prometheus_client::{
    metrics::{counter::Counter, family::Family, gauge::Gauge, histogram::Histogram},
    registry::Registry,
};
use tokio::time::Instant;

use super::{Labels, Series};
use crate::body::Body;
use crate::request::{Query, RequestInfo};
use crate::server::ApiServer;

/// Upstream's buckets, in seconds and in bytes.
pub(super) const SECONDS: [f64; 23] = [
    0.005, 0.025, 0.05, 0.1, 0.2, 0.4, 0.6, 0.8, 1.0, 1.25, 1.5, 2.0, 3.0, 4.0, 5.0, 6.0, 8.0, 10.0, 15.0,
    20.0, 30.0, 45.0, 60.0,
];
/// The SLI buckets start at 50 ms.
const SLI_SECONDS: &[f64] = SECONDS.split_at(2).1;
const SIZES: [f64; 7] = [1e3, 1e4, 1e5, 1e6, 1e7, 1e8, 1e9];

/// Limit on series with resource labels, since an extension server may accept any resource name.
const MOST: usize = 16_384;

/// Marks a response that the server generated because it was overloaded or the request timed out.
#[derive(Clone, Copy)]
pub struct Terminated;

/// Marks an authentication or authorization failure. Upstream's request metrics come after both filters, so
/// these count only as attempts.
#[derive(Clone, Copy)]
pub struct NotLetIn;

/// The label values of a request.
#[derive(Clone, Copy, Default, Hash)]
struct Sort<'a> {
    code: u16,
    verb: &'static str,
    dry_run: bool,
    /// Empty for non-resource requests.
    scope: &'static str,
    group: &'a str,
    version: &'a str,
    resource: &'a str,
    /// The path, for non-resource requests.
    subresource: &'a str,
    long_running: bool,
}

/// The series for one set of label values.
struct Counters {
    requests: Counter,
    /// Durations and sizes; `None` for long-running requests.
    served: Option<(Histogram, Histogram)>,
    /// Durations without [waits](super::waits); `None` for dry runs.
    sli: Option<Histogram>,
    /// The number of open long-running requests.
    open: Gauge,
}

pub(super) struct Requests {
    requests: Series<Counter>,
    terminations: Series<Counter>,
    durations: Series<Histogram>,
    sli: Series<Histogram>,
    sizes: Series<Histogram>,
    open: Series<Gauge>,
    mutating: Gauge,
    read_only: Gauge,
    /// Keyed by the hash of the label values, so that a request allocates no labels.
    known: RwLock<HashMap<u64, Arc<Counters>>>,
    hasher: RandomState,
}

/// Measures one request. If it is dropped without a response, it counts as a 504, as upstream: clients
/// abandon the slowest requests.
pub struct Measured<'a> {
    server: &'a ApiServer,
    pub info: &'a RequestInfo,
    /// The client is authenticated, and has no response yet.
    is_owed: bool,
    began: Instant,
    verb: &'static str,
    dry_run: bool,
}

impl Measured<'_> {
    /// Starts counting the request. A client that fails authentication creates no series, even by
    /// disconnecting.
    pub fn let_in(&mut self) {
        self.is_owed = true;
    }

    fn count(&self, code: u16, is_terminated: bool) -> Arc<Counters> {
        let (server, info) = (self.server, self.info);
        let all = &server.metrics.requests;
        let sort = Sort::of(info, self, code);
        let counters = all.find(&sort).unwrap_or_else(|| all.add(sort.vouched_for(server, info)));
        counters.requests.inc();
        if is_terminated {
            all.terminations.of(&sort.vouched_for(server, info).labels(&["dry_run"])).inc();
        }
        counters
    }
}

impl Drop for Measured<'_> {
    fn drop(&mut self) {
        if !self.is_owed || self.info.is_long_running() || std::thread::panicking() {
            return;
        }
        // Left out of the SLI, because the time spent waiting is unknown here.
        let counters = self.count(504, true);
        if let Some((durations, _)) = &counters.served {
            durations.observe(self.began.elapsed().as_secs_f64());
        }
    }
}

/// Increments a gauge until it is dropped.
pub struct Raised(Gauge);

impl Raised {
    fn new(gauge: &Gauge) -> Raised {
        gauge.inc();
        Raised(gauge.clone())
    }
}

impl Drop for Raised {
    fn drop(&mut self) {
        self.0.dec();
    }
}

/// Starts measuring a request.
pub fn start<'a>(
    server: &'a ApiServer,
    info: &'a RequestInfo,
    query: &Query,
    headers: &HeaderMap,
) -> Measured<'a> {
    Measured {
        server,
        info,
        is_owed: false,
        began: Instant::now(),
        verb: verb(info, headers),
        dry_run: !reads(info) && query.get("dryRun") == Some("All"),
    }
}

/// Counts a request as in flight until the guard is dropped. Queued requests are not in flight.
pub fn in_flight(server: &ApiServer, info: &RequestInfo) -> Option<Raised> {
    let all = &server.metrics.requests;
    (!info.is_long_running()).then(|| Raised::new(if reads(info) { &all.read_only } else { &all.mutating }))
}

fn reads(info: &RequestInfo) -> bool {
    matches!(info.verb.as_str(), "get" | "list" | "watch" | "head")
}

/// Records the response; for a watch, its start. A long-running request counts as open until its body is
/// dropped. `waited` comes from [`super::with_waits`].
pub fn finish(mut measured: Measured<'_>, waited: Duration, response: Response<Body>) -> Response<Body> {
    measured.is_owed = false;
    if response.extensions().get::<NotLetIn>().is_some() {
        return response;
    }
    let is_terminated = response.extensions().get::<Terminated>().is_some();
    let counters = measured.count(response.status().as_u16(), is_terminated);
    if counters.served.is_none() {
        let open = Raised::new(&counters.open);
        let keep = move |frame| {
            let _ = &open;
            frame
        };
        return response.map(|body| body.map_frame(keep).boxed_unsync());
    }
    let size = http_body::Body::size_hint(response.body()).exact();
    let mut answer = Answer { counters, began: measured.began, waited, bytes: size.unwrap_or(0) };
    if size.is_some() {
        return response;
    }
    // A large list is encoded while it is sent, so its size is not known yet.
    response.map(|body| body.map_frame(move |frame| answer.send(frame)).boxed_unsync())
}

/// Records a response's duration and size when it is dropped.
struct Answer {
    counters: Arc<Counters>,
    began: Instant,
    waited: Duration,
    bytes: u64,
}

impl Answer {
    fn send(&mut self, frame: Frame<Bytes>) -> Frame<Bytes> {
        self.bytes += frame.data_ref().map_or(0, |data| data.len() as u64);
        frame
    }
}

impl Drop for Answer {
    fn drop(&mut self) {
        let Some((durations, sizes)) = &self.counters.served else { return };
        let took = self.began.elapsed();
        durations.observe(took.as_secs_f64());
        if let Some(sli) = &self.counters.sli {
            sli.observe(took.saturating_sub(self.waited).as_secs_f64());
        }
        sizes.observe(self.bytes as f64);
    }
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

    fn find(&self, sort: &Sort<'_>) -> Option<Arc<Counters>> {
        self.known.read().unwrap_or_else(PoisonError::into_inner).get(&self.hasher.hash_one(sort)).cloned()
    }

    fn add(&self, sort: Sort<'_>) -> Arc<Counters> {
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

    fn is_full(&self) -> bool {
        self.requests.count() >= MOST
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

impl<'a> Sort<'a> {
    fn of(info: &'a RequestInfo, measured: &Measured<'_>, code: u16) -> Self {
        let (verb, dry_run) = (measured.verb, measured.dry_run);
        let any = Sort { code, verb, dry_run, long_running: info.is_long_running(), ..Sort::default() };
        if !info.is_resource_request {
            return Sort { subresource: path(&info.path), ..any };
        }
        let scope = match () {
            () if info.parts.len() > 1 || info.verb == "create" => "resource",
            () if info.namespace.is_empty() => "cluster",
            () => "namespace",
        };
        let (group, version) = (&info.api_group, &info.api_version);
        Sort { scope, group, version, resource: &info.resource, subresource: &info.subresource, ..any }
    }

    /// Clears the names that do not refer to a known resource.
    fn vouched_for(self, server: &ApiServer, info: &RequestInfo) -> Self {
        let nameless = Sort { group: "", version: "", resource: "", subresource: "", ..self };
        if server.metrics.requests.is_full() && info.is_resource_request {
            return nameless;
        }
        if !info.is_resource_request || self.code < 300 {
            return self;
        }
        let built_in = api::resource(self.group, self.version, self.resource).map(ResourceRef::from);
        match built_in.or_else(|| server.catalog.find(self.group, self.version, self.resource)) {
            Some(found) if found.subresource(self.subresource).is_some() => self,
            Some(_) => Sort { subresource: "", ..self },
            None if server.aggregator.elsewhere(server.storage.store(), &info.path).is_some() => {
                Sort { resource: "", subresource: "", ..self }
            }
            None => nameless,
        }
    }

    fn labels(&self, without: &[&str]) -> Labels {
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

/// Upstream's `verb` label: the HTTP method, or LIST, WATCH, CONNECT or APPLY.
fn verb(info: &RequestInfo, headers: &HeaderMap) -> &'static str {
    let applies = || {
        let content_type = headers.get(header::CONTENT_TYPE);
        content_type.is_some_and(|given| given.as_bytes().starts_with(b"application/apply-patch+"))
    };
    match info.verb.as_str() {
        "watch" => "WATCH",
        _ if info.is_long_running() => "CONNECT",
        "get" => "GET",
        "list" => "LIST",
        "create" | "post" => "POST",
        "update" | "put" => "PUT",
        "patch" if applies() => "APPLY",
        "patch" => "PATCH",
        "delete" | "deletecollection" => "DELETE",
        _ => "other",
    }
}

/// The label for a non-resource path. Unknown paths share one value.
fn path(path: &str) -> &str {
    match path {
        "/healthz" | "/livez" | "/readyz" | "/metrics" | "/version" | "/api" | "/apis" | "/openapi/v2" => {
            path
        }
        _ if path.starts_with("/openapi/v3") => "openapi/v3",
        _ if path.starts_with("/apis/") => "/apis/*",
        _ => "",
    }
}
