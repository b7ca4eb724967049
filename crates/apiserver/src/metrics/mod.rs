//! The server's metrics: only what it actually measures, under upstream's names. `server::metrics_endpoint`
//! serves them.
//!
//! **Invariant:** label values never come from a client.

pub mod conversions;
mod key_fetches;
mod own_controllers;
mod pod_security;
pub mod policies;
mod reloads;
pub(crate) mod requests;
mod series;
mod store;
mod tally;
mod waits;
mod watch_events;
pub mod webhooks;

use std::{
    collections::BTreeMap,
    sync::{Mutex, PoisonError},
};

use apimachinery::schema::Resource;
use exposition::{Samples, process};
use prometheus_client::{
    metrics::{counter::Counter, family::Family, gauge::Gauge, histogram::Histogram},
    registry::Registry,
};

use self::series::Series;
use crate::request::{RequestInfo, UserInfo};

pub use self::key_fetches::KeyFetches;
pub use self::pod_security::PodSecurity;
pub use self::reloads::Reloads;
pub use self::store::StoreTimes;
pub use self::tally::Tally;
pub use self::waits::{Wait, WaitTimer, latencies, with_waits};
pub use self::watch_events::WatchEvents;

pub(crate) type Labels = Vec<(&'static str, String)>;
type Durations = Family<Labels, Histogram, fn() -> Histogram>;

/// Upstream's buckets for streaming lists, in seconds.
const WATCH_LISTS: [f64; 25] = [
    0.05, 0.1, 0.2, 0.4, 0.6, 0.8, 1.0, 1.25, 1.5, 2.0, 3.0, 4.0, 5.0, 6.0, 8.0, 10.0, 15.0, 20.0, 30.0,
    45.0, 60.0, 90.0, 120.0, 180.0, 300.0,
];

/// Buckets for the CEL rules of CRDs.
const RULES: [f64; 11] = [0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0];

/// A health check's last result, and its numbers of successes and failures.
type CheckResults = (bool, u64, u64);

/// All metrics of the server.
pub struct Metrics {
    pub(crate) registry: Registry,
    pub(crate) requests: requests::Requests,
    deprecated: Series<Gauge>,
    pub(crate) watch_events: watch_events::WatchEventsByResource,
    watch_lists: Series<Histogram>,
    /// By status code: commands that were translated, and port-forwards that were tunnelled.
    translated: Family<Labels, Counter>,
    tunnelled: Family<Labels, Counter>,
    websockets: Family<Labels, Counter>,
    authentications: [Counter; 3],
    users: Family<[(&'static str, &'static str); 1], Counter>,
    authorizations: [Counter; 2],
    store: StoreTimes,
    pub failed_handshakes: Counter,
    pub loopback: own_controllers::LoopbackRequests,
    pub crd_queue: own_controllers::CrdQueue,
    /// Seconds spent in a CRD's CEL rules per object.
    pub rules: Histogram,
    pub policies: policies::Metrics,
    pub webhooks: webhooks::Webhooks,
    pub conversions: conversions::Conversions,
    pub pod_security: PodSecurity,
    /// Reloads of `--authentication-config` and `--authorization-config`.
    pub authentication_config: Reloads,
    pub authorization_config: Reloads,
    /// Health check results, by endpoint and check.
    checks: Mutex<BTreeMap<(String, String), CheckResults>>,
}

/// Registers a counter for each value of the `result` label.
fn results<const N: usize>(
    name: &str,
    help: &str,
    results: [&str; N],
    registry: &mut Registry,
) -> [Counter; N] {
    let family = Family::<Labels, Counter>::default();
    registry.register(name, help, family.clone());
    results.map(|result| family.get_or_create(&vec![("result", result.to_owned())]).clone())
}

impl Default for Metrics {
    fn default() -> Self {
        let mut registry = Registry::default();
        let requests = requests::Requests::register(&mut registry);
        let deprecated = Series::<Gauge>::new(Gauge::default);
        registry.register(
            "apiserver_requested_deprecated_apis",
            "Set to 1 for each deprecated API that has been requested",
            deprecated.family(),
        );
        let watch_lists = Series::<Histogram>::new(|| Histogram::new(WATCH_LISTS));
        registry.register(
            "apiserver_watch_list_duration_seconds",
            "Time until a streaming list has sent its initial events, in seconds",
            watch_lists.family(),
        );
        let [translated, tunnelled, websockets] = [
            (
                "apiserver_stream_translator_requests",
                "Number of exec and attach requests translated from WebSocket to SPDY",
            ),
            ("apiserver_stream_tunnel_requests", "Number of port-forward requests tunnelled over WebSocket"),
            (
                "apiserver_websocket_streaming_requests",
                "Number of WebSocket streaming requests, by subresource and proxy type",
            ),
        ]
        .map(|(name, help)| {
            let family = Family::<Labels, Counter>::default();
            registry.register(name, help, family.clone());
            family
        });
        let authentications = results(
            "authentication_attempts",
            "Number of authentication attempts, by result",
            ["success", "failure", "error"],
            &mut registry,
        );
        let authorizations = results(
            "authorization_attempts",
            "Number of authorization attempts, by result",
            ["allowed", "no-opinion"],
            &mut registry,
        );
        let users = Family::<[(&str, &str); 1], Counter>::default();
        registry.register(
            "authenticated_user_requests",
            "Number of authenticated requests by user; only well-known system users are named",
            users.clone(),
        );
        let store = StoreTimes::default();
        store.register(&mut registry);
        let failed_handshakes: Counter = Counter::default();
        registry.register(
            "apiserver_tls_handshake_errors",
            "Number of failed TLS handshakes",
            failed_handshakes.clone(),
        );
        let rules = Histogram::new(RULES);
        registry.register(
            "apiserver_cel_evaluation_duration_seconds",
            "Time to evaluate the CEL rules of a CRD for one object, in seconds",
            rules.clone(),
        );
        let policies = policies::Metrics::default();
        policies.register(&mut registry);
        let webhooks = webhooks::Webhooks::register(&mut registry);
        let conversions = conversions::Conversions::register(&mut registry);
        Self {
            loopback: own_controllers::LoopbackRequests::register(&mut registry),
            crd_queue: Default::default(),
            registry,
            requests,
            deprecated,
            watch_events: Default::default(),
            watch_lists,
            translated,
            tunnelled,
            websockets,
            authentications,
            users,
            authorizations,
            store,
            failed_handshakes,
            rules,
            policies,
            webhooks,
            conversions,
            pod_security: PodSecurity::default(),
            authentication_config: Reloads::default(),
            authorization_config: Reloads::default(),
            checks: Mutex::default(),
        }
    }
}

impl Metrics {
    /// Removes the series of resources whose labels `stays` rejects.
    pub(crate) fn retain(&self, stays: &dyn Fn(&Labels) -> bool) {
        self.requests.retain(stays);
        self.store.retain(stays);
        self.conversions.retain(stays);
        self.deprecated.retain(stays);
        self.watch_events.retain(stays);
        self.watch_lists.retain(stays);
    }

    /// The metrics of store operations.
    pub fn store_times(&self) -> StoreTimes {
        self.store.clone()
    }

    /// The duration histogram for streaming lists like this one.
    pub fn watch_lists(&self, resource: &Resource, info: &RequestInfo) -> Histogram {
        let scope = match () {
            () if !info.name.is_empty() => "resource",
            () if !info.namespace.is_empty() => "namespace",
            () => "cluster",
        };
        let labels = vec![
            ("group", resource.group.to_string()),
            ("resource", resource.plural.to_string()),
            ("scope", scope.to_owned()),
            ("version", resource.version.to_string()),
        ];
        self.watch_lists.of(&labels)
    }

    /// Records a request for a deprecated API.
    pub fn deprecated(&self, resource: &Resource, subresource: &str, removal: Option<&str>) {
        let labels = vec![
            ("group", resource.group.to_string()),
            ("removed_release", removal.unwrap_or_default().to_owned()),
            ("resource", resource.plural.to_string()),
            ("subresource", subresource.to_owned()),
            ("version", resource.version.to_string()),
        ];
        self.deprecated.of(&labels).set(1);
    }

    /// Records the status code of a translated WebSocket command.
    pub fn translated(&self, code: u16) {
        self.translated.get_or_create(&vec![("code", code.to_string())]).inc();
    }

    /// Records the status code of a port-forward tunnelled over WebSocket.
    pub fn tunnelled(&self, code: u16) {
        self.tunnelled.get_or_create(&vec![("code", code.to_string())]).inc();
    }

    /// Records whether a WebSocket was passed through to the kubelet or translated.
    pub fn websocket(&self, subresource: &str, passed_on: bool) {
        let how = if passed_on { "proxied_to_kubelet" } else { "translated_at_apiserver" };
        let labels = vec![("proxy_type", how.to_owned()), ("subresource", subresource.to_owned())];
        self.websockets.get_or_create(&labels).inc();
    }

    /// Records an authentication attempt.
    pub fn authenticated(&self, user: Option<&UserInfo>, offers_nothing: bool) {
        let [good, nothing, bad] = &self.authentications;
        match user {
            Some(user) => {
                good.inc();
                // Upstream's values of the label.
                let named =
                    ["admin", "client", "kube_proxy", "kubelet", "system:serviceaccount:kube-system:default"];
                let name = match named.into_iter().find(|name| *name == user.name) {
                    Some(name) => name,
                    None if user.name.contains('@') => "email_id",
                    None => "other",
                };
                self.users.get_or_create(&[("username", name)]).inc();
            }
            None if offers_nothing => drop(nothing.inc()),
            None => drop(bad.inc()),
        }
    }

    /// Records an authorization decision.
    pub fn authorized(&self, allowed: bool) {
        let [yes, no] = &self.authorizations;
        if allowed {
            yes.inc()
        } else {
            no.inc()
        };
    }

    /// Records the result of a health check.
    pub fn checked(&self, page: &str, name: &str, good: bool) {
        let mut checks = self.checks.lock().unwrap_or_else(PoisonError::into_inner);
        let (last, well, badly) = checks.entry((page.to_owned(), name.to_owned())).or_default();
        *last = good;
        *(if good { well } else { badly }) += 1;
    }

    /// `/metrics/slis` (KEP-3466).
    pub(crate) fn indicators(&self) -> String {
        let checks = self.checks.lock().unwrap_or_else(PoisonError::into_inner);
        let mut out = String::new();
        let mut family = Samples::gauge(
            &mut out,
            "kubernetes_healthcheck",
            "[STABLE] Result of the last run of each health check.",
        );
        for ((page, name), (last, ..)) in &*checks {
            family.sample(&[("name", name), ("type", page)], u8::from(*last));
        }
        let help = "[STABLE] Number of health check runs, by result.";
        let mut family = Samples::counter(&mut out, "kubernetes_healthchecks_total", help);
        for ((page, name), (_, well, badly)) in &*checks {
            for (status, count) in [("error", badly), ("success", well)].into_iter().filter(|(_, n)| **n > 0)
            {
                family.sample(&[("name", name), ("status", status), ("type", page)], count);
            }
        }
        process::write_start(&mut out);
        out
    }
}
