//! A built-in `metrics.k8s.io`: node and pod usage for `kubectl top` and autoscalers, without metrics-server.
//!
//! Installing metrics-server replaces it ([`served_versions`]). A server without kubelet credentials does not
//! serve it.
//!
//! Kubelets are scraped only on demand ([`scrape`]). Formats, selectors and messages follow metrics-server.

mod objects;
mod scrape;

use apimachinery::{fields, gvk, labels, status::Status, version::Release};
use etcd::Store;
use http::{Request, Response};
use tree::{Value, json};

use crate::apiservices::{Aggregator, service};
use crate::body::Body;
use crate::negotiation::{self, Output, Transform};
use crate::request::{Query, RequestInfo};
use crate::response;
use crate::state::ApiServer;

pub const GROUP: &str = "metrics.k8s.io";
/// The version that every metrics-server registers. Both versions have the same fields.
const BETA: &str = "v1beta1";
/// The group and version priorities, as in metrics-server's manifest.
pub const PRIORITY: (i64, i64) = (100, 100);

/// Plural, kind, and whether it is namespaced.
pub(crate) const RESOURCES: [(&str, &str, bool); 2] =
    [("nodes", "NodeMetrics", false), ("pods", "PodMetrics", true)];

/// The versions that a release has.
pub(crate) fn versions(release: Release) -> &'static [&'static str] {
    if release > Release::OLDEST { &["v1", BETA] } else { &[BETA] }
}

/// The built-in versions that no APIService replaces. One for `v1beta1` replaces `v1` too, or the clients that
/// prefer `v1` would not use the metrics-server that was installed.
pub(crate) fn served_versions(aggregator: &Aggregator, store: &Store) -> impl Iterator<Item = &'static str> {
    let is_free = move |version: &str| aggregator.service(store, &format!("{version}.{GROUP}")).is_none();
    aggregator.metrics_versions.iter().copied().filter(move |version| is_free(version) && is_free(BETA))
}

/// The entry for aggregated discovery.
pub fn entry(version: &str) -> Value {
    let resource = |(plural, kind, namespaced): (&str, &str, bool)| {
        json!({"resource": plural, "responseKind": {"group": "", "version": "", "kind": kind},
            "scope": if namespaced { "Namespaced" } else { "Cluster" }, "singularResource": "",
            "verbs": ["get", "list"]})
    };
    let resources: tree::List = RESOURCES.into_iter().map(resource).collect();
    json!({"version": version, "freshness": "Current", "resources": resources})
}

/// `/apis/metrics.k8s.io/VERSION`
fn resources(api_version: &str) -> Value {
    let resource = |(plural, kind, namespaced): (&str, &str, bool)| {
        json!({"name": plural, "singularName": "", "namespaced": namespaced, "kind": kind,
            "verbs": ["get", "list"]})
    };
    let resources: tree::List = RESOURCES.into_iter().map(resource).collect();
    json!({"kind": "APIResourceList", "apiVersion": "v1", "groupVersion": api_version, "resources": resources})
}

/// The version in a path, if the built-in API serves it.
pub(crate) fn version_of(server: &ApiServer, path: &str) -> Option<&'static str> {
    let (_, requested) = service::group_version(path).filter(|(group, _)| *group == GROUP)?;
    served_versions(&server.aggregator, server.storage.store()).find(|version| *version == requested)
}

/// Handles a request whose path has a [`version_of`] the built-in API.
///
/// # Errors
/// The same as for any resource.
pub(crate) async fn handle(
    server: &ApiServer,
    version: &str,
    info: &RequestInfo,
    query: &Query,
    request: Request<Body>,
) -> Result<Response<Body>, Status> {
    let (headers, api_version) = (request.headers(), &*gvk::api_version(GROUP, version));
    let get = *request.method() == http::Method::GET;
    if !info.is_resource_request {
        if !get {
            return Err(response::wrong_method());
        }
        let output = negotiation::plain(headers, query)?;
        return Ok(response::value(200, &resources(api_version), output));
    }
    let known = RESOURCES.iter().find(|(plural, ..)| *plural == info.resource);
    let Some((_, kind, namespaced)) = known else { return Err(response::no_route()) };
    let placed = match (namespaced, info.namespace.is_empty()) {
        (true, true) => info.parts.len() == 1,
        (false, false) => false,
        _ => info.parts.len() <= 2,
    };
    if !placed {
        return Err(response::no_route());
    }
    if !get || !matches!(&*info.verb, "get" | "list") {
        return Err(response::wrong_method());
    }
    let output = negotiation::output(headers, query)?;
    let include = include(query)?;
    let selection = Selection::parse(info, query)?;
    let named = info.parts.get(1).map(String::as_str);
    let items = match *namespaced {
        false => scrape::nodes(server, &selection, named).await?,
        true => scrape::pods(server, &selection, &info.namespace, named).await?,
    };
    let document = match named {
        Some(name) => {
            let missing = || match *namespaced {
                false => Status::not_found(GROUP, "nodes", name),
                true => Status::not_found(GROUP, "pods", &format!("{}/{name}", info.namespace)),
            };
            one(items.into_iter().next().ok_or_else(missing)?, (api_version, kind), output, include)
        }
        None => list(items, (api_version, kind), output, include),
    };
    let mut response = response::value(200, &document, output);
    response::compress(headers, &mut response);
    Ok(response)
}

/// The objects that a request selects.
pub(crate) struct Selection {
    labels: labels::Selector,
    fields: fields::Selector,
}

impl Selection {
    fn parse(info: &RequestInfo, query: &Query) -> Result<Self, Status> {
        let bad = |e: &dyn std::fmt::Display| Status::bad_request(e.to_string());
        let text = |key| query.get(key).filter(|_| info.verb == "list").unwrap_or_default();
        let labels = labels::Selector::parse(text("labelSelector")).map_err(|e| bad(&e))?;
        let fields = fields::Selector::parse(text("fieldSelector")).map_err(|e| bad(&e))?;
        let unknown = fields
            .terms()
            .iter()
            .find(|term| !matches!(&*term.field, "metadata.name" | "metadata.namespace"));
        if let Some(term) = unknown {
            let field = apimachinery::field::quote(&term.field);
            return Err(Status::bad_request(format!(
                "{field} is not a known field selector: only \"metadata.name\", \"metadata.namespace\""
            )));
        }
        Ok(Self { labels, fields })
    }

    /// Whether an object's metadata matches.
    fn takes(&self, object: &Value) -> bool {
        self.labels.matches_object(object)
            && self.fields.matches(|field| match field {
                "metadata.name" => object["metadata"]["name"].as_str(),
                _ => Some(object["metadata"]["namespace"].as_str().unwrap_or_default()),
            })
    }
}

/// What the rows of a table carry besides their cells.
#[derive(Clone, Copy, PartialEq)]
enum Include {
    Nothing,
    Metadata,
    Object,
}

fn include(query: &Query) -> Result<Include, Status> {
    match query.get("includeObject").unwrap_or_default() {
        "" | "Metadata" => Ok(Include::Metadata),
        "None" => Ok(Include::Nothing),
        "Object" => Ok(Include::Object),
        other => Err(Status::bad_request(format!("includeObject: Unsupported value: {other:?}"))),
    }
}

/// An apiVersion and a kind.
type TypeMeta<'a> = (&'a str, &'a str);

fn typed(mut object: Value, (api_version, kind): TypeMeta<'_>) -> Value {
    object["kind"] = kind.into();
    object["apiVersion"] = api_version.into();
    object
}

fn metadata(object: Value, version: &str) -> Value {
    json!({"kind": "PartialObjectMetadata", "apiVersion": format!("meta.k8s.io/{version}"),
        "metadata": object["metadata"]})
}

fn one(object: Value, kind: TypeMeta<'_>, output: Output, include: Include) -> Value {
    match output.transform {
        Transform::Table(version) => table(vec![typed(object, kind)].into(), version, include),
        Transform::Metadata(version) => metadata(object, version),
        _ => typed(object, kind),
    }
}

fn list(items: tree::List, kind: TypeMeta<'_>, output: Output, include: Include) -> Value {
    match output.transform {
        Transform::Table(version) => {
            table(items.into_iter().map(|item| typed(item, kind)).collect(), version, include)
        }
        Transform::MetadataList(version) => {
            let items: tree::List = items.into_iter().map(|item| metadata(item, version)).collect();
            json!({"kind": "PartialObjectMetadataList", "apiVersion": format!("meta.k8s.io/{version}"),
                "metadata": {}, "items": items})
        }
        _ => {
            let (api_version, kind) = kind;
            json!({"kind": format!("{kind}List"), "apiVersion": api_version, "metadata": {}, "items": items})
        }
    }
}

/// The columns of metrics-server.
fn table(items: tree::List, version: &str, include: Include) -> Value {
    let column = |name: &str, format: &str, description: &str| json!({"name": name, "type": "string", "format": format, "description": description, "priority": 0});
    let rows: tree::List = items
        .into_iter()
        .map(|item| {
            let usage = objects::usage(&item);
            let cells = json!([item["metadata"]["name"], usage["cpu"], usage["memory"], item["window"]]);
            let object = match include {
                Include::Nothing => Value::Null,
                Include::Metadata => metadata(item, version),
                Include::Object => item,
            };
            json!({"cells": cells, "object": object})
        })
        .collect();
    json!({"kind": "Table", "apiVersion": format!("meta.k8s.io/{version}"), "metadata": {},
        "columnDefinitions": [column("Name", "name", "Name of the resource"), column("cpu", "quantity", ""),
            column("memory", "quantity", ""), column("Window", "duration", "")],
        "rows": rows})
}
