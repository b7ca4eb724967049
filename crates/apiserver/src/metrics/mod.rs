//! `/metrics`: what this server really measures, under upstream's names.
//!
//! What is a state and not an event (objects stored, the process) is read when somebody asks.

pub mod conversions;
mod key_fetches;
mod pod_security;
mod reloads;
mod requests;
mod series;
mod store;
mod tally;
mod waits;
pub mod webhooks;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, PoisonError};

use apimachinery::schema::Resource;
use exposition::{Samples, classic, process};
use http::{Request, Response};
use prometheus_client::encoding::text::encode;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Registry;

pub use self::key_fetches::KeyFetches;
pub use self::pod_security::PodSecurity;
pub use self::reloads::Reloads;
pub use self::requests::{Measured, NotLetIn, Terminated, finish, in_flight, start};
use self::series::Series;
pub use self::series::forget_gone;
pub use self::store::StoreTimes;
pub use self::tally::Tally;
pub use self::waits::{Wait, Waiting, latencies, with_waits};
use crate::authentication::Sender;
use crate::request::{Query, RequestInfo};
use crate::response;
use crate::server::{ApiServer, Body};

type Labels = Vec<(&'static str, String)>;
type Durations = Family<Labels, Histogram, fn() -> Histogram>;

/// Counters whose names are older than the rule that they end in `_total`.
const WITHOUT_TOTAL: [&str; 2] = ["authentication_attempts", "authenticated_user_requests"];

/// Upstream's buckets of streaming lists, in seconds.
const WATCH_LISTS: [f64; 17] =
    [0.05, 0.1, 0.2, 0.4, 0.6, 0.8, 1.0, 2.0, 4.0, 6.0, 8.0, 10.0, 15.0, 20.0, 30.0, 45.0, 60.0];

/// Those of a definition's rules.
const RULES: [f64; 11] = [0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0];

/// How a health check went last, and how often well and badly.
type Checked = (bool, u64, u64);

/// Everything that is counted.
pub struct Metrics {
    registry: Registry,
    requests: requests::Requests,
    deprecated: Series<Gauge>,
    watch_events: Series<Counter>,
    watch_lists: Series<Histogram>,
    /// By code: commands that were translated, and port-forwards that were tunnelled.
    translated: Family<Labels, Counter>,
    tunnelled: Family<Labels, Counter>,
    websockets: Family<Labels, Counter>,
    authentications: [Counter; 3],
    users: Family<[(&'static str, &'static str); 1], Counter>,
    authorizations: [Counter; 2],
    store: StoreTimes,
    pub failed_handshakes: Counter,
    /// Seconds that the rules of a definition took for an object.
    pub rules: Histogram,
    pub policies: crate::admission::policy::metrics::Metrics,
    pub webhooks: webhooks::Webhooks,
    pub conversions: conversions::Conversions,
    pub pod_security: PodSecurity,
    /// Of `--authentication-config` and `--authorization-config`.
    pub authentication_config: Reloads,
    pub authorization_config: Reloads,
    /// By page and check: how it went last, and how often well and badly.
    checks: Mutex<BTreeMap<(String, String), Checked>>,
}

/// A counter for each of these values of the label `result`.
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
            "1 for what is deprecated and was asked for",
            deprecated.family(),
        );
        let watch_events = Series::<Counter>::new(Counter::default);
        registry.register("apiserver_watch_events", "Events that watches have sent", watch_events.family());
        let watch_lists = Series::<Histogram>::new(|| Histogram::new(WATCH_LISTS));
        registry.register(
            "apiserver_watch_list_duration_seconds",
            "How long it took until a streaming list had sent its objects",
            watch_lists.family(),
        );
        let [translated, tunnelled, websockets] = [
            (
                "apiserver_stream_translator_requests",
                "Commands that came over WebSocket and went on over SPDY",
            ),
            ("apiserver_stream_tunnel_requests", "Port-forwards that came inside a WebSocket"),
            (
                "apiserver_websocket_streaming_requests",
                "Streams over WebSocket, by whether they were translated",
            ),
        ]
        .map(|(name, help)| {
            let family = Family::<Labels, Counter>::default();
            registry.register(name, help, family.clone());
            family
        });
        let authentications = results(
            "authentication_attempts",
            "Tries to say who one is",
            ["success", "failure", "error"],
            &mut registry,
        );
        let authorizations = results(
            "authorization_attempts",
            "Questions whether somebody may do something",
            ["allowed", "no-opinion"],
            &mut registry,
        );
        let users = Family::<[(&str, &str); 1], Counter>::default();
        registry.register(
            "authenticated_user_requests",
            "Requests by user; only the system's own are told apart",
            users.clone(),
        );
        let store = StoreTimes::default();
        store.register(&mut registry);
        let failed_handshakes: Counter = Counter::default();
        registry.register(
            "apiserver_tls_handshake_errors",
            "Connections that ended before TLS was set up",
            failed_handshakes.clone(),
        );
        let rules = Histogram::new(RULES);
        registry.register(
            "apiserver_cel_evaluation_duration_seconds",
            "How long the rules of a definition took for an object",
            rules.clone(),
        );
        let policies = crate::admission::policy::metrics::Metrics::default();
        policies.register(&mut registry);
        let webhooks = webhooks::Webhooks::register(&mut registry);
        let conversions = conversions::Conversions::register(&mut registry);
        Self {
            registry,
            requests,
            deprecated,
            watch_events,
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
    /// What the store's times are counted with.
    pub fn store_times(&self) -> StoreTimes {
        self.store.clone()
    }

    /// What counts the events that watches of a resource send.
    pub fn watch_events(&self, resource: &Resource) -> Counter {
        let labels = vec![
            ("group", resource.group.to_string()),
            ("resource", resource.plural.to_string()),
            ("version", resource.version.to_string()),
        ];
        self.watch_events.of(&labels)
    }

    /// What takes the seconds of streaming lists like this one.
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

    /// Something deprecated was asked for.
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

    /// A command over WebSocket ended with this code.
    pub fn translated(&self, code: u16) {
        self.translated.get_or_create(&vec![("code", code.to_string())]).inc();
    }

    /// A port-forward inside a WebSocket was answered with this code.
    pub fn tunnelled(&self, code: u16) {
        self.tunnelled.get_or_create(&vec![("code", code.to_string())]).inc();
    }

    /// A WebSocket is passed on to the kubelet as it is, or not.
    pub fn websocket(&self, subresource: &str, passed_on: bool) {
        let how = if passed_on { "proxied_to_kubelet" } else { "translated_at_apiserver" };
        let labels = vec![("proxy_type", how.to_owned()), ("subresource", subresource.to_owned())];
        self.websockets.get_or_create(&labels).inc();
    }

    /// Somebody proved who they are, or could not.
    pub fn authenticated(&self, sender: &Sender) {
        let [good, nothing, bad] = &self.authentications;
        match &sender.user {
            Ok(user) => {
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
            Err(_) if sender.offers_nothing => drop(nothing.inc()),
            Err(_) => drop(bad.inc()),
        }
    }

    /// Somebody may do something, or not.
    pub fn authorized(&self, allowed: bool) {
        let [yes, no] = &self.authorizations;
        if allowed {
            yes.inc()
        } else {
            no.inc()
        };
    }

    /// A health check was made.
    pub fn checked(&self, page: &str, name: &str, good: bool) {
        let mut checks = self.checks.lock().unwrap_or_else(PoisonError::into_inner);
        let (last, well, badly) = checks.entry((page.to_owned(), name.to_owned())).or_default();
        *last = good;
        *(if good { well } else { badly }) += 1;
    }

    /// `/metrics/slis` (KEP-3466).
    fn indicators(&self) -> String {
        let checks = self.checks.lock().unwrap_or_else(PoisonError::into_inner);
        let mut out = String::new();
        let mut family =
            Samples::gauge(&mut out, "kubernetes_healthcheck", "[STABLE] How a health check went last.");
        for ((page, name), (last, ..)) in &*checks {
            family.sample(&[("name", name), ("type", page)], u8::from(*last));
        }
        let help = "[STABLE] How often it went well, and badly.";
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

/// Answers `/metrics`; `None` for other paths.
pub fn handle(
    server: &ApiServer,
    info: &RequestInfo,
    _: &Query,
    request: &Request<Body>,
) -> Option<Response<Body>> {
    const TEXT: &str = "text/plain; version=0.0.4; charset=utf-8";
    match info.path.as_str() {
        "/metrics" => {}
        "/metrics/slis" => return Some(response::bytes(200, TEXT, server.metrics.indicators())),
        _ => return None,
    }
    let mut text = String::new();
    if encode(&mut text, &server.metrics.registry).is_err() {
        return Some(response::text(500, "encoding metrics failed"));
    }
    let mut out = classic(&text);
    for name in WITHOUT_TOTAL {
        out = out.replace(&format!("{name}_total"), name);
    }
    server.metrics.pod_security.write(&mut out);
    server.metrics.webhooks.write(&mut out);
    if let Some(auditor) = &server.auditor {
        auditor.write_metrics(&mut out);
    }
    let identity = crate::bootstrap::presence::identity(&server.settings.hostname);
    server.authenticator.write_metrics(&identity, &mut out);
    server.authorizer.counts.write(&mut out);
    server.metrics.authentication_config.write("authentication", &identity, &mut out);
    server.metrics.authorization_config.write("authorization", &identity, &mut out);
    if let Some(encryption) = &server.storage.encryption {
        encryption.write_metrics(&identity, &mut out);
    }
    stored(server, &mut out);
    crate::registry::core::service::metrics::write(server, &mut out);
    let help = "Encodings made of stored objects; readers share those that are kept.";
    Samples::counter(&mut out, "corten_object_encodings_total", help)
        .sample(&[], server.storage.encodings_made());
    server.admission.write_metrics(&mut out);
    server.flow.write_metrics(&mut out);
    server.aggregator.write_metrics(server.storage.store(), &mut out);
    features(server, &mut out);
    build(&mut out);
    process::write(&mut out);
    let mut answer = response::bytes(200, TEXT, out);
    response::compress(request.headers(), &mut answer);
    Some(answer)
}

/// What runs here.
fn build(out: &mut String) {
    use apimachinery::version::{GIT_VERSION, MINOR};
    let labels = [("compiler", "rustc"), ("git_version", GIT_VERSION), ("major", "1"), ("minor", MINOR)];
    Samples::gauge(out, "kubernetes_build_info", "[BETA] 1, with what runs here as labels.")
        .sample(&labels, 1);
}

/// Which features are on.
fn features(server: &ApiServer, out: &mut String) {
    let mut family =
        Samples::gauge(out, "kubernetes_feature_enabled", "[BETA] 1 for a feature that is on, else 0.");
    for feature in crate::server::features::all() {
        let stage = match feature.stage {
            "alpha" => "ALPHA",
            "beta" => "BETA",
            "deprecated" => "DEPRECATED",
            _ => "",
        };
        family.sample(
            &[("name", feature.name), ("stage", stage)],
            u8::from(server.gates.enabled(feature.name)),
        );
    }
}

/// How many objects of each kind there are.
fn stored(server: &ApiServer, out: &mut String) {
    let custom = server.catalog.all();
    let built_in = api::resources().iter().filter(|resource| server.served.has(resource));
    let (mut seen, mut counts) = (BTreeSet::<&str>::new(), Vec::new());
    for resource in built_in.chain(custom.iter().map(|resource| &**resource)) {
        let Some(at) = &resource.storage else { continue };
        if !seen.insert(&at.prefix) {
            continue;
        }
        let Ok(prefix) = crate::storage::prefix(resource, "") else { continue };
        let range = etcd::Range { count_only: true, ..etcd::Range::prefix(prefix) };
        counts.extend(server.storage.store().range(&range).map(|found| (resource, found.count)));
    }
    let mut family = Samples::gauge(out, "apiserver_storage_objects", "How many objects are stored.");
    for (resource, count) in &counts {
        family.sample(&[("resource", &resource.qualified())], count);
    }
    let mut family =
        Samples::gauge(out, "apiserver_resource_objects", "[ALPHA] How many objects are stored.");
    for (resource, count) in &counts {
        family.sample(&[("group", &resource.group), ("resource", &resource.plural)], count);
    }
    Samples::gauge(out, "apiserver_storage_size_bytes", "Bytes of all revisions that the store has.")
        .sample(&[("storage_cluster_id", "etcd-0")], server.storage.store().size());
}
