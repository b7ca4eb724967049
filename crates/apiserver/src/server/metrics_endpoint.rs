//! The `/metrics` endpoint, which collects the metrics of all modules.
//!
//! Gauges of current state, such as object counts and process figures, are computed on each scrape.

use std::collections::BTreeSet;

use exposition::{Samples, from_open_metrics, process};
use http::{Request, Response};
use prometheus_client::encoding::text::encode;

use crate::body::Body;
use crate::metrics::Labels;
use crate::request::{Query, RequestInfo};
use crate::state::ApiServer;
use crate::{metrics_api, response};

/// Counters whose names predate the `_total` convention.
const WITHOUT_TOTAL: [&str; 2] = ["authentication_attempts", "authenticated_user_requests"];

/// Handles `/metrics` and `/metrics/slis`; `None` for other paths.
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
    let mut out = from_open_metrics(&text);
    for name in WITHOUT_TOTAL {
        out = out.replace(&format!("{name}_total"), name);
    }
    server.metrics.pod_security.write(&mut out);
    server.metrics.webhooks.write(&mut out);
    server.metrics.watch_events.write(&mut out);
    server.metrics.crd_queue.write(&mut out);
    if let Some(auditor) = &server.auditor {
        auditor.write_metrics(&mut out);
    }
    let identity = crate::state::identity::identity(&server.settings.hostname);
    server.authenticator.write_metrics(&identity, &mut out);
    server.authorizer.counts.write(&mut out);
    server.metrics.authentication_config.write("authentication", &identity, &mut out);
    server.metrics.authorization_config.write("authorization", &identity, &mut out);
    server.admission.write_reload_metrics(&identity, &mut out);
    if let Some(encryption) = &server.storage.encryption {
        encryption.write_metrics(&identity, &mut out);
    }
    stored(server, &mut out);
    crate::registry::core::service::metrics::write(server, &mut out);
    let help = "Number of encodings built from stored objects; cache hits are not counted.";
    Samples::counter(&mut out, "corten_object_encodings_total", help)
        .sample(&[], server.storage.encodings_made());
    server.admission.write_metrics(&mut out);
    server.flow.write_metrics(&mut out);
    server.aggregator.write_metrics(server.storage.store(), &mut out);
    if let Some(tunnels) = &server.tunnels {
        tunnels.write_metrics(&mut out);
    }
    // Otherwise the kubelet of this process serves them.
    if !server.settings.whole {
        server.tasks.registry().write_metrics(&mut out);
    }
    features(server, &mut out);
    build(&mut out);
    process::write(&mut out);
    let mut response = response::bytes(200, TEXT, out);
    response::compress(request.headers(), &mut response);
    Some(response)
}

/// Writes the build information.
fn build(out: &mut String) {
    use apimachinery::version::{GIT_VERSION, MINOR};
    let labels = [("compiler", "rustc"), ("git_version", GIT_VERSION), ("major", "1"), ("minor", MINOR)];
    Samples::gauge(out, "kubernetes_build_info", "[BETA] Always 1, with the build information as labels.")
        .sample(&labels, 1);
}

/// Writes the state of the feature gates.
fn features(server: &ApiServer, out: &mut String) {
    let mut family = Samples::gauge(
        out,
        "kubernetes_feature_enabled",
        "[BETA] 1 if the feature gate is enabled, otherwise 0.",
    );
    for feature in server.gates.features() {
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

/// Writes the object count of each resource.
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
    let mut family =
        Samples::gauge(out, "apiserver_storage_objects", "Number of stored objects, by resource.");
    for (resource, count) in &counts {
        family.sample(&[("resource", &resource.qualified())], count);
    }
    let mut family = Samples::gauge(
        out,
        "apiserver_resource_objects",
        "[ALPHA] Number of stored objects, by group and resource.",
    );
    for (resource, count) in &counts {
        family.sample(&[("group", &resource.group), ("resource", &resource.plural)], count);
    }
    Samples::gauge(out, "apiserver_storage_size_bytes", "Size of all revisions in the store, in bytes.")
        .sample(&[("storage_cluster_id", "etcd-0")], server.storage.store().size());
}

/// Removes the series of resources and versions that no longer exist.
pub fn remove_stale_series(server: &ApiServer) {
    server.metrics.retain(&|labels| is_there(server, labels));
}

fn is_there(server: &ApiServer, labels: &Labels) -> bool {
    let label =
        |name: &str| labels.iter().find(|(known, _)| *known == name).map_or("", |(_, value)| value.as_str());
    let is_defined = |group: &str, plural: &str, versions: &[&str]| {
        server.catalog.defined(group, plural).is_some_and(|definition| {
            versions.iter().all(|version| version.is_empty() || definition.position(version).is_some())
        })
    };
    if let Some((plural, group)) = label("crd_name").split_once('.') {
        return is_defined(group, plural, &[label("from_version"), label("to_version")]);
    }
    let (group, version, plural) = (label("group"), label("version"), label("resource"));
    // A CRD's group always contains a dot.
    if !group.contains('.')
        || api::resources().iter().any(|own| *own.group == *group && *own.plural == *plural)
        || is_defined(group, plural, &[version])
    {
        return true;
    }
    let path = format!("/apis/{group}/{version}");
    server.aggregator.remote_service(server.storage.store(), &path).is_some()
        || metrics_api::version_of(server, &path).is_some()
}
